//! A node is a good guest in another program.

use std::{env, fs, net::TcpListener};

use overlay_lab::Lab;
use swarm_node::{ClusterOptions, ErrorKind, LeaveOptions, NetworkOptions, State};
use test_harness::wait_until;
use tokio::{runtime, task::LocalSet};

use super::{Machine, TIMEOUT};
use crate::heap;

#[test(namespaces)]
fn dropping_the_last_handle_stops_the_node() {
    let mut lab = Lab::new().unwrap();
    let machine = Machine::new(&mut lab, 1);
    let is_port_free = || {
        let bind = || TcpListener::bind("0.0.0.0:2377").is_ok();
        machine.host.run(bind).unwrap()
    };
    let node = machine.manager();
    let sandbox = machine.sandbox("a");
    let attachment = machine.run(node.attach(sandbox.options.clone())).unwrap();
    let mut events = node.events();
    machine.run(events.next()).unwrap();

    drop(node.clone());
    assert!(!is_port_free());

    // On a thread outside the runtime, and while other kinds of handles exist.
    drop(node);
    wait_until("the port is free", TIMEOUT, is_port_free);
    let error = machine.run(attachment.check()).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Closed);
    machine.run(async { while events.next().await.is_some() {} });

    assert_eq!(machine.start().attachments().len(), 1);
}

#[test(namespaces)]
fn a_node_works_in_every_kind_of_runtime() {
    let mut lab = Lab::new().unwrap();
    let machine = Machine::new(&mut lab, 1);
    let sandbox = machine.sandbox("a");
    machine.host.netns().enter().unwrap();

    for mut builder in [
        runtime::Builder::new_current_thread(),
        runtime::Builder::new_multi_thread(),
    ] {
        let tokio = builder
            .max_blocking_threads(4)
            .enable_all()
            .build()
            .unwrap();
        let (builder, options) = (machine.builder(), sandbox.options.clone());

        let local = LocalSet::new();
        let task = local.spawn_local(async {
            let node = builder.start().await.unwrap();
            node.init(ClusterOptions::default()).await.unwrap();
            node.ensure_network(NetworkOptions::new("app"))
                .await
                .unwrap();
            node.attach(options).await.unwrap();
            node
        });
        let node = local.block_on(&tokio, task).unwrap();

        // The end of the runtime frees the node too, although its handle still exists.
        drop((local, tokio));
        assert_eq!(node.status().state, State::Closed);
    }
}

/// `CYCLES=1000` runs the long form.
#[test(slow, namespaces)]
fn cycles_of_start_attach_and_drop_leave_nothing_behind() {
    let cycles = env::var("CYCLES").map_or(12, |text| text.parse().unwrap());
    let mut lab = Lab::new().unwrap();
    let machine = Machine::new(&mut lab, 1);

    // The first cycles initialise statics and grow the queues of the tokio runtime.
    run_cycles(&machine, CYCLES_PER_CLUSTER);
    let before = Usage::when_idle(&machine);
    run_cycles(&machine, cycles);

    let mut after = Usage::when_idle(&machine);
    wait_until("threads and descriptors are released", TIMEOUT, || {
        after = Usage::when_idle(&machine);
        after.threads <= before.threads && after.descriptors <= before.descriptors
    });
    println!("{cycles} cycles: {before:?}, then {after:?}");
    assert!(after.heap_bytes < before.heap_bytes + HEAP_TOLERANCE);
}

/// Most cycles resume the cluster of the cycle before. Some leave it, because a manager replays its
/// Raft log at each start, and a single cluster would make each cycle slower than the last.
fn run_cycles(machine: &Machine, cycles: usize) {
    for cycle in 1..=cycles {
        let node = machine.manager();
        let sandbox = machine.sandbox("a");
        let attachment = machine.run(node.attach(sandbox.options.clone())).unwrap();
        machine.run(attachment.detach()).unwrap();

        if cycle % CYCLES_PER_CLUSTER == 0 {
            let options = LeaveOptions::default().force();
            machine.run(node.leave(options)).unwrap();
        }
    }
}

const CYCLES_PER_CLUSTER: usize = 4;

/// Covers the idle threads of tokio's blocking pool, whose number varies. It is the same for any
/// number of cycles.
const HEAP_TOLERANCE: usize = 64 * 1024;

#[derive(Debug)]
struct Usage {
    /// Without tokio's own, whose number depends on the load.
    threads: usize,
    descriptors: usize,
    heap_bytes: usize,
}

impl Usage {
    fn when_idle(machine: &Machine) -> Self {
        wait_until("no task is left", TIMEOUT, || {
            machine.program.tokio().metrics().num_alive_tasks() == 0
        });
        let heap_bytes = heap::bytes_in_use();

        let threads = fs::read_dir("/proc/self/task").unwrap().flatten();
        let names =
            threads.filter_map(|thread| fs::read_to_string(thread.path().join("comm")).ok());

        Self {
            threads: names.filter(|name| !name.starts_with("tokio")).count(),
            descriptors: fs::read_dir("/proc/self/fd").unwrap().count(),
            heap_bytes,
        }
    }
}
