//! Builds an attachment's status from its grant and the data plane's settings.

use swarm_state::Assignment;

use super::{AttachOptions, AttachmentStatus, Device, entry::Entry, owner::Attachments};

/// The connected attachments in networks.
pub(crate) fn statuses(attachments: &Attachments) -> Vec<AttachmentStatus> {
    describe(attachments, AttachOptions::has_network)
}

/// The connected attachments of an owner, with or without a network.
#[cfg(feature = "unstable")]
pub(crate) fn statuses_of(attachments: &Attachments, owner: &str) -> Vec<AttachmentStatus> {
    describe(attachments, |options| options.owner_or_name() == owner)
}

fn describe(
    attachments: &Attachments,
    is_wanted: impl Fn(&AttachOptions) -> bool,
) -> Vec<AttachmentStatus> {
    let table = attachments.table();
    let wanted = table.iter().filter(|(entry, _)| is_wanted(&entry.options));
    let statuses = wanted.filter_map(|(_, state)| {
        let mut status = state.status.clone()?;
        status.is_held_back = status.is_ready && state.is_held_back;
        Some(status)
    });
    statuses
        .map(|status| refresh(attachments, status))
        .collect()
}

/// The status of an attachment that was granted, before the data plane has added its part.
pub(super) fn new_status(entry: &Entry, assignment: &Assignment) -> Option<AttachmentStatus> {
    let interface = &assignment.attachment(entry.id)?.interface;
    let network = assignment
        .networks
        .iter()
        .find(|network| network.id == interface.network_id)?;

    let interface_name = match &entry.options.device {
        Device::Namespace(_) => entry.slot.interface.as_ref()?.to_string(),
        Device::Tap(name) => name.clone(),
    };

    let subnet_gateways = interface.addresses.iter().filter_map(|address| {
        network
            .subnets
            .iter()
            .map(|subnet| subnet.gateway)
            .find(|gateway| address.contains(gateway))
    });

    Some(AttachmentStatus {
        id: entry.id,
        options: entry.options.clone(),
        owner: entry.options.owner_or_name().to_owned(),
        network: network.name.clone(),
        network_id: network.id,
        interface: interface_name,
        mac: interface.mac,
        addresses: interface.addresses.clone(),
        subnet_gateways: subnet_gateways.collect(),
        gateways: Vec::new(),
        mtu: 0,
        dns_server: entry.slot.dns_addr.into(),
        is_ready: entry.options.is_ready_at_first(),
        is_held_back: false,
    })
}

/// Updates the fields that can change over time, such as the prefix length when a subnet grows, or the path MTU.
pub(super) fn refresh(attachments: &Attachments, mut status: AttachmentStatus) -> AttachmentStatus {
    if let Some(assignment) = attachments.cluster.assignment()
        && let Some(attachment) = assignment.attachment(status.id)
    {
        status.network_id = attachment.interface.network_id; // differs if it was created again after a restore
        status.addresses.clone_from(&attachment.interface.addresses);
    }

    if let Some(settings) = attachments.network.data_plane.settings(status.id.as_str()) {
        status.gateways = settings.gateways;
        status.mtu = settings.mtu;
        status.dns_server = settings.dns_server;
    }
    status
}
