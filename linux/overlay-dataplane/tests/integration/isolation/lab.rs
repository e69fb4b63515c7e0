//! The machines of the isolation matrix.
//!
//! ```text
//!   lan 192.0.2.99 ──┬── node 0, .10 ─┬─ second network 198.51.100.0/24
//!                    │                └─ the engine's bridge 172.30.0.0/24, with a container
//!                    └── node 1, .11 ─── second network 198.51.101.0/24
//! ```
//!
//! Workload N has the addresses 10.0.K.N and fd00:K::N in network K.
//!
//! | network | kind | sender on node 0 | neighbours on nodes 0 and 1 |
//! |---|---|---|---|
//! | 1 | kernel | 11; guarded: 14; virtual machine: 15 | 12, 13 |
//! | 2 | user space | 21; guarded: 24 | 22, 23 |
//! | 3 | encrypted | 31 | 32, 33 |
//! | 4 | internal | 41 | 42, 43 |
//! | 5, 6 | kernel, user space | none | 51, 52; and 12, 22, 32 and 42 are in network 5 too |
//! | 7 | kernel, exposed to node 0 | none | the router 71; 72 on node 1 |
//! | 8 | kernel | none | 81, to which node 0 has a route |
//!
//! For access policies, networks 1 and 2 have the confined senders 16 and 26, and networks 1 to 4 have
//! the protected servers 17, 27, 37 and 47.

use std::{
    collections::BTreeMap,
    net::{IpAddr, UdpSocket},
    sync::Arc,
    thread,
    time::Duration,
};

use overlay_dataplane::{
    AccessPolicy, Endpoint, Host, HostAccess, Interface, NetNs, Network, NetworkKind, PortKey,
    Protocol, PublishOn, PublishedPort, Service, Vni, Workload,
};
use overlay_lab::Guest;
use test_harness::wait_for;

use crate::{
    cluster::{Cluster, Kind},
    programs::{add_neighbour, ip, shell},
};

#[derive(Clone, Copy, Debug)]
pub(super) struct Setup {
    pub(super) rp_filter: u8,
    pub(super) has_bridge_netfilter: bool,
    /// Whether node 0 has a forward chain with the policy `drop`, in which the published ports are open.
    pub(super) has_firewall: bool,
    pub(super) vxlan_port: u16,
    pub(super) has_ipv6_tunnels: bool,
    pub(super) ingress: Kind,
}

impl Default for Setup {
    fn default() -> Self {
        Self {
            rp_filter: 0,
            has_bridge_netfilter: true,
            has_firewall: false,
            vxlan_port: 4789,
            has_ipv6_tunnels: false,
            ingress: Kind::Kernel,
        }
    }
}

pub(super) struct Lab {
    pub(super) setup: Setup,
    pub(super) workloads: BTreeMap<u8, Arc<NetNs>>,
    /// A machine in the second network of each node.
    pub(super) second_networks: [Arc<NetNs>; 2],
    pub(super) container: Arc<NetNs>,
    guest: Guest,
    pub(super) cluster: Cluster,
}

/// The port at which every destination listens.
pub(super) const PORT: u16 = 7000;
const ECHO_PORT: u16 = 7007;

impl Lab {
    pub(super) fn new(setup: Setup) -> Self {
        let cluster = if setup.has_ipv6_tunnels {
            Cluster::with_ipv6_underlay(2)
        } else {
            Cluster::new(2)
        };
        let second_networks = [0, 1].map(|node| add_second_network(&cluster, node, setup));
        let container = add_engine(&cluster, setup);
        describe_cluster(&cluster, setup);

        let mut lab = Self {
            setup,
            workloads: BTreeMap::new(),
            second_networks,
            container,
            guest: cluster.add_guest(0, 15, 1, None),
            cluster,
        };
        lab.workloads.insert(15, Arc::clone(lab.guest.netns()));
        lab.add_senders_and_neighbours();
        lab.add_servers();
        lab.add_workloads_with_policies();
        lab
    }

    pub(super) fn node(&self, number: usize) -> &Arc<NetNs> {
        self.cluster.hosts[number].netns()
    }

    pub(super) fn vtep(&self, node: usize) -> IpAddr {
        vtep(&self.cluster, node, self.setup)
    }

    /// A workload's addresses on the gateway bridge.
    pub(super) fn gateway_addresses(&self, node: usize, workload: u8) -> Vec<IpAddr> {
        self.cluster.sync(node).gateway_addresses[format!("w{workload}").as_str()].clone()
    }

