//! Passes in the real kernel, for the example host of [`check`](crate::driver::check).

mod incremental;

use std::{
    fs,
    io::{BufRead, BufReader},
    process::{Command, Stdio},
    sync::Arc,
    time::Duration,
};

use overlay_core::seal::Session;
use overlay_linux::link::{Change, NeighbourKey, Netlink, Op, Route};
use test_harness::wait_until;

use super::*;
use crate::kernel::{host::routes::RouteCache, underlay::KernelFeatures};
use crate::{
    Endpoint, Host, Interface, Phase, State, Workload,
    driver::check::{create_netns, create_uplink, example_interfaces, example_state, host_addr},
    model::{link_names::gateway_link_name, underlay::Underlay},
    state::TopologyBuilder,
};

/// That a pass reads nothing shows in a deleted route, which it does not restore. A complete pass
/// then finds only this route to repair.
#[test(namespaces)]
fn changes_are_applied_completely_without_reading_the_kernel() {
    let mut host = TestHost::new();
    let link = gateway_link_name(&host.desired().topology.workloads["web-1"].netns);
    let route = Route::on_link("172.18.0.3/32".parse().unwrap(), link);
    let damage = [Op::new(Change::DeleteRoute { route })];

    for step in 0..40 {
        change(&mut host.state, step);
        assert!(Netlink::open().unwrap().apply(&damage).is_ok());

        assert!(host.sync().changes > 0, "step {step}");
        assert_eq!(host.compare().changes, 1, "step {step}");
    }
}

#[test(namespaces)]
fn a_draining_endpoint_changes_only_elements_and_leaves_nothing_to_do() {
    let mut host = TestHost::new();

    for phase in [Phase::Draining, Phase::Ready, Phase::Gone] {
        for interface in example_interfaces(2) {
            let mut endpoint = Endpoint::new("2", interface).member_of("web");
            endpoint.phase = phase;
            host.state.set_endpoint("web-2", endpoint).unwrap();
        }

        let comparisons = host.reconciler.rules.comparisons;
        assert!(host.sync().changes > 0, "{phase:?}");
        assert_eq!(host.reconciler.rules.comparisons, comparisons, "{phase:?}");
        assert_eq!(host.compare().changes, 0, "{phase:?}");
    }
}

#[test(namespaces, programs("nft"))]
fn changes_to_other_tables_are_followed_without_reading_ours() {
    let mut host = TestHost::new();
    let comparisons = host.reconciler.rules.comparisons;
    let nft = |command| assert!(Command::new("nft").arg(command).status().unwrap().success());

    nft("add table inet bans; add set inet bans banned { type ipv4_addr; }");
    host.reconciler.distrust_rules();
    assert_eq!(host.sync().changes, 0);

    nft("add element inet bans banned { 198.51.100.1 }");
    assert!(!host.reconciler.have_rules_changed());
    change(&mut host.state, 0);
    assert!(host.sync().changes > 0);

    // These rules apply to published ports, or need rules of ours beside them.
    for command in [
        "add chain inet bans input { type filter hook input priority 0; }
         add rule inet bans input ip saddr @banned drop",
        "add element inet bans banned { 198.51.100.2 }",
        "add chain inet bans forward { type filter hook forward priority 0; policy drop; }",
    ] {
        nft(command);
        assert!(host.reconciler.have_rules_changed());
        host.reconciler.distrust_rules();
        assert!(host.sync().changes > 0, "{command}");
        assert!(!host.reconciler.have_rules_changed());
    }

    assert_eq!(host.reconciler.rules.comparisons, comparisons);
    assert_eq!(host.compare().changes, 0);
}

#[test(namespaces)]
fn the_routes_in_a_workload_are_restored_with_its_link() {
    let mut host = TestHost::new();
    let link = gateway_link_name(&host.desired().topology.workloads["web-1"].netns);
    assert!(Netlink::open().unwrap().delete_link(&link).unwrap());

    host.reconciler.forget_links();
    assert!(host.sync().changes > 0);

    assert_eq!(host.compare().changes, 0);
}

#[test(namespaces)]
fn deleted_rules_of_a_workload_are_restored() {
    let mut host = TestHost::new();
    let netns = host.state.workload("web-1").unwrap().netns().unwrap();
    Nft::open_in(netns).unwrap().clear().unwrap();

    assert!(host.compare().changes > 0);
    assert_eq!(host.compare().changes, 0);
}

