//! Resumes the membership of a locked node.

use swarm_io::files;
use swarm_state::{RequestError, RequestErrorKind};

use super::{Membership, RawNode, Subject, Transition, active::READY_TIMEOUT};
use crate::{
    errors::{cannot_start, invalid_argument, not_in_swarm},
    manager::unlock::unlock,
    security::UnlockKey,
};

impl RawNode {
    /// Unlocks a manager that has restarted with `--autolock` enabled, and resumes its membership.
    ///
    /// # Errors
    /// Fails with Docker's message if the node is not locked or the key is wrong.
    pub async fn unlock(&self, key: String) -> Result<(), RequestError> {
        self.in_turn(Subject::Membership, async move |node| {
            let transition = node.begin_transition().await?;
            node.unlock_now(&transition, &key).await
        })
        .await?;
        self.wait_for_data_plane(READY_TIMEOUT).await
    }

    async fn unlock_now(&self, transition: &Transition, key: &str) -> Result<(), RequestError> {
        match self.membership() {
            Membership::Locked => {}
            Membership::Inactive | Membership::Removed | Membership::Closed(_) => {
                return Err(not_in_swarm());
            }
            Membership::Failed(reason) => return Err(cannot_start(&reason)),
            Membership::Pending(_) | Membership::Rejected(_) | Membership::Active(_) => {
                return Err(RequestError::new(
                    RequestErrorKind::AlreadyExists,
                    "swarm is not locked",
                ));
            }
        }

        let key = key
            .parse::<UnlockKey>()
            .map_err(|error| invalid_argument(error.to_string()))?;
        let data_key = files::with(&self.inner.config.data_dir, move |data_dir| {
            unlock(data_dir, &key)
        });
        let data_key = data_key.await?;
        transition.note_unlocked(data_key);

        self.resume_or_retry(transition).await;
        if let Membership::Failed(reason) = self.membership() {
            return Err(cannot_start(&reason));
        }
        Ok(())
    }
}
