//! Workloads as container runtimes ask for them: each with one network, in a given namespace.

use std::sync::Arc;

use overlay_dataplane::{Endpoint, Interface, NetNs, Protocol, PublishedPort, Service, Workload};
use overlay_linux::link::Netlink;

use crate::{
    cluster::{Cluster, block_on},
    programs::{ask, ask_udp, expect, ip, udp_socket},
};

/// A workload with the addresses 10.0.N.NUMBER and fd00:N::NUMBER in the network N, and the DNS
/// server 127.0.0.NUMBER.
pub(crate) fn attachment(netns: &Arc<NetNs>, number: u8, network: u8, name: &str) -> Workload {
    let mut interface = Interface::new(network.to_string(), [10, 0, network, number].into());
    let ipv6 = ip(&format!("fd00:{network}::{number}"));
    interface.addresses.push(ipv6);

    let mut workload = Workload::new(Arc::clone(netns), [interface.clone()]);
    workload.interface_names = [(interface.network, name.parse().unwrap())].into();
    workload.gateway_interface_name = Some("gw0".parse().unwrap());
    workload.dns_addr = [127, 0, 0, number].into();
    workload
}

/// Makes it a member of the service `sNUMBER`, which publishes its port 80 as 8000 + NUMBER. It also
/// gets the host port 9000 + NUMBER.
pub(crate) fn with_ports(cluster: &Cluster, number: u8, mut workload: Workload) -> Workload {
    let name = format!("s{number}");
    let mut service = Service::new(name.as_str());
    for protocol in [Protocol::Tcp, Protocol::Udp] {
        service = service.with_port(protocol, 8000 + u16::from(number), 80);
        let host_port = PublishedPort::new(protocol, 9000 + u16::from(number), 80);
        workload.host_ports.push(host_port);
    }
    cluster.update_all(|state| state.set_service(name.as_str(), service.clone()));

    let ingress = Interface::new("ingress", [10, 0, 0, number].into());
    workload.interfaces.push(ingress);
    workload.service = Some(name.into());
    workload
}

/// Describes the workload `wNUMBER` on host 0, and its endpoints on all hosts.
pub(crate) fn attach(cluster: &Cluster, number: u8, workload: &Workload) {
    let id = format!("w{number}");
    cluster.planes[0]
        .update(|state| state.set_workload(id.as_str(), workload.clone()))
        .unwrap();

    cluster.update_all(|state| {
        state.remove_endpoint(id.as_str(), "ingress");
        for interface in &workload.interfaces {
            let mut endpoint = Endpoint::new("0", interface.clone());
            endpoint.service.clone_from(&workload.service);
            state.set_endpoint(id.as_str(), endpoint).unwrap();
        }
    });
}

pub(crate) fn detach(cluster: &Cluster, number: u8) {
    let id = format!("w{number}");
    cluster.update_all(|state| {
        for network in ["ingress", "1", "2", "3"] {
            state.remove_endpoint(id.as_str(), network);
        }
        state.remove_workload(id.as_str());
    });
}

/// Replaces the data plane of host 0 by one that learns these workloads in this order.
pub(crate) fn restart_with(cluster: &mut Cluster, numbers: &[u8]) {
    block_on(cluster.planes[0].stop());
    let plane = cluster.start_plane(0);

    cluster.planes[0].read(|former| {
        plane.update(|state| {
            for (id, host) in former.hosts() {
                state.set_host(id, host.clone());
            }
            for (id, network) in former.networks() {
                state.set_network(id, network.clone()).unwrap();
            }
            for (id, service) in former.services() {
                state.set_service(id, service.clone());
            }
            for number in numbers {
                let id = format!("w{number}");
                let workload = former.workload(id.as_str()).unwrap();
                state.set_workload(id.as_str(), workload.clone()).unwrap();
            }
            for (id, _) in former.networks() {
                for number in 0..=u8::MAX {
                    let workload = format!("w{number}");
                    if let Some(endpoint) = former.endpoint(workload.as_str(), id) {
                        state.set_endpoint(workload, endpoint.clone()).unwrap();
                    }
                }
            }
        });
    });

    cluster.planes[0] = plane;
    assert_eq!(cluster.sync(0).check(), Ok(()));
}

/// Expects this server behind the ports of [`with_ports`], on every path.
#[track_caller]
pub(crate) fn expect_ports(cluster: &Cluster, number: u8, server: &str) {
    let published = 8000 + u16::from(number);
    let mut paths = vec![(10, 9000 + u16::from(number))];
    paths.extend(
        (10..)
            .take(cluster.hosts.len())
            .map(|host| (host, published)),
    );

    for (host, port) in paths {
        for prefix in ["192.0.2.", "fd99::"] {
            let host = ip(&format!("{prefix}{host}"));
            let expected = format!("{server} {prefix}99");
            expect(&expected, || ask(&cluster.client, host, port));

            let socket = udp_socket(&cluster.client, host, port);
            expect(&expected, || ask_udp(&socket));
        }
    }
}

/// The names of the links, each with its index.
pub(crate) fn links(netns: &NetNs) -> Vec<(String, u32)> {
    let interfaces = Netlink::open_in(netns).unwrap().interfaces().unwrap();
    let links = interfaces
        .iter()
        .map(|interface| (interface.name.to_string(), interface.index));
    links.collect()
}

pub(crate) fn link_names(netns: &NetNs) -> Vec<String> {
    links(netns).into_iter().map(|(name, _)| name).collect()
}

pub(crate) fn new_netns() -> Arc<NetNs> {
    Arc::new(NetNs::create().unwrap())
}
