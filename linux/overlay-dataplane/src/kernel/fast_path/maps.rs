//! Keeps the maps in line with the desired state, and with what the checks have found.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
};

use overlay_linux::fast_path::{Destination, Key, Programs};

use super::{
    inspection::{Inspection, Needs},
    layout::{self, Layout},
    peers::Peers,
    remotes::Remotes,
};
use crate::{FastPathObstacle as Obstacle, model::topology::DesiredState};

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
    used_links: BTreeSet<u32>,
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
            used_links: BTreeSet::new(),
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

    pub(super) fn sync(&mut self, programs: &Programs, desired: DesiredState) -> io::Result<()> {
        // Every pass that reads the kernel builds a new topology, and may have replaced links.
        let former = self.desired.replace(desired.clone());
        let is_same = former.is_some_and(|former| Arc::ptr_eq(&former.topology, &desired.topology));

        let mut sources = BTreeSet::new();
        let mut destinations = BTreeSet::new();
        if !is_same {
            let layout = Layout::new(&desired.topology, &self.excluded_links);
            sources = changed_keys(&self.layout.sources, &layout.sources);
            destinations = changed_keys(&self.layout.destinations, &layout.destinations);
            self.layout = layout;
        }
        destinations.extend(self.remotes.update(&desired, &self.layout.networks));

        for key in sources {
            programs.sources.set(&key, self.layout.sources.get(&key))?;
        }
        for key in destinations {
            programs
                .destinations
                .set(&key, self.destination(key).as_ref())?;
        }
        if !is_same {
            self.peers.sync(programs, &desired.topology)?;
        }
        Ok(())
    }

    /// The links that have come to need a program since the last call, and cannot have carried traffic yet.
    /// They need not be new: a network's tunnel device may be older than its first workload.
    pub(super) fn take_unused_links(&mut self) -> Vec<u32> {
        let links = self
            .layout
            .attachments
            .iter()
            .filter(|(_, program)| program.is_some())
            .map(|(link, _)| *link);
        let former = std::mem::replace(&mut self.used_links, links.collect());

        let added = self.used_links.difference(&former).copied();
        added
            .filter(|link| Some(*link) > self.last_inherited_link)
            .collect()
    }

    pub(super) fn needs(&self) -> Needs {
        let remotes = self.remotes.entries().iter();
        let mut vteps: BTreeSet<_> = remotes
            .filter(|(key, _)| !key.is_in_user_space())
            .map(|(_, vtep)| *vtep)
            .collect();
        for destination in self.layout.destinations.values() {
            if let Destination::Remote(vtep) = destination {
                vteps.insert(*vtep);
            }
        }
        Needs {
            attachments: self.layout.attachments.clone(),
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
        self.excluded_links = inspection.excluded_links;

        // Without a former state, `sync` derives all entries again.
        match self.desired.take() {
            Some(desired) => self.sync(programs, desired),
            None => Ok(()),
        }
    }

    /// Reads the kernel's maps, and undoes any foreign or failed change.
    pub(super) fn repair(&mut self, programs: &Programs) -> io::Result<()> {
        let mut destinations = self.layout.destinations.clone();
        for &(key, _) in self.remotes.entries() {
            destinations.extend(self.destination(key).map(|destination| (key, destination)));
        }

        programs.sources.reconcile(&self.layout.sources)?;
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
        let local = self.layout.destinations.get(&key).copied();
        local.or_else(|| self.remotes.destination(key))
    }
}

fn changed_keys<V: PartialEq>(one: &BTreeMap<Key, V>, other: &BTreeMap<Key, V>) -> BTreeSet<Key> {
    let keys = one.keys().chain(other.keys()).copied();
    keys.filter(|key| one.get(key) != other.get(key)).collect()
}
