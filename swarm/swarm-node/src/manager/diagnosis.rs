//! Collects the reports of all nodes.

use swarm_state::RequestError;

use super::raft_member::Manager;
use crate::{
    diagnosis::{Diagnosis, NodeDiagnosis},
    rpc::questions::{Answer, Question},
};

impl Manager {
    pub(crate) async fn diagnose(&self) -> Result<Diagnosis, RequestError> {
        let mut nodes: Vec<NodeDiagnosis> = self.read(|state| {
            let nodes = state.nodes().values().map(|node| NodeDiagnosis {
                id: node.id,
                name: node.display_name().to_owned(),
                report: None,
            });
            nodes.collect()
        });
        nodes.sort_by(|a, b| a.name.cmp(&b.name));

        let ids = nodes.iter().map(|node| node.id).collect();
        let mut answers = self.ask_nodes(ids, Question::Report).await?;
        for node in &mut nodes {
            if let Some(Answer::Report(report)) = answers.remove(&node.id) {
                node.report = Some(report);
            }
        }

        Ok(Diagnosis {
            nodes,
            swarm_findings: Vec::new(),
        })
    }
}
