//! Calls on the embedding program's store. Unlike other requests, they are concurrent and never repeated.

use std::collections::BTreeMap;

use swarm_state::store::{Batch, Store};
use swarm_state::{Reply, ReplyValue, RequestErrorKind};

use super::{ReadId, RequestId, World};
use crate::NodeIndex;
use crate::manager::{Manager, RequestFailure, Time};

/// The definite outcome of a call on the store. A call whose outcome is unknown never gets one.
#[derive(Debug)]
pub enum StoreAnswer {
    /// What a read has seen.
    Content(Store),
    /// The revision after a write.
    Written(u64),
    /// Why a write has changed nothing.
    Rejected(RequestErrorKind),
}

#[derive(Debug, Default)]
pub(super) struct StoreCalls(BTreeMap<u64, Option<StoreAnswer>>);

impl World {
    /// Starts a write on any manager. Returns `None` if the node has no running manager.
    pub fn write_store(&mut self, node: NodeIndex, batch: Batch) -> Option<RequestId> {
        self.call_store(node, |manager, time, id| {
            manager.write_store(time, id, batch)
        })
    }

    /// Likewise for a linearizable read.
    pub fn read_store(&mut self, node: NodeIndex) -> Option<RequestId> {
        self.call_store(node, |manager, time, id| {
            manager.read(time.now, ReadId(id.0))
        })
    }

    /// Returns the answer to a call once, if it has arrived.
    pub fn take_store_answer(&mut self, id: RequestId) -> Option<StoreAnswer> {
        self.store_calls.0.get_mut(&id.0)?.take()
    }

    pub(super) fn is_store_call(&self, id: u64) -> bool {
        self.store_calls.0.contains_key(&id)
    }

    pub(super) fn finish_store_write(
        &mut self,
        id: RequestId,
        result: Result<Reply, RequestFailure>,
    ) {
        let answer = match result.map(|reply| reply.value) {
            Ok(ReplyValue::Revisions(mut revisions)) => match revisions.remove(0) {
                Ok(revision) => StoreAnswer::Written(revision),
                Err(error) => StoreAnswer::Rejected(error.kind),
            },
            Ok(other) => panic!("a write got the reply of another command: {other:?}"),
            Err(RequestFailure::Rejected(error)) => StoreAnswer::Rejected(error.kind),
            Err(RequestFailure::Unavailable) => return,
        };
        self.store_calls.0.insert(id.0, Some(answer));
    }

    pub(super) fn finish_store_read(&mut self, node: NodeIndex, id: ReadId) {
        let manager = self.node(node).manager().expect("it has just answered");
        let answer = StoreAnswer::Content(manager.state().store().clone());
        self.store_calls.0.insert(id.0, Some(answer));
    }

    fn call_store(
        &mut self,
        node: NodeIndex,
        call: impl FnOnce(&mut Manager, Time, RequestId),
    ) -> Option<RequestId> {
        if self.node(node).is_suspended() {
            return None;
        }

        self.last_request += 1;
        let id = RequestId(self.last_request);
        let time = self.time_of(node);
        call(self.manager_mut(node)?, time, id);

        self.store_calls.0.insert(id.0, None);
        self.drain_outputs(node);
        Some(id)
    }
}
