//! Address allocation from a user's view: usage, errors when a network is full, and the audit.

use std::time::{Duration, Instant};

use serde_json::Value;
use test_harness::wait_until;

use crate::common::{Cluster, User};

const TIMEOUT: Duration = Duration::from_secs(20);
const HELLO: &str = "huyinghuan/helloworld:latest";

#[test(slow, programs("docker", "nsenter"))]
fn a_full_network_refuses_services_until_it_has_free_addresses() {
    let cluster = Cluster::start(User::current(), 2);
    cluster.create_swarm("manager");

    fill_the_network(&cluster);
    a_full_network_refuses_services_and_tasks(&cluster);
    addresses_are_freed_and_the_network_grows(&cluster);
    addresses_are_audited_and_explained(&cluster);

    cluster.docker(0, "service rm more").expect_success();
    wait_for_tasks(&cluster, 14);
}

fn fill_the_network(cluster: &Cluster) {
    cluster
        .docker(0, "network create -d overlay --subnet 10.7.0.0/28 small")
        .expect_success();
    assert_eq!(
        usage(cluster, 0),
        ["10.7.0.0/28: 3 used, 13 free"],
        "network address, broadcast address, gateway"
    );

    // A virtual IP, four tasks, two nodes; then a virtual IP and five tasks.
    for (name, replicas) in [("web", 4), ("db", 5)] {
        let create = format!(
            "service create -d --name {name} --replicas {replicas} --network small {HELLO}"
        );
        cluster.docker(0, &create).expect_success();
    }
    wait_for_tasks(cluster, 9);
    wait_until("the follower shows the usage", TIMEOUT, || {
        usage(cluster, 1) == ["10.7.0.0/28: 16 used, 0 free"]
    });
}

fn a_full_network_refuses_services_and_tasks(cluster: &Cluster) {
    let docker = |line: &str| cluster.docker(0, line);
    let began = Instant::now();
    let error = docker(&format!(
        "service create -d --name more --network small {HELLO}"
    ))
    .expect_error();
    println!(
        "docker service create, after {:.0?}: {error}",
        began.elapsed()
    );
    assert!(error.starts_with(
        "rpc error: code = ResourceExhausted desc = could not find an available IP while allocating VIP: "
    ));
    assert!(
        error.contains("network small has no free IPv4 address (13 in use"),
        "{error}"
    );

    docker("service scale -d web=5").expect_success();
    let errors = || {
        docker("service ps web --no-trunc --format {{.Error}}")
            .stdout
            .trim()
            .to_owned()
    };
    wait_until("the task shows the error", TIMEOUT, || {
        errors().contains("could not find an available IP")
    });
    println!("docker service ps: {}", errors());
    docker("service scale -d web=4").expect_success();
    wait_until("the task without address is removed", TIMEOUT, || {
        errors().is_empty()
    });
}

fn addresses_are_freed_and_the_network_grows(cluster: &Cluster) {
    let docker = |line: &str| cluster.docker(0, line);
    docker("service rm db").expect_success();
    let began = Instant::now();
    wait_until("addresses are free again", Duration::from_secs(10), || {
        docker(&format!(
            "service create -d --name more --network small {HELLO}"
        ))
        .succeeded
    });
    println!(
        "addresses are free {:.1?} after the removal",
        began.elapsed()
    );
    wait_for_tasks(cluster, 5);
    docker("service scale -d web=8").expect_success();
    wait_for_tasks(cluster, 9);

    docker("network create -d overlay --subnet 10.7.0.32/28 neighbour").expect_success();
    cluster
        .swarm_bin(1, "network grow small 10.7.0.0/27")
        .expect_success();
    docker("service scale -d web=14").expect_success();
    wait_for_tasks(cluster, 15);
    // Two virtual IPs, 15 tasks, two nodes, gateway, network address, broadcast address.
    assert_eq!(usage(cluster, 0), ["10.7.0.0/27: 22 used, 10 free"]);

    let overlap = cluster.swarm_bin(0, "network grow small 10.7.0.0/26");
    assert!(
        overlap.expect_error().contains("neighbour"),
        "the error names the owner"
    );
}

fn addresses_are_audited_and_explained(cluster: &Cluster) {
    let swarm_bin = |line: &str| cluster.swarm_bin(1, line).expect_success();
    let audit = swarm_bin("ipam audit");
    println!("{audit}");
    assert!(
        audit.starts_with("3 networks, 3 subnets, ") && audit.contains(": no conflicts"),
        "{audit}"
    );
    let audit: Value = serde_json::from_str(&swarm_bin("ipam audit --json")).unwrap();
    assert_eq!(
        (
            audit["Findings"].as_array().unwrap().len(),
            audit["Vnis"].as_u64()
        ),
        (0, Some(3))
    );

    let vip = "{{range .Endpoint.VirtualIPs}}{{.Addr}}{{end}}";
    let vip = cluster
        .docker_args(0, &["service", "inspect", "web", "--format", vip])
        .expect_success();
    let text = swarm_bin(&format!(
        "ipam explain {}",
        vip.trim().strip_suffix("/27").unwrap()
    ));
    println!("{text}");
    assert!(
        text.contains("network small") && text.contains("service web"),
        "{text}"
    );
}

/// The subnets of the network `small` and their addresses, as a node shows them.
fn usage(cluster: &Cluster, node: usize) -> Vec<String> {
    let output = cluster
        .docker(node, "network inspect small")
        .expect_success();
    let networks: Value = serde_json::from_str(&output).unwrap();

    let subnets = networks[0]["Status"]["IPAM"]["Subnets"]
        .as_object()
        .unwrap();
    subnets
        .iter()
        .map(|(net, subnet)| {
            let used = &subnet["IPsInUse"];
            let free = &subnet["DynamicIPsAvailable"];
            format!("{net}: {used} used, {free} free")
        })
        .collect()
}

