//! A node uses the fast path unless it is told not to, and does without it where it must.

use std::{
    fs,
    net::{SocketAddr, UdpSocket},
    process::Command,
    sync::Arc,
    time::Duration,
};

use nix::{errno::Errno, libc};
use overlay_lab::Lab;
use overlay_linux::{fast_path::TrafficControl, link::Feature, netns::NetNs};
use seccompiler::{BpfProgram, SeccompAction, SeccompFilter};
use swarm_node::{ClusterOptions, FastPath, FastPathObstacle, LeaveOptions, Node, Role};
use tempfile::NamedTempFile;
use test_harness::{cannot_run, wait_until};
use tracing::Level;

use super::{Machine, Sandbox, TIMEOUT};

#[test(root, programs("bpftool"))]
fn default_nodes_in_one_process_use_it_until_it_is_turned_off_or_they_leave() {
    if !TrafficControl::has_tcx().unwrap() {
        cannot_run("the kernel lacks tcx");
    }
    let mut lab = Lab::new().unwrap();
    let [first, second] = [1, 2].map(|number| cloud_vm(&mut lab, number));
    let manager = first.manager();
    let worker = second.join(&manager, Role::Worker);
    let client = Workload::attach(&first, &manager, "client");
    let server = Workload::attach(&second, &worker, "server");

    wait_until("both nodes use the fast path", TIMEOUT, || {
        client.reaches(&server) && has_carried_traffic(&manager) && has_carried_traffic(&worker)
    });
    assert!(has_bpf_files());

    // The programs outlive their node.
    second.run(worker.shutdown());
    drop(worker);
    assert!(has_programs(&second));
    wait_until("traffic flows without a node", TIMEOUT, || {
        client.reaches(&server)
    });

    // A successor that may not use them removes those of its own host, and no others.
    let builder = second.builder().fast_path(FastPath::Off);
    let worker = second.run(builder.start()).unwrap();
    wait_until("the programs are gone", TIMEOUT, || {
        obstacle(&worker) == Some(FastPathObstacle::Off) && !has_programs(&second)
    });
    let sent = || manager.fast_path().unwrap().sent_packets;
    let before = sent();
    wait_until("the other node still uses it", TIMEOUT, || {
        client.reaches(&server) && sent() > before
    });

    assert!(has_programs(&first));
    first
        .run(manager.leave(LeaveOptions::default().force()))
        .unwrap();
    assert!(!has_programs(&first));
    wait_until("no program or map is open", TIMEOUT, || !has_bpf_files());
}

#[test(namespaces)]
fn a_node_that_cannot_load_it_works_and_reports_nothing() {
    let log = NamedTempFile::new().unwrap();
    tracing_subscriber::fmt()
        .with_max_level(Level::WARN)
        .with_writer(Arc::new(log.reopen().unwrap()))
        .init();
    let mut lab = Lab::new().unwrap();

    // What `bpf(2)` answers in a user namespace, in a kernel without eBPF, and in one without tcx.
    for (number, errno) in [(1, Errno::EPERM), (2, Errno::ENOSYS), (3, Errno::EINVAL)] {
        let machine = cloud_vm(&mut lab, number);
        fail_bpf_with(errno);
        let node = machine.manager();
        let client = Workload::attach(&machine, &node, "client");
        let server = Workload::attach(&machine, &node, "server");
        wait_until("traffic flows", TIMEOUT, || client.reaches(&server));

        let obstacle = obstacle(&node).unwrap();
        assert!(
            ["not_permitted", "failed", "no_tcx"].contains(&obstacle.name()),
            "{obstacle}"
        );
        assert_eq!(node.findings(), [], "{errno}");
        let diagnosis = machine.run(node.diagnose()).unwrap();
        assert_eq!(diagnosis.nodes[0].report.as_ref().unwrap().fast_path, None);
    }

    let log = fs::read_to_string(&log).unwrap();
    assert!(!log.contains("fast path") && !log.contains("BPF"), "{log}");
}

#[test(root, programs("bpftool"))]
fn a_test_node_loads_nothing_even_as_root() {
    let mut lab = Lab::new().unwrap();
    let machine = cloud_vm(&mut lab, 1);
    let builder = Node::test_builder(machine.data_dir()).advertise(machine.host.addr());
    let node = machine.run(builder.start()).unwrap();
    machine.run(node.init(ClusterOptions::default())).unwrap();

    assert_eq!(obstacle(&node), Some(FastPathObstacle::Off));
    assert!(!has_programs(&machine));
}

struct Workload {
    netns: NetNs,
    addr: SocketAddr,
    _sandbox: Sandbox,
}

impl Workload {
    fn attach(machine: &Machine, node: &Node, name: &str) -> Self {
        let sandbox = machine.sandbox(name);
        let attachment = machine.run(node.attach(sandbox.options.clone())).unwrap();
        Self {
            netns: NetNs::open(&sandbox.path).unwrap(),
            addr: SocketAddr::new(attachment.addresses[0].addr(), 7),
            _sandbox: sandbox,
        }
    }

    /// Whether several datagrams make it to the other workload and back.
    fn reaches(&self, other: &Self) -> bool {
        let [own, others] = [self, other].map(|workload| {
            let bind = || UdpSocket::bind(workload.addr).unwrap();
            let socket = workload.netns.run(bind).unwrap();
            socket.set_read_timeout(Some(READ_TIMEOUT)).unwrap();
            socket
        });

        (0..10).all(|_| {
            own.send_to(b"ping", other.addr).is_ok()
                && others.recv(&mut [0; 4]).is_ok()
                && others.send_to(b"pong", self.addr).is_ok()
                && own.recv(&mut [0; 4]).is_ok()
        })
    }
}

/// A machine whose card does not offload tunnels, which is what [`FastPath::Auto`] asks for.
fn cloud_vm(lab: &mut Lab, number: u8) -> Machine {
    let machine = Machine::new(lab, number);
    let disable = || Feature::TunnelSegmentation.disable(&"eth1".parse().unwrap());
    machine.host.netns().run(disable).unwrap().unwrap();
    machine
}

fn has_carried_traffic(node: &Node) -> bool {
    node.fast_path()
        .is_some_and(|status| status.sent_packets >= 20 && status.received_packets >= 20)
}

fn obstacle(node: &Node) -> Option<FastPathObstacle> {
    node.fast_path()?.obstacle
}

/// Whether one of our programs is attached to a link of the machine.
fn has_programs(machine: &Machine) -> bool {
    let list = || Command::new("bpftool").args(["net", "show"]).output();
    let output = machine.host.netns().run(list).unwrap().unwrap();
    assert!(output.status.success(), "{output:?}");

    let text = String::from_utf8_lossy(&output.stdout);
    text.contains("swarm_fp_") || text.contains("swarm_fast_path")
}

fn has_bpf_files() -> bool {
    fs::read_dir("/proc/self/fd")
        .unwrap()
        .filter_map(|entry| fs::read_link(entry.unwrap().path()).ok())
        .any(|target| target.to_string_lossy().starts_with("anon_inode:bpf"))
}

/// Affects the whole process. The kernel returns the error of the latest filter.
fn fail_bpf_with(errno: Errno) {
    let filter = SeccompFilter::new(
        [(libc::SYS_bpf, Vec::new())].into(),
        SeccompAction::Allow,
        SeccompAction::Errno(errno as u32),
        std::env::consts::ARCH.try_into().unwrap(),
    );
    let program = BpfProgram::try_from(filter.unwrap()).unwrap();
    seccompiler::apply_filter_all_threads(&program).unwrap();
}

const READ_TIMEOUT: Duration = Duration::from_millis(200);
