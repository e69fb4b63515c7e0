//! Two hosts with a task each, as network namespaces of this process: an encrypted overlay network
//! in user space connects the tasks. Runs as root, and as an ordinary user in a user namespace.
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
use overlay_core::seal::{Algorithm, KeyId, SealKey};
use overlay_core::wire::IpVersion;
use overlay_core::{MacAddr, Network, PortId, VXLAN_PORT, Vni, mtu};
use overlay_linux::link::{Desired, Link, LinkName, Netlink, NetnsLink, Ownership};
use overlay_linux::userspace::{GSO_MAX_SIZE, UserPlane, UserPlaneConfig, UserPlaneNetworks};
use overlay_linux::{netns::NetNs, userns};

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

    // A veth pair stands in for the cable between the hosts.
    let end_b =
        NetnsLink::new(b.netns.clone(), "eth0".parse()?).with_address(Ipv4Net::new(b.ip, 24)?);
    let end_a = Link::veth(end_b).with_address(Ipv4Net::new(a.ip, 24)?);
    create_link(&a, "underlay", "eth0", end_a)?;

    let plane_a = start_data_plane(&a, &b)?;
    let plane_b = start_data_plane(&b, &a)?;

    let listener = b.task_netns.run(|| TcpListener::bind((b.task_ip, 80)))??;
    let client = a.task_netns.run(|| TcpStream::connect((b.task_ip, 80)))??;
    let (mut server, from) = listener.accept()?;
    write!(server, "hello, {}", from.ip())?;
    drop(server);

    println!("{} says: {}", b.task_ip, read_to_string(client)?);
    println!(
        "encrypted datagrams: {} and {}",
        plane_a.stats().seal.sealed,
        plane_b.stats().seal.sealed
    );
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

/// Starts the data plane that connects the local task with the remote one. It runs until it is
/// dropped.
fn start_data_plane(local: &Host, remote: &Host) -> Result<UserPlane, Box<dyn Error>> {
    let local_mac = MacAddr::from_ipv4(local.task_ip);
    let remote_mac = MacAddr::from_ipv4(remote.task_ip);

    // The data plane reads the task's frames from the host's end of a veth pair.
    let mtu = mtu::inner_encrypted(1500, IpVersion::V4);
    let task_end = NetnsLink::new(local.task_netns.clone(), "eth0".parse()?)
        .with_mac(local_mac)
        .with_mtu(mtu)
        .with_gso_max_size(GSO_MAX_SIZE)
        .with_address(Ipv4Net::new(local.task_ip, 24)?);
    let index = create_link(
        local,
        "overlay",
        "veth0",
        Link::veth(task_end).with_mtu(mtu),
    )?;

    // Encryption needs a specific local address, because it is part of the keys.
    let config = UserPlaneConfig {
        local: (local.ip, VXLAN_PORT).into(),
        ..UserPlaneConfig::default()
    };
    let plane = local.netns.run(|| UserPlane::start(config))??;

    // A real program distributes a random key to its hosts.
    let vni = Vni::new(4097)?;
    let key = SealKey::new(Algorithm::Aes128Gcm, b"sixteen secrets.")?;
    plane.set_keys(vni, KeyId::new(1), [(KeyId::new(1), key)].into())?;

    let mut network = Network::default();
    network.encrypted = true;
    network.add_local(PortId::new(index), local_mac, [local.task_ip.into()]);
    network.add_remote(remote.ip.into(), remote_mac, [remote.task_ip.into()]);

    let desired = [(vni, network)].into();
    let mut networks = UserPlaneNetworks::default();
    let mut report = local.netns.run(|| networks.reconcile(&plane, desired))?;
    if let Some((_, error)) = report.failed.pop() {
        return Err(error.into());
    }

    Ok(plane)
}

/// Creates the only link of this owner. Returns its index.
fn create_link(host: &Host, owner: &str, name: &str, link: Link) -> Result<u32, Box<dyn Error>> {
    let mut desired = Desired::default();
    desired.links.insert(LinkName::new(name)?, link);

    let netlink = Netlink::open_in(&host.netns)?;
    let report = netlink.reconcile(&Ownership::new(owner), &desired)?;
    print!("{report}");
    if !report.is_ok() {
        return Err("the kernel rejected a step; see above".into());
    }

    let interface = netlink.interface(name)?.ok_or("the link is gone")?;
    Ok(interface.index)
}
