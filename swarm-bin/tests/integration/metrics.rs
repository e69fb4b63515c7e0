//! The metrics of real nodes, and the dashboard and the alert rules with a real Prometheus.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;
use test_harness::{wait_for, wait_until};

use crate::common::{
    BackgroundCommand, Cluster, CommandOutput, User, is_running, kill_process, terminate_process,
};

const TIMEOUT: Duration = Duration::from_secs(60);
const CONTRIB: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../contrib");

#[test(slow, programs("docker", "nsenter", "curl", "prometheus", "promtool"))]
fn prometheus_answers_the_dashboard_and_raises_alerts() {
    let cluster = Cluster::start(User::current(), 3);
    let _daemons = [0, 1, 2].map(|node| restart_with_metrics(&cluster, node));
    let prometheus = Prometheus::start(&cluster);
    for line in [
        "swarm init --advertise-addr eth1",
        "network create -d overlay --opt encrypted --ipv6 app",
    ] {
        cluster.docker(0, line).expect_success();
    }
    cluster.join(0, 1, "manager");
    cluster.join(0, 2, "worker");
    let create = "service create -d --name web --mode global --network app -p 8080:8080 hello";
    cluster.docker(0, create).expect_success();

    // The healthy swarm.
    let (of_findings, of_health): (Vec<_>, Vec<_>) = dashboard_queries()
        .into_iter()
        .partition(|query| query.contains("cause"));
    assert!(of_health.len() > 20 && !of_findings.is_empty());
    prometheus.expect_data("min(swarm_service_running_replicas) == 3");
    for query in of_health {
        prometheus.expect_data(&query);
    }
    for metric in prometheus.metrics_of_rules() {
        if metric != "swarm_findings" {
            prometheus.expect_data(&metric);
        }
    }
    wait_until("no alert is pending", TIMEOUT, || {
        prometheus.alerts().is_empty()
    });
    for node in 0..3 {
        check_conventions(&scrape(&cluster, node));
    }

    // A service that no node can run.
    let create = "service create -d --name lost --constraint node.hostname==nowhere hello";
    cluster.docker(0, create).expect_success();
    prometheus.expect_alerts(&["SwarmServiceDown", "SwarmServiceLacksReplicas"]);

    // One of two managers loses its power, and the other one its quorum.
    kill_process(cluster.nodes[1].pid);
    prometheus.expect_alerts(&[
        "SwarmDaemonUnreachable",
        "SwarmHasNoLeader",
        "SwarmNodeHasProblem",
        "SwarmTunnelDown",
    ]);
    for query in of_findings {
        prometheus.expect_data(&query);
    }

    // At its end, the cluster audits the addresses on each manager, which needs a leader.
    cluster.docker(0, "swarm leave --force").expect_success();
}

#[test(slow, programs("docker", "nsenter", "curl", "busybox"))]
fn counters_outlive_tasks_and_do_not_jump_after_a_restart() {
    let cluster = Cluster::start(User::current(), 2);
    let daemon = restart_with_metrics(&cluster, 0);
    for line in [
        "swarm init --advertise-addr eth1",
        "network create -d overlay app",
        "service create -d --name web --replicas 2 --network app -p 8080:8080 hello",
    ] {
        cluster.docker(0, line).expect_success();
    }
    let connections = "swarm_service_accepted_connections_total{service=\"web\"}";
    let replicas = "swarm_service_running_replicas{service=\"web\",mode=\"replicated\"}";
    wait_until("both tasks run", TIMEOUT, || {
        sample(&cluster, replicas) == Some(2.0)
    });
    assert_eq!(sample(&cluster, connections), Some(0.0));

    // No scrape happens between the requests and the end of a task.
    send_requests(&cluster, 10);
    cluster.docker(0, "service scale -d web=1").expect_success();
    wait_until("a task is removed", TIMEOUT, || {
        let tasks = cluster.docker(0, "service ps -q web").expect_success();
        tasks.lines().count() == 1
    });
    assert_eq!(sample(&cluster, connections), Some(10.0));
    let sent = sample(&cluster, "swarm_service_sent_bytes_total{service=\"web\"}");
    assert!(sent.unwrap() > 1000.0);

    let task = *cluster.task_processes().first().unwrap();
    let answered = "swarm_dns_queries_total{outcome=\"answered\"}";
    cluster.run_in_network(
        task,
        &["busybox", "nslookup", "-type=a", "web", "127.0.0.11"],
    );
    assert_eq!(sample(&cluster, answered), Some(1.0));

    // Prometheus takes a lower value for a reset, and counts all of it as new.
    terminate_process(daemon.program_pid());
    daemon.finish();
    let _daemon = start_with_metrics(&cluster, 0, "");
    let first = wait_for("the task is adopted", TIMEOUT, || {
        sample(&cluster, connections)
    });
    assert_eq!(first, 0.0);
    send_requests(&cluster, 3);
    assert_eq!(sample(&cluster, connections), Some(3.0));
}