    pub(super) fn routes_and_addresses(&self) -> [String; 2] {
        // A new link takes a second to get its carrier and its link-local address.
        let show = "(ip -o route show table all; ip -o address) | sed 's/linkdown //' \
                    | grep -vE '^(local |anycast )?fe80:|inet6 fe80:|ff00::/8'";
        [0, 1].map(|node| shell(self.node(node), show))
    }

    /// The chains of the boundary that probes pass, each with the namespaces that have it.
    pub(super) fn filter_chains(&self) -> BTreeMap<String, Vec<&NetNs>> {
        let list = "nft list chains | awk '$1 == \"table\" { t = $2 \" \" $3 } $1 == \"chain\" { print t, $2 }'";

        // All devices of workloads have the same kind of chain, so those of some senders stand for
        // the rest. Of the networks, 1 has a sender and 5 is the target of tunnel packets.
        let senders = [11, 14, 41].map(|number| format!("{:08x}", self.workloads[&number].inode()));
        let is_tested = |chain: &str| match chain.strip_prefix("netdev swarm-switch ") {
            // No sender has IPv6 only for its ports. `inside_workloads` tests that chain.
            None => chain.contains("swarm-boundary") && !chain.ends_with("ipv6-servers"),
            Some(name) => {
                let shared = [
                    "routed-4097",
                    "targets-4097",
                    "from-ov001005",
                    "from-swarm-ingress",
                    "from-swarm-csum",
                ];
                shared.contains(&name) || senders.iter().any(|sender| name.contains(sender))
            }
        };

        let mut chains: BTreeMap<String, Vec<&NetNs>> = BTreeMap::new();
        for netns in [self.node(0), self.node(1), &self.workloads[&12]] {
            for chain in shell(netns, list).lines().filter(|line| is_tested(line)) {
                chains.entry(chain.to_owned()).or_default().push(netns);
            }
        }
        chains
    }

    fn add_senders_and_neighbours(&mut self) {
        for network in 1..=4 {
            // With a published port, a sender has more ways to try.
            self.add(
                0,
                network * 10 + 1,
                &[network],
                Some(publish("senders", 8079)),
                |_| {},
            );
            self.add(0, network * 10 + 2, &[network, 5], None, |_| {});
            self.add(1, network * 10 + 3, &[network], None, |_| {});
        }
        for network in [1, 2] {
            self.add(0, network * 10 + 4, &[network], None, |workload| {
                workload.is_guarded = true
            });
        }
        self.add(0, 51, &[5, 6], None, |_| {});
        self.add(1, 52, &[5, 6], None, |_| {});
        self.add(0, 71, &[7], None, |workload| {
            workload.host_access = HostAccess::Networks
        });
        self.add(1, 72, &[7], None, |_| {});
        self.add(0, 81, &[8], None, |workload| {
            workload.host_access = HostAccess::Addresses
        });

        // As if it had inherited the setting from its host.
        shell(
            &self.workloads[&42],
            "sysctl -w net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1",
        );
    }

    /// The workloads behind published ports. See [`targets`](super::targets).
    fn add_servers(&mut self) {
        self.add(0, 61, &[], Some(publish("near", 8080)), |workload| {
            workload.host_ports = host_ports(8082)
        });
        self.add(1, 62, &[], Some(publish("far", 8081)), |_| {});

        let second_network = ["198.51.100.0/24", "fd98:100::/64"];
        for (number, port, networks) in [
            (63, 8083, second_network),
            (64, 8085, ["127.0.0.1/32", "::1/128"]),
        ] {
            let mut limit = PublishOn::default();
            limit
                .networks
                .extend(networks.map(|network| network.parse::<ipnet::IpNet>().unwrap()));

            let mut service = publish(&format!("limited-{port}"), port);
            service.publish_on = Some(limit.clone());
            self.add(0, number, &[], Some(service), |workload| {
                workload.host_ports = host_ports(port + 1);
                let keys = workload.host_ports.iter().map(PublishedPort::key);
                workload.publish_on = keys.map(|key| (key, limit.clone())).collect();
            });
        }

        for (node, number, port) in [(0, 65, 8087), (1, 66, 8088)] {
            let echo =
                Service::new(format!("echo-{node}")).with_port(Protocol::Udp, port, ECHO_PORT);
            self.add(node, number, &[], Some(echo), |_| {});
            serve_echoes(&self.workloads[&number], ECHO_PORT);
        }
        serve_echoes(self.node(0), 8089);
    }

