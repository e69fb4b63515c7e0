//! The benchmarks run, print a report and leave nothing behind. The results are not checked.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

#[macro_use]
extern crate test_harness;

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, ExitCode, Output, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use test_harness::{runtime_layer, wait_until};

fn main() -> ExitCode {
    test_harness::set_kernel_check(overlay_dataplane::check_kernel);
    test_harness::main()
}

#[test(slow, root, programs("chrt", "ethtool", "nsenter"))]
fn each_data_plane_gets_its_rows() {
    for layer in ["base", "docker", "images"] {
        runtime_layer(layer);
    }
    let report = report(
        "dataplane --rounds 1 --seconds 0.01 --only \
         docker_vip,docker_mesh,swarm_mesh,embedded,swarm_encrypted,swarm_local_encrypted",
    );

    let mut names = vec![
        "swarm_encrypted/flood_per_round_trip".to_owned(),
        "swarm_encrypted/busiest_thread".to_owned(),
    ];
    for test in ["tcp_bulk", "pps64", "tcp_rr", "tcp_connect"] {
        names.extend([
            format!("docker_vip/{test}"),
            format!("swarm_mesh/{test}/vs_docker"),
            format!("embedded/{test}"),
            format!("swarm_local_encrypted/{test}"),
        ]);
    }
    for name in names {
        let row = row(&report, &name);
        assert!(row["median"].as_f64().unwrap() > 0.0, "{row}");
    }
    assert_eq!(row(&report, "swarm_encrypted/busiest_thread")["must"], 70.0);
    assert_eq!(report["absent"], json!([]));
    assert_eq!(report["failed"], json!([]));

    let this = env!("CARGO_BIN_EXE_swarm-bench");
    let benchmark = "dataplane --rounds 1 --seconds 0.01 --only raw --tests tcp_bulk";
    let temp = tempfile::tempdir().unwrap();
    let line = format!("compare --json --turns 2 {this} {benchmark}");
    let output = swarm_bench(&line, temp.path()).output().unwrap();
    assert!(output.status.success(), "{}", stderr(&output));
    let ratios = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(row(&ratios, "raw/tcp_bulk/vs_other")["unit"], "ratio");
}

#[test(slow, root)]
fn the_mesh_is_measured_with_a_whole_swarm() {
    let report = report("mesh --services 3 --changes 1 --monitoring 1");

    for name in [
        "change/all_nodes",
        "monitoring/watched_cpu",
        "monitoring/idle_memory",
    ] {
        assert!(
            row(&report, name)["median"].as_f64().unwrap() > 0.0,
            "{name}"
        );
    }
}

#[test(slow, root, programs("ss"))]
fn the_store_is_measured_with_embedded_nodes() {
    let report = report(
        "store --rounds 1 --seconds 0.2 --clients 6 --nodes 4 --keys 100 --idle 2 --failovers 1 --workloads 2",
    );

    for name in [
        "writes",
        "concurrent_reads/vs_manager",
        "watch/all_nodes",
        "idle_traffic/vs_empty",
        "failover/silent/vs_idle",
        "proxy_traffic/vs_idle",
    ] {
        let row = row(&report, &format!("store/{name}"));
        assert!(row["median"].as_f64().unwrap() > 0.0, "{row}");
    }
}

// Beside the other benchmarks, its unoptimised daemons get too little CPU time to send their heartbeats.
#[test(slow, root, alone)]
#[ignore = "takes minutes"]
fn a_growing_swarm_is_measured() {
    let report = report("nodes --nodes 14 --idle 1 --flows 0");

    for name in ["join/cpu/full", "idle/large/traffic", "tasks/running"] {
        let row = row(&report, name);
        assert!(row["median"].as_f64().unwrap() > 0.0, "{row}");
    }
    assert_eq!(row(&report, "nodes/declared_down")["max"], 0.0, "{report}");

    let churn = self::report("churn --cycles 25");
    assert!(row(&churn, "worker/memory/end")["min"].as_f64().unwrap() > 0.0);
}

