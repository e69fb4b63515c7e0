//! Attachments: the workloads of a program that has its own scheduler and runtime.

use std::{ops::Deref, sync::Arc, time::Duration};

use swarm_state::{AttachRequest, RequestError, RequestErrorKind};

use super::RawNode;
use crate::{
    clock,
    worker::{
        Worker,
        attachments::{self, AttachOptions, AttachmentStatus, Attachments, Records, exposed},
    },
};

/// A handle to a workload in a network. It dereferences to a snapshot of the [`AttachmentStatus`], taken when
/// the handle was returned.
///
/// Dropping the handle does not detach the workload. It refers to the attachment by owner and network, so it
/// stays valid if the attachment is replaced.
#[derive(Clone, Debug)]
pub struct Attachment {
    node: RawNode,
    status: AttachmentStatus,
}

impl RawNode {
    /// Connects a network namespace or a virtual machine to a network, on a worker or a manager. When this
    /// returns, the interface, DNS, VIPs and host ports are set up and the workload can start.
    ///
    /// Repeating the call returns the same attachment, even without a leader. If the device or the options
    /// differ, the owner's attachment in this network is replaced, keeping its addresses unless new ones are
    /// requested. Attachments survive a restart of the node. The call runs to completion even if its future
    /// is dropped, and later calls for the same owner wait for it.
    ///
    /// Without a leader, the workload starts on addresses that the node holds in reserve: either its previous
    /// ones or spares. On a spare address, it has no DNS names and no service until a leader is available.
    ///
    /// # Errors
    /// A failed call changes nothing, with one exception: if a replacement fails because the kernel rejects
    /// it or another process holds its host port, the previous attachment is lost as well.
    ///
    /// | kind | cause |
    /// |---|---|
    /// | `NotFound` | no such network, service, namespace or TAP device |
    /// | `PermissionDenied` | the network or the service does not accept attachments |
    /// | `AlreadyExists` | the address, MAC address, name, interface name or host port is taken |
    /// | `InvalidArgument` | the host's own namespace; a malformed option |
    /// | `ResourceExhausted` | the subnet is full |
    /// | `Unavailable` | try again: no leader has answered within 10 s and no reserved address fits, or the node is still joining |
    pub async fn attach(&self, options: AttachOptions) -> Result<Attachment, RequestError> {
        let owner = options.owner_or_name().to_owned();
        if options.is_for_host() {
            let text = format!("the owner {owner} is reserved for exposed networks; use another");
            return Err(RequestError::new(RequestErrorKind::InvalidArgument, text));
        }

        let status = self
            .change_attachments(&owner, move |table| {
                attachments::attach(table, options.clone())
            })
            .await?;
        Ok(self.handle_of(status))
    }

    /// Removes an owner's attachment, if there is one, from the network with this name or id. This breaks its
    /// connections, so [`drain`](Attachment::drain) a service member first.
    ///
    /// No leader is needed, as the managers are told later. On a locked node, the interface stays until the
    /// node is unlocked.
    ///
    /// # Errors
    /// The node has been shut down.
    pub async fn detach(&self, owner: &str, network: &str) -> Result<(), RequestError> {
        // Take a place in the queue before spawning, so that calls run in the order in which they were made.
        let turn = self.inner.attachment_calls.enqueue(owner);
        let node = self.unowned();
        let owner = owner.to_owned();
        let network = network.to_owned();

        self.run_to_completion("attachment call", async move {
            turn.wait().await;
            node.detach_now(owner, network).await
        })
        .await
    }

    /// See [`Node::expose`](crate::Node::expose).
    ///
    /// # Errors
    /// The same as for `Node::expose`.
    pub async fn expose(&self, network: &str) -> Result<Attachment, RequestError> {
        let network = network.to_owned();
        let status = self
            .change_attachments(AttachRequest::HOST_OWNER, move |table| {
                exposed::expose(table, network.clone())
            })
            .await?;
        Ok(self.handle_of(status))
    }

    /// See [`Node::unexpose`](crate::Node::unexpose).
    ///
    /// # Errors
    /// The same as for `Node::unexpose`.
    pub async fn unexpose(&self, network: &str) -> Result<(), RequestError> {
        self.detach(AttachRequest::HOST_OWNER, network).await
    }

    async fn detach_now(&self, owner: String, network: String) -> Result<(), RequestError> {
        let is_for_host = owner == AttachRequest::HOST_OWNER;
        if is_for_host {
            exposed::forget(&self.inner.config.data_dir, &network).await?;
        }

        loop {
            let detached = self.on_worker(|worker| {
                let table = worker.attachments();
                let owner = owner.clone();
                let network = network.clone();
                async move {
                    if is_for_host {
                        exposed::unexpose(table, network).await;
                    } else {
                        attachments::detach(table, owner, network).await;
                    }
                }
            });
            let Err(error) = detached.await else {
                return Ok(());
            };

            // There is no worker, or it has just stopped. A transition may be starting the next one.
            let _transition = self.begin_transition().await?;
            match self.active() {
                Some(node) if node.worker.has_stopped() => return Err(error),
                Some(_) => continue,
                None => {}
            }

            // Without a worker, only the record can be removed. The standby network has to restart without
            // it, or it would keep the attachment's namespace alive.
            self.stop_standby().await;
            let records = Records::new(&self.inner.config.data_dir);
            records
                .abandon(move |status| status.is_of(&owner, &network))
                .await;
            self.start_standby().await;
            return Ok(());
        }
    }

