//! `trace` names the step at which a connection fails, and its command repairs that. `enter` runs
//! programs in a task's network.

use std::thread;

use serde_json::Value;
use test_harness::wait_until;

use super::{TIMEOUT, expect_finding, healthy_swarm, run_remedy, shell};
use crate::common::{Cluster, User, UserSession, kill_process};
use crate::handbook;

const PYTHON: &str = "host:///usr/bin/python3";

#[test(slow, programs("docker", "nsenter", "curl", "/usr/bin/python3"))]
fn the_printed_command_repairs_each_mistake_in_a_service() {
    let cluster = healthy_swarm(User::current(), 1, 1);
    for line in [
        "network create -d overlay --opt encrypted back",
        "network create -d overlay --internal closed",
        "network create -d overlay --attachable loose",
        "service create -d --name bare --network host -e PORT=8555 hello",
        "service create -d --name lonely --network back hello",
        "service create -d --name locked --network closed hello",
        "service create -d --name shop_api --network front -p 9000:8080 hello",
        "service create -d --name idle --network front --replicas 0 hello",
        "service create -d --name misdirected -p 9001:80 hello",
        "service create -d --name unplaced --network front --constraint node.labels.a==b hello",
        &format!(
            "service create -d --name shy --network front {PYTHON} -m http.server 80 -b 127.0.0.1"
        ),
    ] {
        cluster.docker(0, line).expect_success();
    }

    let attach = "swarm-bin attachment add far --netns /proc/$$/ns/net --network loose";
    run(
        &cluster,
        1,
        &format!("unshare -n sh -c '{attach}; exec sleep 600' &"),
    );

    let server = ["/usr/bin/python3", "-m", "http.server", "7000"];
    let outside = cluster.session().start_on_node(cluster.client_pid, &server);

    wait_for_tasks(&cluster, "bare lonely locked shop_api shy");
    for (source, destination) in [
        ("web", "shop_api:8080"),
        ("web", "192.168.99.10:7000"),
        ("shy", "127.0.0.1:80"),
        ("misdirected", "127.0.0.1:8080"),
        ("bare", "127.0.0.1:8555"),
    ] {
        wait_for_client(&cluster, source, destination);
    }
    wait_for_command(&cluster, "web", "getent hosts shy");
    wait_for_command(&cluster, "far", "getent hosts far");
    expect_corrected_traces(&cluster);

    let repaired = [
        ("lonely web:8080", "dns", "network front"),
        ("far shop_api:8080", "dns", "far is in network loose"),
        ("web idle:8080", "backend", "scaled to 0"),
        ("web shy:80", "socket", "only on loopback"),
        ("192.168.99.10 node01:9001", "socket", "but on 8080/tcp"),
        ("locked 192.168.99.10:7000", "firewall", "(internal)"),
    ];
    thread::scope(|scope| {
        let cluster = &cluster;
        for (arguments, kind, text) in repaired {
            scope.spawn(move || {
                run(
                    cluster,
                    0,
                    &expect_failure(cluster, 0, arguments, kind, text),
                );
                match arguments.split_once(' ').unwrap() {
                    ("192.168.99.10", _) => wait_for_client(cluster, "bare", "192.168.99.101:9001"),
                    (source, destination) => wait_for_client(cluster, source, destination),
                }
                expect_connection(cluster, 0, arguments);
            });
        }
    });
    outside.kill();

    let refusal = cluster.swarm_bin(1, "trace web web:8080").expect_error();
    assert!(refusal.contains("on a manager"), "{refusal}");
}

