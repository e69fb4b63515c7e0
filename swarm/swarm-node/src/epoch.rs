//! This node's [`Epoch`], and what it has seen of others. A running node stays in one epoch, and enters
//! another by starting again. [`swarm_state::epochs`] has the rules.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};
use swarm_diagnosis::{
    findings::{Cause, Finding},
    wording::wording,
};
use swarm_io::{Lock, LockGuard, Publisher, Subscriber, files};
use swarm_state::{
    epochs::{EpochChain, EpochStatus},
    object::Epoch,
};

use crate::clock;

/// The part of `node.json` that concerns epochs.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct StoredEpoch {
    #[serde(rename = "lineage")]
    pub(crate) chain: EpochChain,
    /// The manager that has begun the epoch, unless it is the first one.
    pub(crate) origin: Option<SocketAddr>,
    /// The epochs that only an operator can bring this node back to.
    pub(crate) left: Vec<Epoch>,
}

/// What a node says about its epoch at the start of every connection. Any node could make this up, so we act on
/// it only if it comes from a manager that we have dialled ourselves.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Statement {
    #[serde(rename = "testimony")]
    pub(crate) status: EpochStatus,
    pub(crate) origin: Option<SocketAddr>,
}

/// The epoch that a node is about to enter.
#[derive(Clone, Debug)]
pub(crate) struct Successor {
    pub(crate) statement: Statement,
    pub(crate) manager: SocketAddr,
}

/// Shared by the manager and the worker of a running node.
#[derive(Debug)]
pub(crate) struct Epochs {
    pub(crate) stored: StoredEpoch,
    /// Set once the node has decided to leave its epoch.
    successor: Publisher<Option<Successor>>,
    /// Contains our epoch and the managers that we have refused to follow in it.
    contest_file: PathBuf,
    started: Instant,
    seen: Lock<Seen>,
}

#[derive(Debug, Default)]
struct Seen {
    last_leader_message: Option<Instant>,
    /// The managers that we have refused to follow, and that have not joined our epoch since.
    refused: BTreeMap<IpAddr, Epoch>,
    /// Addresses at which there may be a manager of another epoch.
    to_greet: BTreeSet<SocketAddr>,
    /// When we last heard from each manager on the other side of a conflict.
    conflicts: BTreeMap<IpAddr, Instant>,
}

impl StoredEpoch {
    pub(crate) fn enter(&mut self, chain: EpochChain, origin: Option<SocketAddr>) {
        self.left.push(self.chain.epoch);
        self.left.retain(|left| *left != chain.epoch);
        self.chain = chain;
        self.origin = origin;
    }

    /// Whether the node or its cluster has moved on from `epoch`.
    pub(crate) fn is_past(&self, epoch: Epoch) -> bool {
        self.chain.is_past(epoch, &self.left)
    }
}

impl Statement {
    pub(crate) const fn epoch(&self) -> Epoch {
        self.status.chain.epoch
    }
}

impl Epochs {
    pub(crate) async fn load(stored: StoredEpoch, contest_file: PathBuf) -> Self {
        let own = stored.chain.epoch;
        let refused = match files::load::<(Epoch, _)>(&contest_file).await {
            Ok(Some((epoch, refused))) if epoch == own => refused,
            Ok(_) => BTreeMap::new(),
            // The unreadable file may have recorded a conflict. A placeholder keeps our epoch contested, so
            // that the workers of other epochs do not follow it.
            Err(_) => BTreeMap::from([([0; 4].into(), Epoch::default())]),
        };

        Self {
            stored,
            successor: Publisher::new(None),
            contest_file,
            started: clock::instant(),
            seen: Lock::new(Seen {
                refused,
                ..Seen::default()
            }),
        }
    }

    pub(crate) const fn own(&self) -> Epoch {
        self.stored.chain.epoch
    }

    /// Records the decision to leave this epoch. The node then stops, and starts again in the other one.
    pub(crate) fn follow(&self, successor: Successor) {
        self.successor.set(Some(successor));
    }

    pub(crate) fn watch_successor(&self) -> Subscriber<Option<Successor>> {
        self.successor.subscribe()
    }

    /// Whether the node has decided to leave this epoch.
    #[cfg(feature = "manager")]
    pub(crate) fn is_superseded(&self) -> bool {
        self.successor.get().is_some()
    }

    pub(crate) fn statement(&self) -> Statement {
        let seen = self.seen();
        let status = EpochStatus {
            chain: self.stored.chain.clone(),
            age: self.started.elapsed(),
            leader_silence: seen.last_leader_message.map(|time| time.elapsed()),
            is_contested: !seen.refused.is_empty(),
        };
        Statement {
            status,
            origin: self.stored.origin,
        }
    }

