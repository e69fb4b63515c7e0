//! Traffic, the routing mesh and the diagnosis work on each kind of interface that hosts have.

use std::time::Duration;

use overlay_dataplane::{FastPath, FastPathObstacle, GroPort, Host, NetNs, Protocol, Service};
use overlay_lab::Lab;
use overlay_linux::proc_net::DropCounters;
use test_harness::wait_until;

use crate::{
    cluster::{Cluster, Kind},
    echo::echo_returns,
    presence,
    programs::{ask_udp, echo_block, expect, ip, serve, serve_echo, shell, udp_socket},
};

/// How host 0 is connected. The other machines keep their plain links.
struct Uplink {
    name: &'static str,
    /// Runs on the host, whose card is `eth1`, and creates `up0`, which gets the addresses.
    host: &'static str,
    /// Runs on the switch, where the host is at `port1`.
    switch: &'static str,
    /// Whether the host reaches even its neighbours through a gateway, which is the client.
    is_routed: bool,
    has_virtio_card: bool,
}

const PLAIN: Uplink = Uplink {
    name: "plain",
    host: "ip link set eth1 down; ip link set eth1 name up0",
    switch: "",
    is_routed: false,
    has_virtio_card: false,
};
const BRIDGE: Uplink = Uplink {
    name: "bridge",
    host: "ip link add up0 type bridge; ip link set eth1 master up0",
    ..PLAIN
};

const IN_NAMESPACES: [Uplink; 3] = [
    PLAIN,
    Uplink {
        // The card answers ARP for its macvlan's address too, and here it always wins.
        name: "macvlan",
        host: "ip link add up0 link eth1 type macvlan mode bridge
               sysctl -w net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.eth1.rp_filter=0
               sysctl -w net.ipv4.conf.up0.arp_ignore=8
               ip neighbour add 192.0.2.11 dev up0 lladdr 02:00:00:00:00:11",
        ..PLAIN
    },
    Uplink {
        name: "/32 with an on-link gateway",
        is_routed: true,
        ..PLAIN
    },
];

const BOND: Uplink = Uplink {
    name: "bond",
    host: "ip link add up0 type bond mode active-backup miimon 100
           ip link set eth1 down; ip link set eth1 master up0",
    ..PLAIN
};

const IN_VIRTUAL_MACHINE: [Uplink; 3] = [
    Uplink {
        name: "VLAN",
        host: "ip link add up0 link eth1 type vlan id 7",
        switch: "ip link set port1 nomaster; ip link add trunk up link port1 master switch type vlan id 7",
        ..PLAIN
    },
    BOND,
    Uplink {
        name: "virtio-net",
        host: "ip link set eth1 down; ip link set card0 name up0",
        switch: "ip link set card1 up master switch",
        has_virtio_card: true,
        ..PLAIN
    },
];

#[test(slow, namespaces, programs("ip", "sysctl", "ethtool"))]
fn everything_works_on_each_kind_of_uplink() {
    for uplink in &IN_NAMESPACES {
        check(&uplink.start());
    }
}

/// An ordinary user's rules may not rewrite packets, so this is the harder case.
#[test(slow, ordinary_user, programs("ip", "sysctl", "ethtool"))]
fn everything_works_on_a_bridge_with_br_netfilter() {
    if !std::path::Path::new("/proc/sys/net/bridge").exists() {
        test_harness::cannot_run("needs the module br_netfilter");
    }
    check(&BRIDGE.start());
}

#[test(root, programs("ip", "sysctl", "ethtool", "modprobe"))]
#[ignore = "loads modules and takes over network cards; run it with dev/scripts/kernels --cards"]
fn everything_works_on_the_uplinks_of_a_virtual_machine() {
    let machine = NetNs::current().unwrap();
    shell(&machine, "ip link show card0; modprobe -r br_netfilter");
    for uplink in &IN_VIRTUAL_MACHINE {
        check(&uplink.start());
    }

    // Docker loads the module when it starts, which may be after us.
    let cluster = BRIDGE.start();
    shell(&machine, "modprobe br_netfilter");
    check(&cluster);
}

#[test(root, programs("ip", "sysctl", "ethtool"))]
#[ignore = "loads the bonding module; run it with dev/scripts/kernels"]
fn auto_avoids_a_bond_even_if_its_card_does_not_offload_tunnels() {
    let mut cluster = BOND.start();
    shell(
        cluster.hosts[0].netns(),
        "ethtool -K eth1 tx-udp_tnl-segmentation off",
    );

    cluster.restart_plane_with(0, |config| config.fast_path = FastPath::Auto);
    assert_eq!(
        cluster.planes[0].fast_path().obstacle,
        Some(FastPathObstacle::TunnelOffload)
    );
}

