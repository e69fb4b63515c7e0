//! Connection totals, kept in a bounded amount of memory.

use std::{collections::BTreeMap, time::Duration};

use ipnet::IpNet;
use tokio::time::Instant;

use crate::{AccessRule, Peer, Protocol, kernel::boundary::tally::Outcome};

/// The connections from one client to one port of one server. See
/// [`DataPlane::connections`](crate::DataPlane::connections).
#[derive(Clone, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Connections {
    /// The list that governs these connections: the client's for `AllowTo`, otherwise the server's.
    pub rule: AccessRule,
    /// The side that opened the connections.
    pub client: Peer,
    /// The side that they were addressed to.
    pub server: Peer,
    /// The protocol, and the port that the list refers to.
    pub transport: Transport,
    /// Whether `server` is an address of no endpoint, which the client has used in an overlay network as
    /// a destination or as its own source. Any `allow_to` rules that out, whatever it lists.
    #[cfg_attr(
        feature = "serde",
        serde(default, skip_serializing_if = "std::ops::Not::not")
    )]
    pub is_routed: bool,
    /// The connections that have passed, including the audited ones.
    pub opened: u64,
    /// The number of refused packets, normally one per connection attempt.
    pub denied: u64,
    /// The connections that a policy in audit mode would have denied. It is at least 1 if an older
    /// connection is still in use.
    pub audited: u64,
    /// The time since one of the counts last grew. The counters are read once a minute, so the
    /// connection may be that much older.
    pub idle_time: Duration,
}

/// The protocol and the server's port of some [`Connections`].
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[cfg_attr(
    feature = "serde",
    derive(serde::Serialize, serde::Deserialize),
    serde(rename_all = "snake_case")
)]
pub enum Transport {
    /// One port.
    Port(Protocol, u16),
    /// All further ports, once a client and a server have 32.
    OtherPorts(Protocol),
    /// The number of an IP protocol without ports, such as 1 for ICMP.
    Portless(u8),
}

/// Identifies one total.
#[derive(Clone, Debug)]
pub(super) struct Edge {
    pub(super) rule: AccessRule,
    pub(super) client: Peer,
    pub(super) server: Peer,
    pub(super) traffic: Traffic,
}

/// What a client has sent to a server.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Traffic {
    pub(super) protocol: u8,
    /// 0 for a protocol without ports.
    pub(super) port: u16,
    pub(super) is_routed: bool,
}

/// The totals by the owner of the list, by the other end, and by port.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    lists: BTreeMap<(AccessRule, Peer), BTreeMap<Peer, BTreeMap<Traffic, Total>>>,
    len: usize,
}

#[derive(Clone, Copy, Debug)]
struct Total {
    opened: u64,
    denied: u64,
    audited: u64,
    last_seen: Instant,
}

impl Traffic {
    fn transport(self) -> Transport {
        match Protocol::try_from(self.protocol) {
            Ok(protocol) if self.port == 0 => Transport::OtherPorts(protocol),
            Ok(protocol) => Transport::Port(protocol, self.port),
            Err(_) => Transport::Portless(self.protocol),
        }
    }
}

impl Ledger {
    pub(super) fn add(&mut self, edge: Edge, outcome: Outcome, count: u64) {
        let Some(total) = self.total(edge, outcome) else {
            return;
        };

        total.last_seen = Instant::now();

        // `StillAudited` counts the packets of an open connection, so it only proves that there is at least one.
        match outcome {
            Outcome::Opened => total.opened += count,
            Outcome::Denied => total.denied += count,
            Outcome::Audited => total.audited += count,
            Outcome::StillAudited => total.audited = total.audited.max(1),
        }
    }

    /// Finds or creates the total for an edge. Returns `None` if the ledger is full.
    fn total(&mut self, edge: Edge, outcome: Outcome) -> Option<&mut Total> {
        let Edge {
            rule,
            client,
            server,
            mut traffic,
        } = edge;
        let (owner, mut other) = match rule {
            AccessRule::AllowTo => (client, server),
            AccessRule::AllowFrom | AccessRule::PublishFrom => (server, client),
        };

        // Denied attempts do not count against the limits for connections that pass. Otherwise a scan
        // would turn the next real client into "many addresses", and the suggested label would allow
        // everyone.
        let takes_room =
            |total: &Total| outcome == Outcome::Denied || total.opened > 0 || total.audited > 0;

        // A public site or a port scan must not fill the ledger at the expense of other services. Beyond the limits,
        // addresses are merged into a single /0 entry and ports into port 0.
        let others = self.lists.entry((rule, owner)).or_default();
        if let Peer::Address(address) = other
            && !others.contains_key(&other)
            && others
                .values()
                .filter(|ports| ports.values().any(takes_room))
                .count()
                >= MAX_ADDRESSES
        {
            other = Peer::Address(IpNet::new_assert(address.addr(), 0).trunc());
        }

        // A full ledger must not gain empty entries either, because every new address searches through them.
        let is_full = self.len >= Connections::MAX_PER_HOST;
        if is_full && !others.contains_key(&other) {
            return None;
        }

        let ports = others.entry(other).or_default();
        if !ports.contains_key(&traffic)
            && ports.values().filter(|port| takes_room(port)).count() >= MAX_PORTS
        {
            traffic.port = 0;
            if Protocol::try_from(traffic.protocol).is_err() {
                traffic.protocol = OTHER_PROTOCOLS;
            }
        }

        if !ports.contains_key(&traffic) {
            if is_full {
                return None;
            }
            self.len += 1;
        }
        Some(ports.entry(traffic).or_insert_with(|| Total {
            opened: 0,
            denied: 0,
            audited: 0,
            last_seen: Instant::now(),
        }))
    }

