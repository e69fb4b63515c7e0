//! Networks adapt to paths that drop large packets without an ICMP error.

use std::{
    io::{Read, Write},
    net::{IpAddr, TcpListener, TcpStream},
    thread,
    time::Duration,
};

use overlay_dataplane::{NetNs, Protocol, Service};
use overlay_linux::link::{Change, LinkName, Netlink, Op};
use test_harness::wait_until;

use crate::{
    cluster::{Cluster, Kind},
    programs::{ip, shell},
};

#[test(slow, namespaces)]
fn connections_in_all_kinds_of_networks_survive_a_path_that_shrinks_and_grows() {
    shrink_and_grow(&Cluster::new(3), 50);
}

#[test(slow, namespaces)]
fn the_path_of_an_ipv6_underlay_is_measured() {
    shrink_and_grow(&Cluster::with_ipv6_underlay(3), 70);
}

#[test(namespaces)]
fn connections_of_published_ports_survive_a_path_that_shrinks() {
    let cluster = Cluster::new(2);
    cluster.add_network(1, |_| {});
    let service = Service::new("web").with_port(Protocol::Tcp, 8080, 80);
    cluster.update_all(|state| state.set_service("web", service.clone()));
    let server = cluster.add_workload(1, 12, &[0, 1], Some("web"));
    serve_echo(&server);

    let addresses = [cluster.addr(0), ip("fd99::10")];
    let established = addresses.map(|addr| connect(&cluster.client, addr, 8080));
    set_path_mtu(&cluster, 1, 1400);
    wait_for_mtu(&server, 1350);

    for (stream, addr) in established.iter().zip(addresses) {
        transfer(stream);
        transfer(&connect(&cluster.client, addr, 8080));
    }
}

#[test(namespaces, programs("ip"))]
fn a_client_with_a_small_path_mtu_closes_no_published_port() {
    let mut cluster = Cluster::new(2);
    let service = Service::new("web").with_port(Protocol::Tcp, 8080, 80);
    cluster.update_all(|state| state.set_service("web", service.clone()));
    let server = cluster.add_workload(1, 12, &[0], Some("web"));
    serve_echo(&server);

    // The entry host plays the router in front of a VPN.
    shell(
        cluster.hosts[0].netns(),
        "dev=$(ip -o route get 192.0.2.99 | awk '{ print $3 }')
         ip route add 192.0.2.99 dev $dev mtu lock 1300; ip route add fd99::99 dev $dev mtu lock 1300",
    );
    let addresses = [cluster.addr(0), ip("fd99::10")];
    for addr in addresses {
        transfer(&connect(&cluster.client, addr, 8080));
    }
    let cached = shell(
        &server,
        "ip -4 route show cache table all; ip -6 route show cache table all",
    );
    assert_eq!(cached.matches("mtu 1300").count(), 2, "{cached}");

    cluster.restart_plane(1);
    for addr in addresses {
        transfer(&connect(&cluster.client, addr, 8080));
    }
    let routes = Netlink::open_in(&server).unwrap().routes_of_all_tables();
    assert!(routes.unwrap().iter().all(|route| route.mtu != Some(1300)));
}

#[test(slow, namespaces)]
fn a_path_that_is_too_small_for_ipv6_is_reported_and_carries_ipv4() {
    let cluster = Cluster::new(2);
    cluster.add_network(2, |network| Kind::Kernel.configure(network));
    let ipv4_only = cluster.add_workload(0, 21, &[2], None);
    cluster.add_dual_stack_network(1, Kind::Kernel);
    let client = cluster.add_dual_stack_workload(0, 11, &[1]);
    serve_echo(&cluster.add_dual_stack_workload(1, 12, &[1]));

    set_path_mtu(&cluster, 1, 1200);
    wait_for_mtu(&client, 1280);
    wait_for_mtu(&ipv4_only, 1150);
    transfer(&connect(&client, ip("10.0.1.12"), 80));
    connect(&client, ip("fd00:1::12"), 80);

    let report = cluster.sync(0);
    assert!(report.is_complete(), "{report:?}");
    for text in ["network 1: IPv6 needs an MTU of 1280", "published ports"] {
        assert!(
            report
                .failures
                .iter()
                .any(|failure| failure.to_string().contains(text)),
            "{report:?}"
        );
    }

    set_path_mtu(&cluster, 1, 1500);
    wait_for_mtu(&client, 1450);
    cluster.sync(0).check().unwrap();
}

