//! The store in a swarm of daemons that predate it. `dev/scripts/upgrade` builds that version and runs this test.

use std::{env, path::Path, process::Command};

use overlay_lab::Lab;
use swarm_node::{ErrorKind, Node, Role, store::private_prefix};
use test_cluster::{InProcessNode, Isolation, SubprocessNode};
use test_harness::{wait_for, wait_until};

use super::{Machine, TIMEOUT};

#[test(root, programs("docker"))]
#[ignore = "needs an earlier version: dev/scripts/upgrade runs it"]
fn the_store_works_once_all_managers_are_upgraded() {
    let mut lab = Lab::new().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let [mut first, mut second, late] =
        [1, 2, 3].map(|number| start_old(&mut lab, dir.path(), number));
    docker(&first, "swarm init --advertise-addr eth1").unwrap();
    let [manager_token, worker_token] = ["manager", "worker"]
        .map(|role| docker(&first, &format!("swarm join-token -q {role}")).unwrap());
    join(&second, &manager_token).unwrap();

    let machine = Machine::new(&mut lab, 4);
    let worker = machine.start();
    let ticket = format!("{worker_token}@192.0.2.1:2377").parse().unwrap();
    machine.run(worker.join(&ticket)).unwrap();
    expect_refusal(&machine.program, &worker, "upgrade the leader");

    let (program, manager) = upgrade(&mut first);
    expect_refusal(&program, &manager, "upgrade or demote old2");
    expect_refusal(&machine.program, &worker, "until all managers support it");

    // The last manager must not mistake itself for its previous version.
    let (last_program, last) = upgrade(&mut second);
    wait_until("the store accepts a write", TIMEOUT, || match last_program
        .run(last.store().put("jobs/web", "nginx"))
    {
        Ok(_) => true,
        Err(error) if error.is_retryable() => false,
        Err(error) => panic!("{error}"),
    });
    wait_for("the worker reads it", TIMEOUT, || {
        machine.run(worker.store().get("jobs/web")).ok()?
    });

    // An old daemon can still be a worker, but not a manager.
    join(&late, &worker_token).unwrap();
    let id = docker(&late, "info --format {{.Swarm.NodeID}}").unwrap();
    let error = program
        .run(manager.set_role(id.parse().unwrap(), Role::Manager))
        .unwrap_err();
    assert!(error.to_string().contains("old3 is too old"), "{error}");

    docker(&late, "swarm leave").unwrap();
    let error = join(&late, &manager_token).unwrap_err();
    assert!(error.contains("too old to be a manager"), "{error}");
    program.run(manager.store().delete("jobs/web")).unwrap();
}

fn start_old(lab: &mut Lab, dir: &Path, number: u8) -> SubprocessNode {
    let program = env::var_os("SWARM_BIN_BEFORE").expect("the path of the earlier version");
    let name = format!("old{number}");
    let addr = [192, 0, 2, number].into();
    let mut host = SubprocessNode::boot(lab, dir, &name, addr, Isolation::Network).unwrap();

    host.spawn_daemon(host.daemon_command(program, "data"))
        .unwrap();
    wait_for("the daemon answers", TIMEOUT, || {
        docker(&host, "version").ok()
    });
    host
}

/// Replaces a daemon with a node of this version.
fn upgrade(host: &mut SubprocessNode) -> (InProcessNode, Node) {
    host.terminate_daemon().unwrap();
    let program = InProcessNode::new(&host.name, host.host.netns());
    let builder = Node::builder(host.dir.join("data")).hostname(&host.name);
    let node = program.run(builder.start()).unwrap();
    (program, node)
}

fn expect_refusal(program: &InProcessNode, node: &Node, advice: &str) {
    let store = node.store();
    let key = private_prefix(node.status().id.unwrap()) + "status";
    let errors = wait_for("the election is over", TIMEOUT, || {
        let errors = [
            program.run(store.put(&key, "")).unwrap_err(),
            program.run(store.get(&key)).unwrap_err(),
            program.run(store.watch("").next()).err()?,
        ];
        errors
            .iter()
            .all(|error| !error.is_retryable())
            .then_some(errors)
    });

    for error in errors {
        assert_eq!(error.kind(), ErrorKind::FailedPrecondition, "{error}");
        assert!(error.to_string().contains(advice), "{error}");
    }
}

fn join(host: &SubprocessNode, token: &str) -> Result<String, String> {
    docker(host, &format!("swarm join --token {token} 192.0.2.1:2377"))
}

fn docker(host: &SubprocessNode, line: &str) -> Result<String, String> {
    let socket = format!("unix://{}", host.socket().display());
    let output = Command::new("docker")
        .args(["--host", &socket])
        .args(line.split(' '))
        .output()
        .unwrap();
    if !output.status.success() {
        return Err(String::from_utf8(output.stderr).unwrap());
    }
    Ok(String::from_utf8(output.stdout).unwrap().trim().to_owned())
}
