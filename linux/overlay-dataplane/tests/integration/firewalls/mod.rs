//! A port that the administrator's rules close under Docker is closed here too.

mod docker_bridge;
mod forward_chains;
mod input_chains;

use std::{io::ErrorKind, sync::Arc, thread, time::Duration};

use overlay_dataplane::{
    Cause, Finding, NetNs, Protocol, PublishedPort, Service, Severity, Workload,
};
use test_harness::wait_until;

use crate::{
    cluster::Cluster,
    programs::{ask, ask_udp, connect, connect_within, expect, ip, serve, shell, udp_socket},
};

/// Two hosts, of which the first has the firewall and all [`PORTS`].
struct Site {
    cluster: Cluster,
    workloads: Vec<Arc<NetNs>>,
}

impl Site {
    fn new() -> Self {
        let cluster = Cluster::new(2);
        cluster.add_network(1, |_| {});

        let mut workloads = Vec::new();
        for (host, name, port) in [(0, "local", LOCAL), (1, "remote", REMOTE)] {
            let service = Service::new(name)
                .with_port(Protocol::Tcp, port, 80)
                .with_port(Protocol::Udp, port, 80);
            cluster.update_all(|state| state.set_service(name, service.clone()));
            let number = 11 + u8::try_from(host).unwrap();
            workloads.push(cluster.add_workload(host, number, &[0, 1], Some(name)));
        }

        let netns = Arc::new(NetNs::create().unwrap());
        let mut direct = Workload::new(Arc::clone(&netns), []);
        direct.host_ports = [Protocol::Tcp, Protocol::Udp]
            .map(|protocol| PublishedPort::new(protocol, HOST_PORT, 80))
            .to_vec();
        cluster.planes[0]
            .update(|state| state.set_workload("direct", direct))
            .unwrap();
        cluster.sync(0);
        workloads.push(netns);

        for workload in &workloads {
            serve(workload, "web");
        }
        let site = Self { cluster, workloads };
        site.expect_open(&PORTS, &PORTS);
        site
    }

    fn host(&self) -> &NetNs {
        self.cluster.hosts[0].netns()
    }

    /// Replaces the firewall, and gives the data plane a pass to follow it.
    fn set_rules(&self, script: &str) {
        for table in ["ip filter", "ip6 filter", "inet own"] {
            shell(
                self.host(),
                &format!("nft 'add table {table}; delete table {table}'"),
            );
        }
        shell(self.host(), script);
        self.cluster.sync(0);
    }

    /// Waits until exactly these ports are open over IPv4 and over IPv6, for both TCP and UDP.
    #[track_caller]
    fn expect_open(&self, over_ipv4: &[u16], over_ipv6: &[u16]) {
        let expected = format!("{:?}", [over_ipv4, over_ipv4, over_ipv6, over_ipv6]);
        expect(&expected, || Some(format!("{:?}", self.open_ports())));
    }

    /// Probes all ports side by side, because a closed one takes a timeout.
    fn open_ports(&self) -> Vec<Vec<u16>> {
        let client = &self.cluster.client;
        let [ipv4, ipv6] = [ip(IPV4), ip(IPV6)];
        let kinds = [(ipv4, true), (ipv4, false), (ipv6, true), (ipv6, false)];

        thread::scope(|scope| {
            let probes = kinds.map(|(addr, is_tcp)| {
                PORTS.map(|port| {
                    scope.spawn(move || {
                        let answer = if is_tcp {
                            ask(client, addr, port)
                        } else {
                            ask_udp(&udp_socket(client, addr, port))
                        };
                        answer.map(|_| port)
                    })
                })
            });
            let open = |ports: [thread::ScopedJoinHandle<'_, Option<u16>>; 3]| {
                ports
                    .into_iter()
                    .filter_map(|probe| probe.join().unwrap())
                    .collect()
            };
            probes.into_iter().map(open).collect()
        })
    }

    /// Waits until connections to the port of the remote workload fail in this way.
    fn expect_error(&self, addr: &str, expected: ErrorKind) {
        let to = (ip(addr), REMOTE).into();

        // TCP ignores an ICMP error that arrives during the call to `connect`, so wait for its second SYN.
        wait_until("the connection fails", TIMEOUT, || {
            connect_within(Duration::from_secs(2), &self.cluster.client, to)
                .is_err_and(|error| error.kind() == expected)
        });
    }

    fn notes(&self) -> Vec<Finding> {
        let mut findings = self.cluster.planes[0].findings();
        findings.retain(|finding| {
            finding.cause == Cause::HostFirewall && finding.severity == Severity::Note
        });
        findings
    }

    /// Runs the commands of the notes, of which there must be `count`, and waits until they end.
    fn follow_notes(&self, count: usize) {
        wait_until("the closed ports are reported", TIMEOUT, || {
            self.notes().len() == count
        });
        for note in self.notes() {
            shell(self.host(), command_in(&note.remedy));
        }

        self.expect_open(&PORTS, &PORTS);
        wait_until("the notes end", TIMEOUT, || self.notes().is_empty());
    }
}

fn command_in(remedy: &str) -> &str {
    let (_, rest) = remedy.split_once('"').unwrap();
    rest.rsplit_once('"').unwrap().0
}

const HOST_PORT: u16 = 8081;
/// A port of the mesh whose workload is on the first host.
const LOCAL: u16 = 8082;
/// One whose workload is on the second.
const REMOTE: u16 = 8083;
const PORTS: [u16; 3] = [HOST_PORT, LOCAL, REMOTE];

const IPV4: &str = "192.0.2.10";
const IPV6: &str = "fd99::10";

/// The part of dockerd's rules that matters here.
const DOCKER: &str = "
    for chain in DOCKER-USER DOCKER-FORWARD; do iptables-nft -N $chain; iptables-nft -A FORWARD -j $chain; done
    iptables-nft -P FORWARD DROP; ip6tables-nft -P FORWARD DROP";

const TIMEOUT: Duration = Duration::from_secs(60);