#[test(slow, root, programs("mkfs.ext4", "nsenter", "strace", "xfs_io"))]
#[ignore = "takes minutes"]
fn no_acknowledged_write_is_lost_in_a_fault() {
    let report = report("faults --count 13");

    let recoveries = report["rows"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|row| row["what"].as_str().unwrap().ends_with("/recovery"));
    assert_eq!(recoveries.count(), 13);
    assert_eq!(row(&report, "lost_writes")["max"], 0.0, "{report}");
}

#[test(slow, root, programs("mkfs.ext4", "nsenter", "strace", "xfs_io"))]
fn a_trial_that_fails_is_counted_and_the_next_one_runs() {
    // With this `cp`, the clone has no disk.
    let [temp, programs] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    symlink("/bin/true", programs.path().join("cp")).unwrap();
    let path = std::env::var("PATH").unwrap();

    let output = swarm_bench("faults --count 2 --only clone,kill --json", temp.path())
        .env("PATH", format!("{}:{path}", programs.path().display()))
        .output()
        .unwrap();

    assert_eq!(output.status.code(), Some(1), "{}", stderr(&output));
    assert!(stderr(&output).contains("clone, Leader: NOT RECOVERED"));
    assert_no_files(temp.path());

    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    let value = |name| row(&report, name)["max"].as_f64().unwrap();
    assert_eq!(value("faults"), 2.0);
    assert_eq!(value("unrecovered_faults"), 1.0);
    assert_eq!(value("lost_writes"), 0.0);
    assert!(value("acknowledged_writes") > 0.0);
    assert!(value("kill/recovery") > 0.0);
}

/// After SIGKILL a single datagram can be lost: the one that the daemon was forwarding.
/// Alone, because the next daemon must answer before a request times out.
#[test(slow, root, alone)]
fn no_request_fails_while_a_daemon_is_replaced() {
    let report = report("restart --rounds 1");

    assert_eq!(row(&report, "restart/term/failed")["max"], 0.0, "{report}");
    assert!(
        row(&report, "restart/kill/failed")["max"].as_f64().unwrap() <= 2.0,
        "{report}"
    );
    assert!(
        row(&report, "restart/kill/requests")["min"]
            .as_f64()
            .unwrap()
            >= 10.0
    );
}

#[test(slow, root, programs("iptables", "nft", "ip"))]
fn jobs_and_the_cni_plugin_are_measured_beside_the_reference_plugins() {
    let reference = runtime_layer("base").join("usr/lib/cni");
    let report = report(&format!(
        "attach --only burst,workloads,tap,worker,plugin --rounds 1 --calls 1 --at-once 3 --present 3 --cni-plugins {}",
        reference.display()
    ));

    for name in [
        "burst/first_packet/vs_bridge",
        "workloads/cpu/vs_alone",
        "tap/cpu/vs_bridge",
        "worker/cpu/vs_ip",
    ] {
        let row = row(&report, &format!("job/{name}"));
        assert!(row["median"].as_f64().unwrap() > 0.0, "{row}");
    }

    for situation in ["first", "alone", "at_once", "present"] {
        for operation in ["add", "del"] {
            let row = row(&report, &format!("{operation}/{situation}/vs_bridge"));
            assert!(row["median"].as_f64().unwrap() > 0.0, "{row}");
        }
    }
    assert!(row(&report, "attach/by_name")["median"].as_f64().unwrap() > 0.0);
    assert_eq!(row(&report, "attach/memory")["must"], 100.0);
}

#[test(slow, root, programs("nsenter"))]
fn containers_are_measured_beside_dockers_swarm_mode() {
    for layer in ["base", "docker", "images"] {
        runtime_layer(layer);
    }
    let report =
        report("containers --rounds 1 --large-rounds 1 --replicas 3 --updates 2 --containers 4");

    for name in [
        "create/two_nodes/vs_docker",
        "create/one_node/vs_docker",
        "update/requests",
        "containers/memory",
        "containers/private",
    ] {
        let row = row(&report, name);
        assert!(row["median"].as_f64().unwrap() > 0.0, "{row}");
    }
    assert_eq!(row(&report, "update/failed")["max"], 0.0, "{report}");
}

