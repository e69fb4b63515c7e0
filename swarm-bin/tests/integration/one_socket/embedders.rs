//! Containers that another program starts at the engine's own socket, and then attaches.

use serde_json::{Value, json};

use super::{SERVER, add_manager, expect_error};
use crate::machine::{Machine, Site};

#[test(slow, root)]
fn a_container_in_a_bridge_keeps_its_names_and_cannot_seem_restricted() {
    let node = add_manager(&Site::new(), "docker");
    let engine = node.engine_command();
    node.sh(&format!(
        "{engine} network create project
         for name in redis api; do {engine} run -d --name $name --hostname $name-1 --network project {SERVER}; done
         swarm-bin service create -d --name shop --network app --attachable"
    ));
    let pid = node.sh(&format!("{engine} inspect -f '{{{{.State.Pid}}}}' api"));
    let attach = format!("swarm-bin attachment add --network app --netns /proc/{pid}/ns/net api-1");
    let has_both_networks =
        format!("{engine} exec api sh -ec 'wget -qO- redis; nslookup api-1 | grep 10.7.0'");

    expect_error(&node, &format!("{attach} --allow-to none"), REFUSAL);
    node.sh(&format!("{attach} --service shop --not-ready"));
    node.sh(&has_both_networks);

    // A refused replacement leaves the attachment as it was.
    expect_error(&node, &format!("{attach} --publish-from none"), REFUSAL);
    node.sh(&has_both_networks);

    node.sh("swarm-bin service update -d --label-add allow-to=none shop");
    node.eventually("swarm-bin doctor | grep 'attachment api-1: .* cannot be enforced'");
    let status = policy_of_shop(&node);
    assert_eq!(status["mode"], "bypassed");
    assert_eq!(status["enforced"], json!({}));

    node.sh(&format!("{engine} network disconnect project api"));
    assert_eq!(policy_of_shop(&node)["mode"], "enforced");
    node.eventually("! swarm-bin doctor | grep 'cannot be enforced'");

    // The same check covers the containers of our own socket, before their program runs.
    let run = "docker run --label allow-to=none --network app --network project -v /root:/out busybox touch /out/ran";
    expect_error(&node, run, REFUSAL);
    node.sh("test ! -e ran");

    node.sh(&format!(
        "{engine} create --name stopped --label allow-to=none busybox"
    ));
    expect_error(&node, "docker network connect app stopped", REFUSAL);
}

fn policy_of_shop(node: &Machine) -> Value {
    let status: Value = serde_json::from_str(&node.sh("swarm-bin policies --json shop")).unwrap();
    status["services"][0].clone()
}

const REFUSAL: &str = "cannot be enforced";
