//! Addresses of networks: full networks, released addresses, and subnets that avoid the networks of
//! the hosts.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    thread::sleep,
    time::{Duration, Instant},
};

use ipnet::IpNet;
use overlay_linux::{
    link::{Desired, Link, LinkName, Netlink, Ownership},
    netns::NetNs,
};
use serde_json::json;
use swarm_node::unstable::{InitRequest, LocalState};
use swarm_state::{
    NetworkId, NodeId, Operation, ServiceId, State, TaskId,
    object::{Task, TaskState},
    spec::IpamConfig,
};
use test_harness::{wait_for, wait_until};

use crate::{
    client::get,
    cluster::{Cluster, TIMEOUT, unique},
    specs::internal_service,
};

/// Time until all nodes have acknowledged a release. Without acknowledgements the quarantine lasts
/// at least 30 s.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);

/// A network of 16 addresses is filled, emptied by one service, and grown, while the leader's
/// daemon crashes.
#[test(slow, namespaces)]
fn full_network_is_emptied_and_grown_while_leaders_change() {
    let mut cluster = Cluster::with_managers();
    let small = cluster.create_network(json!({"Name": "small", "Driver": "overlay",
        "IPAM": {"Config": [{"Subnet": "10.7.0.0/28"}]}}));
    let service = |name: &str, replicas| internal_service(name, small.as_str(), replicas);
    let web = cluster.create_service(service("web", 3));
    cluster.wait_for_tasks(0, web, 3);
    // In use: network, broadcast, gateway, one virtual IP, three tasks, three nodes. Each filler
    // uses two of the other six.
    let fillers = [1, 2, 3].map(|i| cluster.create_service(service(&format!("filler{i}"), 1)));
    for filler in fillers {
        cluster.wait_for_tasks(0, filler, 1);
    }
    assert_eq!(free_addresses(&cluster, small), 0);

    let start = Instant::now();
    let error = cluster
        .try_create_service(1, service("more", 1))
        .unwrap_err();
    println!("rejected after {:?}: {error}", start.elapsed());
    assert!(
        error.contains("could not find an available IP while allocating VIP"),
        "{error}"
    );
    assert!(
        error.contains("network small has no free IPv4 address (13 in use, 0 in quarantine"),
        "{error}"
    );

    restart_leader(&mut cluster);
    assert!(
        cluster.try_create_service(2, service("more", 1)).is_err(),
        "the network is still full"
    );

    cluster
        .propose(1, Operation::RemoveService { id: fillers[0] })
        .unwrap();
    let mut next = None;
    let free = wait_until("the addresses are free", RELEASE_TIMEOUT, || {
        next = cluster.try_create_service(1, service("next", 1)).ok();
        next.is_some()
    });
    let running = cluster.wait_for_tasks(1, next.unwrap(), 1);
    println!("addresses are free {free:?} after the removal, the next task runs {running:?} later");

    // Another replica waits for an address. Its status has the reason.
    cluster.scale(1, web, 4);
    let reason = || cluster.read(1, |state| waiting_reason(state, web));
    wait_until("the waiting task has a reason", TIMEOUT, || {
        reason().is_some()
    });
    println!("status of the waiting task: {}", reason().unwrap());
    replace_leader(&mut cluster);
    let before = Holders::read(&cluster, 1);
    let mut ipam_config = IpamConfig::default();
    ipam_config.subnet = "10.7.0.0/27".to_owned();
    let subnet = Box::new(ipam_config);
    cluster
        .propose(1, Operation::GrowNetwork { id: small, subnet })
        .unwrap();
    // The waiting task may already have an address.
    let mut after = Holders::read(&cluster, 1);
    after.tasks.retain(|id, _| before.tasks.contains_key(id));
    assert_eq!(after.addresses(), before.addresses(), "no address changes");
    cluster.wait_for_tasks(1, web, 4);
    cluster.scale(1, web, 10);
    cluster.wait_for_tasks(1, web, 10);
    check_connections_in_grown_network(&cluster, small, web);
}

