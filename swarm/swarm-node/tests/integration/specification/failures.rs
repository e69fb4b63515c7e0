//! Traffic after a node has left, crashed, been cut off, or failed to configure its kernel.

use std::net::{TcpListener, TcpStream};

use overlay_linux::{
    link::{Desired, Link, LinkName, Netlink, Ownership},
    nft::{Nft, Ruleset, TableKey},
};
use serde_json::{Value, json};
use swarm_state::{ServiceId, State};
use test_cluster::timeline;
use test_harness::{wait_for, wait_until};

use super::{PORT, add_container, create_app, expect_backends, expect_tasks, resolve, vip};
use crate::{
    client::{get, send_request},
    cluster::{Cluster, TIMEOUT, node_name},
    hosts::connects,
    specs::published_service,
};

/// S890, S891, S892, S893.
#[test(slow, namespaces)]
fn a_node_loses_its_traffic_when_it_leaves_and_gets_it_back_when_it_joins_again() {
    let cluster = Cluster::with_workers(1);
    let app = create_app(&cluster);
    let web = create_global_web(&cluster);
    let client = add_container(&cluster, 0, "client");
    let expect_nodes = |count| {
        expect_tasks(&cluster, &client, count);
        expect_backends(&client, vip(&cluster, web, app), count);
        for node in &cluster.nodes[..count] {
            expect_backends(&cluster.client, node.addr, count);
        }
    };
    expect_nodes(2);

    cluster.leave(1);
    expect_nodes(1);

    cluster.join(1, false);
    expect_nodes(2);
    expect_tasks(&cluster, &add_container(&cluster, 1, "local"), 2);
}

/// S813, S814, S815, S823, S824.
#[test(variant, namespaces)]
fn all_ways_to_a_task_work_after_its_daemon_has_stopped_or_crashed() {
    let mut cluster = Cluster::with_workers(2);
    let app = create_app(&cluster);
    let web = create_global_web(&cluster);
    let client = add_container(&cluster, 0, "client");
    let vip = vip(&cluster, web, app);
    let tasks = expect_tasks(&cluster, &client, 3);
    expect_backends(&client, vip, 3);

    for end_daemon in [Cluster::stop_daemon, Cluster::crash_daemon] {
        // The VIP takes turns, so there is a connection to each task.
        let connect = || TcpStream::connect((vip, PORT)).unwrap();
        let connections = client.run(|| [(); 3].map(|()| connect())).unwrap();

        end_daemon(&mut cluster, 1);
        cluster.restart_daemon(1);
        for connection in connections {
            send_request(connection, "/json", TIMEOUT).unwrap();
        }

        assert_eq!(expect_tasks(&cluster, &client, 3), tasks);
        expect_backends(&client, vip, 3);
        expect_backends(&cluster.client, cluster.nodes[1].addr, 3);
    }
}

/// S887, S888.
#[test(variant, namespaces, programs("bridge"))]
fn containers_reach_each_other_again_after_a_partition_without_relying_on_learning() {
    let mut cluster = Cluster::with_workers(1);
    create_app(&cluster);
    let containers =
        [(0, "near"), (1, "far")].map(|(node, name)| add_container(&cluster, node, name));
    let _servers = containers.each_ref().map(|container| {
        let bound = container.run(|| TcpListener::bind("0.0.0.0:80"));
        bound.unwrap().unwrap()
    });
    let peers = [(&containers[0], "far"), (&containers[1], "near")];
    let expect_connections = || {
        for (from, name) in peers {
            wait_until(name, 6 * TIMEOUT, || {
                resolve(from, name).iter().any(|to| connects(from, *to, 80))
            });
        }
    };
    expect_connections();

    cluster.lab.disconnect(&node_name(1)).unwrap();
    let far = cluster.nodes[1].handle.local_status().node_id.unwrap();
    let is_down = |state: &State| state.node(far).unwrap().evicts_tasks();
    wait_until("each side has given up the other", 6 * TIMEOUT, || {
        let mut peers = cluster.nodes.iter().map(|node| {
            let ingress = node
                .handle
                .networks()
                .into_iter()
                .find(|network| network.ingress);
            node.handle.network_peers(ingress.unwrap().id).len()
        });
        cluster.read(0, is_down) && peers.all(|count| count == 1)
    });

    cluster.lab.reconnect(&node_name(1)).unwrap();
    expect_connections();

    // An entry that the kernel had learnt from this traffic would expire after five silent minutes.
    for node in 0..2 {
        let entries = cluster.output(node, "bridge fdb show dev ov001001");
        assert!(entries.contains("02:42:"), "{entries}");
        assert!(
            entries.lines().all(|entry| entry.contains("permanent")),
            "{entries}"
        );
    }
}

