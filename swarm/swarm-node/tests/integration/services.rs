//! Services: published ports, names, virtual IPs, options.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket},
    time::Duration,
};

use overlay_linux::{
    conntrack::{Conntrack, Entry},
    link::IpVersion,
    netns::NetNs,
};
use serde_json::json;
use swarm_state::{NetworkId, Operation, ServiceId, State, object::TaskState};
use test_harness::{wait_for, wait_until};

use crate::{
    client::{self, UdpClient, fetch, get, get_within, wait_for_answer, wait_for_backends},
    cluster::{CLIENT, Cluster, TIMEOUT, unique},
    specs::{internal_service, published_service, script_service, tcp_and_udp_port},
};

/// Its tasks reach no other network, but clients reach them.
#[test(slow, namespaces)]
fn published_ports_of_services_in_internal_networks_work() {
    let cluster = Cluster::with_workers(0);
    cluster.create_network(json!({"Name": "inside", "Driver": "overlay", "Internal": true}));
    let mut spec = published_service(1);
    spec["TaskTemplate"]["Networks"] = json!([{"Target": "inside"}]);
    spec["EndpointSpec"] = tcp_and_udp_port();
    let service = cluster.create_service(spec);
    cluster.wait_for_tasks(0, service, 1);
    let port = SocketAddr::new(cluster.nodes[0].addr, 8080);
    wait_for_answer(&cluster.client, port);
    // Another task leads to a complete pass of the data plane.
    let other = cluster.create_service(internal_service("other", "inside", 1));
    cluster.wait_for_tasks(0, other, 1);
    std::thread::sleep(Duration::from_secs(1));
    for _ in 0..10 {
        get(&cluster.client, port).unwrap();
    }
    let udp = UdpClient::new(&cluster.client, port);
    wait_until("a datagram is answered", TIMEOUT, || {
        udp.request().is_some()
    });
}

#[test(namespaces)]
fn published_ports_work_on_every_node_and_keep_the_client_address() {
    let cluster = Cluster::with_workers(2);
    let ingress = cluster.read(0, |state| state.ingress().unwrap().id);
    let peers = || cluster.nodes[0].handle.network_peers(ingress).len();
    wait_until("three nodes are in the ingress network", TIMEOUT, || {
        peers() == 3
    });
    let service = cluster.create_service(published_service(2));
    println!(
        "two tasks run after {:?}",
        cluster.wait_for_tasks(0, service, 2)
    );
    let mut requests_by_task: BTreeMap<String, u32> = BTreeMap::new();
    for node in &cluster.nodes {
        let to = SocketAddr::new(node.addr, 8080);
        wait_for_backends(&cluster.client, to, 2);
        for _ in 0..200 {
            let answer = get(&cluster.client, to).unwrap_or_else(|error| panic!("{to}: {error}"));
            assert_eq!(answer["client"], CLIENT, "the client's own address");
            *requests_by_task
                .entry(answer["task"].to_string())
                .or_default() += 1;
        }
        let localhost = SocketAddr::from(([127, 0, 0, 1], 8080));
        wait_for_backends(&node.netns, localhost, 2);
        let tasks: BTreeSet<String> = (0..32)
            .map(|_| get(&node.netns, localhost).unwrap()["task"].to_string())
            .collect();
        assert_eq!(tasks.len(), 2, "both tasks answer on localhost");
        for other in &cluster.nodes {
            let to = SocketAddr::new(other.addr, 8080);
            for _ in 0..8 {
                get(&node.netns, to)
                    .unwrap_or_else(|error| panic!("from {} to {to}: {error}", node.addr));
            }
        }
    }
    println!("requests by task: {requests_by_task:?}");
    let is_balanced = requests_by_task
        .values()
        .all(|requests| (240..=360).contains(requests));
    assert!(
        requests_by_task.len() == 2 && is_balanced,
        "{requests_by_task:?}"
    );
}

