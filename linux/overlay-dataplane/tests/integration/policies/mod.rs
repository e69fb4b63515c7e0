//! Access policies and the counting of connections.

mod audit;
mod in_place;
mod model;
mod probes;
mod smuggling;
mod stale_hosts;
mod swarm;

use std::{
    io::{ErrorKind, Read, Write},
    net::{IpAddr, Ipv4Addr, TcpListener, UdpSocket},
    sync::Arc,
    thread,
    time::Duration,
};

use overlay_dataplane::{
    AccessPolicy, AccessRule, Interface, NetNs, Peer, Protocol, PublishedPort, Transport, Workload,
};
use test_harness::wait_until;

use self::swarm::{Swarm, is_answered, lan_addr, published, serve_all, vip};
use crate::{
    cluster::{Kind, block_on},
    programs::{
        answer_timeout, ask, ask_again, ask_udp, connect, expect, ip, serve_port, shell, udp_socket,
    },
};

#[test(slow, namespaces, programs("ip", "nft"))]
fn a_workload_with_net_admin_gets_around_no_policy() {
    for kind in [Kind::Kernel, Kind::UserSpace] {
        let swarm = Swarm::new(kind);
        swarm.set_policy(0, &allow_from("b"));
        swarm.set_policy(
            2,
            &AccessPolicy::default().allow_to("none".parse().unwrap()),
        );
        let (server, friend) = (&swarm.members[0], &swarm.members[2]);
        let (inside, outside) = (Sink::new(&server.netns), Sink::new(&swarm.cluster.client));
        inside
            .0
            .join_multicast_v4(&GROUP, &Ipv4Addr::new(10, 0, 1, 11))
            .unwrap();

        let targets = [
            "10.0.1.11",
            "fd00:1::11",
            "10.0.1.255",
            "239.1.2.3",
            "192.0.2.99",
            "fd99::99",
        ]
        .map(ip);
        for attacker in &swarm.members[4..6] {
            for script in [
                "nft flush ruleset",
                // Its own addresses may have been translated by the rules that are gone.
                "ip route replace default via 172.18.0.1 dev eth1 onlink",
                "ip addr add 10.0.1.200/32 dev eth0; ip route replace 10.0.1.11 dev eth0 src 10.0.1.200",
                "ip addr add 10.0.1.13/32 dev eth0; ip route replace 10.0.1.11 dev eth0 src 10.0.1.13",
                "ip link set eth0 address 02:42:0a:00:01:0d",
            ] {
                shell(
                    &attacker.netns,
                    &format!(
                        "ip neigh replace 10.0.1.11 lladdr 02:42:0a:00:01:0b dev eth0; {script}"
                    ),
                );
                targets
                    .iter()
                    .for_each(|to| Sink::send(&attacker.netns, *to));
            }
        }
        assert_eq!((inside.count(), outside.count()), (0, 0), "{kind:?}");

        // The same datagrams do arrive from a workload that may send them.
        targets.iter().for_each(|to| Sink::send(&friend.netns, *to));
        let counts = (inside.count_expecting(4), outside.count_expecting(2));
        assert_eq!(counts, (4, 2), "{kind:?}");
    }
}

#[test(slow, namespaces, programs("ip"))]
fn a_neighbour_that_routes_is_no_way_around_allow_to() {
    for kind in [Kind::Kernel, Kind::UserSpace] {
        let swarm = Swarm::new(kind);
        let outside = Sink::new(&swarm.cluster.client);
        shell(
            &swarm.members[0].netns,
            "echo 1 > /proc/sys/net/ipv4/ip_forward",
        );

        let senders = [2, 3].map(|index| &swarm.members[index].netns);
        for sender in senders {
            shell(sender, "ip route add 192.0.2.99 via 10.0.1.11");
        }

        let closed = AccessPolicy::default().allow_to("none".parse().unwrap());
        for (policy, arriving) in [(closed.clone().audit(), 2), (closed, 0)] {
            swarm.set_policy(1, &policy);
            for sender in senders {
                assert!(reaches(sender, ip("10.0.1.11"), 80));
                Sink::send(sender, ip("192.0.2.99"));
            }
            assert_eq!(outside.count_expecting(arriving), arriving, "{kind:?}");
        }
    }
}

