//! Four services with a member on each of two hosts, in a dual-stack network.

use std::{
    io::{self, ErrorKind},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use overlay_dataplane::{AccessPolicy, Endpoint, Interface, NetNs, Protocol, Service, Workload};

use crate::{
    cluster::{Cluster, Kind},
    programs::{ask_again, ask_udp, connect, ip, serve_port, udp_socket},
};

pub(super) const SERVICES: [&str; 4] = ["a", "b", "c", "d"];
/// Every server listens on these, with TCP and UDP.
pub(super) const PORTS: [u16; 2] = [80, 81];

pub(super) struct Swarm {
    pub(super) cluster: Cluster,
    pub(super) members: Vec<Member>,
}

pub(super) struct Member {
    pub(super) netns: Arc<NetNs>,
    pub(super) host: usize,
    /// An index into [`SERVICES`].
    pub(super) service: usize,
    number: u8,
}

impl Swarm {
    /// Member n is on host n % 2, and belongs to service n / 2.
    pub(super) fn new(kind: Kind) -> Self {
        let cluster = Cluster::new(2);
        cluster.add_dual_stack_network(1, kind);
        serve_all(&cluster.client);

        let mut swarm = Self {
            cluster,
            members: Vec::new(),
        };
        for service in 0..SERVICES.len() {
            swarm.set_policy(service, &AccessPolicy::default());
        }
        for index in 0..2 * SERVICES.len() {
            swarm.members.push(Member {
                netns: Arc::new(NetNs::create().unwrap()),
                host: index % 2,
                service: index / 2,
                number: 11 + u8::try_from(index).unwrap(),
            });
            swarm.describe_member(index);
            serve_all(&swarm.members[index].netns);
        }
        swarm.cluster.wait_for_fast_path();
        swarm
    }

    pub(super) fn set_policy(&self, index: usize, policy: &AccessPolicy) {
        let mut service = Service::new(SERVICES[index]);
        service.access = policy.clone();
        for is_ipv6 in [false, true] {
            service = service.with_vip("1", vip(index, is_ipv6));
        }
        for (protocol, port) in [Protocol::Tcp, Protocol::Udp]
            .into_iter()
            .flat_map(|protocol| PORTS.map(|port| (protocol, port)))
        {
            service = service.with_port(protocol, published(index, port), port);
        }

        let id = format!("id-{index}");
        self.cluster
            .update_all(|state| state.set_service(id.as_str(), service.clone()));
    }

    /// Call it again after changing the member's service. Its addresses stay.
    pub(super) fn describe_member(&self, index: usize) {
        let member = &self.members[index];
        let (id, service) = (format!("w{index}"), format!("id-{}", member.service));

        let mut overlay = Interface::new("1", member.addr(false));
        overlay.addresses.push(member.addr(true));
        let interfaces = [
            overlay,
            Interface::new("ingress", [10, 0, 0, member.number].into()),
        ];

        let mut workload = Workload::new(Arc::clone(&member.netns), interfaces.clone());
        workload.service = Some(service.as_str().into());
        let plane = &self.cluster.planes[member.host];
        plane
            .update(|state| state.set_workload(id.as_str(), workload))
            .unwrap();

        self.cluster.update_all(|state| {
            for interface in &interfaces {
                let endpoint = Endpoint::new(member.host.to_string(), interface.clone());
                state
                    .set_endpoint(id.as_str(), endpoint.member_of(service.as_str()))
                    .unwrap();
            }
        });
    }
}

impl Member {
    pub(super) fn addr(&self, is_ipv6: bool) -> IpAddr {
        overlay_addr(self.number.into(), is_ipv6)
    }
}

pub(super) fn vip(service: usize, is_ipv6: bool) -> IpAddr {
    overlay_addr(100 + service, is_ipv6)
}

pub(super) fn published(service: usize, port: u16) -> u16 {
    8000 + 100 * u16::try_from(service).unwrap() + port
}

/// The hosts have the numbers 10 and 11, and the outside machine has 99.
pub(super) fn lan_addr(number: usize, is_ipv6: bool) -> IpAddr {
    ip(&format!(
        "{}{number}",
        if is_ipv6 { "fd99::" } else { "192.0.2." }
    ))
}

fn overlay_addr(number: usize, is_ipv6: bool) -> IpAddr {
    ip(&format!(
        "{}{number}",
        if is_ipv6 { "fd00:1::" } else { "10.0.1." }
    ))
}

pub(super) fn serve_all(netns: &NetNs) {
    for port in PORTS {
        serve_port(netns, (ip("::"), port).into(), "server");
    }
}

/// Whether a request is answered. A TCP connection that fails must be refused rather than time out.
/// `is_expected` only decides how long to wait for a datagram.
#[track_caller]
pub(super) fn is_answered(
    from: &NetNs,
    to: IpAddr,
    protocol: Protocol,
    port: u16,
    is_expected: bool,
) -> io::Result<bool> {
    if protocol == Protocol::Udp {
        let socket = udp_socket(from, to, port);
        socket.set_read_timeout(Some(Duration::from_millis(50)))?;
        let attempts = if is_expected { 100 } else { 1 };
        return Ok((0..attempts).any(|_| ask_udp(&socket).is_some()));
    }

    match connect(from, to, port) {
        Ok(stream) => Ok(ask_again(&stream).is_some()),
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => Ok(false),
        Err(error) => Err(error),
    }
}