#[test(namespaces)]
fn services_resolve_names_on_the_same_network_only() {
    let cluster = Cluster::with_workers(2);
    let green = cluster.create_network(json!({"Name": "green", "Driver": "overlay"}));
    let blue = cluster.create_network(json!({"Name": "blue", "Driver": "overlay"}));
    let mut spec = internal_service("web", green.as_str(), 3);
    spec["TaskTemplate"]["ContainerSpec"]["Hostname"] = r#"w{{printf "%02s" .Task.Slot}}"#.into();
    let web = cluster.create_service(spec);
    let db = cluster.create_service(internal_service("db", green.as_str(), 1));
    let other = cluster.create_service(internal_service("other", blue.as_str(), 1));
    for (service, replicas) in [(web, 3), (db, 1), (other, 1)] {
        cluster.wait_for_tasks(0, service, replicas);
    }
    let from = cluster.task_namespace(0, db);
    wait_until("web has a name", TIMEOUT, || {
        !resolve(&from, "web").is_empty()
    });
    wait_until("all tasks have names", TIMEOUT, || {
        resolve(&from, "tasks.web").len() == 3
    });
    let vip = cluster.read(0, |state| {
        let service = state.service(web).unwrap();
        service.virtual_ip(green).unwrap().addr()
    });
    assert_eq!(resolve(&from, "web"), [vip]);
    for task in cluster.read(0, |state| state.tasks_of(web).cloned().collect::<Vec<_>>()) {
        let address = task.attachment(green).unwrap().addresses[0].addr();
        let short_id = format!("{:.12}", task.status.container.unwrap().id);
        let hostname = format!("w0{}", task.slot);
        for name in [format!("{hostname}.green"), hostname, short_id] {
            assert_eq!(resolve(&from, &name), [address], "{name}");
        }
    }
    for task in resolve(&from, "tasks.web") {
        wait_for_answer(&from, SocketAddr::new(task, 8080));
    }
    let own = cluster.read(0, |state| {
        let task = state.tasks_of(db).next().unwrap();
        task.attachment(green).unwrap().addresses[0].addr()
    });
    wait_for_backends(&from, SocketAddr::new(vip, 8080), 3);
    let mut nodes = BTreeSet::new();
    for _ in 0..12 {
        let answer = get(&from, SocketAddr::new(vip, 8080)).unwrap();
        assert_eq!(
            answer["client"],
            own.to_string(),
            "the server sees the task's own address"
        );
        nodes.insert(answer["node"].to_string());
    }
    assert_eq!(
        nodes.len(),
        3,
        "tasks on all nodes answer at one address: {nodes:?}"
    );
    for from in cluster.task_namespaces(0, web) {
        wait_for_backends(&from, SocketAddr::new(vip, 8080), 3);
        let answers =
            (0..9).map(|_| get(&from, SocketAddr::new(vip, 8080)).unwrap()["node"].to_string());
        assert_eq!(
            answers.collect::<BTreeSet<String>>(),
            nodes,
            "a task reaches all tasks of its own service"
        );
    }
    for ip in resolve(&from, "tasks.web").into_iter().chain([vip]) {
        assert!(client::answers_ping(&from, ip), "{ip}");
    }
    assert!(
        resolve(&from, "other").is_empty(),
        "names are not visible in other networks"
    );
    let isolated = cluster.task_namespace(0, other);
    assert!(resolve(&isolated, "web").is_empty());
    assert!(resolve(&isolated, "w01").is_empty());
    assert!(
        get(&isolated, SocketAddr::new(vip, 8080)).is_err(),
        "addresses are not reachable from other networks"
    );
    assert!(get(&isolated, SocketAddr::new(own, 8080)).is_err());
}

/// Pipelines create the same network through different managers at the same time.
#[test(slow, namespaces)]
fn a_name_is_given_once_by_all_managers() {
    let cluster = Cluster::with_managers();
    let create = |manager: usize| {
        let spec =
            Box::new(serde_json::from_value(json!({"Name": "same", "Driver": "overlay"})).unwrap());
        cluster.propose(
            manager,
            Operation::CreateNetwork {
                id: NetworkId::from_random(unique()),
                spec,
            },
        )
    };
    let results: Vec<_> = std::thread::scope(|scope| {
        let creators: Vec<_> = (0..12)
            .map(|i| scope.spawn(move || create(i % 3)))
            .collect();
        creators
            .into_iter()
            .map(|creator| creator.join().unwrap())
            .collect()
    });
    let errors: BTreeSet<String> = results
        .iter()
        .filter_map(|result| result.clone().err())
        .collect();
    assert_eq!(
        results.iter().filter(|result| result.is_ok()).count(),
        1,
        "{errors:?}"
    );
    assert_eq!(
        errors.into_iter().collect::<Vec<_>>(),
        ["network with name same already exists"]
    );
}

