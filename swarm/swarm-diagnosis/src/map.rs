//! The connection map, which shows which services talk to each other and suggests labels that allow
//! exactly that.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use overlay_dataplane::{
    AccessPolicy, AccessRule, AllowList, Connections, Peer, Permission, PortRange, Transport,
};
use serde::{Deserialize, Serialize};
use swarm_state::{
    NodeId, State, Timestamp,
    object::Service,
    spec::{Labels, set_access},
};

/// The connections that the nodes have seen, from `RawNode::map`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[non_exhaustive]
pub struct ConnectionMap {
    /// Ordered by client, server and port.
    pub connections: Vec<MapEntry>,
    /// All services that can have a policy, ordered by name.
    pub services: Vec<MapService>,
    /// The nodes that did not respond, or saw more connections than they can keep track of.
    pub incomplete_nodes: Vec<String>,
}

/// The connections from one client to one port of one server.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub struct MapEntry {
    /// The side that opened the connections.
    pub client: MapPeer,
    /// The side that they were addressed to.
    pub server: MapPeer,
    /// Such as `5432/tcp`. Beyond 32 ports, the others are counted together as `other/tcp`. A protocol
    /// without ports has only its name, such as `icmp` or `protocol-89`.
    pub port: String,
    /// Whether `server` is an address of no endpoint, which the client has used in an overlay network as
    /// a destination or as its own source. Any `allow-to` rules that out, whatever it lists.
    pub is_routed: bool,
    /// The label that governs these connections.
    pub rule: AccessRule,
    /// The connections that the policy has allowed, or for which there was none.
    pub allowed: u64,
    /// The connections that have passed only because their list is audited rather than enforced.
    pub audited: u64,
    /// The attempts that were refused.
    pub denied: u64,
    /// When the last connection or attempt was counted, which is up to a minute after it was made.
    pub last_seen: Timestamp,
}

/// One end of a connection.
#[derive(Clone, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case", tag = "kind", content = "name")]
pub enum MapPeer {
    /// The name of a service.
    Service(String),
    /// The name of an attachment that belongs to no service. No policy can allow it.
    Attachment(String),
    /// An address, or `0.0.0.0/0` or `::/0` for many.
    Address(IpNet),
}

/// The policy that a service has, and the one that the map suggests.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub struct MapService {
    /// The name of the service.
    pub name: String,
    /// The stack that it belongs to.
    pub stack: Option<String>,
    /// The labels of the service's current policy.
    pub labels: Labels,
    /// The labels that allow the connections that have passed, and nothing else. Denied attempts are
    /// left out, because they may have been attacks. `publish-from` is only ever extended, never
    /// introduced or narrowed.
    pub suggested_labels: Labels,
}

/// Identifies one entry of the map.
type Edge = (MapPeer, MapPeer, Traffic, AccessRule);

/// What a client has sent to a server, as in [`Connections`].
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
struct Traffic {
    transport: Transport,
    is_routed: bool,
}

/// What all nodes together have counted for one entry.
#[derive(Default)]
struct Counts {
    opened: u64,
    audited: u64,
    denied: u64,
    last_seen: Timestamp,
}

impl ConnectionMap {
    /// Sums up the nodes' responses, leaving out services that have been removed.
    pub fn new(
        state: &State,
        now: Timestamp,
        answers: &BTreeMap<NodeId, Vec<Connections>>,
    ) -> Self {
        let mut totals: BTreeMap<Edge, Counts> = BTreeMap::new();
        for seen in answers.values().flatten() {
            let Some(client) = MapPeer::new(state, &seen.client) else {
                continue;
            };
            let Some(server) = MapPeer::new(state, &seen.server) else {
                continue;
            };

            let edge = (client, server, Traffic::of(seen), seen.rule);
            totals.entry(edge).or_default().add(now, seen);
        }

        // A node that reports the maximum number of entries has probably had to drop some.
        let is_complete = |id| {
            answers
                .get(id)
                .is_some_and(|rows| rows.len() < Connections::MAX_PER_HOST)
        };
        let incomplete = state.nodes().iter().filter(|(id, _)| !is_complete(id));
        let mut incomplete_nodes: Vec<_> = incomplete
            .map(|(_, node)| node.display_name().to_owned())
            .collect();
        incomplete_nodes.sort();

        Self {
            services: policies(state, &totals),
            connections: totals.into_iter().map(MapEntry::new).collect(),
            incomplete_nodes,
        }
    }
}

