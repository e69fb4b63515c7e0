//! The page agrees with `doctor`, and its search and selections give true answers.

use serde_json::{Value, json};

use super::browser::{Browser, ESCAPE};
use crate::common::{Cluster, User};

#[test(variant, programs("chromium", "chromedriver", "curl", "docker"))]
fn the_page_agrees_with_doctor_and_finds_what_it_shows() {
    let cluster = Cluster::start(User::current(), 3);
    cluster.create_swarm("worker");
    for command in [
        "network create -d overlay front",
        "service create -q --name web --network front -p 8085:8080 --constraint node.role==manager hello",
        "service create -q --name agent --mode global hello",
    ] {
        cluster.docker(0, command).expect_success();
    }
    let browser = Browser::open(cluster.description["web_url"].as_str().unwrap());

    a_node_that_has_left_is_a_note(&cluster, &browser);
    a_crash_loop_is_a_problem_throughout(&cluster, &browser);
    the_search_finds_services(&cluster, &browser);
    a_service_that_was_found_has_its_tasks(&browser);
    the_log_selection_ends_with_its_task(&cluster, &browser);
    a_removed_service_leaves_no_trace(&cluster, &browser);

    assert_eq!(browser.errors(), Vec::<String>::new());
}

fn a_node_that_has_left_is_a_note(cluster: &Cluster, browser: &Browser) {
    cluster.docker(2, "swarm leave").expect_success();
    browser.wait_for_text(".finding.note", "after leaving the swarm");
    browser.wait_for_text(".total.good", "healthy");
    browser.wait_for_count(".total.bad, .card.bad, .badge.bad, .counter.bad", 0);

    assert!(!browser.title().contains('('), "{}", browser.title());
    assert_eq!(severities_of_doctor(cluster), ["note"]);
}

fn a_crash_loop_is_a_problem_throughout(cluster: &Cluster, browser: &Browser) {
    let create = "service create -d --name flaky --restart-delay 1s host:///bin/sh -c";
    let args: Vec<&str> = create.split(' ').chain(["sleep 5; exit 7"]).collect();
    cluster.docker_args(0, &args).expect_success();
    let stuck = "service create -d --name stuck --constraint node.labels.gpu==yes hello";
    cluster.docker(0, stuck).expect_success();

    browser.show("services");
    browser.search("problem");
    browser.wait_for(".service-link", |names| names == ["flaky", "stuck"]);
    for replicas in ["1/1", "0/1", "1/1"] {
        browser.wait_for(".list tbody tr:first-child .badge.bad", |badges| {
            assert!(!badges.is_empty());
            badges[0] == replicas
        });
    }

    assert!(browser.title().starts_with("(2) "), "{}", browser.title());
    assert_eq!(
        severities_of_doctor(cluster),
        ["note", "problem", "problem"]
    );
}

fn the_search_finds_services(cluster: &Cluster, browser: &Browser) {
    let task = first_task(cluster, "web");
    let template = r#"{{range .NetworksAttachments}}{{if eq .Network.Spec.Name "front"}}{{index .Addresses 0}}{{end}}{{end}}"#;
    let prefix = cluster
        .docker_args(0, &["inspect", "-f", template, &task])
        .expect_success();
    let (address, _) = prefix.split_once('/').unwrap();

    for (text, expected) in [
        ("failed", "flaky"),
        ("pending", "stuck"),
        ("exit (7)", "flaky"),
        ("global", "agent"),
        ("web.1", "web"),
        ("GLOBAL  running", "agent"),
        (&task, "web"),
        ("constraints", "stuck"),
        (address, "web"),
    ] {
        browser.search(text);
        browser.wait_for(".service-link", |names| names == [expected]);
    }

    // The task is in the ingress network too, but with another address.
    browser.show("networks");
    browser.wait_for(".network h2", |names| names == ["front"]);
    browser.show("nodes");
    browser.wait_for(".node h2", |names| names == ["master"]);
    browser.show("policies");
    browser.wait_for(".list td:first-child", |names| names == ["web"]);

    browser.search("192.168.99.101");
    browser.show("links");
    browser.wait_for(".matrix tbody th", |names| names == ["node01"]);

    browser.search(&first_task(cluster, "stuck"));
    browser.show("findings");
    browser.wait_for_count(".finding", 1);
    browser.wait_for_text(".finding", "service stuck");
}

fn a_service_that_was_found_has_its_tasks(browser: &Browser) {
    for text in ["8085", "front"] {
        browser.show("services");
        browser.search(text);
        browser.wait_for(".service-link", |names| names == ["web"]);
        browser.click(".service-link");
        browser.wait_for_text(".details .list", "web.1");
    }
    browser.search("");
}

fn the_log_selection_ends_with_its_task(cluster: &Cluster, browser: &Browser) {
    let create = "service create -q --name talker --replicas 2 host:///bin/sh -c";
    let script = "echo greetings; exec sleep 1000";
    let args: Vec<&str> = create.split(' ').chain([script]).collect();
    cluster.docker_args(0, &args).expect_success();

    browser.show("services");
    browser.click(".service-link[title=talker]");
    browser.wait_for_count(".log > div > div", 2);

    // Scaling down removes tasks from the history.
    browser.click(&format!(
        "option[value='{}']",
        first_task(cluster, "talker")
    ));
    browser.wait_for_count(".log > div > div", 1);
    cluster.docker(0, "service scale talker=0").expect_success();
    browser.wait_for_count(".output option", 1);
    cluster.docker(0, "service scale talker=1").expect_success();
    browser.wait_for_text(".log", "greetings");
    browser.press_keys(".details", ESCAPE);
}

fn a_removed_service_leaves_no_trace(cluster: &Cluster, browser: &Browser) {
    browser.show("trace");
    browser.press_keys("[name=source]", "master");
    browser.press_keys("[name=destination]", "web:8080");
    browser.click(".trace-form button");
    browser.wait_for_count(".path", 1);

    browser.show("nodes");
    browser.click(".service-link[title=web]");
    cluster.docker(0, "service rm web").expect_success();
    browser.wait_for_text(".details", "It was removed");
    browser.wait_for_count(".workload.dimmed", 0);

    browser.show("trace");
    browser.wait_for_count(".path", 0);
    let script = "return [...document.querySelectorAll('form input')].map((input) => input.value)";
    assert_eq!(browser.run(script, &[]), json!(["master", ""]));
}

fn first_task(cluster: &Cluster, service: &str) -> String {
    let list = format!("service ps -q --no-trunc {service}");
    let ids = cluster.docker(0, &list).expect_success();
    ids.lines().next().unwrap().to_owned()
}

fn severities_of_doctor(cluster: &Cluster) -> Vec<String> {
    let output = cluster.swarm_bin(0, "doctor --json");
    let report: Value = serde_json::from_str(&output.stdout).unwrap();

    let findings = report["findings"].as_array().unwrap();
    let mut severities: Vec<String> = findings
        .iter()
        .map(|finding| finding["severity"].as_str().unwrap().to_owned())
        .collect();
    severities.sort();
    severities
}
