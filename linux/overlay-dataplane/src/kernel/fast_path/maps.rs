//! Keeps the maps in line with the desired state, and with what the checks have found.

use std::{
    collections::{BTreeMap, BTreeSet},
    io, mem,
};

use overlay_linux::fast_path::{Destination, Key, Programs};

use super::{
    inspection::{Inspection, Needs},
    layout::{self, Layout},
    peers::Peers,
    remotes::Remotes,
};
use crate::{
    FastPathObstacle as Obstacle,
    kernel::link_indexes::LinkIndexes,
    model::{topology::DesiredState, touched::Touched},
};

/// What the kernel's maps contain, and why.
#[derive(Debug)]
pub(super) struct Maps {
    pub(super) desired: Option<DesiredState>,
    pub(super) peers: Peers,
    pub(super) excluded_links: BTreeSet<u32>,
    pub(super) host: Result<(), Obstacle>,
    pub(super) ipsec: Result<(), Obstacle>,
    /// After a failed change, the maps are unknown until they are [repaired](Self::repair).
    pub(super) last_change: Result<(), Obstacle>,
    /// The highest index of the links that existed before the programs were loaded, and may already carry traffic.
    pub(super) last_inherited_link: Option<u32>,
    unused_links: BTreeSet<u32>,
    indexes: LinkIndexes,
    layout: Layout,
    remotes: Remotes,
}

impl Default for Maps {
    fn default() -> Self {
        Self {
            desired: None,
            peers: Peers::default(),
            excluded_links: BTreeSet::new(),
            host: Err(Obstacle::Starting),
            ipsec: Err(Obstacle::Starting),
            last_change: Ok(()),
            last_inherited_link: None,
            unused_links: BTreeSet::new(),
            indexes: LinkIndexes::default(),
            layout: Layout::default(),
            remotes: Remotes::default(),
        }
    }
}

impl Maps {
    pub(super) fn obstacle(&self) -> Option<Obstacle> {
        [&self.ipsec, &self.host, &self.last_change]
            .into_iter()
            .find_map(|check| check.clone().err())
    }

    /// Suspends the programs while there is an obstacle, and resumes them afterwards.
    pub(super) fn configure(&self, programs: &Programs) -> io::Result<()> {
        let settings = match &self.desired {
            Some(desired) if self.obstacle().is_none() => {
                Some(layout::settings(&desired.topology, &self.layout))
            }
            Some(_) | None => None,
        };
        programs.configure(settings.as_ref())
    }

    /// Returns whether the change calls for an inspection.
    pub(super) fn sync(
        &mut self,
        programs: &Programs,
        desired: &DesiredState,
        indexes: &LinkIndexes,
    ) -> io::Result<bool> {
        let former_indexes = mem::replace(&mut self.indexes, indexes.clone());
        let former = self
            .desired
            .replace(desired.clone())
            .zip(Some(former_indexes));
        let touched = indexes.touched_since(former.as_ref(), desired);

        // A namespace that was just connected has new links, on which nobody can have put anything yet.
        let has_used_links = touched.namespaces.iter().any(|inode| {
            let mut states = former.iter().map(|(state, _)| state).chain([desired]);
            states.all(|state| state.topology.namespaces.contains_key(inode))
        });
        Ok(self.apply(programs, desired, touched)? || has_used_links)
    }

    /// Returns whether other programs or peers may be needed.
    fn apply(
        &mut self,
        programs: &Programs,
        desired: &DesiredState,
        mut touched: Touched,
    ) -> io::Result<bool> {
        let topology = &desired.topology;
        let changes = self
            .layout
            .update(topology, &self.indexes, &self.excluded_links, &touched);
        touched.networks.extend(changes.networks);
        let remotes = self
            .remotes
            .update(desired, &touched.networks, &self.layout.networks);

        let mut has_other_needs = touched.is_everything || !remotes.is_empty();
        for attachment @ (link, program) in changes.attachments {
            has_other_needs |= program.is_some();
            let is_added = self.layout.attachments.get(&attachment).is_some();
            if program.is_some() && is_added && Some(link) > self.last_inherited_link {
                self.unused_links.insert(link);
            }
        }

        for key in changes.sources {
            programs
                .sources
                .set(&key, self.layout.sources.get(&key).as_ref())?;
        }
        for key in changes.destinations.into_iter().chain(remotes) {
            let destination = self.destination(key);
            has_other_needs |= matches!(destination, Some(Destination::Remote(_)));
            programs.destinations.set(&key, destination.as_ref())?;
        }
        if touched.is_everything {
            self.peers.sync(programs, topology)?;
        }
        Ok(has_other_needs)
    }

    /// The links that have come to need a program since the last call, and cannot have carried traffic yet.
    /// They need not be new: a network's tunnel device may be older than its first workload.
    pub(super) fn take_unused_links(&mut self) -> BTreeSet<u32> {
        mem::take(&mut self.unused_links)
    }

    pub(super) fn needs(&self) -> Needs {
        let remotes = self.remotes.entries().iter();
        let mut vteps: BTreeSet<_> = remotes
            .filter(|(key, _)| !key.is_in_user_space())
            .map(|(_, vtep)| *vtep)
            .collect();
        for (_, destination) in self.layout.destinations.iter() {
            if let Destination::Remote(vtep) = destination {
                vteps.insert(vtep);
            }
        }
        Needs {
            attachments: self
                .layout
                .attachments
                .iter()
                .map(|(attachment, ())| attachment)
                .collect(),
            vteps,
        }
    }

    pub(super) fn record(
        &mut self,
        programs: &Programs,
        outcome: Result<Inspection, Obstacle>,
    ) -> io::Result<()> {
        self.host = outcome.as_ref().map(|_| ()).map_err(Obstacle::clone);
        let inspection = outcome.unwrap_or_default();
        self.peers.inspected = inspection.peers;
        let were_excluded = mem::replace(&mut self.excluded_links, inspection.excluded_links);

        let Some(desired) = self.desired.clone() else {
            return Ok(());
        };
        if were_excluded == self.excluded_links {
            return self.peers.sync(programs, &desired.topology);
        }
        self.apply(
            programs,
            &desired,
            Touched::everything_in(&desired.topology),
        )
        .map(drop)
    }

    /// Reads the kernel's maps, and undoes any foreign or failed change.
    pub(super) fn repair(&mut self, programs: &Programs) -> io::Result<()> {
        let mut destinations = BTreeMap::from_iter(self.layout.destinations.iter());
        for &(key, _) in self.remotes.entries() {
            destinations.extend(self.destination(key).map(|destination| (key, destination)));
        }

        programs
            .sources
            .reconcile(&self.layout.sources.iter().collect())?;
        programs.destinations.reconcile(&destinations)?;
        programs.peers.reconcile(&self.peers.entries)?;
        self.last_change = Ok(());
        Ok(())
    }

    pub(super) fn entry_count(&self) -> usize {
        self.layout.sources.len() + self.layout.destinations.len() + self.remotes.entries().len()
    }

    /// As in the switch, a local workload takes precedence.
    fn destination(&self, key: Key) -> Option<Destination> {
        let local = self.layout.destinations.get(&key);
        local.or_else(|| self.remotes.destination(key))
    }
}