#[test(slow, programs("docker", "nsenter", "curl"))]
fn no_trace_appears_in_the_map() {
    let cluster = healthy_swarm(User::current(), 1, 1);
    let audit = "--label allow-from=none --label allow-to=none --label publish-from=none --label policy-mode=audit";
    for line in [
        format!(
            "service create -d --name api --mode global --network front --dns 192.168.99.10 {audit} -p 9000:8080 hello"
        ),
        "service create -d --name closed --network front --label allow-from=none hello".to_owned(),
    ] {
        cluster.docker(0, &line).expect_success();
    }
    wait_for_tasks(&cluster, "api closed");
    let map = || cluster.swarm_bin(0, "map").expect_success();
    let empty = map();

    for (arguments, text) in [
        ("web api:8080", "audit"),
        ("web api:22", "FAILED"),
        ("web tasks.api:8080/udp", "audit"),
        ("api closed:8080", "allow-from=none"),
        ("api node01:8080", "audit"),
        ("api 192.168.99.10:7000", "FAILED"),
        ("api example.org:80", "FAILED"),
        ("master node01:9000", "audit"),
        ("192.168.99.10 node01:8080", "Connected."),
    ] {
        let steps = cluster.swarm_bin(0, &format!("trace {arguments}")).stdout;
        assert!(steps.contains(text), "{arguments}: {steps}");
    }
    assert_eq!(map(), empty);

    wait_for_client(&cluster, "web", "api:8080");
    assert!(map().contains("8080/tcp"));
}

/// The remedy for each of these mistakes is a different trace.
fn expect_corrected_traces(cluster: &Cluster) {
    let corrected = [
        ("web bare:8555", "dns", "is in the network host"),
        ("web api:8080", "dns", "Use the name shop_api"),
        ("web shop_api:9000", "socket", "9000 is the published port"),
        ("web tasks.shop_api:81/udp", "socket", "8080/udp"),
        ("node01 shop_api:8080", "dns", "published port of shop_api"),
    ];

    for (arguments, kind, text) in corrected {
        let command = expect_failure(cluster, 0, arguments, kind, text);
        let arguments = command.strip_prefix("swarm-bin trace ").unwrap();
        expect_connection(cluster, 0, arguments);
    }
    expect_failure(cluster, 0, "web unplaced:80", "backend", "no suitable node");
    expect_failure(
        cluster,
        0,
        "web tasks.unplaced:80",
        "dns",
        "no suitable node",
    );
    expect_failure(cluster, 0, "web 7.shop_api:80", "dns", "has no replica 7");
    expect_failure(cluster, 0, "web localhost:81", "network", "itself");
}

#[test(
    slow,
    programs(
        "busybox",
        "sysctl",
        "docker",
        "nsenter",
        "curl",
        "ip",
        "nft",
        "/usr/bin/python3"
    )
)]
fn a_cause_is_reported_with_its_evidence() {
    let cluster = &healthy_swarm(User::current(), 1, 1);
    let create =
        "docker service create -d --constraint node.hostname==master --network loose --name";
    run(cluster, 0, &format!(
        "docker network create -d overlay --attachable loose
        {create} app --network front hello
        {create} odd --host app:192.0.2.1 -e http_proxy=http://me:secret@p:3128 -e NO_PROXY=app hello
        {create} searching --network front --dns-search front --dns-option ndots:2 hello
        {create} stuck {PYTHON} -c 'import socket, time; s = socket.create_server((\"\", 80), backlog=0); time.sleep(600)'
        unshare -n sh -c 'swarm-bin attachment add shut --netns /proc/$$/ns/net --network loose \
            --allow-from odd --allow-to none; exec sleep 600' &"
    ));
    wait_for_tasks(cluster, "app odd searching stuck");
    wait_for_command(cluster, "app", "getent hosts shut stuck odd");
    wait_until("a connection fills the accept queue", TIMEOUT, || {
        cluster
            .swarm_bin(0, "enter app -- curl -s -m 1 -w %{num_connects} stuck")
            .stdout
            .trim()
            == "1"
    });
    wait_for_backends(cluster, "searching", "web", 2);
    wait_for_command(cluster, "odd", "curl -s -m 2 odd:8080");
    wait_for_backends(cluster, "app", "web", 2);

    expect_failure(cluster, 0, "app stuck:80", "reply", "full_accept_queue");
    expect_failure(
        cluster,
        0,
        "app shut:80",
        "policy",
        "allow-from=odd, app:80/tcp",
    );
    expect_failure(
        cluster,
        0,
        "shut 192.168.99.10:80",
        "policy",
        "allow-to=none",
    );
    expect_failure(
        cluster,
        0,
        "odd app:8080",
        "dns",
        "/etc/hosts answers 192.0.2.1",
    );

    // A stranger's address is used if it comes first, even though the right one is listed too.
    let address = run(cluster, 0, "swarm-bin enter app -- getent hosts app");
    let (address, _) = address.split_once(' ').unwrap();
    run(
        cluster,
        0,
        &format!("{create} mixed --host app:192.0.2.1 --host app:{address} hello"),
    );
    wait_for_tasks(cluster, "mixed");
    expect_failure(
        cluster,
        0,
        "mixed app:8080",
        "dns",
        "/etc/hosts answers 192.0.2.1, ",
    );

    let steps = expect_connection(cluster, 0, "searching web:8080");
    assert!(steps.contains("for web.front"), "{steps}");
    let steps = cluster.swarm_bin(0, "trace odd odd:8080").expect_success();
    assert!(
        steps.contains("WARNING proxy")
            && !steps.contains("secret")
            && !steps.contains("Connected"),
        "{steps}"
    );

    expect_nat_to_be_no_failure(cluster);
    expect_faults_of_hosts_explained(cluster);
}