#[test(namespaces)]
fn subnets_avoid_networks_of_the_hosts() {
    let cluster = Cluster::new(3);
    set_lan(&cluster.nodes[2].netns, Some("10.0.1.7/24"));
    cluster.init();
    cluster.join(1, true);
    cluster.join(2, false);
    let first = cluster.create_network(json!({"Name": "first", "Driver": "overlay"}));
    let subnet = cluster.read(0, |state| state.network(first).unwrap().subnets[0].net);
    assert_eq!(
        subnet.to_string(),
        "10.0.2.0/24",
        "10.0.1.0/24 is a network of a host"
    );
    let create_network = |subnet: &str| {
        let spec = json!({"Name": "second", "Driver": "overlay", "IPAM": {"Config": [{"Subnet": subnet}]}});
        let spec = Box::new(serde_json::from_value(spec).unwrap());
        cluster.propose(
            1,
            Operation::CreateNetwork {
                id: NetworkId::from_random(unique()),
                spec,
            },
        )
    };
    let error = create_network("10.0.1.0/25").unwrap_err();
    println!("{error}");
    assert!(
        error.starts_with(
            "invalid pool request: Pool overlaps with other one on this address space"
        )
    );
    assert!(
        error.contains("node02") && error.contains("10.0.1.0/24"),
        "{error}"
    );
    let error = create_network("172.18.9.0/24").unwrap_err();
    assert!(
        error.contains("172.18.0.0/16"),
        "the subnet would hide the gateway bridge: {error}"
    );

    // A host's network that was removed can be used.
    set_lan(&cluster.nodes[2].netns, None);
    let elapsed = wait_until("the subnet is free", TIMEOUT, || {
        create_network("10.0.1.0/24").is_ok()
    });
    println!("the subnet is free after {elapsed:?}");
    // A new network of a host overlaps with an existing subnet: only a warning.
    set_lan(&cluster.nodes[1].netns, Some("10.0.2.7/28"));
    let elapsed = wait_until("a warning", TIMEOUT, || {
        !cluster.read(0, State::route_conflicts).is_empty()
    });
    let warnings = cluster.read(0, State::route_conflicts);
    println!("warning after {elapsed:?}: {warnings:?}");
    for part in ["node01", "10.0.2.0/28", "first"] {
        assert!(warnings[0].contains(part), "{warnings:?}");
    }
    assert_eq!(
        cluster.read(0, State::audit),
        Vec::<String>::new(),
        "a warning is not a finding of the audit"
    );
}

/// The default subnet of the ingress network is a network of the first node's host.
#[test(slow, namespaces)]
fn ingress_network_avoids_networks_of_the_first_node() {
    let cluster = Cluster::new(1);
    set_lan(&cluster.nodes[0].netns, Some("10.0.0.7/24"));
    cluster.init();
    let ingress = cluster.read(0, |state| state.ingress().unwrap().subnets[0].net);
    assert_eq!(ingress.to_string(), "10.0.1.0/24");
    assert_eq!(
        cluster.read(0, State::route_conflicts),
        Vec::<String>::new()
    );
    cluster.leave(0);

    set_lan(&cluster.nodes[0].netns, Some("10.0.0.7/8"));
    let init = |default_pools: Vec<IpNet>| {
        let handle = cluster.nodes[0].handle.clone();
        let request = InitRequest {
            advertise_addr: "eth1".into(),
            default_pools,
            ..InitRequest::default()
        };
        cluster.run(0, async move { handle.init_with(request).await })
    };
    init(Vec::new()).unwrap();
    let ingress = cluster.read(0, |state| state.ingress().unwrap().subnets[0].net);
    assert_eq!(ingress.to_string(), "172.16.0.0/24");
    cluster.leave(0);

    let error = init(vec!["10.0.0.0/8".parse().unwrap()])
        .unwrap_err()
        .message;
    println!("{error}");
    assert!(
        error.contains("give others with --default-addr-pool"),
        "{error}"
    );
    assert_eq!(
        cluster.nodes[0].handle.local_status().state,
        LocalState::Inactive
    );
    init(vec!["172.16.0.0/12".parse().unwrap()]).unwrap();
    for name in ["a", "b"] {
        cluster.create_network(json!({"Name": name, "Driver": "overlay"}));
    }
    assert_eq!(
        cluster.read(0, State::route_conflicts),
        Vec::<String>::new()
    );
}

