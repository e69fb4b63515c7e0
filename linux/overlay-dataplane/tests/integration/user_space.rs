//! Networks whose tunnel is in user space: what stays in the kernel, and what each network has to itself.

use std::{
    fs,
    io::ErrorKind,
    net::{IpAddr, SocketAddr, UdpSocket},
    path::PathBuf,
    sync::Arc,
    thread,
    time::Duration,
};

use ipnet::IpNet;
use nix::sys::{
    resource::{Resource, getrlimit, setrlimit},
    socket::{
        setsockopt,
        sockopt::{IpFreebind, UdpGsoSegment},
    },
};
use overlay_dataplane::{
    Endpoint, Host, Interface, MacAddr, NetNs, Network, Service, Vni, Workload,
};
use socket2::{Domain, Socket, Type};
use test_harness::wait_until;

use crate::{
    cluster::{Cluster, Kind, block_on},
    isolation::packets::tunnelled,
    multicast::{answer_groups, call},
    programs::{answer_timeout, ask, ask_udp, expect, ip, serve, shell, udp_socket},
};

#[test(ordinary_user)]
fn local_traffic_needs_no_data_plane_and_remote_traffic_stops_without_one() {
    let cluster = Cluster::new(2);
    cluster.add_dual_stack_network(1, Kind::Encrypted);
    let service = Service::new("web").with_vip("1", ip("10.0.1.100"));
    cluster.update_all(|state| state.set_service("web", service.clone()));

    let client = cluster.add_dual_stack_workload(0, 11, &[1]);
    let neighbour = cluster.add_dual_stack_member(0, 12, &[1], Some("web"));
    serve(&neighbour, "near");
    answer_groups(&neighbour, "near".into());
    serve(&cluster.add_dual_stack_workload(1, 13, &[1]), "far");
    expect("far 10.0.1.11", || ask(&client, ip("10.0.1.13"), 80));

    // The neighbours have not spoken yet, so they still have to find each other's MAC address.
    block_on(cluster.planes[0].stop());
    expect("near 10.0.1.11", || ask(&client, ip("10.0.1.100"), 80));
    expect("near fd00:1::11", || ask(&client, ip("fd00:1::12"), 80));
    for group in ["239.2.2.3", "ff05::1:3"] {
        expect("near", || Some(call(&client, ip(group))));
    }
    assert_eq!(ask_udp(&udp_socket(&client, ip("10.0.1.13"), 80)), None);
}

#[test(namespaces)]
fn the_tunnel_sees_no_traffic_between_local_workloads() {
    let cluster = Cluster::new(1);
    cluster.add_dual_stack_network(1, Kind::Encrypted);
    let client = cluster.add_dual_stack_workload(0, 11, &[1]);
    serve(&cluster.add_dual_stack_workload(0, 12, &[1]), "near");

    // The tunnel stays, but has no host to which it would copy the workloads' multicast.
    cluster.add_remote_endpoint(1);
    cluster.update_all(|state| state.remove_host("absent"));
    let packets = cluster.planes[0].stats().user_plane_packets;

    expect("near 10.0.1.11", || ask(&client, ip("10.0.1.12"), 80));
    expect("near fd00:1::11", || ask(&client, ip("fd00:1::12"), 80));

    let stats = cluster.planes[0].stats();
    assert_eq!(stats.user_plane_packets, packets);
    for reason in ["unknown_neighbour", "hairpin"] {
        assert_eq!(stats.user_plane_drops[reason], 0, "{reason}");
    }
}

