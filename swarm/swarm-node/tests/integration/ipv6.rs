//! IPv6: in networks, for published ports, and on hosts without it.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    process::Command,
    time::Duration,
};

use hickory_proto::op::ResponseCode;
use overlay_linux::{
    link::{Change, LinkName, Netlink, Op},
    netns::NetNs,
};
use serde_json::{Value, json};
use swarm_state::{NetworkId, ServiceId};
use test_harness::{wait_for, wait_until};

use crate::{
    client::{UdpClient, fetch, get, get_within, resolve, resolve_reverse, wait_for_answer},
    cluster::{CLIENT6, Cluster, TIMEOUT},
    data_planes::Capture,
    services::flows_follow_a_replaced_task,
    specs::{internal_service, published_service},
};

/// A network without explicit subnets, with a service and clients on both nodes.
struct Net {
    web: ServiceId,
    web_name: String,
    name: String,
    client: ServiceId,
    vips: Vec<IpAddr>,
    /// The addresses of each task of the service.
    tasks: Vec<Vec<IpAddr>>,
}

impl Net {
    fn new(cluster: &Cluster, name: &str, mut spec: Value) -> Self {
        spec["Name"] = name.into();
        spec["Driver"] = "overlay".into();
        let id = cluster.create_network(spec);
        let web_name = format!("web-{name}");
        let web = cluster.create_service(internal_service(&web_name, id.as_str(), 2));
        let client =
            cluster.create_service(internal_service(&format!("client-{name}"), id.as_str(), 2));
        cluster.wait_for_tasks(0, web, 2);
        cluster.wait_for_tasks(0, client, 2);
        let tasks = cluster.read(0, |state| {
            let attachments = state.tasks_of(web).filter_map(|task| task.attachment(id));
            attachments
                .map(|attachment| {
                    attachment
                        .addresses
                        .iter()
                        .map(ipnet::IpNet::addr)
                        .collect()
                })
                .collect()
        });
        Self {
            web,
            web_name,
            name: name.to_owned(),
            client,
            vips: vips(cluster, web, id),
            tasks,
        }
    }

    /// Each client reaches each task, and both tasks at each virtual IP. The tasks see the client's
    /// own address.
    fn check(&self, cluster: &Cluster) {
        for from in cluster.task_namespaces(0, self.client) {
            for task in self.tasks.iter().flatten() {
                wait_for_answer(&from, SocketAddr::new(*task, 8080));
            }
            for vip in &self.vips {
                let to = SocketAddr::new(*vip, 8080);
                wait_for_answer(&from, to);
                let (mut nodes, mut clients) = (BTreeSet::new(), BTreeSet::new());
                wait_until(&format!("both tasks answer at {vip}"), TIMEOUT, || {
                    let answer = get(&from, to).unwrap();
                    nodes.insert(answer["node"].to_string());
                    clients.insert(
                        answer["client"]
                            .as_str()
                            .unwrap()
                            .parse::<IpAddr>()
                            .unwrap(),
                    );
                    nodes.len() == 2
                });
                assert!(
                    clients.len() == 1 && clients.iter().all(|ip| ip.is_ipv4() == vip.is_ipv4())
                );
                assert_eq!(fetch(&from, to, 5 << 20).unwrap(), 5 << 20);
                let client = UdpClient::new(&from, to);
                wait_until("a datagram is answered", TIMEOUT, || {
                    client.request().is_some()
                });
            }
        }
    }
}

fn vips(cluster: &Cluster, service: ServiceId, network: NetworkId) -> Vec<IpAddr> {
    cluster.read(0, |state| {
        let vips = &state.service(service).unwrap().endpoint.virtual_ips;
        vips.iter()
            .filter(|vip| vip.network == network)
            .map(|vip| vip.addr.addr())
            .collect()
    })
}

/// Networks with `--ipv6` and no other option.
#[test(slow, namespaces)]
fn ipv6_without_a_subnet_works_on_every_data_plane_without_flooding() {
    let cluster = Cluster::with_workers(1);
    let capture = Capture::start(&cluster);
    let networks = [
        ("kernel", json!({"plane": "kernel"})),
        ("user", json!({"plane": "user"})),
        ("encrypted", json!({"encrypted": ""})),
    ];
    for (name, options) in networks {
        let net = Net::new(
            &cluster,
            name,
            json!({"EnableIPv6": true, "Options": options}),
        );
        assert_eq!(count_versions(&net.vips), (1, 1), "{name}: {:?}", net.vips);
        for task in &net.tasks {
            assert_eq!(count_versions(task), (1, 1), "{name}: {task:?}");
            assert!(
                task.iter().all(|ip| ip.is_ipv4() || is_unique_local(*ip)),
                "{task:?}"
            );
        }
        net.check(&cluster);
    }
    let flooded = capture
        .stop()
        .into_iter()
        .filter(|frame| has_neighbour_solicitation_inside(frame))
        .count();
    assert_eq!(flooded, 0, "neighbour discovery is answered locally");
}

