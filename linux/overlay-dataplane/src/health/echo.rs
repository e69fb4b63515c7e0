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

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
    time::{Duration, Instant},
};

use tokio::sync::oneshot;

use crate::{
    HostId, MacAddr,
    kernel::probe_rules::echo::{ETHER_TYPE, kernel_ingress, source_mac},
    model::topology::{IngressNetwork, Topology},
};

/// A request to check a host. The reply channel is dropped if no echo can be sent to it.
#[derive(Debug)]
pub(crate) struct EchoRequest {
    pub(crate) host: HostId,
    pub(crate) reply: oneshot::Sender<bool>,
}

/// The requests that are waiting for an echo, keyed by nonce.
#[derive(Debug, Default)]
pub(crate) struct Echoes {
    pending: BTreeMap<u64, PendingEcho>,
}

#[derive(Debug)]
struct PendingEcho {
    vtep: IpAddr,
    datagram: Vec<u8>,
    sent: u32,
    next_attempt: Instant,
    reply: oneshot::Sender<bool>,
}

impl Echoes {
    /// Starts sending echoes, unless either host lacks a kernel ingress device.
    pub(crate) fn start(
        &mut self,
        now: Instant,
        topology: &Topology,
        request: EchoRequest,
        nonce: u64,
    ) {
        let Some(ingress) = kernel_ingress(topology) else {
            return;
        };
        let Some(peer) = topology.peers.get(&request.host) else {
            return;
        };
        let Some(peer_addr) = peer.ingress_addr else {
            return;
        };
        if peer.profile.lacks_kernel_vxlan || peer.vtep.is_ipv4() != topology.vtep.is_ipv4() {
            return;
        }

        let echo = PendingEcho {
            vtep: peer.vtep,
            datagram: datagram(ingress, peer_addr, nonce),
            sent: 0,
            next_attempt: now,
            reply: request.reply,
        };
        self.pending.insert(nonce, echo);
    }

    /// Handles a UDP payload. Ignores all but the echoes of pending requests.
    pub(crate) fn handle_datagram(&mut self, payload: &[u8]) {
        let nonce = payload.get(NONCE_OFFSET..).and_then(<[u8]>::first_chunk);
        let echo = nonce.and_then(|nonce| self.pending.remove(&u64::from_be_bytes(*nonce)));
        if let Some(echo) = echo {
            let _ = echo.reply.send(true);
        }
    }

    /// Sends the echoes that are due, and fails the requests that have run out of attempts.
    pub(crate) fn handle_timeout(&mut self, now: Instant, mut send: impl FnMut(IpAddr, &[u8])) {
        // Count attempts instead of time, so that a pause of this process cannot fail a request.
        for (nonce, mut echo) in std::mem::take(&mut self.pending) {
            if echo.next_attempt <= now {
                if echo.sent == ATTEMPTS {
                    let _ = echo.reply.send(false);
                    continue;
                }

                send(echo.vtep, &echo.datagram);
                echo.sent += 1;
                echo.next_attempt = now + ATTEMPT_INTERVAL;
            }
            self.pending.insert(nonce, echo);
        }
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.pending.values().map(|echo| echo.next_attempt).min()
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

/// With 10 % loss in each direction, two requests in a billion fail.
const ATTEMPTS: u32 = 12;
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(40);
