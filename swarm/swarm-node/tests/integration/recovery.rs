//! Faults after which the operator or the nodes themselves restore a swarm.

use std::{net::SocketAddr, time::Duration};

use ipnet::IpNet;
use overlay_linux::link::{Change, LinkName, Netlink, Op};
use swarm_node::unstable::{InitRequest, JoinRequest};
use swarm_state::{State, TaskId, object::Task, spec::NodeRole};
use test_harness::wait_until;

use crate::{
    client::{get, wait_for_answer},
    cluster::{Cluster, TIMEOUT, TestNode},
    specs::published_service,
};

/// Two of three managers are lost. They return one at a time after the third one has continued without them.
#[test(slow, namespaces)]
fn one_of_three_managers_continues_the_swarm_alone() {
    let mut cluster = Cluster::new(4);
    cluster.init();
    cluster.join(1, true);
    cluster.join(2, true);
    let service = cluster.create_service(published_service(3));
    cluster.wait_for_tasks(2, service, 3);
    let port = SocketAddr::new(cluster.nodes[2].addr, 8080);
    wait_for_answer(&cluster.client, port);
    let shims = cluster.shims(2);
    let settings = |state: &State| state.cluster().cloned();
    let mut before = cluster.read(2, settings).unwrap();
    let lost = [0, 1].map(|node| cluster.nodes[node].handle.local_status().node_id.unwrap());
    cluster.crash_daemon(0);
    cluster.crash_daemon(1);

    assert_eq!(force(&cluster, 2), Ok(()));
    get(&cluster.client, port).expect("served by the same tasks");
    assert_eq!(cluster.shims(2), shims, "the same processes");
    before.root_ca.former_managers.extend(lost); // they may have copies of its key
    let after = cluster.read(2, settings).unwrap();
    assert_ne!(after.epoch, before.epoch);
    before.epoch = after.epoch;
    before.replaced_managers = [0, 1]
        .map(|node| SocketAddr::new(cluster.nodes[node].addr, 2377))
        .into();
    assert_eq!(
        after, before,
        "the same certificate authority, tokens and settings"
    );
    assert_eq!(cluster.nodes[2].handle.managers().len(), 1);
    let network = cluster.create_network_at(2, "created-alone");
    join_as_manager(&cluster, 2, 3);
    assert_eq!(cluster.nodes[2].handle.managers().len(), 2);
    assert!(cluster.read(3, |state| state.network(network).is_some()));
    wait_until(
        "the tasks of the lost managers are replaced",
        Duration::from_secs(30),
        || cluster.running(3, service) == 3,
    );

    for node in [0, 1] {
        cluster.restart_daemon(node);
        wait_until(
            "the former manager is a worker",
            Duration::from_secs(20),
            || !cluster.nodes[node].handle.local_status().is_manager,
        );
        let id = cluster.nodes[node].handle.local_status().node_id.unwrap();
        wait_until("the former manager is ready", TIMEOUT, || {
            cluster.read(2, |state| state.node(id).unwrap().is_schedulable())
        });
        assert_eq!(
            cluster.read(2, |state| state.node(id).unwrap().spec.role),
            NodeRole::Worker
        );
    }
    cluster.wait_for_tasks(2, service, 3);
    assert!(
        force(&cluster, 0)
            .unwrap_err()
            .contains("this node is a worker")
    );
}

/// The hosts of a worker and of the only manager get other addresses.
#[test(slow, namespaces)]
fn nodes_continue_with_new_addresses_of_their_hosts() {
    let mut cluster = Cluster::with_workers(2);
    let service = cluster.create_service(published_service(3));
    cluster.wait_for_tasks(0, service, 3);
    let tasks: Vec<TaskId> = cluster.read(0, |state| {
        state.tasks_of(service).map(|task| task.id).collect()
    });

    change_address(&mut cluster, 1, "192.168.99.151");
    let elapsed = wait_for_address(&cluster, 1);
    println!("the worker has its new address after {elapsed:?}");
    cluster.stop_daemon(0);
    change_address(&mut cluster, 0, "192.168.99.150");
    // Its former address is not that of another manager, which would have the log.
    let (log, moved) = (
        cluster.raft_log(0),
        cluster.nodes[0].dir.path().join("moved"),
    );
    std::fs::rename(&log, &moved).unwrap();
    cluster.restart_daemon(0);
    assert!(
        cluster.nodes[0]
            .handle
            .local_status()
            .error
            .contains("only manager")
    );
    cluster.stop_daemon(0);
    std::fs::rename(&moved, &log).unwrap();
    cluster.restart_daemon(0);
    let elapsed = wait_for_address(&cluster, 0);
    println!("the restarted manager has its new address after {elapsed:?}");
    let addr = SocketAddr::new(cluster.nodes[0].addr, 2377);
    for node in [1, 2] {
        wait_until(
            "the workers know the manager's address",
            Duration::from_secs(30),
            || {
                cluster.nodes[node]
                    .handle
                    .local_status()
                    .managers
                    .iter()
                    .any(|(_, known)| *known == addr)
            },
        );
    }
    for node in &cluster.nodes {
        wait_for_answer(&cluster.client, SocketAddr::new(node.addr, 8080));
    }
    cluster.scale(0, service, 6);
    cluster.wait_for_tasks(0, service, 6);

    change_address(&mut cluster, 0, "192.168.99.160");
    let elapsed = wait_for_address(&cluster, 0);
    println!("the running manager has its new address after {elapsed:?}");
    cluster.wait_for_tasks(0, service, 6);
    let is_kept = |state: &State| {
        tasks
            .iter()
            .all(|id| state.task(*id).is_some_and(Task::should_run))
    };
    assert!(
        cluster.read(0, is_kept),
        "no node was down, so no task was replaced"
    );
}

