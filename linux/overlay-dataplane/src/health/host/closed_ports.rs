//! Published ports that the host's firewall closes to clients from other networks.
//!
//! That may well be what the administrator wants, so these findings are only notes.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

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

/// The ports that one rule or policy closes.
#[derive(Default)]
struct Closed {
    published: BTreeSet<(u16, Transport)>,
    /// Their numbers as the rule sees them.
    seen: BTreeSet<(u16, Transport)>,
    is_forwarded: bool,
}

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

    let mut closed: BTreeMap<Blocker, Closed> = BTreeMap::new();
    for (port, forwarded) in requests(topology, &Device::named(device), version) {
        let arriving = Packet {
            output: None,
            destination: own_addr.map(|(addr, _)| *addr),
            destination_port: port,
            ..forwarded.clone()
        };

        let at_input = input_filter
            .as_ref()
            .and_then(|filter| filter.find_drop(&arriving));
        let (blocker, packet) = match at_input {
            Some(blocker) => (Some(blocker), arriving),
            None => (firewall.find_drop(&Hook::Forward, &forwarded), forwarded),
        };
        if let Some(blocker) = blocker {
            let closed = closed.entry(blocker).or_default();
            closed.is_forwarded = packet.output.is_some();
            closed.published.insert((port, packet.transport));
            closed
                .seen
                .insert((packet.destination_port, packet.transport));
        }
    }

    let has_ufw = firewall.has_chain("ufw-before-input") && Path::new("/usr/sbin/ufw").exists();
    closed
        .iter()
        .map(|(blocker, closed)| closed.explain(blocker, version, has_ufw))
        .collect()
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

impl Closed {
    fn explain(&self, blocker: &Blocker, version: IpVersion, has_ufw: bool) -> Finding {
        let protocol = if version == IpVersion::V4 {
            "IPv4"
        } else {
            "IPv6"
        };
        let noun = if self.published.len() == 1 {
            "port"
        } else {
            "ports"
        };
        let problem = format!(
            "this host's firewall closes the published {noun} {} to {protocol} clients from other networks, by {blocker}",
            list_names(self.published.iter().map(port_name))
        );

        let first = self.published.iter().copied().take(MAX_COMMANDS).collect();
        let commands = if has_ufw && let Some(commands) = self.for_ufw(blocker) {
            commands
        } else if self.is_forwarded {
            forward_ports(blocker, &first)
        } else {
            open_ports(blocker, &blocker.insert_before_command(), &first)
        };

        let mut remedy = format!("If they should have access, run {commands}");
        if self.published.len() > MAX_COMMANDS {
            remedy += "; do likewise for the other ports";
        }
        Finding::new(Cause::HostFirewall, problem, remedy)
            .about(format!("published over {protocol}, {blocker}"))
            .into_note()
    }

    /// ufw discards rules that were added behind its back. Its own only get past its defaults, and ufw-docker's.
    fn for_ufw(&self, blocker: &Blocker) -> Option<String> {
        let is_default = match &blocker.rule {
            Some((chain, _)) => ["-reject-input", "-docker-logging-deny"]
                .iter()
                .any(|end| chain.ends_with(end)),
            None => blocker.base_chain == "INPUT",
        };
        if !is_default || self.seen.iter().any(|(port, _)| *port == 0) {
            return None;
        }

        let commands = self
            .seen
            .iter()
            .take(MAX_COMMANDS)
            .map(|(port, transport)| {
                let protocol = protocol_name(*transport);
                String::from(if self.is_forwarded {
                    shell!(
                        "ufw route allow proto {protocol} from any to any port {port}",
                        protocol,
                        port
                    )
                } else {
                    shell!("ufw allow {port}/{protocol}", port, protocol)
                })
            });
        Some(format!("\"{}\"", Vec::from_iter(commands).join("; ")))
    }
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
