//! Two hosts with a task each, as network namespaces of this process: an overlay network connects
//! the tasks. Runs as root, and as an ordinary user in a user namespace.
#![allow(
    clippy::disallowed_types,
    clippy::print_stdout,
    reason = "an example with real traffic"
)]

use std::error::Error;
use std::io::{Write, read_to_string};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::Arc;

use ipnet::Ipv4Net;
use overlay_core::{MacAddr, Vni};
use overlay_linux::link::{Desired, Link, Netlink, NetnsLink, Ownership, RemoteEndpoint, Vxlan};
use overlay_linux::{netns::NetNs, userns};

/// The underlay's 1500 bytes, minus 50 for the VXLAN-over-IPv4 headers.
const OVERLAY_MTU: u32 = 1450;

struct Host {
    netns: Arc<NetNs>,
    ip: Ipv4Addr,
    task_netns: Arc<NetNs>,
    task_ip: Ipv4Addr,
}

fn main() -> Result<(), Box<dyn Error>> {
    // An ordinary user may create network namespaces only inside a user namespace.
    if NetNs::create().is_err() {
        userns::enter_as_root().map_err(|error| error.to_string())?;
    }

    let a = create_host("192.0.2.1", "10.0.1.5")?;
    let b = create_host("192.0.2.2", "10.0.1.6")?;

    // The underlay and the overlay have different owners, so neither deletes the other's links.
    reconcile(&a, "underlay", &underlay(&a, &b)?)?;
    reconcile(&a, "overlay", &overlay(&a, &b)?)?;
    reconcile(&b, "overlay", &overlay(&b, &a)?)?;

    let listener = b.task_netns.run(|| TcpListener::bind((b.task_ip, 80)))??;
    let client = a.task_netns.run(|| TcpStream::connect((b.task_ip, 80)))??;
    let (mut server, from) = listener.accept()?;
    write!(server, "hello, {}", from.ip())?;
    drop(server);

    println!("{} says: {}", b.task_ip, read_to_string(client)?);
    Ok(())
}

fn create_host(ip: &str, task_ip: &str) -> Result<Host, Box<dyn Error>> {
    Ok(Host {
        netns: Arc::new(NetNs::create()?),
        ip: ip.parse()?,
        task_netns: Arc::new(NetNs::create()?),
        task_ip: task_ip.parse()?,
    })
}

/// A veth pair that stands in for the cable between the hosts.
fn underlay(local: &Host, remote: &Host) -> Result<Desired, Box<dyn Error>> {
    let remote_end = NetnsLink::new(remote.netns.clone(), "eth0".parse()?)
        .with_address(Ipv4Net::new(remote.ip, 24)?);
    let local_end = Link::veth(remote_end).with_address(Ipv4Net::new(local.ip, 24)?);

    let mut desired = Desired::default();
    desired.links.insert("eth0".parse()?, local_end);
    Ok(desired)
}

/// One host's part of the network 10.0.1.0/24: task ── veth pair ── bridge ── VXLAN device.
fn overlay(local: &Host, remote: &Host) -> Result<Desired, Box<dyn Error>> {
    let mut desired = Desired::default();
    desired.links.insert("br0".parse()?, Link::bridge());

    let task_end = NetnsLink::new(local.task_netns.clone(), "eth0".parse()?)
        .with_mac(MacAddr::from_ipv4(local.task_ip))
        .with_mtu(OVERLAY_MTU)
        .with_address(Ipv4Net::new(local.task_ip, 24)?);
    let veth = Link::veth(task_end).with_master("br0".parse()?);
    desired.links.insert("veth0".parse()?, veth);

    let vxlan = Vxlan::new(Vni::new(4097)?, local.ip.into()).with_proxy();
    let tunnel = Link::vxlan(vxlan)
        .with_mtu(OVERLAY_MTU)
        .with_master("br0".parse()?);
    desired.links.insert("vxlan0".parse()?, tunnel);

    // Nothing is flooded: a neighbour entry answers ARP, and an FDB entry names the remote host.
    let remote_task = RemoteEndpoint {
        ip: remote.task_ip.into(),
        mac: MacAddr::from_ipv4(remote.task_ip),
        vtep: remote.ip.into(),
    };
    desired.add_remote(&"vxlan0".parse()?, remote_task);

    Ok(desired)
}

/// Makes the links of this owner match `desired`, and prints the steps.
fn reconcile(host: &Host, owner: &str, desired: &Desired) -> Result<(), Box<dyn Error>> {
    let netlink = Netlink::open_in(&host.netns)?;
    let report = netlink.reconcile(&Ownership::new(owner), desired)?;
    print!("{report}");

    if !report.is_ok() {
        return Err("the kernel rejected a step; see above".into());
    }
    Ok(())
}
