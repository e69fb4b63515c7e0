//! Clients that write and read. No confirmed write may be lost, and reads are linearizable.

use std::collections::{BTreeMap, BTreeSet};

use swarm_state::spec::ConfigSpec;
use swarm_state::{ConfigId, Operation, State};

use super::{ReadId, RequestId, World};
use crate::NodeIndex;
use crate::check::Violation;
use rand::RngExt;

/// What clients know about the state.
#[derive(Debug, Default)]
pub(super) struct Clients {
    writes: BTreeMap<RequestId, ConfigId>,
    confirmed: BTreeSet<ConfigId>,
    /// The newest state that a client has seen, as the index of its last entry.
    seen: u64,
    /// What each pending read has to return at least.
    reads: BTreeMap<ReadId, u64>,
}

impl World {
    /// Writes a config. After its confirmation it must exist for ever.
    pub fn write(&mut self) {
        let id = ConfigId::from_random(self.rng.random());
        let spec = ConfigSpec {
            name: id.to_string(),
            ..ConfigSpec::default()
        };
        let request = self.request(Operation::CreateConfig { id, spec });
        self.clients.writes.insert(request, id);
    }

    /// Reads through a manager. The result must contain everything that any client has seen before.
    pub fn read(&mut self, node: NodeIndex) {
        let now = self.now;
        self.last_request += 1;
        let id = ReadId(self.last_request);
        let seen = self.clients.seen;
        let running = self.running_mut(node);
        if let Some(manager) = running.and_then(|running| running.manager.as_mut()) {
            manager.read(now, id);
            self.clients.reads.insert(id, seen);
            self.drain_outputs(node);
        }
    }

    /// The number of confirmed writes.
    pub fn confirmed_writes(&self) -> usize {
        self.clients.confirmed.len()
    }

    /// A manager has confirmed a request.
    pub(super) fn confirmed(&mut self, node: NodeIndex, request: RequestId) {
        self.clients
            .confirmed
            .extend(self.clients.writes.remove(&request));
        let index = self
            .node(node)
            .manager()
            .map_or(0, |manager| manager.state().index());
        self.clients.seen = self.clients.seen.max(index);
    }

    /// A manager has answered a read.
    pub(super) fn read_finished(&mut self, node: NodeIndex, id: ReadId) {
        let (Some(expected), Some(manager)) =
            (self.clients.reads.remove(&id), self.node(node).manager())
        else {
            return;
        };
        let seen = manager.state().index();
        self.clients.seen = self.clients.seen.max(seen);
        if seen < expected {
            self.check(Err(Violation::StaleRead {
                node,
                seen,
                expected,
            }));
        }
    }

    /// A confirmed write that a state lacks.
    pub(super) fn lost_write(&self, state: &State) -> Result<(), Violation> {
        let lost = self
            .clients
            .confirmed
            .iter()
            .find(|id| !state.configs().contains_key(id));
        lost.map_or(Ok(()), |config| {
            Err(Violation::WriteLost { config: *config })
        })
    }
}
