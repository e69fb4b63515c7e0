//! A visitor uses the page of `demo --keep`.

use super::browser::{Browser, ENTER, ESCAPE, LAPTOP_WIDTH, VIEWS};
use crate::common::{Cluster, User, UserSession};

#[test(slow, programs("chromium", "chromedriver", "curl", "docker"))]
fn a_visitor_causes_faults_and_sees_their_diagnosis() {
    let session = UserSession::start(User::Ordinary);
    let output = session.swarm_bin("demo --keep --engine none --json --requests 20 --timeout 180");
    let cluster = Cluster::from_description(session, &output.expect_success());
    let create = format!(
        "-H {} network create helloNew",
        cluster.nodes[0].docker_host
    );
    cluster.session().swarm_bin(&create).expect_success();
    let browser = Browser::open(cluster.description["web_url"].as_str().unwrap());

    the_swarm_appears(&browser);
    the_first_suggestion_of_trace_connects(&browser);
    a_service_without_a_network_has_no_name(&cluster);
    the_search_selects_nodes(&browser);
    text_of_a_task_stays_text(&cluster, &browser);
    a_trace_is_drawn(&browser);
    a_blocked_link_has_a_finding(&browser);
    a_power_cut_moves_tasks(&browser);
    the_loss_of_the_manager_is_explained(&browser);
    each_view_fits_a_phone(&browser);
    the_end_of_the_demo_is_not_blamed_on_a_node(&cluster, &browser);

    assert_eq!(browser.errors(), Vec::<String>::new());
}

fn the_swarm_appears(browser: &Browser) {
    browser.wait_for(".node h2", |names| names == ["master", "node01", "node02"]);
    browser.wait_for_count(".node .workload.running", 2);

    browser.click("nav a[href*=networks]");
    browser.wait_for_text(".network[data-name=ingress]", "helloworld");
    browser.wait_for_text(".network[data-name=helloNew]", "3 of 256 addresses");
}

fn the_first_suggestion_of_trace_connects(browser: &Browser) {
    browser.show("trace");
    for field in ["source", "destination"] {
        let script = "return document.querySelector(arguments[0]).list.options[0].value";
        let input = format!("[name={field}]");
        let suggestion = browser.run(script, &[&input]);
        browser.press_keys(&input, suggestion.as_str().unwrap());
    }

    browser.click(".trace-form button");
    browser.wait_for(".view .badge", |badges| !badges.is_empty());
    assert_eq!(browser.texts(".view .badge")[0], "connected");

    browser.reload();
}

fn a_service_without_a_network_has_no_name(cluster: &Cluster) {
    let trace = cluster.swarm_bin(0, "trace helloworld helloworld:8080");
    assert!(trace.stdout.contains("has no name in DNS"), "{trace:?}");
}

fn the_search_selects_nodes(browser: &Browser) {
    let name = "node02";
    browser.click("nav a[href*=nodes]");
    browser.search(name);
    browser.wait_for(".node h2", |names| names == [name]);

    browser.search("");
    browser.wait_for_count(".node", 3);
}

fn text_of_a_task_stays_text(cluster: &Cluster, browser: &Browser) {
    let markup = "<img src=x onerror=alert(1)>";
    let create = "service create -d --name broken --restart-condition none host:///bin/sh -c";
    let script = format!(r"printf '\033[1;31m{markup}\033[0m.\n'; exit 3");
    let args: Vec<&str> = create.split(' ').chain([script.as_str()]).collect();
    cluster.docker_args(0, &args).expect_success();

    browser.click("nav a[href*=nodes]");
    browser.press_keys(".workload.failed", ENTER);
    browser.wait_for_text(".details .error", "(3)");
    browser.wait_for_text(".details .log", &format!(" {markup}."));

    // The focus returns, although the page has been updated in between.
    browser.press_keys(".details .log", ESCAPE);
    browser.wait_for_count(".details", 0);
    let focused = browser.run("return document.activeElement.innerText", &[]);
    assert!(focused.to_string().contains("broken.1"), "{focused}");

    cluster.docker(0, "service rm broken").expect_success();
    browser.wait_for_count(".workload.failed", 0);
}

