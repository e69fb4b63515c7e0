//! How a node uses its host.

use std::{
    collections::BTreeSet,
    io::Read,
    net::{IpAddr, TcpListener, TcpStream, UdpSocket},
    path::Path,
    sync::mpsc,
    thread,
    time::Duration,
};

use hickory_proto::op::ResponseCode;
use overlay_linux::{
    link::{Change, LinkName, Netlink, Op, Route},
    netns::NetNs,
};
use serde_json::json;
use socket2::{Domain, Protocol, Socket, Type};
use swarm_node::unstable::{InitRequest, JoinRequest, LocalState};
use swarm_state::Operation;
use test_harness::wait_until;

use crate::{
    client::{UdpClient, get, get_within, resolve, wait_for_answer},
    cluster::{CLIENT, Cluster, TIMEOUT},
    specs::{internal_service, published_service, script_service, tcp_and_udp_port},
};

/// The manager's port is in use when the daemon starts again: `init`, `join` and `leave` without
/// force keep the present state.
#[test(slow, namespaces)]
fn swarm_that_cannot_start_is_not_replaced() {
    let mut cluster = Cluster::with_workers(0);
    let network = cluster.create_network(json!({"Name": "kept", "Driver": "overlay"}));
    cluster.stop_daemon(0);
    let listener = cluster.nodes[0]
        .netns
        .run(|| TcpListener::bind("0.0.0.0:2377"))
        .unwrap()
        .unwrap();
    cluster.restart_daemon(0);
    assert_eq!(
        cluster.nodes[0].handle.local_status().state,
        LocalState::Error
    );
    let handle = cluster.nodes[0].handle.clone();
    let errors = cluster.run(0, async move {
        let init = handle
            .init_with(InitRequest {
                advertise_addr: "eth1".into(),
                ..InitRequest::default()
            })
            .await;
        let join = handle.join_with(JoinRequest::default()).await;
        [
            init.map(drop).unwrap_err(),
            join.unwrap_err(),
            handle.leave(false).await.unwrap_err(),
        ]
        .map(|error| error.message)
    });
    for error in errors {
        assert!(error.contains("cannot resume its membership"), "{error}");
    }
    drop(listener);
    let handle = &cluster.nodes[0].handle;
    wait_until("the node is active", TIMEOUT, || {
        handle.local_status().state == LocalState::Active
    });
    wait_until("the network exists", TIMEOUT, || {
        handle
            .read(|state| state.network(network).is_some())
            .unwrap_or_default()
    });
}

#[test(namespaces)]
fn host_programs_run_as_nobody_in_an_empty_directory() {
    let cluster = Cluster::with_workers(0);
    let create_service = |name: &str, user: &str| {
        let script = "id -u; pwd; ls -A | wc -l; touch file && echo writable; sleep 60";
        let container = json!({"Args": ["-c", script], "User": user, "StopSignal": "SIGKILL"});
        cluster.create_service(script_service(name, container))
    };
    // In the user namespace of an ordinary user, root is the only user.
    let has_nobody = std::fs::read_to_string("/proc/self/uid_map")
        .unwrap()
        .trim()
        .ends_with("4294967295");
    let default_uid = if has_nobody { "65534" } else { "0" };
    for (id, uid) in [
        (create_service("default", ""), default_uid),
        (create_service("root", "root"), "0"),
    ] {
        cluster.wait_for_tasks(0, id, 1);
        let task = cluster.read(0, |state| state.tasks_of(id).next().unwrap().id);
        let output = || cluster.logs(0, task).0;
        wait_until("the script has printed everything", TIMEOUT, || {
            output().lines().count() == 4
        });
        let dir = format!("/tmp/swarm-task-{task}");
        assert_eq!(
            output().lines().collect::<Vec<_>>(),
            [uid, &dir, "0", "writable"]
        );
        cluster.propose(0, Operation::RemoveService { id }).unwrap();
        wait_until("the working directory is removed", TIMEOUT, || {
            !Path::new(&dir).exists()
        });
    }
}

/// Tasks send to the MAC address of the gateway bridge: it must not change when other tasks start
/// and stop.
#[test(slow, namespaces)]
fn gateway_bridge_keeps_its_mac_address() {
    let cluster = Cluster::with_workers(0);
    let mut addresses = BTreeSet::new();
    for name in ["a", "b", "c", "d"] {
        let mut spec = published_service(2);
        spec["Name"] = name.into();
        spec["EndpointSpec"] = json!({});
        let id = cluster.create_service(spec);
        cluster.wait_for_tasks(0, id, 2);
        let netlink = Netlink::open_in(&cluster.nodes[0].netns).unwrap();
        addresses.insert(netlink.interface("swarm-gateway").unwrap().unwrap().mac);
        cluster.propose(0, Operation::RemoveService { id }).unwrap();
    }
    assert_eq!(addresses.len(), 1, "{addresses:?}");
}