/// The leader's daemon crashes and starts again at once.
fn restart_leader(cluster: &mut Cluster) {
    let leader = wait_for("a manager leads", TIMEOUT, || leader(cluster, 1));
    let before = Holders::read(cluster, (leader + 1) % 3);
    cluster.crash_daemon(leader);
    sleep(Duration::from_millis(300));
    cluster.restart_daemon(leader);
    check_unchanged(cluster, leader, &before);
}

/// The leader's daemon crashes and starts again when another manager leads.
fn replace_leader(cluster: &mut Cluster) {
    let first = wait_for("a manager leads", TIMEOUT, || leader(cluster, 1));
    let other = (first + 1) % 3;
    let before = Holders::read(cluster, other);
    cluster.crash_daemon(first);
    let elected = || leader(cluster, other).is_some_and(|leader| leader != first);
    let elapsed = wait_until("another manager leads", TIMEOUT, elected);
    cluster.restart_daemon(first);
    println!("another manager leads after {elapsed:?}");
    check_unchanged(cluster, first, &before);
}

/// After a restart of a manager all nodes become ready, and all tasks keep their addresses.
fn check_unchanged(cluster: &Cluster, restarted: usize, before: &Holders) {
    wait_until("all nodes are ready", TIMEOUT, || {
        let are_ready = |state: &State| state.nodes().values().all(|node| !node.evicts_tasks());
        cluster.nodes[restarted]
            .handle
            .read(are_ready)
            .unwrap_or(false)
            && leader(cluster, restarted).is_some()
    });
    wait_until("the manager has the log", TIMEOUT, || {
        Holders::read(cluster, restarted) == *before
    });
    sleep(Duration::from_secs(3)); // time in which a task would be replaced
    for node in 0..3 {
        assert_eq!(Holders::read(cluster, node), *before, "no address changes");
    }
}

/// The index of the leader, as another manager sees it.
fn leader(cluster: &Cluster, manager: usize) -> Option<usize> {
    let managers = cluster.nodes[manager].handle.managers();
    let leader = managers
        .into_iter()
        .find(|(_, health)| health.leader)
        .map(|(id, _)| id)?;
    cluster
        .nodes
        .iter()
        .position(|node| node.handle.local_status().node_id == Some(leader))
}

/// Tasks with addresses of the original half of the subnet and tasks with addresses of the new half
/// reach each other.
fn check_connections_in_grown_network(cluster: &Cluster, network: NetworkId, service: ServiceId) {
    let tasks: Vec<(u32, IpNet)> = cluster.read(1, |state| {
        let running = state
            .tasks_of(service)
            .filter(|task| task.status.state == TaskState::Running);
        let tasks = running.map(|task| {
            let pid = task.status.container.as_ref().unwrap().pid;
            (pid, task.attachment(network).unwrap().addresses[0])
        });
        tasks.collect()
    });
    assert!(
        !tasks.is_empty() && tasks.iter().all(|(_, addr)| addr.prefix_len() == 27),
        "{tasks:?}"
    );
    let original: IpNet = "10.7.0.0/28".parse().unwrap();
    let (old, new): (Vec<_>, Vec<_>) = tasks
        .iter()
        .partition(|(_, addr)| original.contains(&addr.addr()));
    assert!(!old.is_empty() && !new.is_empty(), "{tasks:?}");
    for (pid, addr) in &tasks {
        let netns = NetNs::of_process(*pid).unwrap();
        wait_until("the interface has the new prefix length", TIMEOUT, || {
            let interfaces = Netlink::open_in(&netns).unwrap().interfaces().unwrap();
            let own: Vec<IpNet> = interfaces
                .iter()
                .flat_map(|interface| interface.addresses.clone())
                .collect();
            own.contains(addr)
                && !own
                    .iter()
                    .any(|net| net.addr() == addr.addr() && net != addr)
        });
        for (_, other) in if original.contains(&addr.addr()) {
            &new
        } else {
            &old
        } {
            let mut answer = None;
            wait_until(&format!("{addr} reaches {other}"), TIMEOUT, || {
                answer = get(&netns, SocketAddr::new(other.addr(), 8080)).ok();
                answer.is_some()
            });
            assert_eq!(answer.unwrap()["client"], addr.addr().to_string());
        }
    }
    println!(
        "{} tasks in the original half of the subnet, {} in the new one",
        old.len(),
        new.len()
    );
}