/// A running service joins a second network under an alias, and leaves it again.
#[test(slow, namespaces)]
fn a_running_service_joins_and_leaves_a_network() {
    let cluster = Cluster::with_workers(1);
    let [green, blue] = ["green", "blue"]
        .map(|name| cluster.create_network(json!({"Name": name, "Driver": "overlay"})));
    let web = cluster.create_service(internal_service("web", green.as_str(), 2));
    let client = cluster.create_service(internal_service("client", blue.as_str(), 1));
    cluster.wait_for_tasks(0, web, 2);
    cluster.wait_for_tasks(0, client, 1);
    let from = cluster.task_namespace(0, client);
    let both = json!([{"Target": green.as_str()}, {"Target": blue.as_str(), "Aliases": ["live"]}]);
    for (networks, is_member) in [(both, true), (json!([{"Target": green.as_str()}]), false)] {
        cluster.update_service(web, |spec| {
            spec["TaskTemplate"]["Networks"] = networks.clone()
        });
        for name in ["web", "live", "WEB", "Live.Blue."] {
            let is_known = || !resolve(&from, name).is_empty();
            wait_until(
                &format!("{name}: {is_member}"),
                Duration::from_secs(20),
                || is_known() == is_member,
            );
        }
        if is_member {
            wait_for_answer(&from, SocketAddr::new(resolve(&from, "live")[0], 8080));
        }
    }

    // A task of the first update may still be starting, and would answer to the alias.
    wait_until("the tasks have left the network", TIMEOUT, || {
        cluster.read(0, |state| {
            state
                .tasks_of(web)
                .flat_map(|task| &task.networks)
                .all(|attachment| attachment.network_id != blue)
        })
    });

    let mut next = internal_service("next", blue.as_str(), 1);
    next["TaskTemplate"]["Networks"][0]["Aliases"] = json!(["live"]);
    let next = cluster.create_service(next);
    wait_until("another service has the alias", TIMEOUT, || {
        !resolve(&from, "live").is_empty()
    });
    assert_eq!(resolve(&from, "live"), resolve(&from, "next"));
    for id in [client, next] {
        cluster.propose(0, Operation::RemoveService { id }).unwrap();
    }
    let is_removed = || {
        cluster
            .propose(0, Operation::RemoveNetwork { id: blue })
            .is_ok()
    };
    wait_until("the network can be removed", TIMEOUT, is_removed);
}

#[test(namespaces)]
fn dual_stack_networks_have_both_addresses_behind_a_name() {
    let cluster = Cluster::with_workers(2);
    let both = cluster.create_network(
        json!({"Name": "both", "Driver": "overlay", "EnableIPv6": true,
        "IPAM": {"Config": [{"Subnet": "10.9.0.0/24"}, {"Subnet": "fd00:9::/64"}]}}),
    );
    let web = cluster.create_service(internal_service("web", both.as_str(), 3));
    let client = cluster.create_service(internal_service("client", both.as_str(), 1));
    cluster.wait_for_tasks(0, web, 3);
    cluster.wait_for_tasks(0, client, 1);
    let from = cluster.task_namespace(0, client);
    let vips: Vec<IpAddr> = cluster.read(0, |state| {
        state
            .service(web)
            .unwrap()
            .endpoint
            .virtual_ips
            .iter()
            .map(|vip| vip.addr.addr())
            .collect()
    });
    assert_eq!(
        vips.iter().map(IpAddr::is_ipv4).collect::<Vec<_>>(),
        [true, false],
        "{vips:?}"
    );
    for vip in vips {
        let to = SocketAddr::new(vip, 8080);
        wait_for_answer(&from, to);
        let mut nodes = BTreeMap::new();
        wait_until("tasks on all nodes answer", TIMEOUT, || {
            if let Ok(answer) = get(&from, to) {
                nodes.insert(answer["node"].to_string(), answer["client"].to_string());
            }
            nodes.len() == 3
        });
        assert!(
            nodes
                .values()
                .all(|client| client.contains(':') == vip.is_ipv6()),
            "{nodes:?}"
        );
    }
}