/// Tasks cannot reach the ports that nodes use among each other. Tasks of internal networks cannot
/// reach any node.
#[test(namespaces)]
fn tasks_cannot_reach_control_ports_and_internal_networks_reach_no_node() {
    let cluster = Cluster::with_workers(1);
    let internal =
        cluster.create_network(json!({"Name": "internal", "Driver": "overlay", "Internal": true}));
    let open = cluster.create_service(published_service(1));
    let closed = cluster.create_service(internal_service("closed", internal.as_str(), 1));
    let [open, closed] = [open, closed].map(|service| {
        cluster.wait_for_tasks(0, service, 1);
        cluster.task_namespace(0, service)
    });
    let nodes = [cluster.nodes[0].addr, cluster.nodes[1].addr];
    let listener = cluster.nodes[0]
        .netns
        .run(|| TcpListener::bind("0.0.0.0:8888"))
        .unwrap()
        .unwrap();
    wait_for_answer(&open, (nodes[1], 8080).into());
    assert!(connects(&open, nodes[0], 8888));
    for port in [2377, 7946] {
        assert!(
            connects(&cluster.client, nodes[0], port),
            "{port} is open for other nodes"
        );
        assert!(
            nodes.iter().all(|node| !connects(&open, *node, port)),
            "{port} is closed for tasks"
        );
    }
    for (to, port) in [
        (nodes[0], 8888),
        (nodes[1], 8080),
        (IpAddr::from([172, 18, 0, 1]), 8888),
    ] {
        assert!(!connects(&closed, to, port), "{to}:{port}");
    }
    drop(listener);
    // Datagrams of tasks must not leave their node for the tunnels or the gossip of another one.
    let socket = cluster.nodes[1]
        .netns
        .run(|| Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::UDP)));
    let (mut capture, mut packet) = (socket.unwrap().unwrap(), [0; 2000]);
    capture.set_read_timeout(Some(TIMEOUT)).unwrap();
    let (dev, address) = (
        LinkName::new("eth1").unwrap(),
        "192.168.99.201/24".parse().unwrap(),
    );
    change(&cluster.nodes[1].netns, Change::AddAddress { dev, address });
    UdpClient::new(&open, (address.addr(), 4789).into()).request_with(b"from a task");
    for port in [4789, 7946, 8888] {
        UdpClient::new(&open, (nodes[1], port).into()).request_with(b"from a task");
    }
    wait_until("a datagram arrives", TIMEOUT, || {
        (0..20).any(|_| {
            capture
                .read(&mut packet)
                .is_ok_and(|len| packet[..len].ends_with(b"from a task"))
        })
    });
    assert_eq!(
        packet[22..24],
        8888_u16.to_be_bytes(),
        "the destination port of the first one"
    );
}

/// Clients behind a router have addresses of the ingress network, of the gateway bridge, and of an
/// overlay network.
#[test(slow, namespaces)]
fn clients_with_addresses_in_subnets_of_the_swarm_get_answers() {
    let cluster = Cluster::with_workers(1);
    let ipam = json!({"Config": [{"Subnet": "10.9.0.0/24"}]});
    let green = cluster.create_network(json!({"Name": "green", "Driver": "overlay", "IPAM": ipam}));
    let mut spec = internal_service("web", green.as_str(), 1);
    spec["EndpointSpec"] = tcp_and_udp_port();
    cluster.create_service(spec);
    for node in &cluster.nodes {
        change(
            &node.netns,
            Change::SetRoute {
                route: Route::default_via(CLIENT.parse().unwrap()),
            },
        );
        wait_for_answer(&cluster.client, (node.addr, 8080).into());
    }
    let gateway = cluster.nodes[0]
        .handle
        .gateway_network()
        .unwrap()
        .hosts()
        .nth(76)
        .unwrap()
        .to_string();
    for client in ["10.0.0.77", &gateway, "10.9.0.77"] {
        let (dev, source) = (
            LinkName::new("eth1").unwrap(),
            client.parse::<IpAddr>().unwrap(),
        );
        change(
            &cluster.client,
            Change::AddAddress {
                dev: dev.clone(),
                address: source.into(),
            },
        );
        for node in &cluster.nodes {
            let route = Route {
                src: Some(source),
                ..Route::on_link(node.addr.into(), dev.clone())
            };
            change(&cluster.client, Change::SetRoute { route });
            let to = (node.addr, 8080).into();
            let answer = get(&cluster.client, to)
                .unwrap_or_else(|error| panic!("{client} to {to}: {error}"));
            assert_eq!(answer["client"], client);
            let udp = UdpClient::new(&cluster.client, to);
            wait_until(
                &format!("{client} gets a datagram from {to}"),
                TIMEOUT,
                || udp.request().is_some(),
            );
        }
    }
}

