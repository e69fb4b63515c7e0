//! Consistency checks: each address, VNI and published port is allocated to exactly one object.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use overlay_ipam::{NetworkKey, Owner, OwnerKey};

use crate::State;
use crate::apply::{DYNAMIC_PORTS, network_key, node_owner, task_owner, vip_owner};
use crate::spec::PublishMode;

impl State {
    /// Describes every inconsistency in the state. Any entry indicates a bug.
    ///
    /// This covers addresses ([`audit_addresses`](Self::audit_addresses)), VNIs and published ports,
    /// and checks that reported routes and acknowledgements belong to existing nodes, and that the ingress
    /// network has keys if it needs them.
    pub fn audit(&self) -> Vec<String> {
        let mut findings = self.audit_addresses();
        self.audit_vnis(&mut findings);
        self.audit_ports(&mut findings);
        self.audit_nodes(&mut findings);
        if self.missing_ingress_cipher().is_some() {
            findings.push("the ingress network lacks the keys that a service needs".to_owned());
        }
        findings
    }

    /// Describes the host routes that overlap a subnet of the swarm, which keeps the network's tasks
    /// from reaching the machines behind them. Overlaps are rejected when a network is created, but a
    /// host can add the route later.
    pub fn route_conflicts(&self) -> Vec<String> {
        let mut conflicts = Vec::new();
        for (by, routes) in self.ipam.exclusions() {
            let node = self.node_name(by);
            for route in routes {
                for (subnet, network) in self.ipam.overlapping_subnets(*route) {
                    let Some(network) = network else { continue };
                    let name = self.name_of(network);
                    conflicts.push(format!(
                        "node {node} uses {route}, which overlaps {subnet} of network {name}"
                    ));
                }
            }
        }
        conflicts
    }

    /// Describes every inconsistency in address allocation. Any entry indicates a bug.
    ///
    /// After the allocator's own audit ([`overlay_ipam::Ipam::audit`]), leases and objects are compared
    /// in both directions: every address of a node, task, container or service must be leased to it,
    /// and every lease must be in use by its owner.
    pub fn audit_addresses(&self) -> Vec<String> {
        let mut findings = Vec::new();
        if let Err(error) = self.ipam.audit() {
            findings.push(error.to_string());
        }

        for network in self.networks.values() {
            let key = network_key(network.id);
            if self.ipam.subnets(&key) != network.subnets {
                findings.push(format!(
                    "network {}: its subnets differ from those of the allocator",
                    network.spec.name
                ));
            }
        }
        for key in self.ipam.networks() {
            if self.network_of(key).is_none() {
                findings.push(format!(
                    "the allocator has a network {key} that does not exist"
                ));
            }
        }

        // Each address of an object needs a lease.
        let object_addresses = self.object_addresses();
        for (network, owner, addr) in &object_addresses {
            if self.ipam.holder(network, *addr).as_ref() != Some(owner) {
                findings.push(format!(
                    "{owner} has {addr} in network {network} without a lease"
                ));
            }
        }

        // Each lease needs an object, except those that belong to the network itself.
        for key in self.ipam.networks() {
            for lease in self
                .ipam
                .all_leases(key)
                .filter(|lease| !lease.owner.is_fixed())
            {
                if !object_addresses.contains(&(key.clone(), lease.owner.clone(), lease.addr)) {
                    let owner = lease.owner;
                    let addr = lease.addr;
                    findings.push(format!(
                        "{owner} does not use its lease of {addr} in network {key}"
                    ));
                }
            }
        }

        findings
    }

    fn audit_vnis(&self, findings: &mut Vec<String>) {
        let mut holders = BTreeMap::new();
        for network in self.networks.values() {
            let name = network.spec.name.as_str();
            if network.vnis.first() != Some(&network.vni)
                || network.vnis.len() != network.subnets.len()
            {
                findings.push(format!(
                    "network {name} has {} VNIs for {} subnets",
                    network.vnis.len(),
                    network.subnets.len()
                ));
            }

            for vni in network.vnis.iter().map(|vni| vni.get()) {
                if let Some(other) = holders.insert(vni, name) {
                    findings.push(format!(
                        "networks {other} and {name} have the same VNI {vni}"
                    ));
                }
                if !self.vnis.contains(vni) || self.vnis.is_quarantined(vni) {
                    findings.push(format!(
                        "network {name} has VNI {vni}, which is not allocated"
                    ));
                }
            }
        }

        let allocated = usize::try_from(self.vnis.count()).unwrap_or(usize::MAX);
        let used = holders.len();
        let quarantined = self.vnis.quarantined().count();
        if allocated != used + quarantined {
            findings.push(format!(
                "{allocated} VNIs are allocated: {used} in use, {quarantined} in quarantine"
            ));
        }
    }