#[test(slow, namespaces)]
fn large_answers_pass_the_routing_mesh_and_the_overlay() {
    let cluster = Cluster::with_workers(2);
    let green = cluster.create_network(json!({"Name": "green", "Driver": "overlay"}));
    let mut spec = published_service(1);
    spec["TaskTemplate"]["Networks"] = json!([{"Target": green.as_str()}]);
    let server = cluster.create_service(spec);
    let client = cluster.create_service(internal_service("client", green.as_str(), 3));
    cluster.wait_for_tasks(0, server, 1);
    cluster.wait_for_tasks(0, client, 3);
    for node in &cluster.nodes {
        let to = SocketAddr::new(node.addr, 8080);
        wait_for_answer(&cluster.client, to);
        assert_eq!(
            fetch(&cluster.client, to, 20 << 20).unwrap(),
            20 << 20,
            "through {}",
            node.addr
        );
    }
    let vip = cluster.read(0, |state| {
        state
            .service(server)
            .unwrap()
            .virtual_ip(green)
            .unwrap()
            .addr()
    });
    let to = SocketAddr::new(vip, 8080);
    for netns in cluster.task_namespaces(0, client) {
        wait_for_answer(&netns, to);
        assert_eq!(fetch(&netns, to, 20 << 20).unwrap(), 20 << 20);
    }
}

/// Clients send datagrams from one socket through a published port and a virtual IP, while the task
/// is replaced.
#[test(slow, namespaces)]
fn udp_flows_follow_a_replaced_task() {
    let cluster = Cluster::with_workers(2);
    let green = cluster.create_network(json!({"Name": "green", "Driver": "overlay"}));
    let mut spec = published_service(1);
    spec["TaskTemplate"]["Networks"] = json!([{"Target": green.as_str()}]);
    spec["TaskTemplate"]["RestartPolicy"] = json!({"Condition": "any", "Delay": 100_000_000});
    spec["EndpointSpec"]["Ports"] =
        json!([{"Protocol": "udp", "TargetPort": 8080, "PublishedPort": 9000}]);
    let early = UdpClient::new(
        &cluster.client,
        SocketAddr::new(cluster.nodes[1].addr, 9000),
    );
    assert!(early.request().is_none(), "there is no service yet");
    let server = cluster.create_service(spec);
    let client = cluster.create_service(internal_service("client", green.as_str(), 1));
    cluster.wait_for_tasks(0, server, 1);
    cluster.wait_for_tasks(0, client, 1);
    wait_until(
        "a client that was there before the service is answered",
        TIMEOUT,
        || early.request().is_some(),
    );
    let published = cluster
        .nodes
        .iter()
        .map(|node| SocketAddr::new(node.addr, 9000));
    let mut clients: Vec<UdpClient> = published
        .map(|to| UdpClient::new(&cluster.client, to))
        .collect();
    let answer = wait_for("the published port answers", TIMEOUT, || {
        clients[0].request()
    });
    assert!(answer.ends_with(&format!("you are {CLIENT}")), "{answer}");
    for node in &cluster.nodes {
        let published = SocketAddr::new(node.addr, 9000);
        let large = UdpClient::new(&cluster.client, published);
        wait_until("a datagram in fragments is answered", TIMEOUT, || {
            large.request_with(&[b'?'; 8000]).is_some()
        });
        for to in [published, SocketAddr::from(([127, 0, 0, 1], 9000))] {
            let program = UdpClient::new(&node.netns, to);
            wait_until("a program of a node is answered", TIMEOUT, || {
                program.request().is_some()
            });
        }
        let task = UdpClient::new(&cluster.task_namespace(0, client), published);
        wait_until("a task is answered", TIMEOUT, || task.request().is_some());
    }
    let vip = cluster.read(0, |state| {
        state
            .service(server)
            .unwrap()
            .virtual_ip(green)
            .unwrap()
            .addr()
    });
    clients.push(UdpClient::new(
        &cluster.task_namespace(0, client),
        SocketAddr::new(vip, 8080),
    ));
    flows_follow_a_replaced_task(&cluster, server, &clients);
}

