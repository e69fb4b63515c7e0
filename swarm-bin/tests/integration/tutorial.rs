//! The commands of a Docker tutorial, run with the unmodified `docker` command on three nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use test_harness::wait_until;

use crate::common::{Cluster, User};
use crate::diagnosis::get_text;

const TIMEOUT: Duration = Duration::from_secs(20);

#[test(variant, root, programs("docker", "curl", "nsenter"))]
fn the_tutorial_works_as_root() {
    run_tutorial(User::Root);
}

#[test(slow, programs("docker", "curl", "nsenter"))]
fn the_tutorial_works_as_an_ordinary_user() {
    run_tutorial(User::Ordinary);
}

fn run_tutorial(user: User) {
    let cluster = Cluster::start(user, 3);
    create_the_swarm(&cluster);
    join_two_workers(&cluster);
    publish_a_service(&cluster);
    tasks_see_the_clients_address(&cluster);

    cluster
        .docker(0, "network create -d overlay helloNet")
        .expect_success();
    cluster
        .docker(
            0,
            "network create -d overlay --subnet 172.19.0.1/24 --gateway 172.19.0.1 helloNew",
        )
        .expect_success();
    service_names_resolve_only_in_their_network(&cluster);
    encrypted_networks_work(&cluster);
    services_are_inspected_and_updated(&cluster);
}

fn create_the_swarm(cluster: &Cluster) {
    let names = network_names(cluster, 0);
    assert!(
        !names.contains("ingress") && !names.contains("docker_gwbridge"),
        "{names}"
    );
    cluster.docker(0, "network ls").expect_success();

    let init = cluster
        .docker(0, "swarm init --advertise-addr eth1")
        .expect_success();
    assert!(
        init.starts_with("Swarm initialized: current node ("),
        "{init}"
    );

    let networks = cluster.docker(0, "network ls").expect_success();
    let row = |name: &str| {
        let line = networks
            .lines()
            .find(|line| line.contains(&format!(" {name} ")))
            .unwrap_or_default();
        line.split_whitespace()
            .skip(1)
            .map(str::to_owned)
            .collect::<Vec<_>>()
    };
    assert_eq!(
        row("ingress"),
        ["ingress", "overlay", "swarm"],
        "{networks}"
    );
    assert_eq!(
        row("docker_gwbridge"),
        ["docker_gwbridge", "bridge", "local"],
        "{networks}"
    );

    let nodes = cluster.docker(0, "node ls").expect_success();
    assert!(
        nodes.contains("master") && nodes.contains("Ready") && nodes.contains("Leader"),
        "{nodes}"
    );
}

fn join_two_workers(cluster: &Cluster) {
    let hint = cluster
        .docker(0, "swarm join-token worker")
        .expect_success();
    let line = hint
        .lines()
        .map(str::trim)
        .find(|line| line.starts_with("docker swarm join --token"))
        .unwrap();
    assert!(line.ends_with(" 192.168.99.100:2377"), "{line}");

    let joined = line.strip_prefix("docker ").unwrap();
    for node in [1, 2] {
        let output = cluster.docker(node, joined).expect_success();
        assert_eq!(output.trim(), "This node joined a swarm as a worker.");
        let names = network_names(cluster, node);
        assert!(
            names.contains("ingress") && names.contains("docker_gwbridge"),
            "{names}"
        );
    }

    let nodes = cluster.docker(0, "node ls").expect_success();
    assert_eq!(nodes.matches(" Ready ").count(), 3, "{nodes}");
    let peers = || {
        cluster
            .docker_args(0, &["network", "inspect", "ingress", "-f", "{{.Peers}}"])
            .expect_success()
    };
    wait_until("three peers", TIMEOUT, || {
        peers().matches("192.168.99.").count() == 3
    });
}

