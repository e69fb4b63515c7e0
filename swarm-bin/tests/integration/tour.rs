//! One short visit to each feature of the daemon whose thorough tests are slow, or need programs
//! such as `docker` and `curl`.

use std::fs;
use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use overlay_lab::Lab;
use overlay_linux::{fast_path::TrafficControl, link::Feature};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use test_cluster::{Isolation, SubprocessNode};
use test_harness::{assert_no_panic, scaled, wait_until};

use crate::common::CommandOutput;

#[test(namespaces, programs("nsenter"))]
fn a_swarm_is_operated_without_other_programs() {
    let dir = tempfile::tempdir().unwrap();
    let mut lab = Lab::new().unwrap();
    let tls = tls_options(dir.path());
    let listeners = "--web --metrics 127.0.0.1:9323 -H tcp://127.0.0.1:2375";
    let manager = Daemon::start(&mut lab, dir.path(), 1, listeners);
    let worker = Daemon::start(&mut lab, dir.path(), 2, &tls);

    // The manager's card is like a cloud VM's, whereas the worker's offloads tunnels like a server's.
    let card = "eth1".parse().unwrap();
    let disabled = manager
        .node
        .host
        .run(|| Feature::TunnelSegmentation.disable(&card));
    disabled.unwrap().unwrap();

    // The worker gets its order over TLS.
    manager.run("swarm init --advertise-addr eth1");
    let token = manager.run("swarm join-token -q worker");
    let join = format!(
        "'{SWARM_BIN}' {tls} swarm join --token {} 192.0.2.1:2377",
        token.trim()
    );
    CommandOutput::run(manager.node.shell(&join).env("HOME", dir.path())).expect_success();

    services_run_and_are_updated(&manager);
    the_fast_path_is_used_where_it_applies(&manager, &worker);
    the_swarm_can_be_observed(&manager);
    a_policy_is_enforced_and_explained(&manager);
    secrets_and_configs_are_stored(&manager);

    // The manager is lost, and the other host continues with its backup.
    let backup = dir.path().join("backup");
    manager.run(&format!("backup {}", backup.display()));
    worker.run("swarm leave");
    manager.run("swarm leave --force");
    worker.run(&format!("restore {}", backup.display()));
    worker.expect_output("service inspect web", "VERSION=2");
    worker.run("swarm leave --force");
}

fn services_run_and_are_updated(manager: &Daemon) {
    manager.run("network create front");
    let create = "service create -d --network front --update-monitor 1s";
    manager.run(&format!(
        "{create} --name app --constraint node.role==manager hello"
    ));
    manager.run(&format!(
        "{create} --name web --constraint node.role==worker -p 80:8080 hello"
    ));
    manager.expect_page("192.0.2.1:80", "/", "hello from");
    manager.expect_output("service logs web", "web.1.");

    manager.run("service update --env-add VERSION=2 web");
    manager.expect_output("service ps web", "Shutdown");
    manager.expect_page("192.0.2.1:80", "/", "hello from");
}

fn the_fast_path_is_used_where_it_applies(manager: &Daemon, worker: &Daemon) {
    let status = match TrafficControl::has_tcx() {
        Ok(true) => r#"["Fast path","active"]"#,
        Ok(false) => "the kernel lacks tcx",
        Err(_) => "not allowed to use eBPF",
    };
    manager.expect_page(API, "/info", status);
    assert!(worker.node.log().contains("offloads tunnels"));

    // Nobody has asked for it, so its absence is not worth a remark or a warning.
    let report = manager.try_run("doctor").stdout;
    assert!(
        report.contains("Checked:") && !report.contains("inactive"),
        "{report}"
    );
    for daemon in [manager, worker] {
        let log = daemon.node.log();
        let is_warning = |line: &str| line.contains("WARN") && line.contains("fast path");
        assert!(!log.lines().any(is_warning));
    }
}

fn the_swarm_can_be_observed(manager: &Daemon) {
    manager.expect_output("trace app web:8080", "\nConnected.");
    manager.expect_output("enter app -- cat /proc/net/dev", "eth0:");

    let replicas = r#"swarm_service_running_replicas{service="web",mode="replicated"} 1"#;
    manager.expect_page("127.0.0.1:9323", "/metrics", replicas);

    let token = fs::read_to_string(manager.node.dir.join("data/web-token")).unwrap();
    let overview = format!("/api/overview?token={}", token.trim());
    manager.expect_page("127.0.0.1:7380", &overview, "\"web\"");
    manager.expect_page(API, "/containers/json", "app.1.");
}

