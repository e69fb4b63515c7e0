//! Address usage of networks, and the extensions `/ipam/audit` and `/ipam/explain`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use overlay_ipam::{AddressState, NetworkKey, Owner, OwnerKey};
use serde::{Deserialize, Serialize};
use swarm_state::{NetworkId, NodeId, State, Timestamp, api_objects};

api_objects! {
    /// Status of a network, as in version 1.52 of the API.
    pub struct NetworkStatusView {
        ipam: IpamStatusView = "IPAM" or Zero,
    }

    /// Address usage of a network.
    pub struct IpamStatusView {
        subnets: BTreeMap<String, SubnetStatusView> = "Subnets" or Zero,
    }

    /// Address usage of a subnet. Addresses in quarantine count as used.
    pub struct SubnetStatusView {
        ips_in_use: u64 = "IPsInUse" or Zero,
        dynamic_ips_available: u64 = "DynamicIPsAvailable" or Zero,
    }
}

/// Result of the audit: numbers of checked objects, inconsistencies, and routes of nodes that
/// overlap with networks.
#[derive(Clone, Debug, Eq, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct AuditView {
    pub networks: usize,
    pub subnets: usize,
    pub addresses: usize,
    pub vnis: usize,
    pub ports: usize,
    pub findings: Vec<String>,
    pub warnings: Vec<String>,
}

/// Description of an address.
#[derive(Clone, Debug, Eq, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct ExplanationView {
    pub address: IpAddr,
    /// Name of the network.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub network: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub subnet: String,
    pub state: AddressStateView,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub holder: String,
    /// Creation time of the holder.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<Timestamp>,
    /// When the quarantine expires. It ends sooner if all nodes acknowledge the release.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until: Option<Timestamp>,
    /// A human-readable summary.
    pub text: String,
}

/// State of an address.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum AddressStateView {
    /// Not in any network.
    Outside,
    /// The network, broadcast or anycast address of a subnet.
    Unassignable,
    Free,
    Quarantined,
    Leased,
}

impl NetworkStatusView {
    /// Computes a network's address usage at `now`.
    pub fn new(state: &State, network: NetworkId, now: Timestamp) -> Self {
        let usage = state.network_usage_at(network, now);
        let subnets = usage.iter().map(|subnet| {
            let view = SubnetStatusView {
                ips_in_use: saturating(subnet.unavailable()),
                dynamic_ips_available: saturating(subnet.available),
                ..SubnetStatusView::default()
            };
            (subnet.subnet.to_string(), view)
        });
        Self {
            ipam: IpamStatusView {
                subnets: subnets.collect(),
                ..IpamStatusView::default()
            },
            ..Self::default()
        }
    }
}

/// Clamps to `u64`, as Docker does, because large IPv6 subnets overflow it.
fn saturating(number: u128) -> u64 {
    u64::try_from(number).unwrap_or(u64::MAX)
}

impl AuditView {
    /// Audits the allocations in `state`.
    pub fn new(state: &State) -> Self {
        let networks = state.networks().values();
        let published = state
            .services()
            .values()
            .flat_map(|service| &service.endpoint.ports);

        Self {
            networks: networks.len(),
            subnets: networks.clone().map(|network| network.subnets.len()).sum(),
            addresses: state.ipam().lease_count(),
            vnis: networks.map(|network| network.vnis.len()).sum(),
            ports: published.filter(|port| port.published_port != 0).count(),
            findings: state.audit(),
            warnings: state.route_conflicts(),
        }
    }
}

impl ExplanationView {
    /// Looks up how `address` is being used.
    pub fn new(state: &State, address: IpAddr) -> Self {
        let explanation = state.ipam().explain(address);
        let mut view = Self::without_text(state, address, &explanation.state);
        let out_of_range = matches!(explanation.state, AddressState::Free { dynamic: false, .. });
        view.text = view.sentence(out_of_range);

        if let Some((node, route)) = &explanation.excluded {
            let node = node_name(state, node);
            view.text.push_str(&format!(
                "; {node} has a route to {route}, which new networks do not use"
            ));
        }
        view
    }

    fn without_text(state: &State, address: IpAddr, address_state: &AddressState) -> Self {
        match address_state {
            AddressState::Leased {
                network,
                subnet,
                owner,
                ..
            } => {
                let (holder, since) = holder(state, owner);
                let view =
                    Self::in_subnet(state, address, AddressStateView::Leased, network, subnet);
                Self {
                    holder,
                    since,
                    ..view
                }
            }
            AddressState::Quarantined {
                network,
                subnet,
                free_at_ms,
                ..
            } => {
                let view = Self::in_subnet(
                    state,
                    address,
                    AddressStateView::Quarantined,
                    network,
                    subnet,
                );
                Self {
                    until: Some(state.date_of(timestamp(*free_at_ms))),
                    ..view
                }
            }
            AddressState::Free {
                network, subnet, ..
            } => Self::in_subnet(state, address, AddressStateView::Free, network, subnet),
            AddressState::Unassignable { network, subnet } => Self::in_subnet(
                state,
                address,
                AddressStateView::Unassignable,
                network,
                subnet,
            ),
            AddressState::SubnetQuarantined { subnet, free_at_ms } => Self {
                subnet: subnet.to_string(),
                until: Some(state.date_of(timestamp(*free_at_ms))),
                ..Self::empty(address, AddressStateView::Quarantined)
            },
            AddressState::Outside | _ => Self::empty(address, AddressStateView::Outside),
        }
    }