/// A trace has the source ports and the user of a real client. Only root can run a task as another user.
pub(super) fn expect_filters_on_the_client_noticed(cluster: &Cluster) {
    let create = "service create -d --name app --network front --user 1234:567 \
        --constraint node.hostname==master host:///bin/sleep 600";
    cluster.docker(0, create).expect_success();
    wait_for_tasks(cluster, "app");
    wait_for_backends(cluster, "app", "web", 2);

    let drop_only = |packets: &str| {
        let chain = format!("chain c {{ type filter hook output priority 0; {packets} drop; }}");
        let rules = format!("table ip own; delete table ip own; table ip own {{ {chain}; }}");
        run(cluster, 0, &format!("swarm-bin enter app -- nft '{rules}'"));
    };
    for (packets, kind) in [
        ("tcp sport 32768-60999", "request"),
        ("tcp sport 50000-53000", "request"),
        ("tcp dport 8080 meta skuid 1234", "request"),
        ("tcp dport 8080 meta skgid 567", "request"),
        ("meta skuid 1234", "dns"),
    ] {
        drop_only(packets);
        expect_failure(cluster, 0, "app web:8080", kind, "");
    }

    let narrow = "sysctl net.ipv4.ip_local_port_range='8000 8200'";
    run(cluster, 0, &format!("swarm-bin enter app -- {narrow}"));
    for packets in ["tcp sport != 8000-8200", "tcp dport 8080 meta skuid 0"] {
        drop_only(packets);
        expect_connection(cluster, 0, "app web:8080");
    }
}

/// The captures lose track of a connection whose port changes, although it works.
fn expect_nat_to_be_no_failure(cluster: &Cluster) {
    let chain = "chain c { type nat hook postrouting priority 90; oifname eth1 tcp dport 8080 masquerade fully-random; }";
    run(cluster, 0, &format!("nft 'table ip own {{ {chain}; }}'"));
    wait_for_client(cluster, "app", "192.168.99.101:8080");

    let steps = cluster
        .swarm_bin(0, "trace app node01:8080")
        .expect_success();
    assert!(
        steps.contains("rewrites source ports") && !steps.contains("Connected"),
        "{steps}"
    );
    run(cluster, 0, "nft delete table ip own");
}

