//! The rules of the [`ECHO_DEVICE`]. They drop everything but the echoes of peers, so the device is no way for
//! plain text into an encrypted ingress network, although it has that network's VNI.

use overlay_linux::nft::{BaseChain, Chain, Hook, Ruleset};

use crate::{
    kernel::{
        link_indexes::LinkIndexes, probe_rules::echo::send_back, switch,
        tunnel_traffic::count_decapsulated,
    },
    model::{
        link_names::{ECHO_DEVICE, name},
        topology::Topology,
    },
};

pub(crate) fn add_chain(ruleset: &mut Ruleset, topology: &Topology, indexes: &LinkIndexes) {
    let Some(ingress) = topology.ingress_with_echo_device() else {
        return;
    };
    let Some(index) = indexes.of(&name(ECHO_DEVICE)) else {
        return;
    };

    // Only frames with the tag of a peer are counted, so the rule ends there for all others.
    let from_peer = count_decapsulated();
    let device = ECHO_DEVICE.to_owned();
    let chain = Chain::base(BaseChain::allow_list(Hook::Ingress { device }, 0))
        .rule(send_back(from_peer, ingress, index));
    ruleset
        .table(switch::table())
        .chain(format!("from-{ECHO_DEVICE}"), chain);
}
