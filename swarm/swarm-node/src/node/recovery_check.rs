//! Refuses a recovery if another manager is alive and has something that the recovery would lose.
//!
//! The check only spares the operator a conflict between two epochs. Safety does not depend on it, because a
//! manager that it fails to reach decides for itself whether to follow; see [`swarm_state::epochs`].

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use futures_util::future::join_all;
use swarm_diagnosis::wording::wording;
use swarm_state::{RequestError, RequestErrorKind, election::election_and};
use tokio::time::sleep;

use super::other_epochs::is_listening;
use crate::{
    config::NodeConfig, epoch::StoredEpoch, rpc::greeting::Welcome, security::NodeIdentity,
    state_file::StateFile,
};

/// Where a recovery takes its state from.
#[derive(Clone, Copy, Debug)]
pub(super) enum RecoverySource {
    Backup,
    /// This manager continues alone with its own log.
    OwnLog {
        commit_index: u64,
    },
}

/// The other managers that have answered a greeting, each with its latest answer.
pub(super) struct LiveManagers(BTreeMap<SocketAddr, Welcome>);

impl LiveManagers {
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

        // A greeting states the sender's epoch, and a manager that hears of another epoch may end up following
        // it. This check must not change anything, so we claim to be in the cluster's first epoch. That one
        // was not recovered from any other, which means that no manager ever follows it.
        let in_first_epoch = StateFile {
            epoch: StoredEpoch::default(),
            ..state.clone()
        };
        let credentials = in_first_epoch.credentials(config, identity).await?;

        let mut answers = BTreeMap::new();
        for greeted in credentials.greet(&addrs).await {
            answers.insert(greeted.addr, greeted.welcome);
        }

        // A manager that has just lost its quorum still reports a leader until its election timeout expires.
        // Ask again after that, so that we don't take such a cluster for a working one.
        if answers.values().any(|welcome| welcome.has_leader) {
            sleep(STEP_DOWN_TIME).await;

            let addrs = answers.keys().copied().collect();
            for greeted in credentials.greet(&addrs).await {
                answers.insert(greeted.addr, greeted.welcome);
            }
        }

        Ok(Self(answers))
    }

    /// Fails if a recovery from `source`, which belongs to the epoch `own`, would lose what one of them has.
    pub(super) fn check_nothing_is_lost(
        &self,
        own: &StoredEpoch,
        source: RecoverySource,
    ) -> Result<(), RequestError> {
        for (addr, welcome) in &self.0 {
            let problem = match find_obstacle(own, source, welcome) {
                None => continue,
                Some(Obstacle::HasLeader) => {
                    format!("the cluster is working: the manager at {addr} has a leader")
                }
                Some(Obstacle::MayBeNewer) => format!(
                    "the manager at {addr} is alive and may have a newer state, so force a new cluster there"
                ),
            };
            return Err(refusal(&problem));
        }
        Ok(())
    }
}

/// Fails if one of a backup's managers accepts TCP connections. A manager that is stuck or rejects our
/// certificate answers no greeting, so [`LiveManagers`] alone would take it for lost.
pub(super) async fn check_closed(managers: &[SocketAddr]) -> Result<(), RequestError> {
    let states = join_all(managers.iter().copied().map(is_listening)).await;
    match managers.iter().zip(states).find(|(_, is_open)| *is_open) {
        Some((addr, _)) => Err(refusal(&format!(
            "the manager at {addr} may be alive: its port is open, but it is stuck, or has another CA or time"
        ))),
        None => Ok(()),
    }
}

/// Why a live manager rules out a recovery.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Obstacle {
    HasLeader,
    MayBeNewer,
}

/// Decides whether the manager that has answered with `other` rules out a recovery from `source`.
fn find_obstacle(own: &StoredEpoch, source: RecoverySource, other: &Welcome) -> Option<Obstacle> {
    let other_epoch = other.statement.epoch();

    let may_be_newer = match source {
        // A backup does not tell what has happened since, so any manager may know more.
        RecoverySource::Backup => true,
        // We have already left that manager's epoch behind, so this recovery takes nothing more from it.
        RecoverySource::OwnLog { .. } if own.is_past(other_epoch) => return None,
        // Log indexes can only be compared within one epoch.
        RecoverySource::OwnLog { commit_index } => {
            other_epoch != own.chain.epoch || other.committed.index > commit_index
        }
    };

    if other.has_leader {
        Some(Obstacle::HasLeader)
    } else if may_be_newer {
        Some(Obstacle::MayBeNewer)
    } else {
        None
    }
}

