//! `gossip-agent` as a process.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use serde_json::Value;
use test_harness::scaled;

#[test(programs("kill"))]
fn agents_print_events_run_commands_and_leave() {
    let (addr_a, addr_b) = (addr(81, 1), addr(81, 2));
    let mut a = Agent::start(&["--bind", &addr_a, "--name", "a", "--serf"]);
    let args = [
        "--bind", &addr_b, "--name", "b", "--tag", "role=web", "--join", &addr_a,
    ];
    let mut b = Agent::start(&args);
    let join = a.wait("member-join");
    assert_eq!(
        (&join["name"], &join["addr"]),
        (&"b".into(), &addr_b.into())
    );
    assert!(join["t_ms"].as_u64().unwrap() > 1_700_000_000_000);
    assert_eq!(b.wait("member-join")["name"], "a");
    a.send("members");
    let members = a.wait("members");
    assert_eq!(members["members"][1]["tags"]["role"], "web", "{members}");
    a.send("event deploy now and here");
    let event = b.wait("user");
    assert_eq!(
        (&event["name"], &event["payload"]),
        (&"deploy".into(), &"now and here".into())
    );
    let kill = Command::new("kill")
        .args(["-TERM", &b.child.id().to_string()])
        .status()
        .unwrap();
    assert!(kill.success());
    assert_eq!(a.wait("member-leave")["name"], "b");
    assert!(b.child.wait().unwrap().success());
    a.send("leave");
    a.wait("left");
    assert!(a.child.wait().unwrap().success());
}

#[test]
fn agents_publish_read_and_withdraw_records() {
    let (addr_a, addr_b) = (addr(86, 3), addr(86, 4));
    let mut a = Agent::start(&["--bind", &addr_a, "--name", "a"]);
    let mut b = Agent::start(&["--bind", &addr_b, "--name", "b", "--join", &addr_a]);
    a.wait("member-join");
    b.send("join-network web");
    a.send("publish web task-1 10.0.9.2 and more");
    a.send("publish web/ports task-1 80");
    let records = b.wait_for_records("web", 1);
    let fields =
        ["key", "owner", "phase", "value"].map(|field| records[0][field].as_str().unwrap());
    assert_eq!(fields, ["task-1", "a", "ready", "10.0.9.2 and more"]);
    assert_eq!(records[0]["stale"], false);
    assert_eq!(b.wait_for_records("web/ports", 1)[0]["value"], "80");
    a.send("withdraw web task-1");
    b.wait_for_records("web", 0);
    a.send("leave");
    a.wait("left");
}

#[test]
fn errors_have_the_address_and_the_reason() {
    let (addr_a, addr_b) = (addr(86, 7), addr(86, 8));
    let keys = ["AAECAwQFBgcICQoLDA0ODw==", "AQECAwQFBgcICQoLDA0ODw=="];
    let mut a = Agent::start(&["--bind", &addr_a, "--name", "a", "--key", keys[0]]);
    // An agent that answers commands is listening.
    a.send("members");
    a.wait("members");
    let b = Agent::start(&[
        "--bind", &addr_b, "--name", "b", "--key", keys[1], "--join", &addr_a,
    ]);
    // An attempt can also time out.
    let has_other_key = || {
        b.wait("join-failed")["why"]
            .as_str()
            .unwrap()
            .contains("same encryption keys")
    };
    assert!((0..3).any(|_| has_other_key()));
    let in_use = Command::new(PROGRAM)
        .args(["--bind", &addr_a])
        .output()
        .unwrap();
    assert_eq!(in_use.status.code(), Some(1));
    assert!(
        String::from_utf8_lossy(&in_use.stderr)
            .contains(&format!("{addr_a}: Address already in use"))
    );
    drop(a);
}

#[test]
fn invalid_arguments_are_named() {
    let help = Command::new(PROGRAM).arg("--help").output().unwrap();
    let text = String::from_utf8_lossy(&help.stdout);
    assert!(help.status.success());
    assert!(
        text.contains("usage: gossip-agent") && text.contains("--profile lan|local|wan"),
        "{text}"
    );
    for (args, message) in [
        (["--bind", "nowhere"], "--bind nowhere: not IP:PORT"),
        (["--key", "eA=="], "16, 24 or 32 bytes, not 1"),
        (["--wrong", "x"], "no option --wrong"),
    ] {
        let output = Command::new(PROGRAM).args(args).output().unwrap();
        assert_eq!(output.status.code(), Some(2));
        assert!(
            String::from_utf8_lossy(&output.stderr).contains(message),
            "{output:?}"
        );
    }
}

struct Agent {
    child: Child,
    events: Receiver<Value>,
}

impl Agent {
    fn start(args: &[&str]) -> Self {
        let mut command = Command::new(PROGRAM);
        let mut child = command
            .args(args)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let stdout = BufReader::new(child.stdout.take().unwrap());
        let (sender, events) = channel();
        std::thread::spawn(move || {
            for line in stdout.lines() {
                if sender
                    .send(serde_json::from_str(&line.unwrap()).unwrap())
                    .is_err()
                {
                    return;
                }
            }
        });
        Self { child, events }
    }

    fn send(&mut self, command: &str) {
        writeln!(self.child.stdin.as_mut().unwrap(), "{command}").unwrap();
    }

    /// Waits until a table has this number of records.
    fn wait_for_records(&mut self, table: &str, count: usize) -> Vec<Value> {
        let end = Instant::now() + scaled(TIMEOUT);
        loop {
            self.send(&format!("records {table}"));
            let records = self.wait("records")["records"].as_array().unwrap().clone();
            if records.len() == count {
                return records;
            }
            assert!(Instant::now() < end, "{records:?}");
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Waits for the next event of this kind and skips others.
    fn wait(&self, kind: &str) -> Value {
        let end = Instant::now() + scaled(TIMEOUT);
        loop {
            let remaining = end.saturating_duration_since(Instant::now());
            let event = self
                .events
                .recv_timeout(remaining)
                .unwrap_or_else(|_| panic!("no event {kind}"));
            if event["event"] == kind {
                return event;
            }
        }
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A loopback address that other runs of these tests do not use.
fn addr(net: u8, host: u8) -> String {
    format!("127.{net}.{}.{host}:7946", std::process::id() % 200 + 20)
}

const PROGRAM: &str = env!("CARGO_BIN_EXE_gossip-agent");
const TIMEOUT: Duration = Duration::from_secs(15);
