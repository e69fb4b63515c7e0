//! Two hosts with a task each, as network namespaces of this process: an encrypted overlay network
//! in user space connects the tasks. Runs as root, and as an ordinary user in a user namespace.
#![allow(
    clippy::disallowed_types,
    clippy::print_stdout,
    reason = "an example with real traffic"
)]

use std::error::Error;
use std::io::{Write, read_to_string};
use std::net::{IpAddr, Ipv4Addr, TcpListener, TcpStream};
use std::sync::Arc;

use ipnet::IpNet;
use overlay_core::seal::{Algorithm, KeyId, SealKey};
use overlay_core::wire::IpVersion;
use overlay_core::{MacAddr, Network, PortId, VXLAN_PORT, Vni, mtu};
use overlay_linux::link::{Desired, Link, LinkName, Netlink, NetnsLink, Ownership};
use overlay_linux::userspace::{GSO_MAX_SIZE, UserPlane, UserPlaneConfig, UserPlaneNetworks};
use overlay_linux::{netns::NetNs, userns};

fn main() -> Result<(), Box<dyn Error>> {
    NetNs::create()
        .map(drop)
        .or_else(|_| userns::enter_as_root())?;
    // A wire between the hosts.
    let (host_a, host_b) = (NetNs::create()?, Arc::new(NetNs::create()?));
    let (ip_a, ip_b) = (IpAddr::from([192, 0, 2, 1]), IpAddr::from([192, 0, 2, 2]));
    let other_end =
        NetnsLink::new(host_b.clone(), LinkName::new("eth0")?).with_address(IpNet::new(ip_b, 24)?);
    add_link(
        &host_a,
        "eth0",
        Link::veth(other_end).with_address(IpNet::new(ip_a, 24)?),
    )?;

    // A task and a data plane on each host.
    let (task_ip_a, task_ip_b) = (Ipv4Addr::new(10, 0, 1, 5), Ipv4Addr::new(10, 0, 1, 6));
    let (task_a, plane_a) = start_task(&host_a, ip_a, task_ip_a, ip_b, task_ip_b)?;
    let (task_b, plane_b) = start_task(&host_b, ip_b, task_ip_b, ip_a, task_ip_a)?;

    // A connection between the tasks.
    let listener = task_b.run(|| TcpListener::bind((task_ip_b, 80)))??;
    let client = task_a.run(|| TcpStream::connect((task_ip_b, 80)))??;
    let (mut server, from) = listener.accept()?;
    server.write_all(format!("hello, {}", from.ip()).as_bytes())?;
    drop(server);
    println!("{task_ip_b} says: {}", read_to_string(client)?);
    println!(
        "encrypted datagrams: {} and {}",
        plane_a.stats().seal.sealed,
        plane_b.stats().seal.sealed
    );
    Ok(())
}

/// Creates the namespace of a task with the address `ip`, and a data plane that connects it with
/// the remote task.
fn start_task(
    host: &NetNs,
    host_ip: IpAddr,
    ip: Ipv4Addr,
    remote_host: IpAddr,
    remote_ip: Ipv4Addr,
) -> Result<(Arc<NetNs>, UserPlane), Box<dyn Error>> {
    let (task, mtu) = (
        Arc::new(NetNs::create()?),
        mtu::inner_encrypted(1500, IpVersion::V4),
    );
    let [mac, remote_mac] = [ip, remote_ip].map(MacAddr::from_ipv4);
    let eth0 = NetnsLink::new(task.clone(), LinkName::new("eth0")?)
        .with_mac(mac)
        .with_mtu(mtu)
        .with_gso_max_size(GSO_MAX_SIZE)
        .with_address(IpNet::new(ip.into(), 24)?);
    add_link(host, "ve1", Link::veth(eth0).with_mtu(mtu))?;
    let index = Netlink::open_in(host)?
        .interface("ve1")?
        .ok_or("no ve1")?
        .index;

    let vni = Vni::new(4097)?;
    let config = UserPlaneConfig {
        local: (host_ip, VXLAN_PORT).into(),
        ..UserPlaneConfig::default()
    };
    let plane = host.run(|| UserPlane::start(config))??;
    let key = SealKey::new(Algorithm::Aes128Gcm, b"sixteen secrets.")?;
    plane.set_keys(vni, KeyId::new(1), [(KeyId::new(1), key)].into())?;
    let mut network = Network {
        encrypted: true,
        ..Network::default()
    };
    network.add_local(PortId::new(index), mac, [ip.into()]);
    network.add_remote(remote_host, remote_mac, [remote_ip.into()]);
    let report =
        host.run(|| UserPlaneNetworks::default().reconcile(&plane, [(vni, network)].into()))?;
    report
        .failed
        .into_iter()
        .try_for_each(|(_, error)| Err(error))?;
    Ok((task, plane))
}

fn add_link(host: &NetNs, name: &str, link: Link) -> Result<(), Box<dyn Error>> {
    let mut desired = Desired::default();
    desired.links.insert(LinkName::new(name)?, link);
    print!(
        "{}",
        Netlink::open_in(host)?.reconcile(&Ownership::new(name), &desired)?
    );
    Ok(())
}