impl Counts {
    /// The numbers come from untrusted nodes, so nothing here may overflow.
    fn add(&mut self, now: Timestamp, seen: &Connections) {
        self.opened = self.opened.saturating_add(seen.opened);
        self.audited = self.audited.saturating_add(seen.audited);
        self.denied = self.denied.saturating_add(seen.denied);

        // Nodes report an age rather than a time, because their clocks may be wrong.
        let age = i64::try_from(seen.idle_time.as_nanos()).unwrap_or(i64::MAX);
        let last_seen = Timestamp::from_nanos(now.as_nanos().saturating_sub(age));
        self.last_seen = self.last_seen.max(last_seen);
    }
}

impl MapEntry {
    fn new(((client, server, traffic, rule), counts): (Edge, Counts)) -> Self {
        Self {
            client,
            server,
            port: traffic.name(),
            is_routed: traffic.is_routed,
            rule,
            allowed: counts.opened.saturating_sub(counts.audited),
            audited: counts.audited,
            denied: counts.denied,
            last_seen: counts.last_seen,
        }
    }
}

impl Traffic {
    const fn of(seen: &Connections) -> Self {
        Self {
            transport: seen.transport,
            is_routed: seen.is_routed,
        }
    }

    fn name(self) -> String {
        match self.transport {
            _ if self.is_icmp() => "icmp".to_owned(),
            Transport::Portless(number) => format!("protocol-{number}"),
            Transport::OtherPorts(protocol) => format!("other/{protocol}"),
            Transport::Port(protocol, port) => format!("{port}/{protocol}"),
        }
    }

    const fn is_icmp(self) -> bool {
        matches!(self.transport, Transport::Portless(1 | 58))
    }

    /// The ports of the narrowest entry that allows it.
    const fn ports(self) -> Option<PortRange> {
        match self.transport {
            Transport::Portless(_) => None,
            Transport::OtherPorts(protocol) => Some(PortRange {
                protocol,
                first: 1,
                last: u16::MAX,
            }),
            Transport::Port(protocol, port) => Some(PortRange::single(protocol, port)),
        }
    }
}

impl MapPeer {
    /// All names come from the managers' state, so a node cannot put text of its own into the map.
    fn new(state: &State, peer: &Peer) -> Option<Self> {
        Some(match peer {
            Peer::Service(id) => {
                Self::Service(state.service(id.as_str().parse().ok()?)?.spec.name.clone())
            }
            Peer::Workload(id) => {
                let attachment = state.attachments().get(&id.as_str().parse().ok()?);
                Self::Attachment(
                    attachment
                        .map_or("(removed)", |attachment| &attachment.name)
                        .to_owned(),
                )
            }
            Peer::Address(subnet) => Self::Address(subnet.trunc()),
        })
    }
}

/// The peers and ports that one allow list of a service has to permit.
type Needs<'t> = BTreeSet<(&'t MapPeer, Option<PortRange>)>;

