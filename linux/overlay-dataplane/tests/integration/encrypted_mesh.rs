//! The ingress network gets keys while its published ports are in use.

use std::{
    io::{self, Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    os::fd::AsRawFd,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

use nix::{ifaddrs::getifaddrs, sys::socket::bind};
use overlay_dataplane::NetNs;
use socket2::{Domain, SockRef, Socket, Type};
use test_harness::scaled;

use crate::{
    cluster::{Cluster, Kind, block_on, use_fast_path},
    programs::{ask, connect, expect, ip, serve, shell, udp_socket},
    published_ports::publish,
};

const SECRET: &[u8] = b"password=correct-horse;";

#[test(namespaces)]
fn connections_survive_and_become_unreadable() {
    change_keys_under_traffic();
}

#[test(root)]
fn connections_on_the_fast_path_survive_and_become_unreadable() {
    use_fast_path();
    change_keys_under_traffic();
}

fn change_keys_under_traffic() {
    let cluster = Cluster::new(2);
    publish(&cluster);
    cluster.add_dual_stack_network(1, Kind::Kernel);
    let neighbour = cluster.add_dual_stack_workload(0, 12, &[1]);
    let server = cluster.add_workload(1, 11, &[0], Some("web"));
    let listener = server.run(|| TcpListener::bind("[::]:80"));
    let listener = listener.unwrap().unwrap();
    cluster.wait_for_fast_path();

    // Each kind of client has NAT of its own.
    let entry: &NetNs = cluster.hosts[0].netns();
    let open = |(client, addr)| {
        let client = connect(client, ip(addr), 8080).unwrap();
        [client, listener.accept().unwrap().0]
    };
    let clients = [
        (&*cluster.client, "192.0.2.10"),
        (&*cluster.client, "fd99::10"),
        (entry, "192.0.2.10"),
        (entry, "127.0.0.1"),
        (entry, "::1"),
        (&*neighbour, "192.0.2.10"),
        (&*neighbour, "fd99::10"),
    ];
    let [busy, upload_first, download_first] = [(); 3].map(|()| clients.map(open));
    assert!(is_readable(&cluster, || transfer(&busy[0][0], &busy[0][1])));

    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        for [client, server] in &busy {
            scope.spawn(|| stream(client, server, &is_done));
            scope.spawn(|| stream(server, client, &is_done));
        }

        // The hosts get the keys at different times.
        for host in 0..2 {
            thread::sleep(Duration::from_millis(300));
            cluster.set_ingress(host, Kind::Encrypted);
        }
        is_done.store(true, Ordering::Relaxed);
    });

    // It matters which side of an idle connection speaks first, because only a client's packet could bring
    // back a lost conntrack entry.
    let downloads = download_first
        .iter()
        .map(|[client, server]| [server, client]);
    for [first, second] in upload_first.iter().map(<[_; 2]>::each_ref).chain(downloads) {
        assert!(!is_readable(&cluster, || {
            transfer(first, second);
            transfer(second, first);
        }));
    }

    // A restored backup can take the keys away again.
    for host in 0..2 {
        cluster.set_ingress(host, Kind::Kernel);
    }
    for [client, server] in &download_first {
        transfer(server, client);
    }
}

#[test(namespaces)]
fn clients_of_a_guest_and_of_a_container_get_the_segment_size_of_an_encrypted_tunnel() {
    for is_guest in [false, true] {
        let cluster = Cluster::new(2);
        cluster.add_dual_stack_network(1, Kind::Kernel);
        publish(&cluster);
        let guest = is_guest.then(|| cluster.add_guest(1, 11, 1, Some("web")));
        match &guest {
            Some(guest) => serve(guest.netns(), "web"),
            None => serve(&cluster.add_workload(1, 11, &[0], Some("web")), "web"),
        }

        // 1,500 bytes, less 82 for the tunnel, the headers of IP and TCP, and 12 for timestamps.
        for kind in [Kind::Kernel, Kind::Encrypted] {
            for host in 0..2 {
                cluster.set_ingress(host, kind);
            }
            for (addr, mss) in [("192.0.2.10", "1366"), ("fd99::10", "1346")] {
                expect(mss, || {
                    let stream = connect(&cluster.client, ip(addr), 8080).ok()?;
                    Some(SockRef::from(&stream).tcp_mss().ok()?.to_string())
                });
            }
        }
    }
}

