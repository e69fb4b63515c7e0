//! Answers the questions of the managers.

use std::sync::Arc;

use tokio::sync::mpsc;

use super::shared::Worker;
use crate::{
    diagnosis::NodeReport,
    rpc::{
        questions::{Answer, Question},
        session::WorkerMessage,
    },
};

/// `messages` are sent to the leader.
pub(super) async fn answer(
    worker: Arc<Worker>,
    messages: mpsc::Sender<WorkerMessage>,
    request: u64,
    question: Question,
) {
    let answer = match question {
        Question::Report => Answer::Report(worker.report()),
    };
    let _ = messages
        .send(WorkerMessage::Answer { request, answer })
        .await;
}

impl Worker {
    pub(crate) fn report(&self) -> NodeReport {
        NodeReport {
            findings: self.findings.borrow().clone(),
            links: Vec::new(),
        }
    }
}
