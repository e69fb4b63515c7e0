//! Checks whether another host's kernel is still forwarding, by bouncing a frame off it through the tunnel.
//! This works even when no daemon is running there.
//!
//! ```text
//!   host A                                              host B
//!     socket: VXLAN, a frame to A's own MAC address ──▶ ingress device: a rule transmits it again
//!     socket ◀─ tproxy ◀─────────────────────────────── the FDB has A's VTEP for this address
//! ```
//!
//! The frame never reaches B's IP stack, so ICMP filters and rate limits do not apply. The rule only
//! matches a source address derived from B's identity, so neither a rebooted host nor a different host at
//! the same address will respond.
//!
//! An echo carries only a nonce and is never encrypted. If B forwards the ingress network in user space, it has a
//! VXLAN device just for echoes, so the two hosts need not agree on whether that network has keys.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr},
};

use tokio::sync::oneshot;

use crate::{
    HostId, MacAddr,
    kernel::probe_rules::echo::{ETHER_TYPE, source_mac},
    model::topology::{IngressNetwork, Topology},
};

/// A request to check a host. The reply channel is dropped if no echo can be sent to it.
#[derive(Debug)]
pub(crate) struct EchoRequest {
    pub(crate) host: HostId,
    pub(crate) reply: oneshot::Sender<()>,
}

/// The requests that are waiting for an echo, keyed by nonce.
#[derive(Debug, Default)]
pub(crate) struct Echoes {
    pending: BTreeMap<u64, oneshot::Sender<()>>,
    cleanup_len: usize,
}

impl Echoes {
    /// Returns the echo to send and its destination, unless either host lacks an ingress address or the
    /// kernel's VXLAN.
    pub(crate) fn start(
        &mut self,
        topology: &Topology,
        request: EchoRequest,
        nonce: u64,
    ) -> Option<(Vec<u8>, SocketAddr)> {
        let ingress = topology.ingress.as_ref()?;
        let peer = topology.peers.get(&request.host)?;
        let peer_addr = peer.ingress_addr?;
        let have_vxlan = topology.underlay.kernel_vxlan && !peer.profile.lacks_kernel_vxlan;
        if !have_vxlan || peer.vtep.is_ipv4() != topology.vtep.is_ipv4() {
            return None;
        }

        // Forget the echoes that nobody waits for any more. After a large partition there are thousands,
        // so only look for them once their number has doubled.
        if self.pending.len() >= self.cleanup_len {
            self.pending.retain(|_, reply| !reply.is_closed());
            self.cleanup_len = self.pending.len() * 2;
        }

        self.pending.insert(nonce, request.reply);
        let to = SocketAddr::new(peer.vtep, topology.vxlan_port);
        Some((datagram(ingress, peer_addr, nonce), to))
    }

    /// Handles a UDP payload. Ignores all but the echoes of pending requests.
    pub(crate) fn handle_datagram(&mut self, payload: &[u8]) {
        let nonce = payload.get(NONCE_OFFSET..).and_then(<[u8]>::first_chunk);
        let reply = nonce.and_then(|nonce| self.pending.remove(&u64::from_be_bytes(*nonce)));
        if let Some(reply) = reply {
            let _ = reply.send(());
        }
    }
}

/// The UDP payload of an echo to the host with this ingress address.
fn datagram(ingress: &IngressNetwork, peer: Ipv4Addr, nonce: u64) -> Vec<u8> {
    let mut payload = vec![VXLAN_FLAGS, 0, 0, 0];
    payload.extend(ingress.network.vni.to_be_bytes());
    payload.push(0);

    // The frame is addressed to this host, so that the peer can send it back unmodified.
    payload.extend(MacAddr::from_ipv4(ingress.address).octets());
    payload.extend(source_mac(peer).octets());
    payload.extend(ETHER_TYPE.to_be_bytes());
    payload.extend(nonce.to_be_bytes());
    payload.resize(DATAGRAM_LEN, 0);
    payload
}

/// The I flag: the VNI is valid.
const VXLAN_FLAGS: u8 = 0x08;
/// The nonce follows the VXLAN and Ethernet headers.
const NONCE_OFFSET: usize = 8 + 14;
/// The VXLAN header plus a minimum-size Ethernet frame.
const DATAGRAM_LEN: usize = 8 + 60;
