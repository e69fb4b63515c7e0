//! The identity of a simulated node in each protocol.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use overlay_gossip::NodeName;
use overlay_raft::MemberId;
use swarm_state::NodeId;

/// The index of a simulated node, from 0. Displays as `n1`, `n2`, …
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct NodeIndex(pub u8);

impl NodeIndex {
    /// Its first IP address.
    pub const fn ip(self) -> IpAddr {
        self.ip_after(0)
    }

    /// Its IP address after so many changes.
    pub(crate) const fn ip_after(self, changes: u8) -> IpAddr {
        IpAddr::V4(Ipv4Addr::new(
            192,
            168,
            99_u8.saturating_add(changes),
            self.number(),
        ))
    }

    /// Its id in the swarm.
    pub fn node_id(self) -> NodeId {
        NodeId::from_random([self.number(); 16])
    }

    pub(crate) fn manager_addr(self) -> String {
        self.first_manager_addr().to_string()
    }

    pub(crate) const fn first_manager_addr(self) -> SocketAddr {
        SocketAddr::new(self.ip(), MANAGER_PORT)
    }

    pub(crate) fn name(self) -> NodeName {
        NodeName::new(self.node_id().as_str())
            .expect("an id is a short text without control characters")
    }

    /// Its id in the Raft group after so many promotions. No id is used twice.
    pub(crate) fn member_id(self, promotions: u8) -> MemberId {
        MemberId::new(u64::from(self.number()) + (u64::from(promotions) << 8))
            .expect("numbers begin at 1")
    }

    pub(crate) fn of_member(id: MemberId) -> Option<Self> {
        u8::try_from(id.get() & 0xff).ok()?.checked_sub(1).map(Self)
    }

    pub(crate) const fn of_ip(ip: IpAddr) -> Option<Self> {
        match ip {
            IpAddr::V4(ip) => match ip.octets() {
                [192, 168, 99..=255, number @ 1..=255] => Some(Self(number - 1)),
                _ => None,
            },
            IpAddr::V6(_) => None,
        }
    }

    pub(crate) fn index(self) -> usize {
        usize::from(self.0)
    }

    const fn number(self) -> u8 {
        self.0.saturating_add(1)
    }
}

impl fmt::Display for NodeIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.number())
    }
}

/// The port of the gossip.
pub(crate) const GOSSIP_PORT: u16 = 7946;
/// The port of the managers.
pub(crate) const MANAGER_PORT: u16 = 2377;
