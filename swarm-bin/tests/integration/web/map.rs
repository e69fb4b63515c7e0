//! The map of connections in a browser.

use super::browser::Browser;
use crate::common::{Cluster, User};

#[test(
    slow,
    programs("chromium", "chromedriver", "curl", "docker", "nsenter")
)]
fn the_map_shows_allowed_and_denied_connections_and_suggests_labels() {
    let cluster = Cluster::start(User::current(), 2);
    cluster.create_swarm("worker");
    cluster
        .docker(0, "network create -d overlay app")
        .expect_success();
    for service in [
        "api",
        "guest --label com.docker.stack.namespace=visitors",
        "db --label allow-from=api",
    ] {
        let create = format!(
            "service create -q --network app --constraint node.role==manager --name {service} hello"
        );
        cluster.docker(0, &create).expect_success();
    }
    for (client, is_allowed) in [("api", true), ("guest", false)] {
        let request = format!("swarm-bin enter {client} -- curl -fsS db:8080");
        assert_eq!(
            crate::handbook::execute(&cluster, "master", &request).succeeded,
            is_allowed
        );
    }

    let browser = Browser::open(cluster.description["web_url"].as_str().unwrap());
    browser.click("nav a[href*='view=map']");
    browser.wait_for_count(".connection-map path.good", 1);
    browser.wait_for_count(".connection-map path.bad", 1);
    browser.wait_for_text(".list .badge.bad", "1");
    browser.wait_for_text(".list code", r#"allow-from: "api:8080/tcp""#);

    browser.wait_for_count(".list time", 2);

    // The guest is alone in its stack.
    browser.click("option[value=visitors]");
    browser.wait_for_count(".connection-map path.good", 0);
    browser.wait_for_count(".connection-map path.bad", 1);
    browser.click("option[value='']");

    browser.click("nav a[href*=policies]");
    browser.wait_for_text(".list .badge.good", "enforced");
    browser.wait_for_count(".list .badge.plain", 2);
    browser.wait_for_text(".panel p", "Applied on 2 of 2 nodes.");
    browser.click("nav a[href*='view=map']");
    browser.wait_for_count(".connection-map path.good", 1);

    // Selecting the first client hides the connections of the other one.
    browser.click(".connection-map a.service");
    browser.wait_for_count(".connection-map path.bad", 0);

    // The selection ends with its service, and so does that of a stack.
    cluster.docker(0, "service rm api").expect_success();
    browser.wait_for_count(".connection-map path.bad", 1);

    browser.imitate_phone();
    browser.assert_fits(".panel");

    browser.click("option[value=visitors]");
    cluster.docker(0, "service rm guest").expect_success();
    browser.show("policies");
    browser.wait_for(".list td:first-child", |names| names == ["db"]);
    assert_eq!(browser.errors(), Vec::<String>::new());
}