fn policies(state: &State, totals: &BTreeMap<Edge, Counts>) -> Vec<MapService> {
    let mut needs: BTreeMap<(&str, AccessRule), Needs<'_>> = BTreeMap::new();
    let mut routing = BTreeSet::new();
    for ((client, server, traffic, rule), counts) in totals {
        // `allow-to` is a label of the client, whereas the other two belong to the server.
        let (owner, other) = match rule {
            AccessRule::AllowTo => (client, server),
            AccessRule::AllowFrom | AccessRule::PublishFrom => (server, client),
        };

        // Connections within a service are always allowed, so they need no entry.
        if let MapPeer::Service(name) = owner
            && owner != other
            && (counts.opened > 0 || counts.audited > 0)
        {
            if traffic.is_routed {
                routing.insert(name.as_str());
            }

            // A service that is listed with any port may ping too. Its ports are known by now, because they sort first.
            let list = needs.entry((name, *rule)).or_default();
            let is_covered = *rule == AccessRule::AllowFrom
                && traffic.is_icmp()
                && list.iter().any(|(peer, _)| *peer == other);
            if !is_covered {
                list.insert((other, traffic.ports()));
            }
        }
    }

    let services = state.services().values();
    let mut policies: Vec<_> = services
        .filter(|service| !service.spec.uses_host_network())
        .map(|service| {
            let name = service.spec.name.as_str();
            let needs = AccessRule::ALL.map(|rule| needs.remove(&(name, rule)).unwrap_or_default());
            let mut entry = MapService::new(state, service, &needs);
            if routing.contains(name) {
                entry.suggested_labels.remove(AccessRule::AllowTo.label());
            }
            entry
        })
        .collect();
    policies.sort_by(|a, b| a.name.cmp(&b.name));
    policies
}

impl MapService {
    fn new(
        state: &State,
        service: &Service,
        [clients, destinations, outside_clients]: &[Needs<'_>; 3],
    ) -> Self {
        let clients = clients.iter().filter_map(|(peer, ports)| match peer {
            MapPeer::Service(name) => Some(Permission {
                peer: state.name_for_policy(service, name),
                ports: *ports,
            }),
            MapPeer::Attachment(name) if name == swarm_state::AttachRequest::HOST_NAME => {
                Some(Permission {
                    peer: name.clone(),
                    ports: *ports,
                })
            }
            MapPeer::Attachment(_) | MapPeer::Address(_) => None,
        });

        let mut suggested = AccessPolicy::default()
            .allow_from(clients.collect())
            .allow_to(subnets(AllowList::default(), destinations));

        // Past visitors say nothing about the next one, so only extend a list that the user has started.
        let current = service.spec.access();
        if let Some(listed) = current.publish_from.or(current.audit_publish_from) {
            suggested = suggested.publish_from(subnets(listed, outside_clients));
        }

        let mut labels = Labels::new();
        set_access(&mut labels, &service.spec.access());
        let mut suggested_labels = Labels::new();
        set_access(&mut suggested_labels, &suggested);

        Self {
            name: service.spec.name.clone(),
            stack: service.spec.stack().cloned(),
            labels,
            suggested_labels,
        }
    }
}

/// Extends an allow list of addresses, leaving out entries that a wider one already covers.
fn subnets(mut list: AllowList<IpNet>, needs: &Needs<'_>) -> AllowList<IpNet> {
    // The set is sorted, so `0.0.0.0/0` and `::/0` come before the individual addresses that they cover.
    for (peer, ports) in needs {
        let MapPeer::Address(peer) = **peer else {
            continue;
        };

        let is_allowed = match ports {
            Some(ports) => [ports.first, ports.last]
                .into_iter()
                .all(|port| list.allows_address(peer.addr(), ports.protocol, port)),
            None => list
                .entries()
                .iter()
                .any(|entry| entry.ports.is_none() && entry.peer.contains(&peer)),
        };
        if !is_allowed {
            list.push(Permission {
                peer,
                ports: *ports,
            });
        }
    }
    list
}

#[cfg(test)]
mod tests {
    use overlay_dataplane::Protocol;

    use super::*;

    #[test]
    fn a_single_port_does_not_hide_the_range_that_starts_with_it() {
        let peer = MapPeer::Address("192.0.2.1/32".parse().unwrap());
        let single = |port| PortRange::single(Protocol::Tcp, port);
        let all = PortRange {
            last: u16::MAX,
            ..single(1)
        };

        let needs = [single(1), single(443), all].map(|ports| (&peer, Some(ports)));
        assert_eq!(
            subnets(AllowList::default(), &needs.into()).to_string(),
            "192.0.2.1:1/tcp, 192.0.2.1:1-65535/tcp"
        );
    }
}