    /// Removes the totals that have not been updated within `RETENTION`.
    pub(super) fn expire(&mut self) {
        self.len = 0;
        self.lists.retain(|_, others| {
            others.retain(|_, ports| {
                ports.retain(|_, total| total.last_seen.elapsed() < RETENTION);
                self.len += ports.len();
                !ports.is_empty()
            });
            !others.is_empty()
        });
    }

    pub(super) fn totals(&self) -> Vec<Connections> {
        let mut all = Vec::with_capacity(self.len);
        for ((rule, owner), others) in &self.lists {
            for (other, ports) in others {
                let (client, server) = match rule {
                    AccessRule::AllowTo => (owner, other),
                    AccessRule::AllowFrom | AccessRule::PublishFrom => (other, owner),
                };

                all.extend(ports.iter().map(|(traffic, total)| Connections {
                    rule: *rule,
                    client: client.clone(),
                    server: server.clone(),
                    transport: traffic.transport(),
                    is_routed: traffic.is_routed,
                    opened: total.opened,
                    denied: total.denied,
                    audited: total.audited,
                    idle_time: total.last_seen.elapsed(),
                }));
            }
        }
        all
    }
}

impl Connections {
    /// The maximum number of entries that a host keeps. A list of this length is probably incomplete.
    pub const MAX_PER_HOST: usize = 10_000;
}

/// The number of peers per access list beyond which new addresses are merged.
const MAX_ADDRESSES: usize = 64;

/// The number of ports per client and server beyond which new ports are merged.
const MAX_PORTS: usize = 32;
/// The reserved number under which further protocols without ports are merged.
const OTHER_PROTOCOLS: u8 = 255;
/// A little more than a day, so that the connections of a nightly job never disappear between two runs.
const RETENTION: Duration = Duration::from_secs(25 * 3600);

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};

    use super::*;

    #[test]
    fn a_full_ledger_keeps_nothing_about_new_addresses() {
        let mut ledger = Ledger {
            len: Connections::MAX_PER_HOST,
            ..Ledger::default()
        };
        let edge = Edge {
            rule: AccessRule::PublishFrom,
            client: Peer::Address("203.0.113.7/32".parse().unwrap()),
            server: Peer::Service("web".into()),
            traffic: tcp(443),
        };
        ledger.add(edge, Outcome::Opened, 1);
        assert!(ledger.lists.values().all(BTreeMap::is_empty));
    }

    #[test]
    fn a_scan_from_many_addresses_takes_bounded_room_and_loses_no_count() {
        let mut ledger = Ledger::default();
        for number in 0..100_000_u32 {
            let client = IpAddr::from(Ipv4Addr::from_bits(number / 100));
            let edge = Edge {
                rule: AccessRule::PublishFrom,
                client: Peer::Address(client.into()),
                server: Peer::Service("web".into()),
                traffic: tcp(u16::try_from(number % 100 + 1).unwrap()),
            };
            ledger.add(edge, Outcome::Denied, 1);
        }

        let totals = ledger.totals();
        assert_eq!(totals.len(), (MAX_ADDRESSES + 1) * (MAX_PORTS + 1));
        assert_eq!(
            totals.iter().map(|total| total.denied).sum::<u64>(),
            100_000
        );

        let office = Peer::Address("203.0.113.7/32".parse().unwrap());
        let edge = Edge {
            rule: AccessRule::PublishFrom,
            client: office.clone(),
            server: Peer::Service("web".into()),
            traffic: tcp(443),
        };
        ledger.add(edge, Outcome::Opened, 1);
        assert!(ledger.totals().iter().any(|total| total.client == office
            && total.transport == Transport::Port(Protocol::Tcp, 443)));
    }

    fn tcp(port: u16) -> Traffic {
        Traffic {
            protocol: Protocol::Tcp.number(),
            port,
            is_routed: false,
        }
    }
}
