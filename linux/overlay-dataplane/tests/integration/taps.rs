//! A virtual machine behind a TAP device has all that a network namespace has.

use std::{
    fs,
    io::{Read, Write},
    net::{IpAddr, UdpSocket},
    sync::Arc,
    time::Duration,
};

use overlay_dataplane::{
    FailedObject, Interface, LinkName, NetNs, NetworkKind, PortKey, Protocol, PublishedPort,
    Service, State, Workload, host::link_index,
};
use overlay_lab::Guest;
use overlay_linux::{link::Netlink, nft::Nft};

use crate::{
    cluster::{Cluster, Kind, block_on},
    dns::{exchange, query},
    multicast::{answer_groups, call},
    programs::{ask, ask_again, ask_udp, connect, expect, ip, serve, shell, udp_socket},
    published_ports::{expect_all_paths, publish},
};

#[test(ordinary_user)]
fn a_guest_and_its_neighbours_reach_each_other_in_all_kinds_of_networks() {
    for (network, kind) in (1..).zip(Kind::ALL) {
        let cluster = Cluster::new(2);
        serve(&cluster.client, "outside");

        let number = network * 10;
        cluster.add_dual_stack_network(network, kind);
        let guest = cluster.add_guest(0, number, network, None);
        let near = cluster.add_dual_stack_workload(0, number + 1, &[network]);
        let far = cluster.add_dual_stack_workload(1, number + 2, &[network]);
        let other_guest = cluster.add_guest(0, number + 3, network, None);

        serve(guest.netns(), "guest");
        for (peer, last) in [&near, &far, other_guest.netns()].into_iter().zip(1..) {
            serve(peer, "peer");

            for prefix in [format!("10.0.{network}."), format!("fd00:{network}::")] {
                let own = ip(&format!("{prefix}{number}"));
                let other = ip(&format!("{prefix}{}", number + last));
                expect_tcp_and_udp(&format!("guest {other}"), peer, own, 80);
                expect_tcp_and_udp(&format!("peer {own}"), guest.netns(), other, 80);
            }
        }

        expect_tcp_and_udp("outside 192.0.2.10", guest.netns(), ip("192.0.2.99"), 80);
        expect_tcp_and_udp("outside fd99::10", guest.netns(), ip("fd99::99"), 80);
    }
}

#[test(namespaces)]
fn a_guest_resolves_names_with_udp_and_tcp() {
    let cluster = Cluster::new(1);
    cluster.add_network(1, |network| network.kind = NetworkKind::Internal);
    let guest = cluster.add_guest(0, 11, 1, None);
    serve(&cluster.add_workload(0, 12, &[1], None), "peer");
    expect("peer 10.0.1.11", || ask(guest.netns(), ip("10.0.1.12"), 80));

    let server = cluster.planes[0].settings("w11").unwrap().dns_server;
    let question = query(1, &["w12"]);
    let answer = exchange(&udp_socket(guest.netns(), server, 53), &question);
    assert!(answer.ends_with(&[10, 0, 1, 12]));

    let mut stream = connect(guest.netns(), server, 53).unwrap();
    let len = u16::try_from(question.len()).unwrap().to_be_bytes();
    stream.write_all(&[&len[..], &question].concat()).unwrap();
    let mut over_tcp = vec![0; 2 + answer.len()];
    stream.read_exact(&mut over_tcp).unwrap();
    assert_eq!(over_tcp[2..], answer);
}

#[test(namespaces)]
fn a_guest_uses_vips_with_its_own_address_and_its_udp_flows_follow_the_members() {
    let cluster = Cluster::new(2);
    cluster.add_dual_stack_network(1, Kind::Kernel);
    let guest = cluster.add_guest(0, 11, 1, Some(add_service(&cluster, "own", 101)));
    serve(guest.netns(), "itself");
    let first = cluster.add_guest(1, 12, 1, Some(add_service(&cluster, "db", 100)));
    serve(first.netns(), "first");

    for (vip, expected) in [
        ("10.0.1.100", "first 10.0.1.11"),
        ("fd00:1::100", "first fd00:1::11"),
        ("10.0.1.101", "itself 169.254.0.53"),
        ("fd00:1::101", "itself fd73:aeaa:b819:4::1"),
    ] {
        expect_tcp_and_udp(expected, guest.netns(), ip(vip), 80);
    }

    let socket = udp_socket(guest.netns(), ip("10.0.1.100"), 80);
    expect("first 10.0.1.11", || ask_udp(&socket));
    serve(&cluster.add_workload(1, 13, &[1], Some("db")), "second");
    cluster.update_all(|state| state.remove_endpoint("w12", "1"));
    expect("second 10.0.1.11", || ask_udp(&socket));
}

