//! Two hosts with a task each, as network namespaces of this process: an overlay network connects
//! the tasks. Runs as root, and as an ordinary user in a user namespace.
#![allow(
    clippy::disallowed_types,
    clippy::print_stdout,
    reason = "an example with real traffic"
)]

use std::error::Error;
use std::io::{Write, read_to_string};
use std::net::{IpAddr, Ipv4Addr, TcpListener, TcpStream};
use std::sync::Arc;

use ipnet::{IpNet, Ipv4Net};
use overlay_core::{MacAddr, Vni};
use overlay_linux::link::{
    Desired, FdbEntry, Link, LinkName, NeighbourKey, Netlink, NetnsLink, Ownership, Vxlan,
};
use overlay_linux::{netns::NetNs, userns};

struct Task {
    netns: Arc<NetNs>,
    ip: Ipv4Addr,
}

fn main() -> Result<(), Box<dyn Error>> {
    NetNs::create()
        .map(drop)
        .or_else(|_| userns::enter_as_root())?;
    // A wire between the hosts.
    let (host_a, host_b) = (NetNs::create()?, Arc::new(NetNs::create()?));
    let (ip_a, ip_b) = (IpAddr::from([192, 0, 2, 1]), IpAddr::from([192, 0, 2, 2]));
    let other_end =
        NetnsLink::new(host_b.clone(), LinkName::new("eth0")?).with_address(IpNet::new(ip_b, 24)?);
    let mut wire = Desired::default();
    wire.links.insert(
        LinkName::new("eth0")?,
        Link::veth(other_end).with_address(IpNet::new(ip_a, 24)?),
    );
    print!(
        "{}",
        Netlink::open_in(&host_a)?.reconcile(&Ownership::new("underlay"), &wire)?
    );

    // The overlay network 10.0.1.0/24.
    let task_a = Task {
        netns: Arc::new(NetNs::create()?),
        ip: "10.0.1.5".parse()?,
    };
    let task_b = Task {
        netns: Arc::new(NetNs::create()?),
        ip: "10.0.1.6".parse()?,
    };
    let (desired_a, desired_b) = (
        overlay(ip_a, &task_a, ip_b, task_b.ip)?,
        overlay(ip_b, &task_b, ip_a, task_a.ip)?,
    );
    for (host, desired) in [(&host_a, desired_a), (&host_b, desired_b)] {
        let netlink = Netlink::open_in(host)?;
        print!(
            "{}",
            netlink.reconcile(&Ownership::new("overlay"), &desired)?
        );
        assert!(
            netlink
                .reconcile(&Ownership::new("overlay"), &desired)?
                .is_noop()
        );
    }

    // A connection between the tasks.
    let listener = task_b.netns.run(|| TcpListener::bind((task_b.ip, 80)))??;
    let client = task_a.netns.run(|| TcpStream::connect((task_b.ip, 80)))??;
    let (mut server, from) = listener.accept()?;
    server.write_all(format!("hello, {}", from.ip()).as_bytes())?;
    drop(server);
    println!("{} says: {}", task_b.ip, read_to_string(client)?);
    Ok(())
}

/// The desired state of one host: a bridge, a VXLAN device, the local task, and the entries for the
/// remote task.
fn overlay(
    host: IpAddr,
    task: &Task,
    remote_host: IpAddr,
    remote_task: Ipv4Addr,
) -> Result<Desired, Box<dyn Error>> {
    let (bridge, tunnel) = (LinkName::new("ob001001")?, LinkName::new("ov001001")?);
    let vxlan = Link::vxlan(Vxlan::new(Vni::new(4097)?, host).with_proxy()).with_mtu(1450_u32);
    let eth0 = NetnsLink::new(task.netns.clone(), LinkName::new("eth0")?)
        .with_mac(MacAddr::from_ipv4(task.ip))
        .with_mtu(1450_u32)
        .with_address(Ipv4Net::new(task.ip, 24)?);
    let remote_mac = MacAddr::from_ipv4(remote_task);
    let mut desired = Desired::default();
    desired.links.insert(bridge.clone(), Link::bridge());
    desired.links.insert(
        LinkName::new("ve1")?,
        Link::veth(eth0).with_master(bridge.clone()),
    );
    desired
        .links
        .insert(tunnel.clone(), vxlan.with_master(bridge));
    desired.neighbours.insert(
        NeighbourKey {
            dev: tunnel.clone(),
            ip: remote_task.into(),
        },
        remote_mac,
    );
    desired.fdb.insert(FdbEntry {
        dev: tunnel,
        mac: remote_mac,
        dst: remote_host,
        vni: None,
    });
    Ok(desired)
}
