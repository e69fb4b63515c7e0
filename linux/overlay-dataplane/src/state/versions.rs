//! Records which parts of the description have changed, so that what is derived from it can be
//! brought up to date piece by piece.

use std::collections::BTreeSet;

use crate::{NetworkId, model::shared_map::SharedMap};

/// When each part of the description last changed. A reader keeps a clone, which is cheap, and
/// compares it with the next one.
#[derive(Clone, Debug, Default)]
pub(crate) struct Versions {
    latest: u64,
    /// The last change that may affect every network and workload.
    host: u64,
    networks: SharedMap<NetworkId, u64>,
    namespaces: SharedMap<u64, u64>,
}

impl Versions {
    /// Increases with every change.
    pub(crate) const fn latest(&self) -> u64 {
        self.latest
    }

    pub(super) const fn change_host(&mut self) {
        self.latest += 1;
        self.host = self.latest;
    }

    pub(super) fn change_network(&mut self, id: &NetworkId, exists: bool) {
        self.latest += 1;
        self.networks.set(id.clone(), exists.then_some(self.latest));
    }

    pub(super) fn change_namespace(&mut self, inode: u64, exists: bool) {
        self.latest += 1;
        self.namespaces.set(inode, exists.then_some(self.latest));
    }

    /// Makes a reader's copy differ in everything from all later versions.
    pub(crate) const fn forget(&mut self) {
        self.latest = u64::MAX;
        self.host = u64::MAX;
    }

    pub(super) const fn has_same_host(&self, earlier: &Self) -> bool {
        self.host == earlier.host
    }

    /// The networks that may differ from `earlier`, including those that are gone.
    pub(super) fn networks_since<'v>(&'v self, earlier: &'v Self) -> BTreeSet<&'v NetworkId> {
        let mut changed = self.networks.changed_keys(&earlier.networks);
        if !self.has_same_host(earlier) {
            changed.extend(self.networks.keys());
        }
        changed
    }

    /// The same for the inodes of namespaces.
    pub(crate) fn namespaces_since<'v>(&'v self, earlier: &'v Self) -> BTreeSet<&'v u64> {
        let mut changed = self.namespaces.changed_keys(&earlier.namespaces);
        if !self.has_same_host(earlier) {
            changed.extend(self.namespaces.keys());
        }
        changed
    }
}
