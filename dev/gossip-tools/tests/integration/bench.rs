//! `gossip-tools bench` with a small cluster.

use std::process::{Command, Stdio};

use serde_json::Value;

#[test(slow, namespaces, programs("ip", "unshare"))]
fn six_agents_join_and_detect_a_failure() {
    let report = run("fast");
    assert!(median(&report, "fast/n6/storm_last") < 60.0, "{report}");
    assert!(median(&report, "fast/n6/kill_last") < 60.0, "{report}");
    assert!(median(&report, "fast/n6/idle_rss") < 64.0, "{report}");
    assert!(median(&report, "fast/n6/idle_bytes") > 0.0, "{report}");
}

#[test(slow, namespaces, programs("ip", "serf", "unshare"))]
fn a_mixed_cluster_joins_and_detects_a_failure() {
    let report = run("mixed");
    assert!(median(&report, "mixed/n6/storm_last") < 60.0, "{report}");
    assert!(median(&report, "mixed/n6/kill_last") < 60.0, "{report}");
}

/// The results as JSON.
fn run(cluster: &str) -> Value {
    let program = env!("CARGO_BIN_EXE_gossip-tools");
    let args = [
        "bench", "--nodes", "6", "--rounds", "1", "--kills", "1", "--idle", "1", "--settle", "0",
        "--json",
    ];
    let mut command = Command::new(program);
    let output = command
        .args(args)
        .args(["--peers", cluster])
        .stderr(Stdio::piped())
        .output()
        .unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    if output.status.code() == Some(3) {
        // `unshare` also needs a PID namespace with its own /proc, which containers may forbid.
        test_harness::cannot_run(errors.trim());
    }

    let report: Value =
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{errors}"));
    assert!(
        output.status.success() && report["failures"].as_array().unwrap().is_empty(),
        "{report}"
    );
    report
}

fn median(report: &Value, name: &str) -> f64 {
    let row = report["rows"]
        .as_array()
        .unwrap()
        .iter()
        .find(|row| row["what"] == name);
    row.unwrap_or_else(|| panic!("no {name} in {report}"))["median"]
        .as_f64()
        .unwrap()
}