fn wait_for_tasks(cluster: &Cluster, count: usize) {
    wait_until(&format!("{count} tasks run"), TIMEOUT, || {
        cluster.task_processes().len() == count
    });
}

#[test(slow, programs("docker", "nsenter", "ip"))]
fn new_subnets_do_not_overlap_with_routes_of_the_hosts() {
    let cluster = Cluster::start(User::current(), 2);
    let ip = |args: &str| {
        let args: Vec<&str> = std::iter::once("ip").chain(args.split(' ')).collect();
        cluster.run_in_network(cluster.nodes[1].pid, &args)
    };
    ip("link add lan0 type bridge").expect_success();
    ip("address add 10.0.1.7/24 dev lan0").expect_success();
    ip("link set lan0 up").expect_success();
    cluster.create_swarm("worker");
    let docker = |line: &str| cluster.docker(0, line);
    docker("network create -d overlay first").expect_success();
    let subnet = [
        "network",
        "inspect",
        "first",
        "--format",
        "{{(index .IPAM.Config 0).Subnet}}",
    ];
    assert_eq!(
        cluster.docker_args(0, &subnet).expect_success().trim(),
        "10.0.2.0/24",
        "a host has a route to 10.0.1.0/24"
    );
    let error = docker("network create -d overlay --subnet 10.0.1.0/24 second").expect_error();
    println!("docker network create: {error}");
    assert!(
        error.starts_with(
            "invalid pool request: Pool overlaps with other one on this address space"
        ),
        "{error}"
    );
    let name = &cluster.nodes[1].name;
    assert!(
        error.contains(name) && error.contains("10.0.1.0/24"),
        "{error}"
    );
    ip("address add 10.0.2.7/24 dev lan0").expect_success();
    let audit = || {
        cluster
            .session()
            .swarm_bin(&format!("-H {} ipam audit", cluster.nodes[0].docker_host))
            .expect_success()
    };
    wait_until("the audit warns of the overlap", TIMEOUT, || {
        audit().contains("warning: ")
    });
    let audit = audit();
    println!("{audit}");
    assert!(
        audit.contains(name) && audit.contains("10.0.2.0/24") && audit.contains("first"),
        "{audit}"
    );
    let text = cluster.session().swarm_bin(&format!(
        "-H {} ipam explain 10.0.1.9",
        cluster.nodes[0].docker_host
    ));
    let text = text.expect_success();
    println!("{text}");
    assert!(text.contains(name), "{text}");
    let worker = cluster
        .session()
        .swarm_bin(&format!("-H {} ipam audit", cluster.nodes[1].docker_host));
    assert!(worker.expect_error().contains("not a swarm manager"));
}

#[test(slow, programs("docker", "nsenter", "curl"))]
fn conflicts_with_the_host_can_be_avoided_and_are_reported() {
    let cluster = Cluster::start(User::current(), 2);
    let create =
        |flags: &str| cluster.docker(1, &format!("network create {flags} docker_gwbridge"));
    for flags in [
        "--subnet 192.168.99.0/24",
        "--subnet 10.11.0.0/16 --internal",
        "--subnet 10.11.0.0/16 -o a=b",
    ] {
        assert!(
            create(flags).expect_error().contains("docker_gwbridge"),
            "{flags}"
        );
    }
    create("--subnet 10.12.0.0/16").expect_success();
    cluster
        .docker(1, "network rm docker_gwbridge")
        .expect_success();
    create("--subnet 10.11.0.0/16 -o com.docker.network.bridge.enable_icc=false").expect_success();
    cluster.create_swarm("worker");
    assert!(
        create("--subnet 10.13.0.0/16")
            .expect_error()
            .contains("already exists")
    );
    let bridge = cluster
        .docker(1, "network inspect docker_gwbridge")
        .expect_success();
    assert!(bridge.contains("10.11.0.1"), "{bridge}");

    let on_node01 = "service create -d --constraint node.hostname==node01";
    let answers = |url| {
        cluster
            .curl(cluster.nodes[0].pid, url)
            .stdout
            .contains("hello from")
    };
    cluster
        .docker(
            0,
            &format!("{on_node01} --name agent --network host {HELLO}"),
        )
        .expect_success();
    wait_until("a program of the host has the port", TIMEOUT, || {
        answers("192.168.99.101:8080")
    });
    cluster
        .docker(
            0,
            &format!("{on_node01} --name web -p 8080:8080 -p 8081:8080 {HELLO}"),
        )
        .expect_success();
    wait_until("the task answers", TIMEOUT, || {
        answers("192.168.99.100:8081")
    });
    let bridge = cluster.docker(1, "network inspect docker_gwbridge");
    assert!(bridge.expect_success().contains("\"10.11.0.3/32\""));
    let status = || {
        cluster
            .docker(0, "node inspect node01 -f {{.Status.Message}}")
            .expect_success()
    };
    wait_until("the node reports the conflict", TIMEOUT, || {
        status().contains("8080/tcp")
    });
    let doctor = cluster
        .session()
        .swarm_bin(&format!("-H {} doctor", cluster.nodes[1].docker_host));
    assert!(doctor.stdout.contains("8080/tcp"), "{}", doctor.stdout);
    cluster.docker(0, "service rm agent").expect_success();
    wait_until("the conflict is over", TIMEOUT, || {
        status().trim().is_empty()
    });

    let unsupported = cluster
        .docker(0, &format!("service create -d --read-only {HELLO}"))
        .stderr;
    assert!(
        unsupported.contains("no node can run") && unsupported.contains("ReadOnly"),
        "{unsupported}"
    );
}
