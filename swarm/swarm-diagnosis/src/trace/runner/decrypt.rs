//! Looks inside the captured packets of encrypted tunnels, with the keys that this node has anyway.

use std::{collections::BTreeMap, net::IpAddr};

use overlay_core::Vni;
use overlay_dataplane::Keyring;

use super::packet::Packet;
use crate::LocalNode;

/// The keys of this node's encrypted networks when a trace began.
#[derive(Clone, Debug)]
pub(super) struct TunnelKeys {
    /// Behind NAT this differs from the source address of outgoing packets, and the keys depend on it.
    own_vtep: IpAddr,
    networks: BTreeMap<Vni, Keyring>,
}

impl TunnelKeys {
    pub(super) fn of(node: &LocalNode) -> Option<Self> {
        let own = node.assignment()?.node;
        node.data_plane.read(|state| {
            let (_, host) = state.hosts().find(|(id, _)| id.as_str() == own.as_str())?;
            let networks = state
                .networks()
                .filter_map(|(_, network)| Some((network.vni, network.keys.clone()?)));
            Some(Self {
                own_vtep: host.vtep,
                networks: networks.collect(),
            })
        })
    }

    /// The IP packet inside one of the [`datagrams`] of `outer`, unless that is corrupt.
    pub(super) fn decrypt(
        &self,
        outer: &Packet<'_>,
        datagram: &[u8],
        is_outgoing: bool,
    ) -> Option<Vec<u8>> {
        let vni = Vni::from_be_bytes(*datagram.get(VNI_OFFSET..)?.first_chunk()?);
        let sender = if is_outgoing {
            self.own_vtep
        } else {
            outer.from.ip()
        };

        let mut buffer = datagram.to_vec();
        let frame = self
            .networks
            .get(&vni)?
            .decrypt_capture(vni, sender, &mut buffer)?;
        Some(frame.get(ETHERNET_HEADER_LEN..)?.to_vec())
    }
}

/// Splits a UDP payload that may hold a batch, because a capture sees packets before segmentation and
/// after GRO. It is not told the segment size, but the datagrams of a batch have the same session, even if
/// they belong to different networks.
pub(super) fn datagrams(payload: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut windows = payload.windows(SESSION_LEN).skip(SESSION_OFFSET);
    let first = windows.next();
    let second_start = windows
        .position(|window| Some(window) == first)
        .map(|position| position + 1);
    payload.chunks(second_start.unwrap_or(usize::MAX))
}

const VNI_OFFSET: usize = 4;
const SESSION_OFFSET: usize = 8;
const SESSION_LEN: usize = 8;
const ETHERNET_HEADER_LEN: usize = 14;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_is_split_into_its_datagrams() {
        let batch = [
            "network1 session: one",
            "network2 session: two",
            "network1 session: 3",
        ];
        for count in 0..=batch.len() {
            let payload = batch[..count].concat();
            assert!(
                datagrams(payload.as_bytes())
                    .eq(batch[..count].iter().map(|datagram| datagram.as_bytes()))
            );
        }
    }
}
