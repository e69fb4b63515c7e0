//! What surveys need from the host. The driver implements it with sockets, the tests with a model.

use std::{collections::BTreeMap, net::IpAddr};

use overlay_linux::nft::Counter;

use super::packet::Template;
use crate::Vni;

pub(crate) trait Environment {
    /// Picks one of the networks that this host shares with a peer, and traffic to imitate in it.
    fn choose_template(&self, peer: IpAddr) -> Option<Template>;

    /// The largest IP packet that fits into a network's tunnels, or `None` if this host lacks it.
    fn mtu(&self, vni: Vni) -> Option<u16>;

    fn receive_errors(&self) -> ReceiveErrors;

    /// A running total of the real traffic to every peer, which shows the tunnels that are in use.
    fn sent_bytes(&self) -> BTreeMap<IpAddr, u64>;

    /// The running total of the real traffic sent to a peer, in datagrams and bytes of UDP payload.
    fn sent_to(&self, peer: IpAddr) -> Option<Counter>;

    /// The running total of the bytes of real traffic received from a peer.
    fn received_from(&self, peer: IpAddr) -> Option<u64>;

    /// Sends a datagram to a peer's VXLAN port, by default from the port of the probe socket. Returns
    /// false if the source port is unavailable, which says nothing about the tunnel.
    fn send(&self, source_port: Option<u16>, peer: IpAddr, payload: &[u8]) -> bool;
}

/// Running totals of the datagrams that reached this host but were never read.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReceiveErrors {
    /// Dropped by the probe socket, for either of the two reasons below.
    pub(crate) socket_drops: u64,
    /// Dropped by any UDP socket of the host because its buffer was full.
    pub(crate) overflows: u64,
    /// Dropped anywhere on the host because of a bad UDP checksum.
    pub(crate) bad_checksums: u64,
}
