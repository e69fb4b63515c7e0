//! Fencing: a manager stops permanently once it learns of an epoch newer than its own Raft group's.

use std::sync::Arc;

use swarm_diagnosis::{
    findings::{Cause, Finding},
    wording::wording,
};
use swarm_state::{NodeId, Version, VersionError};

use super::raft_member::ManagerCore;
use crate::{
    epoch::ProvenEpoch,
    rpc::{
        Connection,
        greeting::{Greeting, Refusal, Welcome},
        messages::Hello,
    },
    security::CertRole,
};

impl ManagerCore {
    /// Whether a forced new cluster or a restore has superseded this manager.
    pub(crate) fn is_replaced(&self) -> bool {
        self.credentials().epoch.epoch() > self.epoch
    }

    /// Returns the finding that tells the operator this manager has been replaced.
    pub(crate) fn replacement(&self) -> Option<Finding> {
        let newest = self.credentials().epoch.epoch();
        if newest <= self.epoch {
            return None;
        }

        let successor = newest.manager?;
        Some(Finding::new(
            Cause::FormerManager,
            format!(
                "this node is a former manager and has no authority: at {}, the manager at \
                 {successor} continued the swarm {} or from a backup",
                newest.since,
                wording().by_forcing_new_cluster()
            ),
            wording().follow_successor(),
        ))
    }

    /// Waits until [`is_replaced`](Self::is_replaced).
    pub(super) async fn replaced(&self) {
        self.credentials().epoch.passed(self.epoch).await;
    }
}

/// Stops Raft when this manager is replaced. The log stays until the node changes its role.
pub(super) async fn run(manager: Arc<ManagerCore>) {
    manager.replaced().await;
    manager.raft.shutdown().await;
}

/// Responds to the greeting on a new connection, and returns whether the connection may be served.
pub(super) async fn welcome(
    manager: &ManagerCore,
    connection: &mut Connection,
    hello: &Hello,
) -> bool {
    let peer = connection.peer().map(|peer| peer.node_id);
    let (Some(node), Some(greeting)) = (peer, connection.greeting) else {
        // Let a joining node through even if we have been replaced, so that the rejection of its certificate
        // request can tell it why.
        return !manager.is_replaced() || hello.required_role().is_none();
    };

    // A newer epoch stops this manager for good, so accept one only with a valid proof.
    if is_credible(manager, &greeting) {
        manager.credentials().epoch.learn(greeting.epoch).await;
    }

    let mut refusal = None;
    if manager.is_replaced() {
        refusal = Some(Refusal::Replaced);
    } else if let Err(error) = check_version(manager, node, greeting.version, hello.required_role())
    {
        refusal = Some(Refusal::Version(error));
    } else if hello.required_role() == Some(CertRole::Manager) {
        // Check for a clone first, or we would record its address in place of the original's.
        if manager.is_duplicate(node, greeting.addr).await {
            refusal = Some(Refusal::Duplicate);
        } else {
            manager.record_address(node, greeting.addr);
        }
    }

    let newest = manager.credentials().epoch.epoch();
    let epoch = manager
        .read(|state| ProvenEpoch::new(newest, state.cluster().map(|cluster| &cluster.root_ca)));
    let is_sent = connection.send(&Welcome { epoch, refusal }).await.is_ok();
    is_sent && refusal.is_none()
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

fn is_credible(manager: &ManagerCore, greeting: &Greeting) -> bool {
    manager.read(|state| {
        let cluster = state.cluster();
        cluster.is_some_and(|cluster| greeting.epoch.is_proven_by(&cluster.root_ca))
    })
}