/// Why a task of the service is not assigned to a node yet.
fn waiting_reason(state: &State, service: ServiceId) -> Option<String> {
    state
        .tasks_of(service)
        .filter(|task| task.status.state < TaskState::Assigned)
        .find_map(|task| (!task.status.err.is_empty()).then(|| task.status.err.clone()))
}

fn free_addresses(cluster: &Cluster, network: NetworkId) -> u128 {
    cluster.read(0, |state| {
        state
            .network_usage_at(network, state.date_of(state.now()))
            .iter()
            .map(|subnet| subnet.free)
            .sum()
    })
}

/// The addresses of tasks, services and nodes.
#[derive(Clone, Debug, Eq, PartialEq)]
struct Holders {
    tasks: BTreeMap<TaskId, Vec<IpNet>>,
    services: BTreeMap<ServiceId, Vec<IpNet>>,
    nodes: BTreeMap<NodeId, Vec<IpNet>>,
}

impl Holders {
    /// As a manager sees them. Tasks that wait for an address are left out.
    fn read(cluster: &Cluster, manager: usize) -> Self {
        let addresses = |task: &Task| -> Vec<IpNet> {
            task.networks
                .iter()
                .flat_map(|attachment| attachment.addresses.clone())
                .collect()
        };
        cluster.read(manager, |state| {
            let tasks = state.tasks().values().filter(|task| !task.has_ended());
            let tasks = tasks
                .map(|task| (task.id, addresses(task)))
                .filter(|(_, all)| !all.is_empty());
            let services = state.services().values().map(|service| {
                (
                    service.id,
                    service
                        .endpoint
                        .virtual_ips
                        .iter()
                        .map(|vip| vip.addr)
                        .collect(),
                )
            });
            let nodes = state.nodes().values();
            let nodes = nodes.map(|node| {
                (
                    node.id,
                    node.attachments.values().flatten().copied().collect(),
                )
            });
            Self {
                tasks: tasks.collect(),
                services: services.collect(),
                nodes: nodes.collect(),
            }
        })
    }

    /// All addresses, without prefix lengths.
    fn addresses(&self) -> Vec<IpAddr> {
        let all = self
            .tasks
            .values()
            .chain(self.services.values())
            .chain(self.nodes.values());
        all.flatten().map(IpNet::addr).collect()
    }
}

/// Gives a host an interface with this address, or removes it.
fn set_lan(host: &NetNs, address: Option<&str>) {
    let mut desired = Desired::default();
    if let Some(address) = address {
        let link = Link::bridge().with_address(address.parse::<IpNet>().unwrap());
        desired.links.insert(LinkName::new("lan0").unwrap(), link);
    }
    let report = Netlink::open_in(host)
        .unwrap()
        .reconcile(&Ownership::new("lan0"), &desired)
        .unwrap();
    assert!(report.is_ok(), "{report}");
}