/// Resolves names and addresses in networks with both IP versions and with one.
#[test(slow, namespaces)]
fn names_resolve_to_the_ip_versions_of_their_network() {
    let cluster = Cluster::with_workers(1);
    let both = Net::new(&cluster, "both", json!({"EnableIPv6": true}));
    let ipv4 = Net::new(&cluster, "ipv4", json!({}));
    let ipv6 = Net::new(
        &cluster,
        "ipv6",
        json!({"EnableIPv4": false, "EnableIPv6": true}),
    );
    ipv6.check(&cluster);
    assert_eq!(
        (count_versions(&ipv4.vips), count_versions(&ipv6.vips)),
        ((1, 0), (0, 1))
    );
    for net in [&both, &ipv4, &ipv6] {
        let from = cluster.task_namespace(0, net.client);
        assert_eq!(accepting_router_advertisements(&from), Vec::<String>::new());
        let tasks_name = format!("tasks.{}", net.web_name);
        let task_name = cluster.read(0, |state| {
            state.tasks_of(net.web).next().unwrap().container_name()
        });
        for ipv6 in [false, true] {
            let select = |ips: &[IpAddr]| -> BTreeSet<IpAddr> {
                ips.iter()
                    .copied()
                    .filter(|ip| ip.is_ipv6() == ipv6)
                    .collect()
            };
            let tasks = select(&net.tasks.concat());
            // A name without addresses of this version has no records, and the code is not an
            // error.
            let expected = (ResponseCode::NoError, tasks.clone());
            wait_until("all tasks have names", TIMEOUT, || {
                resolve(&from, &tasks_name, ipv6) == expected
            });
            let vips = select(&net.vips);
            assert_eq!(
                resolve(&from, &net.web_name, ipv6),
                (ResponseCode::NoError, vips.clone())
            );
            let (code, task) = resolve(&from, &task_name, ipv6);
            assert_eq!(
                (code, task.len()),
                (ResponseCode::NoError, tasks.len() / 2),
                "{task_name}"
            );
            for ip in task {
                let name = format!("{task_name}.{}", net.name);
                assert_eq!(resolve_reverse(&from, ip), name, "{ip}");
            }
            for vip in vips {
                let name = format!("{}.{}", net.web_name, net.name);
                assert_eq!(resolve_reverse(&from, vip), name, "{vip}");
            }
        }
    }
}

#[test(namespaces)]
fn published_ports_work_over_ipv6_and_keep_the_client_address() {
    let mut cluster = Cluster::with_workers(1);
    let service = cluster.create_service(published_service(2));
    cluster.wait_for_tasks(0, service, 2);
    let mut requests_by_node: BTreeMap<String, u32> = BTreeMap::new();
    for node in &cluster.nodes {
        let to = SocketAddr::new(node.addr6, 8080);
        wait_for_nodes(&cluster.client, to, 2);
        for _ in 0..200 {
            let answer = get(&cluster.client, to).unwrap_or_else(|error| panic!("{to}: {error}"));
            assert_eq!(answer["client"], CLIENT6, "the client's own address");
            *requests_by_node
                .entry(answer["node"].to_string())
                .or_default() += 1;
        }
        assert_eq!(
            fetch(&cluster.client, to, 20 << 20).unwrap(),
            20 << 20,
            "through {to}"
        );
        for to in ["[::1]:8080".parse().unwrap(), to] {
            wait_for_answer(&node.netns, to); // a program on the node itself
            wait_for_nodes(&node.netns, to, 2);
        }
    }
    let is_balanced = requests_by_node
        .values()
        .all(|requests| (140..=260).contains(requests));
    assert!(
        requests_by_node.len() == 2 && is_balanced,
        "{requests_by_node:?}"
    );
    for node in 0..2 {
        let failures = cluster.nodes[node].data_plane_failures();
        assert!(failures.is_empty(), "{failures:?}");
        // Router advertisements are accepted from the segment, not from tasks and not from the
        // ingress network.
        let accept_ra = ["eth1", "default", "swarm-gateway", "swarm-ingress"]
            .map(|device| cluster.ipv6_setting(node, &format!("{device}/accept_ra")));
        assert_eq!(accept_ra, ["2", "2", "0", "0"]);
        assert_eq!(cluster.ipv6_setting(node, "all/forwarding"), "2");
    }
    check_clients_on_nodes(&cluster);
    check_other_ports(&cluster);
    check_node_failure(&mut cluster, service);
}