/// Kills the only task of a service that all clients use, and waits until the next one answers
/// them.
pub fn flows_follow_a_replaced_task(cluster: &Cluster, server: ServiceId, clients: &[UdpClient]) {
    for client in clients {
        wait_until("a datagram is answered", TIMEOUT, || {
            client.request().is_some()
        });
    }
    let killed = cluster.read(0, |state| {
        state
            .tasks_of(server)
            .find(|task| task.should_run())
            .unwrap()
            .id
    });
    let node = (0..cluster.nodes.len())
        .find(|node| cluster.has_task(*node, killed))
        .unwrap();
    cluster.kill_task(node, killed);
    let is_replaced = |state: &State| {
        state
            .tasks_of(server)
            .any(|task| task.id != killed && task.status.state == TaskState::Running)
    };
    wait_until("another task runs", TIMEOUT, || {
        cluster.read(0, is_replaced)
    });
    for client in clients {
        let elapsed = wait_until("the same socket is answered", TIMEOUT, || {
            client.request().is_some()
        });
        println!("the same socket is answered after {elapsed:?}");
    }
}

#[test(namespaces)]
fn service_options_reach_the_program_and_output_is_logged() {
    let cluster = Cluster::with_workers(0);
    let script = r#"trap 'echo stopped by USR1; exit 0' USR1
        echo "$GREETING $1 $(hostname) $(pwd)"; cat /etc/resolv.conf; echo problem >&2
        while :; do sleep 0.05; done"#;
    let service = cluster.create_service(script_service(
        "options",
        json!({
            "Args": ["-c", script, "sh", "argument"], "Env": ["GREETING=hello {{.Task.Slot}}"],
            "Hostname": "custom-{{.Service.Name}}", "Dir": "/tmp", "StopSignal": "SIGUSR1",
            "StopGracePeriod": 3_600_000_000_000_u64,
        }),
    ));
    cluster.wait_for_tasks(0, service, 1);
    let task = cluster.read(0, |state| state.tasks_of(service).next().unwrap().id);
    wait_until("both streams are logged", TIMEOUT, || {
        let (stdout, stderr) = cluster.logs(0, task);
        stdout.contains("nameserver") && stderr == "problem\n"
    });
    let (stdout, _) = cluster.logs(0, task);
    assert!(
        stdout.starts_with("hello 1 argument custom-options /tmp\n"),
        "{stdout}"
    );
    assert!(stdout.contains("nameserver 127.0.0.11"), "{stdout}");
    cluster.scale(0, service, 0);
    let has_ended = |state: &State| state.tasks_of(service).all(|task| task.has_ended());
    // The grace period is an hour, so only the stop signal can end the task in time.
    wait_until("the task has ended", TIMEOUT, || cluster.read(0, has_ended));
}

/// The program listens at all addresses, and its own queries still reach the task's name server.
#[test(slow, namespaces)]
fn a_task_can_serve_port_53() {
    let cluster = Cluster::with_workers(0);
    cluster.create_network(json!({"Name": "green", "Driver": "overlay"}));
    let mut spec = published_service(1);
    spec["TaskTemplate"]["Networks"] = json!([{"Target": "green"}]);
    spec["TaskTemplate"]["ContainerSpec"]["Env"] = json!(["PORT=53"]);
    spec["EndpointSpec"]["Ports"] = json!([
        {"Protocol": "tcp", "TargetPort": 53, "PublishedPort": 5353},
        {"Protocol": "udp", "TargetPort": 53, "PublishedPort": 5353},
    ]);
    let service = cluster.create_service(spec);
    cluster.wait_for_tasks(0, service, 1);
    let published = SocketAddr::new(cluster.nodes[0].addr, 5353);
    wait_for_answer(&cluster.client, published);
    let client = UdpClient::new(&cluster.client, published);
    wait_until("a datagram is answered", TIMEOUT, || {
        client.request().is_some()
    });
    let task = cluster.task_namespace(0, service);
    let hello = UdpClient::new(&task, SocketAddr::from(([127, 0, 0, 1], 53)));
    wait_for(
        "the program has port 53 of the task's other addresses",
        TIMEOUT,
        || hello.request(),
    );
    wait_until("the name server answers", TIMEOUT, || {
        !resolve(&task, "helloworld").is_empty()
    });
}

