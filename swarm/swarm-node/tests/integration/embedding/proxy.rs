//! The events that feed a reverse proxy.

use std::{collections::BTreeSet, process::Command};

use overlay_lab::Lab;
use swarm_node::{Cause, ClusterOptions, Event, Events, NetworkOptions, Node, Role};
use test_harness::scaled;
use tokio::time::timeout;

use super::{Machine, TIMEOUT};

#[test(slow, namespaces)]
fn a_proxy_follows_the_load_balancer_with_and_without_a_leader() {
    let mut lab = Lab::new().unwrap();
    let [first, second, third] = [1, 2, 3].map(|number| Machine::new(&mut lab, number));
    let manager = first.manager();
    let worker = second.join(&manager, Role::Worker);
    let edge = third.join(&manager, Role::Worker);
    let [old, new] = ["old", "new"].map(|name| second.sandbox(name));
    let deploy = |sandbox: &super::Sandbox| {
        let attached = second.run(worker.attach(sandbox.options.clone().member_of("web")));
        let attachment = attached.unwrap();
        second.run(attachment.set_ready(true)).unwrap();
        attachment
    };

    third.run(edge.expose("app")).unwrap();
    let mut proxy = Proxy::new(&third, &edge);
    let former = deploy(&old);
    proxy.wait_for(|event| matches!(event, Event::MemberReady(_)));
    assert!(proxy.has(&["old"]));

    let _current = deploy(&new);
    proxy.wait_for(|event| matches!(event, Event::MemberReady(_)));
    assert!(proxy.has(&["new", "old"]));
    second.run(former.detach()).unwrap();
    proxy.wait_for(|event| matches!(event, Event::WorkloadRemoved(_)));

    // The manager is not in the network, so it has all of this from the catalog.
    let services = first.run(manager.services()).unwrap();
    assert_eq!(services[0].members.len(), 1);
    let mut outsider = Proxy::new(&first, &manager);
    outsider.wait_for(|event| matches!(event, Event::ServiceAdded(web) if web.members.len() == 1));
    outsider.wait_for_backends(&["new"]);

    // A silent host is only avoided if the service has a member elsewhere.
    let other = third.sandbox("other");
    let attached = third.run(edge.attach(other.options.clone().member_of("web")));
    let elsewhere = attached.unwrap();
    third.run(elsewhere.set_ready(true)).unwrap();
    proxy.wait_for_backends(&["new", "other"]);

    first.run(manager.shutdown());
    proxy.wait_for(|event| *event == Event::LeaderLost);
    proxy.wait_for(
        |event| matches!(event, Event::FindingRaised(finding) if finding.cause == Cause::NoLeader),
    );
    deploy(&old);
    proxy.wait_for_backends(&["new", "old", "other"]);

    third.run(edge.shutdown());
    let edge = third.start();
    let mut proxy = Proxy::new(&third, &edge);
    proxy.wait_for(|event| *event == Event::InitialStateComplete);
    assert!(proxy.has(&["new", "old", "other"]));

    lab.disconnect("host2").unwrap();
    proxy.wait_for_backends(&["other"]);
}

#[test(namespaces, programs("ss"))]
fn a_subscriber_is_sent_only_what_has_changed() {
    let mut lab = Lab::new().unwrap();
    let [first, second] = [1, 2].map(|number| Machine::new(&mut lab, number));
    let [manager, worker] = [&first, &second].map(|machine| {
        let builder = Node::test_builder(machine.data_dir()).advertise(machine.host.addr());
        machine.run(builder.start()).unwrap()
    });
    first.run(manager.init(ClusterOptions::default())).unwrap();
    let ticket = first.run(manager.cluster().ticket(Role::Worker)).unwrap();
    second.run(worker.join(&ticket)).unwrap();
    let create = |number: u8| {
        let options = NetworkOptions::new(format!("n{number:062}"));
        first.run(manager.ensure_network(options)).unwrap()
    };
    for number in 0..60 {
        create(number);
    }

    let unsubscribed = received_from_leader(&second);
    let mut proxy = Proxy::new(&second, &worker);
    proxy.wait_for(|event| *event == Event::InitialStateComplete);
    let subscribed = received_from_leader(&second);

    for number in 60..64 {
        first.run(manager.store().put("status", "alive")).unwrap();
        let added = Event::NetworkAdded(create(number));
        proxy.wait_for(|event| *event == added);
    }
    let catalog = subscribed - unsubscribed;
    let changes = received_from_leader(&second) - subscribed;
    assert!(changes < catalog, "{changes} and {catalog} bytes");
}

struct Proxy<'a> {
    machine: &'a Machine,
    events: Events,
    backends: BTreeSet<String>,
}

impl<'a> Proxy<'a> {
    fn new(machine: &'a Machine, node: &Node) -> Self {
        Self {
            machine,
            events: node.events(),
            backends: BTreeSet::new(),
        }
    }

    fn has(&self, names: &[&str]) -> bool {
        self.backends.iter().eq(names)
    }

    #[track_caller]
    fn wait_for_backends(&mut self, names: &[&str]) {
        while !self.has(names) {
            self.next();
        }
    }

    #[track_caller]
    fn wait_for(&mut self, is_expected: impl Fn(&Event) -> bool) {
        while !is_expected(&self.next()) {}
    }

    #[track_caller]
    fn next(&mut self) -> Event {
        let next = async { timeout(scaled(TIMEOUT), self.events.next()).await };
        let event = self.machine.run(next).unwrap().unwrap();

        if let Event::WorkloadAdded(workload) | Event::WorkloadChanged(workload) = &event
            && workload.is_ready
        {
            assert_eq!(workload.service.as_deref(), Some("web"));
            self.backends.insert(workload.name.clone());
        } else if let Event::WorkloadChanged(workload) | Event::WorkloadRemoved(workload) = &event {
            self.backends.remove(&workload.name);
        }
        event
    }
}

fn received_from_leader(machine: &Machine) -> u64 {
    let list = || Command::new("ss").args(["-Htin", "dport = 12377"]).output();
    let sockets = machine.host.run(list).unwrap().unwrap();
    String::from_utf8_lossy(&sockets.stdout)
        .split_whitespace()
        .filter_map(|word| word.strip_prefix("bytes_received:")?.parse::<u64>().ok())
        .sum()
}
