//! Published ports that the host's firewall closes to clients from other networks.
//!
//! That may well be what the administrator wants, so these findings are only notes.

use std::collections::{BTreeMap, BTreeSet};

use overlay_linux::{
    firewall::{Blocker, Device, Firewall, Packet, Tool, Transport},
    link::IpVersion,
    nft::Hook,
    shell,
};

use super::firewall::{
    WORKLOAD_LINK, is_of_firewalld, open_ports, port_name, protocol_name, remote_host,
    run_and_save, transport,
};
use crate::{
    Cause, Finding, PortKey,
    health::names::list_names,
    model::{link_names::INGRESS_DEVICE, topology::Topology, underlay::is_reachable},
};

/// Returns one finding for each rule or policy that drops the connections which arrive on `device`.
pub(super) fn examine(
    firewall: &Firewall,
    topology: &Topology,
    device: &str,
    version: IpVersion,
) -> Vec<Finding> {
    let input_filter = firewall.filter_of_published_ports(version);
    let own_addr = topology.underlay.addresses.iter().find(|(addr, name)| {
        name == device && IpVersion::of(*addr) == version && is_reachable(addr)
    });

    let mut at_input: BTreeMap<Blocker, BTreeSet<_>> = BTreeMap::new();
    let mut at_forward: BTreeMap<Blocker, BTreeSet<_>> = BTreeMap::new();
    for (port, forwarded) in requests(topology, &Device::named(device), version) {
        let arriving = Packet {
            output: None,
            destination: own_addr.map(|(addr, _)| *addr),
            destination_port: port,
            ..forwarded.clone()
        };

        let port = (port, forwarded.transport);
        if let Some(blocker) = input_filter
            .as_ref()
            .and_then(|filter| filter.find_drop(&arriving))
        {
            at_input.entry(blocker).or_default().insert(port);
        } else if let Some(blocker) = firewall.find_drop(&Hook::Forward, &forwarded) {
            at_forward.entry(blocker).or_default().insert(port);
        }
    }

    let of_input = at_input
        .iter()
        .map(|(blocker, ports)| explain(blocker, ports, version, open_ports));
    let of_forward = at_forward
        .iter()
        .map(|(blocker, ports)| explain(blocker, ports, version, forward_ports));
    of_input.chain(of_forward).collect()
}

/// For each published port, its number and a client's first packet as the forward chains see it.
fn requests(topology: &Topology, input: &Device, version: IpVersion) -> Vec<(u16, Packet)> {
    // A port with `publish_on` may not be meant for this device.
    let request = |port: PortKey, output: &Device, destination, target| {
        let transport = transport(port.protocol)?;
        let packet = Packet {
            input: Some(input.clone()),
            output: Some(output.clone()),
            source: Some(remote_host(version)),
            destination,
            port_before_dnat: Some(port.port),
            ..Packet::new(version, transport, target)
        };
        (!topology.publish_on.contains_key(&port)).then_some((port.port, packet))
    };

    let mut requests = Vec::new();
    let ingress = Device::named(INGRESS_DEVICE);
    let stand_in = topology.gateway.mesh_stand_in(version);
    for port in &topology.service_ports {
        // Otherwise the chains see a target that we do not know here. Port 0 matches no rule for a port.
        requests.extend(if topology.underlay.can_rewrite_packets {
            request(*port, &ingress, Some(stand_in), port.port)
        } else {
            request(*port, &ingress, None, 0)
        });
    }

    let link = Device::named(WORKLOAD_LINK);
    for workload in topology.workloads.values() {
        let addr = topology.gateway_addr(workload, version);
        for port in &workload.host_ports {
            requests.extend(request(port.key(), &link, Some(addr), port.target));
        }
    }
    requests
}

fn explain(
    blocker: &Blocker,
    ports: &BTreeSet<(u16, Transport)>,
    version: IpVersion,
    open: fn(&Blocker, &BTreeSet<(u16, Transport)>) -> String,
) -> Finding {
    let protocol = if version == IpVersion::V4 {
        "IPv4"
    } else {
        "IPv6"
    };
    let noun = if ports.len() == 1 { "port" } else { "ports" };
    let problem = format!(
        "this host's firewall closes the published {noun} {} to {protocol} clients from other networks, by {blocker}",
        list_names(ports.iter().map(port_name))
    );

    let first = ports.iter().copied().take(MAX_COMMANDS).collect();
    let mut remedy = format!("If they should have access, run {}", open(blocker, &first));
    if ports.len() > MAX_COMMANDS {
        remedy += "; do likewise for the other ports";
    }

    Finding::new(Cause::HostFirewall, problem, remedy)
        .about(format!("published over {protocol}, {blocker}"))
        .into_note()
}

/// Like [`open_ports`], for a forward chain. The rules select the original port, which suits every kind of published port.
fn forward_ports(blocker: &Blocker, ports: &BTreeSet<(u16, Transport)>) -> String {
    if is_of_firewalld(blocker) {
        return "\"firewall-cmd --list-all-policies\" to find the policy that has to accept them"
            .to_owned();
    }

    let insert = blocker.insert_before_command();
    run_and_save(ports.iter().map(|(port, transport)| {
        let protocol = protocol_name(*transport);
        match blocker.tool {
            Tool::Nft => shell!(
                "{insert} ct status dnat meta l4proto {protocol} ct original proto-dst {port} accept",
                insert, protocol, port
            ),
            Tool::IptablesLegacy(_) | Tool::IptablesNft(_) => shell!(
                "{insert} -p {protocol} -m conntrack --ctstate DNAT --ctorigdstport {port} -j ACCEPT",
                insert, protocol, port
            ),
        }
    }))
}

/// Keeps a finding short if a whole range of ports is published.
const MAX_COMMANDS: usize = 8;