fn publish_a_service(cluster: &Cluster) {
    let create = "service create --mode replicated --replicas 2 --name helloworld -p 8080:8080 --endpoint-mode vip huyinghuan/helloworld:latest";
    let created = cluster.docker(0, create).expect_success();
    assert!(created.contains("converged"), "{created}");
    let list = cluster.docker(0, "service ls").expect_success();
    assert!(
        list.contains("2/2") && list.contains("*:8080->8080/tcp"),
        "{list}"
    );
    let tasks = cluster.docker(0, "service ps helloworld").expect_success();
    assert_eq!(
        tasks
            .lines()
            .filter(|line| line.contains("helloworld.") && line.contains("Running "))
            .count(),
        2,
        "{tasks}"
    );

    // Each connection goes to a random task. One of two gets none of 30 in 1 of 500 million runs.
    for node in &cluster.nodes {
        let answers: BTreeSet<String> = (0..30)
            .map(|_| cluster.curl(node.pid, "localhost:8080").expect_success())
            .collect();
        let from = |task: &str| answers.iter().any(|answer| answer.contains(task));
        assert!(
            from("helloworld.1") && from("helloworld.2"),
            "{}: {answers:?}",
            node.name
        );
    }
}

fn network_names(cluster: &Cluster, node: usize) -> String {
    cluster
        .docker(node, "network ls --format {{.Name}}")
        .expect_success()
}

/// Docker CLI 29 parses the addresses of `network inspect -v`, and sends `rollback=none` with each
/// update.
fn services_are_inspected_and_updated(cluster: &Cluster) {
    let network = cluster
        .docker(0, "network inspect -v ingress")
        .expect_success();
    assert!(network.contains("helloworld.1."), "{network}");

    cluster
        .docker(0, "service update -d --env-add STEP=2 helloworld")
        .expect_success();
    let state = "service inspect --format {{.UpdateStatus.State}} helloworld";
    wait_until("the update is completed", TIMEOUT, || {
        cluster.docker(0, state).stdout.trim() == "completed"
    });
}

/// Sends 200 requests from the client through each node. All tasks must see the client's own
/// address.
fn tasks_see_the_clients_address(cluster: &Cluster) {
    let mut shares: BTreeMap<String, u32> = BTreeMap::new();
    for node in &cluster.nodes {
        let url = format!("http://{}:8080/json#[1-200]", node.addr);
        let curl = [
            "curl",
            "-s",
            "-S",
            "-m",
            "8",
            "-H",
            "Connection: close",
            "-w",
            "\n",
            &url,
        ];
        let answers = cluster
            .run_in_network(cluster.client_pid, &curl)
            .expect_success();
        let lines: Vec<&str> = answers.lines().filter(|line| !line.is_empty()).collect();
        assert_eq!(lines.len(), 200);
        for line in lines {
            let answer: serde_json::Value =
                serde_json::from_str(line).unwrap_or_else(|_| panic!("{line}"));
            assert_eq!(answer["client"], "192.168.99.10", "{line}");
            *shares
                .entry(answer["task"].as_str().unwrap().to_owned())
                .or_default() += 1;
        }
    }
    println!("600 of 600 answered with the client's address, shares {shares:?}");
    assert_eq!(shares.len(), 2);
    assert!(
        shares.values().all(|share| (240..=360).contains(share)),
        "{shares:?}"
    );
}

