//! This node's part of an attachment, which the supervisor carries without looking inside.

use std::{net::IpAddr, sync::Arc};

use overlay_dataplane::HostAccess;
use swarm_io::Publisher;
use swarm_state::{
    object::{AttachmentReport, Readiness},
    worker::{Endpoints, attachments},
};

use super::{AttachOptions, device::OpenDevice, slot::Slot};
use crate::worker::network::{AttachmentSettings, LocalWorkload};

pub(in crate::worker) type Supervisor = attachments::AttachmentSupervisor<Settings>;
pub(super) type Attached = attachments::Attached<Settings>;

#[derive(Clone, Debug)]
pub(in crate::worker) struct Settings {
    pub(super) options: AttachOptions,
    /// Not chosen until the attachment is admitted.
    pub(super) slot: Slot,
    /// Whether its namespace had other interfaces than the loopback when it was admitted.
    pub(super) has_other_links: bool,
    pub(super) entry: Arc<Entry>,
}

/// What all versions of an attachment share for as long as its interface lasts.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) device: OpenDevice,
    pub(super) state: Publisher<EntryState>,
}

/// What this daemon has observed. None of it is saved.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct EntryState {
    /// `None` unless the attachment is in effect. Empty until it appears in the assignment.
    pub(super) endpoints: Option<Endpoints>,
    pub(super) is_ready: bool,
    /// Overrides the owner's readiness while the host shuts down.
    pub(super) is_evacuated: bool,
    /// Whether all nodes have confirmed that the attachment is not ready.
    pub(super) is_drained: bool,
    /// Whether the attachment is out of rotation because it is not listening.
    pub(super) is_held_back: bool,
    /// DNS servers discovered on the namespace's other bridge networks.
    pub(super) bridge_dns_servers: Vec<IpAddr>,
}

impl Settings {
    pub(super) fn new(options: AttachOptions, device: OpenDevice) -> Self {
        let state = Publisher::default();
        Self {
            options,
            slot: Slot::default(),
            has_other_links: false,
            entry: Arc::new(Entry { device, state }),
        }
    }

    pub(super) fn device(&self) -> &OpenDevice {
        &self.entry.device
    }

    pub(super) fn has_device_of(&self, other: &Self) -> bool {
        self.device().identity() == other.device().identity()
    }

    pub(super) fn workload(&self) -> LocalWorkload {
        let options = self.options.clone();

        // Runtimes run health checks on the host, and expect to reach the address that they were given.
        let host_access = match self.device().netns() {
            Some(_) if options.is_for_host() => HostAccess::Networks,
            Some(_) => HostAccess::Addresses,
            None => HostAccess::GatewayOnly,
        };
        let mut namespace_dns_servers = options.namespace_dns_servers;
        namespace_dns_servers.extend(self.entry.state.get().bridge_dns_servers);

        LocalWorkload {
            device: self.device().to_local(),
            host_ports: options.host_ports,
            default_dns_servers: Vec::new(),
            engine_interfaces: None,
            attachment: Some(AttachmentSettings {
                name: options.name,
                interface: self.slot.interface.clone(),
                has_network: self.options.has_network(),
                dns_addr: self.slot.dns_addr,
                runtime_holds_ports: options.runtime_holds_ports,
                uses_gateway_addr: options.keeps_connections,
                guarded: options.guarded,
                dns_servers: options.dns_servers,
                namespace_dns_servers,
                host_access,
                access: options.access,
                service: options.service,
            }),
        }
    }
}

impl PartialEq for Settings {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.entry, &other.entry) && self.options == other.options
    }
}

impl attachments::AttachmentSettings for Settings {
    fn can_become(&self, wanted: &Self) -> bool {
        self.has_device_of(wanted) && self.options.can_become(&wanted.options)
    }

    fn report(&self) -> AttachmentReport {
        let ports = self.options.host_ports.iter();
        let ports = ports.map(|port| (port.protocol.into(), port.host_port));
        AttachmentReport {
            has_allow_from: self.options.access.lists_services(),
            ..AttachmentReport::new(ports.collect(), Readiness::Ready)
        }
    }
}

impl Entry {
    /// Wakes the subscribers only if the state has changed.
    pub(super) fn change(&self, change: impl FnOnce(&mut EntryState)) -> bool {
        self.state.update_if(|state| {
            let before = state.clone();
            change(state);

            // Becoming ready again invalidates the other nodes' confirmation of the drain.
            state.is_drained &= !state.is_in_rotation();
            *state != before
        })
    }
}

impl EntryState {
    pub(super) const fn is_in_rotation(&self) -> bool {
        self.is_ready && !self.is_evacuated
    }

    pub(super) const fn is_removed(&self) -> bool {
        self.endpoints.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn becoming_ready_invalidates_the_confirmation_of_a_drain() {
        let options = AttachOptions::tap("vm", "tap0", "app");
        let entry = Settings::new(options, OpenDevice::imaginary(1, None)).entry;
        entry.change(|state| state.is_drained = true);
        assert!(entry.state.get().is_drained);

        entry.change(|state| state.is_ready = true);
        assert!(!entry.state.get().is_drained);
        entry.change(|state| state.is_drained = true);
        assert!(!entry.state.get().is_drained, "a late confirmation");
    }
}
