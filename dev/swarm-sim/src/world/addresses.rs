//! Which host has an address, and how managers find each other.

use std::net::{IpAddr, SocketAddr};

use overlay_raft::Transmit;
use swarm_state::leader::AddressHints;

use super::World;
use crate::message::Message;
use crate::node_index::MANAGER_PORT;
use crate::{Mutation, NodeIndex};

impl World {
    /// Gives each of these hosts the address of the next one. Daemons that run restart with it.
    pub fn rotate_addresses(&mut self, nodes: &[NodeIndex]) {
        let mut addresses: Vec<IpAddr> = nodes.iter().map(|node| self.node(*node).ip()).collect();
        addresses.rotate_left(nodes.len().min(1));

        let mut running = nodes.to_vec();
        running.retain(|node| self.is_up(*node));
        for node in &running {
            self.stop_daemon(*node);
        }

        for (node, ip) in nodes.iter().zip(addresses) {
            self.note(format!("{node} gets the address {ip}"));
            self.node_mut(*node).set_address(ip, running.contains(node));
            self.swapped.insert(ip, *node);
        }
        for node in running {
            self.power_on(node);
        }
    }

    /// The last host that had this address. The simulation does not write new addresses into the
    /// Raft log, so a manager stays reachable at an address until another host takes it.
    pub(super) fn host_at(&self, ip: IpAddr) -> Option<NodeIndex> {
        let host = self.swapped.get(&ip).copied().or(NodeIndex::of_ip(ip));
        host.filter(|host| host.index() < self.nodes.len())
    }

    /// Whether a manager at this address answers the handshake of a connection, which takes no time.
    pub(super) fn reaches_manager(&self, from: NodeIndex, ip: IpAddr) -> bool {
        let Some(to) = self.host_at(ip) else {
            return false;
        };

        let is_cut = self.net.is_cut(from, to) || self.net.is_cut(to, from);
        self.node(to).manager().is_some() && !self.node(to).is_suspended() && !is_cut
    }

    /// The present addresses of the managers, as a user knows them.
    pub(super) fn manager_addresses(&self) -> Vec<SocketAddr> {
        self.managers()
            .into_iter()
            .map(|node| self.manager_address(node))
            .collect()
    }

    pub(super) fn manager_address(&self, node: NodeIndex) -> SocketAddr {
        SocketAddr::new(self.node(node).ip(), MANAGER_PORT)
    }

    /// Sends a message to the address at which the sender expects its receiver. It arrives only if
    /// the host there has the right certificate.
    pub(super) fn send_raft(&mut self, from: NodeIndex, transmit: Transmit) {
        let Some(to) = NodeIndex::of_member(transmit.to) else {
            return;
        };
        let Some(addr) = self.locate(from, to) else {
            return;
        };

        let host = self.host_at(addr.ip());
        let answering = host.filter(|host| self.node(*host).manager().is_some());
        if let Some(manager) = self.manager_mut(from) {
            if answering != Some(to) {
                manager.address_book.missed(to.node_id(), addr);
            }
            if let Some(host) = answering {
                manager.address_book.found(host.node_id(), addr);
            }
        }

        if host == Some(to) {
            let message = transmit.message;
            self.send_datagram(from, to, &Message::Raft { message });
        }
    }

    /// A connection of another manager has arrived, whose greeting has its address.
    pub(super) fn record_address(&mut self, node: NodeIndex, peer: NodeIndex) {
        let addr = self.manager_address(peer);
        if let Some(manager) = self.manager_mut(node) {
            manager.address_book.found(peer.node_id(), addr);
        }
    }

    fn locate(&self, from: NodeIndex, to: NodeIndex) -> Option<SocketAddr> {
        let recorded = to.first_manager_addr();
        if self.config.mutation == Some(Mutation::PeersFoundByAddress) {
            return Some(recorded);
        }

        let node = self.node(from);
        let member = node.gossip().and_then(|gossip| gossip.member(&to.name()));
        let managers: Vec<SocketAddr> = self
            .managers()
            .into_iter()
            .map(NodeIndex::first_manager_addr)
            .collect();

        let hints = AddressHints {
            recorded,
            gossip: member
                .filter(|member| member.state.is_up())
                .map(|member| member.addr.ip()),
            managers: &managers,
        };
        Some(node.manager()?.address_book.lookup(to.node_id(), hints))
    }
}
