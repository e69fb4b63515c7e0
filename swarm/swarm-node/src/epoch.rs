//! This node's [`Epoch`], and what it has seen of others. A running node stays in one epoch, and enters
//! another by starting again. [`swarm_state::succession`] has the rules.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};
use swarm_diagnosis::{
    findings::{Cause, Finding},
    wording::wording,
};
use swarm_io::files;
use swarm_state::{
    object::Epoch,
    succession::{Lineage, Testimony},
};
use tokio::sync::watch;

use crate::clock;

/// The part of `node.json` that concerns epochs.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct StoredEpoch {
    pub(crate) lineage: Lineage,
    /// `None` in the first epoch.
    pub(crate) origin: Option<Origin>,
    /// The epochs that only an operator can bring this node back to.
    pub(crate) left: Vec<Epoch>,
    /// The highest revision of the store that the node has seen in those.
    pub(crate) seen_revision: u64,
}

/// Who has begun an epoch. Workers tell old managers of a recovery, so without the proof any worker
/// could depose the real ones.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) struct Origin {
    pub(crate) manager: SocketAddr,
    /// An HMAC of this address and the lineage under the CA's key, which the old managers also hold.
    pub(crate) proof: [u8; 32],
}

/// What a node says about its epoch at the start of every connection.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Statement {
    pub(crate) testimony: Testimony,
    pub(crate) origin: Option<Origin>,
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
    pub(crate) successor: watch::Sender<Option<Successor>>,
    /// Contains the epoch and its contesters.
    contest_file: PathBuf,
    started: Instant,
    seen: Mutex<Seen>,
}

#[derive(Debug, Default)]
struct Seen {
    age_at_start: Duration,
    last_leader_message: Option<Instant>,
    replaces_older: bool,
    /// The hosts that were alive in another epoch, and have not been seen in ours since.
    contesters: BTreeMap<IpAddr, Epoch>,
    /// Addresses at which there may be a manager of another epoch.
    to_greet: BTreeSet<SocketAddr>,
    /// When we last heard of those that are still alive.
    rivals: BTreeMap<IpAddr, Instant>,
}

impl StoredEpoch {
    pub(crate) fn enter(&mut self, lineage: Lineage, origin: Option<Origin>) {
        self.left.push(self.lineage.epoch);
        self.left.retain(|left| *left != lineage.epoch);
        self.lineage = lineage;
        self.origin = origin;
    }

    /// Whether the node or its cluster has moved on from `epoch`.
    pub(crate) fn is_past(&self, epoch: Epoch) -> bool {
        self.left.contains(&epoch) || self.lineage.takeover_of(epoch).is_some()
    }
}

impl Statement {
    pub(crate) const fn epoch(&self) -> Epoch {
        self.testimony.lineage.epoch
    }
}

impl Epochs {
    pub(crate) async fn load(stored: StoredEpoch, contest_file: PathBuf) -> Self {
        let own = stored.lineage.epoch;
        let contesters = match files::load::<(Epoch, _)>(&contest_file).await {
            Ok(Some((epoch, contesters))) if epoch == own => contesters,
            Ok(_) => BTreeMap::new(),
            // If in doubt, attract no workers.
            Err(_) => BTreeMap::from([([0; 4].into(), Epoch::default())]),
        };

        Self {
            stored,
            successor: watch::Sender::new(None),
            contest_file,
            started: clock::instant(),
            seen: Mutex::new(Seen {
                contesters,
                ..Seen::default()
            }),
        }
    }

    pub(crate) const fn own(&self) -> Epoch {
        self.stored.lineage.epoch
    }

    pub(crate) fn statement(&self) -> Statement {
        let seen = self.seen();
        let testimony = Testimony {
            lineage: self.stored.lineage.clone(),
            age: seen.age_at_start.saturating_add(self.started.elapsed()),
            leader_silence: seen.last_leader_message.map(|time| time.elapsed()),
            replaces_older: seen.replaces_older,
            is_contested: !seen.contesters.is_empty(),
        };
        Statement {
            testimony,
            origin: self.stored.origin,
        }
    }

    /// Takes over the age of our epoch from a manager that has known it for longer.
    pub(crate) fn learn_age(&self, age: Duration) {
        let mut seen = self.seen();
        seen.age_at_start = seen
            .age_at_start
            .max(age.saturating_sub(self.started.elapsed()));
    }

    pub(crate) fn note_leader_message(&self) {
        self.seen().last_leader_message = Some(clock::instant());
    }

    /// Call this only right after an operator has begun the epoch as a replacement.
    #[cfg(feature = "manager")]
    pub(crate) fn replace_older(&self) {
        self.seen().replaces_older = true;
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

    /// Notes that another epoch is alive at `addr`. Until that host comes over, no worker enters our epoch by
    /// itself, not even when the other one falls silent: its managers may only be restarting.
    pub(crate) async fn note_rival(&self, addr: SocketAddr, epoch: Epoch) {
        let is_new = {
            let mut seen = self.seen();
            if seen.rivals.len() >= MAX_ADDRESSES && !seen.rivals.contains_key(&addr.ip()) {
                return;
            }
            seen.rivals.insert(addr.ip(), clock::instant());
            seen.contesters.len() < MAX_ADDRESSES
                && seen.contesters.insert(addr.ip(), epoch) != Some(epoch)
        };
        if is_new {
            self.save_contesters().await;
        }
    }

    /// Notes that the host at `addr` is in our epoch.
    #[cfg(feature = "manager")]
    pub(crate) async fn note_member(&self, addr: SocketAddr) {
        self.seen().rivals.remove(&addr.ip());
        if self.seen().contesters.remove(&addr.ip()).is_some() {
            self.save_contesters().await;
        }
    }

    /// The other epochs that may still be alive.
    pub(crate) fn rivals(&self) -> Vec<Epoch> {
        let mut rivals: Vec<Epoch> = self.seen().contesters.values().copied().collect();
        rivals.dedup();
        rivals
    }

    pub(crate) fn conflict(&self) -> Option<Finding> {
        let hosts: Vec<String> = self.seen().rivals.keys().map(ToString::to_string).collect();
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

    async fn save_contesters(&self) {
        let content = (self.own(), self.seen().contesters.clone());
        if let Err(error) = files::save(&self.contest_file, &content).await {
            tracing::warn!(%error, "cannot record the conflict with another epoch");
        }
    }

    fn seen(&self) -> MutexGuard<'_, Seen> {
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        seen.rivals
            .retain(|_, time| time.elapsed() < RIVAL_RETENTION);
        seen
    }
}

/// The addresses come from other nodes, so their number has to be bounded.
const MAX_ADDRESSES: usize = 16;
/// Rivals greet each other every few seconds, so one that is quiet for this long has gone away.
const RIVAL_RETENTION: Duration = Duration::from_secs(15);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn the_contest_of_version_0_3_is_loaded() {
        let file = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/0.3/contested");
        let epochs = Epochs::load(StoredEpoch::default(), file.into()).await;
        assert_eq!(epochs.rivals(), ["7".parse().unwrap()]);
    }
}