    fn audit_ports(&self, findings: &mut Vec<String>) {
        let mut holders = BTreeMap::new();
        for service in self.services.values() {
            for port in service
                .endpoint
                .ports
                .iter()
                .filter(|port| port.mode() == PublishMode::Ingress)
            {
                let protocol = port.protocol();
                let number = port.published_port;
                if let Some(other) = holders.insert((protocol, number), service.spec.name.as_str())
                {
                    let name = &service.spec.name;
                    findings.push(format!(
                        "services {other} and {name} publish the same port {number}"
                    ));
                }
            }
        }

        for (protocol, pool) in &self.ports {
            let ports = holders
                .keys()
                .filter(|(of, _)| of == protocol)
                .map(|(_, port)| u32::from(*port));
            let published: Vec<u32> = ports.filter(|port| DYNAMIC_PORTS.contains(port)).collect();
            let allocated = pool.count();
            let count = published.len();
            let all_allocated = published.iter().all(|port| pool.contains(*port));
            if !all_allocated || u64::try_from(count) != Ok(allocated) {
                findings.push(format!(
                    "{allocated} {protocol} ports are allocated, {count} are published"
                ));
            }
        }
    }

    fn audit_nodes(&self, findings: &mut Vec<String>) {
        for reserved in self.reservations.values() {
            let node = reserved.node_id;
            if !self.nodes.contains_key(&node) {
                findings.push(format!("node {node} has a reservation, but does not exist"));
            }
        }

        for (node, _) in self
            .ipam
            .exclusions()
            .filter(|(node, _)| !self.has_node(node))
        {
            findings.push(format!("node {node} has routes, but does not exist"));
        }

        for (node, _) in self.ipam.nodes().filter(|(node, _)| !self.has_node(node)) {
            findings.push(format!(
                "acknowledgements of node {node} are needed, but it does not exist"
            ));
        }

        for node in self
            .detached_networks
            .keys()
            .filter(|node| !self.nodes.contains_key(node))
        {
            findings.push(format!(
                "node {node} has detached networks, but does not exist"
            ));
        }
    }

    fn name_of<'a>(&'a self, network: &'a NetworkKey) -> &'a str {
        self.network_of(network)
            .map_or(network.as_str(), |network| network.spec.name.as_str())
    }

    fn has_node(&self, key: &OwnerKey) -> bool {
        key.to_string()
            .parse()
            .is_ok_and(|id| self.nodes.contains_key(&id))
    }

    /// All addresses that objects have.
    fn object_addresses(&self) -> BTreeSet<(NetworkKey, Owner, IpAddr)> {
        let mut object_addresses = BTreeSet::new();
        for node in self.nodes.values() {
            for (network, addresses) in &node.attachments {
                let key = network_key(*network);
                for net in addresses {
                    object_addresses.insert((key.clone(), node_owner(node.id), net.addr()));
                }
            }
        }

        let tasks = self
            .tasks
            .values()
            .flat_map(|task| task.networks.iter().map(|attachment| (task.id, attachment)));
        let attachments = self
            .attachments
            .values()
            .chain(self.reservations.values())
            .flat_map(|attachment| {
                attachment
                    .networks()
                    .map(|network| (attachment.id, network))
            });
        for (id, attachment) in tasks.chain(attachments) {
            let key = network_key(attachment.network_id);
            for net in &attachment.addresses {
                object_addresses.insert((key.clone(), task_owner(id), net.addr()));
            }
        }

        for service in self.services.values() {
            for vip in &service.endpoint.virtual_ips {
                let key = network_key(vip.network);
                object_addresses.insert((key, vip_owner(service.id), vip.addr.addr()));
            }
        }
        for &id in self.removed_services.keys() {
            for vip in self.remaining_vips(id) {
                object_addresses.insert((network_key(vip.network), vip_owner(id), vip.addr.addr()));
            }
        }

        object_addresses
    }
}