/// Requests by name and by virtual IP succeed within the service's network and fail from another
/// one.
fn service_names_resolve_only_in_their_network(cluster: &Cluster) {
    let hello = "huyinghuan/helloworld:latest";
    cluster
        .docker(
            0,
            &format!("service create -d --name web --replicas 2 --network helloNet {hello}"),
        )
        .expect_success();
    cluster
        .docker(
            0,
            &format!("service create --name far --network helloNew {hello}"),
        )
        .expect_success();
    let format = "{{range .Endpoint.VirtualIPs}}{{.Addr}}{{end}}";
    let vip = cluster
        .docker_args(0, &["service", "inspect", "web", "--format", format])
        .expect_success();
    let vip = vip.trim().strip_suffix("/24").expect("one address of web");
    let start_client = |name: &str, network: &str| {
        let once = format!(
            "echo by name; curl -s -S -m 2 http://web:8080/; echo by address; curl -s -S -m 2 {vip}:8080; echo"
        );
        let program = format!("for i in $(seq 200); do {once}; sleep 0.5; done 2>&1");
        let create = [
            "service",
            "create",
            "-d",
            "--name",
            name,
            "--network",
            network,
            "host:///bin/sh",
            "-c",
            &program,
        ];
        cluster.docker_args(0, &create).expect_success();
    };
    wait_until("web runs", TIMEOUT, || {
        cluster
            .docker(0, "service ls")
            .expect_success()
            .matches("2/2")
            .count()
            == 2
    });
    start_client("insider", "helloNet");
    start_client("outsider", "helloNew");
    let logs = |name: &str| {
        let output = cluster.docker(0, &format!("service logs --raw {name}"));
        format!("{}{}", output.stdout, output.stderr)
    };
    wait_until("web answers by name", TIMEOUT, || {
        let logs = logs("insider");
        logs.contains("hello from web.1") && logs.contains("hello from web.2")
    });
    wait_until("web answers by its address", TIMEOUT, || {
        lines_after(&logs("insider"), "by address")
            .iter()
            .any(|answer| answer.contains("hello from web."))
    });
    wait_until("the outsider has tried both", TIMEOUT, || {
        logs("outsider").matches("by name").count() >= 3
    });
    let log = logs("outsider");
    assert!(
        !log.contains("hello from") && log.contains("Could not resolve host"),
        "{log}"
    );
    assert!(
        lines_after(&log, "by address")
            .iter()
            .all(|answer| answer.contains("curl: ")),
        "{log}"
    );
}

/// Tasks on an encrypted network reach each other.
fn encrypted_networks_work(cluster: &Cluster) {
    let hello = "huyinghuan/helloworld:latest";
    cluster
        .docker(0, "network create -d overlay --opt encrypted vault")
        .expect_success();
    let options = cluster
        .docker_args(0, &["network", "inspect", "vault", "-f", "{{.Options}}"])
        .expect_success();
    assert!(options.contains("encrypted:"), "{options}");
    cluster
        .docker(
            0,
            &format!("service create --name keeper --replicas 3 --network vault {hello}"),
        )
        .expect_success();
    let ask =
        "for i in $(seq 400); do curl -s -S -m 2 http://keeper:8080/; echo; sleep 0.2; done 2>&1";
    let create = [
        "service",
        "create",
        "-d",
        "--name",
        "asker",
        "--network",
        "vault",
        "host:///bin/sh",
        "-c",
        ask,
    ];
    cluster.docker_args(0, &create).expect_success();
    wait_until("each keeper answers", TIMEOUT, || {
        let output = cluster.docker(0, "service logs --raw asker").stdout;
        (1..=3).all(|task| output.contains(&format!("hello from keeper.{task}")))
    });
    let denied = cluster
        .docker(
            0,
            "network create -d overlay --opt encrypted --opt plane=kernel both",
        )
        .expect_error();
    assert!(denied.contains("--opt plane=kernel"), "{denied}");
}

/// Returns the line after each occurrence of `marker`.
fn lines_after<'a>(log: &'a str, marker: &str) -> Vec<&'a str> {
    log.split(marker)
        .skip(1)
        .filter_map(|rest| rest.trim_start().lines().next())
        .collect()
}