pub fn change(netns: &NetNs, change: Change) {
    let report = Netlink::open_in(netns).unwrap().apply(&[Op::new(change)]);
    assert!(report.is_ok(), "{report}");
}

/// The first server of `--dns` is silent. Queries from internal networks could carry data out
/// (CVE-2024-29018).
#[test(slow, namespaces)]
fn queries_go_to_all_name_servers_of_a_service_but_never_leave_an_internal_network() {
    let cluster = Cluster::with_workers(0);
    let server = cluster
        .client
        .run(|| UdpSocket::bind("0.0.0.0:53"))
        .unwrap()
        .unwrap();
    let (received, queries) = mpsc::channel();
    thread::spawn(move || {
        let mut query = [0; 512];
        while let Ok((len, from)) = server.recv_from(&mut query) {
            received.send(()).unwrap();
            query[2] |= 0x80; // an answer without records
            server.send_to(&query[..len], from).unwrap();
        }
    });
    for (name, internal) in [("closed", true), ("open", false)] {
        let network = cluster
            .create_network(json!({"Name": name, "Driver": "overlay", "Internal": internal}));
        let mut spec = internal_service(name, network.as_str(), 1);
        spec["TaskTemplate"]["ContainerSpec"]["DNSConfig"] =
            json!({"Nameservers": ["192.168.99.53", CLIENT]});
        let service = cluster.create_service(spec);
        cluster.wait_for_tasks(0, service, 1);
        let task = cluster.task_namespace(0, service);
        wait_until("the task's name server answers", TIMEOUT, || {
            !resolve(&task, name, false).1.is_empty()
        });
        queries.try_iter().for_each(drop);
        assert_eq!(
            resolve(&task, "example.org", false).0 == ResponseCode::NoError,
            !internal,
            "{name}"
        );
        assert_eq!(queries.try_recv().is_ok(), !internal, "{name}");
    }
}

/// A task on the host network listens on its node, also after a restart of the daemon.
#[test(namespaces)]
fn host_network_task_listens_on_its_node() {
    let mut cluster = Cluster::with_workers(0);
    let mut spec = internal_service("agent", "host", 1);
    spec["TaskTemplate"]["ContainerSpec"]["Env"] = json!(["PORT=8123"]);
    spec["EndpointSpec"] = host_port(8123);
    let service = cluster.create_service(spec.clone());
    cluster.wait_for_tasks(0, service, 1);
    let to = (cluster.nodes[0].addr, 8123).into();
    wait_for_answer(&cluster.client, to);
    cluster.stop_daemon(0);
    cluster.restart_daemon(0);
    wait_until("the daemon has the log", TIMEOUT, || {
        cluster.nodes[0]
            .handle
            .read(|state| state.service(service).is_some())
            .unwrap_or_default()
    });
    cluster.wait_for_tasks(0, service, 1);
    assert!(get(&cluster.client, to).is_ok());
    spec["Name"] = "published".into();
    spec["EndpointSpec"] = published_service(1)["EndpointSpec"].clone();
    assert!(
        cluster
            .try_create_service(0, spec)
            .unwrap_err()
            .contains("publish no ports")
    );
    cluster.leave(0);
    assert!(
        get(&cluster.client, to).is_err(),
        "the task ends when its node leaves the swarm"
    );
}

/// The label `publish-on` opens published ports at some addresses of the nodes only.
#[test(slow, namespaces)]
fn ports_can_be_published_at_some_addresses_only() {
    let cluster = Cluster::with_workers(1);
    let mut spec = published_service(2);
    spec["Labels"] = json!({"publish-on": "192.168.99.100"});
    let service = cluster.create_service(spec.clone());
    cluster.wait_for_tasks(0, service, 2);
    let [open, closed] = [0, 1].map(|node| (cluster.nodes[node].addr, 8080).into());
    wait_for_answer(&cluster.client, open);
    assert!(get_within(&cluster.client, closed, Duration::from_millis(300)).is_err());
    wait_for_answer(&cluster.nodes[1].netns, closed); // programs of the node itself can use the port
    spec["Mode"] = json!({"Global": {}});
    for (interface, port, is_open) in [("eth1", 8081, true), ("eth7", 8082, false)] {
        spec["Name"] = interface.into();
        spec["Labels"] = json!({"publish-on": interface});
        spec["EndpointSpec"] = host_port(port);
        let id = cluster.create_service(spec.clone());
        let to = (cluster.nodes[0].addr, port).into();
        wait_for_answer(&cluster.nodes[0].netns, to);
        let timeout = Duration::from_secs(if is_open { 30 } else { 1 });
        assert_eq!(
            get_within(&cluster.client, to, timeout).is_ok(),
            is_open,
            "{interface}"
        );
        cluster.propose(0, Operation::RemoveService { id }).unwrap();
        let opens =
            (0..15).any(|_| get_within(&cluster.client, to, Duration::from_millis(40)).is_ok());
        assert!(
            is_open || !opens,
            "the port stays closed while its task stops"
        );
    }
    spec["Labels"] = json!({"publish-on": "not an address"});
    spec["Name"] = "invalid".into();
    assert!(
        cluster
            .try_create_service(0, spec)
            .unwrap_err()
            .contains("publish-on")
    );
}

