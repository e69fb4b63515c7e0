//! Queries and packets wait while no data plane runs.

use std::{
    io::{self, Read, Write},
    net::{TcpStream, UdpSocket},
    sync::Arc,
    time::Duration,
};

use overlay_dataplane::{
    DataPlane, Endpoint, Interface, NetNs, Protocol, Service, Workload, dns::SERVER_ADDR,
};
use test_harness::wait_until;

use crate::{
    cluster::{Cluster, Kind, block_on},
    dns::{exchange, query},
    programs::{ask, ask_udp, connect, expect, ip, serve, shell, udp_socket},
};

#[test(ordinary_user)]
fn queries_wait_until_the_next_data_plane_knows_the_names() {
    let mut cluster = cluster_with_keeper(1);
    cluster.add_network(1, |_| {});
    let client = cluster.add_workload(0, 11, &[1], None);
    cluster.add_workload(0, 12, &[1], None);

    let udp = dns_socket(&client);
    let mut established = connect(&client, SERVER_ADDR.into(), 53).unwrap();
    established.write_all(&tcp_query()).unwrap();
    assert!(tcp_answer(&mut established).ends_with(&[10, 0, 1, 12]));

    // Half of a query has arrived when the data plane stops.
    let query_in_parts = tcp_query();
    let (first_part, second_part) = query_in_parts.split_at(9);
    established.write_all(first_part).unwrap();
    exchange(&udp, &query(1, &["w12"]));
    block_on(cluster.planes[0].stop());

    udp.send(&query(2, &["w12"])).unwrap();
    established.write_all(second_part).unwrap();
    let mut new = connect(&client, SERVER_ADDR.into(), 53).unwrap();
    new.write_all(&tcp_query()).unwrap();

    // This data plane ends before it knows anything. The next one learns the names last.
    block_on(start_paused(&cluster).stop());
    take_over(&mut cluster);
    let plane = &cluster.planes[0];
    let endpoint = plane.read(|state| state.endpoint("w12", "1").unwrap().clone());
    plane.update(|state| state.remove_endpoint("w12", "1"));

    let early = udp_socket(&client, SERVER_ADDR.into(), 53);
    early.send(&query(3, &["w12"])).unwrap();
    let outcome = early.recv(&mut [0; 512]).map_err(|error| error.kind());
    assert_eq!(outcome, Err(io::ErrorKind::WouldBlock));

    plane
        .update(|state| state.set_endpoint("w12", endpoint))
        .unwrap();
    plane.serve();
    assert!(receive(&udp).ends_with(&[10, 0, 1, 12]));
    assert!(tcp_answer(&mut established).ends_with(&[10, 0, 1, 12]));
    assert!(tcp_answer(&mut new).ends_with(&[10, 0, 1, 12]));
    remove(&cluster);
}

#[test(ordinary_user)]
fn datagrams_of_an_encrypted_network_wait_in_both_directions() {
    let mut cluster = cluster_with_keeper(2);
    cluster.add_dual_stack_network(1, Kind::Encrypted);
    let near = cluster.add_dual_stack_workload(0, 11, &[1]);
    let far = cluster.add_dual_stack_workload(1, 12, &[1]);
    serve(&near, "near");
    serve(&far, "far");

    let inbound = udp_socket(&far, ip("10.0.1.11"), 80);
    expect("near 10.0.1.12", || ask_udp(&inbound));
    block_on(cluster.planes[0].stop());

    // The second one also needs neighbour discovery.
    let outbound = [ip("10.0.1.12"), ip("fd00:1::12")].map(|to| udp_socket(&near, to, 80));
    for socket in outbound.iter().chain([&inbound]) {
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        socket.send(b"?").unwrap();
    }

    take_over(&mut cluster);
    cluster.planes[0].serve();
    assert_eq!(receive(&inbound), b"near 10.0.1.12\n");
    assert_eq!(receive(&outbound[0]), b"far 10.0.1.11\n");
    assert_eq!(receive(&outbound[1]), b"far fd00:1::11\n");
    remove(&cluster);
}

