//! Runs the agent with real engines.
#![allow(clippy::unwrap_used, reason = "tests")]

#[macro_use]
extern crate test_harness;

mod hosts;

use std::process::ExitCode;

use serde_json::json;

use self::hosts::{Host, Site};

fn main() -> ExitCode {
    test_harness::set_kernel_check(swarm_node::check_kernel);
    test_harness::main()
}

#[test]
fn the_guide_quotes_this_example() {
    let guide = include_str!("../../../../docs/embedding.md");
    let (_, block) = guide.split_once("```rust,ignore\n").unwrap();
    let (code, _) = block.split_once("```").unwrap();
    assert!(include_str!("../../src/agent.rs").contains(code));
}

#[test(slow, root, programs("nsenter", "setpriv", "curl"))]
fn containers_have_their_network_from_the_start_and_after_every_restart() {
    let mut site = Site::new();
    let first = site.add_host(1);
    let second = site.add_host(2);

    first.set_plan(include_str!("../../first-host.json"));
    start_agent(&first, "192.168.99.1 /run/plan.json");
    first.eventually("curl -sm 2 192.168.99.1:8080");
    let address = first.sh("docker logs web-1 2>&1");
    assert!(address.starts_with("10.0."), "{address}");

    let arguments = format!(
        "192.168.99.2 /run/plan.json {}",
        first.sh("cat /run/agent.out")
    );
    second.set_plan(include_str!("../../second-host.json"));
    start_agent(&second, &arguments);
    expect_starts(&second, 1);
    assert_eq!(second.sh("curl -sm 5 192.168.99.2:8080"), GREETING);
    let address = second.sh("docker exec client hostname -i");
    expect_owner(&second, "client");

    second.sh("docker restart client");
    expect_starts(&second, 2);

    for signal in ["TERM", "KILL"] {
        second.stop("agent", signal);
        start_agent(&second, &arguments);
        second.eventually("docker exec client timeout 3 wget -qO- http://web");
        expect_starts(&second, 2);
    }

    second.sh("docker restart -t 0 client-pause");
    expect_starts(&second, 3);

    second.stop("engine", "TERM");
    second.start_engine();
    expect_starts(&second, 4);
    assert_eq!(second.sh("docker exec client hostname -i"), address);
    second.sh("! grep -iE 'not permitted|denied' /run/agent.log");

    let former = second.sh("docker inspect -f '{{.Id}}' client");
    second.sh("docker rm -f client-pause");
    second.eventually(&format!("! docker inspect {former}"));
    expect_starts(&second, 1);
    expect_owner(&second, "client");
    assert_ne!(second.sh("docker exec client hostname -i"), address);

    start_replica_on_a_bridge(&second);
    a_crashed_replica_gets_no_requests(&first, &second);

    second.set_plan(r#"{"containers": {}}"#);
    expect_nothing_left(&second);
}

#[test(slow, root, programs("nsenter", "setpriv"))]
fn a_failed_start_leaves_nothing_behind() {
    let mut site = Site::new();
    let host = site.add_host(1);
    host.sh("docker create --name taken busybox");

    let plan = json!({"containers": {
        "no-image": {"image": "127.0.0.1:1/missing"},
        "no-program": {"image": "busybox", "command": ["missing"]},
        "no-service": {"image": "busybox", "service": "missing"},
        "taken": {"image": "busybox"},
    }});
    host.set_plan(&plan.to_string());
    start_agent(&host, "192.168.99.1 /run/plan.json");

    // A plan that cannot be read changes nothing, so the agent neither tries again nor cleans up later.
    host.eventually("test $(grep -c 'cannot start a container' /run/agent.log) -ge 4");
    host.set_plan("");
    host.eventually("grep 'cannot apply the plan' /run/agent.log");

    expect_nothing_left(&host);
    assert_eq!(
        host.sh("docker ps -a --format '{{.Names}} {{.State}}'"),
        "taken created"
    );
}

/// Replaces the client by `web-2`, whose pause container is on Docker's bridge as the guide allows.
fn start_replica_on_a_bridge(host: &Host) {
    // The replica makes a request at once, and fails at each start after `/tmp/crashed` has been created.
    let script = "test ! -e /tmp/crashed; trap exit TERM; wget -qO- http://web; \
                  echo hello from web-2 > /tmp/index.html; httpd -f -h /tmp & wait";
    let spec = json!({"image": "busybox", "command": ["sh", "-ec", script], "service": "web"});

    // The agent takes over a pause container that has its label. Without a plan, it removes nothing meanwhile.
    host.set_plan("?");
    host.eventually("grep 'plan.json: expected value' /run/agent.log");
    host.sh(&format!(
        "docker run -d --name web-2-pause --label 'docker-agent.workload={}' \
         --dns 127.0.0.11 -p 80 busybox sleep inf",
        json!(["web-2", spec])
    ));
    host.set_plan(&json!({"containers": {"web-2": spec}}).to_string());

    let port = "$(docker port web-2-pause 80 | head -n 1 | cut -d : -f 2)";
    let answer = host.eventually(&format!("curl -sm 2 192.168.99.2:{port}"));
    assert_eq!(answer, "hello from web-2");
    assert_eq!(host.sh("docker logs web-2 2>&1"), GREETING);
}

/// Its pause container lives on, and so do its attachment and its own name.
fn a_crashed_replica_gets_no_requests(first: &Host, second: &Host) {
    let requests = "docker exec web-1 sh -ec 'for i in 1 2 3 4 5 6; do wget -qO- http://web; done'";
    first.eventually(&format!("{requests} | grep web-2"));

    second.sh("docker exec web-2 touch /tmp/crashed && docker kill web-2");
    assert_eq!(first.eventually(requests), [GREETING; 6].join("\n"));
    first.sh("docker exec web-1 ping -c 1 web-2");
}

/// Runs it as an ordinary user with the capabilities that the guide lists.
fn start_agent(host: &Host, arguments: &str) {
    let set = "-all,+net_admin,+sys_admin,+net_raw,+net_bind_service,+sys_ptrace";
    host.sh("install -d -m 700 -o nobody /var/lib/docker-agent");
    host.start("agent", &format!(
        "setpriv --reuid nobody --regid nogroup --clear-groups --inh-caps {set} --ambient-caps {set} \
         docker-agent {arguments}"
    ));
}

/// Checks that the client has started this often, and that its first request has succeeded each time.
#[track_caller]
fn expect_starts(host: &Host, count: usize) {
    host.eventually(&format!(
        "docker inspect client; test $(docker logs client 2>&1 | wc -l) -ge {count}"
    ));
    assert_eq!(
        host.sh("docker logs client 2>&1"),
        vec![GREETING; count].join("\n")
    );
}

/// Checks that the workload's attachment belongs to the ID of its pause container.
#[track_caller]
fn expect_owner(host: &Host, name: &str) {
    let id = host.sh(&format!("docker inspect -f '{{{{.Id}}}}' {name}-pause"));
    host.sh(&format!(
        r#"grep -r '"Owner":"{id}"' /var/lib/docker-agent/attachments"#
    ));
}

#[track_caller]
fn expect_nothing_left(host: &Host) {
    host.eventually("test -z \"$(docker ps -aqf label=docker-agent.workload)\"");

    // The tunnels of encrypted networks are veth pairs too, and belong to the node.
    host.eventually("! ip -o link show type veth | grep -Ev ': (eth1@|swarm-|ov[0-9a-f]{6})'");
}

const GREETING: &str = "hello from web-1";
