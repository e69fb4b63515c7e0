//! The chains of the workload's host. They forward packets between the ingress device and the
//! workload's gateway link in the ingress hooks of these devices. So the packets pass neither
//! conntrack nor the routing tables nor the firewall of this host, and their addresses stay.

use nix::net::if_::if_nametoindex;
use overlay_linux::nft::{
    BaseChain, Chain, Expression, Field, Hook, Rule, Ruleset, Set, Statement, Table, TableKey,
    Type, Verdict, VerdictMapRef,
};

use super::{TABLE, addresses::reply_key, mesh_network};
use crate::{
    link_names::{INGRESS_DEVICE, gateway_link_name},
    topology::Topology,
};

/// Adds the table if a local workload is in the ingress network. Workloads whose link is missing are
/// left out: the report already names the reason.
pub(super) fn add_table(ruleset: &mut Ruleset, topology: &Topology) {
    let Ok(ingress_device) = if_nametoindex(INGRESS_DEVICE) else {
        return;
    };

    let mut table = Table::default();
    let mut by_mac = Set::verdicts([Type::Ether]);
    for workload in topology.workloads.values() {
        let Some(endpoint) = workload.ingress else {
            continue;
        };
        let link = gateway_link_name(workload);
        let Ok(link_index) = if_nametoindex(link.as_str()) else {
            continue;
        };

        let mut requests = Chain::regular();
        let mut replies = ingress_chain(link.as_str());
        for ip in topology.gateway.ip_versions() {
            requests.rules.push(Rule::new().then(Statement::Forward {
                device: link_index.into(),
                neighbour: topology.gateway_addr(workload, ip.version).into(),
            }));

            // Whatever source the workload chooses, the receiving host takes it for a mesh address
            // of this workload. So it cannot answer in the name of another one.
            let entry_host =
                Expression::from(ip.source).xor(reply_key(endpoint.address, ip.version));
            let is_reply = Rule::new().when_in_network(ip.source, mesh_network(ip.version));
            replies.rules.push(is_reply.then(Statement::Forward {
                device: ingress_device.into(),
                neighbour: entry_host,
            }));
        }

        by_mac = by_mac.verdict(endpoint.mac, Verdict::Goto(format!("to-{link}")));
        table.chain(format!("to-{link}"), requests);
        table.chain(format!("from-{link}"), replies);
    }
    if by_mac.elements.is_empty() {
        return;
    }

    let to_workload = Rule::new().then(Statement::VerdictMap {
        key: Field::EtherDestination.into(),
        map: VerdictMapRef::Named("workloads".to_owned()),
    });
    table.set("workloads", by_mac);
    table.chain(
        "from-ingress",
        ingress_chain(INGRESS_DEVICE).rule(to_workload),
    );

    *ruleset.table(TableKey::netdev(TABLE)) = table;
}

fn ingress_chain(device: &str) -> Chain {
    let device = device.to_owned();
    Chain::base(BaseChain::filter(Hook::Ingress { device }, 0))
}
