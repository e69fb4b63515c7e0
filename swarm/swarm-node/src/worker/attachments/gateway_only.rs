//! Attachments without a network, which only have the gateway interface, DNS and host ports.
//!
//! They need no grant and have no gossip record, so the managers and the other nodes never hear of them.

use std::sync::Arc;

use overlay_core::MacAddr;
use swarm_state::{NetworkId, RequestError};

use super::{
    AttachOptions, AttachmentStatus,
    attach::{add, open, repeat, update},
    detach::{disconnect, sweep_before, sync},
    entry::Entry,
    owner::Attachments,
    table::Source,
};
use crate::{clock, worker::network::GATEWAY_INTERFACE};

/// Adds or updates the owner's attachment without a network.
pub(crate) async fn attach_gateway(
    attachments: Arc<Attachments>,
    mut options: AttachOptions,
) -> Result<AttachmentStatus, RequestError> {
    options.network.clear();
    options.check_access()?;
    let device = open(&options).await?;
    sweep_before(&attachments, &options).await;

    let _lock = attachments.lock_owner(options.owner_or_name()).await;
    let present = attachments
        .table()
        .find(options.owner_or_name(), &options.network);
    if let Some(present) = present {
        if present.device.identity() == device.identity() {
            return update(&attachments, &present, options).await;
        }
        disconnect(&attachments, &present).await;
    }

    let entry = add(&attachments, Source::Leader, &options, device, None).await?;
    let connected = connect(&attachments, &entry).await;
    if connected.is_err() {
        disconnect(&attachments, &entry).await;
        sync(&attachments).await;
    }
    connected
}

async fn connect(
    attachments: &Attachments,
    entry: &Entry,
) -> Result<AttachmentStatus, RequestError> {
    let status = AttachmentStatus {
        id: entry.id,
        options: entry.options.clone(),
        owner: entry.options.owner_or_name().to_owned(),
        network: String::new(),
        // The format of the records requires an id, and this one matches no network.
        network_id: NetworkId::from_random(clock::random()),
        interface: GATEWAY_INTERFACE.to_owned(),
        mac: MacAddr::ZERO,
        addresses: Vec::new(),
        subnet_gateways: Vec::new(),
        gateways: Vec::new(),
        mtu: 0,
        dns_server: entry.slot.dns_addr.into(),
        is_ready: true,
        is_held_back: false,
    };

    attachments.set_status(entry, status).await?;
    repeat(attachments, entry).await
}
