//! The benchmarks run and print a report. The results themselves are not checked.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::print_stdout,
    missing_docs,
    reason = "tests"
)]

use std::process::{Command, Output, Stdio};
use std::time::Duration;
use std::{fs, thread};

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, geteuid};
use serde_json::Value;

#[test]
fn the_report_has_rows_and_no_files_remain() {
    let Some(temporary) = set_up() else { return };
    let line = "dataplane --rounds 1 --seconds 0.2 --only raw,kernel_plane --json";
    let output = swarm_bench(line, &temporary).output().unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{}", stderr(&output));
    let report: Value = serde_json::from_str(&report).expect("one JSON object");
    assert_eq!(
        (&report["benchmark"], &report["rounds"]),
        (&"dataplane".into(), &1.into())
    );
    let median = |what: &str| {
        let row = report["rows"]
            .as_array()
            .unwrap()
            .iter()
            .find(|row| row["what"] == what);
        row.and_then(|row| row["median"].as_f64())
            .unwrap_or_else(|| panic!("no {what} in {report}"))
    };
    for layout in ["raw", "kernel_plane"] {
        for measure in [
            "tcp_bulk",
            "pps64",
            "tcp_rr_p50",
            "tcp_rr_p99",
            "tcp_bulk_cores",
        ] {
            assert!(
                median(&format!("{layout}/{measure}")) > 0.0,
                "{layout}/{measure}"
            );
        }
    }
    assert_eq!(
        (&report["absent"], &report["failed"]),
        (&Value::Array(vec![]), &Value::Array(vec![]))
    );
    assert_eq!(
        fs::read_dir(temporary.path()).unwrap().count(),
        0,
        "files are left"
    );
}

#[test]
fn the_mesh_is_measured_with_a_whole_swarm() {
    let Some(temporary) = set_up() else { return };
    let line = "mesh --services 3 --changes 2 --rounds 1 --seconds 0.1 --json";
    let output = swarm_bench(line, &temporary).output().unwrap();
    assert!(output.status.success(), "{}", stderr(&output));
    let report: Value = serde_json::from_slice(&output.stdout).expect("one JSON object");
    let rows: Vec<&str> = report["rows"]
        .as_array()
        .unwrap()
        .iter()
        .filter_map(|row| row["what"].as_str())
        .collect();
    for row in [
        "mesh/requests/vs_masquerade",
        "mesh/connections/vs_direct",
        "change/all_nodes",
        "change/daemon_cpu",
    ] {
        assert!(rows.contains(&row), "no {row} in {report}");
    }
    assert_eq!(
        fs::read_dir(temporary.path()).unwrap().count(),
        0,
        "files are left"
    );
}

#[test]
fn no_acknowledged_write_is_lost_in_any_fault() {
    let Some(temporary) = set_up() else { return };
    let output = swarm_bench("faults --count 6 --json", &temporary)
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", stderr(&output));
    let report: Value = serde_json::from_slice(&output.stdout).expect("one JSON object");
    let rows = report["rows"].as_array().unwrap();
    assert_eq!(
        rows.iter()
            .filter(|row| row["what"].as_str().unwrap().ends_with("/recovery"))
            .count(),
        6
    );
    let lost = rows
        .iter()
        .find(|row| row["what"] == "lost_writes")
        .unwrap();
    assert_eq!(lost["max"], 0.0, "{report}");
    assert_eq!(
        fs::read_dir(temporary.path()).unwrap().count(),
        0,
        "files are left"
    );
}

#[test]
fn an_interrupt_ends_everything() {
    let Some(temporary) = set_up() else { return };
    let line = "dataplane --rounds 900 --seconds 0.2 --only kernel_plane,user_plane --tests tcp_rr";
    let child = swarm_bench(line, &temporary)
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let dir = temporary.path().to_owned();
    let built = || {
        fs::read_dir(&dir)
            .unwrap()
            .flatten()
            .any(|made| made.path().join("user_plane").exists())
    };
    for _ in 0..200 {
        if built() {
            break;
        }
        thread::sleep(Duration::from_millis(100));
    }
    thread::sleep(Duration::from_millis(300));
    kill(
        Pid::from_raw(i32::try_from(child.id()).unwrap()),
        Signal::SIGINT,
    )
    .unwrap();
    let output = child.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(130), "{}", stderr(&output));
    assert_eq!(
        fs::read_dir(temporary.path()).unwrap().count(),
        0,
        "files are left"
    );
    let marker = dir.display().to_string();
    let processes = fs::read_dir("/proc").unwrap().flatten();
    let left = processes.filter(|process| {
        let line = fs::read(process.path().join("cmdline")).unwrap_or_default();
        String::from_utf8_lossy(&line).contains(&marker)
    });
    assert_eq!(left.count(), 0, "processes are left");
}

#[test]
fn the_list_needs_no_root_and_unknown_layouts_are_named() {
    let temporary = tempfile::tempdir().unwrap();
    let output = swarm_bench("dataplane --list", &temporary)
        .output()
        .unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    for layout in ["docker", "kernel_plane", "user_plane_sealed", "nebula"] {
        assert!(
            report.lines().any(|line| line.starts_with(layout)),
            "{report}"
        );
    }
    let output = swarm_bench("dataplane --only nobody", &temporary)
        .output()
        .unwrap();
    assert!(
        !output.status.success() && stderr(&output).contains("\"nobody\""),
        "{}",
        stderr(&output)
    );
}

/// Returns a temporary directory; `None` without root or namespaces.
fn set_up() -> Option<tempfile::TempDir> {
    if !geteuid().is_root() {
        println!("skipped: the benchmark of the data plane (needs root)");
        return None;
    }
    if overlay_linux::netns::NetNs::create().is_err() {
        println!("skipped: the benchmark of the data plane (network namespaces are not permitted)");
        return None;
    }
    Some(tempfile::tempdir().unwrap())
}

fn swarm_bench(line: &str, temporary: &tempfile::TempDir) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_swarm-bench"));
    command
        .args(line.split(' '))
        .env("TMPDIR", temporary.path())
        .stdin(Stdio::null());
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}
