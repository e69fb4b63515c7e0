//! Answers the managers' diagnostic questions.

use std::sync::Arc;

use swarm_diagnosis::{
    Diagnostics,
    policies::AppliedPolicies,
    trace::runner::{self, watch::Watches},
};
use swarm_io::blocking;

use crate::{
    rpc::questions::{Answer, Question},
    worker::{cluster::ClusterWatch, name_files::name_files, network::NodeNetwork},
};

pub(super) async fn answer(
    diagnostics: Arc<Diagnostics>,
    watches: Arc<Watches>,
    cluster: ClusterWatch,
    network: Arc<NodeNetwork>,
    question: Question,
) -> Answer {
    match question {
        Question::Report | Question::LatestReport => {
            if matches!(question, Question::Report) {
                diagnostics.refresh().await;
            }
            Answer::Report(blocking(move || diagnostics.report()).await)
        }
        Question::Connections => {
            Answer::Connections(blocking(move || network.data_plane.connections()).await)
        }
        Question::Policies => Answer::Policies(AppliedPolicies::read(&network.data_plane).await),
        Question::Trace(probe) => {
            let files = move |id| name_files(&cluster, &network, id);
            Answer::Trace(runner::run(&diagnostics, watches, files, *probe).await)
        }
    }
}