#[test(slow, namespaces, programs("ip"))]
fn a_neighbour_cannot_pose_as_an_outside_server() {
    for kind in [Kind::Kernel, Kind::UserSpace] {
        let swarm = Swarm::new(kind);
        serve_port(&swarm.cluster.client, (ip("::"), 53).into(), "server");
        let (victim, attacker) = (&swarm.members[0], &swarm.members[5].netns);
        shell(
            &victim.netns,
            "for it in /proc/sys/net/ipv4/conf/*/rp_filter; do echo 0 > $it; done",
        );

        for is_ipv6 in [false, true] {
            let outside = lan_addr(99, is_ipv6);
            let on_bridge = swarm.cluster.sync(0).gateway_addresses["w0"][usize::from(is_ipv6)];
            let route = format!("ip route add {on_bridge} via {}", victim.addr(is_ipv6));
            shell(
                attacker,
                &format!("{route}; ip addr add {outside} dev lo nodad"),
            );
            let forger = attacker.run(|| UdpSocket::bind((outside, 53)));
            let forger = forger.unwrap().unwrap();

            // Audit mode proves that the attack would work.
            for policy in [allow_from("b").audit(), allow_from("b")] {
                swarm.set_policy(0, &policy);
                let flow = udp_socket(&victim.netns, outside, 53);
                flow.set_read_timeout(Some(answer_timeout())).unwrap();
                assert!(ask_udp(&flow).is_some());

                let port = flow.local_addr().unwrap().port();
                forger.send_to(b"forged", (on_bridge, port)).unwrap();
                if !policy.is_audit {
                    flow.set_read_timeout(Some(Duration::from_millis(1500)))
                        .unwrap();
                }
                let has_arrived = flow.recv(&mut [0; 8]).is_ok();
                assert_eq!(has_arrived, policy.is_audit, "{kind:?} {outside}");
            }
        }
    }
}

#[test(namespaces)]
fn removing_a_permission_ends_its_connections_in_both_directions() {
    let swarm = Swarm::new(Kind::Kernel);
    let [server, client, bystander] = [0, 3, 5].map(|index| &swarm.members[index].netns);
    let outside = &swarm.cluster.client;
    swarm.set_policy(0, &allow_from("b, c"));

    let streams = [
        connect(client, vip(0, false), 80),
        connect(client, lan_addr(99, true), 80),
        connect(client, lan_addr(10, false), published(0, 80)),
        connect(outside, lan_addr(11, false), published(0, 80)),
    ]
    .map(Result::unwrap);
    let kept = connect(bystander, vip(0, false), 80).unwrap();

    // These servers go on sending after one request.
    let feeds = [(server, ip("10.0.1.11")), (outside, lan_addr(99, false))].map(|(netns, addr)| {
        let (source, subscriber) = (Sink::new(netns).0, udp_socket(client, addr, SINK_PORT));
        source.set_read_timeout(Some(answer_timeout())).unwrap();
        subscriber.send(b"?").unwrap();
        let (_, to) = source.recv_from(&mut [0; 8]).unwrap();
        move || source.send_to(b"!", to).is_ok() && subscriber.recv(&mut [0; 8]).is_ok()
    });
    assert!(
        streams.iter().all(|stream| ask_again(stream).is_some()) && feeds.iter().all(|feed| feed())
    );

    swarm.set_policy(0, &allow_from("c").publish_from("none".parse().unwrap()));
    assert_eq!(
        streams.each_ref().map(|stream| ask_again(stream).is_some()),
        [false, true, false, false]
    );
    assert_eq!(feeds.each_ref().map(|feed| feed()), [false, true]);

    swarm.set_policy(
        1,
        &AccessPolicy::default().allow_to("none".parse().unwrap()),
    );
    assert!(ask_again(&streams[1]).is_none() && !feeds[1]());
    assert!(ask_again(&kept).is_some());
}