/// Version 0.3 had none, and a locked manager stays paused.
#[test(namespaces, programs("ip"))]
fn a_paused_data_plane_adds_missing_tunnel_devices_once_it_knows_all_workloads() {
    let mut cluster = cluster_with_keeper(2);
    cluster.add_network(1, |network| Kind::Encrypted.configure(network));
    let client = cluster.add_workload(0, 11, &[1], None);
    let neighbour = cluster.add_workload(0, 12, &[1], None);
    serve(&neighbour, "near");
    serve(&cluster.add_workload(1, 13, &[1], None), "far");

    block_on(cluster.planes[0].stop());
    shell(cluster.hosts[0].netns(), "ip link delete ov001001");
    take_over(&mut cluster);
    let plane = &cluster.planes[0];
    let late = plane.read(|state| state.workload("w12").unwrap().clone());
    plane.update(|state| state.remove_workload("w12"));
    plane.serve();

    exchange(&dns_socket(&client), &query(1, &["w13"]));
    assert_eq!(ask(&client, ip("10.0.1.13"), 80), None);
    shell(&neighbour, "ip link show eth0");

    plane
        .update(|state| state.set_workload("w12", late))
        .unwrap();
    expect("far 10.0.1.11", || ask(&client, ip("10.0.1.13"), 80));
    expect("near 10.0.1.11", || ask(&client, ip("10.0.1.12"), 80));
    remove(&cluster);
}

/// The links of version 0.3 had the kernel's default for `gso_max_size`.
#[test(namespaces, programs("ip", "nft"))]
fn a_paused_data_plane_takes_over_a_network_of_version_0_3_that_needs_no_tunnel() {
    let mut cluster = cluster_with_keeper(1);
    cluster.add_network(1, |network| Kind::Encrypted.configure(network));
    let client = cluster.add_workload(0, 11, &[1], None);
    serve(&cluster.add_workload(0, 12, &[1], None), "near");
    let link = cluster.planes[0]
        .settings("w11")
        .unwrap()
        .host_link
        .unwrap();

    block_on(cluster.planes[0].stop());
    let script = format!(
        "ip link set {link} gso_max_size 65536; nft flush chain netdev swarm-switch send-4097"
    );
    shell(cluster.hosts[0].netns(), &script);
    take_over(&mut cluster);
    cluster.planes[0].serve();

    expect("near 10.0.1.11", || ask(&client, ip("10.0.1.12"), 80));
    remove(&cluster);
}

#[test(ordinary_user)]
fn a_flood_fills_only_the_queue_of_its_own_network() {
    let mut cluster = cluster_with_keeper(2);
    for network in [1, 2] {
        cluster.add_network(network, |network| Kind::Encrypted.configure(network));
    }
    serve(&cluster.add_workload(0, 11, &[1, 2], None), "near");
    let far = cluster.add_workload(1, 12, &[1, 2], None);

    // The flood goes to another port, or it would fill the server's socket too.
    let loud = udp_socket(&far, ip("10.0.1.11"), 9);
    let quiet = udp_socket(&far, ip("10.0.2.11"), 80);
    expect("near 10.0.1.12", || ask(&far, ip("10.0.1.11"), 80));
    expect("near 10.0.2.12", || ask_udp(&quiet));
    block_on(cluster.planes[0].stop());

    // Small datagrams take whatever room the large ones have left.
    let sealed = || cluster.planes[1].stats().user_plane_packets["sealed"];
    for (len, count) in [(1200, 30_000), (1, 1000)] {
        let goal = sealed() + count;
        wait_until("the flood has left", TIMEOUT, || {
            for _ in 0..1000 {
                loud.send(&[0; 1200][..len]).unwrap();
            }
            sealed() >= goal
        });
    }
    quiet.set_read_timeout(Some(TIMEOUT)).unwrap();
    quiet.send(&[0; 1000]).unwrap();

    take_over(&mut cluster);
    cluster.planes[0].serve();
    assert_eq!(receive(&quiet), b"near 10.0.2.12\n");
    assert!(cluster.planes[0].stats().user_plane_drops["receive_buffer_full"] > 0);
    remove(&cluster);
}

#[test(ordinary_user)]
fn no_name_resolves_without_a_data_plane() {
    let cluster = cluster_with_keeper(1);
    cluster.add_network(1, |_| {});
    let client = cluster.add_workload(0, 11, &[1], None);
    exchange(&dns_socket(&client), &query(1, &["w11"]));
    block_on(cluster.planes[0].stop());

    let dns = udp_socket(&client, SERVER_ADDR.into(), 53);
    dns.send(&query(1, &["example", "com"])).unwrap();
    let outcome = dns.recv(&mut [0; 512]).map_err(|error| error.kind());
    assert_eq!(outcome, Err(io::ErrorKind::WouldBlock));
    remove(&cluster);
}