#[test(ordinary_user)]
fn a_guest_serves_published_ports_and_host_ports_with_the_address_of_the_client() {
    let cluster = Cluster::new(2);
    cluster.add_dual_stack_network(1, Kind::Encrypted);
    publish(&cluster);
    let guest = cluster.add_guest(1, 11, 1, Some("web"));
    serve(guest.netns(), "web");
    expect_all_paths(&cluster);

    cluster.planes[1].update(|state| {
        let mut workload = state.workload("w11").unwrap().clone();
        let ports =
            [Protocol::Tcp, Protocol::Udp].map(|protocol| PublishedPort::new(protocol, 9000, 80));
        workload.host_ports.extend(ports);
        state.set_workload("w11", workload).unwrap();
    });
    expect_tcp_and_udp("web 192.0.2.99", &cluster.client, cluster.addr(1), 9000);
}

/// The guest keeps the MTU with which it has started, so the router must tell it.
#[test(slow, namespaces)]
fn long_transfers_of_a_guest_work_also_after_the_mtu_has_fallen() {
    let cluster = Cluster::new(2);
    cluster.add_dual_stack_network(1, Kind::Kernel);
    let guest = cluster.add_guest(0, 11, 1, None);
    let peer = cluster.add_guest(1, 12, 1, None);
    assert_eq!(cluster.planes[0].settings("w11").unwrap().mtu, 1450);

    cluster.add_network(1, |network| {
        network.subnets.push("fd00:1::/64".parse().unwrap());
        network.path_mtu = Some(1400);
    });
    assert_eq!(cluster.planes[0].settings("w11").unwrap().mtu, 1350);

    serve(peer.netns(), "peer");
    for (to, own) in [("10.0.1.12", "10.0.1.11"), ("fd00:1::12", "fd00:1::11")] {
        expect(&format!("peer {own}"), || {
            let mut stream = connect(guest.netns(), ip(to), 80).ok()?;
            stream.write_all(&[b'x'; 50_000]).ok()?;
            ask_again(&stream)
        });
    }
}

#[test(ordinary_user)]
fn a_guest_sends_and_receives_multicast_and_broadcast() {
    for (network, kind) in (1..).zip([Kind::Kernel, Kind::Encrypted]) {
        let cluster = Cluster::new(2);
        let number = network * 10;
        cluster.add_dual_stack_network(network, kind);
        let caller = cluster.add_guest(0, number, network, None);
        let far = cluster.add_guest(1, number + 1, network, None);
        answer_groups(far.netns(), "guest".into());
        let near = cluster.add_dual_stack_workload(0, number + 2, &[network]);
        answer_groups(&near, "namespace".into());

        let subnet = format!("10.0.{network}.255");
        for to in ["239.2.2.3", &subnet, "255.255.255.255", "ff02::1"] {
            expect(&format!("{to}: guest namespace"), || {
                Some(format!("{to}: {}", call(caller.netns(), ip(to))))
            });
        }
    }
}

#[test(namespaces, programs("ip"))]
fn a_guest_reaches_neither_other_networks_nor_its_host_through_the_tap_device() {
    let cluster = Cluster::new(1);
    cluster.update_all(|state| state.set_control_ports([PortKey::new(Protocol::Tcp, 80)]));
    cluster.add_network(1, |_| {});
    cluster.add_network(2, |network| network.kind = NetworkKind::Internal);
    let guest = cluster.add_guest(0, 11, 1, None);
    let internal = cluster.add_guest(0, 12, 2, None);
    let host = cluster.hosts[0].netns();
    for netns in [host, &cluster.client, guest.netns(), internal.netns()] {
        serve(netns, "server");
    }

    expect_tcp_and_udp("server 192.0.2.10", guest.netns(), ip("192.0.2.99"), 80);
    assert_eq!(ask(guest.netns(), ip("10.0.2.12"), 80), None);
    assert_eq!(ask(guest.netns(), cluster.addr(0), 80), None);
    assert_eq!(ask(internal.netns(), ip("192.0.2.99"), 80), None);

    // The guest addresses the TAP device itself. The host would accept any source.
    shell(host, "echo 0 | tee /proc/sys/net/ipv4/conf/*/rp_filter");
    let mac = shell(host, "ip -br link show tap12 | awk '{ print $3 }'");
    let gateway = format!("10.0.2.1 dev eth0 lladdr {mac}");
    shell(internal.netns(), &format!("ip neigh replace {gateway}"));

    for (netns, to) in [
        (host, "192.0.2.10"),
        (host, "255.255.255.255"),
        (&cluster.client, "192.0.2.99"),
    ] {
        let receiver = netns.run(|| UdpSocket::bind("0.0.0.0:81"));
        let receiver = receiver.unwrap().unwrap();
        let sender = udp_socket(internal.netns(), ip("10.0.2.1"), 81);
        sender.set_broadcast(true).unwrap();
        sender.connect((ip(to), 81)).unwrap();
        assert_eq!(ask_udp(&sender), None);

        receiver.set_nonblocking(true).unwrap();
        assert!(receiver.recv(&mut [0; 8]).is_err(), "{to} has a datagram");
    }
}