impl Uplink {
    fn start(&self) -> Cluster {
        eprintln!("uplink: {}", self.name);
        let mut cluster = Cluster::with_prepared_hosts(2, |lab, host| match host.name() {
            "0" => self.connect(lab, host.netns()),
            _ => drop(shell(
                host.netns(),
                "ip link set eth1 address 02:00:00:00:00:11",
            )),
        });
        if self.is_routed {
            let router =
                "cd /proc/sys/net/ipv4; echo 1 > ip_forward; echo 0 | tee conf/*/send_redirects";
            shell(&cluster.client, router);
        }

        for (number, last) in [(0, 1), (1, 2)] {
            cluster.restart_plane_with(number, |config| {
                config.gro_port = Some(GroPort::Dedicated(7946))
            });
            let mut host =
                Host::new(cluster.addr(number)).with_ingress_addr([10, 0, 0, last].into());
            host.profile = cluster.sync(number).profile.clone().unwrap();
            cluster.update_all(|state| state.set_host(number.to_string(), host.clone()));
        }
        cluster
    }

    fn connect(&self, lab: &Lab, host: &NetNs) {
        if self.has_virtio_card {
            for (card, netns) in [("card0", host), ("card1", lab.switch())] {
                shell(
                    netns,
                    &format!("nsenter -t 1 -n ip link set {card} netns $$"),
                );
            }
        }

        shell(
            host,
            "ip address flush dev eth1 scope global; ethtool -K eth1 gro on",
        );
        shell(host, self.host);
        shell(lab.switch(), self.switch);

        let ipv4 = if self.is_routed {
            "192.0.2.10/32 dev up0; ip route add default via 192.0.2.99 dev up0 onlink"
        } else {
            "192.0.2.10/24 dev up0"
        };
        shell(
            host,
            "ip link set up0 up; ip address add fd99::10/64 dev up0 nodad",
        );
        shell(host, &format!("ip address add {ipv4}"));
    }
}

fn check(cluster: &Cluster) {
    check_networks(cluster);
    check_mesh(cluster);
    check_diagnosis(cluster);

    // TCP hides the loss of a few packets.
    for host in &cluster.hosts {
        let counters = host.run(DropCounters::read).unwrap();
        assert_eq!(counters.count("UdpInCsumErrors"), 0);
    }
}

fn check_networks(cluster: &Cluster) {
    for (number, kind) in (1..).zip(Kind::ALL) {
        cluster.add_dual_stack_network(number, kind);
    }
    let client = cluster.add_dual_stack_workload(0, 11, &[1, 2, 3]);
    let server = cluster.add_dual_stack_workload(1, 12, &[1, 2, 3]);
    serve(&server, "server");
    serve_echo(&server);

    for network in 1..=3 {
        for prefix in [format!("10.0.{network}."), format!("fd00:{network}::")] {
            let addr = format!("{prefix}12");
            let socket = udp_socket(&client, ip(&addr), 80);
            expect(&format!("server {prefix}11"), || ask_udp(&socket));
            echo_block(&client, &addr, 81);
        }
    }

    // Only the GRO port merges encrypted datagrams.
    wait_until("the GRO port is used", TIMEOUT, || {
        echo_block(&client, "10.0.3.12", 81);
        cluster.planes[0].stats().user_plane_packets["merged"] > 0
    });
}

/// Each host serves a port, and is asked for both.
fn check_mesh(cluster: &Cluster) {
    for (host, number, port) in [(0, 21, 8080), (1, 22, 8081)] {
        let name = format!("web{host}");
        let service = Service::new(name.as_str())
            .with_port(Protocol::Udp, port, 80)
            .with_port(Protocol::Tcp, port, 81);
        cluster.update_all(|state| state.set_service(name.as_str(), service.clone()));
        let server = cluster.add_workload(host, number, &[0], Some(&name));
        serve(&server, "web");
        serve_echo(&server);

        for prefix in ["192.0.2.", "fd99::"] {
            for entry in [10, 11].map(|last| format!("{prefix}{last}")) {
                let socket = udp_socket(&cluster.client, ip(&entry), port);
                expect(&format!("web {prefix}99"), || ask_udp(&socket));
                echo_block(&cluster.client, &entry, port);
            }
        }
    }
}

fn check_diagnosis(cluster: &Cluster) {
    for (plane, peer) in cluster.planes.iter().zip(["1", "0"]) {
        wait_until("samples pass the tunnel", TIMEOUT, || {
            plane.tunnels()[peer].passes_traffic == Some(true)
        });
        wait_until("the peer returns an echo", TIMEOUT, || {
            echo_returns(plane, peer) == Some(true)
        });
        assert_eq!(plane.findings(), []);
    }
    assert!(presence::probe(
        &cluster.client,
        ip("192.0.2.99"),
        "0",
        cluster.addr(0),
        20
    ));
}

const TIMEOUT: Duration = Duration::from_secs(30);
