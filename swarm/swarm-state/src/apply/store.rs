//! Writes to the embedding program's store.

use super::not_found;
use crate::store::{Area, Batch};
use crate::{ObjectKind, ReplyValue, RequestError, State};

impl State {
    pub(super) fn write_store(&mut self, batch: &Batch) -> Result<ReplyValue, RequestError> {
        batch.check()?;

        // An area is deleted together with its node, so nothing would ever clean up after an unknown one.
        for (key, value) in &batch.writes {
            if let Some(Area::Private(node)) = Area::of(key)
                && value.is_some()
                && !self.nodes.contains_key(&node)
            {
                return Err(not_found(ObjectKind::Node, node));
            }
        }

        self.store.write(batch)?;
        Ok(ReplyValue::Revision(self.store.revision()))
    }
}
