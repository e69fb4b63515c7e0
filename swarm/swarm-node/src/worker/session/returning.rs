//! Tells the managers of a new epoch what this node brings along.
//!
//! Their assignment would unplug every workload that they do not know. So the node opens no session, and
//! stays on its old assignment, until they have taken in all of them.

use std::time::Duration;

use swarm_diagnosis::{findings::leader_contact::SessionFailure, wording::wording};
use swarm_state::{Assignment, Survivor, object::TaskState};

use crate::{
    rpc::{
        Connection,
        session::{ReturnRefusal, ReturnStep},
    },
    worker::{attachments::Attachments, reports::ReportSenders},
};

pub(super) fn survivors(
    assignment: &Assignment,
    attachments: &Attachments,
    reports: &ReportSenders,
) -> Vec<Survivor> {
    let mut survivors = Vec::new();
    for request in attachments.running() {
        survivors.extend(assignment.surviving_attachment(request));
    }

    let reported = reports.tasks.borrow();
    for task in assignment.tasks.iter().map(|assigned| &assigned.task) {
        let state = reported.get(&task.id).unwrap_or(&task.status).state;
        if (TaskState::Starting..=TaskState::Running).contains(&state) {
            survivors.extend(assignment.surviving_task(task.id));
        }
    }
    survivors
}

pub(super) async fn announce(
    mut connection: Connection,
    survivors: Vec<Survivor>,
    revision: u64,
) -> Result<(), SessionFailure> {
    // Carry on after a refusal, so that the addresses of the other workloads are not given away meanwhile.
    let mut result = Ok(());
    for survivor in survivors {
        let name = survivor.name().to_owned();
        if let Some(reason) = take(&mut connection, ReturnStep::Salvage(Box::new(survivor))).await?
        {
            result = Err(SessionFailure::Stranded(format!(
                "cannot take in {name}: {reason}"
            )));
        }
    }
    result?;

    take(&mut connection, ReturnStep::Finish { revision })
        .await
        .map(drop)
}

/// Returns the reason if a workload is refused.
async fn take(
    connection: &mut Connection,
    step: ReturnStep,
) -> Result<Option<String>, SessionFailure> {
    let reply = async {
        connection.send(&step).await?;
        connection.recv(REPLY_TIMEOUT).await
    };
    match reply.await {
        Ok(Ok(())) => Ok(None),
        Ok(Err(ReturnRefusal::Workload(error))) => Ok(Some(wording().message(&error))),
        Ok(Err(ReturnRefusal::UnknownNode)) => Err(SessionFailure::UnknownNode),
        Err(error) => Err(SessionFailure::from(&error)),
    }
}

const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
