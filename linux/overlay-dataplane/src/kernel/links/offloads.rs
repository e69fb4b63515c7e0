//! Turns off the offloads that would lose or damage packets on our tunnel devices.

use std::io;

use overlay_linux::{
    link::{self, Change, Feature, LinkKind, Op},
    userspace::PacketSocket,
};

use crate::model::link_names::is_port_of;

/// Adjusts the links that a pass has created.
pub(super) fn adjust(outcome: &link::Report) {
    for op in &outcome.done {
        if let Err(error) = adjust_after(op) {
            tracing::warn!(%op, %error, "cannot turn off the offloads of a link");
        }
    }
}

fn adjust_after(op: &Op) -> io::Result<()> {
    let Change::CreateLink { name, link, .. } = &op.change else {
        return Ok(());
    };

    match &link.kind {
        // GRO builds its largest packets as chains of buffers, and the routing mesh forwards them into a tunnel. If
        // the uplink is a bridge, the kernel then segments them twice, and gets the outer UDP checksums wrong.
        LinkKind::Vxlan(_) => Feature::FragList.disable(name),
        LinkKind::Veth(other_end) if is_port_of(&other_end.name, name) => {
            PacketSocket::limit_offloads_of_sender(name)
        }
        LinkKind::Bridge | LinkKind::Veth(_) | LinkKind::Macvlan(_) | LinkKind::Existing => Ok(()),
    }
}