#[test(ordinary_user)]
fn a_guest_keeps_its_connections_while_no_data_plane_runs_and_is_adopted() {
    let mut cluster = Cluster::new(2);
    cluster.add_dual_stack_network(1, Kind::Kernel);
    let db = cluster.add_workload(1, 12, &[1], Some(add_service(&cluster, "db", 100)));
    serve(&db, "db");
    let guest = cluster.add_guest(0, 11, 1, None);
    expect("db 10.0.1.11", || ask(guest.netns(), ip("10.0.1.100"), 80));
    let stream = connect(guest.netns(), ip("10.0.1.100"), 80).unwrap();
    let links = link_indexes(cluster.hosts[0].netns());

    // The new data plane gets the description without the open router.
    let old = cluster.planes.remove(0);
    block_on(old.stop());
    let workload = old.read(|state| state.workload("w11").unwrap().clone());
    let new = cluster.start_plane_with(0, |config| config.is_paused = true);
    old.update(|state| {
        state.remove_workload("w11");
        new.update(|empty| std::mem::swap(state, empty));
    });
    drop(old);
    expect("db 10.0.1.11", || ask_again(&stream));

    new.update(|state| state.set_workload("w11", workload))
        .unwrap();
    new.resume();
    assert_eq!(block_on(new.sync()).check(), Ok(()));
    expect("db 10.0.1.11", || ask_again(&stream));
    assert_eq!(link_indexes(cluster.hosts[0].netns()), links);
}

#[test(namespaces, programs("ip"))]
fn a_removed_guest_leaves_its_tap_device_as_it_was_and_nothing_else() {
    let cluster = Cluster::new(1);
    cluster.add_network(1, |_| {});
    let host = cluster.hosts[0].netns();
    test_harness::require_tun();
    shell(host, "ip tuntap add tap11 mode tap");
    shell(host, "ip tuntap add tap12 mode tap; ip link set tap12 up");
    let show = "ip -o link show up | cut -d: -f2; grep -c taps/ /proc/self/mounts || true";
    let before = shell(host, show);

    let _guests = [11, 12].map(|number| cluster.add_guest(0, number, 1, None));
    assert!(shell(host, show).contains("tap11"));
    cluster.update_all(|state| {
        state.remove_workload("w11");
        state.remove_workload("w12");
    });
    assert_eq!(shell(host, show), before);
    assert!(!fs::exists(cluster.state_dir(0).join("taps")).unwrap());

    let _guest = cluster.add_guest(0, 13, 1, None);
    block_on(cluster.planes[0].stop());
    let failures = host.run(|| overlay_dataplane::remove_all(&cluster.state_dir(0)));
    assert_eq!(failures.unwrap(), []);
    assert!(!shell(host, show).contains("tap13"));
    assert!(!fs::exists(cluster.state_dir(0).join("taps")).unwrap());
}

#[test(namespaces, programs("ip"))]
fn a_deleted_tap_device_is_a_failure_of_its_workload_until_it_exists_again() {
    let cluster = Cluster::new(1);
    cluster.add_network(1, |_| {});
    publish(&cluster);
    let host = cluster.hosts[0].netns();
    let _guest = cluster.add_guest(0, 11, 1, Some("web"));
    cluster.add_workload(0, 12, &[1], None);

    shell(host, "ip link del tap11");
    let index = host.run(|| link_index(&LinkName::new("tap11").unwrap()));
    assert_eq!(index.unwrap().unwrap(), None);

    // A pass that meets the deletion half-way can report a failure of the host.
    expect("failed", || {
        let report = cluster.sync(0);
        let workload = FailedObject::Workload("w11".into());
        let is_confined = report
            .failures
            .iter()
            .all(|failure| failure.object == workload);
        (is_confined && report.workload_failure("w11").is_some()).then(|| "failed".to_owned())
    });

    shell(host, "ip tuntap add tap11 mode tap");
    expect("[]", || Some(format!("{:?}", cluster.sync(0).failures)));
    let guest = cluster.add_guest(0, 11, 1, Some("web"));
    serve(guest.netns(), "web");
    expect_tcp_and_udp("web 192.0.2.99", &cluster.client, cluster.addr(0), 8080);
}

