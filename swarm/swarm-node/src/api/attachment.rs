//! The public calls for attachments, which `worker/attachments/` carries out.

use std::{ops::Deref, sync::Arc, time::Duration};

use swarm_state::{AttachRequest, RequestError};

use super::{Error, ErrorKind, Node};
use crate::{
    clock,
    errors::{invalid_argument, unavailable},
    node::{RawNode, Subject},
    worker::attachments::{self, AttachOptions, AttachmentStatus, Attachments, Records, exposed},
};

/// A handle to a workload in a network. It dereferences to a snapshot of the [`AttachmentStatus`], taken when
/// the handle was returned.
///
/// Dropping the handle does not detach the workload, and holding it does not keep the node running. It refers
/// to the attachment by owner and network, so it stays valid if the attachment is replaced. Calls for the
/// same owner take effect in the order in which they were first polled.
#[derive(Clone, Debug)]
pub struct Attachment {
    node: RawNode,
    status: AttachmentStatus,
}

/// The workloads of this host.
impl Node {
    /// Connects a network namespace or a virtual machine to a network. When this returns, the workload
    /// has its interface, DNS, the network's VIPs and its host ports, and its program can start: its first packet
    /// and its first lookup reach every workload of the network that was attached before, on any live host.
    /// Attachments survive a restart of the node.
    ///
    /// - **Repeating:** returns the same attachment. Another [policy](field@AttachOptions::access) takes effect in
    ///   place. If the device or other options differ, the call replaces the owner's attachment in this network,
    ///   keeping its addresses unless you request new ones.
    /// - **Cancelling:** runs to completion. A later [`detach`](Self::detach) undoes it.
    /// - **Needs:** a leader, unless the node has a suitable address in reserve. It keeps the addresses of
    ///   detached workloads for a day, plus up to four spares in each network it uses. A workload on a spare
    ///   address appears in DNS and joins its service once a leader is available.
    ///
    /// # Errors
    /// After a failed call, the owner has the attachment that it had before. Its interface is a new one if a
    /// replacement has failed at the last step, because the kernel rejects it or another process holds its host port.
    /// Its [gateway addresses](AttachmentStatus::gateway_addresses) may then differ, so read its status again.
    ///
    /// | kind | cause |
    /// |---|---|
    /// | `NotFound` | no such network, service, namespace or TAP device |
    /// | `PermissionDenied` | the network or the service does not accept attachments |
    /// | `FailedPrecondition` | the service is not in this network |
    /// | `AlreadyExists` | the address, MAC address, name, interface name or host port is taken |
    /// | `InvalidArgument` | the host's own namespace; a malformed option; a [policy](field@AttachOptions::access) that cannot be enforced |
    /// | `ResourceExhausted` | the host or the address pool is full, a subnet that you have chosen is, or the process is out of file descriptors |
    /// | `Unavailable` | there was no leader and no address in reserve for 10 s, or the disk or the kernel has hung for a minute |
    /// | `Host` | the data directory cannot be written, the kernel refuses, or another program has the gossip port |
    pub async fn attach(&self, options: AttachOptions) -> Result<Attachment, Error> {
        let owner = options.owner_or_name().to_owned();
        if options.is_for_host() {
            let text = format!("the owner {owner} is reserved for exposed networks; use another");
            return Err(Error::from_request(invalid_argument(text)));
        }

        let status = change(&self.raw, "attach", &owner, move |table| {
            attachments::attach(table, options.clone())
        })
        .await?;
        Ok(Attachment::new(&self.raw, status))
    }

    /// Removes an owner's attachment from the network with this name or id. Its connections break, so
    /// [`drain`](Attachment::drain) a member of a service first.
    ///
    /// - **Repeating:** succeeds if there is no such attachment.
    /// - **Cancelling:** runs to completion.
    /// - **Needs:** nothing. Without a leader, the managers learn of it later.
    ///
    /// # Errors
    /// `Host` if the data directory cannot be written, and then the workload stays attached; `Closed` if the node
    /// has been shut down.
    pub async fn detach(&self, owner: &str, network: &str) -> Result<(), Error> {
        detach(&self.raw, owner, network).await
    }