#[test(slow, programs("docker", "nsenter", "curl"))]
fn the_port_is_closed_by_default_and_has_nothing_but_metrics() {
    let cluster = Cluster::start(User::current(), 2);
    let status = |path: &str| {
        let url = format!("http://{}:9323{path}", cluster.nodes[0].addr);
        let curl = ["curl", "-s", "-o", "/dev/null", "-w", "%{http_code}", &url];
        cluster.run_in_network(cluster.client_pid, &curl).stdout
    };
    assert_eq!(status("/metrics"), "000");

    let socket = cluster.nodes[0].docker_host.trim_start_matches("unix://");
    let mut curl = cluster.session().command("curl");
    curl.args(["-s", "--unix-socket", socket, "http://daemon/metrics"]);
    let text = CommandOutput::run(&mut curl).expect_success();
    assert!(
        text.contains("swarm_node_state{state=\"inactive\"} 1"),
        "{text}"
    );

    let _daemon = restart_with_metrics(&cluster, 0);
    assert_eq!(status("/metrics"), "200");
    for path in ["/_ping", "/v1.44/info", "/swarm/backup", "/metrics/../info"] {
        assert_eq!(status(path), "404", "{path}");
    }

    // If each of these had to wait for a turn of its own, the last would take a minute.
    let urls = format!("http://{}:9323/metrics?[1-300]", cluster.nodes[0].addr);
    let flood =
        format!("timeout 30 curl -fsZ --parallel-immediate --parallel-max 30 '{urls}' > /dev/null");
    cluster
        .run_in_network(cluster.client_pid, &["sh", "-c", &flood])
        .expect_success();

    // The 33rd connection displaces the first, well before that one would time out.
    let port = format!("/dev/tcp/{}/9323", cluster.nodes[0].addr);
    let idle = format!(
        "exec 3<>{port}; for _ in $(seq 32); do exec {{fd}}<>{port}; done; timeout 20 cat <&3"
    );
    cluster
        .run_in_network(cluster.client_pid, &["bash", "-c", &idle])
        .expect_success();
}

/// A Prometheus in the client's namespaces, with the configuration of `contrib`. It ends with the
/// cluster.
struct Prometheus<'a> {
    cluster: &'a Cluster,
    _directory: TempDir,
}

impl<'a> Prometheus<'a> {
    fn start(cluster: &'a Cluster) -> Self {
        let directory = tempfile::tempdir_in("/tmp").unwrap();
        let source = Path::new(CONTRIB).join("prometheus");
        fs::copy(
            source.join("alerts.yml"),
            directory.path().join("alerts.yml"),
        )
        .unwrap();
        let settings = fs::read_to_string(source.join("prometheus.yml")).unwrap();
        let config = directory.path().join("prometheus.yml");
        fs::write(&config, settings.replace("15s", "2s")).unwrap();

        // This includes the rules.
        let mut check = Command::new("promtool");
        CommandOutput::run(check.args(["check", "config"]).arg(&config)).expect_success();

        let args = [
            "prometheus",
            "--web.listen-address=127.0.0.1:9090",
            &format!("--config.file={}", config.display()),
            &format!("--storage.tsdb.path={}/data", directory.path().display()),
        ];
        cluster.session().start_on_node(cluster.client_pid, &args);
        Self {
            cluster,
            _directory: directory,
        }
    }

    /// Waits until a query has a result.
    fn expect_data(&self, query: &str) {
        wait_until(&format!("data for {query}"), TIMEOUT, || {
            let answer = self.get("query", &format!("query={query}"));
            assert_ne!(answer["status"], "error", "{query}: {answer}");
            answer["data"]["result"][0].is_object()
        });
    }

    fn expect_alerts(&self, names: &[&str]) {
        for name in names {
            self.expect_data(&format!("ALERTS{{alertname=\"{name}\"}}"));
        }

        for alert in self.alerts() {
            let texts = alert["annotations"].to_string();
            assert!(!texts.contains("error expanding"), "{alert}");
        }
    }

    /// The pending and the firing ones.
    fn alerts(&self) -> Vec<Value> {
        let answer = self.get("alerts", "");
        answer["data"]["alerts"].as_array().unwrap().clone()
    }

    /// The names of our metrics in the alert rules.
    fn metrics_of_rules(&self) -> BTreeSet<String> {
        let answer = self.get("rules", "");
        let mut metrics = BTreeSet::new();
        for rule in answer["data"]["groups"][0]["rules"].as_array().unwrap() {
            assert_ne!(rule["health"], "err", "{rule}");

            let query = rule["query"].as_str().unwrap();
            let words = query.split(|c: char| c != '_' && !c.is_ascii_lowercase());
            metrics.extend(
                words
                    .filter(|word| word.starts_with("swarm_"))
                    .map(str::to_owned),
            );
        }

        assert!(metrics.len() > 10, "{answer}");
        metrics
    }

    /// An answer of the HTTP API; `Null` while the server starts.
    fn get(&self, path: &str, parameter: &str) -> Value {
        let url = format!("http://127.0.0.1:9090/api/v1/{path}");
        let curl = ["curl", "-s", "-G", "--data-urlencode", parameter, &url];
        let output = self.cluster.run_in_network(self.cluster.client_pid, &curl);
        serde_json::from_str(&output.stdout).unwrap_or_default()
    }
}