#[test(slow, programs("docker", "nsenter", "bash", "curl", "nft"))]
fn errors_have_dockers_wording() {
    let cluster = Cluster::start(User::current(), 2);
    let docker = |node: usize, line: &str| cluster.docker(node, line);
    let not_a_manager = "This node is not a swarm manager. Use \"docker swarm init\" or \"docker swarm join\" to connect this node to swarm and try again.";
    assert_eq!(docker(0, "node ls").expect_error(), not_a_manager);
    assert_eq!(
        docker(0, "network create -d overlay early").expect_error(),
        not_a_manager
    );
    assert_eq!(
        docker(0, "swarm leave").expect_error(),
        "This node is not part of a swarm"
    );
    assert_eq!(
        docker(0, "swarm init --advertise-addr nope0").expect_error(),
        "advertise address must be a non-zero IP address or network interface (with optional port number)"
    );
    docker(0, "swarm init --advertise-addr eth1").expect_success();
    assert_eq!(
        docker(0, "swarm init --advertise-addr eth1").expect_error(),
        "This node is already part of a swarm. Use \"docker swarm leave\" to leave this swarm and join another one."
    );
    invalid_joins_are_refused(&cluster);
    let token = docker(0, "swarm join-token -q worker").expect_success();
    docker(
        1,
        &format!("swarm join --token {} 192.168.99.100:2377", token.trim()),
    )
    .expect_success();
    assert_eq!(
        docker(1, "node ls").expect_error(),
        "This node is not a swarm manager. Worker nodes can't be used to view or modify cluster state. Please run this command on a manager node or promote the current node to a manager."
    );
    invalid_networks_and_services_are_refused(&cluster);
    let id = docker(0, "node inspect self --format {{.ID}}").expect_success();
    assert_eq!(
        docker(0, "node demote self").expect_error(),
        "rpc error: code = FailedPrecondition desc = attempting to demote the last manager of the swarm"
    );
    assert!(
        docker(0, &format!("node rm {}", id.trim()))
            .expect_error()
            .contains("FailedPrecondition")
    );
    assert_eq!(
        docker(0, "swarm leave").expect_error(),
        "You are attempting to leave the swarm on a node that is participating as a manager. Removing the last manager erases all current state of the swarm. Use `--force` to ignore this message."
    );
    random_bytes_are_counted_and_ignored(&cluster);
    docker(1, "swarm leave").expect_success();
    docker(0, "swarm leave --force").expect_success();
    let links = cluster.run_in_network(cluster.nodes[0].pid, &["ip", "-o", "link"]);
    if links.succeeded {
        assert!(!links.stdout.contains("swarm-"), "{}", links.stdout);
    }
}

fn invalid_joins_are_refused(cluster: &Cluster) {
    let join = |token: &str, addr: &str| {
        cluster
            .docker(1, &format!("swarm join --token {token} {addr}"))
            .expect_error()
    };
    let token = cluster
        .docker(0, "swarm join-token -q worker")
        .expect_success()
        .trim()
        .to_owned();
    assert_eq!(
        join("SWMTKN-1-abc", "192.168.99.100:2377"),
        "invalid join token"
    );
    let (head, _) = token.rsplit_once('-').unwrap();
    assert_eq!(
        join(&format!("{head}-{}", "0".repeat(25)), "192.168.99.100:2377"),
        "rpc error: code = InvalidArgument desc = A valid join token is necessary to join this cluster"
    );
    let foreign =
        "SWMTKN-1-53jepeqm8u868bc2lqob0po1kup1j8993edtqs4ythxtq7pmrh-9cg0o2atvfu8d5ykhhffv06t6";
    let output = join(foreign, "192.168.99.100:2377");
    assert!(
        output.starts_with("remote CA does not match fingerprint. Expected: ")
            && output.contains("get a new join token"),
        "{output}"
    );
    assert_eq!(
        join(&token, "192.168.99.101:2377"),
        "rpc error: code = Unavailable desc = connection error: desc = \"transport: Error while dialing dial tcp 192.168.99.101:2377: connect: connection refused\""
    );
}

