//! Answers greetings, and keeps other epochs and versions off the manager port.

use swarm_state::{NodeId, Version, VersionError};

use super::raft_member::ManagerCore;
use crate::{
    rpc::{
        Connection,
        greeting::{Refusal, Welcome},
        messages::Hello,
    },
    security::CertRole,
};

/// Takes note of where an admitted peer is. Refuses it if it is the clone of a manager.
pub(super) async fn note_greeting(
    manager: &ManagerCore,
    connection: &Connection,
    hello: &Hello,
) -> Option<Refusal> {
    // Connections that require no role are open to anyone, even a removed node, so we learn nothing from their
    // greetings.
    let required_role = hello.required_role()?;
    let peer = connection.peer()?;
    let greeting = connection.greeting.as_ref()?;
    let epochs = manager.credentials().epochs;

    // Any peer could make up an epoch, so its statement is only a hint. We dial that epoch's manager later, and
    // decide by its answer.
    if greeting.statement.epoch() != epochs.own() {
        if peer.role == CertRole::Manager {
            epochs.greet_later(greeting.addr);
        }
        epochs.greet_later(greeting.statement.origin?);
        return None;
    }
    epochs
        .note_member(connection.remote_addr().ip().to_canonical())
        .await;

    if required_role == CertRole::Manager {
        // Check for a clone first, or we would record its address in place of the original's.
        if manager.is_duplicate(peer.node_id, greeting.addr).await {
            return Some(Refusal::Duplicate);
        }
        manager.record_address(peer.node_id, greeting.addr);
    }
    None
}

/// Answers the greeting, if there is one, and returns whether the connection stays open. Another epoch takes
/// precedence over `refusal`, because our state says nothing about its nodes.
pub(super) async fn welcome(
    manager: &ManagerCore,
    connection: &mut Connection,
    hello: &Hello,
    mut refusal: Option<Refusal>,
) -> bool {
    let (Some(peer), Some(greeting)) = (connection.peer(), &connection.greeting) else {
        return refusal.is_none();
    };

    let epochs = manager.credentials().epochs;
    if epochs.is_superseded() {
        refusal = Some(Refusal::Replaced);
    } else if let Err(error) = check_version(
        manager,
        peer.node_id,
        greeting.version,
        hello.required_role(),
    ) {
        refusal = Some(Refusal::Version(error));
    } else if greeting.statement.epoch() != epochs.own() {
        refusal = Some(Refusal::OtherEpoch);
    }

    let welcome = Welcome {
        statement: epochs.statement(),
        has_leader: manager.has_leader(),
        committed: manager.committed(),
        refusal,
    };
    connection.send(&welcome).await.is_ok() && refusal.is_none()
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

    // Workers also talk to each other. One that is newer than us and one that is older can both be compatible
    // with us, but not with each other, so check against every node.
    manager.read(|state| {
        state
            .nodes()
            .values()
            .filter(|other| other.id != node)
            .filter_map(|other| other.running_version())
            .try_for_each(|other| version.check_member(other.version))
    })
}