    /// Gives processes on this host, such as a reverse proxy or a monitoring agent, access to a network's
    /// workloads and VIPs. The setting persists across reboots until you call [`unexpose`](Self::unexpose).
    ///
    /// The network sees the host at the addresses of the returned attachment, but cannot connect to it.
    /// Port 53 of the IPv4 address answers the host's queries for names such as `SERVICE.NETWORK`.
    /// Nothing is opened to other machines, or to workloads of other networks.
    ///
    /// - **Repeating:** returns the same attachment.
    /// - **Cancelling:** runs to completion.
    /// - **Needs:** a leader, unless the node holds a suitable address, as for [`attach`](Self::attach); a
    ///   manager if the network does not accept attachments.
    ///
    /// # Errors
    /// `NotFound`; `PermissionDenied` for the ingress network, or on a worker for a network that does
    /// not accept attachments; `ResourceExhausted` if the subnet is full; `Host` if the host already
    /// has a route into the subnet, or the process may not mount a namespace.
    pub async fn expose(&self, network: &str) -> Result<Attachment, Error> {
        let network = network.to_owned();
        let status = change(
            &self.raw,
            "expose",
            AttachRequest::HOST_OWNER,
            move |table| exposed::expose(table, network.clone()),
        )
        .await?;
        Ok(Attachment::new(&self.raw, status))
    }

    /// Undoes [`expose`](Self::expose) for the network with this name or id.
    ///
    /// - **Repeating:** succeeds if the network is not exposed.
    /// - **Cancelling:** runs to completion.
    /// - **Needs:** nothing. Without a leader, the managers learn of it later.
    ///
    /// # Errors
    /// `Host` if the data directory cannot be written; `Closed` if the node has been shut down.
    pub async fn unexpose(&self, network: &str) -> Result<(), Error> {
        self.detach(AttachRequest::HOST_OWNER, network).await
    }

    /// Returns the attachments of this node's workloads, including any made before a restart. The list is empty
    /// unless the node is active.
    #[must_use]
    pub fn attachments(&self) -> Vec<Attachment> {
        self.attachments_where(|status| !status.options.is_for_host())
    }

    /// Returns the host's own attachment in each [exposed](Self::expose) network. The list is empty unless the
    /// node is active.
    #[must_use]
    pub fn exposures(&self) -> Vec<Attachment> {
        self.attachments_where(|status| status.options.is_for_host())
    }

    fn attachments_where(&self, is_wanted: fn(&AttachmentStatus) -> bool) -> Vec<Attachment> {
        let Some(node) = self.raw.active() else {
            return Vec::new();
        };

        let statuses = attachments::statuses(&node.worker.attachments());
        statuses
            .into_iter()
            .filter(is_wanted)
            .map(|status| Attachment::new(&self.raw, status))
            .collect()
    }
}

#[cfg(feature = "unstable")]
impl RawNode {
    /// Gives a namespace its gateway interface, DNS and host ports without putting it in a network. Call it
    /// before detaching the last network to [keep those connections](AttachOptions::keeps_connections).
    ///
    /// This needs no leader, and [`Node::attachments`] does not list it.
    ///
    /// # Errors
    /// As for [`Node::attach`].
    pub async fn attach_gateway(&self, options: AttachOptions) -> Result<AttachmentStatus, Error> {
        let owner = options.owner_or_name().to_owned();
        change(self, "attach_gateway", &owner, move |table| {
            attachments::attach_gateway(table, options.clone())
        })
        .await
    }

    /// Returns all attachments of an owner, including one from [`attach_gateway`](Self::attach_gateway).
    #[must_use]
    pub fn attachments_of(&self, owner: &str) -> Vec<AttachmentStatus> {
        self.active().map_or_else(Vec::new, |node| {
            attachments::statuses_of(&node.worker.attachments(), owner)
        })
    }

    /// Undoes [`attach_gateway`](Self::attach_gateway), if it was called for this owner.
    ///
    /// # Errors
    /// As for [`Node::detach`].
    pub async fn detach_gateway(&self, owner: &str) -> Result<(), Error> {
        detach(self, owner, "").await
    }
}

impl Attachment {
    fn new(node: &RawNode, status: AttachmentStatus) -> Self {
        Self {
            node: node.unowned(),
            status,
        }
    }

    /// Returns the attachment's addresses and other settings.
    #[must_use]
    pub const fn status(&self) -> &AttachmentStatus {
        &self.status
    }

    /// Sets whether the workload appears in the others' DNS and receives new connections to its service. Call this
    /// whenever the result of your health check changes. Direct traffic to the workload's addresses and
    /// established TCP connections are not affected, nor are its attachments in other networks.
    ///
    /// The change reaches other nodes within milliseconds. For published TCP ports, the node first waits up
    /// to 10 s for the namespace to listen on the target ports.
    ///
    /// - **Repeating:** safe.
    /// - **Cancelling:** the change still takes effect.
    /// - **Needs:** a cluster, but no leader.
    ///
    /// # Errors
    /// `NotFound` if it was detached; `Host` if the data directory cannot be written.
    pub async fn set_ready(&self, is_ready: bool) -> Result<(), Error> {
        let status = self.status.clone();
        change(&self.node, "set_ready", &self.owner, move |table| {
            attachments::set_ready(table, status.clone(), is_ready)
        })
        .await
    }