fn expect_faults_of_hosts_explained(cluster: &Cluster) {
    run(
        cluster,
        1,
        "ip link add vpn up type veth; ip link set vpn arp off; ip route add default dev vpn table 77",
    );
    let client = "192.168.99.10 node01:8080";
    let tunnel = "pref 9 ipproto udp dport 4789";
    let redirect = "table ip own { chain c { type nat hook output priority -190; tcp dport 8080 redirect; }; }";
    for (node, fault, arguments, text) in [
        (
            1,
            &*format!("ip rule add {tunnel} prohibit"),
            "app web:8080",
            "node01 has no route",
        ),
        (
            1,
            &*format!("ip rule del pref 9; ip rule add {tunnel} table 77"),
            "app web:8080",
            "routing table 77",
        ),
        (
            1,
            "ip rule del pref 9; ip rule add pref 9 to 192.168.99.10 table 77; sysctl net.ipv4.conf.all.rp_filter=2",
            client,
            "through vpn",
        ),
        (
            1,
            "sysctl net.ipv4.conf.all.rp_filter=1 net.ipv4.conf.eth1.rp_filter=1",
            client,
            "(rp_filter)",
        ),
        (
            0,
            &*format!("swarm-bin enter app -- nft '{redirect}'"),
            "app web:8080",
            "not seen to come from the backend",
        ),
    ] {
        run(cluster, node, fault);
        expect_alarm(cluster, arguments, text);
    }

    run(cluster, 0, "ip address add 192.168.99.200/24 dev eth1");
    let steps = cluster
        .swarm_bin(0, "trace node01 192.168.99.200:8080")
        .stdout;
    assert!(steps.contains("web publishes its port"), "{steps}");

    // With a permanent neighbour entry, only outside clients can end up at the second owner.
    run(
        cluster,
        0,
        "ip neigh change 192.168.99.101 dev eth1 nud permanent",
    );
    let claim = ["ip", "address", "add", "192.168.99.101/32", "dev", "lo"];
    cluster
        .run_in_network(cluster.client_pid, &claim)
        .expect_success();
    expect_alarm(
        cluster,
        "192.168.99.11 node01:8080",
        "answers ARP for 192.168.99.101",
    );
}

#[test(
    slow,
    programs(
        "docker",
        "nsenter",
        "curl",
        "nft",
        "iptables",
        "iptables-legacy",
        "ip",
        "busybox"
    )
)]
fn one_unreachable_backend_fails_the_trace_until_the_printed_command_has_run() {
    let cluster = healthy_swarm(User::current(), 3, 0);
    for line in [
        "network create -d overlay --ipv6 --opt encrypted back",
        "service create -d --name db --network back --mode global hello",
        "service create -d --name app --network back --constraint node.hostname==master hello",
    ] {
        cluster.docker(0, line).expect_success();
    }

    // One follower traces, and the faults are at the other one.
    wait_for_tasks(&cluster, "app db");
    wait_for_backends(&cluster, "app", "db", 3);
    let steps = expect_connection(&cluster, 1, "app db:8080");
    assert!(steps.contains("3 of 3 backends"), "{steps}");
    let answer = run(&cluster, 0, "swarm-bin enter app -- getent ahostsv6 db");
    let ipv6 = format!("app [{}]:8080", answer.split(' ').next().unwrap());
    let steps = expect_connection(&cluster, 1, &ipv6);
    assert!(
        steps.contains("with small and full-size packets"),
        "{steps}"
    );

    let in_task = |rules: &str| run(&cluster, 2, &format!("swarm-bin enter db -- nft '{rules}'"));
    in_task(
        "table inet own { chain in { type filter hook input priority 0; tcp dport 8080 drop; }; }",
    );
    let command = expect_failure(&cluster, 1, "app db:8080", "request", "table inet own");
    run(&cluster, 2, &command);
    expect_connection(&cluster, 1, "app db:8080");

    in_task("insert rule inet own in meta length > 1000 drop");
    expect_failure(
        &cluster,
        1,
        "app db:8080",
        "request",
        "The full-size ones were seen arriving at db.",
    );
    in_task("flush chain inet own in; add rule inet own in meta nfproto ipv6 tcp dport 8080 drop");
    expect_alarm(&cluster, "app db:8080", "WARNING request  over IPv6");
    in_task("delete table inet own");

    expect_host_rules_named(&cluster);

    // A node without power is not taken for a firewall. As a manager, it needs a demotion, too.
    run(&cluster, 2, "ip link set eth1 down");
    expect_failure(
        &cluster,
        1,
        "192.168.99.10 node02:8080",
        "port",
        "does not answer the managers",
    );
    run_remedy(
        &cluster,
        0,
        &expect_finding(&cluster, None, &["node node02 is down"]).remedy,
    );
    cluster.docker(0, "node inspect node02").expect_error();
    kill_process(cluster.nodes[2].daemon_pid);
}

