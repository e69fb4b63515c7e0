//! Rows of Docker's specification that need whole nodes. CONTRIBUTING.md explains their identifiers.

mod failures;
mod services;
mod underlay;

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    os::fd::{AsFd, AsRawFd},
};

use overlay_linux::netns::NetNs;
use serde_json::json;
use swarm_node::{AttachOptions, Node};
use swarm_state::{NetworkId, ServiceId, object::TaskState};
use test_harness::wait_until;

use crate::{
    client::{self, get, wait_for_backends},
    cluster::{Cluster, TIMEOUT},
};

/// Creates the attachable network `app`.
fn create_app(cluster: &Cluster) -> NetworkId {
    cluster.create_network(json!({"Name": "app", "Driver": "overlay", "Attachable": true}))
}

/// Attaches a new namespace to the network `app`, as a standalone container would be.
fn add_container(cluster: &Cluster, node: usize, name: &str) -> NetNs {
    let netns = NetNs::create().unwrap();
    let fd = netns.as_fd().as_raw_fd();
    let path = format!("/proc/{}/fd/{fd}", std::process::id());

    let handle = Node::from(cluster.nodes[node].handle.clone());
    let options = AttachOptions::namespace(name, path, "app");
    cluster.run(node, handle.attach(options)).unwrap();
    netns
}

fn resolve(from: &NetNs, name: &str) -> BTreeSet<IpAddr> {
    client::resolve(from, name, false).1
}

fn vip(cluster: &Cluster, service: ServiceId, network: NetworkId) -> IpAddr {
    cluster.read(0, |state| {
        let service = state.service(service).unwrap();
        service.virtual_ip(network).unwrap().addr()
    })
}

/// The addresses of the tasks that run and are meant to.
fn task_addresses(cluster: &Cluster, service: ServiceId, network: NetworkId) -> BTreeSet<IpAddr> {
    cluster.read(0, |state| {
        state
            .tasks_of(service)
            .filter(|task| task.status.state == TaskState::Running && state.is_expected(task))
            .map(|task| task.attachment(network).unwrap().addresses[0].addr())
            .collect()
    })
}

/// Waits until exactly `count` tasks of the service `web` run, and the client has their addresses as `tasks.web`.
/// Each of them must then answer.
#[track_caller]
fn expect_tasks(cluster: &Cluster, client: &NetNs, count: usize) -> BTreeSet<IpAddr> {
    let (web, app) = cluster.read(0, |state| {
        let web = state.find_service("web").unwrap().id;
        (web, state.find_network("app").unwrap().id)
    });

    wait_until("the client knows the tasks", TIMEOUT, || {
        let tasks = task_addresses(cluster, web, app);
        tasks.len() == count && resolve(client, "tasks.web") == tasks
    });

    let tasks = task_addresses(cluster, web, app);
    for task in &tasks {
        client::wait_for_answer(client, (*task, PORT).into());
    }
    tasks
}

/// Waits until `count` tasks have answered at an address. No connection may fail from then on.
#[track_caller]
fn expect_backends(from: &NetNs, addr: IpAddr, count: usize) {
    let to = SocketAddr::new(addr, PORT);
    wait_for_backends(from, to, count);

    for _ in 0..20 {
        get(from, to).unwrap();
    }
}

/// The port of the built-in HTTP program, which is also the one that the tests publish.
const PORT: u16 = 8080;