#[test(slow, namespaces)]
fn tasks_are_reachable_through_published_ports_only() {
    let cluster = Cluster::with_workers(0);
    let service = cluster.create_service(published_service(1));
    cluster.wait_for_tasks(0, service, 1);
    let published = SocketAddr::new(cluster.nodes[0].addr, 8080);
    wait_for_answer(&cluster.client, published);
    let task = get(&cluster.client, published).unwrap()["address"]
        .as_str()
        .unwrap()
        .parse()
        .unwrap();
    cluster.route_from_client("172.18.0.0/16", cluster.nodes[0].addr);
    let direct = get_within(
        &cluster.client,
        SocketAddr::new(task, 8080),
        Duration::from_secs(1),
    );
    assert!(direct.is_err(), "{direct:?}");
}

/// Clients cannot use the address by which one node sends connections to a task of another one.
#[test(slow, namespaces)]
fn addresses_of_the_routing_mesh_are_closed_for_others() {
    let cluster = Cluster::with_workers(1);
    let service = cluster.create_service(published_service(2));
    cluster.wait_for_tasks(0, service, 2);
    let ingress = cluster.nodes[0].addr;
    wait_for_answer(&cluster.client, (ingress, 8080).into());
    let mut task = None;
    wait_until(
        "the first node selects the task of the second one",
        TIMEOUT,
        || {
            get(&cluster.client, (ingress, 8080).into()).unwrap();
            let entries = Conntrack::open_in(&cluster.nodes[0].netns)
                .unwrap()
                .entries(IpVersion::V4)
                .unwrap();
            let of_tasks = Ipv4Addr::UNSPECIFIED..Ipv4Addr::new(1, 0, 0, 0);
            task = entries
                .iter()
                .filter_map(Entry::translated_destination)
                .find(|to| matches!(to.ip(), IpAddr::V4(ip) if of_tasks.contains(&ip)));
            task.is_some()
        },
    );
    cluster.route_from_client("0.0.0.0/8", ingress);
    let tasks = cluster.task_namespaces(0, service);
    let sockets = tasks.into_iter().map(|task| {
        task.run(|| UdpSocket::bind("0.0.0.0:5555"))
            .unwrap()
            .unwrap()
    });
    let sockets: Vec<UdpSocket> = sockets.collect();
    let client = cluster
        .client
        .run(|| UdpSocket::bind("0.0.0.0:0"))
        .unwrap()
        .unwrap();
    client
        .send_to(b"unwanted", (task.unwrap().ip(), 5555))
        .unwrap();
    for socket in sockets {
        socket
            .set_read_timeout(Some(Duration::from_millis(300)))
            .unwrap();
        assert!(
            socket.recv(&mut [0; 8]).is_err(),
            "the datagram reached a task"
        );
    }
}

#[test(slow, namespaces)]
fn unknown_image_and_reserved_port_are_rejected() {
    let cluster = Cluster::with_workers(0);
    let mut spec = published_service(1);
    spec["TaskTemplate"]["ContainerSpec"]["Image"] = "nosuch/image:latest".into();
    let service = cluster.create_service(spec);
    let failed_tasks = || {
        let is_failed = |task: &&swarm_state::object::Task| {
            task.status.err == "No such image: nosuch/image:latest"
        };
        cluster.read(0, |state| state.tasks_of(service).filter(is_failed).count())
    };
    wait_until("the task's status has the reason", TIMEOUT, || {
        failed_tasks() > 0
    });
    std::thread::sleep(Duration::from_secs(2));
    assert!(
        failed_tasks() <= 2,
        "the task is not restarted without a pause: {}",
        failed_tasks()
    );
    let mut spec = published_service(1);
    spec["Name"] = "reserved".into();
    spec["EndpointSpec"]["Ports"][0]["PublishedPort"] = 2377.into();
    let error = cluster.try_create_service(0, spec).unwrap_err();
    assert!(
        error.contains("port '2377' is needed by the swarm itself"),
        "{error}"
    );
}

/// The IPv4 addresses of a name.
fn resolve(from: &NetNs, name: &str) -> Vec<IpAddr> {
    client::resolve(from, name, false).1.into_iter().collect()
}
