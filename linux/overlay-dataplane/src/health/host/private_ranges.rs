//! Firewalls that close published ports by the private addresses of containers, as ufw-docker does.
//!
//! Their rules match a connection to a local workload. Where the kernel does not let us rewrite packets, as
//! in a user namespace, the forward chains see a mesh address for a workload on another host. The port is
//! then open although the administrator has tested it.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use overlay_linux::{
    firewall::{Blocker, Device, Firewall, Packet, Tool, Transport},
    link::IpVersion,
    nft::Hook,
    shell,
    shell::CommandLine,
};

use super::firewall::{request_to_mesh, run_and_save};
use crate::{
    Cause, Finding,
    kernel::routing_mesh::{mesh_addr, mesh_network},
    model::gateway::GatewayBridge,
};

/// Returns a finding if the firewall blocks a public client's packets to the gateway's subnet, but not to the mesh.
pub(super) fn examine(
    firewall: &Firewall,
    uplink: &Device,
    gateway: GatewayBridge,
    version: IpVersion,
) -> Option<Finding> {
    let workload = gateway.address.hosts().nth(1)?;
    let local = gateway.interface(workload, version).addr();
    let remote = mesh_addr(SOME_HOST, SOME_WORKLOAD, version);

    let blocker = [Transport::Tcp, Transport::Udp]
        .into_iter()
        .find_map(|transport| {
            let request_to = |addr: IpAddr| Packet {
                destination: Some(addr),
                transport,
                ..request_to_mesh(uplink, version)
            };
            firewall.find_drop_that_spares(&Hook::Forward, &request_to(local), &request_to(remote))
        })?;

    let range = mesh_network(version);
    let problem = format!(
        "this host's firewall closes published ports by the private addresses of containers, with {blocker}, \
         but they stay open for tasks on other nodes, which have addresses in {range} there"
    );
    let remedy = format!(
        "Repeat that rule for {range}. To close all ports, run {}",
        run_and_save([missing_rule(&blocker, range)])
    );
    Some(Finding::new(Cause::OpenMeshPorts, problem, remedy).about(range.to_string()))
}

/// The command that inserts the rule just before `blocker`, so that the exceptions ahead of it still apply.
fn missing_rule(blocker: &Blocker, range: IpNet) -> CommandLine {
    let insert = match blocker.rule {
        Some(_) => blocker.insert_before_command(),
        None => blocker.insert_command(),
    };
    if blocker.tool == Tool::Nft {
        let family = if range.addr().is_ipv4() { "ip" } else { "ip6" };
        return shell!(
            "{insert} {family} daddr {range} ct state new drop",
            insert,
            family,
            range
        );
    }
    shell!(
        "{insert} -d {range} -m conntrack --ctstate NEW -j DROP",
        insert,
        range
    )
}

/// Any two addresses of an ingress network would do.
const SOME_HOST: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 2);
const SOME_WORKLOAD: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 9);