fn refusal(problem: &str) -> RequestError {
    let option = wording().replace_option();
    let text = format!(
        "{problem}. Nothing was changed. To go ahead all the same, use {option}, and then join each of its nodes"
    );
    RequestError::new(RequestErrorKind::FailedPrecondition, text)
}

/// All addresses are greeted at once, and each takes a socket.
const MAX_ADDRESSES: usize = 256;
const STEP_DOWN_TIME: Duration = election_and(Duration::from_millis(500));

#[cfg(test)]
mod tests {
    use swarm_state::{
        epochs::{EpochChain, Takeover},
        object::Epoch,
    };

    use super::*;

    #[test]
    fn a_manager_that_is_not_ahead_allows_a_forced_cluster() {
        assert_eq!(obstacle(OWN_LOG, &without_leader(OWN, 9)), None);
        assert_eq!(obstacle(OWN_LOG, &without_leader(OWN, 10)), None);
    }

    #[test]
    fn a_manager_that_is_ahead_rules_out_a_forced_cluster() {
        let found = obstacle(OWN_LOG, &without_leader(OWN, 11));
        assert_eq!(found, Some(Obstacle::MayBeNewer));
    }

    #[test]
    fn a_manager_of_an_unknown_epoch_may_be_newer_whatever_its_index() {
        let found = obstacle(OWN_LOG, &without_leader(UNKNOWN, 0));
        assert_eq!(found, Some(Obstacle::MayBeNewer));
    }

    #[test]
    fn a_leader_rules_out_both_kinds_of_recovery() {
        for source in [OWN_LOG, RecoverySource::Backup] {
            for epoch in [OWN, UNKNOWN] {
                let found = obstacle(source, &with_leader(epoch));
                assert_eq!(found, Some(Obstacle::HasLeader), "{source:?}, {epoch}");
            }
        }
    }

    #[test]
    fn a_forced_cluster_ignores_the_managers_of_past_epochs() {
        for epoch in [PREDECESSOR, LEFT] {
            assert_eq!(obstacle(OWN_LOG, &with_leader(epoch)), None);
            assert_eq!(obstacle(OWN_LOG, &without_leader(epoch, 11)), None);
        }
    }

    #[test]
    fn every_live_manager_rules_out_a_restore() {
        for epoch in [OWN, PREDECESSOR, LEFT, UNKNOWN] {
            let found = obstacle(RecoverySource::Backup, &without_leader(epoch, 0));
            assert_eq!(found, Some(Obstacle::MayBeNewer), "{epoch}");
        }
    }

    #[test]
    fn a_harmless_manager_does_not_hide_the_next_one() {
        let managers = LiveManagers(BTreeMap::from([
            ("192.0.2.1:2377".parse().unwrap(), without_leader(OWN, 10)),
            ("192.0.2.2:2377".parse().unwrap(), without_leader(OWN, 11)),
        ]));

        let error = managers
            .check_nothing_is_lost(&own_epoch(), OWN_LOG)
            .unwrap_err();
        assert!(error.to_string().contains("192.0.2.2:2377"), "{error}");
    }

    fn obstacle(source: RecoverySource, other: &Welcome) -> Option<Obstacle> {
        find_obstacle(&own_epoch(), source, other)
    }

    fn own_epoch() -> StoredEpoch {
        StoredEpoch {
            chain: EpochChain {
                epoch: OWN,
                predecessors: vec![(PREDECESSOR, Takeover::Restored)],
            },
            origin: None,
            left: vec![LEFT],
        }
    }

    fn with_leader(epoch: Epoch) -> Welcome {
        Welcome {
            has_leader: true,
            ..without_leader(epoch, 0)
        }
    }

    fn without_leader(epoch: Epoch, commit_index: u64) -> Welcome {
        let mut welcome = Welcome::default();
        welcome.statement.status.chain.epoch = epoch;
        welcome.committed.index = commit_index;
        welcome
    }

    const OWN_LOG: RecoverySource = RecoverySource::OwnLog { commit_index: 10 };

    const OWN: Epoch = Epoch::from_random([1; 8]);
    const PREDECESSOR: Epoch = Epoch::from_random([2; 8]);
    const LEFT: Epoch = Epoch::from_random([3; 8]);
    const UNKNOWN: Epoch = Epoch::from_random([4; 8]);
}
