//! Connects findings with the nodes, services and networks that they are about.
//!
//! The page has no rules of its own for what is a problem. An object has the severity of its findings, which
//! are the ones that `doctor` prints.

use serde::Serialize;
use swarm_node::unstable::diagnosis::findings::swarm::absence_severity;
use swarm_node::{Cause, Finding, Node};
use swarm_state::{State, TaskId};

#[derive(Debug, Serialize)]
pub(super) struct FindingView {
    /// The name of the reporting node, or `None` for a finding of the managers.
    pub(super) node: Option<String>,
    /// The IDs of the objects that it is about. Names would not do, because a node that rejoins keeps its name.
    pub(super) about: Vec<String>,
    #[serde(flatten)]
    pub(super) finding: Finding,
}

/// Returns the findings that follow from the cluster state. They need no request to another node.
pub(super) fn of_cluster(node: &Node) -> Vec<FindingView> {
    let mut findings = node.cluster_findings();

    // This one only points to the findings of other nodes, which the page lists anyway.
    findings.retain(|finding| finding.cause != Cause::OtherNodes);

    findings
        .into_iter()
        .map(|finding| FindingView::new(node, finding))
        .collect()
}

impl FindingView {
    /// Looks up the subjects in the state of `local`. A worker has no state, and finds none.
    pub(super) fn new(local: &Node, finding: Finding) -> Self {
        let about = local.raw().read(|state| subjects(state, &finding));
        Self {
            node: None,
            about: about.unwrap_or_default(),
            finding,
        }
    }
}

fn subjects(state: &State, finding: &Finding) -> Vec<String> {
    let Finding { cause, object, .. } = finding;
    let nodes = state.nodes().values();

    if ABOUT_SERVICES.contains(cause) {
        let service = state.find_service(object);
        Vec::from_iter(service.map(|service| service.id.to_string()))
    } else if *cause == Cause::BypassedPolicy {
        Vec::from_iter(object.parse().ok().and_then(|id| service_of(state, id)))
    } else if *cause == Cause::FullNetwork {
        let network = state.find_network(object);
        Vec::from_iter(network.map(|network| network.id.to_string()))
    } else if *cause == Cause::NodeDown {
        // The finding names only the first few nodes.
        nodes
            .filter(|node| absence_severity(node) == Some(finding.severity))
            .map(|node| node.id.to_string())
            .collect()
    } else if *cause == Cause::CannotReturn {
        nodes
            .filter(|node| node.status.hold.is_some())
            .map(|node| node.id.to_string())
            .collect()
    } else {
        Vec::new()
    }
}

fn service_of(state: &State, workload: TaskId) -> Option<String> {
    let service = match state.tasks().get(&workload) {
        Some(task) => task.service_id,
        None => state.attachments().get(&workload)?.service_id?,
    };
    Some(service.to_string())
}

/// The causes whose `object` is the name of a service.
const ABOUT_SERVICES: &[Cause] = &[
    Cause::ClosedTargetPort,
    Cause::EmptyVolume,
    Cause::LoopbackOnly,
    Cause::MissingReplicas,
    Cause::PausedUpdate,
    Cause::UnknownClient,
];
