//! The layouts for many nodes, services and tasks, with long names.

use super::browser::{Browser, ESCAPE, LAPTOP_WIDTH, PHONE_WIDTH, VIEWS};
use crate::common::{Cluster, User};

const NODES: usize = 13;
const SERVICES: usize = 20;
const REPLICAS: usize = 6;

#[test(variant, programs("chromium", "chromedriver", "curl", "docker"))]
fn a_large_swarm_with_long_names_fits_a_phone_and_a_laptop() {
    let cluster = Cluster::start(User::current(), NODES);
    cluster.create_swarm("worker");

    let long = "a_name_that_has_no_place_where_a_browser_would_break_it";
    let network = format!("network create -d overlay --opt encrypted --attachable {long}");
    cluster.docker(0, &network).expect_success();
    for number in 0..SERVICES {
        let create = format!(
            "service create -d --name {long}{number} --network {long} --replicas {REPLICAS} host:///bin/sleep 1000"
        );
        cluster.docker(0, &create).expect_success();
    }

    let browser = Browser::open(cluster.description["web_url"].as_str().unwrap());
    browser.wait_for_count(".dense .node", NODES);
    browser.wait_for_count(".workload.square.running", SERVICES * REPLICAS);

    for width in [LAPTOP_WIDTH, PHONE_WIDTH] {
        browser.set_width(width);
        for view in VIEWS {
            browser.show(view);
            browser.wait_for("main", |texts| !texts.concat().contains("Loading"));
            browser.assert_fits("nav a, .card, .panel, .card .badge");
        }

        browser.show("links");
        browser.wait_for_count(".matrix.dense td.good", NODES * (NODES - 1));

        // The second column has the replicas, and the third one in the details has the state of a task.
        browser.show("services");
        browser.assert_fits(".list td:nth-child(2)");
        browser.click(".service-link");
        browser.assert_fits(".details .list td:nth-child(3), .details select");
        browser.press_keys(".details", ESCAPE);
        browser.wait_for_count(".details", 0);
    }

    assert_eq!(browser.errors(), Vec::<String>::new());
}
