//! Converts between an attachment and its status.

use std::net::IpAddr;

use overlay_core::MacAddr;
use overlay_dataplane::{LinkName, dns};
use swarm_state::{NetworkId, worker::attachments::Placement};

use super::{
    AttachmentStatus, Device,
    device::OpenDevice,
    entry::{Attached, Settings},
    slot::Slot,
};

/// The status without the data plane's part, as it is saved.
pub(super) fn to_status(attached: &Attached) -> AttachmentStatus {
    let Settings { options, slot, .. } = &attached.settings;
    let interface = match &options.device {
        Device::Namespace(_) => slot.interface.iter().map(LinkName::as_str).collect(),
        Device::Tap(name) => name.clone(),
    };

    let placement = attached.placement.clone().unwrap_or_else(|| Placement {
        // The format of the records requires an id, and this one matches no network.
        network_id: NetworkId::new(attached.id().into()),
        network: String::new(),
        mac: MacAddr::ZERO,
        addresses: Vec::new(),
        subnet_gateways: Vec::new(),
    });

    AttachmentStatus {
        id: attached.id(),
        options: options.clone(),
        owner: attached.request.owner.clone(),
        network: placement.network,
        network_id: placement.network_id,
        interface,
        mac: placement.mac,
        addresses: placement.addresses,
        subnet_gateways: placement.subnet_gateways,
        gateways: Vec::new(),
        gateway_addresses: Vec::new(),
        host_link: None,
        host_gateway_link: None,
        mtu: 0,
        dns_server: slot.dns_addr.into(),
        is_ready: attached.is_ready,
        is_held_back: false,
    }
}

/// The attachment that a previous daemon has saved.
pub(super) fn from_status(status: AttachmentStatus, serial: u64, device: OpenDevice) -> Attached {
    let slot = Slot {
        interface: device
            .netns()
            .and_then(|_| LinkName::new(&status.interface).ok()),
        dns_addr: match status.dns_server {
            IpAddr::V4(addr) if addr.is_loopback() => addr,
            IpAddr::V4(_) | IpAddr::V6(_) => dns::SERVER_ADDR,
        },
    };

    let mut attached = Attached {
        request: status.options.to_request(status.id),
        serial,
        settings: Settings {
            slot,
            ..Settings::new(status.options, device)
        },
        is_ready: status.is_ready,
        placement: None,
    };
    if attached.settings.options.has_network() {
        attached.place(Placement {
            network_id: status.network_id,
            network: status.network,
            mac: status.mac,
            addresses: status.addresses,
            subnet_gateways: status.subnet_gateways,
        });
    }
    attached
}