/// The path to host 1 shrinks. Each network has a server there, and a client on host 0.
fn shrink_and_grow(cluster: &Cluster, overhead: u32) {
    let mut streams = Vec::new();
    let mut workloads = Vec::new();
    for (number, kind) in (1..).zip(Kind::ALL) {
        cluster.add_dual_stack_network(number, kind);
        let client = cluster.add_dual_stack_workload(0, number * 10, &[number]);
        let server = cluster.add_dual_stack_workload(1, number * 10 + 1, &[number]);
        serve_echo(&server);

        for addr in [
            format!("10.0.{number}.{number}1"),
            format!("fd00:{number}::{number}1"),
        ] {
            streams.push(connect(&client, ip(&addr), 80));
        }
        workloads.extend([client, server]);
    }
    let bystander = cluster.add_dual_stack_workload(2, 99, &[1]);

    for mtu in [1400, 1500] {
        set_path_mtu(cluster, 1, mtu);
        for workload in [&workloads[0], &workloads[1], &bystander] {
            wait_for_mtu(workload, mtu - overhead);
        }
        for stream in &streams {
            transfer(stream);
        }
    }
}

/// Makes the switch drop larger packets from and to a host.
fn set_path_mtu(cluster: &Cluster, host: usize, mtu: u32) {
    // The client has the first port.
    let change = Change::SetMtu {
        name: LinkName::new(format!("port{}", host + 1)).unwrap(),
        mtu,
    };
    let netlink = Netlink::open_in(cluster.lab.switch()).unwrap();
    assert!(
        netlink
            .apply(&[Op {
                netns: None,
                change
            }])
            .is_ok()
    );

    // Otherwise packets pass before their segmentation, whatever their size.
    for host in &cluster.hosts {
        let change = Change::SetGsoMaxSize {
            name: LinkName::new("eth1").unwrap(),
            size: 1000,
        };
        let netlink = Netlink::open_in(host.netns()).unwrap();
        assert!(
            netlink
                .apply(&[Op {
                    netns: None,
                    change
                }])
                .is_ok()
        );
    }
}

/// A port of the switch may carry four bytes more than its MTU, for a VLAN tag.
#[track_caller]
fn wait_for_mtu(workload: &NetNs, mtu: u32) {
    let netlink = Netlink::open_in(workload).unwrap();
    wait_until(&format!("the MTU is {mtu}"), TIMEOUT, || {
        let interface = netlink.interface("eth0").unwrap().unwrap();
        (mtu..=mtu + 4).contains(&interface.mtu)
    });
}

/// Returns each block after it has arrived completely.
fn serve_echo(netns: &NetNs) {
    let listener = netns.run(|| TcpListener::bind("[::]:80")).unwrap().unwrap();
    thread::spawn(move || {
        while let Ok((mut stream, _)) = listener.accept() {
            thread::spawn(move || {
                let mut block = vec![0; BLOCK_LEN];
                while stream.read_exact(&mut block).is_ok() && stream.write_all(&block).is_ok() {}
            });
        }
    });
}

fn connect(from: &NetNs, to: IpAddr, port: u16) -> TcpStream {
    let stream = from.run(|| TcpStream::connect_timeout(&(to, port).into(), TIMEOUT));
    let stream = stream.unwrap().unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.set_write_timeout(Some(TIMEOUT)).unwrap();
    stream
}

#[track_caller]
fn transfer(mut stream: &TcpStream) {
    let mut block = vec![7; BLOCK_LEN];
    let outcome = stream
        .write_all(&block)
        .and_then(|()| stream.read_exact(&mut block));
    assert!(outcome.is_ok(), "{stream:?}: {outcome:?}");
}

const BLOCK_LEN: usize = 300_000;
const TIMEOUT: Duration = Duration::from_secs(30);
