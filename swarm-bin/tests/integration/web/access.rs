//! `swarm-bin daemon --web`: loopback, the token, and nothing to change or to steal.

use std::time::Duration;

use serde_json::Value;
use test_harness::wait_until;

use super::daemon_page::Page;
use crate::common::{Cluster, CommandOutput, User, UserSession, is_running};

const TIMEOUT: Duration = Duration::from_secs(60);
const SECRET: &str = "correct-horse-battery";

#[test(slow, programs("curl", "docker", "nsenter"))]
fn the_page_of_a_daemon_needs_the_token_and_is_read_only() {
    let cluster = Cluster::start(User::current(), 2);
    let manager = Page::start(&cluster, 0);
    let worker = Page::start(&cluster, 1);
    cluster.create_swarm("worker");

    let create = format!("service create -d --name app -e PASSWORD={SECRET} -l key={SECRET} hello");
    cluster.docker(0, &create).expect_success();

    strangers_are_refused(&manager, &worker);
    nothing_can_be_changed(&manager);
    answers_contain_no_secrets(&manager);
    an_unchanged_swarm_is_not_sent_again(&manager);

    let overview = worker.json("/api/overview");
    assert_eq!(overview["membership"], "worker");
    assert_eq!(overview["swarm"], Value::Null);
    assert!(worker.json("/api/diagnosis")["findings"].is_array());
}

#[test]
fn the_page_listens_only_on_loopback() {
    let session = UserSession::start(User::current());

    for address in ["0.0.0.0:7380", "[::]:7380", "192.0.2.1:7380"] {
        let refused = session.swarm_bin(&format!("daemon --data-dir data --web {address}"));
        let error = refused.expect_error();
        assert!(error.contains("ssh -L 7380:127.0.0.1:7380"), "{error}");
    }
}

#[test(slow, programs("curl"))]
fn the_buttons_of_the_demo_need_the_token() {
    let cluster = Cluster::start(User::current(), 2);
    let url = cluster.description["web_url"].as_str().unwrap();
    let (origin, token) = url.split_once("/?token=").unwrap();

    let power_off = |token: &str| {
        let mut curl = cluster.session().command("curl");
        curl.args(["-s", "-o", "/dev/null", "-w", "%{http_code}"])
            .args(["--json", r#"{"action":"power_off","node":"node01"}"#])
            .args(["--oauth2-bearer", token, &format!("{origin}/api/demo")]);
        CommandOutput::run(&mut curl).expect_success()
    };

    assert_eq!(power_off("wrong"), "401");
    assert!(is_running(cluster.nodes[1].pid));
    assert_eq!(power_off(token), "200");
    assert!(!is_running(cluster.nodes[1].pid));
}

fn strangers_are_refused(page: &Page<'_>, other_page: &Page<'_>) {
    for path in ["/", "/api/overview", "/api/services/app/logs"] {
        let with_token = format!("{path}?token={}", page.token);
        let with_other_token = format!("{path}?token={}", other_page.token);

        assert_eq!(page.curl(&with_token, &[]).0, 200, "{path}");
        assert_eq!(page.curl(path, &[]).0, 401, "{path}");
        assert_eq!(page.curl(&format!("{path}?token="), &[]).0, 401, "{path}");
        assert_eq!(page.curl(&with_other_token, &[]).0, 401, "{path}");

        let rebound = page.curl(&with_token, &["-H", "Host: evil.example:7380"]);
        assert_eq!(rebound.0, 403, "{path}");
        let tunnelled = page.curl(&with_token, &["-H", "Host: localhost:9000"]);
        assert_eq!(tunnelled.0, 200, "{path}");
    }

    let (_, head) = page.request("GET", "/");
    assert!(head.contains("policy: default-src 'none'"), "{head}");
}

fn nothing_can_be_changed(page: &Page<'_>) {
    for (method, path) in [
        ("GET", "/swarm"),
        ("GET", "/api/swarm"),
        ("GET", "/api/secrets"),
        ("GET", "/api/services/app"),
        ("DELETE", "/api/services/app"),
        ("DELETE", "/api/services/app/tasks"),
        ("POST", "/api/swarm/leave"),
        ("POST", "/v1.47/services/create"),
        ("POST", "/api/demo"),
    ] {
        let (status, _) = page.request(method, path);
        assert!(matches!(status, 404 | 405), "{method} {path}: {status}");
    }
}

fn answers_contain_no_secrets(page: &Page<'_>) {
    wait_until("the task runs", TIMEOUT, || {
        page.json("/api/services/app/tasks")[0]["condition"] == "running"
    });

    for path in ["overview", "diagnosis", "services/app/tasks"] {
        let answer = page.json(&format!("/api/{path}")).to_string();
        assert!(!answer.contains(SECRET), "{answer}");
        assert!(!answer.contains("SWMTKN"), "{answer}");
    }
}

fn an_unchanged_swarm_is_not_sent_again(page: &Page<'_>) {
    let mut path = String::new();
    wait_until("the overview is unchanged", TIMEOUT, || {
        let overview = page.json("/api/overview");
        path = format!(
            "/api/overview?known={}",
            overview["version"].as_str().unwrap()
        );
        page.request("GET", &path).0 == 204
    });

    page.cluster.docker(0, "service rm app").expect_success();
    assert_eq!(page.json(&path)["swarm"]["services"][0], Value::Null);
}