    fn add_workloads_with_policies(&mut self) {
        let open = AccessPolicy::default;
        for network in [1, 2] {
            let service = Some(publish("confined", 8077));
            self.add(0, network * 10 + 6, &[network], service, |workload| {
                workload.access = Some(open().allow_to("none".parse().unwrap()));
            });
        }
        for network in 1..=4 {
            self.add(1, network * 10 + 7, &[network], None, |workload| {
                workload.access = Some(open().allow_from("confined".parse().unwrap()));
            });
        }

        let mut restricted = publish("restricted", 8078);
        restricted.access = open().publish_from("198.51.100.0/24, fd98:100::/64".parse().unwrap());
        self.add(1, 67, &[], Some(restricted), |_| {});

        let mut for_outsiders = publish("for-outsiders", 8076);
        for_outsiders.access = open().allow_from("none".parse().unwrap());
        self.add(1, 68, &[], Some(for_outsiders), |_| {});

        self.add(1, 69, &[], None, |workload| {
            workload.host_ports = host_ports(8075);
            workload.access = Some(open().publish_from("192.0.2.0/24, fd99::/64".parse().unwrap()));
        });
    }

    fn add(
        &mut self,
        node: usize,
        number: u8,
        networks: &[u8],
        service: Option<Service>,
        configure: impl FnOnce(&mut Workload),
    ) {
        let id = format!("w{number}");
        let netns = Arc::new(NetNs::create().unwrap());
        self.workloads.insert(number, Arc::clone(&netns));

        let mut interfaces: Vec<Interface> = networks
            .iter()
            .map(|network| interface(*network, number))
            .collect();
        if service.is_some() {
            interfaces.push(Interface::new("ingress", [10, 0, 0, number].into()));
        }
        let mut workload = Workload::new(netns, interfaces.clone());
        configure(&mut workload);
        let added =
            self.cluster.planes[node].update(|state| state.set_workload(id.as_str(), workload));
        added.unwrap();

        self.cluster.update_all(|state| {
            if let Some(service) = &service {
                state.set_service(service.name.as_str(), service.clone());
            }
            for interface in &interfaces {
                let mut endpoint = Endpoint::new(node.to_string(), interface.clone());
                endpoint.service = service.as_ref().map(|service| service.name.as_str().into());
                state.set_endpoint(id.as_str(), endpoint).unwrap();
            }
        });
    }
}

/// The interface of a workload in a network.
pub(super) fn interface(network: u8, workload: u8) -> Interface {
    let mut interface = Interface::new(network.to_string(), [10, 0, network, workload].into());
    interface
        .addresses
        .push(ip(&format!("fd00:{network}::{workload}")));
    interface
}

fn vtep(cluster: &Cluster, node: usize, setup: Setup) -> IpAddr {
    cluster.hosts[node].addresses()[usize::from(setup.has_ipv6_tunnels)].addr()
}

fn add_second_network(cluster: &Cluster, node: usize, setup: Setup) -> Arc<NetNs> {
    let host = cluster.hosts[node].netns();
    let own = 100 + node;
    let other = 101 - node;
    let peer = 11 - node;

    if node == 1 {
        // One batch, because a series of changes would use up the data plane's budget for repairs.
        let add = "echo addr add 198.51.101.$n/32 dev lo; echo addr add fd98:101::$n/128 dev lo";
        shell(
            host,
            &format!("for n in $(seq 101 120); do {add}; done | ip -batch -"),
        );
    }

    let machine = add_neighbour(host, "lan2");
    shell(
        &machine,
        &addresses("lan2", &format!("198.51.{own}"), &format!("fd98:{own}"), 2),
    );
    shell(
        &machine,
        &format!("ip route add default via 198.51.{own}.1; ip route add default via fd98:{own}::1"),
    );

    shell(
        host,
        &addresses("lan2", &format!("198.51.{own}"), &format!("fd98:{own}"), 1),
    );
    let Setup { rp_filter, .. } = setup;
    let netfilter = u8::from(setup.has_bridge_netfilter);
    shell(
        host,
        &format!(
            "ip route add 198.51.{other}.0/24 via 192.0.2.{peer}; ip route add fd98:{other}::/64 via fd99::{peer}
             ip route add default via 192.0.2.99; ip route add default via fd99::99
             sysctl -w net.ipv4.conf.all.rp_filter={rp_filter}
             sysctl -e -w net.bridge.bridge-nf-call-iptables={netfilter} net.bridge.bridge-nf-call-ip6tables={netfilter}"
        ),
    );
    machine
}

