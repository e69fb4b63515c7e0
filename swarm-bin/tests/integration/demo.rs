//! `swarm-bin demo`, as root and as an ordinary user.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;
use test_harness::{scaled, wait_until};

use crate::common::{
    BEFORE_HEARTBEAT_TIMEOUT, Cluster, CommandOutput, User, UserSession, all_namespaces,
    is_running, namespaces,
};

#[test(slow, root, alone)]
fn every_step_of_the_demo_succeeds_as_root() {
    every_step_succeeds(User::Root);
}

#[test(alone)]
fn every_step_of_the_demo_succeeds_as_an_ordinary_user() {
    every_step_succeeds(User::Ordinary);
}

#[test(slow, root, alone, programs("nsenter", "curl"))]
fn the_printed_commands_enter_and_stop_a_kept_demo_as_root() {
    printed_commands_work(User::Root);
}

#[test(slow, alone, programs("nsenter", "curl"))]
fn the_printed_commands_enter_and_stop_a_kept_demo_as_an_ordinary_user() {
    printed_commands_work(User::Ordinary);
}

#[test(slow, programs("curl"))]
fn a_browser_reaches_the_service_while_a_node_is_killed() {
    let session = UserSession::start(User::current());
    let demo: Value = serde_json::from_str(
        &session
            .swarm_bin("demo --keep --json --timeout 180")
            .expect_success(),
    )
    .expect("one JSON object");
    let url = demo["url"].as_str().unwrap();
    let seconds = scaled(Duration::from_secs(8)).as_secs().to_string();
    let curl = |options: &[&str]| {
        CommandOutput::run(
            session
                .command("curl")
                .args(["-s", "-S", "-m", seconds.as_str(), url])
                .args(options),
        )
    };
    let page = curl(&["-H", "Accept: text/html,*/*"]).expect_success();
    assert!(page.starts_with("<!doctype html>"), "{page}");
    assert!(curl(&[]).expect_success().starts_with("hello from"));

    assert!(
        session
            .swarm_bin("demo-kill node99")
            .expect_error()
            .contains("node99")
    );
    let node = session
        .swarm_bin("demo-kill")
        .expect_success()
        .trim()
        .to_owned();
    // At once: the swarm has not noticed it yet.
    for _ in 0..20 {
        curl(&[]).expect_success();
    }
    let error = session
        .swarm_bin(&format!("demo-kill {node}"))
        .expect_error();
    assert!(error.contains("is already powered off"), "{error}");
    let master = demo["nodes"][0]["docker_host"].as_str().unwrap();
    wait_until("the task is replaced", Duration::from_secs(20), || {
        let [nodes, services] =
            ["node", "service"].map(|kind| session.swarm_bin(&format!("-H {master} {kind} ls")));
        nodes.expect_success().contains("Down") && services.expect_success().contains("2/2")
    });

    // The forwarder has used this node so far. The last node has a task now.
    let killed = session.swarm_bin("demo-kill master");
    assert!(
        killed.stderr.contains("tasks are not replaced"),
        "{killed:?}"
    );
    for _ in 0..20 {
        curl(&[]).expect_success();
    }

    session.swarm_bin("demo-stop").expect_success();
    assert_eq!(remaining_demos(&session), Vec::<String>::new());
    assert!(
        session
            .swarm_bin("demo-kill node01")
            .expect_error()
            .contains("no demo is running")
    );
}

#[test(slow)]
fn an_interrupted_demo_leaves_nothing_behind() {
    let session = UserSession::start(User::current());
    for (after, signal) in [(300, "INT"), (2500, "TERM")] {
        // The demo handles signals before it creates its directory.
        let script = format!(
            "'{}' demo --json & demo=$!
             until test -e swarm-demo.*; do sleep 0.01; done
             sleep {}; kill -{signal} $demo; wait $demo; echo $?",
            session.program.display(),
            f64::from(after) / 1000.0,
        );
        // Without job control (-m) the shell lets background processes ignore SIGINT.
        let output =
            CommandOutput::run(session.command("sh").args(["-m", "-c", &script])).expect_success();
        assert_eq!(output.trim(), "1");
        assert_eq!(
            remaining_demos(&session),
            Vec::<String>::new(),
            "after {after} ms"
        );
    }
}

#[test(namespaces, programs("unshare"))]
fn a_limit_on_namespaces_is_named_with_its_remedy() {
    for (kind, limit) in [
        ("pid", 0),
        ("mnt", 0),
        ("uts", 0),
        ("ipc", 2),
        ("net", 0),
        ("net", 2),
    ] {
        // Each user namespace has limits of its own.
        let script =
            format!("echo {limit} >/proc/sys/user/max_{kind}_namespaces; exec \"$0\" demo");
        let mut demo = std::process::Command::new("unshare");
        demo.args(["-Ur", "sh", "-ec", &script, env!("CARGO_BIN_EXE_swarm-bin")]);

        let error = CommandOutput::run(&mut demo).stderr;
        assert!(
            error.contains(&format!("sysctl user.max_{kind}_namespaces=")),
            "{error}"
        );
        assert!(
            !error.contains("No space") && !error.contains("modprobe"),
            "{error}"
        );
    }
}

