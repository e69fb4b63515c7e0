//! The promises of the guide's chapter on testing that need namespaces. `tests/plain` has the others.

use std::{
    env, fs,
    net::{TcpListener, TcpStream},
    path::Path,
    process::Command,
    sync::Arc,
    thread,
    time::Duration,
};

use nix::net::if_::if_nameindex;
use overlay_lab::Lab;
use overlay_linux::netns::NetNs;
use swarm_node::{
    AttachOptions, ClusterOptions, ErrorKind, LeaveOptions, Node, Role, runtime::FunctionRuntime,
};
use tokio::runtime::Runtime;

use super::{
    Machine,
    guide::{declare, start},
};

#[test(namespaces)]
fn a_privileged_test_node_leaves_the_kernel_and_a_real_node_alone() {
    let mut lab = Lab::new().unwrap();
    let machine = Machine::new(&mut lab, 1);
    let kernel = || {
        machine.run(async {
            let links: Vec<u32> = if_nameindex()
                .unwrap()
                .iter()
                .map(|link| link.index())
                .collect();
            (links, fs::read("/proc/sys/net/ipv4/ip_forward").unwrap())
        })
    };

    let untouched = kernel();
    let builder = Node::test_builder(machine.program.dir.path().join("test"));
    let node = machine.run(builder.start()).unwrap();
    machine.run(node.init(ClusterOptions::default())).unwrap();
    machine.run(declare(&node)).unwrap();
    machine.run(node.prove_progress());
    assert_eq!(kernel(), untouched);

    // The real node is stopped, so that it can neither defend its links nor repair them.
    let real = machine.manager();
    machine.run(real.prove_progress());
    machine.run(real.shutdown());
    let configured = kernel();
    assert_ne!(configured, untouched);
    machine
        .run(node.leave(LeaveOptions::default().force()))
        .unwrap();
    assert_eq!(kernel(), configured);

    let mistaken = machine.run(Node::test_builder(machine.data_dir()).start());
    assert_eq!(mistaken.unwrap_err().kind(), ErrorKind::InvalidArgument);

    let builder = Node::test_builder(machine.program.dir.path().join("tasks"));
    let mistaken = machine.run(builder.runtime(Arc::new(FunctionRuntime::new())).start());
    assert_eq!(mistaken.unwrap_err().kind(), ErrorKind::InvalidArgument);
}

#[test(slow, namespaces, programs("unshare"))]
fn the_guides_runner_lets_a_test_send_real_packets() {
    let guide = include_str!("../../../../../docs/embedding-tests.md");
    let (_, rest) = guide.split_once("runner = \"unshare ").unwrap();
    let (options, _) = rest.split_once('"').unwrap();

    let output = Command::new("unshare")
        .args(options.split(' '))
        .arg(env::current_exe().unwrap())
        .args(["--ignored", "real_packets_arrive"])
        .output()
        .unwrap();
    let summary = String::from_utf8_lossy(&output.stdout);
    assert!(summary.contains("ok. 1 passed"), "{output:?}");
}

#[test]
#[ignore = "the test above runs it with the guide's runner"]
fn real_packets_arrive() {
    // On a second thread, as with the standard harness.
    let dir = tempfile::tempdir().unwrap();
    let test = thread::spawn(move || reach_a_container(dir.path()).unwrap());
    test.join().unwrap();
}

fn reach_a_container(dir: &Path) -> Result<(), Box<dyn std::error::Error>> {
    let mut lab = Lab::new()?;
    let a = lab.add_host("a", &["192.0.2.1/24".parse()?])?;
    let b = lab.add_host("b", &["192.0.2.2/24".parse()?])?;
    let client = lab.add_host("client", &["192.0.2.9/24".parse()?])?;

    // Threads stay on the host that creates them, so each host needs its own runtime.
    let on_a = a.run(Runtime::new)??;
    let on_b = b.run(Runtime::new)??;
    let manager = a.run(|| on_a.block_on(start(&dir.join("a"), None)))??;
    let ticket = a.run(|| on_a.block_on(manager.cluster().ticket(Role::Worker)))??;
    let _worker = b.run(|| on_b.block_on(start(&dir.join("b"), Some(&ticket))))??;

    let netns = dir.join("netns");
    let container = NetNs::create()?;
    container.pin(&netns)?;
    let _server = container.run(|| TcpListener::bind("0.0.0.0:80"))??;
    let deploy = async {
        let web = declare(&manager).await?;
        let options = AttachOptions::namespace("web-1", &netns, "app").member_of(web);
        manager.attach(options).await?.set_ready(true).await
    };
    a.run(|| on_a.block_on(deploy))??;

    // The port opens on the other host a moment later.
    let connects = |_| {
        thread::sleep(Duration::from_millis(100));
        TcpStream::connect_timeout(&(b.addr(), 8080).into(), Duration::from_secs(1)).is_ok()
    };
    assert!(client.run(|| (0..300).any(connects))?);
    Ok(NetNs::unpin(&netns)?)
}
