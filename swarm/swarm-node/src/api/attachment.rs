//! A handle to an attached workload.

use std::{ops::Deref, time::Duration};

use super::Error;
use crate::{node, worker::attachments::AttachmentStatus};

/// A handle to a workload in a network. It dereferences to a snapshot of the [`AttachmentStatus`], taken when
/// the handle was returned.
///
/// Dropping the handle does not detach the workload, and holding it does not keep the node running. It refers
/// to the attachment by owner and network, so it stays valid if the attachment is replaced. Calls for the
/// same owner take effect in the order in which they were first polled.
#[derive(Clone, Debug)]
pub struct Attachment(pub(super) node::Attachment);

impl Attachment {
    /// Returns the attachment's addresses and other settings.
    #[must_use]
    pub const fn status(&self) -> &AttachmentStatus {
        self.0.status()
    }

    /// Sets whether the workload appears in DNS and receives new connections to its service. Call this
    /// whenever the result of your health check changes. Direct traffic to the workload's addresses and
    /// established TCP connections are not affected.
    ///
    /// The change reaches other nodes within milliseconds. For published TCP ports, the node first waits up
    /// to 10 s for the namespace to listen on the target ports.
    ///
    /// - **Repeating:** safe.
    /// - **Cancelling:** the change still takes effect.
    /// - **Needs:** a cluster, but no leader.
    ///
    /// # Errors
    /// `NotFound` if it was detached; `Internal` if the data directory cannot be written.
    pub async fn set_ready(&self, is_ready: bool) -> Result<(), Error> {
        let result = self.0.set_ready(is_ready).await;
        result.map_err(Error::from_request)
    }

    /// Makes the workload not ready, and waits until no host sends it new connections. That usually
    /// takes about 0.3 s. The workload should then finish its requests and stop.
    ///
    /// A host keeps forwarding packets while its node is stopped, so the call waits for such hosts too.
    ///
    /// - **Repeating:** safe, and waits again.
    /// - **Cancelling:** the workload still becomes not ready.
    /// - **Needs:** a cluster, but no leader.
    ///
    /// # Errors
    /// `Unavailable`, with the hosts that have not confirmed within `timeout`. The workload stays not
    /// ready. `FailedPrecondition` if a later call has set it ready again.
    pub async fn drain(&self, timeout: Duration) -> Result<(), Error> {
        self.0.drain(timeout).await.map_err(Error::from_request)
    }

    /// Checks that the attachment still exists and that its network is fully configured in the kernel.
    ///
    /// - **Repeating** and **cancelling:** safe, because it changes nothing.
    /// - **Needs:** a cluster, but no leader.
    ///
    /// # Errors
    /// An error that describes the problem, or `Unavailable` if the node cannot tell yet.
    pub async fn check(&self) -> Result<(), Error> {
        self.0.check().await.map_err(Error::from_request)
    }

    /// The same as [`Node::detach`](crate::Node::detach) with this owner and network.
    ///
    /// # Errors
    /// `Closed` if the node has been shut down.
    pub async fn detach(&self) -> Result<(), Error> {
        self.0.detach().await.map_err(Error::from_request)
    }
}

impl Deref for Attachment {
    type Target = AttachmentStatus;

    fn deref(&self) -> &AttachmentStatus {
        self.status()
    }
}
