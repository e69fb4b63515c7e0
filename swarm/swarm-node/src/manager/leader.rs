//! Drives the [`Leader`](swarm_state::leader::Leader) state machine, connecting it to Raft and gossip.

use std::{sync::Arc, time::Duration};

use overlay_raft::{Role, Status};
use swarm_diagnosis::wording::wording;
use swarm_io::{Subscriber, is_new_failure};
use swarm_state::{
    NodeId, Operation, Reply, RequestError, RequestErrorKind, TaskId,
    leader::{Input, Output},
};
use tokio::time::{sleep, sleep_until};

use super::{
    control,
    raft_member::{ManagerCore, propose_error},
    state_machine::MemberContext,
};
use crate::{clock, kind::kind_of};

/// A command that the leader proposed but could not apply.
struct FailedCommand {
    /// The name of its operation.
    command: String,
    error: RequestError,
}

impl FailedCommand {
    fn log(&self, leader: NodeId) {
        let Self { command, error } = self;
        if !is_new_failure((leader, command), error) {
            return;
        }

        // Any leader change can interrupt a command, and persistent causes are reported as findings.
        if matches!(
            error.kind,
            RequestErrorKind::Unavailable | RequestErrorKind::OutcomeUnknown
        ) {
            tracing::info!(%command, error = %wording().message(error), "a leader command was interrupted");
        } else {
            tracing::warn!(%command, error = %wording().message(error), "a leader command failed");
        }
    }
}

/// Delay before the leader loop restarts after a failure.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Runs the leader loop whenever this manager is the leader, until the manager stops.
pub(super) async fn run(manager: Arc<ManagerCore>) {
    let mut status = manager.watch_raft();
    let mut logged_term = None;
    loop {
        let is_leader = status
            .try_wait_until(|status| status.role == Role::Leader)
            .await
            .is_ok();

        // Apply everything that previous leaders committed first, or we would plan from stale state.
        if is_leader && manager.raft.read_barrier().await.is_ok() {
            let term = status.get().term;
            if logged_term.replace(term) != Some(term) {
                tracing::info!(node = %manager.node, "this manager is now the leader");
            }
            if let Err(failure) = lead(&manager).await {
                failure.log(manager.node);
            }
        }

        if manager.has_lost_log() {
            tracing::error!(
                node = %manager.node,
                "the Raft log of this manager is an old copy or damaged; \
                 this node joins the other managers again"
            );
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

/// Logs every leader change until the manager stops.
pub(super) async fn log_changes(manager: Arc<ManagerCore>) {
    let mut status = manager.watch_raft();
    let mut last = None;
    loop {
        let Status { leader, term, .. } = status.latest();
        if leader != last {
            match manager.leader() {
                Some(context) => {
                    tracing::info!(leader = %context.node, term, "the swarm has a leader")
                }
                // If this lasts, it becomes a finding.
                None => tracing::info!(term, "the swarm has no leader"),
            }
            last = leader;
        }

        if status.try_changed().await.is_err() {
            return;
        }
    }
}

/// Executes the state machine's outputs. Returns `Ok` once this manager is no longer the leader.
async fn lead(manager: &Arc<ManagerCore>) -> Result<(), FailedCommand> {
    let mut status = manager.watch_raft();
    let term = status.get().term;
    manager.decide(|leader| leader.lead(clock::instant(), term));

    while status.latest().role == Role::Leader {
        let now = clock::instant();
        let date = clock::now();
        let output = manager.read(|state| {
            manager.decide(|leader| leader.poll_output(now, date, state, &mut new_task_id))
        });
        if let Some(output) = output {
            execute(manager, output).await?;
            continue;
        }

        // Sleep until the Raft status changes or the next timeout expires.
        let deadline = manager
            .decide(|leader| leader.poll_timeout())
            .unwrap_or(now + RETRY_INTERVAL);
        tokio::select! {
            changed = status.try_changed() => if changed.is_err() {
                return Ok(());
            },
            () = sleep_until(deadline.into()) => {}
        }
    }
    Ok(())
}

fn new_task_id() -> TaskId {
    TaskId::from_random(clock::random())
}

async fn execute(manager: &Arc<ManagerCore>, output: Output) -> Result<(), FailedCommand> {
    let answer = match output {
        Output::Propose(operation) => Input::Applied(propose(manager, operation).await?.value),
        Output::ListAbsentMembers => {
            report_raft_contacts(manager);
            let members = manager.members().into_iter().map(|member| member.node);
            let input = Input::RaftMembers(members.collect());
            manager.decide(|leader| leader.handle_input(clock::instant(), input));

            let absent = manager.absent.get().map(Subscriber::get);
            Input::AbsentMembers(absent.unwrap_or_default())
        }
        Output::RemoveManager(node) => {
            // This fails without a quorum. The error can be ignored, because the state machine will ask again.
            let _ = control::remove_member(manager, node).await;
            Input::RemovalFinished
        }
        Output::ReportLostConnection(node) => {
            if let Some(gossip) = manager.gossip.get()
                && let Ok(name) = node.as_str().parse()
            {
                gossip.report_lost_connection(&name);
            }
            return Ok(());
        }
    };

    manager.decide(|leader| leader.handle_input(clock::instant(), answer));
    Ok(())
}

fn report_raft_contacts(manager: &ManagerCore) {
    let status = manager.status();
    for (id, context) in &status.members {
        if status.reachable.get(id) == Some(&true)
            && let Some(member) = MemberContext::from_bytes(context)
        {
            let input = Input::RaftContact(member.node);
            manager.decide(|leader| leader.handle_input(clock::instant(), input));
        }
    }
}

async fn propose(manager: &ManagerCore, operation: Operation) -> Result<Reply, FailedCommand> {
    if let Operation::SetNodeStatus { nodes } = &operation {
        for node in nodes {
            if node.has_left {
                tracing::info!(node = %node.id, "node has left");
            } else {
                tracing::warn!(node = %node.id, error = %node.message, "node is down");
            }
        }
    }

    if let Operation::SetNodeSuspected { node, is_suspected } = &operation {
        tracing::info!(%node, is_suspected, "the suspicion of a node has changed");
    }
    if let Operation::AbandonJoin { id } = &operation {
        tracing::info!(node = %id, "removing a node that went silent while it was joining");
    }

    // Never forward this to a new leader, which makes its own decisions from newer state.
    let command = operation.at(clock::now()).with_random(clock::random);
    let result = match manager.propose_as_leader(&command).await {
        Ok(result) => result,
        Err(error) => Err(propose_error(&error)),
    };
    result.map_err(|error| FailedCommand {
        command: kind_of(&command.operation),
        error,
    })
}