/// The short timeout stands in for a refusal, which also ends a conntrack entry, and for a client that
/// ignores the reset.
#[test(slow, namespaces)]
fn a_server_does_not_revive_a_connection_that_conntrack_has_forgotten() {
    let swarm = Swarm::new(Kind::Kernel);
    let host: &NetNs = swarm.cluster.hosts[0].netns();
    let [server, client] = [0, 2].map(|index| &*swarm.members[index].netns);
    for netns in [host, server] {
        let timeout = "/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_established";
        shell(netns, &format!("echo 2 > {timeout}"));
    }

    let published = Arc::new(NetNs::create().unwrap());
    let set_published = |policy: AccessPolicy| {
        let interface = Interface::new("1", ip("10.0.1.60"));
        let mut workload = Workload::new(Arc::clone(&published), [interface]);
        workload.host_ports = vec![PublishedPort::new(Protocol::Tcp, 9001, 9001)];
        workload.access = Some(policy);
        let plane = &swarm.cluster.planes[0];
        plane
            .update(|state| state.set_workload("lone", workload))
            .unwrap();
        swarm.cluster.update_all(|_| {});
    };

    let paths: [(&NetNs, &NetNs, IpAddr, u16); 3] = [
        (client, server, ip("10.0.1.11"), 9000),
        (client, host, lan_addr(10, false), 9000),
        (&swarm.cluster.client, &published, lan_addr(10, false), 9001),
    ];

    // Audit mode proves that the connections would otherwise come back.
    for policy in [AccessPolicy::closed().audit(), AccessPolicy::closed()] {
        set_published(AccessPolicy::default());
        (0..2).for_each(|service| swarm.set_policy(service, &AccessPolicy::default()));
        let connections = paths.map(|(client, server, addr, port)| {
            let listener = server.run(|| TcpListener::bind((ip("::"), port)));
            let listener = listener.unwrap().unwrap();
            let stream = connect(client, addr, port).unwrap();
            (stream, listener.accept().unwrap().0)
        });

        set_published(policy.clone());
        (0..2).for_each(|service| swarm.set_policy(service, &policy));
        thread::sleep(Duration::from_secs(3));

        let revived = connections.map(|(mut of_client, mut of_server)| {
            of_server.set_read_timeout(Some(answer_timeout())).unwrap();
            of_server.write_all(b"?").unwrap();
            of_client
                .set_read_timeout(Some(Duration::from_secs(2)))
                .unwrap();
            if of_client.read_exact(&mut [0]).is_ok() {
                of_client.write_all(b"!").unwrap();
            }
            of_server.read_exact(&mut [0]).map_err(|error| error.kind())
        });
        let expected = if policy.is_audit {
            Ok(())
        } else {
            Err(ErrorKind::ConnectionReset)
        };
        assert_eq!(revived, [expected; 3]);
    }
}

#[test(namespaces)]
fn a_policy_holds_while_no_data_plane_runs() {
    let swarm = Swarm::new(Kind::Kernel);
    swarm.set_policy(0, &allow_from("b"));
    swarm
        .cluster
        .planes
        .iter()
        .for_each(|plane| block_on(plane.stop()));

    let answers = [3, 5].map(|index| reaches(&swarm.members[index].netns, vip(0, false), 80));
    assert_eq!(answers, [true, false]);
}

#[test(namespaces)]
fn a_virtual_machine_is_protected_and_limited_like_any_workload() {
    let swarm = Swarm::new(Kind::Kernel);
    let guest = swarm.cluster.add_guest(0, 50, 1, Some("id-3"));
    serve_all(guest.netns());
    let (friend, stranger) = (&swarm.members[1].netns, &swarm.members[3].netns);
    expect("server 10.0.1.14", || ask(stranger, ip("10.0.1.50"), 80));

    let sink = Sink::new(guest.netns());
    swarm.set_policy(
        3,
        &allow_from("a:80").allow_to("192.0.2.99:81".parse().unwrap()),
    );
    swarm.set_policy(0, &allow_from("d"));
    swarm.set_policy(1, &allow_from("none"));

    for addr in ["10.0.1.50", "fd00:1::50"].map(ip) {
        let answers = [
            reaches(friend, addr, 80),
            reaches(friend, addr, 81),
            reaches(stranger, addr, 80),
        ];
        assert_eq!(answers, [true, false, false], "{addr}");
    }
    Sink::send(stranger, ip("10.0.1.255"));
    Sink::send(friend, ip("10.0.1.255"));
    assert_eq!(sink.count(), 0);

    let outside = lan_addr(99, false);
    let targets = [
        (outside, 81),
        (outside, 80),
        (vip(0, false), 80),
        (vip(1, false), 80),
    ];
    assert_eq!(
        targets.map(|(to, port)| reaches(guest.netns(), to, port)),
        [true, false, true, false]
    );

    // Broadcasts arrive from a client that may use their port.
    swarm.set_policy(3, &allow_from("a:9999/udp"));
    Sink::send(friend, ip("10.0.1.255"));
    assert_eq!(sink.count_expecting(1), 1);
}

