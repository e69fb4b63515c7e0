//! Finds the workloads or the host from which a trace sends its probes.

use std::{collections::BTreeSet, fmt, net::IpAddr};

use swarm_state::{NetworkId, RequestError, RequestErrorKind, State, TaskId, object::Network};

use super::{
    Remedy, Step, StepKind,
    destination::Destination,
    spelling::nearest,
    text::{list, printable},
    workload::{Host, Workload, WorkloadKind, find_node},
};
use crate::wording::{Command, wording};

/// One place from which probes are sent.
#[derive(Clone, Debug)]
pub(crate) struct Source {
    /// The source as the operator typed it.
    pub(crate) term: String,
    pub(crate) host: Host,
    /// `None` if the host itself connects.
    pub(crate) workload: Option<Workload>,
    /// The outside client in whose place the host connects.
    pub(crate) client: Option<IpAddr>,
}

impl Source {
    /// Returns at least one source. A service has one on each of its nodes, up to a limit, because a tunnel
    /// may fail for only one of them.
    pub(crate) fn find(
        state: &State,
        term: &str,
        destination: &Destination,
    ) -> Result<Vec<Self>, RequestError> {
        let addr = term.parse::<IpAddr>().ok();
        let mut workloads = Workload::find(state, term);
        if let Some(addr) = addr {
            workloads.extend(
                Workload::all(state)
                    .find(|workload| workload.addresses().any(|address| address == addr)),
            );
        }

        // Keep one workload per node. The others would only test the same tunnels again.
        let mut nodes = BTreeSet::new();
        workloads.retain(|workload| nodes.insert(workload.host.id));
        workloads.truncate(MAX_SOURCES);

        if !workloads.is_empty() {
            let sources = workloads.into_iter().map(|workload| Self {
                workload: Some(workload.clone()),
                ..Self::on_host(term, workload.host)
            });
            return Ok(sources.collect());
        }

        if let Some(node) = find_node(state, term) {
            return Ok(vec![Self::on_host(term, node.into())]);
        }

        // An address that belongs to no workload or node must be a client outside the swarm. We cannot run probes
        // there, so a node sends them instead.
        if addr.is_some()
            && let Some(host) = stand_in(state, destination)
        {
            return Ok(vec![Self {
                client: addr,
                ..Self::on_host(term, host)
            }]);
        }

        Err(not_found(state, term))
    }

    fn on_host(term: &str, host: Host) -> Self {
        Self {
            term: term.to_owned(),
            host,
            workload: None,
            client: None,
        }
    }

    /// The workload in whose namespace the probes run; `None` means the host's.
    pub(crate) fn namespace(&self) -> Option<TaskId> {
        let workload = self.workload.as_ref()?;
        (workload.kind != WorkloadKind::HostTask).then_some(workload.id)
    }

    /// The name to use in messages.
    pub(super) fn name(&self) -> &str {
        self.workload
            .as_ref()
            .map_or(&self.term, |workload| &workload.name)
    }

    /// The overlay networks to which the source is connected, not counting the ingress network.
    pub(super) fn networks<'a>(&self, state: &'a State) -> Vec<&'a Network> {
        let Some(workload) = &self.workload else {
            return Vec::new();
        };
        let mut ids: Vec<NetworkId> = workload
            .networks
            .iter()
            .map(|interface| interface.network_id)
            .collect();

        // A container has an attachment for each of its networks.
        if let Some(own) = state.attachments().get(&workload.id) {
            let siblings = state.attachments().values().filter(|other| {
                other.id != own.id && other.owner == own.owner && other.node_id == own.node_id
            });
            ids.extend(siblings.map(|sibling| sibling.interface.network_id));
        }

        ids.into_iter()
            .filter_map(|id| state.network(id))
            .filter(|network| !network.is_ingress())
            .collect()
    }

    pub(super) fn is_in(&self, state: &State, network: NetworkId) -> bool {
        self.networks(state).iter().any(|own| own.id == network)
    }

    /// Whether all of the source's networks are internal, so that it cannot reach anything outside the swarm.
    pub(super) fn is_internal(&self, state: &State) -> bool {
        let networks = self.networks(state);
        !networks.is_empty() && networks.iter().all(|network| network.spec.internal)
    }

    /// For example `web.1 is in network front`.
    pub(super) fn describe_networks(&self, state: &State) -> String {
        let networks = self.networks(state);
        let names = networks.iter().map(|network| {
            let note = if network.spec.internal {
                " (internal)"
            } else {
                ""
            };
            format!("{}{note}", network.spec.name)
        });

        match networks.len() {
            0 => format!("{} is in no overlay network", self.name()),
            1 => format!("{} is in network {}", self.name(), list(names)),
            _ => format!("{} is in networks {}", self.name(), list(names)),
        }
    }

    /// Builds the first step of this source's trace. `all` lists every source of the request.
    pub(crate) fn step(&self, state: &State, all: &[Self]) -> Step {
        let host = &self.host.name;
        if let Some(client) = self.client {
            let configured = format!("{client} is a client outside the swarm");
            let observed = format!(
                "{host} connects in its place. This does not test the client's routes, a firewall \
                 in front of the nodes, or rules for its address in forward chains"
            );
            return Step::new(StepKind::Source, &configured)
                .seen(&observed)
                .skipped();
        }

        let observed = match all {
            [_] => format!("probes are sent from {self}"),
            _ => format!("probes are sent from {}; this is {self}", list(all)),
        };
        Step::new(StepKind::Source, &self.describe_networks(state))
            .seen(&observed)
            .on(host)
    }

    /// Advises connecting from here to another destination.
    pub(super) fn redirect(&self, advice: impl fmt::Display, destination: &Destination) -> Remedy {
        let destination = &destination.to_string();
        match wording().command(Command::Trace {
            source: &self.term,
            destination,
        }) {
            Some(command) => Remedy::command(advice.to_string(), command),
            None => Remedy::advice(format!("{advice} (try {destination})")),
        }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.workload, self.client) {
            (Some(workload), _) => write!(f, "{workload}"),
            (None, Some(client)) => write!(f, "{} in place of {client}", self.host.name),
            (None, None) => f.write_str(&self.host.name),
        }
    }
}

/// Picks the node that connects on behalf of an outside client. We avoid the destination node if possible, because a
/// host's connections to itself bypass its firewall rules for incoming traffic.
fn stand_in(state: &State, destination: &Destination) -> Option<Host> {
    let entry = find_node(state, &destination.host).map(|node| node.id);

    // If an access policy restricts the port, prefer the destination node after all. From any other node, the policy
    // would be applied to that node's address rather than the client's.
    let has_policy = state.services().values().any(|service| {
        destination
            .find_published(&service.endpoint.ports)
            .is_some()
            && state.access_of(service).restricts_published_ports()
    });

    let running = state.nodes().values().filter(|node| node.may_be_running());
    let best =
        running.min_by_key(|node| ((Some(node.id) == entry) != has_policy, node.display_name()))?;
    Some(best.into())
}

fn not_found(state: &State, term: &str) -> RequestError {
    let services = state
        .services()
        .values()
        .map(|service| service.spec.name.as_str());
    let text = match nearest(term, services) {
        Some(service) if service == term => wording().source_not_running(term),
        Some(service) => format!("source {term:?} not found; did you mean service {service}?"),
        None => format!(
            "source {term:?} not found; specify a service, a running task, an attachment, a node, or \
             the address of a client"
        ),
    };
    RequestError::new(RequestErrorKind::NotFound, printable(&text))
}

const MAX_SOURCES: usize = 8;