fn a_trace_is_drawn(browser: &Browser) {
    browser.click("nav a[href*=trace]");
    browser.press_keys("[name=source]", "192.168.99.10");
    browser.press_keys("[name=destination]", "192.168.99.100:8080");
    browser.click(".trace-form button");

    browser.wait_for(".view .badge", |badges| {
        badges.first().is_some_and(|verdict| verdict == "connected")
    });
    browser.wait_for_text(".path .hop.good", "Socket");
    browser.wait_for_count(".path .hop.bad", 0);
}

fn a_blocked_link_has_a_finding(browser: &Browser) {
    browser.click("nav a[href*=links]");
    browser.wait_for_count(".matrix td.good", 6);
    browser.wait_for_count(".finding", 0);
    browser.wait_for(".matrix td.good", |cells| {
        cells.iter().all(|cell| cell.contains("B/s"))
    });

    browser.click("[aria-label='Block: node01 and node02']");
    browser.wait_for_text(".notice.blocked", "between node01 and node02");

    // Lost probes are visible several seconds before a finding confirms them.
    browser.wait_for(".matrix td.good, .total:last-child.good", |shown| {
        let is_called_healthy = shown.iter().any(|text| text.contains("healthy"));
        assert!(!is_called_healthy || shown.len() == 6 + 1, "{shown:?}");
        !browser.texts(".finding").is_empty()
    });
    browser.wait_for_text(".finding", "4789");
    browser.wait_for_count(".matrix td.bad", 2);

    browser.set_width(LAPTOP_WIDTH);
    browser.wait_for_count("nav .counter", 1);
    browser.assert_fits("nav a");

    browser.click("[aria-label='Unblock: node02 and node01']");
    browser.wait_for_count(".matrix td.good", 6);
    browser.wait_for_count(".finding", 0);
}

fn a_power_cut_moves_tasks(browser: &Browser) {
    browser.click("nav a[href*=nodes]");
    browser.wait_for_count(".node .workload.running", 2);
    let workers = browser.texts(".node:not([data-name=master]):has(.workload.running) h2");
    let victim = &workers[0];
    let card = format!(".node[data-name={victim}]");

    browser.double_click(&format!("[aria-label='Cut power: {victim}']"));
    browser.wait_for_text(&format!("{card}.bad .badge"), "down");
    browser.wait_for_count(".notice.bad", 0);
    browser.wait_for_count(&format!(".node:not({card}) .workload.running"), 2);

    browser.click(&format!("[aria-label='Start: {victim}']"));
    browser.wait_for_text(&format!("{card} .badge"), "ready");
}

fn the_loss_of_the_manager_is_explained(browser: &Browser) {
    browser.click("[aria-label='Cut power: master']");
    browser.wait_for_text(".notice", "no leader while master is off");
    browser.wait_for_count(".outdated .node", 3);
    browser.wait_for_text(".connection", "last known");

    browser.click(".notice button");
    browser.wait_for_text(".connection", "live from master");
    browser.wait_for_count(".node .workload.running", 2);
}

fn each_view_fits_a_phone(browser: &Browser) {
    browser.imitate_phone();

    for view in VIEWS {
        browser.show(view);
        browser.assert_fits("nav a");
    }

    // The details cover the search box here.
    browser.show("services");
    browser.click(".service-link");
    browser.press_keys(".details", "/");
    browser.wait_for_count(".details", 0);
    browser.wait_for_count("#search:focus", 1);
}

fn the_end_of_the_demo_is_not_blamed_on_a_node(cluster: &Cluster, browser: &Browser) {
    browser.show("nodes");
    browser.press_keys("[aria-label='Cut power: node02']", ENTER);
    browser.wait_for_count("[aria-label='Start: node02']", 1);

    cluster.session().swarm_bin("demo-stop").expect_success();
    browser.wait_for(
        ".notice",
        |notices| matches!(notices, [only] if only.contains("server of this page does not answer")),
    );
    browser.wait_for_count("button:enabled", 0);
}
