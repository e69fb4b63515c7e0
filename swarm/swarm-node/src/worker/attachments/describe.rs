//! Builds the current status of attachments, from their grants and the data plane's settings.

use std::sync::Arc;

use super::{AttachmentStatus, conversion::to_status, entry::Attached, owner::Attachments};

/// The attachments in networks.
pub(crate) fn statuses(attachments: &Attachments) -> Vec<AttachmentStatus> {
    describe(
        attachments,
        &attachments.select(|attached| attached.placement.is_some()),
    )
}

/// The attachments of an owner, with or without a network.
#[cfg(feature = "unstable")]
pub(crate) fn statuses_of(attachments: &Attachments, owner: &str) -> Vec<AttachmentStatus> {
    describe(
        attachments,
        &attachments.select(|attached| attached.request.owner == owner),
    )
}

fn describe(attachments: &Attachments, all: &[Arc<Attached>]) -> Vec<AttachmentStatus> {
    all.iter()
        .map(|attached| status(attachments, attached))
        .collect()
}

/// Includes what can change over time, such as the prefix length when a subnet grows, or the path MTU.
pub(super) fn status(attachments: &Attachments, attached: &Attached) -> AttachmentStatus {
    let mut status = to_status(attached);
    status.is_held_back = status.is_ready && attached.settings.entry.state.get().is_held_back;

    if let Some(assignment) = attachments.cluster.assignment()
        && let Some(grant) = assignment.attachment(status.id)
    {
        status.network_id = grant.interface.network_id; // differs if it was created again after a restore
        status.addresses.clone_from(&grant.interface.addresses);
    }

    if let Some(settings) = attachments.network.data_plane.settings(status.id.as_str()) {
        status.gateways = settings.gateways;
        status.gateway_addresses = settings.gateway_addresses;
        status.host_link = settings.host_link.map(|name| name.to_string());
        status.host_gateway_link = settings.host_gateway_link.map(|name| name.to_string());
        status.mtu = settings.mtu;
        status.dns_server = settings.dns_server;
    }
    status
}
