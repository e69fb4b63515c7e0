//! Containers of our own that belong to no task.

use std::{
    hash::{BuildHasher, RandomState},
    sync::Arc,
};

use super::shared::{Shared, lock};

/// Protects a container from the [sweeper](super::sweep), which removes it once this is dropped or the daemon
/// has restarted.
#[derive(Debug)]
pub(super) struct Temporary {
    shared: Arc<Shared>,
    key: String,
}

impl Temporary {
    pub(super) fn new(shared: &Arc<Shared>, purpose: &str) -> Self {
        // With a random name, it never has to wait for the removal of an earlier one.
        let key = format!("{purpose}{:x}", RandomState::new().hash_one(()));
        lock(&shared.starting).insert(key.clone());
        Self {
            shared: Arc::clone(shared),
            key,
        }
    }

    /// Stands in for a task ID in the container's name, labels and files.
    pub(super) fn key(&self) -> &str {
        &self.key
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        self.shared.memory_dir(&self.key).remove();
        lock(&self.shared.starting).remove(&self.key);
        self.shared.request_sweep();
    }
}