#[test(slow, root, programs("nsenter", "strace"))]
fn idle_nodes_are_measured_beside_dockers_swarm_mode() {
    for layer in ["base", "docker", "docker-stable", "images"] {
        runtime_layer(layer);
    }
    let report = report("idle --rounds 1 --seconds 16 --settle 1 --containers 1");

    for name in [
        "worker/traffic/vs_docker",
        "worker/cpu/vs_docker",
        "worker/memory/pause",
        "follower/traffic/vs_docker",
        "crash_loop/disk/vs_docker",
        "failover/vs_docker",
    ] {
        let row = row(&report, name);
        assert!(row["median"].as_f64().unwrap() > 0.0, "{row}");
    }
    assert_eq!(row(&report, "worker/fsyncs")["must"], 10.0);
}

#[test(variant, root, programs("nsenter"))]
fn commands_are_measured_beside_dockers_swarm_mode() {
    for layer in ["base", "docker", "docker-stable", "images"] {
        runtime_layer(layer);
    }
    let report = report("commands --rounds 1 --scales 1");

    for name in [
        "logs/service_follow/5000/vs_docker",
        "tasks/list/2/vs_docker",
        "containers/inspect/2/vs_docker",
        "create/container/10/vs_docker",
        "configs/start_task/5/vs_docker",
        "files/exec/10/vs_docker",
        "geometric_mean",
    ] {
        let row = row(&report, name);
        assert!(row["median"].as_f64().unwrap() > 0.0, "{row}");
    }
    assert_eq!(row(&report, "logs/service/5000/vs_docker")["must"], 0.9);
}

#[test(slow, root, programs("ethtool"))]
fn an_interrupt_ends_everything() {
    let temp = tempfile::tempdir().unwrap();
    let line = "dataplane --rounds 900 --seconds 0.2 --only kernel_plane,embedded --tests tcp_rr";
    let child = swarm_bench(line, temp.path())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    wait_until("the last testbed exists", Duration::from_secs(20), || {
        fs::read_dir(temp.path())
            .unwrap()
            .flatten()
            .any(|sandbox| sandbox.path().join("kernel_plane").exists())
    });

    kill(
        Pid::from_raw(child.id().try_into().unwrap()),
        Signal::SIGINT,
    )
    .unwrap();
    let output = child.wait_with_output().unwrap();

    assert_eq!(output.status.code(), Some(130));
    assert_no_files(temp.path());
    for process in fs::read_dir("/proc").unwrap().flatten() {
        let args = fs::read_to_string(process.path().join("cmdline")).unwrap_or_default();
        assert!(
            !args.contains(temp.path().to_str().unwrap()),
            "still runs: {args}"
        );
    }
}

#[test]
fn the_list_needs_no_root_and_unknown_layouts_are_named() {
    let temp = tempfile::tempdir().unwrap();

    let output = swarm_bench("dataplane --list", temp.path())
        .output()
        .unwrap();
    let list = String::from_utf8_lossy(&output.stdout);
    for layout in [
        "docker",
        "kernel_plane",
        "swarm_local_encrypted",
        "wireguard_go",
    ] {
        assert!(list.lines().any(|line| line.starts_with(layout)), "{list}");
    }

    let output = swarm_bench("dataplane --only nobody", temp.path())
        .output()
        .unwrap();
    assert!(!output.status.success());
    assert!(
        stderr(&output).contains("\"nobody\""),
        "{}",
        stderr(&output)
    );
}

/// Runs a benchmark that must succeed.
fn report(line: &str) -> Value {
    let temp = tempfile::tempdir().unwrap();
    let output = swarm_bench(line, temp.path())
        .arg("--json")
        .output()
        .unwrap();

    assert!(output.status.success(), "{}", stderr(&output));
    assert_no_files(temp.path());
    serde_json::from_slice(&output.stdout).unwrap()
}

fn row<'a>(report: &'a Value, name: &str) -> &'a Value {
    report["rows"]
        .as_array()
        .unwrap()
        .iter()
        .find(|row| row["what"] == name)
        .unwrap_or_else(|| panic!("no {name} in {report}"))
}

fn swarm_bench(line: &str, temp: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_swarm-bench"));
    command
        .args(line.split(' '))
        .env("TMPDIR", temp)
        .stdin(Stdio::null());
    command
}

fn assert_no_files(dir: &Path) {
    assert_eq!(fs::read_dir(dir).unwrap().count(), 0, "files are left");
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}
