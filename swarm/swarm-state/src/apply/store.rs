//! Writes to the embedding program's store.

use super::not_found;
use crate::store::{Area, Batch, Sequence};
use crate::{NodeId, ObjectKind, ReplyValue, RequestError, State};

impl State {
    pub(super) fn write_store(
        &mut self,
        node: NodeId,
        sequence: Sequence,
        batches: &[Batch],
    ) -> Result<ReplyValue, RequestError> {
        if !self.nodes.contains_key(&node) {
            return Err(not_found(ObjectKind::Node, node));
        }
        self.store.advance(node, sequence)?;

        let revisions = batches.iter().map(|batch| self.write_batch(batch));
        Ok(ReplyValue::Revisions(revisions.collect()))
    }

    fn write_batch(&mut self, batch: &Batch) -> Result<u64, RequestError> {
        batch.check()?;

        // An area is deleted together with its node, so nothing would ever clean up after an unknown one.
        for (key, value) in &batch.writes {
            if let Some(node) = Area::of(key).and_then(Area::node)
                && value.is_some()
                && !self.nodes.contains_key(&node)
            {
                return Err(not_found(ObjectKind::Node, node));
            }
        }

        self.store.write(batch)?;
        Ok(self.store.revision())
    }
}
