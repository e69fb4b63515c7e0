//! Keeps the networks of a multi-homed workload separate.
//!
//! Linux accepts a packet for any of its addresses, and from any source, on any interface. So a
//! neighbour in one network could reach a server that listens only in the other, or pose as an
//! endpoint of the other. Only the receiver knows both networks, so these rules are in its
//! namespace. A workload that removes them exposes nobody but itself.

use ipnet::IpNet;
use overlay_linux::nft::{BaseChain, Chain, Field, Hook, Rule, Verdict};

use super::checkpoints::deny;
use crate::model::{
    ip_fields::IpFields,
    topology::{LocalInterface, LocalNamespace},
};

/// `None` if the namespace is in fewer than two networks.
pub(super) fn chain(namespace: &LocalNamespace) -> Option<Chain> {
    namespace.interfaces().nth(1)?;

    // Only overlay interfaces are checked. Packets from any other device pass right away.
    let names = namespace
        .interfaces()
        .map(|interface| interface.name.as_str());
    let mut from_elsewhere = Rule::new();
    for name in names {
        from_elsewhere = from_elsewhere.unless(Field::IifName, name);
    }
    let mut chain = Chain::base(BaseChain::filter(Hook::Prerouting, -300))
        .rule(from_elsewhere.verdict(Verdict::Accept));

    for interface in namespace.interfaces() {
        let name = interface.name.as_str();
        let on_other_interface = Rule::new().unless(Field::IifName, name);

        for subnet in interface.subnets() {
            // If the networks overlap, an address does not tell which of them a packet belongs to.
            if is_shared(namespace, interface, subnet) {
                continue;
            }

            // On the other interfaces, drop packets that claim to come from this subnet, and
            // packets for the workload's own address in it.
            let ip = IpFields::of(subnet.addr());
            chain.rules.push(deny(
                on_other_interface
                    .clone()
                    .when_in_network(ip.source, subnet),
            ));
            for addr in interface.ips().filter(|addr| subnet.contains(addr)) {
                chain
                    .rules
                    .push(deny(on_other_interface.clone().when(ip.destination, addr)));
            }
        }

        // The workload's replies to a forged outside address would leave through its gateway, and
        // carry the data of an internal network with them.
        if interface.is_internal {
            let from_internal = Rule::new().when(Field::IifName, name);
            chain
                .rules
                .push(deny(from_internal.when(Field::ReversePath, 0_u32)));
        }
    }
    Some(chain)
}

/// Whether another network of the namespace has addresses of this subnet too.
fn is_shared(namespace: &LocalNamespace, owner: &LocalInterface, subnet: IpNet) -> bool {
    let others = namespace
        .interfaces()
        .filter(|interface| interface.name != owner.name);
    others
        .flat_map(LocalInterface::subnets)
        .any(|other| other.contains(&subnet) || subnet.contains(&other))
}