#[test(namespaces, programs("ip"))]
fn unusable_devices_are_refused_with_the_reason() {
    let cluster = Cluster::new(1);
    cluster.add_network(1, |_| {});
    let host = cluster.hosts[0].netns();
    let _attached = cluster.add_guest(0, 11, 1, None);
    let _free = Guest::start(host, "free").unwrap();
    shell(
        host,
        "ip tuntap add tun0 mode tun
         ip tuntap add port mode tap; ip link add br0 type bridge; ip link set port master br0
         ip tuntap add uplink mode tap; ip addr add 198.51.100.1/24 dev uplink",
    );

    let interface = Interface::new("1", ip("10.0.1.12"));
    for (device, count, reason) in [
        ("missing", 1, "no device missing"),
        ("eth1", 1, "not a TAP device"),
        ("tun0", 1, "not a TAP device"),
        ("port", 1, "a port of br0"),
        ("uplink", 1, "198.51.100.1"),
        ("tap11", 1, "workload w11"),
        ("free", 0, "exactly one"),
    ] {
        let interfaces = vec![interface.clone(); count];
        let workload = Workload::tap(LinkName::new(device).unwrap(), interfaces);
        let outcome = cluster.planes[0].update(|state| state.set_workload("w12", workload));
        let error = outcome.unwrap_err().to_string();
        assert!(error.contains(reason), "{device}: {error}");
    }
}

#[test(ordinary_user, programs("ip"))]
fn tap_devices_of_one_name_in_other_namespaces_are_connected_adopted_and_released() {
    test_harness::require_tun();
    let mut cluster = Cluster::new(1);
    cluster.add_network(1, |_| {});
    let db = Service::new("db").with_vip("1", ip("10.0.1.100"));
    cluster.update_all(|state| state.set_service("db", db.clone()));
    serve(&cluster.add_workload(0, 20, &[1], Some("db")), "db");

    let show = "ip -o link show up | cut -d: -f2";
    let jails = [(); 2].map(|()| Arc::new(NetNs::create().unwrap()));
    let before = shell(&jails[0], show);
    let mut guests = Vec::new();
    for (jail, number) in jails.iter().zip([11, 12]) {
        guests.push(cluster.add_jailed_guest(jail, number));
    }
    serve(guests[1].netns(), "guest");
    expect_tcp_and_udp("guest 10.0.1.11", guests[0].netns(), ip("10.0.1.12"), 80);
    expect("db 10.0.1.11", || {
        ask(guests[0].netns(), ip("10.0.1.100"), 80)
    });

    // A broadcast reaches the router, but not the programs in the jail.
    let monitor = jails[0]
        .run(|| UdpSocket::bind("0.0.0.0:9"))
        .unwrap()
        .unwrap();
    monitor
        .set_read_timeout(Some(Duration::from_millis(300)))
        .unwrap();
    let sender = guests[0]
        .netns()
        .run(|| UdpSocket::bind("0.0.0.0:0"))
        .unwrap()
        .unwrap();
    sender.set_broadcast(true).unwrap();
    sender.send_to(b"hello", "255.255.255.255:9").unwrap();
    assert!(monitor.recv(&mut [0; 8]).is_err());

    // The next data plane adopts the first guest, and releases the device of the second.
    let stream = connect(guests[0].netns(), ip("10.0.1.100"), 80).unwrap();
    let mut description = cluster.planes[0].read(State::description);
    description.workloads.remove("w12");
    block_on(cluster.planes.remove(0).stop());
    cluster.planes.push(cluster.start_plane(0));
    cluster.planes[0].replace(description).unwrap();
    assert_eq!(cluster.sync(0).check(), Ok(()));
    expect("db 10.0.1.11", || ask_again(&stream));
    assert_eq!(shell(&jails[1], show), before);

    cluster.update_all(|state| state.remove_workload("w11"));
    for jail in &jails {
        assert_eq!(shell(jail, show), before);
        let tables = Nft::open_in(jail)
            .unwrap()
            .with_owner("overlay-tap-tap0")
            .clear();
        assert_eq!(tables.unwrap().ops, [""; 0]);
    }
    assert!(!fs::exists(cluster.state_dir(0).join("taps")).unwrap());
}

/// Describes a service with the VIPs 10.0.1.LAST and fd00:1::LAST, and returns its name.
fn add_service(cluster: &Cluster, name: &'static str, last: u8) -> &'static str {
    let mut service = Service::new(name);
    let vips = vec![[10, 0, 1, last].into(), ip(&format!("fd00:1::{last}"))];
    service.vips.insert("1".into(), vips);

    cluster.update_all(|state| state.set_service(name, service.clone()));
    name
}

fn link_indexes(netns: &NetNs) -> Vec<u32> {
    let interfaces = Netlink::open_in(netns).unwrap().interfaces().unwrap();
    interfaces.iter().map(|interface| interface.index).collect()
}

#[track_caller]
fn expect_tcp_and_udp(expected: &str, from: &NetNs, to: IpAddr, port: u16) {
    expect(expected, || ask(from, to, port));

    let socket = udp_socket(from, to, port);
    expect(expected, || ask_udp(&socket));
}
