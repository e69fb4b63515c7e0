//! Turns off the offloads that would lose or damage packets on our links.

use std::io;

use overlay_linux::{
    link::{self, Change, Feature, LinkKind, LinkName, Op},
    userspace::PacketSocket,
};

use crate::NetNs;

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