fn every_step_succeeds(user: User) {
    let session = UserSession::start(user);
    let output = session.swarm_bin("demo --json --requests 200 --timeout 180");
    let story = &output.stderr;
    for part in [
        "1. Form a swarm",
        "master created",
        "2. Run a web service",
        "3. Pull the plug",
    ] {
        assert!(story.contains(part), "{story}");
    }
    assert!(
        story.lines().count() <= 24 && !story.contains("SWMTKN"),
        "{story}"
    );

    let measurements: Value =
        serde_json::from_str(&output.expect_success()).expect("one JSON object");
    println!("{measurements}");
    let seconds = |pointer: &str| {
        measurements
            .pointer(pointer)
            .and_then(Value::as_f64)
            .expect(pointer)
    };
    let count = |pointer: &str| {
        measurements
            .pointer(pointer)
            .and_then(Value::as_u64)
            .expect(pointer)
    };
    assert_eq!(count("/nodes"), 3);
    assert_eq!(
        (count("/requests/sent"), count("/requests/answered")),
        (600, 600)
    );
    assert_eq!(count("/requests/client_address_seen"), 600);
    for (task, share) in measurements["requests"]["by_task"].as_object().unwrap() {
        let share = share.as_u64().unwrap();
        assert!(
            (240..=360).contains(&share),
            "{task} gave {share} of 600 answers"
        );
    }
    assert_eq!(
        measurements["requests"]["by_task"]
            .as_object()
            .unwrap()
            .len(),
        2
    );
    assert!(seconds("/kill/detected_s") < BEFORE_HEARTBEAT_TIMEOUT.as_secs_f64());
    assert!(seconds("/kill/replaced_s") <= seconds("/kill/detected_s"));
    assert_eq!(count("/kill/failed_after_detection"), 0);
    assert!(count("/kill/requests/sent") > 100, "requests continued");
    // Requests that the killed task had accepted are lost; TCP retries the other connections.
    assert!(count("/kill/requests/failed") <= 3);
    assert!(seconds("/kill/replaced_s") < seconds("/total_s"));
    assert_eq!(remaining_demos(&session), Vec::<String>::new());
}

/// Must run alone: the kernel gives the number of a deleted namespace to the next new one.
fn printed_commands_work(user: User) {
    let session = UserSession::start(user);
    let before = all_namespaces();
    // `$(…)` ends only if no background process keeps the output open.
    let script = format!(
        "json=$('{}' demo --keep --json --timeout 180) && echo \"$json\"",
        session.program.display()
    );
    let output = CommandOutput::run(session.command("sh").args(["-c", &script]));
    let cluster = Cluster::from_description(session, &output.expect_success());
    the_description_has_the_documented_keys(&cluster);
    commands_run_on_each_node(&cluster);

    let processes = cluster.processes();
    assert!(
        processes.len() >= 10,
        "a supervisor, three nodes, a client, three daemons, two tasks: {processes:?}"
    );
    let created: BTreeSet<_> = namespaces(&processes)
        .difference(&before)
        .cloned()
        .collect();
    assert!(
        created.len() > 16,
        "four namespaces of each node and the client, and those of the tasks: {created:?}"
    );

    let session = cluster.session();
    let stop = cluster.description["stop"].as_str().unwrap().to_owned();
    CommandOutput::run(session.command("sh").args(["-c", &stop])).expect_success();
    wait_until("no process is left", Duration::from_secs(20), || {
        !processes.iter().copied().any(is_running)
    });
    wait_until("no namespace is left", Duration::from_secs(20), || {
        created.is_disjoint(&all_namespaces())
    });
    assert_eq!(remaining_demos(session), Vec::<String>::new());
    let error = CommandOutput::run(session.command("sh").args(["-c", &stop])).expect_error();
    assert!(
        error.contains("not the directory of a running demo"),
        "{error}"
    );
}

fn the_description_has_the_documented_keys(cluster: &Cluster) {
    let keys = |value: &Value| {
        value
            .as_object()
            .unwrap()
            .keys()
            .cloned()
            .collect::<BTreeSet<_>>()
    };
    assert!(
        keys(&cluster.description).iter().eq([
            "client",
            "engine",
            "nodes",
            "ports_file",
            "stop",
            "url",
            "web_url"
        ]),
        "{}",
        cluster.description
    );
    assert!(keys(&cluster.description["client"]).iter().eq(["pid"]));
    for node in cluster.description["nodes"].as_array().unwrap() {
        assert!(
            keys(node)
                .iter()
                .eq(["daemon_pid", "docker_host", "name", "pid"]),
            "{node}"
        );
    }

    let names: Vec<&str> = cluster
        .nodes
        .iter()
        .map(|node| node.name.as_str())
        .collect();
    assert_eq!(names, ["master", "node01", "node02"]);
}

fn commands_run_on_each_node(cluster: &Cluster) {
    let session = cluster.session();
    for node in &cluster.nodes {
        assert_eq!(
            session
                .run_on_node(node.pid, &["uname", "-n"])
                .expect_success()
                .trim(),
            node.name
        );
        assert_eq!(
            session
                .run_on_node(node.daemon_pid, &["uname", "-n"])
                .expect_success()
                .trim(),
            node.name
        );
        let addresses = session
            .run_in_network(node.pid, &["cat", "/proc/net/fib_trie"])
            .expect_success();
        assert!(addresses.contains(&node.addr), "{}: {addresses}", node.name);
        let first_process = session
            .run_on_node(node.pid, &["cat", "/proc/1/cmdline"])
            .expect_success();
        assert!(first_process.contains("demo-node"), "{first_process}");
        assert!(
            session
                .swarm_bin(&format!("-H {} info", node.docker_host))
                .expect_success()
                .contains(&node.name)
        );
        let answer = cluster
            .curl(cluster.client_pid, &format!("{}:8080", node.addr))
            .expect_success();
        assert!(
            answer.contains("helloworld.") && answer.contains("192.168.99.10"),
            "{answer}"
        );
    }
}

/// Names of demo directories that still exist.
fn remaining_demos(session: &UserSession) -> Vec<String> {
    let names = std::fs::read_dir(&session.home).unwrap().flatten();
    let names = names.map(|entry| entry.file_name().to_string_lossy().into_owned());
    names
        .filter(|name| name.starts_with("swarm-demo"))
        .collect()
}
