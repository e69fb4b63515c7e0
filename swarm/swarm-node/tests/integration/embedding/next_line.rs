//! What a program can rely on as soon as a call has returned. These tests never poll.

use std::{
    net::{TcpListener, UdpSocket},
    process::Command,
};

use ipnet::IpNet;
use overlay_dataplane::host::GATEWAY_BRIDGE;
use overlay_lab::Lab;
use overlay_linux::{link::Netlink, netns::NetNs};
use swarm_node::{
    ClusterOptions, ErrorKind, LeaveOptions, NetworkOptions, Node, RecoveryOptions, Role, State,
    unstable::{InitRequest, security::UnlockKey},
};
use swarm_state::spec::NodeState;

use super::Machine;

#[test(ordinary_user)]
fn the_host_is_set_up_after_init_join_and_restore_and_clean_after_leave() {
    let mut lab = Lab::new().unwrap();
    let [first, second] = [1, 2].map(|number| Machine::new(&mut lab, number));
    let links_before = link_count(first.host.netns());

    let manager = first.start();
    first.run(manager.init(ClusterOptions::default())).unwrap();
    assert!(gateway(&first).is_some());
    let backup = first.run(manager.cluster().backup()).unwrap();

    let worker = second.join(&manager, Role::Worker);
    assert!(gateway(&second).is_some());
    let states = manager
        .raw()
        .read(|state| Vec::from_iter(state.nodes().values().map(|node| node.status.state)));
    assert_eq!(states.unwrap(), [NodeState::Ready; 2]);

    for (machine, node) in [(&second, &worker), (&first, &manager)] {
        machine
            .run(node.leave(LeaveOptions::default().force()))
            .unwrap();
        assert_eq!(link_count(machine.host.netns()), links_before);
        machine.run(async {
            TcpListener::bind("0.0.0.0:2377").unwrap();
            TcpListener::bind("0.0.0.0:7946").unwrap();
            UdpSocket::bind("0.0.0.0:7946").unwrap();
            UdpSocket::bind("0.0.0.0:4789").unwrap();
        });
    }

    first
        .run(
            manager
                .cluster()
                .restore(backup, RecoveryOptions::default()),
        )
        .unwrap();
    assert!(gateway(&first).is_some());
}

#[test(namespaces, programs("ip"))]
fn after_a_reboot_the_gateway_bridge_is_back_with_its_subnet() {
    let mut lab = Lab::new().unwrap();
    let machine = Machine::new(&mut lab, 1);
    add_bridge(&machine, "172.18.0.1/16");
    let node = machine.manager();
    let before = gateway(&machine).unwrap();

    // The engine, which owns that bridge, starts later than the node.
    power_off(&machine, &node);
    run(&machine, "ip link delete docker0");
    let node = machine.start();
    assert_eq!(gateway(&machine), Some(before));

    // A manager that could not start has left the kernel alone.
    power_off(&machine, &node);
    let other = machine.run(async { TcpListener::bind("0.0.0.0:2377").unwrap() });
    let node = machine.start();
    drop(other);
    machine
        .run(node.cluster().force_new_cluster(RecoveryOptions::default()))
        .unwrap();
    assert_eq!(gateway(&machine), Some(before));
}

#[test(namespaces)]
fn the_host_is_set_up_after_unlock() {
    let mut lab = Lab::new().unwrap();
    let machine = Machine::new(&mut lab, 1);
    let node = machine.start();
    let mut request = InitRequest::default();
    request.spec.encryption_config.auto_lock_managers = true;
    machine.run(node.raw().init_with(request)).unwrap();
    let key = node.raw().read(|state| state.cluster()?.unlock_key.clone());
    let key = UnlockKey::try_from(&key.unwrap().unwrap()).unwrap();

    power_off(&machine, &node);
    let node = machine.start();
    machine.run(node.raw().unlock(key.to_string())).unwrap();
    assert!(gateway(&machine).is_some());
}

#[test(namespaces, programs("ip"))]
fn a_subnet_is_taken_exactly_while_a_bridge_or_a_network_has_it() {
    let mut lab = Lab::new().unwrap();
    let machine = Machine::new(&mut lab, 1);
    let node = machine.start();
    machine.run(node.init(ClusterOptions::default())).unwrap();
    let options = NetworkOptions::new("app").subnet("10.9.0.0/24".parse().unwrap());

    add_bridge(&machine, "10.9.0.1/24");
    let error = machine
        .run(node.ensure_network(options.clone()))
        .unwrap_err();
    assert!(error.to_string().contains("overlaps"), "{error}");
    run(&machine, "ip link delete docker0");

    let sandbox = machine.sandbox("a");
    let netns = NetNs::open(&sandbox.path).unwrap();
    let links_before = link_count(&netns);
    for _ in 0..2 {
        machine.run(node.ensure_network(options.clone())).unwrap();
        machine.run(node.attach(sandbox.options.clone())).unwrap();
        assert!(link_count(&netns) > links_before);
        machine.run(node.expose("app")).unwrap();
        assert!(run(&machine, "ip route").contains("10.9.0.0/24"));

        machine.run(node.unexpose("app")).unwrap();
        assert!(!run(&machine, "ip route").contains("10.9.0.0/24"));
        machine.run(node.detach("a", "app")).unwrap();
        assert_eq!(link_count(&netns), links_before);
        machine.run(node.remove_network("app")).unwrap();
    }
}

#[test(namespaces, programs("mount"))]
fn leave_reports_what_it_could_not_undo() {
    let mut lab = Lab::new().unwrap();
    let machine = Machine::new(&mut lab, 1);
    run(&machine, "echo 0 > /proc/sys/net/ipv4/ip_forward");
    let node = machine.manager();

    run(&machine, "mount --bind -o ro /proc/sys /proc/sys");
    let left = machine.run(node.leave(LeaveOptions::default().force()));
    assert_eq!(left.unwrap_err().kind(), ErrorKind::Host);
    assert_eq!(node.status().state, State::Inactive);
}

fn gateway(machine: &Machine) -> Option<IpNet> {
    let netlink = Netlink::open_in(machine.host.netns()).unwrap();
    let bridge = netlink.interface(GATEWAY_BRIDGE).unwrap()?;
    bridge
        .addresses
        .into_iter()
        .find(|net| net.addr().is_ipv4())
}

fn link_count(netns: &NetNs) -> usize {
    Netlink::open_in(netns).unwrap().interfaces().unwrap().len()
}

/// Stops the node, and leaves the kernel as a reboot would.
fn power_off(machine: &Machine, node: &Node) {
    machine.run(node.shutdown());
    let dir = machine.data_dir();
    machine
        .host
        .run(|| overlay_dataplane::remove_all(&dir))
        .unwrap();
    assert_eq!(gateway(machine), None);
}

fn add_bridge(machine: &Machine, address: &str) {
    run(machine, "ip link add docker0 up type bridge");
    run(machine, &format!("ip address add {address} dev docker0"));
}

fn run(machine: &Machine, script: &str) -> String {
    let output = machine
        .host
        .run(|| Command::new("sh").args(["-c", script]).output());
    let output = output.unwrap().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}