/// Each rule is named with its tool, and the printed command repairs it on its node.
fn expect_host_rules_named(cluster: &Cluster) {
    let early = "add table inet own; add chain inet own early { type filter hook prerouting priority raw; }";
    run(cluster, 2, &format!("nft '{early}'"));

    let faults = [
        (
            "nft add rule inet own early ip saddr 192.168.99.100 udp dport 4789 drop",
            "app db:8080",
            "request",
            "node02 drops packets from 192.168.99.100 to 192.168.99.102:4789/udp",
        ),
        (
            "iptables-legacy -A OUTPUT -d 192.168.99.100 -p udp --dport 4789 -j DROP",
            "192.168.99.10 master:8080",
            "reply",
            "node02 drops packets from 192.168.99.102 to 192.168.99.100:4789/udp",
        ),
        (
            "nft add rule inet own early ip saddr 192.168.99.10 tcp dport 8080 drop",
            "192.168.99.10 node02:8080",
            "client",
            "node02 drops packets from 192.168.99.10 to",
        ),
        (
            "nft insert rule inet own early ip daddr 192.168.99.102 tcp dport 8080 drop",
            "192.168.99.10 node02:8080",
            "client",
            "rule 1 of the chain early (nft, table inet own)",
        ),
        (
            "iptables -A INPUT -s 192.168.99.10 -p tcp --dport 8080 -j DROP",
            "192.168.99.10 node02:8080",
            "client",
            "rule 1 of the chain INPUT",
        ),
        (
            // That a service has the same target port must not hide the rule.
            "docker service create -d --name similar --replicas 0 -p 7001:7000 hello
            busybox httpd -p 7000; iptables -A INPUT -p tcp --dport 7000 -j REJECT",
            "app node02:7000",
            "request",
            "node02 drops packets from 192.168.99.100 to 192.168.99.102:7000/tcp",
        ),
        (
            "swarm-bin service create --name near --constraint node.hostname==node02 hello",
            "near 172.18.0.1:7000",
            "request",
            "node02 drops packets from its tasks",
        ),
    ];
    for (fault, arguments, kind, text) in faults {
        run(cluster, 2, fault);
        run(
            cluster,
            2,
            &expect_failure(cluster, 1, arguments, kind, text),
        );
        expect_connection(cluster, 1, arguments);
    }

    run(cluster, 2, "swarm-bin enter near -- ip route del default");
    let command = expect_failure(
        cluster,
        1,
        "near 192.0.2.1:80",
        "request",
        "has no route to 192.0.2.1",
    );
    run(cluster, 2, &command);

    // The node's own check needs two rounds, but the first trace already has the cause.
    run(cluster, 2, "iptables-legacy -P FORWARD DROP");
    let steps = cluster
        .swarm_bin(1, "trace 192.168.99.10 node02:8080")
        .stdout;
    assert!(
        steps.contains("policy DROP of the chain FORWARD"),
        "{steps}"
    );
}

#[test(slow, programs("docker", "curl", "getent"))]
fn the_handbook_page_works_as_printed_for_the_user_of_a_demo() {
    let session = UserSession::start(User::Ordinary);
    let description = session.swarm_bin("demo --keep --engine none --json --timeout 180");
    let cluster = Cluster::from_description(session, &description.expect_success());

    handbook::run_page(&cluster, "unreachable.md");

    let files = || handbook::execute(&cluster, "", "cat /etc/resolv.conf /etc/hosts").stdout;
    let before = files();
    let script =
        "echo 'cat /etc/resolv.conf; exit 7' | SHELL=/bin/sh swarm-bin enter web.1; echo $?
        swarm-bin enter web -- sh -c 'kill $$'; echo $?
        swarm-bin enter web -- /no/such/program; echo $?";
    let output = handbook::execute(&cluster, "", script).stdout;
    assert!(output.starts_with("nameserver 127.0.0.11\n"), "{output}");
    assert!(output.ends_with("\n7\n143\n127\n"), "{output}");
    assert_eq!(files(), before);

    let entered = cluster.swarm_bin(0, "enter --json web").expect_success();
    let entered: Value = serde_json::from_str(&entered).unwrap();
    let by_id = format!("enter {} true", &entered["id"].as_str().unwrap()[..12]);
    cluster.swarm_bin(0, &by_id).expect_success();

    // A worker knows other nodes only by their addresses.
    let elsewhere = cluster.swarm_bin(1, "enter web.1 true").expect_error();
    assert!(elsewhere.contains("on 192.168.99.100"), "{elsewhere}");
}

