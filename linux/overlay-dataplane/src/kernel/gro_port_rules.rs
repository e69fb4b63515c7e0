//! The rules that admit encrypted datagrams at the [`GroPort`](crate::GroPort), and leave all others
//! to the socket that is bound there.
//!
//! Rules see only the first datagram of a merged batch, so the user-space data plane checks again
//! that everything from this port is encrypted.

use overlay_linux::nft::{BaseChain, Chain, Field, Hook, Rule, Statement, Table, Verdict};

use crate::model::{ip_fields::IpFields, topology::Topology};

/// Drops encrypted datagrams unless a peer has sent them. The rest is [steered](super::steering) later.
pub(super) fn add_admission(table: &mut Table, topology: &Topology) {
    let Some(datagrams) = encrypted_datagrams(topology) else {
        return;
    };
    let underlay = &topology.underlay;
    let ip = IpFields::of(underlay.addr);

    let mut senders = Chain::regular();
    for device in &underlay.tunnel_devices {
        let from_peer = Rule::new()
            .when(Field::IifName, device.as_str())
            .when_in_set(ip.source, PEERS)
            .then(Statement::NoTrack)
            .verdict(Verdict::Accept);
        senders.rules.push(from_peer);
    }
    let rest = Rule::new().then(Statement::Counter).verdict(Verdict::Drop);

    let arrival = Chain::base(BaseChain::filter(Hook::Prerouting, BEFORE_CONNTRACK))
        .rule(datagrams.when(ip.destination, underlay.addr).goto(SENDERS));
    table
        .set(PEERS, ip.set_of(topology.gro_peers()))
        .chain(SENDERS, senders.rule(rest))
        .chain("gro-port", arrival);
}

/// Matches encrypted datagrams to the GRO port of any host. `None` if the port is not in use.
pub(crate) fn encrypted_datagrams(topology: &Topology) -> Option<Rule> {
    let rule = Rule::new()
        .when(Field::UdpDestination, topology.gro_port()?)
        .when(Field::VxlanFlags, ENCRYPTED_FLAGS);
    Some(rule)
}

const PEERS: &str = "peers";
const SENDERS: &str = "gro-senders";

const ENCRYPTED_FLAGS: u8 = 0x48;
/// Just after the boundary.
const BEFORE_CONNTRACK: i32 = -299;