/// Programs and tasks of each node reach the published port at both nodes. These tasks have no IPv6.
fn check_clients_on_nodes(cluster: &Cluster) {
    let client = cluster.create_service(json!({
        "Name": "client", "TaskTemplate": {"ContainerSpec": {"Image": "huyinghuan/helloworld:latest"}},
        "Mode": {"Replicated": {"Replicas": 2}},
    }));
    cluster.wait_for_tasks(0, client, 2);
    let tasks = cluster.task_namespaces(0, client);
    for node in &cluster.nodes {
        for addr in [node.addr, node.addr6] {
            let to = SocketAddr::new(addr, 8080);
            let tasks = tasks.iter().filter(|_| addr.is_ipv4());
            for from in cluster.nodes.iter().map(|node| &*node.netns).chain(tasks) {
                let is_answered = || get_within(from, to, Duration::from_secs(1)).is_ok();
                wait_until(&format!("{to} answers"), TIMEOUT, is_answered);
                for _ in 0..8 {
                    get(from, to).unwrap_or_else(|error| panic!("{to}: {error}"));
                }
            }
        }
    }
}

/// A UDP port, and a port that each node publishes for its own task.
fn check_other_ports(cluster: &Cluster) {
    let udp = cluster.create_service(json!({
        "Name": "udp", "TaskTemplate": {"ContainerSpec": {"Image": "huyinghuan/helloworld:latest"}},
        "Mode": {"Replicated": {"Replicas": 2}},
        "EndpointSpec": {"Ports": [{"Protocol": "udp", "TargetPort": 8080, "PublishedPort": 9000}]},
    }));
    let host = cluster.create_service(json!({
        "Name": "host", "TaskTemplate": {"ContainerSpec": {"Image": "huyinghuan/helloworld:latest"}},
        "Mode": {"Global": {}},
        "EndpointSpec": {"Ports": [
            {"Protocol": "tcp", "TargetPort": 8080, "PublishedPort": 9001, "PublishMode": "host"}]},
    }));
    cluster.wait_for_tasks(0, udp, 2);
    cluster.wait_for_tasks(0, host, 2);
    for node in &cluster.nodes {
        let client = UdpClient::new(&cluster.client, SocketAddr::new(node.addr6, 9000));
        let reply = wait_for("a datagram is answered", TIMEOUT, || client.request());
        assert!(reply.ends_with(&format!("you are {CLIENT6}")), "{reply}");
        let to = SocketAddr::new(node.addr6, 9001);
        wait_for_answer(&cluster.client, to);
        let answer = get(&cluster.client, to).unwrap();
        assert_eq!(answer["client"], CLIENT6);
        assert_eq!(answer["node"], *node.name, "the node's own task answers");
        for loopback in ["[::1]:9001", "127.0.0.1:9001"] {
            wait_for_answer(&node.netns, loopback.parse().unwrap());
        }
        for task in cluster.task_namespaces(0, host) {
            wait_for_answer(&task, SocketAddr::new(node.addr, 9001)); // one of the tasks connects to itself
        }
    }
}

/// The port is served while the worker's daemon restarts, and after the worker has failed.
fn check_node_failure(cluster: &mut Cluster, service: ServiceId) {
    let worker = 1;
    let to = SocketAddr::new(cluster.nodes[0].addr6, 8080);
    cluster.stop_daemon(worker);
    for _ in 0..20 {
        get(&cluster.client, to).expect("served without the daemon");
    }
    cluster.restart_daemon(worker);
    wait_until("the worker is ready", TIMEOUT, || {
        cluster.read(0, |state| {
            state.nodes().values().all(|node| !node.evicts_tasks())
        })
    });
    for node in &cluster.nodes {
        for _ in 0..20 {
            get(&cluster.client, SocketAddr::new(node.addr6, 8080))
                .expect("served after the restart");
        }
    }
    cluster.power_off(worker);
    wait_until(
        "the manager has both tasks",
        Duration::from_secs(20),
        || {
            cluster.running(0, service) == 2
                && !cluster.shims(0).is_empty()
                && (0..10).all(|_| get(&cluster.client, to).is_ok())
        },
    );
}