#[test(namespaces)]
fn no_socket_stays_when_its_workload_or_the_whole_network_is_removed() {
    let mut cluster = cluster_with_keeper(1);
    let [removed, forgotten, last] =
        [11, 12, 13].map(|number| cluster.add_workload(0, number, &[], None));
    for netns in [&removed, &forgotten, &last] {
        exchange(&dns_socket(netns), &query(1, &["w1"]));
    }

    cluster.planes[0].update(|state| state.remove_workload("w11"));
    wait_until("the socket is closed", TIMEOUT, || is_port_free(&removed));

    block_on(cluster.planes[0].stop());
    take_over(&mut cluster);
    cluster.planes[0].update(|state| state.remove_workload("w12"));
    cluster.planes[0].serve();
    wait_until("the socket is closed", TIMEOUT, || is_port_free(&forgotten));

    block_on(cluster.planes[0].stop());
    assert!(!is_port_free(&last));
    remove(&cluster);
    assert!(is_port_free(&last));
}

#[test(namespaces)]
fn the_first_pass_after_a_restart_can_publish_a_new_workload() {
    let mut cluster = Cluster::new(1);
    let service = Service::new("web").with_port(Protocol::Tcp, 8080, 80);
    cluster.update_all(|state| state.set_service("web", service.clone()));
    block_on(cluster.planes[0].stop());
    take_over(&mut cluster);

    let netns = Arc::new(NetNs::create().unwrap());
    serve(&netns, "web");
    let interface = Interface::new("ingress", ip("10.0.0.11"));
    let mut workload = Workload::new(netns, [interface.clone()]);
    workload.service = Some("web".into());
    let mut endpoint = Endpoint::new("0", interface);
    endpoint.service = Some("web".into());
    cluster.planes[0].update(|state| {
        state.set_workload("w11", workload).unwrap();
        state.set_endpoint("w11", endpoint).unwrap();
    });

    cluster.planes[0].resume();
    assert_eq!(cluster.sync(0).check(), Ok(()));
    expect("web 192.0.2.99", || {
        ask(&cluster.client, cluster.addr(0), 8080)
    });
    remove(&cluster);
}

/// The data plane of the first host keeps its sockets.
fn cluster_with_keeper(hosts: u8) -> Cluster {
    let mut cluster = Cluster::new(hosts);
    block_on(cluster.planes[0].stop());
    take_over(&mut cluster);
    cluster.planes[0].resume();
    cluster
}

fn start_paused(cluster: &Cluster) -> DataPlane {
    cluster.start_plane_with(0, |config| {
        config.is_paused = true;
        config.socket_hold_time = Some(Duration::from_secs(30));
    })
}

/// Replaces the stopped data plane of the first host by a paused one with its description.
fn take_over(cluster: &mut Cluster) {
    let plane = start_paused(cluster);
    cluster.planes[0].update(|old| plane.update(|new| std::mem::swap(old, new)));
    cluster.planes[0] = plane;
}

fn remove(cluster: &Cluster) {
    block_on(cluster.planes[0].stop());
    let state_dir = cluster.state_dir(0);
    let failures = cluster.hosts[0].run(|| overlay_dataplane::remove_all(&state_dir));
    assert_eq!(failures.unwrap(), []);
}

fn is_port_free(netns: &Arc<NetNs>) -> bool {
    let socket = netns.run(|| UdpSocket::bind((SERVER_ADDR, 1011)));
    socket.unwrap().is_ok()
}

fn dns_socket(netns: &NetNs) -> UdpSocket {
    let socket = udp_socket(netns, SERVER_ADDR.into(), 53);
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    socket
}

fn receive(socket: &UdpSocket) -> Vec<u8> {
    let mut buffer = [0; 512];
    let len = socket.recv(&mut buffer).unwrap();
    buffer[..len].to_vec()
}

fn tcp_query() -> Vec<u8> {
    let packet = query(1, &["w12"]);
    let len = u16::try_from(packet.len()).unwrap();
    [&len.to_be_bytes(), packet.as_slice()].concat()
}

fn tcp_answer(stream: &mut TcpStream) -> Vec<u8> {
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut len = [0; 2];
    stream.read_exact(&mut len).unwrap();

    let mut packet = vec![0; u16::from_be_bytes(len).into()];
    stream.read_exact(&mut packet).unwrap();
    packet
}

const TIMEOUT: Duration = Duration::from_secs(10);