/// The queries of all panels, with the values that Grafana would insert.
fn dashboard_queries() -> Vec<String> {
    let text = fs::read_to_string(Path::new(CONTRIB).join("grafana/swarm.json")).unwrap();
    let dashboard: Value = serde_json::from_str(&text).unwrap();

    let mut queries = Vec::new();
    for panel in dashboard["panels"].as_array().unwrap() {
        for target in panel["targets"].as_array().into_iter().flatten() {
            let query = target["expr"].as_str().unwrap();
            queries.push(
                query
                    .replace("$job", "swarm")
                    .replace("$instance", ".*")
                    .replace("$__rate_interval", "1m"),
            );
        }
    }
    queries
}

/// Checks names, units and help texts with `promtool`.
fn check_conventions(metrics: &str) {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, metrics).unwrap();

    let mut promtool = Command::new("promtool");
    promtool
        .args(["check", "metrics"])
        .stdin(file.reopen().unwrap());
    BackgroundCommand::start(&mut promtool)
        .finish()
        .expect_success();

    let handbook = include_str!("../../../docs/handbook/metrics.md");
    for line in metrics
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE "))
    {
        let name = line.split(' ').next().unwrap();
        assert!(
            handbook.contains(&format!("`{name}`")),
            "the handbook lacks {name}"
        );
    }
}

#[test(slow, root, programs("docker", "nsenter", "curl"))]
fn info_doctor_and_the_metrics_say_whether_the_fast_path_is_active() {
    // The default does not apply to veth devices, which offload tunnels, and that is not worth a word.
    let cluster = crate::diagnosis::healthy_swarm(User::current(), 1, 1);
    let report = cluster.swarm_bin(0, "doctor").stdout;
    assert!(!report.contains("fast path"), "{report}");

    let _daemons = [
        restart_with_options(&cluster, 0, "--fast-path on"),
        restart_with_metrics(&cluster, 1),
    ];

    wait_until("the fast path carries requests", TIMEOUT, || {
        send_requests(&cluster, 1);
        let sent = r#"swarm_fast_path_packets_total{direction="sent"} "#;
        scrape(&cluster, 0)
            .lines()
            .any(|line| line.strip_prefix(sent).is_some_and(|count| count != "0"))
    });
    for (node, status, sample) in [
        (
            0,
            "Fast path: active",
            r#"swarm_fast_path_active{obstacle="none"} 1"#,
        ),
        (
            1,
            "Fast path: inactive: the tunnel's interface offloads tunnels",
            r#"swarm_fast_path_active{obstacle="tunnel_offload"} 0"#,
        ),
    ] {
        wait_until(status, TIMEOUT, || {
            cluster.docker(node, "info").stdout.contains(status)
        });
        assert!(scrape(&cluster, node).contains(sample), "{sample}");
    }
    wait_until(
        "doctor counts the nodes without complaining",
        TIMEOUT,
        || {
            let report = cluster.swarm_bin(0, "doctor").stdout;
            report.contains("active on 1 of 2 nodes") && !report.contains("inactive")
        },
    );
}

fn restart_with_metrics(cluster: &Cluster, node: usize) -> BackgroundCommand {
    restart_with_options(cluster, node, "")
}

fn restart_with_options(cluster: &Cluster, node: usize, options: &str) -> BackgroundCommand {
    let pid = cluster.nodes[node].daemon_pid;
    terminate_process(pid);
    wait_until("the daemon ends", TIMEOUT, || !is_running(pid));
    start_with_metrics(cluster, node, options)
}

fn start_with_metrics(cluster: &Cluster, index: usize, options: &str) -> BackgroundCommand {
    let node = &cluster.nodes[index];
    let line = format!(
        "daemon --engine none --metrics [::]:9323 --data-dir {} --host {} {options}",
        cluster.data_dir(index),
        node.docker_host
    );
    let mut args = vec![env!("CARGO_BIN_EXE_swarm-bin")];
    args.extend(line.split_whitespace());

    let mut daemon = cluster.session().start_on_node(node.pid, &args);
    wait_until("the daemon answers", TIMEOUT, || {
        daemon.expect_running();
        cluster.swarm_bin(index, "info").succeeded
    });
    daemon
}

fn send_requests(cluster: &Cluster, count: usize) {
    let url = format!("http://{}:8080", cluster.nodes[0].addr);

    // Connections are refused, and so not counted, until a task listens.
    wait_until("the first request is answered", TIMEOUT, || {
        cluster.curl(cluster.client_pid, &url).succeeded
    });
    for _ in 1..count {
        cluster.curl(cluster.client_pid, &url).expect_success();
    }
}

/// The value of a series on the first node.
fn sample(cluster: &Cluster, series: &str) -> Option<f64> {
    let text = scrape(cluster, 0);
    let value = text.lines().find_map(|line| line.strip_prefix(series))?;
    Some(value.trim().parse().unwrap())
}

fn scrape(cluster: &Cluster, node: usize) -> String {
    let url = format!("http://{}:9323/metrics", cluster.nodes[node].addr);
    cluster.curl(cluster.client_pid, &url).expect_success()
}