/// S967, S977, S978. Another program has a table with the name of the routing mesh's.
#[test(variant, namespaces)]
fn a_balancer_that_cannot_be_programmed_is_logged_and_gets_all_tasks_once_it_can() {
    let cluster = Cluster::new(2);
    let mut rules = Ruleset::default();
    rules.table(TableKey::ip("swarm-mesh"));
    let nft = Nft::open_in(&cluster.nodes[1].netns).unwrap();
    let mut other = nft.with_owner("other");
    other.reconcile(&rules).unwrap();

    cluster.init();
    cluster.join(1, false);
    let mut spec = published_service(1);
    spec["TaskTemplate"]["Placement"] = on_manager();
    let web = cluster.create_service(spec);
    expect_backends(&cluster.client, cluster.nodes[0].addr, 1);
    wait_for_warning("swarm-mesh");
    assert!(get(&cluster.client, (cluster.nodes[1].addr, PORT).into()).is_err());

    other.reconcile(&Ruleset::default()).unwrap();
    expect_backends(&cluster.client, cluster.nodes[1].addr, 1);
    cluster.scale(0, web, 2);
    expect_backends(&cluster.client, cluster.nodes[1].addr, 2);
    assert_eq!(cluster.nodes[1].data_plane_failures(), [""; 0]);
}

/// S973. Another program has a link with the name of the network's tunnel, so no peer gets an FDB entry.
#[test(variant, namespaces)]
fn peers_that_cannot_be_programmed_are_logged_with_their_network_and_reached_once_they_can() {
    let cluster = Cluster::with_workers(1);
    let app = create_app(&cluster);
    let client = add_container(&cluster, 1, "client");

    let mut links = Desired::default();
    let tunnel = LinkName::new("ov001001").unwrap();
    links.links.insert(tunnel, Link::bridge());
    let netlink = Netlink::open_in(&cluster.nodes[1].netns).unwrap();
    let other = Ownership::new("other");
    assert!(netlink.reconcile(&other, &links).unwrap().is_ok());

    let mut spec = web_in_app();
    spec["TaskTemplate"]["Placement"] = on_manager();
    cluster.create_service(spec);
    let warning = wait_for_warning("ov001001");
    assert!(warning.contains(app.as_str()), "{warning}");

    netlink.reconcile(&other, &Desired::default()).unwrap();
    expect_tasks(&cluster, &client, 1);
}

fn web_in_app() -> Value {
    let mut spec = published_service(1);
    spec["Name"] = "web".into();
    spec["TaskTemplate"]["Networks"] = json!([{"Target": "app"}]);
    spec
}

fn create_global_web(cluster: &Cluster) -> ServiceId {
    let mut spec = web_in_app();
    spec["Mode"] = json!({"Global": {}});
    cluster.create_service(spec)
}

fn on_manager() -> Value {
    json!({"Constraints": ["node.role==manager"]})
}

fn wait_for_warning(text: &str) -> String {
    wait_for(&format!("a warning names {text}"), TIMEOUT, || {
        let events = timeline::events_with(text);
        events.into_iter().find(|event| event.starts_with("WARN"))
    })
}
