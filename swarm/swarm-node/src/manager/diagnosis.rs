//! Gathers node reports and swarm-wide findings, and delivers trace probes to nodes.

#[cfg(feature = "unstable")]
use std::collections::BTreeMap;
use std::collections::BTreeSet;

use swarm_diagnosis::{
    ClusterReport, NodeAnswer,
    findings::{Finding, sanitize, swarm},
    trace::{
        Trace, TraceRequest,
        probe::{Probe, ProbeResult},
        tracer::{Swarm, Tracer},
    },
};
#[cfg(feature = "unstable")]
use swarm_diagnosis::{ConnectionMap, policies::PolicyStatus};
use swarm_state::{NodeId, RequestError, State};

use super::raft_member::ManagerCore;
use crate::{
    clock, gossip,
    rpc::questions::{Answer, Question},
    security::tls_info,
};

impl ManagerCore {
    pub(crate) async fn diagnose(&self) -> Result<ClusterReport, RequestError> {
        self.collect_reports(Question::Report).await
    }

    pub(crate) async fn collect_reports(
        &self,
        question: Question,
    ) -> Result<ClusterReport, RequestError> {
        let mut nodes: Vec<NodeAnswer> = self.read(|state| {
            let nodes = state.nodes().values().map(|node| NodeAnswer {
                id: node.id,
                name: node.display_name().to_owned(),
                report: None,
            });
            nodes.collect()
        });
        nodes.sort_by(|a, b| a.name.cmp(&b.name));

        let ids = nodes.iter().map(|node| node.id).collect();
        let mut answers = self.ask_nodes(ids, question).await?;
        for node in &mut nodes {
            if let Some(Answer::Report(report)) = answers.remove(&node.id) {
                node.report = Some(report);
            }
        }

        let silent: Vec<NodeId> = nodes
            .iter()
            .filter(|node| node.report.is_none())
            .map(|node| node.id)
            .collect();
        let mut swarm_findings = self.swarm_findings();
        swarm_findings.extend(self.read(|state| swarm::silent_nodes(state, &silent)));

        Ok(ClusterReport {
            nodes,
            swarm_findings,
        })
    }

    #[cfg(feature = "unstable")]
    pub(crate) async fn map(&self) -> Result<ConnectionMap, RequestError> {
        let nodes = self.read(|state| state.nodes().keys().copied().collect());

        let mut lists = BTreeMap::new();
        for (node, answer) in self.ask_nodes(nodes, Question::Connections).await? {
            if let Answer::Connections(list) = answer {
                lists.insert(node, list);
            }
        }
        Ok(self.read(|state| ConnectionMap::new(state, clock::now(), &lists)))
    }

    #[cfg(feature = "unstable")]
    pub(crate) async fn policies(&self) -> Result<PolicyStatus, RequestError> {
        let nodes = self.read(|state| state.nodes().keys().copied().collect());

        let mut applied = BTreeMap::new();
        for (node, answer) in self.ask_nodes(nodes, Question::Policies).await? {
            if let Answer::Policies(policies) = answer {
                applied.insert(node, policies);
            }
        }
        Ok(self.read(|state| PolicyStatus::new(state, &applied)))
    }

    pub(crate) async fn trace(&self, request: &TraceRequest) -> Result<Trace, RequestError> {
        Tracer(self).trace(request).await
    }

    /// Also names the nodes other than `own` that have findings. Without a leader the state may be stale, so
    /// nothing is reported.
    pub(crate) fn cluster_findings(&self, own: NodeId) -> Vec<Finding> {
        if self.leader().is_none() {
            return Vec::new();
        }

        let mut findings = self.swarm_findings();
        findings.extend(self.read(|state| swarm::nodes_with_findings(state, own)));
        findings
    }

    /// Returns the problems that can be derived from the cluster state.
    pub(crate) fn swarm_findings(&self) -> Vec<Finding> {
        let members = self.gossip.get().map(gossip::members).unwrap_or_default();
        let running: BTreeSet<NodeId> = members
            .iter()
            .filter(|member| member.is_up && !member.is_suspected)
            .map(|member| member.node)
            .collect();

        // Findings quote task errors, which come from workers and cannot be trusted.
        let mut findings =
            self.read(|state| swarm::examine(state, clock::now(), &running, public_key));
        for finding in &mut findings {
            sanitize(finding);
        }
        findings
    }
}

fn public_key(certificate: &str) -> String {
    tls_info("", certificate).cert_issuer_public_key
}

impl Swarm for ManagerCore {
    fn read<R>(&self, read: impl FnOnce(&State) -> R) -> R {
        Self::read(self, read)
    }

    async fn probe(&self, node: NodeId, probe: Probe) -> Result<Option<ProbeResult>, RequestError> {
        let mut answers = self
            .ask_nodes(vec![node], Question::Trace(Box::new(probe)))
            .await?;
        let Some(Answer::Trace(result)) = answers.remove(&node) else {
            return Ok(None);
        };
        Ok(Some(result))
    }
}