/// A published port connects the task with the gateway bridge, but only for answers.
#[test(slow, namespaces)]
fn internal_tasks_with_published_ports_do_not_reach_the_host() {
    let cluster = Cluster::with_workers(0);
    cluster.create_network(json!({"Name": "inside", "Driver": "overlay", "Internal": true}));
    let mut spec = internal_service("web", "inside", 1);
    spec["EndpointSpec"] = tcp_and_udp_port();
    let service = cluster.create_service(spec);
    cluster.wait_for_tasks(0, service, 1);
    let _server = cluster.nodes[0]
        .netns
        .run(|| TcpListener::bind("0.0.0.0:8888"))
        .unwrap()
        .unwrap();
    let gateway = cluster.nodes[0].handle.gateway_network().unwrap().addr();
    assert!(!connects(
        &cluster.task_namespace(0, service),
        gateway.into(),
        8888
    ));
}

#[test(slow, namespaces)]
fn a_task_whose_host_port_is_in_use_is_rejected() {
    let cluster = Cluster::with_workers(0);
    let _server = cluster.nodes[0]
        .netns
        .run(|| TcpListener::bind("0.0.0.0:8888"))
        .unwrap()
        .unwrap();
    let mut spec = published_service(1);
    spec["EndpointSpec"] = host_port(8888);
    let service = cluster.create_service(spec);
    wait_until("the task's error names the port", TIMEOUT, || {
        cluster.read(0, |state| {
            state
                .tasks_of(service)
                .any(|task| task.status.err.contains("8888/tcp"))
        })
    });
}

/// The database of the task's own stack has no tasks.
#[test(slow, namespaces)]
fn an_alias_of_the_own_stack_never_means_another_stack() {
    let cluster = Cluster::with_workers(0);
    cluster.create_network(json!({"Name": "shared", "Driver": "overlay"}));
    let [.., web] =
        [("a", "db", 0), ("b", "db", 1), ("a", "web", 1)].map(|(stack, alias, replicas)| {
            let mut spec = internal_service(&format!("{stack}_{alias}"), "shared", replicas);
            spec["Labels"] = json!({"com.docker.stack.namespace": stack});
            spec["TaskTemplate"]["Networks"][0]["Aliases"] = json!([alias]);
            cluster.create_service(spec)
        });
    cluster.wait_for_tasks(0, web, 1);
    let task = cluster.task_namespace(0, web);
    wait_until("the other database is known", TIMEOUT, || {
        !resolve(&task, "tasks.b_db", false).1.is_empty()
    });

    let own_vip = resolve(&task, "a_db", false).1;
    assert_eq!(own_vip.len(), 1);
    assert_ne!(own_vip, resolve(&task, "b_db", false).1);
    for name in ["db", "db.shared"] {
        assert_eq!(resolve(&task, name, false).1, own_vip, "{name}");
    }
    for name in ["tasks.db", "1.db"] {
        assert_eq!(resolve(&task, name, false).1, BTreeSet::new(), "{name}");
    }
}

/// A resolver uses another port for each query. The relay for tasks has room for 1,024.
#[test(slow, namespaces)]
fn tasks_reach_published_udp_ports_from_many_source_ports() {
    let cluster = Cluster::with_workers(0);
    let mut spec = published_service(1);
    spec["EndpointSpec"] = tcp_and_udp_port();
    let service = cluster.create_service(spec);
    cluster.wait_for_tasks(0, service, 1);
    let (task, to) = (
        cluster.task_namespace(0, service),
        (cluster.nodes[0].addr, 8080).into(),
    );
    wait_until("the port is published", TIMEOUT, || {
        UdpClient::new(&task, to).request().is_some()
    });
    for number in 0..1200 {
        let client = UdpClient::new(&task, to);
        assert!(
            (0..50).any(|_| client.request().is_some()),
            "no answer to port number {number}"
        );
    }
}

fn host_port(published: u16) -> serde_json::Value {
    json!({"Ports": [{"TargetPort": 8080, "PublishedPort": published, "PublishMode": "host"}]})
}

pub fn connects(from: &NetNs, to: IpAddr, port: u16) -> bool {
    from.run(|| TcpStream::connect_timeout(&(to, port).into(), Duration::from_millis(300)))
        .unwrap()
        .is_ok()
}