    fn empty(address: IpAddr, state: AddressStateView) -> Self {
        Self {
            address,
            network: String::new(),
            subnet: String::new(),
            state,
            holder: String::new(),
            since: None,
            until: None,
            text: String::new(),
        }
    }

    fn in_subnet(
        state: &State,
        address: IpAddr,
        address_state: AddressStateView,
        key: &NetworkKey,
        subnet: &IpNet,
    ) -> Self {
        let network = key
            .as_str()
            .parse()
            .ok()
            .and_then(|id: NetworkId| state.network(id));
        let name = network.map_or(key.as_str(), |network| network.spec.name.as_str());

        Self {
            network: name.to_owned(),
            subnet: subnet.to_string(),
            ..Self::empty(address, address_state)
        }
    }

    /// Builds the summary. `out_of_range` marks a free address outside the dynamic allocation range.
    fn sentence(&self, out_of_range: bool) -> String {
        let Self {
            address,
            network,
            subnet,
            holder,
            ..
        } = self;
        let place = match network.as_str() {
            "" => format!("{address} is in {subnet}, whose network was removed"),
            name => format!("{address} is in {subnet} of network {name}"),
        };

        match self.state {
            AddressStateView::Leased => {
                let since = self
                    .since
                    .map(|since| format!(" since {since}"))
                    .unwrap_or_default();
                format!("{place}: held by {holder}{since}")
            }
            AddressStateView::Quarantined => {
                let until = self
                    .until
                    .map(|until| until.to_string())
                    .unwrap_or_default();
                format!(
                    "{place}: in quarantine until {until}, or until all nodes have acknowledged its release"
                )
            }
            AddressStateView::Free if out_of_range => {
                format!("{place}: free, but outside the range for dynamic allocation")
            }
            AddressStateView::Free => format!("{place}: free"),
            AddressStateView::Unassignable => {
                format!("{place}: reserved, because it is the subnet's first or last address")
            }
            AddressStateView::Outside => format!("{address} is not in any swarm network"),
        }
    }
}

fn timestamp(since_1970_ms: u64) -> Timestamp {
    let nanos = i64::try_from(since_1970_ms)
        .unwrap_or(i64::MAX)
        .saturating_mul(1_000_000);
    Timestamp::from_nanos(nanos)
}

/// Returns the name of an address's owner, and the time when that object was created.
fn holder(state: &State, owner: &Owner) -> (String, Option<Timestamp>) {
    match owner {
        Owner::Task(id) => task_holder(state, id).unwrap_or_else(|| (owner.to_string(), None)),
        Owner::Vip(id) => {
            let service = id.to_string().parse().ok().and_then(|id| state.service(id));
            let Some(service) = service else {
                return (owner.to_string(), None);
            };
            (
                format!("service {}", service.spec.name),
                Some(service.meta.created_date()),
            )
        }
        Owner::Node(id) => (node_name(state, id), None),
        Owner::Gateway | Owner::Static(_) | Owner::Aux(_) => (owner.to_string(), None),
    }
}

/// Resolves an `Owner::Task`, which may be a task, a reservation or an attachment.
fn task_holder(state: &State, id: &OwnerKey) -> Option<(String, Option<Timestamp>)> {
    let id = id.to_string().parse().ok()?;
    if let Some(task) = state.task(id) {
        let name = task_name(state, &task.name, task.node_id);
        return Some((name, Some(task.meta.created_date())));
    }

    if let Some(reserved) = state.reservations().get(&id) {
        let node = &state.node(reserved.node_id)?.description.hostname;
        let name = match reserved.name.as_str() {
            "" => format!("spare address on {node}"),
            name => format!("stopped attachment {name} on {node}"),
        };
        return Some((name, Some(reserved.meta.created_date())));
    }

    let attachment = state.attachments().get(&id)?;
    let node = state.node(attachment.node_id)?;
    let name = format!(
        "attachment {} on {}",
        attachment.name, node.description.hostname
    );
    Some((name, Some(attachment.meta.created_date())))
}

fn task_name(state: &State, name: &str, node: Option<NodeId>) -> String {
    match node.and_then(|node| state.node(node)) {
        Some(node) => format!("task {name} on {}", node.description.hostname),
        None => format!("task {name}"),
    }
}

fn node_name(state: &State, id: &OwnerKey) -> String {
    let node = id.to_string().parse().ok().and_then(|id| state.node(id));
    node.map_or_else(
        || id.to_string(),
        |node| format!("node {}", node.description.hostname),
    )
}