/// GRO makes such messages if the sender has the same source port for both networks.
#[test(namespaces, programs("ethtool", "ip", "nft"))]
fn a_message_with_datagrams_of_two_networks_reaches_both() {
    let cluster = Cluster::with_prepared_hosts(2, |lab, host| {
        // A batch that is not segmented on its way arrives just like a merged one.
        let offload = "tx on tx-udp-segmentation on";
        shell(host.netns(), &format!("ethtool -K eth1 {offload}"));
        let ports = "ip -o link show type veth | awk -F '[ @]' '{ print $2 }'";
        shell(
            lab.switch(),
            &format!("for port in $({ports}); do ethtool -K $port {offload}; done"),
        );
    });
    for network in [1, 2] {
        cluster.add_network(network, |network| Kind::UserSpace.configure(network));
    }
    cluster.add_workload(0, 11, &[1, 2], None);
    let server = cluster.add_workload(1, 12, &[1, 2], None);
    let socket = server
        .run(|| UdpSocket::bind("0.0.0.0:9"))
        .unwrap()
        .unwrap();
    socket.set_read_timeout(Some(answer_timeout())).unwrap();

    let datagrams = [1, 2, 1].map(|network| {
        let addr = [10, 0, network, 12].into();
        let vni = 4096 + u32::from(network);
        tunnelled(vni, MacAddr::from_ipv4(addr), (addr, 9).into(), &[network])
    });

    // Without its rules, a host lets any process send tunnel packets.
    block_on(cluster.planes[0].stop());
    shell(cluster.hosts[0].netns(), "nft flush ruleset");
    let sender = udp_socket(cluster.hosts[0].netns(), cluster.addr(1), 4789);
    let segment_len = i32::try_from(datagrams[0].len()).unwrap();
    setsockopt(&sender, UdpGsoSegment, &segment_len).unwrap();
    sender.send(&datagrams.concat()).unwrap();

    let mut received = [[0]; 3];
    for payload in &mut received {
        socket.recv(payload).unwrap();
    }
    received.sort_unstable();
    assert_eq!(received, [[1], [1], [2]]);
    assert_eq!(cluster.planes[1].stats().user_plane_packets["merged"], 3);
}

#[test(namespaces)]
fn each_network_has_a_thread_and_a_workload_adds_no_socket() {
    let cluster = Cluster::new(1);
    for network in [1, 2] {
        cluster.add_network(network, |network| Kind::Encrypted.configure(network));
    }
    for number in 11..14 {
        cluster.add_workload(0, number, &[1, 2], None);
    }
    assert!(tunnel_threads().is_empty());
    for network in [1, 2] {
        cluster.add_remote_endpoint(network);
    }

    let table = cluster.hosts[0].run(|| fs::read_to_string("/proc/thread-self/net/packet"));
    let packet_sockets = table.unwrap().unwrap().lines().skip(1).count();
    assert_eq!((tunnel_threads().len(), packet_sockets), (2, 2));

    cluster.update_all(|state| {
        for number in 11..14 {
            state.remove_workload(format!("w{number}"));
        }
        state.remove_network("2");
    });
    wait_until("a thread ends", answer_timeout(), || {
        tunnel_threads().len() == 1
    });
}

/// The kernel would prefer the newer socket, and neither of these options needs a privilege.
#[test(namespaces)]
fn no_other_program_can_bind_the_address_of_a_tunnel() {
    let cluster = Cluster::new(1);
    cluster.add_network(1, |network| Kind::Encrypted.configure(network));
    cluster.add_remote_endpoint(1);

    let socket = cluster.hosts[0].run(|| Socket::new(Domain::IPV4, Type::DGRAM, None));
    let socket = socket.unwrap().unwrap();
    socket.set_reuse_address(true).unwrap();
    setsockopt(&socket, IpFreebind, &true).unwrap();

    let addr = SocketAddr::new(ip("254.0.16.1"), 4790);
    assert_eq!(
        socket.bind(&addr.into()).map_err(|error| error.kind()),
        Err(ErrorKind::AddrInUse)
    );
}

