//! Keeps a node from taking the host name or the address of another one.
//!
//! Nodes report both themselves, and constraints select by them, so a false one would attract tasks and
//! their secrets.

use std::net::IpAddr;

use super::{failed_precondition, not_found};
use crate::object::Node;
use crate::{NodeId, ObjectKind, RequestError, State};

impl State {
    /// Checks what a node is about to register. `source` is where its connection comes from, unless that
    /// is relayed.
    ///
    /// # Errors
    ///
    /// The node would change its name or one of its addresses to that of another running node.
    pub fn check_claims(
        &self,
        id: NodeId,
        hostname: &str,
        addr: IpAddr,
        data_path_addr: IpAddr,
        source: Option<IpAddr>,
    ) -> Result<(), RequestError> {
        let node = self
            .node(id)
            .ok_or_else(|| not_found(ObjectKind::Node, id))?;

        // Hosts that were made from one image often join under the same name. That is allowed, but only the
        // first one owns it.
        let former = &node.description.hostname;
        if !former.is_empty() && hostname.is_empty() {
            return Err(failed_precondition("the host name is empty"));
        }
        if !former.is_empty()
            && !former.eq_ignore_ascii_case(hostname)
            && let Some(owner) = self.owner_of_hostname(hostname, id)
        {
            return Err(failed_precondition(format!(
                "the host name {hostname} belongs to node {}",
                owner.id
            )));
        }

        // A connection from another node's address shows that this host has taken that node's place, as after
        // a reinstallation or a new DHCP lease.
        let is_displaced = |other: &Node| source.is_some() && other.status.addr == source;
        for (claimed, recorded) in [
            (addr, node.status.addr),
            (data_path_addr, node.data_path_addr),
        ] {
            let address = Some(claimed.to_canonical());
            if address != recorded
                && address != source
                && let Some(owner) = self.other_running_nodes(id).find(|other| {
                    [other.status.addr, other.data_path_addr].contains(&address)
                        && !is_displaced(other)
                })
            {
                return Err(failed_precondition(format!(
                    "the address {claimed} belongs to node {}",
                    owner.id
                )));
            }
        }
        Ok(())
    }

    pub(super) fn owner_of_hostname(&self, name: &str, except: NodeId) -> Option<&Node> {
        self.other_running_nodes(except)
            .find(|other| other.owns_hostname(name))
    }

    /// Gives each name whose owner has gone to one of the nodes that share it.
    pub(super) fn pass_on_hostnames(&mut self) {
        while let Some(id) = self.next_owner_of_hostname() {
            self.nodes
                .update(&id, |node| node.status.has_duplicate_name = false);
        }
    }

    fn next_owner_of_hostname(&self) -> Option<NodeId> {
        self.nodes
            .values()
            .filter(|node| node.status.has_duplicate_name && node.may_be_running())
            .find(|node| {
                self.owner_of_hostname(&node.description.hostname, node.id)
                    .is_none()
            })
            .map(|node| node.id)
    }

    fn other_running_nodes(&self, except: NodeId) -> impl Iterator<Item = &Node> {
        self.nodes
            .values()
            .filter(move |node| node.id != except && node.may_be_running())
    }
}
