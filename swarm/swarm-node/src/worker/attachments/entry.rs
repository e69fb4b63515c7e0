//! One attachment: what was fixed when it was requested, and what changes afterwards.

use std::net::IpAddr;

use ipnet::IpNet;
use overlay_dataplane::{HostAccess, LinkName, dns};
use swarm_state::{AttachRequest, RequestError, TaskId};

use super::{AttachOptions, AttachmentStatus, device::OpenDevice, slot::Slot};
use crate::worker::network::{AttachmentSettings, LocalWorkload};

/// The fixed part of an attachment. It is also the key to its [`EntryState`], which the id cannot be: a workload
/// that restarts gets the same id again.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) id: TaskId,
    /// As first requested. See [`current_options`](Self::current_options) for host ports and DNS servers.
    pub(super) options: AttachOptions,
    pub(super) device: OpenDevice,
    pub(super) slot: Slot,
    /// The owner's previous attachment, which is removed once this one is granted.
    pub(super) replaces: Option<TaskId>,
}

#[derive(Clone, Debug, Default)]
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
    /// Whether a supervisor runs, which may have published a gossip record.
    pub(super) is_supervised: bool,
    /// Overrides the owner's readiness while the host shuts down. It is not saved.
    pub(super) is_evacuated: bool,
    /// DNS servers discovered on the namespace's other bridge networks.
    pub(super) bridge_dns_servers: Vec<IpAddr>,
}

impl Entry {
    pub(super) fn adopted(status: &AttachmentStatus, device: OpenDevice) -> Self {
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
        }
    }

    /// The options, including later updates.
    pub(super) fn current_options<'a>(&'a self, state: &'a EntryState) -> &'a AttachOptions {
        let status = state.status.as_ref();
        status.map_or(&self.options, |status| &status.options)
    }

    /// Builds the request to the leader. A connected attachment asks for its current addresses, in case the
    /// managers have lost it, for example in a restore.
    pub(super) fn request(&self, state: &EntryState) -> AttachRequest {
        let mut request = self.options.to_request(self.id);
        request.replaces = self.replaces;

        if let Some(status) = &state.status {
            request.addresses = status.addresses.iter().map(IpNet::addr).collect();
            request.is_running = true;
        }
        request
    }

    pub(super) fn workload(&self, state: &EntryState) -> LocalWorkload {
        // Runtimes run health checks on the host, and expect to reach the address that they were given.
        let host_access = match self.device.netns() {
            Some(_) if self.options.is_for_host() => HostAccess::Networks,
            Some(_) => HostAccess::Addresses,
            None => HostAccess::GatewayOnly,
        };
        let options = self.current_options(state).clone();
        let mut namespace_dns_servers = options.namespace_dns_servers;
        namespace_dns_servers.extend(&state.bridge_dns_servers);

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
    pub(super) const fn is_connected(&self) -> bool {
        self.status.is_some()
    }

    pub(super) fn is_ready(&self) -> bool {
        !self.is_evacuated && self.status.as_ref().is_some_and(|status| status.is_ready)
    }

    /// Whether this attachment is connected, and has a name, device, address or port that `new` asks for.
    pub(super) fn overlaps(&self, new: &AttachOptions) -> bool {
        let Some(status) = &self.status else {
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
}
