//! The table of attachments that should exist on this node.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use ipnet::IpNet;
use overlay_dataplane::{HostAccess, LinkName, dns};
use swarm_io::Spawner;
use swarm_state::{Assignment, AttachRequest, RequestError, TaskId, worker::Grants};
use tokio::sync::watch;

use super::{
    AttachOptions, AttachmentStatus,
    device::OpenDevice,
    records::{Record, Records},
};
use crate::{
    errors::host_problem,
    worker::{
        cluster::ClusterWatch,
        leader_requests::LeaderRequests,
        network::{AttachmentSettings, LocalWorkload, NodeNetwork},
    },
};

/// The attachments of this node, including those that are being attached.
pub(crate) struct Attachments {
    pub(super) cluster: ClusterWatch,
    pub(super) network: Arc<NodeNetwork>,
    pub(super) leader: LeaderRequests,
    /// Runs the supervisor of each attachment.
    pub(super) spawner: Spawner,
    pub(super) entries: watch::Sender<Entries>,
    pub(super) records: Records,
    grants: Mutex<Grants>,
    /// The owners whose attachments are being changed by a call or by the sweep.
    busy_owners: watch::Sender<BTreeSet<String>>,
}

pub(super) type Entries = BTreeMap<TaskId, Arc<Entry>>;

/// One attachment.
#[derive(Debug)]
pub(in crate::worker) struct Entry {
    pub(super) id: TaskId,
    /// As first requested. See [`current_options`](Self::current_options) for host ports and DNS servers.
    pub(super) options: AttachOptions,
    pub(super) device: OpenDevice,
    pub(super) slot: Slot,
    /// The owner's previous attachment, which is removed once this one is granted.
    pub(super) replaces: Option<TaskId>,
    pub(super) state: watch::Sender<EntryState>,
}

/// The resources that must be unique among the attachments of one namespace.
#[derive(Clone, Debug)]
pub(super) struct Slot {
    /// `None` for a TAP device.
    pub(super) interface: Option<LinkName>,
    /// Each attachment has its own DNS address, because Podman deletes every `resolv.conf` line with that
    /// address when it disconnects a network.
    pub(super) dns_addr: Ipv4Addr,
}

#[derive(Debug, Default)]
pub(super) struct EntryState {
    /// `None` until the attachment is connected.
    pub(super) status: Option<AttachmentStatus>,
    /// The managers' most recent rejection, if any.
    pub(super) refusal: Option<RequestError>,
    /// Whether all nodes have confirmed that the attachment is not ready.
    pub(super) is_drained: bool,
    /// Whether the attachment is out of rotation because it is not listening.
    pub(super) is_held_back: bool,
    pub(super) is_removed: bool,
    /// Overrides the owner's readiness while the host shuts down. It is not saved.
    pub(super) is_evacuated: bool,
    /// DNS servers discovered on the namespace's other bridge networks.
    pub(super) bridge_dns_servers: Vec<IpAddr>,
}

/// A guard that blocks other operations for the same owner until it is dropped.
pub(super) struct OwnerLock<'a> {
    busy_owners: &'a watch::Sender<BTreeSet<String>>,
    owner: String,
}

impl Attachments {
    /// The requests of the attachments that have been connected.
    pub(in crate::worker) fn running(&self) -> Vec<AttachRequest> {
        self.all()
            .iter()
            .map(|entry| entry.request())
            .filter(|request| request.is_running)
            .collect()
    }

    pub(in crate::worker) fn new(
        cluster: ClusterWatch,
        network: Arc<NodeNetwork>,
        leader: LeaderRequests,
        spawner: Spawner,
    ) -> Self {
        Self {
            records: Records::new(&network.config.node.data_dir),
            cluster,
            network,
            leader,
            spawner,
            entries: watch::Sender::default(),
            grants: Mutex::default(),
            busy_owners: watch::Sender::default(),
        }
    }

    /// Waits for the next change to the table. The baseline is taken at the call, not at the first poll.
    pub(crate) fn changed(&self) -> impl Future<Output = ()> + use<> {
        let mut entries = self.entries.subscribe();
        async move {
            let _ = entries.changed().await;
        }
    }

    /// A grant must not be released between being selected and entering the table. Code that does
    /// either therefore locks `entries` first, and holds that lock until it is done.
    pub(super) fn grants(&self) -> MutexGuard<'_, Grants> {
        self.grants.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the assignment, unless this host may be a clone and the grants in it are not ours to use.
    pub(super) fn own_assignment(&self) -> Option<Arc<Assignment>> {
        let assignment = self.cluster.assignment();
        assignment.filter(|assignment| self.network.config.owns(assignment))
    }

    pub(super) fn all(&self) -> Vec<Arc<Entry>> {
        self.entries.borrow().values().cloned().collect()
    }

    /// The entries that the rest of the cluster knows about.
    pub(super) fn in_networks(&self) -> Vec<Arc<Entry>> {
        let mut entries = self.all();
        entries.retain(|entry| entry.options.has_network());
        entries
    }

    /// The connected attachment of an owner in the network with this name or id.
    pub(super) fn find(&self, owner: &str, network: &str) -> Option<Arc<Entry>> {
        let entries = self.entries.borrow();
        let found = entries.values().find(|entry| {
            let state = entry.state.borrow();
            state
                .status
                .as_ref()
                .is_some_and(|status| status.is_of(owner, network))
        });
        found.cloned()
    }

    pub(super) fn insert(&self, entry: Arc<Entry>) {
        self.entries.send_modify(|entries| {
            entries.insert(entry.id, entry);
        });
    }

