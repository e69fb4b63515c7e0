//! A host that cannot run a node is refused. `dev/scripts/kernels --unfit` does the same with missing modules.

use std::fs;

use swarm_node::{ClusterOptions, ErrorKind, Node, Role, State};

/// The limit applies only to this test, because it has a user namespace of its own.
#[test(ordinary_user)]
#[tokio::main(flavor = "current_thread")]
async fn init_and_join_name_the_cause_and_change_nothing() {
    fs::write("/proc/sys/user/max_net_namespaces", "0").unwrap();
    let dir = tempfile::tempdir().unwrap();
    let manager = Node::test_builder(dir.path().join("manager"))
        .start()
        .await
        .unwrap();
    manager.init(ClusterOptions::default()).await.unwrap();
    let ticket = manager.cluster().ticket(Role::Worker).await.unwrap();

    let node = Node::builder(dir.path().join("unfit"))
        .start()
        .await
        .unwrap();
    for result in [
        node.join(&ticket).await,
        node.init(ClusterOptions::default()).await,
    ] {
        let error = result.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Host, "{error}");
        assert!(error.to_string().contains("max_net_namespaces"), "{error}");
    }
    assert_eq!(node.status().state, State::Inactive);
    assert_eq!(manager.cluster().peers().unwrap().len(), 1);
}