    /// Returns this node's attachments, including any made before a restart. The list is empty unless the
    /// node is active.
    #[must_use]
    pub fn attachments(&self) -> Vec<Attachment> {
        let Some(node) = self.active() else {
            return Vec::new();
        };

        let statuses = attachments::statuses(&node.worker.attachments());
        statuses
            .into_iter()
            .map(|status| self.handle_of(status))
            .collect()
    }

    fn handle_of(&self, status: AttachmentStatus) -> Attachment {
        Attachment {
            node: self.unowned(),
            status,
        }
    }

    /// Runs a change after all earlier calls for the same owner, even if the caller gives up.
    async fn change_attachments<T, F>(
        &self,
        owner: &str,
        change: impl Fn(Arc<Attachments>) -> F + Send + 'static,
    ) -> Result<T, RequestError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, RequestError>> + Send + 'static,
    {
        let turn = self.inner.attachment_calls.enqueue(owner);
        let node = self.unowned();

        self.run_to_completion("attachment call", async move {
            turn.wait().await;
            node.on_worker(move |worker| change(worker.attachments()))
                .await?
        })
        .await
    }

    /// Runs an idempotent operation that is cancelled when the worker stops. If a role or address change
    /// replaces the worker, the operation is retried on the new one.
    pub(super) async fn on_worker<T, F>(
        &self,
        operation: impl Fn(&Worker) -> F,
    ) -> Result<T, RequestError>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        loop {
            let worker = self.worker()?;

            // Discard the result if the worker has stopped, since that may be why the operation failed.
            if let Some(result) = worker.run(operation(&worker)).await
                && !worker.has_stopped()
            {
                return Ok(result);
            }

            // An empty transition waits for the one in progress. If the worker is still the same afterwards,
            // it wasn't being replaced and must have failed.
            self.transition(async |_| Ok(())).await?;
            if Arc::ptr_eq(&worker, &self.worker()?) {
                let text = "the node's worker has failed; its log has the reason";
                return Err(RequestError::new(RequestErrorKind::NodeFailed, text));
            }
        }
    }

    fn worker(&self) -> Result<Arc<Worker>, RequestError> {
        Ok(Arc::clone(&self.require_active()?.worker))
    }
}

impl Attachment {
    /// Returns the attachment's addresses and other settings.
    #[must_use]
    pub const fn status(&self) -> &AttachmentStatus {
        &self.status
    }

    /// Sets whether the workload appears in DNS and receives new connections to its service. Direct traffic
    /// to its addresses and established TCP connections are not affected.
    ///
    /// The change reaches other nodes within milliseconds and needs no leader. For published TCP ports, the
    /// node first waits up to 10 s for the namespace to listen on the target ports.
    ///
    /// # Errors
    /// `NotFound` if it was detached; `Internal` if the data directory cannot be written.
    pub async fn set_ready(&self, is_ready: bool) -> Result<(), RequestError> {
        let status = self.status.clone();
        self.node
            .change_attachments(&self.owner, move |table| {
                attachments::set_ready(table, status.clone(), is_ready)
            })
            .await
    }

    /// Marks the workload as not ready and waits until no host sends it new connections, which takes about
    /// 0.3 s and needs no leader. The workload should then finish its requests and stop.
    ///
    /// A host whose daemon is not running still forwards packets, so this waits until that daemon is
    /// back, or until the host falls silent or is marked as down. An attachment that has been
    /// detached is drained.
    ///
    /// # Errors
    /// `Unavailable`, with the hosts that have not confirmed within `timeout`; it stays not ready.
    /// `FailedPrecondition` if a later call has set it ready again.
    pub async fn drain(&self, timeout: Duration) -> Result<(), RequestError> {
        let deadline = clock::instant() + timeout.min(LONGEST_TIMEOUT);

        // An earlier call for this owner may be waiting for a leader. The change still takes effect.
        let hidden = tokio::time::timeout(timeout.max(SHORTEST_TIMEOUT), self.set_ready(false));
        let Ok(hidden) = hidden.await else {
            let text = "an earlier call for this attachment is still running; try again";
            return Err(RequestError::new(RequestErrorKind::Unavailable, text));
        };
        match hidden {
            Err(error) if error.kind == RequestErrorKind::NotFound => return Ok(()),
            result => result?,
        }

        // The wait changes nothing, so it does not hold up later calls such as `detach`.
        self.node
            .on_worker(|worker| {
                attachments::wait_until_drained(worker.attachments(), self.status.clone(), deadline)
            })
            .await?
    }

    /// Checks that the attachment still exists and that its network is fully configured in the kernel.
    ///
    /// # Errors
    /// An error that describes the problem, or `Unavailable` if the node cannot tell yet.
    pub async fn check(&self) -> Result<(), RequestError> {
        self.node
            .on_worker(|worker| attachments::check(worker.attachments(), self.status.clone()))
            .await?
    }

    /// See [`RawNode::detach`].
    ///
    /// # Errors
    /// The node has been shut down.
    pub async fn detach(&self) -> Result<(), RequestError> {
        self.node.detach(&self.owner, &self.network).await
    }
}

impl Deref for Attachment {
    type Target = AttachmentStatus;

    fn deref(&self) -> &AttachmentStatus {
        &self.status
    }
}

/// The minimum time that `drain` allows for persisting the not-ready state.
const SHORTEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Effectively no timeout. Adding `Duration::MAX` to an `Instant` would overflow.
const LONGEST_TIMEOUT: Duration = Duration::from_secs(10 * 365 * 24 * 3600);