fn a_policy_is_enforced_and_explained(manager: &Daemon) {
    manager.run("service update -d --label-add allow-from=misspelt web");
    manager.expect_output("trace app web:8080", "does not allow app");
    manager.expect_output("doctor", "misspelt");
}

fn secrets_and_configs_are_stored(manager: &Daemon) {
    for kind in ["secrets", "configs"] {
        let spec = r#"{"Name": "motto", "Data": "aGk="}"#;
        let answer = manager
            .http(API, &format!("POST /{kind}/create"), spec)
            .unwrap();
        assert!(answer.contains("201 Created"), "{answer}");
        manager.expect_page(API, &format!("/{kind}"), "motto");
    }
}

/// Returns the options for both ends of a connection to the second host. They share a certificate.
fn tls_options(dir: &Path) -> String {
    let mut authority = CertificateParams::default();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    authority.distinguished_name.push(DnType::CommonName, "CA");
    let root_key = KeyPair::generate().unwrap();
    let root = authority.self_signed(&root_key).unwrap();

    let key = KeyPair::generate().unwrap();
    let subject = CertificateParams::new(["192.0.2.2".to_owned()]).unwrap();
    let certificate = subject
        .signed_by(&key, &Issuer::new(authority, root_key))
        .unwrap();

    let mut options = "-H tcp://192.0.2.2:2376 --tlsverify".to_owned();
    for (option, pem) in [
        ("tlscacert", root.pem()),
        ("tlscert", certificate.pem()),
        ("tlskey", key.serialize_pem()),
    ] {
        let file = dir.join(option);
        fs::write(&file, pem).unwrap();
        options += &format!(" --{option} {}", file.display());
    }
    options
}

/// The daemon of the host 192.0.2.N.
struct Daemon {
    node: SubprocessNode,
}

impl Daemon {
    fn start(lab: &mut Lab, dir: &Path, number: u8, options: &str) -> Self {
        let name = format!("host{number}");
        let addr = [192, 0, 2, number].into();
        let mut node = SubprocessNode::boot(lab, dir, &name, addr, Isolation::Processes).unwrap();

        let mut command = node.daemon_command(SWARM_BIN, "data");
        command.args(["--engine", "none"]).args(options.split(' '));
        node.spawn_daemon(command).unwrap();

        let daemon = Self { node };
        daemon.expect_output("info", "inactive");
        daemon
    }

    fn run(&self, line: &str) -> String {
        self.try_run(line).expect_success()
    }

    fn try_run(&self, line: &str) -> CommandOutput {
        let socket = self.node.socket();
        let script = format!("'{SWARM_BIN}' -H unix://{} {line}", socket.display());
        CommandOutput::run(self.node.shell(&script).env("HOME", &self.node.dir))
    }

    /// Repeats a command of `swarm-bin` until it prints this text.
    #[track_caller]
    fn expect_output(&self, line: &str, text: &str) {
        wait_until(&format!("`{line}` prints {text:?}"), TIMEOUT, || {
            let output = self.try_run(line);
            println!("{output:?}");
            output.stdout.contains(text) || output.stderr.contains(text)
        });
    }

    /// Repeats a GET request from this host until the answer has this text.
    #[track_caller]
    fn expect_page(&self, server: &str, path: &str, text: &str) {
        wait_until(&format!("{server}{path} has {text:?}"), TIMEOUT, || {
            let answer = self.http(server, &format!("GET {path}"), "");
            println!("{server}{path}: {answer:?}");
            answer.is_ok_and(|answer| answer.contains(text))
        });
    }

    fn http(&self, server: &str, method_and_path: &str, json: &str) -> io::Result<String> {
        let mut stream = self.node.host.run(|| TcpStream::connect(server))??;
        stream.set_read_timeout(Some(scaled(TIMEOUT)))?;
        let request = format!(
            "{method_and_path} HTTP/1.0\r\nHost: {server}\r\nConnection: close\r\n\
             Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{json}",
            json.len()
        );
        stream.write_all(request.as_bytes())?;

        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        Ok(answer)
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("== {}\n{}", self.node.name, self.node.log());
        } else {
            assert_no_panic(&self.node.name, &self.node.log());
        }
    }
}

const SWARM_BIN: &str = env!("CARGO_BIN_EXE_swarm-bin");
const API: &str = "127.0.0.1:2375";
const TIMEOUT: Duration = Duration::from_secs(20);