/// A deleted route shows that the kernel is not read, as in the first test.
#[test(namespaces)]
fn neither_a_failed_workload_nor_a_shared_namespace_makes_a_pass_read_the_kernel() {
    let mut host = TestHost::new();
    let mut failing = Workload::new(create_netns().unwrap(), []);
    failing.gateway_interface_name = Some("all".parse().unwrap());
    host.state.set_workload("failing", failing).unwrap();
    let desired = host.desired();
    assert!(!host.reconciler.sync(desired).is_complete());

    let link = gateway_link_name(host.state.workload("web-1").unwrap().netns().unwrap());
    let route = Route::on_link("172.18.0.3/32".parse().unwrap(), link);
    let damage = [Op::new(Change::DeleteRoute { route })];
    assert!(Netlink::open().unwrap().apply(&damage).is_ok());

    let netns = create_netns().unwrap();
    for id in ["first", "second"] {
        let workload = Workload::new(Arc::clone(&netns), []);
        host.state.set_workload(id, workload).unwrap();

        let desired = host.desired();
        let report = host.reconciler.sync(desired);
        assert!(report.workload_failure("failing").is_some());
        assert_eq!(report.workload_failure(id), None);
    }

    host.state.remove_workload("failing");
    host.state.remove_workload("first");
    host.sync();
    assert_eq!(host.compare().changes, 1);
}

#[test(namespaces)]
fn the_default_route_of_a_workload_is_restored_with_the_link_of_its_source() {
    let mut host = TestHost::new();
    let netlink = Netlink::open_in(host.state.workload("web-1").unwrap().netns().unwrap()).unwrap();
    let before = netlink.routes().unwrap().len();
    assert!(netlink.delete_link(&"eth0".parse().unwrap()).unwrap());

    host.compare();
    assert_eq!(netlink.routes().unwrap().len(), before);
}

/// Only a namespace whose turn it is gets back a neighbour, because we are not notified of those.
#[test(namespaces)]
fn a_check_reads_the_changed_namespaces_and_some_others_in_turn() {
    let mut host = TestHost::new();
    let mut namespaces = Vec::new();
    for number in 20..51 {
        let netns = create_netns().unwrap();
        netns.run(|| fs::write(IPV6_DAD, "0")).unwrap().unwrap();

        let in_mesh = Interface::new("0", [10, 0, 0, number].into());
        let workload = Workload::new(Arc::clone(&netns), [in_mesh]);
        host.state
            .set_workload(number.to_string(), workload)
            .unwrap();
        namespaces.push(netns);
    }
    host.sync();

    // New links cause notifications for some time.
    wait_until("a check skips namespaces", Duration::from_secs(60), || {
        for (number, netns) in (20..).zip(&namespaces) {
            let key = NeighbourKey {
                dev: "eth0".parse().unwrap(),
                ip: [0, 0, 0, number].into(),
            };
            let damage = [Op::new(Change::DeleteNeighbour { key })];
            assert!(Netlink::open_in(netns).unwrap().apply(&damage).is_ok());
        }
        let first = host.compare().changes;
        first <= 16 && first + host.compare().changes == namespaces.len()
    });

    for netns in &namespaces {
        let netlink = Netlink::open_in(netns).unwrap();
        netlink.set_down(&"eth0".parse().unwrap()).unwrap();
    }
    host.compare();
    for netns in &namespaces {
        let netlink = Netlink::open_in(netns).unwrap();
        assert!(netlink.route_to(host_addr(2)).unwrap().is_some());
    }
}

#[test(namespaces)]
fn conntrack_is_searched_only_after_a_change_that_can_make_entries_stale() {
    let mut host = TestHost::new();
    let mut is_searched_after = |change: &dyn Fn(&mut State)| {
        host.reconciler.stale_flows.take_has_suspects();
        change(&mut host.state);
        host.sync();
        host.reconciler.stale_flows.take_has_suspects()
    };

    assert!(!is_searched_after(&|state| state.set_host("3", peer(3))));
    assert!(!is_searched_after(&|state| set_replica(
        state,
        Phase::Ready
    )));
    assert!(is_searched_after(&|state| set_replica(state, Phase::Gone)));
    assert!(is_searched_after(&|state| {
        let mut failed = peer(3);
        failed.is_down = true;
        state.set_host("3", failed);
    }));
}

#[test(namespaces)]
fn conntrack_is_searched_when_a_failure_has_ended() {
    let mut host = TestHost::new();
    host.reconciler.stale_flows.take_has_suspects();

    let last = host.reconciler.last.as_mut().unwrap();
    last.report.add_failure(FailedObject::Host, "no memory");
    last.is_trusted = false;
    host.sync();

    assert!(host.reconciler.stale_flows.take_has_suspects());
}

#[test(namespaces)]
fn a_new_host_changes_as_much_in_the_kernel_among_200_hosts_as_among_20() {
    let mut host = TestHost::new();

    let small = changes_for_last_host(&mut host, 20);
    let large = changes_for_last_host(&mut host, 200);

    assert!(small > 0);
    assert_eq!(large, small);
}