fn invalid_networks_and_services_are_refused(cluster: &Cluster) {
    let docker = |line: &str| cluster.docker(0, line);
    docker("network create -d overlay helloNet").expect_success();
    assert_eq!(
        docker("network create -d overlay helloNet").expect_error(),
        "network with name helloNet already exists"
    );
    let overlap = docker("network create -d overlay --subnet 10.0.1.0/25 other").expect_error();
    assert!(
        overlap.contains("Pool overlaps with other one on this address space"),
        "{overlap}"
    );
    assert!(
        overlap.contains("helloNet"),
        "the error names the owner: {overlap}"
    );
    let hello = "huyinghuan/helloworld:latest";
    let id = docker(&format!(
        "service create -d -q --name web --network helloNet -p 8080:8080 {hello}"
    ))
    .expect_success();
    let id = id.trim();
    assert_eq!(
        docker(&format!("service create -d --name two -p 8080:80 {hello}")).expect_error(),
        format!(
            "rpc error: code = InvalidArgument desc = port '8080' is already in use by service 'web' ({id}) as an ingress port"
        )
    );
    assert_eq!(
        docker(&format!("service create -d --name web {hello}")).expect_error(),
        "rpc error: code = AlreadyExists desc = name conflicts with an existing object: service web already exists"
    );
    let network = docker("network inspect helloNet --format {{.Id}}").expect_success();
    assert!(
        docker("network rm helloNet")
            .expect_error()
            .contains(&format!(
                "rpc error: code = FailedPrecondition desc = network {} is in use by ",
                network.trim()
            ))
    );
    assert!(
        docker("network rm nope")
            .expect_error()
            .contains("network nope not found")
    );
    let created = docker("service create -d --name lost nosuch/image:latest");
    assert!(
        created.succeeded && created.stderr.contains("no node has a container engine"),
        "{created:?}"
    );
    wait_until("the image is unknown", TIMEOUT, || {
        docker("service ps --no-trunc --format {{.Error}} lost")
            .expect_success()
            .contains("No such image: nosuch/image:latest")
    });
}

/// Sends random bytes to every port that is open to the network.
fn random_bytes_are_counted_and_ignored(cluster: &Cluster) {
    let script = r#"
        for i in 1 2 3 4 5 6 7 8; do
          head -c 3000 /dev/urandom > /dev/tcp/192.168.99.100/2377
          head -c 3000 /dev/urandom > /dev/tcp/192.168.99.100/7946
          for size in 1 8 50 900 1400; do
            head -c $size /dev/urandom > /dev/udp/192.168.99.100/7946
            head -c $size /dev/urandom > /dev/udp/192.168.99.100/4789
          done
          printf '\x08\0\0\0\0\x10\0\0 in the ingress network' > /dev/udp/192.168.99.100/4789
        done 2>/dev/null; true"#;
    cluster
        .run_in_network(cluster.client_pid, &["bash", "-c", script])
        .expect_success();
    let nodes = cluster.docker(0, "node ls").expect_success();
    assert_eq!(nodes.matches(" Ready ").count(), 2, "{nodes}");
    cluster
        .docker(0, "network create -d overlay after-garbage")
        .expect_success();

    let counter = |labels: &str| -> u64 {
        let metrics = get_text(cluster, 0, "/metrics");
        let (_, rest) = metrics.split_once(&format!("_total{{{labels}}} ")).unwrap();
        rest.lines().next().unwrap().parse().unwrap()
    };
    wait_until("the connections are counted", TIMEOUT, || {
        counter("outcome=\"bad_handshake\"") >= 8
    });
    wait_until("the datagrams are counted", TIMEOUT, || {
        counter("reason=\"undecryptable\"") + counter("reason=\"malformed\"") >= 20
    });

    let chain = [
        "nft",
        "list",
        "chain",
        "inet",
        "swarm-boundary",
        "arrival-neighbour",
    ];
    let listed = cluster
        .run_in_network(cluster.nodes[0].pid, &chain)
        .expect_success();
    assert!(
        listed
            .lines()
            .any(|rule| rule.contains("@vnis counter") && !rule.contains("packets 0 ")),
        "{listed}"
    );
}
