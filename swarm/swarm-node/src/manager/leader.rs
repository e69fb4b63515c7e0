//! Connects the decisions of [`Leader`](swarm_state::leader::Leader) with the log and the gossip.

use std::{sync::Arc, time::Duration};

use overlay_raft::Role;
use swarm_state::{
    Operation, RequestError, TaskId,
    leader::{Input, Output},
};
use tokio::time::{sleep, sleep_until};

use super::{
    control,
    raft_member::{Manager, propose_error},
};
use crate::{clock, worker::members};

/// A command of the leader that was not applied.
struct FailedCommand {
    /// The name of its operation.
    command: String,
    rejection: RequestError,
}

/// Pause before this manager tries again to lead.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Runs until the manager stops; acts while it leads.
pub(super) async fn run(manager: Arc<Manager>) {
    let mut status = manager.raft.status();
    loop {
        let is_leader = status
            .wait_for(|status| status.role == Role::Leader)
            .await
            .is_ok();
        // The first decision requires everything that earlier leaders have committed.
        if is_leader && manager.raft.read_barrier().await.is_ok() {
            tracing::info!(node = %manager.node, "this manager leads the swarm");
            if let Err(FailedCommand { command, rejection }) = lead(&manager).await {
                tracing::warn!(%command, error = %rejection.message, "a command of the leader failed");
            }
        }
        if manager.has_lost_log() {
            tracing::error!(node = %manager.node, "the Raft log of this manager is an old copy or damaged; this node joins the other managers again");
            return;
        }
        if let Some(failure) = manager.failure() {
            tracing::error!(node = %manager.node, "{failure}");
            return;
        }
        if !is_leader {
            return; // the manager has stopped
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Logs each change of the leader, until the manager stops.
pub(super) async fn log_changes(manager: Arc<Manager>) {
    let mut status = manager.raft.status();
    let mut last = None;
    loop {
        let (leader, term) = {
            let status = status.borrow_and_update();
            (status.leader, status.term)
        };
        if leader != last {
            let node = manager.leader().map(|leader| leader.node.to_string());
            match &node {
                Some(node) => tracing::info!(leader = %node, term, "the swarm has a leader"),
                None => tracing::warn!(term, "the swarm has no leader"),
            }
            last = leader;
        }
        if status.changed().await.is_err() {
            return;
        }
    }
}

/// Returns `Ok` when this manager does not lead any more.
async fn lead(manager: &Arc<Manager>) -> Result<(), FailedCommand> {
    let mut status = manager.raft.status();
    let term = status.borrow().term;
    manager.decide(|leader| leader.lead(clock::instant(), term));
    while status.borrow_and_update().role == Role::Leader {
        let (now, date) = (clock::instant(), clock::now());
        let output = manager.read(|state| {
            manager.decide(|leader| leader.poll_output(now, date, state, &mut new_task_id))
        });
        match output {
            Some(output) => execute(manager, output).await?,
            None => {
                let next = manager
                    .decide(|leader| leader.poll_timeout())
                    .unwrap_or(now + RETRY_INTERVAL);
                tokio::select! {
                    changed = status.changed() => if changed.is_err() { return Ok(()) },
                    () = sleep_until(next.into()) => {}
                }
            }
        }
    }
    Ok(())
}

fn new_task_id() -> TaskId {
    TaskId::from_random(clock::random())
}

async fn execute(manager: &Arc<Manager>, output: Output) -> Result<(), FailedCommand> {
    let answer = match output {
        Output::Propose(operation) => {
            if let Operation::SetNodeStatus { nodes } = &operation {
                for node in nodes {
                    tracing::warn!(node = %node.id, error = %node.message, "node is down");
                }
            }
            // Not through another leader: that one decides for itself.
            let command = operation.at(clock::now()).with_random(clock::random);
            let applied = manager.propose_as_leader(&command).await;
            let reply = applied
                .map_err(|error| propose_error(&error))
                .and_then(|(_, reply)| reply);
            let reply = reply.map_err(|rejection| FailedCommand {
                command: name_of(&command.operation),
                rejection,
            })?;
            Input::Applied(reply.value)
        }
        Output::ListAbsentMembers => {
            let members = manager.gossip.get().map(members).unwrap_or_default();
            Input::AbsentMembers(members.into_iter().collect())
        }
        Output::RemoveManager(node) => {
            let _ = control::remove_member(manager, node).await; // without a majority, it is repeated
            Input::RemovalFinished
        }
        Output::ReportLostConnection(node) => {
            if let (Some(agent), Ok(name)) = (manager.gossip.get(), node.as_str().parse()) {
                agent.report_lost_connection(&name);
            }
            return Ok(());
        }
    };
    manager.decide(|leader| leader.handle_input(clock::instant(), answer));
    Ok(())
}

/// The name of an operation, without its fields: they can contain keys.
fn name_of(operation: &Operation) -> String {
    let json = serde_json::to_value(operation).unwrap_or_default();
    let name = json
        .as_object()
        .and_then(|tagged| tagged.keys().next())
        .map(String::as_str);
    name.or(json.as_str()).unwrap_or_default().to_owned()
}