/// Tasks are not reachable from outside, and a node that leaves removes its IPv6 rules and routes.
#[test(slow, namespaces, programs("ip", "nft"))]
fn leave_removes_ipv6_rules_and_routes() {
    let cluster = Cluster::with_workers(1);
    let service = cluster.create_service(published_service(2));
    cluster.wait_for_tasks(0, service, 2);
    let published = SocketAddr::new(cluster.nodes[0].addr6, 8080);
    wait_for_answer(&cluster.client, published);
    let task: IpAddr = get(&cluster.client, published).unwrap()["address"]
        .as_str()
        .unwrap()
        .parse()
        .unwrap();
    assert!(is_unique_local(task), "{task}");
    for node in &cluster.nodes {
        cluster.route_from_client(&format!("{task}/64"), node.addr6);
        let direct = get_within(
            &cluster.client,
            SocketAddr::new(task, 8080),
            Duration::from_millis(500),
        );
        assert!(
            direct.is_err(),
            "a client reaches a task's own address: {direct:?}"
        );
    }
    for node in &cluster.nodes[..2] {
        let listed = node
            .netns
            .run(|| Command::new("nft").args(["list", "ruleset"]).output())
            .unwrap()
            .unwrap();
        let errors = String::from_utf8_lossy(&listed.stderr);
        assert!(
            listed.status.success() && errors.is_empty(),
            "operators can list the rules: {errors}"
        );
    }
    for node in [1, 0] {
        cluster.leave(node);
        assert_eq!(cluster.links(node), ["eth1", "lo"], "links of node {node}");
        assert_eq!(
            cluster.output(node, "nft list tables"),
            "",
            "rules of node {node}"
        );
        let rules = cluster.output(node, "ip -6 rule");
        assert!(!rules.contains("147:"), "{rules}");
        let routes = cluster.output(node, "ip -6 route show table all");
        let is_own = |route: &str| route.contains("dev lo") || route.contains("dev eth1");
        assert!(routes.lines().all(is_own), "{routes}");
    }
}

/// No host has IPv6.
#[test(slow, namespaces)]
fn hosts_without_ipv6_have_all_other_functions() {
    let cluster = Cluster::with(2, |_, netns| disable_ipv6(netns));
    cluster.init();
    cluster.join(1, false);
    let service = cluster.create_service(published_service(2));
    cluster.wait_for_tasks(0, service, 2);
    for node in &cluster.nodes {
        wait_for_answer(&cluster.client, SocketAddr::new(node.addr, 8080));
        wait_for_answer(&node.netns, SocketAddr::from(([127, 0, 0, 1], 8080)));
        wait_until("nothing fails", TIMEOUT, || {
            node.data_plane_failures().is_empty()
        });
    }
    // Tasks use IPv6 in their own namespaces.
    Net::new(&cluster, "both", json!({"EnableIPv6": true})).check(&cluster);
}

/// The path between the nodes has the smallest MTU for IPv6, as with Tailscale. So the tunnels are
/// too small for it.
#[test(slow, namespaces)]
fn tunnels_that_are_too_small_for_ipv6_carry_ipv4() {
    let cluster = Cluster::new(2);
    for node in &cluster.nodes {
        let change = Change::SetMtu {
            name: LinkName::new("eth1").unwrap(),
            mtu: 1280,
        };
        assert!(
            Netlink::open_in(&node.netns)
                .unwrap()
                .apply(&[Op {
                    netns: None,
                    change
                }])
                .is_ok()
        );
    }
    cluster.init();
    cluster.join(1, false);
    let service = cluster.create_service(published_service(2));
    cluster.wait_for_tasks(0, service, 2);
    for node in &cluster.nodes {
        wait_for_nodes(&cluster.client, SocketAddr::new(node.addr, 8080), 2);
        wait_until("only IPv6 is reported", TIMEOUT, || {
            let failures = node.data_plane_failures();
            matches!(&failures[..], [only] if only.contains("not served over IPv6"))
        });
    }
}

