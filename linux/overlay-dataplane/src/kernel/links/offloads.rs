//! Turns off the offloads that would lose or damage packets on our links.

use std::io;

use overlay_core::offload::MAX_SEGMENTS;
use overlay_linux::{
    link::{self, Change, Feature, LinkKind, LinkName, Op},
    userspace::{GSO_MAX_SIZE, PacketSocket},
};

use crate::NetNs;

/// The `gso_max_size` of a link that sends to the user-space data plane. Each packet must fit into one message,
/// and into [`MAX_SEGMENTS`] segments that the tunnel can carry.
pub(super) fn gso_max_size(tunnel_mtu: u16) -> u32 {
    let segment_len = tunnel_mtu.saturating_sub(MAX_TCP_HEADERS_LEN).max(1);
    GSO_MAX_SIZE.min(u32::from(segment_len) * u32::from(MAX_SEGMENTS))
}

/// Adjusts the links that a pass has created, or has handed to the user-space data plane.
pub(super) fn adjust(outcome: &link::Report) {
    for op in &outcome.done {
        if let Err(error) = adjust_after(op) {
            tracing::warn!(%op, %error, "cannot turn off the offloads of a link");
        }
    }
}

fn adjust_after(op: &Op) -> io::Result<()> {
    // Only the links that send to the user-space data plane have a `gso_max_size`.
    if let Change::SetGsoMaxSize { name, .. } = &op.change {
        return limit_to_packet_socket(op.netns.as_deref(), name);
    }
    let Change::CreateLink { name, link, .. } = &op.change else {
        return Ok(());
    };

    match &link.kind {
        // GRO builds its largest packets as chains of buffers, and the routing mesh forwards them into a tunnel. If
        // the uplink is a bridge, the kernel then segments them twice, and gets the outer UDP checksums wrong.
        LinkKind::Vxlan(_) => Feature::FragList.disable(name),
        LinkKind::Veth(_) if link.gso_max_size.is_some() => limit_to_packet_socket(None, name),
        LinkKind::Veth(inner) if inner.gso_max_size.is_some() => {
            limit_to_packet_socket(Some(&inner.netns), &inner.name)
        }
        LinkKind::Bridge | LinkKind::Veth(_) | LinkKind::Macvlan(_) | LinkKind::Existing => Ok(()),
    }
}

/// Without a namespace, the link is the host's.
fn limit_to_packet_socket(netns: Option<&NetNs>, link: &LinkName) -> io::Result<()> {
    match netns {
        Some(netns) => netns.run(|| PacketSocket::limit_offloads_of_sender(link))?,
        None => PacketSocket::limit_offloads_of_sender(link),
    }
}

/// An IPv6 header, and a TCP header with all options.
const MAX_TCP_HEADERS_LEN: u16 = 100;