/// Asserts that one trace ends with a failed step of this kind that contains the text. Returns the
/// command of its remedy, or `false` if it has none.
#[track_caller]
pub(super) fn expect_failure(
    cluster: &Cluster,
    node: usize,
    arguments: &str,
    kind: &str,
    text: &str,
) -> String {
    let output = cluster.swarm_bin(node, &format!("trace --json {arguments}"));
    let trace: Value =
        serde_json::from_str(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));

    let step = trace["steps"].as_array().unwrap().last().unwrap();
    assert!(
        step["outcome"] == "failed" && step["kind"] == kind && step.to_string().contains(text),
        "expected {kind}: {text}\n{trace:#}"
    );
    assert!(!output.succeeded && trace["connected"] == false);

    let command = step["remedy"].as_str().unwrap().lines().nth(1);
    command.unwrap_or("false").to_owned()
}

/// Asserts that one trace fails or warns with this text.
#[track_caller]
fn expect_alarm(cluster: &Cluster, arguments: &str, text: &str) {
    let steps = cluster.swarm_bin(0, &format!("trace {arguments}")).stdout;
    assert!(
        steps.contains(text) && !steps.contains("Connected"),
        "expected {text}\n{steps}"
    );
}

/// Asserts that one trace connects without warnings. Returns its output.
#[track_caller]
fn expect_connection(cluster: &Cluster, node: usize, arguments: &str) -> String {
    let output = cluster.swarm_bin(node, &format!("trace {arguments}"));
    assert!(
        output.stdout.contains("\nConnected."),
        "{}{}",
        output.stdout,
        output.stderr
    );
    output.expect_success()
}

/// Waits until all tasks of these services are running.
pub(super) fn wait_for_tasks(cluster: &Cluster, services: &str) {
    let list = format!("service ps {services} -f desired-state=running");
    wait_until(&format!("{services} run"), TIMEOUT, || {
        let states = cluster
            .docker(0, &format!("{list} --format {{{{.CurrentState}}}}"))
            .stdout;
        states.lines().count() >= services.split(' ').count()
            && states.lines().all(|line| line.starts_with("Running"))
    });
}

/// Waits until a real client on the first node has been served by this many tasks.
fn wait_for_backends(cluster: &Cluster, source: &str, service: &str, count: usize) {
    let requests = format!(
        "swarm-bin enter {source} -- curl -4 -s -m 2 -H Connection:close 'http://{service}:8080/?[1-30]' \
         | grep -o '{service}\\.[a-z0-9]*' | sort -u"
    );
    wait_until("all backends serve", TIMEOUT, || {
        run(cluster, 0, &requests).lines().count() == count
    });
}

pub(super) fn wait_for_client(cluster: &Cluster, source: &str, destination: &str) {
    wait_for_command(
        cluster,
        source,
        &format!("curl -s -m 2 http://{destination}"),
    );
}

/// Waits until a command succeeds in a workload, on every node that runs it.
fn wait_for_command(cluster: &Cluster, source: &str, command: &str) {
    let succeeds = |node, command| {
        cluster
            .swarm_bin(node, &format!("enter {source} -- {command}"))
            .succeeded
    };

    wait_until(&format!("{source} can run {command}"), TIMEOUT, || {
        let mut nodes = (0..cluster.nodes.len())
            .filter(|node| succeeds(*node, "true"))
            .peekable();
        nodes.peek().is_some() && nodes.all(|node| succeeds(node, command))
    });
}

/// Runs a command on a node, as its operator does.
#[track_caller]
pub(super) fn run(cluster: &Cluster, node: usize, command: &str) -> String {
    let directory = cluster.session().program.parent().unwrap().display();
    shell(
        cluster,
        node,
        &format!("PATH='{directory}':$PATH; {command}"),
    )
}