/// One host has IPv6, the other one does not. The tasks of the latter are reached over IPv4.
#[test(slow, namespaces)]
fn node_without_ipv6_gets_no_ipv6_flows() {
    let cluster = Cluster::with(2, |node, netns| {
        if node == 1 {
            disable_ipv6(netns);
        }
    });
    cluster.init();
    cluster.join(1, false);
    let service = cluster.create_service(published_service(2));
    cluster.wait_for_tasks(0, service, 2);
    let first = &cluster.nodes[0];
    for (addr, serving_nodes) in [(first.addr6, 1), (first.addr, 2)] {
        let to = SocketAddr::new(addr, 8080);
        wait_for_nodes(&cluster.client, to, serving_nodes);
        let nodes: BTreeSet<String> = (0..30)
            .map(|_| get(&cluster.client, to).unwrap()["node"].to_string())
            .collect();
        assert_eq!(nodes.len(), serving_nodes, "{to}");
    }
}

#[test(slow, namespaces)]
fn udp_flows_follow_a_replaced_task_over_ipv6() {
    let cluster = Cluster::with_workers(1);
    let both =
        cluster.create_network(json!({"Name": "both", "Driver": "overlay", "EnableIPv6": true}));
    let mut spec = internal_service("server", both.as_str(), 1);
    spec["TaskTemplate"]["RestartPolicy"] = json!({"Condition": "any", "Delay": 100_000_000});
    spec["EndpointSpec"] =
        json!({"Ports": [{"Protocol": "udp", "TargetPort": 8080, "PublishedPort": 9000}]});
    let server = cluster.create_service(spec);
    let client = cluster.create_service(internal_service("client", both.as_str(), 1));
    cluster.wait_for_tasks(0, server, 1);
    cluster.wait_for_tasks(0, client, 1);
    let vip = *vips(&cluster, server, both)
        .iter()
        .find(|ip| ip.is_ipv6())
        .unwrap();
    let published = cluster
        .nodes
        .iter()
        .map(|node| SocketAddr::new(node.addr6, 9000));
    let mut clients: Vec<UdpClient> = published
        .map(|to| UdpClient::new(&cluster.client, to))
        .collect();
    clients.push(UdpClient::new(
        &cluster.task_namespace(0, client),
        SocketAddr::new(vip, 8080),
    ));
    flows_follow_a_replaced_task(&cluster, server, &clients);
}

/// Waits until tasks of `count` nodes have answered.
fn wait_for_nodes(from: &NetNs, to: SocketAddr, count: usize) {
    let mut nodes = BTreeSet::new();
    wait_until(&format!("{count} nodes answer at {to}"), TIMEOUT, || {
        nodes.extend(get(from, to).map(|answer| answer["node"].to_string()));
        nodes.len() == count
    });
}

/// The interfaces of a task that accept router advertisements: another task could redirect their
/// traffic.
fn accepting_router_advertisements(netns: &NetNs) -> Vec<String> {
    let conf = "/proc/sys/net/ipv6/conf";
    let read = || {
        let names = std::fs::read_dir(conf).unwrap();
        let names = names.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let accept_ra =
            |name: &str| std::fs::read_to_string(format!("{conf}/{name}/accept_ra")).unwrap();
        names
            .filter(|name| name.starts_with("eth") && accept_ra(name).trim() != "0")
            .collect()
    };
    netns.run(read).unwrap()
}

fn disable_ipv6(netns: &NetNs) {
    netns
        .run(|| std::fs::write("/proc/sys/net/ipv6/conf/all/disable_ipv6", "1"))
        .unwrap()
        .unwrap();
}

/// The numbers of IPv4 and IPv6 addresses.
fn count_versions(ips: &[IpAddr]) -> (usize, usize) {
    let ipv4 = ips.iter().filter(|ip| ip.is_ipv4()).count();
    (ipv4, ips.len() - ipv4)
}

fn is_unique_local(ip: IpAddr) -> bool {
    matches!(ip, IpAddr::V6(ip) if ip.is_unique_local())
}

/// Whether the frame is a VXLAN datagram with a frame to an IPv6 multicast address.
fn has_neighbour_solicitation_inside(frame: &[u8]) -> bool {
    let is_vxlan = frame.get(36..38) == Some(&4789_u16.to_be_bytes());

    // The MAC addresses of solicited-node groups (RFC 4291 §2.7.1, RFC 2464 §7).
    is_vxlan && frame.get(50..53) == Some(&[0x33, 0x33, 0xff])
}
