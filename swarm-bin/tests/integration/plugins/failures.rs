//! Daemons that are down or frozen, plugins that are killed, and runtimes that send no DEL.

use std::thread;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use test_harness::wait_until;

use super::host::{Host, TIMEOUT, assert_code, start_swarm};

#[test(slow, programs("nsenter", "ip"))]
fn a_del_while_the_daemon_is_down_is_not_lost_and_check_raises_no_alarm() {
    let cluster = start_swarm(2);
    let host = Host::new(&cluster, 1);
    host.add("gone");
    host.add("back");
    let result = host.add("stays");
    let check = host.cni("CHECK", "stays").key("prevResult", result);

    host.kill_daemon(cluster.nodes[1].daemon_pid);
    for container in ["gone", "gone", "back"] {
        host.call(&host.cni("DEL", container)).unwrap();
    }
    assert_eq!(host.notes(), 2);

    // CHECK runs all the time while the daemon starts.
    thread::scope(|scope| {
        let start = scope.spawn(|| host.start_daemon());
        loop {
            assert_eq!(host.call(&check), Ok(Value::Null));
            if start.is_finished() {
                break;
            }
        }
    });
    host.call(&host.cni("ADD", "back")).unwrap();
    assert_eq!(host.call(&check), Ok(Value::Null));

    assert_eq!(host.notes(), 0);
    assert_eq!(host.names(), ["back", "stays"]);
    wait_until("the interface is gone", TIMEOUT, || {
        !host.interfaces("gone").contains("eth0")
    });
}

#[test(slow, programs("nsenter", "ip"))]
fn no_call_waits_for_a_frozen_daemon_and_none_has_a_late_effect() {
    let cluster = start_swarm(1);
    let host = Host::new(&cluster, 0);
    host.add("gone");
    let result = host.add("stays");
    host.create_namespace("late");

    let daemon = Pid::from_raw(cluster.nodes[0].daemon_pid.try_into().unwrap());
    kill(daemon, Signal::SIGSTOP).unwrap();
    let calls = [
        host.cni("ADD", "late"),
        host.cni("DEL", "gone"),
        host.cni("CHECK", "stays").key("prevResult", result),
        host.cni("STATUS", ""),
    ];
    let [add, del, check, status] = thread::scope(|scope| {
        let threads = calls.each_ref().map(|call| scope.spawn(|| host.call(call)));
        threads.map(|thread| thread.join())
    });
    kill(daemon, Signal::SIGCONT).unwrap();

    assert_code(add.unwrap(), 11, "timeout");
    assert_code(status.unwrap(), 51, "timeout");
    assert_eq!(del.unwrap(), Ok(Value::Null));
    assert_eq!(check.unwrap(), Ok(Value::Null));

    // The requests are still in the socket. This one comes after them, and needs the leader too.
    wait_until("the notes are executed", TIMEOUT, || host.notes() == 0);
    host.add("next");
    assert_eq!(host.names(), ["next", "stays"]);
}

#[test(variant, programs("nsenter", "ip"))]
fn two_hundred_cycles_with_kills_and_lost_dels_leave_nothing_behind() {
    let cluster = start_swarm(2);
    let manager = Host::new(&cluster, 0);
    let host = Host::new(&cluster, 1);
    manager.run("service create --name web --network app --attachable");

    // The node has the links of a network only while it has a workload in it.
    host.add("stays");
    let links_before = links(host);
    let endpoints_before = endpoints(manager);

    let mut daemon = cluster.nodes[1].daemon_pid;
    for round in 0..ROUNDS {
        thread::scope(|scope| {
            for cycle in round * CYCLES_AT_ONCE..(round + 1) * CYCLES_AT_ONCE {
                scope.spawn(move || run_cycle(host, cycle));
            }

            if round % 2 == 1 {
                thread::sleep(Duration::from_millis(100 * round));
                host.kill_daemon(daemon);
                daemon = host.start_daemon();
            }
        });
    }

    wait_until("nothing is left", TIMEOUT, || {
        host.names() == ["stays"]
            && links(host) == links_before
            && endpoints(manager) == endpoints_before
    });
    assert_eq!(host.notes(), 0);
    manager.run("ipam audit");
}

/// The life of one container. Any call may fail, because the daemon is killed meanwhile.
fn run_cycle(host: Host<'_>, cycle: u64) {
    let container = format!("c{cycle}");
    let path = host.path(&container);

    // The host's end of this veth pair exists for as long as anything keeps the namespace alive.
    host.shell(&format!(
        "touch {path}; unshare --net={path} ip link add inner type veth peer name witness{cycle} netns 1"
    ))
    .expect_success();

    let args = if cycle.is_multiple_of(3) {
        "SERVICE=web"
    } else {
        ""
    };
    let add = host.cni("ADD", &container).variable("CNI_ARGS", args);
    let del = host.cni("DEL", &container);
    let delay = Duration::from_millis(cycle * 7 % 150);

    if cycle % 5 < 2 {
        let plugin = host.start(&add);
        thread::sleep(delay);
        plugin.kill();
    } else if let Err(error) = host.call(&add) {
        assert_eq!(error["code"], 11, "{error}");
    }

    match cycle % 4 {
        0 => {} // the DEL is lost
        1 => {
            let plugin = host.start(&del);
            thread::sleep(delay);
            plugin.kill();
        }
        _ => assert_eq!(host.call(&del), Ok(Value::Null)),
    }
    host.remove_namespace(&container);
}

/// The names of the host's links.
fn links(host: Host<'_>) -> Vec<String> {
    let lines = host.shell("ip -brief link").expect_success();
    let names = lines
        .lines()
        .filter_map(|line| line.split(['@', ' ']).next());
    let mut names: Vec<String> = names.map(str::to_owned).collect();
    names.sort();
    names
}

/// The endpoints that the managers know. The node keeps the addresses of stopped containers.
fn endpoints(manager: Host<'_>) -> Vec<String> {
    let network = &manager.json("network inspect app")[0];
    let containers = network["Containers"].as_object().unwrap();
    containers.keys().cloned().collect()
}

const ROUNDS: u64 = 10;
const CYCLES_AT_ONCE: u64 = 20;
