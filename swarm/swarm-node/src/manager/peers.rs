//! Locates other managers by node id, even after their addresses have changed.

use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

use futures_util::future::join_all;
use swarm_io::LockGuard;
use swarm_state::{
    NodeId,
    leader::{AddressBook, AddressHints},
};

use tokio::time::timeout;

use super::{raft_member::ManagerCore, state_machine::MemberContext};
use crate::rpc::{Connection, messages::Hello};

/// How long to wait for a manager at its previous address. A manager that has really moved pays this delay once.
const FORMER_ADDRESS_TIMEOUT: Duration = Duration::from_millis(500);

impl ManagerCore {
    /// Returns our best guess at a manager's current address.
    pub(crate) fn locate(&self, member: &MemberContext) -> Option<SocketAddr> {
        let managers: Vec<SocketAddr> = self.members().iter().map(|member| member.addr).collect();

        let members = self
            .gossip
            .get()
            .map(|gossip| gossip.members())
            .unwrap_or_default();
        let alive = members
            .iter()
            .find(|peer| peer.state.is_up() && peer.name.as_str() == member.node.as_str());

        let hints = AddressHints {
            recorded: member.addr,
            gossip: alive.map(|peer| peer.addr.ip()),
            managers: &managers,
        };
        Some(self.address_book().lookup(member.node, hints))
    }

    /// Connects to `member`, failing if a different manager responds. After a failure, the next call may try
    /// another address.
    pub(crate) async fn dial(&self, member: &MemberContext, hello: &Hello) -> Option<Connection> {
        let addr = self.locate(member)?;
        let dialed = self.credentials().dial(addr, hello).await;
        let connection = dialed
            .inspect_err(|error| tracing::debug!(%error, "cannot connect to a manager"))
            .ok();

        // Even the wrong manager has proved its identity, so remember where we found it.
        let answered = connection
            .as_ref()
            .and_then(|connection| Some(connection.peer()?.node_id));
        if let Some(node) = answered {
            self.record_address(node, addr);
        }
        if answered != Some(member.node) {
            self.address_book().missed(member.node, addr);
            return None;
        }
        connection
    }

    /// Whether the manager connecting from `addr` is a clone, which it is if the same identity still responds
    /// at a known address. Two hosts must never vote or acknowledge entries as one Raft member.
    pub(super) async fn is_duplicate(&self, node: NodeId, addr: SocketAddr) -> bool {
        if self.address_book().has_seen(node, addr) {
            return false;
        }
        if node == self.node {
            return addr != self.credentials().addresses.manager_addr();
        }
        let Some(member) = self
            .members()
            .into_iter()
            .find(|member| member.node == node)
        else {
            return false;
        };

        // Ask at every other address that we have for this manager.
        let mut known = BTreeSet::from_iter(self.locate(&member));
        known.insert(member.addr);
        known.remove(&addr);

        let credentials = self.credentials();
        let probes = known
            .into_iter()
            .map(|known| timeout(FORMER_ADDRESS_TIMEOUT, credentials.identify(known)));
        join_all(probes).await.contains(&Ok(Some(node)))
    }

    /// Remembers that a manager has been seen at this address.
    pub(super) fn record_address(&self, node: NodeId, addr: SocketAddr) {
        self.address_book().found(node, addr);
    }

    /// The addresses of the other managers that we have met, even those that our log does not list.
    pub(super) fn met_managers(&self) -> Vec<SocketAddr> {
        let mut seen = self.address_book().seen().clone();
        seen.remove(&self.node);
        seen.into_values().collect()
    }

    fn address_book(&self) -> LockGuard<'_, AddressBook> {
        self.address_book.lock()
    }
}