#[test(slow, namespaces)]
fn a_new_session_begins_before_the_counters_of_removed_networks_are_freed() {
    raise_limit_on_open_files();
    let cluster = Cluster::new(2);
    cluster.add_network(1, |network| Kind::Encrypted.configure(network));
    let client = cluster.add_workload(0, 11, &[1], None);
    serve(&cluster.add_workload(1, 12, &[1], None), "far");

    let session = || fs::read_to_string(cluster.state_dir(0).join("session")).unwrap();
    let first_session = session();
    for round in 0..11 {
        assert_eq!(session(), first_session);
        let numbers = 100 * round..100 * (round + 1);
        cluster.planes[0].update(|state| {
            for number in numbers.clone() {
                state
                    .set_network(format!("n{number}"), numbered_network(number))
                    .unwrap();
                let remote = Interface::new(format!("n{number}"), addr(number, 2));
                state
                    .set_endpoint("far", Endpoint::new("1", remote))
                    .unwrap();
            }
        });
        assert_eq!(cluster.sync(0).check(), Ok(()));
        cluster.planes[0].update(|state| {
            for number in numbers {
                state.remove_network(format!("n{number}"));
            }
        });
        assert_eq!(cluster.sync(0).check(), Ok(()));
    }

    wait_until("a new session begins", answer_timeout(), || {
        session() != first_session
    });
    expect("far 10.0.1.11", || ask(&client, ip("10.0.1.12"), 80));
}

#[test(slow, namespaces)]
fn five_hundred_idle_networks_never_wake_up_and_take_little_memory() {
    raise_limit_on_open_files();
    let cluster = Cluster::new(1);
    let before = resident_bytes();

    let namespaces = [(); 25].map(|()| Arc::new(NetNs::create().unwrap()));
    cluster.update_all(|state| {
        state.set_host("far", Host::new(ip("192.0.2.99")));
        for (index, netns) in namespaces.iter().enumerate() {
            let mut workload = Workload::new(Arc::clone(netns), []);
            for number in 20 * index..20 * (index + 1) {
                let network = numbered_network(number);
                state.set_network(number.to_string(), network).unwrap();

                let interface = |host| Interface::new(number.to_string(), addr(number, host));
                workload.interfaces.push(interface(1));
                state
                    .set_endpoint("far", Endpoint::new("far", interface(2)))
                    .unwrap();
            }
            state.set_workload(index.to_string(), workload).unwrap();
        }
    });

    // Networks must not keep their buffers either, even if all of them have needed some at the same time.
    let socket = |number: usize| udp_socket(&namespaces[number / 20], addr(number, 2), 9);
    for socket in Vec::from_iter((0..500).map(socket)) {
        socket.send(b"?").unwrap();
    }
    wait_until("all have sent", answer_timeout(), || {
        cluster.planes[0].stats().user_plane_packets["sealed"] == 500
    });
    assert_eq!(tunnel_threads().len(), 500);

    wait_until(
        "no thread runs for a second",
        Duration::from_secs(30),
        || {
            let before = scheduler_statistics();
            thread::sleep(Duration::from_secs(1));
            scheduler_statistics() == before
        },
    );
    wait_until("they take at most 100 MB", Duration::from_secs(30), || {
        resident_bytes() - before <= 100_000_000
    });
}

/// An encrypted network, out of a few thousand.
fn numbered_network(number: usize) -> Network {
    let vni = Vni::new(5000 + u32::try_from(number).unwrap()).unwrap();
    let mut network = Network::new(vni, IpNet::new(addr(number, 0), 24).unwrap());
    Kind::Encrypted.configure(&mut network);
    network
}

fn addr(network: usize, host: u8) -> IpAddr {
    let [.., high, low] = network.to_be_bytes();
    [10, 1 + high, low, host].into()
}

fn raise_limit_on_open_files() {
    let (_, hard_limit) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, hard_limit, hard_limit).unwrap();
}

/// Their directories in `/proc`.
fn tunnel_threads() -> Vec<PathBuf> {
    let threads = fs::read_dir("/proc/self/task").unwrap();
    threads
        .map(|thread| thread.unwrap().path())
        .filter(|dir| {
            fs::read_to_string(dir.join("comm")).is_ok_and(|name| name.starts_with("tunnel-"))
        })
        .collect()
}

fn scheduler_statistics() -> Vec<String> {
    let read = |dir: PathBuf| fs::read_to_string(dir.join("schedstat")).unwrap();
    tunnel_threads().into_iter().map(read).collect()
}

fn resident_bytes() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kibibytes: u64 = line.unwrap().trim_end_matches("kB").trim().parse().unwrap();
    kibibytes * 1024
}
