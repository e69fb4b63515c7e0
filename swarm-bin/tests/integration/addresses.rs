//! Address allocation from a user's view: usage, errors when a network is full, and the audit.

use std::time::{Duration, Instant};

use serde_json::Value;
use test_harness::wait_until;

use crate::common::{Cluster, User};

const TIMEOUT: Duration = Duration::from_secs(20);
const HELLO: &str = "huyinghuan/helloworld:latest";

#[test(programs("docker", "nsenter"))]
fn a_full_network_refuses_services_until_it_has_free_addresses() {
    let cluster = Cluster::start(User::current(), 2);
    cluster.create_swarm("manager");
    let docker = |line: &str| cluster.docker(0, line);
    let swarm_bin = |line: &str| {
        cluster
            .session()
            .swarm_bin(&format!("-H {} {line}", cluster.nodes[1].docker_host))
            .expect_success()
    };
    docker("network create -d overlay --subnet 10.7.0.0/28 small").expect_success();
    // Subnet, used addresses, free addresses.
    let usage = |node: usize| {
        let all: Value = serde_json::from_str(
            &cluster
                .docker(node, "network inspect small")
                .expect_success(),
        )
        .unwrap();
        let subnets = all[0]["Status"]["IPAM"]["Subnets"]
            .as_object()
            .unwrap()
            .clone();
        let number = |subnet: &Value, field: &str| subnet[field].as_u64().unwrap();
        let rows = subnets.iter().map(|(net, subnet)| {
            (
                net.clone(),
                number(subnet, "IPsInUse"),
                number(subnet, "DynamicIPsAvailable"),
            )
        });
        rows.collect::<Vec<_>>()
    };
    let expected = |net: &str, used, free| vec![(net.to_owned(), used, free)];
    assert_eq!(
        usage(0),
        expected("10.7.0.0/28", 3, 13),
        "network address, broadcast address, gateway"
    );
    // A virtual IP, four tasks, two nodes; then a virtual IP and five tasks.
    docker(&format!(
        "service create -d --name web --replicas 4 --network small {HELLO}"
    ))
    .expect_success();
    docker(&format!(
        "service create -d --name db --replicas 5 --network small {HELLO}"
    ))
    .expect_success();
    let task_count_is = |count: usize| cluster.task_processes().len() == count;
    wait_until("all tasks run", TIMEOUT, || task_count_is(9));
    wait_until("the follower shows the usage", TIMEOUT, || {
        usage(1) == expected("10.7.0.0/28", 16, 0)
    });
    let template = [
        "network",
        "inspect",
        "small",
        "--format",
        "{{json .Status}}",
    ];
    println!(
        "docker network inspect --format '{{{{json .Status}}}}': {}",
        cluster.docker_args(0, &template).stdout
    );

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
    wait_until("the new service runs", TIMEOUT, || task_count_is(5));
    docker("service scale -d web=8").expect_success();
    wait_until("all tasks run", TIMEOUT, || task_count_is(9));
    docker("network create -d overlay --subnet 10.7.0.32/28 neighbour").expect_success();
    swarm_bin("network grow small 10.7.0.0/27");
    docker("service scale -d web=14").expect_success();
    wait_until("more tasks run than fit before", TIMEOUT, || {
        task_count_is(15)
    });
    // Two virtual IPs, 15 tasks, two nodes, gateway, network address, broadcast address.
    assert_eq!(usage(0), expected("10.7.0.0/27", 22, 10));
    let overlap = cluster.session().swarm_bin(&format!(
        "-H {} network grow small 10.7.0.0/26",
        cluster.nodes[0].docker_host
    ));
    assert!(
        overlap.expect_error().contains("neighbour"),
        "the error names the owner"
    );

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
    docker("service rm more").expect_success();
    wait_until("the removed task ends", TIMEOUT, || task_count_is(14));
}

#[test(programs("docker", "nsenter", "ip"))]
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

#[test(programs("docker", "nsenter", "curl"))]
fn conflicts_with_the_host_can_be_avoided_and_are_reported() {
    let cluster = Cluster::start(User::current(), 2);
    let create =
        |flags: &str| cluster.docker(1, &format!("network create {flags} docker_gwbridge"));
    for flags in [
        "--subnet 198.18.0.0/16",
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