    /// Makes the workload not ready, and waits until no host sends it new connections. That usually
    /// takes about 0.3 s. The workload should then finish its requests and stop.
    ///
    /// This concerns one network. If the workload is attached to several, drain all of its attachments, because
    /// published ports lead to it until the last one is drained.
    ///
    /// A host keeps forwarding packets while its node is stopped, so the call waits for such hosts too, even if
    /// the managers have declared them down. It skips only hosts whose kernels do not answer, and needs about a
    /// second to establish that. A host whose link has just become slower by several seconds can be mistaken for
    /// one of them, until its first answer arrives.
    ///
    /// - **Repeating:** safe, and waits again.
    /// - **Cancelling:** the workload still becomes not ready.
    /// - **Needs:** a cluster, but no leader.
    ///
    /// # Errors
    /// `Unavailable`, with the hosts that have not confirmed within `timeout`. The workload stays not
    /// ready. `FailedPrecondition` if a later call has set it ready again.
    pub async fn drain(&self, timeout: Duration) -> Result<(), Error> {
        let deadline = clock::instant() + timeout.min(LONGEST_TIMEOUT);

        // An earlier call for this owner may be waiting for a leader. The change still takes effect.
        let hidden = tokio::time::timeout(timeout.max(SHORTEST_TIMEOUT), self.set_ready(false));
        let Ok(hidden) = hidden.await else {
            let text = "an earlier call for this attachment is still running; try again";
            return Err(Error::from_request(unavailable(text)));
        };
        match hidden {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            result => result?,
        }

        // The wait changes nothing, so it does not hold up later calls such as `detach`.
        let drained = self.node.on_worker(|worker| {
            attachments::wait_until_drained(worker.attachments(), self.status.clone(), deadline)
        });
        self.node
            .call("drain", async { drained.await? })
            .await
            .map_err(Error::from_request)
    }

    /// Checks that the attachment still exists and that its network is fully configured in the kernel.
    ///
    /// - **Repeating** and **cancelling:** safe, because it changes nothing.
    /// - **Needs:** a cluster, but no leader.
    ///
    /// # Errors
    /// An error that describes the problem, or `Unavailable` if the node cannot tell yet.
    pub async fn check(&self) -> Result<(), Error> {
        let checked = self
            .node
            .on_worker(|worker| attachments::check(worker.attachments(), self.status.clone()));
        self.node
            .call("check", async { checked.await? })
            .await
            .map_err(Error::from_request)
    }

    /// The same as [`Node::detach`](crate::Node::detach) with this owner and network.
    ///
    /// # Errors
    /// As for that call.
    pub async fn detach(&self) -> Result<(), Error> {
        detach(&self.node, &self.owner, &self.network).await
    }
}

impl Deref for Attachment {
    type Target = AttachmentStatus;

    fn deref(&self) -> &AttachmentStatus {
        self.status()
    }
}

/// Runs a change after all earlier calls for the same owner, even if the caller gives up.
async fn change<T, F>(
    node: &RawNode,
    name: &'static str,
    owner: &str,
    change: impl Fn(Arc<Attachments>) -> F + Send + 'static,
) -> Result<T, Error>
where
    T: Send + 'static,
    F: Future<Output = Result<T, RequestError>> + Send + 'static,
{
    let changed = node.in_turn(Subject::Owner(owner.to_owned()), |node| async move {
        node.require_kernel()?;
        node.on_worker(move |worker| change(worker.attachments()))
            .await?
    });
    node.call(name, changed).await.map_err(Error::from_request)
}

async fn detach(node: &RawNode, owner: &str, network: &str) -> Result<(), Error> {
    let detached = node.in_turn(Subject::Owner(owner.to_owned()), |node| {
        detach_now(node, owner.to_owned(), network.to_owned())
    });
    node.call("detach", detached)
        .await
        .map_err(Error::from_request)
}

async fn detach_now(node: RawNode, owner: String, network: String) -> Result<(), RequestError> {
    let data_dir = &node.config().data_dir;
    let is_for_host = owner == AttachRequest::HOST_OWNER;
    if is_for_host {
        exposed::forget(data_dir, &network).await?;
    }

    node.on_worker_or_files(
        |worker| {
            let (table, owner, network) = (worker.attachments(), owner.clone(), network.clone());
            async move {
                if is_for_host {
                    exposed::unexpose(table, network).await
                } else {
                    attachments::detach(table, owner, network).await
                }
            }
        },
        async {
            let (owner, network) = (owner.clone(), network.clone());
            Records::new(data_dir)
                .abandon(move |status| status.is_of(&owner, &network))
                .await
        },
    )
    .await
}

/// The minimum time that `drain` allows for persisting the not-ready state.
const SHORTEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Effectively no timeout. Adding `Duration::MAX` to an `Instant` would overflow.
const LONGEST_TIMEOUT: Duration = Duration::from_secs(10 * 365 * 24 * 3600);