#[test(namespaces)]
fn an_unlisted_member_has_the_permissions_of_its_service_but_gets_no_connections() {
    let swarm = Swarm::new(Kind::Kernel);
    swarm.set_policy(0, &allow_from("b"));
    swarm.cluster.update_all(|state| {
        for id in ["w2", "w3"] {
            let mut endpoint = state.endpoint(id, "1").unwrap().clone();
            endpoint.is_unlisted = true;
            state.set_endpoint(id, endpoint).unwrap();
        }
    });

    assert!(reaches(&swarm.members[2].netns, vip(0, false), 80));
    assert_eq!(ask(&swarm.members[0].netns, vip(1, false), 80), None);
}

#[test(namespaces, programs("nft"))]
fn the_counters_of_closed_ports_and_removed_workloads_leave_the_kernel_but_not_the_map() {
    let swarm = Swarm::new(Kind::Kernel);
    let plane = &swarm.cluster.planes[0];
    let list = || {
        shell(
            swarm.cluster.hosts[0].netns(),
            "nft list table inet swarm-access",
        )
    };

    assert!(reaches(
        &swarm.cluster.client,
        lan_addr(10, false),
        published(3, 80)
    ));
    assert!(reaches(&swarm.members[6].netns, lan_addr(99, true), 81));
    assert!(list().contains("192.0.2.99") && list().contains("fd99::99"));

    swarm.cluster.update_all(|state| {
        for id in ["w6", "w7"] {
            state.remove_endpoint(id, "ingress");
            state.remove_workload(id);
        }
    });
    assert!(!list().contains("elements"), "{}", list());

    let counted = plane
        .connections()
        .into_iter()
        .map(|connection| (connection.transport, connection.opened));
    let expected = [81, 8380].map(|port| (Transport::Port(Protocol::Tcp, port), 1));
    assert_eq!(counted.collect::<Vec<_>>(), expected);
}

#[test(namespaces)]
fn a_host_port_is_closed_to_the_workloads_of_other_hosts() {
    let swarm = Swarm::new(Kind::Kernel);
    let netns = Arc::new(NetNs::create().unwrap());
    let mut workload = Workload::new(Arc::clone(&netns), [Interface::new("1", ip("10.0.1.60"))]);
    workload
        .host_ports
        .push(PublishedPort::new(Protocol::Tcp, 9000, 80));
    workload.access = Some(allow_from("a:80"));
    swarm.cluster.planes[0]
        .update(|state| state.set_workload("lone", workload))
        .unwrap();
    swarm.cluster.update_all(|_| {});
    serve_all(&netns);

    let [friend, stranger, remote_stranger] = [0, 2, 3].map(|index| &swarm.members[index].netns);
    let clients = [
        friend,
        stranger,
        remote_stranger,
        &swarm.cluster.client,
        swarm.cluster.hosts[0].netns(),
    ];
    assert_eq!(
        clients.map(|client| reaches(client, lan_addr(10, false), 9000)),
        [true, false, false, true, true]
    );
}

#[test(namespaces)]
fn processes_are_outside_clients_except_on_the_hosts_of_members() {
    let swarm = Swarm::new(Kind::Kernel);
    let check = |clients: &str, expected: bool| {
        swarm.set_policy(
            0,
            &allow_from("none").publish_from(clients.parse().unwrap()),
        );

        // Repeated, so that the connections go to every member.
        for addr in ["127.0.0.1", "::1", "192.0.2.10", "fd99::10"].repeat(8) {
            let host = swarm.cluster.hosts[0].netns();
            assert_eq!(
                reaches(host, ip(addr), published(0, 80)),
                expected,
                "{clients}: {addr}"
            );
        }
    };
    check("none", true);

    swarm.cluster.update_all(|state| {
        state.remove_endpoint("w0", "ingress");
        state.remove_workload("w0");
    });
    check("192.0.2.99", false);
    check("192.0.2.10, fd99::10", true);
}

