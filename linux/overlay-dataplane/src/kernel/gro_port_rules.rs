//! The rules that take encrypted datagrams from the [`GroPort`](crate::GroPort), and leave all others
//! to the socket that is bound there.
//!
//! Rules see only the first datagram of a merged batch, so the user-space data plane checks again
//! that everything from this port is encrypted.

use overlay_linux::nft::{BaseChain, Chain, Field, Hook, Rule, Ruleset, Statement, Verdict};

use crate::model::{ip_fields::IpFields, topology::Topology};

/// Adds the table if the port is in use.
pub(crate) fn add_table(ruleset: &mut Ruleset, topology: &Topology) {
    let Some(datagrams) = encrypted_datagrams(topology) else {
        return;
    };
    let underlay = &topology.underlay;
    let ip = IpFields::of(underlay.addr);

    let mut steer = Chain::regular();
    for device in &underlay.tunnel_devices {
        let from_peer = Rule::new()
            .when(Field::IifName, device.as_str())
            .when_in_set(ip.source, PEERS)
            .then(Statement::NoTrack)
            .then(Statement::TransparentProxy(topology.user_plane_addr()))
            .verdict(Verdict::Accept);
        steer.rules.push(from_peer);
    }

    // Even if the data plane's socket is gone, data must not fill the buffer of the port's other user.
    let rest = Rule::new().then(Statement::Counter).verdict(Verdict::Drop);

    let arrival = Chain::base(BaseChain::filter(Hook::Prerouting, BEFORE_CONNTRACK))
        .rule(datagrams.when(ip.destination, underlay.addr).goto(STEER));
    ruleset
        .table(ip.table(TABLE))
        .set(PEERS, ip.set_of(topology.gro_peers()))
        .chain(STEER, steer.rule(rest))
        .chain("arrival", arrival);
}

/// Matches encrypted datagrams to the GRO port of any host. `None` if the port is not in use.
pub(crate) fn encrypted_datagrams(topology: &Topology) -> Option<Rule> {
    let rule = Rule::new()
        .when(Field::UdpDestination, topology.gro_port()?)
        .when(Field::VxlanFlags, ENCRYPTED_FLAGS);
    Some(rule)
}

const TABLE: &str = "swarm-gro";
const PEERS: &str = "peers";
const STEER: &str = "steer";

const ENCRYPTED_FLAGS: u8 = 0x48;
/// Just after the boundary.
const BEFORE_CONNTRACK: i32 = -299;