/// What Docker or Podman do for a bridge network with a container and the published port 9090.
fn add_engine(cluster: &Cluster, setup: Setup) -> Arc<NetNs> {
    let host = cluster.hosts[0].netns();
    let container = add_neighbour(host, "veth0");
    shell(&container, &addresses("veth0", "172.30.0", "fd97:0", 2));
    shell(
        &container,
        "ip route add default via 172.30.0.1; ip route add default via fd97::1",
    );

    shell(
        host,
        "ip link add backend0 up type bridge; ip link set veth0 master backend0",
    );
    shell(host, &addresses("backend0", "172.30.0", "fd97:0", 1));
    shell(
        host,
        "sysctl -w net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1",
    );

    let publish = "fib daddr type local meta l4proto { tcp, udp } th dport 9090";
    let dnat =
        format!("{publish} dnat ip to 172.30.0.2:{PORT}; {publish} dnat ip6 to [fd97::2]:{PORT};");
    shell(
        host,
        &format!(
            "nft 'table inet engine {{
               chain incoming {{ type nat hook prerouting priority -100; {dnat} }}
               chain local {{ type nat hook output priority -100; {dnat} }}
               chain outgoing {{ type nat hook postrouting priority 100
                 ip saddr 172.30.0.0/24 oifname != backend0 masquerade
                 ip6 saddr fd97::/64 oifname != backend0 masquerade
               }}
             }}'"
        ),
    );
    if setup.has_firewall {
        shell(
            host,
            "nft 'table inet firewall { chain forward { type filter hook forward priority 0; policy drop
               iifname backend0 accept; iifname { eth1, lan2 } oifname { eth1, lan2, backend0 } accept
               ct status dnat meta l4proto { tcp, udp } ct original proto-dst 8000-8099 accept
             }; }'",
        );
    }
    container
}

fn addresses(device: &str, ipv4: &str, ipv6: &str, last: u8) -> String {
    format!(
        "ip addr add {ipv4}.{last}/24 dev {device}; ip addr add {ipv6}::{last}/64 dev {device} nodad"
    )
}

fn describe_cluster(cluster: &Cluster, setup: Setup) {
    cluster.update_all(|state| {
        let mut ingress = Network::ingress(Vni::new(4096).unwrap(), "10.0.0.0/24".parse().unwrap());
        setup.ingress.configure(&mut ingress);
        state.set_network("ingress", ingress).unwrap();
        state.set_vxlan_port(setup.vxlan_port);

        let ports = [(Protocol::Tcp, 7946), (Protocol::Udp, 7946)];
        state.set_control_ports(ports.map(|(protocol, port)| PortKey::new(protocol, port)));
    });

    for (node, last) in [(0, 1), (1, 2)] {
        let mut host =
            Host::new(vtep(cluster, node, setup)).with_ingress_addr([10, 0, 0, last].into());
        host.profile = wait_for(
            "the second network is known",
            Duration::from_secs(20),
            || {
                let profile = cluster.sync(node).profile.clone()?;
                let text = format!("{profile:?}").replace('}', ",");
                text.contains(&format!("fd98:10{node}::1,"))
                    .then_some(profile)
            },
        );
        cluster.update_all(|state| state.set_host(node.to_string(), host.clone()));
    }

    let kinds = [
        Kind::Kernel,
        Kind::UserSpace,
        Kind::Encrypted,
        Kind::Kernel,
        Kind::Kernel,
        Kind::UserSpace,
        Kind::Kernel,
        Kind::Kernel,
    ];
    for (number, kind) in (1..).zip(kinds) {
        cluster.add_network(number, |network| {
            network
                .subnets
                .push(format!("fd00:{number}::/64").parse().unwrap());
            kind.configure(network);
            if number == 4 {
                network.kind = NetworkKind::Internal;
            }
        });
    }
}

fn publish(name: &str, port: u16) -> Service {
    let mut service = Service::new(name);
    service.ports = host_ports(port);
    service
}

fn host_ports(port: u16) -> Vec<PublishedPort> {
    [Protocol::Tcp, Protocol::Udp]
        .map(|protocol| PublishedPort::new(protocol, port, PORT))
        .to_vec()
}

fn serve_echoes(netns: &NetNs, port: u16) {
    let socket = netns
        .run(|| UdpSocket::bind(("::", port)))
        .unwrap()
        .unwrap();
    thread::spawn(move || {
        let mut buffer = [0; 2000];
        while let Ok((len, client)) = socket.recv_from(&mut buffer) {
            let _ = socket.send_to(&buffer[..len], client);
        }
    });
}