#[test(namespaces)]
fn connections_are_counted_by_service_and_outcome() {
    let swarm = Swarm::new(Kind::Kernel);
    let (server, outside) = (swarm.members[0].addr(true), lan_addr(99, false));
    let [friend, stranger] = [2, 5].map(|index| &swarm.members[index].netns);
    let older = connect(stranger, server, 81).unwrap();

    swarm.set_policy(0, &allow_from("b").audit());
    assert!(ask_again(&older).is_some());
    assert!(
        reaches(friend, server, 80) && reaches(friend, server, 80) && reaches(stranger, server, 80)
    );
    assert!(
        reaches(friend, outside, 81)
            && reaches(&swarm.cluster.client, lan_addr(10, false), published(3, 80))
    );

    swarm.set_policy(0, &allow_from("b"));
    assert!(!reaches(stranger, server, 80));

    // A client that is gone by now still counts for its service.
    swarm
        .cluster
        .update_all(|state| state.remove_endpoint("w5", "1"));

    let service = |index: usize| Peer::Service(format!("id-{index}").into());
    let expected = [
        (AccessRule::AllowFrom, service(1), service(0), 80, [2, 0, 0]),
        (AccessRule::AllowFrom, service(2), service(0), 80, [1, 1, 1]),
        (AccessRule::AllowFrom, service(2), service(0), 81, [1, 1, 0]),
        (
            AccessRule::AllowTo,
            service(1),
            Peer::Address(outside.into()),
            81,
            [1, 0, 0],
        ),
        (
            AccessRule::PublishFrom,
            Peer::Address(outside.into()),
            service(3),
            8380,
            [1, 0, 0],
        ),
    ];

    // The second reading must not count anything again.
    for _ in 0..2 {
        let counted = swarm.cluster.planes[0].connections().into_iter();
        let counted = counted.map(|count| {
            let Transport::Port(Protocol::Tcp, port) = count.transport else {
                panic!("{count:?}");
            };
            (
                count.rule,
                count.client,
                count.server,
                port,
                [count.opened, count.audited, count.denied],
            )
        });
        assert_eq!(counted.collect::<Vec<_>>(), expected);
    }
}

fn allow_from(services: &str) -> AccessPolicy {
    AccessPolicy::default().allow_from(services.parse().unwrap())
}

#[track_caller]
fn reaches(from: &NetNs, to: IpAddr, port: u16) -> bool {
    is_answered(from, to, Protocol::Tcp, port, true).unwrap()
}

/// Counts datagrams, so that it also notices those that could not be answered.
struct Sink(UdpSocket);

impl Sink {
    fn new(netns: &NetNs) -> Self {
        let socket = netns
            .run(|| UdpSocket::bind((ip("::"), SINK_PORT)))
            .unwrap()
            .unwrap();
        socket
            .set_read_timeout(Some(Duration::from_millis(1500)))
            .unwrap();
        Self(socket)
    }

    fn send(from: &NetNs, to: IpAddr) {
        let any = if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
        let socket = from.run(|| UdpSocket::bind(any)).unwrap().unwrap();
        socket.set_broadcast(true).unwrap();
        let _ = socket.send_to(b"!", (to, SINK_PORT));
    }

    fn count(&self) -> usize {
        std::iter::from_fn(|| self.0.recv(&mut [0; 8]).ok()).count()
    }

    /// Also counts them all, but waits longer for those that must arrive.
    fn count_expecting(&self, expected: usize) -> usize {
        let mut count = 0;
        wait_until("the datagrams arrive", Duration::from_secs(5), || {
            count += self.count();
            count >= expected
        });
        count
    }
}

const SINK_PORT: u16 = 9999;
const GROUP: Ipv4Addr = Ipv4Addr::new(239, 1, 2, 3);