#[test(root, programs("nft", "strace"))]
fn neither_a_workload_nor_a_foreign_rule_causes_system_calls_for_each_of_the_others() {
    let mut host = TestHost::new();
    let add = |host: &mut TestHost, number: u8| {
        let mut workload = Workload::new(create_netns().unwrap(), example_interfaces(number));
        workload.access.get_or_insert_default().allow_from = Some("web".parse().unwrap());
        host.state
            .set_workload(number.to_string(), workload)
            .unwrap();
    };

    let [few, many] = [20..22, 22..52].map(|numbers| {
        numbers.for_each(|number| add(&mut host, number));
        host.sync();

        add(&mut host, 60);
        let attach = count_opened(|| drop(host.sync()));
        host.state.remove_workload("60");
        let detach = count_opened(|| drop(host.sync()));

        let ban = Command::new("nft")
            .arg("add table bans; delete table bans")
            .status();
        assert!(ban.unwrap().success());
        host.reconciler.distrust_rules();
        [attach, detach, count_opened(|| drop(host.sync()))]
    });

    let is_level = few
        .iter()
        .zip(many)
        .all(|(few, many)| *few > 0 && many < few + 15);
    assert!(is_level, "{few:?}, then {many:?}");
}

/// The number of sockets and files that the process opens during `work`.
fn count_opened(work: impl FnOnce()) -> usize {
    let mut strace = Command::new("strace")
        .args(["-f", "--trace=socket,openat", "-p"])
        .arg(std::process::id().to_string())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(strace.stderr.take().unwrap())
        .lines()
        .map(Result::unwrap);
    assert!(lines.next().unwrap().contains("attached"));
    let counter = std::thread::spawn(|| lines.filter(|line| line.contains('(')).count());

    work();
    strace.kill().unwrap();
    strace.wait().unwrap();
    counter.join().unwrap()
}

/// Grows the cluster to `count` hosts, and returns how many changes the last one caused.
fn changes_for_last_host(host: &mut TestHost, count: u8) -> usize {
    for number in 3..count {
        host.state.set_host(number.to_string(), peer(number));
    }
    host.sync();

    host.state.set_host(count.to_string(), peer(count));
    host.sync().changes
}

/// Puts a replica of the example's service on host 3.
fn set_replica(state: &mut State, phase: Phase) {
    for interface in example_interfaces(3) {
        let mut endpoint = Endpoint::new("3", interface).member_of("web");
        endpoint.phase = phase;
        state.set_endpoint("web-3", endpoint).unwrap();
    }
}

fn peer(number: u8) -> Host {
    // The example's workloads have the addresses below 14, and its VIP has 100.
    let last = if number < 80 {
        number + 11
    } else {
        number + 21
    };
    Host::new(host_addr(number)).with_ingress_addr([10, 0, 0, last].into())
}

/// Starts or ends one of three local workloads, or one of two on the other host.
fn change(state: &mut State, step: u8) {
    let number = 20 + (step * 3 + step / 7) % 5;
    let id = format!("web-{number}");
    let is_local = number < 23;
    let interfaces = example_interfaces(number);

    if state.endpoint(id.as_str(), "0").is_some() {
        for interface in interfaces {
            state.remove_endpoint(id.as_str(), interface.network);
        }
        state.remove_workload(id);
        return;
    }

    for interface in interfaces.clone() {
        let host = if is_local { "1" } else { "2" };
        let endpoint = Endpoint::new(host, interface).member_of("web");
        state.set_endpoint(id.as_str(), endpoint).unwrap();
    }
    if is_local {
        let workload = Workload::new(create_netns().unwrap(), interfaces);
        state.set_workload(id, workload).unwrap();
    }
}

/// The example host in the namespace of the calling thread, with nothing left to do.
struct TestHost {
    state: State,
    topologies: TopologyBuilder,
    reconciler: Reconciler,
    _neighbour: Arc<crate::NetNs>,
}

impl TestHost {
    fn new() -> Self {
        let netns = create_netns().unwrap();
        let neighbour = create_netns().unwrap();
        create_uplink(&netns, &neighbour).unwrap();
        netns.enter().unwrap();

        let mut host = Self {
            state: example_state(create_netns().unwrap()).unwrap(),
            topologies: TopologyBuilder::default(),
            reconciler: Reconciler::new(
                UserPlaneHandle::default(),
                Arc::default(),
                PortHistory::default(),
            ),
            _neighbour: neighbour,
        };
        assert!((0..5).any(|_| host.compare().changes == 0));
        host
    }

    fn desired(&mut self) -> DesiredState {
        self.state.finish_update();

        // The link-local address appears at some time, and would change the topology.
        let mut underlay = Underlay::read(
            host_addr(1),
            KernelFeatures::probe(),
            &mut RouteCache::default(),
        )
        .unwrap();
        underlay.addresses = [(host_addr(1), "eth1".to_owned())].into();

        let session = Session::at(Duration::from_secs(1), 1);
        let topology = self
            .topologies
            .build(&self.state, underlay.clone(), Some(session));
        assert_eq!(*topology, self.state.topology(underlay, Some(session)));
        DesiredState {
            topology,
            tables: self.state.tables(),
        }
    }

    fn sync(&mut self) -> Report {
        let desired = self.desired();
        let report = self.reconciler.sync(desired);
        assert_eq!(report.failures, []);
        report
    }

    /// A periodic check.
    fn compare(&mut self) -> Report {
        self.reconciler.start_check();
        self.sync()
    }
}

const IPV6_DAD: &str = "/proc/sys/net/ipv6/conf/default/accept_dad";