#[test(namespaces, programs("ip"))]
fn requests_do_not_follow_the_default_route_while_the_ingress_device_is_missing() {
    let cluster = Cluster::new(2);
    for host in 0..2 {
        cluster.set_ingress(host, Kind::Encrypted);
    }
    publish(&cluster);
    serve(&cluster.add_workload(1, 11, &[0], Some("web")), "web");

    let entry: &NetNs = cluster.hosts[0].netns();
    shell(
        entry,
        "ip route replace default via 192.0.2.11; ip -6 route replace default via fd99::11",
    );
    for addr in ["192.0.2.10", "fd99::10"] {
        expect("true", || {
            Some(ask(&cluster.client, ip(addr), 8080).is_some().to_string())
        });
    }

    block_on(cluster.planes[0].stop());
    shell(entry, "ip link del swarm-ingress");
    for client in [&*cluster.client, entry] {
        for addr in ["192.0.2.10", "fd99::10"] {
            let is_leaked = is_readable(&cluster, || {
                // A local sender is told that its datagram was dropped.
                let _ = udp_socket(client, ip(addr), 8080).send(SECRET);
                thread::sleep(Duration::from_millis(100));
            });
            assert!(!is_leaked, "{addr}");
        }
    }
}

/// Sends until `is_done`, and checks that all of it arrives.
fn stream(mut from: &TcpStream, mut to: &TcpStream, is_done: &AtomicBool) {
    set_timeouts(from, to);
    thread::scope(|scope| {
        let received = scope.spawn(move || io::copy(&mut to, &mut io::sink()));

        let block = SECRET.repeat(2000);
        let mut sent = 0;
        while !is_done.load(Ordering::Relaxed) {
            from.write_all(&block).unwrap();
            sent += block.len() as u64;
            thread::sleep(Duration::from_millis(10));
        }
        from.shutdown(Shutdown::Write).unwrap();
        let received = received.join().unwrap().map_err(|error| error.kind());
        assert_eq!(received, Ok(sent), "{from:?} to {to:?}");
    });
}

/// Sends several full segments.
fn transfer(mut from: &TcpStream, mut to: &TcpStream) {
    set_timeouts(from, to);
    let block = SECRET.repeat(400);
    from.write_all(&block).unwrap();

    let mut received = vec![0; block.len()];
    to.read_exact(&mut received)
        .unwrap_or_else(|error| panic!("{from:?} to {to:?}: {error}"));
    assert!(received == block);
}

fn set_timeouts(from: &TcpStream, to: &TcpStream) {
    let timeout = Some(scaled(Duration::from_secs(20)));
    from.set_write_timeout(timeout).unwrap();
    to.set_read_timeout(timeout).unwrap();
}

/// Whether the secret passes the uplink of host 1, which no client talks to, while `traffic` runs.
fn is_readable(cluster: &Cluster, traffic: impl FnOnce()) -> bool {
    let open = || {
        let mut links = getifaddrs().unwrap();
        let uplink = links.find_map(|link| {
            let addr = *link.address?.as_link_addr()?;
            (link.interface_name == "eth1").then_some(addr)
        });

        let all_protocols = i32::from(3_u16.to_be()).into();
        let capture =
            Socket::new(Domain::PACKET, Type::RAW.nonblocking(), Some(all_protocols)).unwrap();
        bind(capture.as_raw_fd(), &uplink.unwrap()).unwrap();
        capture
    };
    let mut capture = cluster.hosts[1].run(open).unwrap();

    // Discard what the socket has received from other links before it was bound.
    let mut buffer = vec![0; 1 << 17];
    while capture.read(&mut buffer).is_ok() {}
    traffic();

    while let Ok(len) = capture.read(&mut buffer) {
        if buffer[..len]
            .windows(SECRET.len())
            .any(|part| part == SECRET)
        {
            return true;
        }
    }
    false
}
