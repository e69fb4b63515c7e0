//! Rules of other programs on the hosts.

use std::{net::TcpListener, process::Command, time::Duration};

use overlay_linux::{
    link::{Change, LinkName},
    nft::{BaseChain, Chain, Field, Hook, Nft, Policy, Rule, Ruleset, TableKey, Verdict},
};
use swarm_node::unstable::InitRequest;
use swarm_state::object::TaskState;
use test_harness::wait_until;

use crate::{
    client::{get, get_within, wait_for_answer},
    cluster::{CLIENT, Cluster, TIMEOUT},
    hosts::{change, connects},
    specs::published_service,
};

/// Hosts that forward nothing by default, a rule for one node, a firewall that starts again, and an
/// address that moves to a node.
#[test(slow, namespaces, programs("nft"))]
fn hosts_with_firewalls_serve_published_ports() {
    let cluster = Cluster::with_workers(1);
    let forward = BaseChain {
        policy: Policy::Drop,
        ..BaseChain::filter(Hook::Forward, 0)
    };
    let mut rules = Ruleset::default();
    rules
        .table(TableKey::ip("filter"))
        .chain("FORWARD", Chain::base(forward));
    let set_rules = |node: usize, rules: &Ruleset| {
        let nft = Nft::open_in(&cluster.nodes[node].netns).unwrap();
        nft.with_owner("host").reconcile(rules).unwrap();
    };
    set_rules(0, &rules);
    set_rules(1, &rules);
    let service = cluster.create_service(published_service(2));
    cluster.wait_for_tasks(0, service, 2);
    let [first, second] = [0, 1].map(|node| (cluster.nodes[node].addr, 8080).into());
    wait_for_answer(&cluster.client, first);
    wait_for_answer(&cluster.client, second);
    let _server = cluster
        .client
        .run(|| TcpListener::bind("0.0.0.0:8888"))
        .unwrap()
        .unwrap();
    assert!(
        connects(
            &cluster.task_namespace(0, service),
            CLIENT.parse().unwrap(),
            8888
        ),
        "tasks get out"
    );

    let closed = Rule::new()
        .when(Field::TcpDestination, 8080_u16)
        .verdict(Verdict::Drop);
    let closed = Chain::base(BaseChain::filter(Hook::Prerouting, -300)).rule(closed);
    rules
        .table(TableKey::inet("closed"))
        .chain("closed", closed);
    set_rules(0, &rules);
    for _ in 0..10 {
        assert!(get_within(&cluster.client, first, Duration::from_millis(100)).is_err());
        get(&cluster.client, second).unwrap(); // also from the task of the first node
    }

    for node in 0..2 {
        cluster.output(node, "nft flush ruleset");
    }
    for to in [first, second] {
        wait_for_answer(&cluster.client, to);
        assert_eq!(get(&cluster.client, to).unwrap()["client"], CLIENT);
    }

    let (dev, address) = (
        LinkName::new("eth1").unwrap(),
        "192.168.99.200/24".parse().unwrap(),
    );
    change(&cluster.nodes[0].netns, Change::AddAddress { dev, address });
    wait_for_answer(&cluster.client, (address.addr(), 8080).into());
}

/// As netfilter-persistent, and with the rule that limits segments on hosts with PPPoE.
#[test(slow, namespaces, programs("iptables-nft"))]
fn a_firewall_of_iptables_is_saved_restored_and_left_as_it_was() {
    let cluster = Cluster::with_workers(0);
    let shell = |script: &str| {
        let output = cluster.nodes[0]
            .netns
            .run(|| Command::new("sh").args(["-ec", script]).output());
        let output = output.unwrap().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    shell("iptables-nft -P FORWARD DROP; iptables-nft -t mangle -A FORWARD -p tcp");
    let our_rules = |table| {
        shell(&format!("iptables-nft -t {table} -S"))
            .matches("overlay networks")
            .count()
    };
    cluster.create_service(published_service(1));
    let to = (cluster.nodes[0].addr, 8080).into();
    wait_for_answer(&cluster.client, to);
    assert_eq!((our_rules("filter"), our_rules("mangle")), (6, 0));

    shell("iptables-nft-save -t filter | iptables-nft-restore");
    wait_for_answer(&cluster.client, to);
    cluster.leave(0);
    assert_eq!(shell("iptables-nft -S FORWARD"), "-P FORWARD DROP\n");
}

#[test(namespaces, programs("iptables-nft"))]
fn a_host_whose_rule_names_only_dockers_bridge_stays_out_until_the_rule_is_repeated() {
    let cluster = Cluster::new(2);
    cluster.init();
    cluster.output(1, "iptables-nft -A FORWARD -i docker_gwbridge -j DROP");

    let request = InitRequest {
        advertise_addr: "eth1".into(),
        ..InitRequest::default()
    };
    let of_init = cluster.run(1, cluster.nodes[1].handle.init_with(request));
    let of_join = cluster.try_join(1, false).unwrap_err();
    assert_eq!(of_init.unwrap_err().message, of_join);

    let rule = "iptables-nft -I FORWARD -i swarm-gateway -j DROP";
    assert!(of_join.contains(rule), "{of_join}");
    cluster.output(1, rule);
    cluster.join(1, false);
}

/// Another program owns a table with the name of one of the node's.
#[test(slow, namespaces)]
fn failures_of_the_data_plane_are_shown_for_nodes_and_tasks() {
    let cluster = Cluster::new(1);
    let mut rules = Ruleset::default();
    rules.table(TableKey::ip("swarm-gateway"));
    let mut other = Nft::open_in(&cluster.nodes[0].netns)
        .unwrap()
        .with_owner("other");
    other.reconcile(&rules).unwrap();
    cluster.init();
    let service = cluster.create_service(published_service(1));
    let messages = || {
        cluster.read(0, |state| {
            let task = state
                .tasks_of(service)
                .find(|task| task.status.state == TaskState::Running)?;
            Some([
                task.status.err.clone(),
                state.node(task.node_id?)?.status.message.clone(),
            ])
        })
    };
    wait_until("the task and its node name the table", TIMEOUT, || {
        messages()
            .is_some_and(|messages| messages.iter().all(|text| text.contains("swarm-gateway")))
    });
    other.reconcile(&Ruleset::default()).unwrap();
    wait_until("the messages disappear", TIMEOUT, || {
        messages()
            .is_some_and(|messages| messages.iter().all(|text| !text.contains("swarm-gateway")))
    });
    wait_for_answer(&cluster.client, (cluster.nodes[0].addr, 8080).into());
}