    pub(crate) fn note_leader_message(&self) {
        self.seen().last_leader_message = Some(clock::instant());
    }

    pub(crate) fn greet_later(&self, addr: SocketAddr) {
        let mut seen = self.seen();
        if seen.to_greet.len() < MAX_ADDRESSES {
            seen.to_greet.insert(addr);
        }
    }

    pub(crate) fn take_addresses_to_greet(&self) -> BTreeSet<SocketAddr> {
        std::mem::take(&mut self.seen().to_greet)
    }

    /// Makes [`conflict`](Self::conflict) name the manager at `addr` for the next [`CONFLICT_RETENTION`].
    pub(crate) fn note_conflict(&self, addr: SocketAddr) {
        let mut seen = self.seen();
        if seen.conflicts.len() < MAX_ADDRESSES || seen.conflicts.contains_key(&addr.ip()) {
            seen.conflicts.insert(addr.ip(), clock::instant());
        }
    }

    /// Records on disk that we do not follow `epoch`, which leaves the choice to an operator.
    ///
    /// If two epochs are alive and one of them falls silent, it may only be restarting, and the other must not
    /// take its nodes. So until the manager at `addr` joins our epoch, we do not follow it, and we report our
    /// own epoch as contested, which keeps its workers from following us.
    pub(crate) async fn refuse(&self, addr: SocketAddr, epoch: Epoch) {
        let is_new = {
            let mut seen = self.seen();
            seen.refused.len() < MAX_ADDRESSES
                && seen.refused.insert(addr.ip(), epoch) != Some(epoch)
        };
        if is_new {
            self.save_refused().await;
        }
    }

    /// Notes that a member of our epoch has connected from `ip`.
    #[cfg(feature = "manager")]
    pub(crate) async fn note_member(&self, ip: IpAddr) {
        self.seen().conflicts.remove(&ip);
        if self.seen().refused.remove(&ip).is_some() {
            self.save_refused().await;
        }
    }

    /// The other epochs that may still be alive.
    pub(crate) fn refused_epochs(&self) -> Vec<Epoch> {
        let mut epochs: Vec<Epoch> = self.seen().refused.values().copied().collect();
        epochs.dedup();
        epochs
    }

    pub(crate) fn conflict(&self) -> Option<Finding> {
        let hosts: Vec<String> = self
            .seen()
            .conflicts
            .keys()
            .map(ToString::to_string)
            .collect();
        if hosts.is_empty() {
            return None;
        }

        let problem = format!(
            "a recovery has split the cluster: the other side, at {}, has a state of its own, and both keep theirs",
            hosts.join(", ")
        );
        Some(Finding::new(
            Cause::RecoveryConflict,
            problem,
            wording().choose_epoch(),
        ))
    }

    async fn save_refused(&self) {
        let content = (self.own(), self.seen().refused.clone());
        if let Err(error) = files::save(&self.contest_file, &content).await {
            tracing::warn!(%error, "cannot record the conflict with another epoch");
        }
    }

    fn seen(&self) -> LockGuard<'_, Seen> {
        let mut seen = self.seen.lock();
        seen.conflicts
            .retain(|_, time| time.elapsed() < CONFLICT_RETENTION);
        seen
    }
}

/// The addresses come from other nodes, so their number has to be bounded.
const MAX_ADDRESSES: usize = 16;
/// The two sides of a conflict greet each other every few seconds, so one that is quiet for this long has gone.
const CONFLICT_RETENTION: Duration = Duration::from_secs(15);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rpc::samples::fixtures;

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn the_contest_of_version_0_3_is_loaded() {
        assert_sample_is_loaded("0.3").await;
    }

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn the_contest_of_version_0_4_is_loaded() {
        assert_sample_is_loaded("0.4").await;
    }

    async fn assert_sample_is_loaded(version: &str) {
        let file = fixtures(version).join("contested");
        let epochs = Epochs::load(StoredEpoch::default(), file).await;
        assert_eq!(epochs.refused_epochs(), ["7".parse().unwrap()]);
    }

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn the_first_refusal_of_an_epoch_survives_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let start = || Epochs::load(StoredEpoch::default(), dir.path().join("contested"));
        let other = "7".parse().unwrap();

        let epochs = start().await;
        epochs.refuse(([192, 0, 2, 1], 2377).into(), other).await;

        let restarted = start().await;
        assert_eq!(restarted.refused_epochs(), [other]);
        assert!(restarted.statement().status.is_contested);
    }
}
