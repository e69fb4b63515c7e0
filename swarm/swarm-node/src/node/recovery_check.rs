//! Looks for managers that are alive before a recovery begins.
//!
//! This only spares the operator a conflict. Managers that it does not reach protect themselves.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use futures_util::future::join_all;
use swarm_diagnosis::wording::wording;
use swarm_state::{RequestError, RequestErrorKind};
use tokio::time::sleep;

use super::other_epochs::is_listening;
use crate::{
    config::NodeConfig, credentials::Greeted, epoch::StoredEpoch, security::NodeIdentity,
    state_file::StateFile,
};

/// The other managers that have answered.
pub(super) struct LivingManagers(Vec<Greeted>);

impl LivingManagers {
    /// Asks the known `managers`, and the other `nodes` in case they have been promoted.
    pub(super) async fn find(
        config: &NodeConfig,
        state: &StateFile,
        identity: NodeIdentity,
        managers: Vec<SocketAddr>,
        nodes: Vec<IpAddr>,
    ) -> Result<Self, RequestError> {
        let port = managers.first().unwrap_or(&state.manager_addr()).port();
        let others = nodes.into_iter().map(|ip| SocketAddr::new(ip, port));
        let mut addrs: BTreeSet<_> = managers
            .into_iter()
            .chain(others)
            .take(MAX_ADDRESSES)
            .collect();
        addrs.remove(&state.manager_addr());

        // Nobody gives way to the first epoch, so asking in its name has no effect.
        let stranger = StateFile {
            epoch: StoredEpoch::default(),
            ..state.clone()
        };
        let credentials = stranger.credentials(config, identity).await?;

        let mut answers = credentials.greet(&addrs).await;
        if answers.iter().any(|greeted| greeted.welcome.has_leader) {
            // A manager notices the loss of its quorum only after an election timeout.
            sleep(ELECTION_TIME).await;
            for newer in credentials
                .greet(&answers.iter().map(|greeted| greeted.addr).collect())
                .await
            {
                answers.retain(|known| known.addr != newer.addr);
                answers.push(newer);
            }
        }
        Ok(Self(answers))
    }

    /// Fails if the recovery would lose what one of them has. `commit` is that of the manager which
    /// continues alone, or `None` for a backup.
    pub(super) fn check_dispensable(
        &self,
        own: &StoredEpoch,
        commit: Option<u64>,
    ) -> Result<(), RequestError> {
        for Greeted { addr, welcome, .. } in &self.0 {
            let epoch = welcome.statement.epoch();
            let problem = if own.is_past(epoch) && commit.is_some() {
                continue;
            } else if welcome.has_leader {
                format!("the cluster is working: the manager at {addr} has a leader")
            } else if epoch != own.chain.epoch || Some(welcome.committed.index) > commit {
                format!(
                    "the manager at {addr} is alive and may have a newer state, so force a new cluster there"
                )
            } else {
                continue;
            };
            return Err(refusal(&problem));
        }
        Ok(())
    }
}

/// Fails if one of a backup's managers is listening, although it has not answered. It may be stuck, or reject
/// our certificate.
pub(super) async fn check_closed(managers: &[SocketAddr]) -> Result<(), RequestError> {
    let states = join_all(managers.iter().copied().map(is_listening)).await;
    match managers.iter().zip(states).find(|(_, is_open)| *is_open) {
        Some((addr, _)) => Err(refusal(&format!(
            "the manager at {addr} may be alive: its port is open, but it is stuck, or has another CA or time"
        ))),
        None => Ok(()),
    }
}

fn refusal(problem: &str) -> RequestError {
    let option = wording().replace_option();
    let text = format!(
        "{problem}. Nothing was changed. To go ahead all the same, use {option}, and then join each of its nodes"
    );
    RequestError::new(RequestErrorKind::FailedPrecondition, text)
}

/// Each takes a socket.
const MAX_ADDRESSES: usize = 256;
const ELECTION_TIME: Duration = Duration::from_millis(2500);
