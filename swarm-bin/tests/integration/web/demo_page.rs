//! A visitor uses the page of `demo --keep`.

use super::browser::{BACKSPACE, Browser, ENTER, ESCAPE};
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
    the_search_selects_nodes(&browser);
    text_of_a_task_stays_text(&cluster, &browser);
    a_trace_is_drawn(&browser);
    a_blocked_link_has_a_finding(&browser);
    a_power_cut_moves_tasks(&browser);
    the_loss_of_the_manager_is_explained(&browser);
    each_view_fits_a_phone(&browser);

    assert_eq!(browser.errors(), Vec::<String>::new());
}

fn the_swarm_appears(browser: &Browser) {
    browser.wait_for(".node h2", |names| names == ["master", "node01", "node02"]);
    browser.wait_for_count(".node .workload.running", 2);

    browser.click("nav a[href*=networks]");
    browser.wait_for_text(".network[data-name=ingress]", "helloworld");
    browser.wait_for_text(".network[data-name=helloNew]", "3 of 256 addresses");
}

fn the_search_selects_nodes(browser: &Browser) {
    let name = "node02";
    browser.click("nav a[href*=nodes]");
    browser.press_keys("#search", name);
    browser.wait_for(".node h2", |names| names == [name]);

    browser.press_keys("#search", &BACKSPACE.repeat(name.len()));
    browser.wait_for_count(".node", 3);
}

fn text_of_a_task_stays_text(cluster: &Cluster, browser: &Browser) {
    let markup = "<img src=x onerror=alert(1)>";
    let create = "service create -d --name broken --restart-condition none host:///bin/sh -c";
    let script = format!("echo '{markup}'; exit 3");
    let args: Vec<&str> = create.split(' ').chain([script.as_str()]).collect();
    cluster.docker_args(0, &args).expect_success();

    browser.click("nav a[href*=nodes]");
    browser.press_keys(".workload.failed", ENTER);
    browser.wait_for_text(".details .error", "(3)");
    browser.wait_for_text(".details .log", markup);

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
    browser.wait_for_text(".finding", "4789");
    browser.wait_for_count(".matrix td.bad", 2);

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

    browser.click(&format!("[aria-label='Cut power: {victim}']"));
    browser.wait_for_text(&format!("{card}.bad .badge"), "down");
    browser.wait_for_count(&format!(".node:not({card}) .workload.running"), 2);

    browser.click(&format!("[aria-label='Start: {victim}']"));
    browser.wait_for_text(&format!("{card} .badge"), "ready");
}

fn the_loss_of_the_manager_is_explained(browser: &Browser) {
    browser.click("[aria-label='Cut power: master']");
    browser.wait_for_text(".notice", "no leader while master is off");
    browser.wait_for_count(".outdated .node", 3);

    browser.click(".notice button");
    browser.wait_for_text(".connection", "live from master");
    browser.wait_for_count(".node .workload.running", 2);
}

fn each_view_fits_a_phone(browser: &Browser) {
    browser.imitate_phone();

    for view in [
        "networks", "services", "links", "findings", "trace", "nodes",
    ] {
        let link = format!("nav a[href*={view}]");
        browser.click(&link);
        browser.wait_for_count(&format!("{link}[aria-current=page]"), 1);

        let width = browser.run("return document.documentElement.scrollWidth", &[]);
        assert!(width.as_u64().unwrap() <= 390, "{view}: {width}");
    }
}