    pub(super) async fn lock_owner(&self, owner: &str) -> OwnerLock<'_> {
        // Subscribe before the first attempt, so that a release right after a failed attempt is not missed.
        let mut changes = self.busy_owners.subscribe();
        while !self
            .busy_owners
            .send_if_modified(|busy| busy.insert(owner.to_owned()))
        {
            let _ = changes.changed().await; // `self` has the sender
        }

        OwnerLock {
            busy_owners: &self.busy_owners,
            owner: owner.to_owned(),
        }
    }

    /// Persists the status for the next daemon, then makes it current.
    pub(super) async fn set_status(
        &self,
        entry: &Entry,
        status: AttachmentStatus,
    ) -> Result<(), RequestError> {
        self.save(entry, &status).await?;
        self.set_saved_status(entry, status);
        Ok(())
    }

    pub(super) async fn save(
        &self,
        entry: &Entry,
        status: &AttachmentStatus,
    ) -> Result<(), RequestError> {
        let record = Record {
            status: status.clone(),
            device: entry.device.identity().clone(),
        };

        if let Err(error) = self.records.save(record).await {
            let text = format!("cannot save the attachment in the data directory: {error}");
            return Err(host_problem(text).with_source(error));
        }
        Ok(())
    }

    pub(super) fn set_saved_status(&self, entry: &Entry, status: AttachmentStatus) {
        entry.state.send_modify(|state| {
            // Becoming ready again invalidates the other nodes' confirmation of the drain.
            state.is_drained &= !status.is_ready;
            state.status = Some(status);
        });

        // The set of entries is the same, but its watchers also need to hear about status changes.
        self.entries.send_modify(|_| ());
    }
}

impl Entry {
    pub(super) fn adopted(status: AttachmentStatus, device: OpenDevice) -> Self {
        let slot = Slot {
            interface: device
                .netns()
                .and_then(|_| LinkName::new(&status.interface).ok()),
            dns_addr: match status.dns_server {
                IpAddr::V4(addr) if addr.is_loopback() => addr,
                IpAddr::V4(_) | IpAddr::V6(_) => dns::SERVER_ADDR,
            },
        };

        Self {
            id: status.id,
            options: status.options.clone(),
            device,
            slot,
            replaces: None,
            state: watch::Sender::new(EntryState {
                status: Some(status),
                ..EntryState::default()
            }),
        }
    }

    pub(super) fn status(&self) -> Option<AttachmentStatus> {
        self.state.borrow().status.clone()
    }

    pub(super) fn is_connected(&self) -> bool {
        self.state.borrow().status.is_some()
    }

    /// Whether this attachment is connected, and has a name, device, address or port that `new` asks for.
    pub(super) fn overlaps(&self, new: &AttachOptions) -> bool {
        let state = self.state.borrow();
        let Some(status) = &state.status else {
            return false;
        };
        let own = &status.options;

        let has_name =
            |name: &String| own.name.eq_ignore_ascii_case(name) || own.aliases.contains(name);
        let has_port = |port: u16| own.host_ports.iter().any(|own| own.host_port == port);
        has_name(&new.name)
            || new.aliases.iter().any(has_name)
            || own.owner_or_name() == new.owner_or_name()
            || own.device == new.device
            || new.mac.is_some_and(|mac| own.mac == Some(mac))
            || status
                .addresses
                .iter()
                .any(|own| new.addresses.contains(&own.addr()))
            || new.host_ports.iter().any(|port| has_port(port.host_port))
    }

    /// The options, including later updates.
    pub(super) fn current_options(&self) -> AttachOptions {
        self.status()
            .map_or_else(|| self.options.clone(), |status| status.options)
    }

    /// Builds the request to the leader. A connected attachment asks for its current addresses, in case the
    /// managers have lost it, for example in a restore.
    pub(super) fn request(&self) -> AttachRequest {
        let mut request = self.options.to_request(self.id);
        request.replaces = self.replaces;

        if let Some(status) = &self.state.borrow().status {
            request.addresses = status.addresses.iter().map(IpNet::addr).collect();
            request.is_running = true;
        }
        request
    }

    pub(super) fn workload(&self) -> LocalWorkload {
        // Runtimes run health checks on the host, and expect to reach the address that they were given.
        let host_access = match self.device.netns() {
            Some(_) if self.options.is_for_host() => HostAccess::Networks,
            Some(_) => HostAccess::Addresses,
            None => HostAccess::GatewayOnly,
        };
        let options = self.current_options();
        let mut namespace_dns_servers = options.namespace_dns_servers;
        namespace_dns_servers.extend(&self.state.borrow().bridge_dns_servers);

        LocalWorkload {
            device: self.device.to_local(),
            host_ports: options.host_ports,
            default_dns_servers: Vec::new(),
            engine_interfaces: None,
            attachment: Some(AttachmentSettings {
                name: options.name,
                interface: self.slot.interface.clone(),
                has_network: self.options.has_network(),
                dns_addr: self.slot.dns_addr,
                runtime_holds_ports: self.options.runtime_holds_ports,
                uses_gateway_addr: self.options.keeps_connections,
                guarded: self.options.guarded,
                dns_servers: options.dns_servers,
                namespace_dns_servers,
                host_access,
                access: self.options.access.clone(),
                service: self.options.service.clone(),
            }),
        }
    }
}

impl EntryState {
    pub(super) fn is_ready(&self) -> bool {
        !self.is_evacuated && self.status.as_ref().is_some_and(|status| status.is_ready)
    }
}

impl Drop for OwnerLock<'_> {
    fn drop(&mut self) {
        self.busy_owners.send_modify(|busy| {
            busy.remove(&self.owner);
        });
    }
}