#[test(slow, namespaces)]
fn nodes_that_all_have_new_addresses_need_one_join_each() {
    let mut cluster = Cluster::with_workers(1);
    for (node, addr) in [(0, "192.168.99.150"), (1, "192.168.99.151")] {
        cluster.stop_daemon(node);
        change_address(&mut cluster, node, addr);
    }
    (0..2).for_each(|node| cluster.restart_daemon(node));

    assert_eq!(force(&cluster, 0), Ok(()));
    cluster.join(1, false);
    wait_for_address(&cluster, 1);
    assert_eq!(cluster.read(0, |state| state.nodes().len()), 2);
}

/// One after the other, the hosts of three managers get other addresses. Each time, two of them are
/// a majority.
#[test(slow, namespaces)]
fn managers_keep_their_votes_with_new_addresses() {
    let mut cluster = Cluster::with_managers();
    for (node, addr) in [(2, "192.168.99.152"), (0, "192.168.99.150")] {
        change_address(&mut cluster, node, addr);
        let other = 1;
        let addr = SocketAddr::new(cluster.nodes[node].addr, 2377);
        let elapsed = wait_until(
            "the others know the manager's address",
            Duration::from_secs(20),
            || {
                let is_known = |state: &State| {
                    state
                        .nodes()
                        .values()
                        .filter_map(|node| node.manager.as_ref())
                        .any(|manager| manager.addr == addr)
                };
                cluster.read(other, is_known)
                    && cluster.nodes[other]
                        .handle
                        .managers()
                        .values()
                        .all(|manager| manager.reachable)
            },
        );
        println!("manager {node} has its new address after {elapsed:?}");
    }
    cluster.crash_daemon(1);
    cluster.create_network_at(2, "with-the-votes-of-both");
    assert_eq!(cluster.nodes[0].handle.managers().len(), 3);
}

/// Replaces the IPv4 address of a node's interface.
pub fn change_address(cluster: &mut Cluster, node: usize, addr: &str) {
    let addr = addr.parse().unwrap();
    let former = std::mem::replace(&mut cluster.nodes[node].addr, addr);
    let dev = LinkName::new("eth1").unwrap();
    let [former, addr] = [former, addr].map(|addr| IpNet::new(addr, 24).unwrap());
    let netlink = Netlink::open_in(&cluster.nodes[node].netns).unwrap();
    let changes = [
        Change::DeleteAddress {
            dev: dev.clone(),
            address: former,
        },
        Change::AddAddress { dev, address: addr },
    ];
    assert!(netlink.apply(&changes.map(Op::new)).is_ok());
}

/// Waits until the swarm knows the present address of a node, and the node is ready.
fn wait_for_address(cluster: &Cluster, node: usize) -> Duration {
    let TestNode { handle, addr, .. } = &cluster.nodes[node];
    wait_until(
        "the node has its new address",
        Duration::from_secs(30),
        || {
            let id = handle.local_status().node_id;
            let is_ready = |state: &State| {
                let node = id.and_then(|id| state.node(id));
                node.is_some_and(|node| node.status.addr == Some(*addr) && node.is_schedulable())
            };
            cluster.nodes[0].handle.read(is_ready).unwrap_or(false)
        },
    )
}

/// `node` joins through a manager that need not be the first node.
fn join_as_manager(cluster: &Cluster, manager: usize, node: usize) {
    let token = cluster.read(manager, |state| {
        state.cluster().unwrap().tokens.manager.clone()
    });
    let remote_addrs = vec![SocketAddr::new(cluster.nodes[manager].addr, 2377).to_string()];
    let handle = cluster.nodes[node].handle.clone();
    let request = JoinRequest {
        remote_addrs,
        token,
        ..JoinRequest::default()
    };
    cluster
        .run(node, async move { handle.join_with(request).await })
        .unwrap();
}

/// `docker swarm init --force-new-cluster`.
pub fn force(cluster: &Cluster, node: usize) -> Result<(), String> {
    let handle = cluster.nodes[node].handle.clone();
    let request = InitRequest {
        force_new_cluster: true,
        ..InitRequest::default()
    };
    cluster
        .run(node, async move { handle.init_with(request).await })
        .map(drop)
        .map_err(|error| error.message)
}
