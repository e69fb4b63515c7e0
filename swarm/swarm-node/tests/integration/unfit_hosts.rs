//! A host that cannot run a node is refused. `dev/scripts/kernels --unfit` does the same with missing modules.

use std::fs;

use overlay_lab::Lab;
use rustix::thread::{CapabilitySet, capabilities, set_capabilities};
use swarm_node::{ClusterOptions, ErrorKind, Node, Role, State};

/// The limit applies only to this test, because it has a user namespace of its own.
#[test(ordinary_user)]
#[tokio::main(flavor = "current_thread")]
async fn init_and_join_name_the_cause_and_change_nothing() {
    let mut lab = Lab::new().unwrap();
    let host = lab.add_host("host", &[]).unwrap();
    host.netns().enter().unwrap();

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

#[test(namespaces)]
#[tokio::main(flavor = "current_thread")]
async fn a_node_does_not_start_without_a_capability() {
    let mut sets = capabilities(None).unwrap();
    sets.effective.remove(CapabilitySet::NET_RAW);
    set_capabilities(None, sets).unwrap();

    let dir = tempfile::tempdir().unwrap();
    let error = Node::builder(dir.path()).start().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Host);
    assert!(error.to_string().contains("CAP_NET_RAW"), "{error}");
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 0);
}
