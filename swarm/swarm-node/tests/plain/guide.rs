//! The code of the embedding guide that runs on test nodes.

use std::{path::Path, time::Duration};

use swarm_node::{Cluster, ClusterOptions, Error, ErrorKind, Id, Node, Role};
use tokio::time::timeout;

#[tokio::test]
async fn the_store_survives_its_leader() {
    let dir = tempfile::tempdir().unwrap();
    let test = timeout(Duration::from_secs(240), fail_over(dir.path()));
    test.await.unwrap().unwrap();
}

pub(super) async fn fail_over(dir: &Path) -> Result<(), Error> {
    let start = |name| Node::test_builder(dir.join(name)).hostname(name).start();
    let (a, b, c) = tokio::try_join!(start("a"), start("b"), start("c"))?;
    a.init(ClusterOptions::default()).await?;
    let ticket = a.cluster().ticket(Role::Manager).await?;
    b.join(&ticket).await?;
    c.join(&ticket).await?;

    // The first node is the leader. Stop it, and wait for its successor.
    a.shutdown().await;
    let leader = tokio::select! {
        Ok(_) = b.leadership() => &b,
        Ok(_) = c.leadership() => &c,
    };
    leader.store().put("jobs/web", "nginx").await?;

    let a = start("a").await?;
    assert!(a.store().get("jobs/web").await?.is_some());
    Ok(())
}

pub(super) async fn expel_manager(cluster: &Cluster, peer: Id) -> Result<(), Error> {
    match cluster.set_role(peer, Role::Worker).await {
        Ok(()) => cluster.remove_peer(peer).await?,
        Err(error) if error.kind() == ErrorKind::NotFound => {} // an earlier attempt removed it
        Err(error) => return Err(error),
    }
    cluster.replace_certificate_authority().await
}
