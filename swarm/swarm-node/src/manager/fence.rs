//! Keeps other epochs and versions off the manager port, and decides whether this manager gives way to a recovery.

use std::sync::{Arc, PoisonError};

use swarm_state::{
    NodeId, Version, VersionError,
    succession::{LogPosition, Outage, Testimony},
};

use super::{origin, raft_member::ManagerCore};
use crate::{
    clock,
    epoch::Successor,
    rpc::{
        Connection,
        greeting::{Greeting, Refusal, Welcome},
        messages::Hello,
    },
    security::CertRole,
};

impl ManagerCore {
    /// Whether this manager has to give way to an epoch that it has never been in.
    pub(crate) fn yields_to(&self, rival: &Testimony) -> bool {
        let own = self.credentials().epochs.statement().testimony;
        let outage = self.last_outage();
        own.manager_yields(clock::instant(), &outage, rival)
    }

    fn last_outage(&self) -> Outage {
        let mut outage = self.outage.lock().unwrap_or_else(PoisonError::into_inner);
        let receiver = self.raft.status();
        let status = receiver.borrow();

        // A member that is still joining has no leader and an empty log, but has never been lost.
        if status.voters.contains(&status.id) {
            let committed = LogPosition {
                term: status.term,
                index: status.commit,
            };
            outage.observe(clock::instant(), status.leader.is_some(), committed);
        }
        *outage
    }
}

/// Runs until Raft stops.
pub(super) async fn record_outages(manager: Arc<ManagerCore>) {
    let mut status = manager.raft.status();
    status.mark_changed();
    while status.changed().await.is_ok() {
        manager.last_outage();
    }
}

/// Responds to the greeting on a new connection, and returns whether the connection may be served.
pub(super) async fn welcome(
    manager: &ManagerCore,
    connection: &mut Connection,
    hello: &Hello,
) -> bool {
    let peer = connection.peer().map(|peer| (peer.node_id, peer.role));
    let (Some((node, role)), Some(greeting)) = (peer, connection.greeting.clone()) else {
        return true;
    };

    let epochs = manager.credentials().epochs;
    let is_other_epoch = greeting.statement.epoch() != epochs.own();
    if is_other_epoch {
        meet(manager, role, &greeting).await;
    } else {
        epochs.note_member(greeting.addr).await;
    }

    let mut refusal = None;
    if epochs.successor.borrow().is_some() {
        refusal = Some(Refusal::Replaced);
    } else if let Err(error) = check_version(manager, node, greeting.version, hello.required_role())
    {
        refusal = Some(Refusal::Version(error));
    } else if is_other_epoch {
        refusal = Some(Refusal::OtherEpoch);
    } else if hello.required_role() == Some(CertRole::Manager) {
        // Check for a clone first, or we would record its address in place of the original's.
        if manager.is_duplicate(node, greeting.addr).await {
            refusal = Some(Refusal::Duplicate);
        } else {
            manager.record_address(node, greeting.addr);
        }
    }

    let status = manager.raft.status().borrow().clone();
    let welcome = Welcome {
        statement: epochs.statement(),
        has_leader: status.leader.is_some(),
        commit: status.commit,
        refusal,
    };
    connection.send(&welcome).await.is_ok() && refusal.is_none()
}

/// Handles the greeting of a node that is in another epoch.
async fn meet(manager: &ManagerCore, role: CertRole, greeting: &Greeting) {
    let epochs = manager.credentials().epochs;
    let mut statement = greeting.statement.clone();
    let epoch = statement.epoch();

    if role == CertRole::Manager {
        epochs.greet_later(greeting.addr);
    } else {
        statement.testimony.replaces_older = false; // the proof does not cover it
    }

    let founder = manager.read(|state| origin::verify(&statement, &state.cluster()?.root_ca));
    if let Some(founder) = founder
        && !epochs.stored.is_past(epoch)
    {
        if manager.yields_to(&statement.testimony) {
            epochs.successor.send_replace(Some(Successor {
                statement,
                manager: founder,
            }));
            return;
        }
        epochs.greet_later(founder);
    }

    // A node whose epoch descends from ours never returns automatically, but any other may be about to.
    let has_left_us = founder.is_some()
        && statement
            .testimony
            .lineage
            .takeover_of(epochs.own())
            .is_some();
    if has_left_us || statement.testimony.disproves(&epochs.statement().testimony) {
        epochs.note_rival(greeting.addr, epoch).await;
    }
}

/// Checks that a node with this version may open a connection that requires `role`.
pub(super) fn check_version(
    manager: &ManagerCore,
    node: NodeId,
    version: Version,
    role: Option<CertRole>,
) -> Result<(), VersionError> {
    let own = Version::current();
    version.check_member(own)?;

    // The cluster version only rises, so a stale state never refuses a node wrongly.
    manager.read(|state| state.check_cluster_version(version))?;

    // Connections between managers must not depend on the other nodes' versions: those may be stale, and
    // these connections are the only way to update them.
    if version == own || role == Some(CertRole::Manager) {
        return Ok(());
    }

    // Workers also talk to each other, so one that is ahead of us must not meet one that is behind.
    manager.read(|state| {
        state
            .nodes()
            .values()
            .filter(|other| other.id != node)
            .filter_map(|other| other.running_version())
            .try_for_each(|other| version.check_member(other.version))
    })
}
