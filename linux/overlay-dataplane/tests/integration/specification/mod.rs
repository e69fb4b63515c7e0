//! Rows of Docker's specification that need real packets. CONTRIBUTING.md explains their identifiers.

mod names;
mod ports;
mod sctp;
mod tunnels;
mod vips;

use std::net::{IpAddr, UdpSocket};

use overlay_dataplane::{NetNs, PublishedPort};

use crate::{
    cluster::Cluster,
    programs::{answer_timeout, ask, ask_udp, udp_socket},
};

/// Replaces the host ports of the workload `wNUMBER`.
fn set_host_ports(cluster: &Cluster, host: usize, number: u8, ports: &[PublishedPort]) {
    let id = format!("w{number}");
    cluster.planes[host].update(|state| {
        let mut workload = state.workload(id.as_str()).unwrap().clone();
        workload.host_ports = ports.to_vec();
        state.set_workload(id.as_str(), workload).unwrap();
    });
    assert_eq!(cluster.sync(host).check(), Ok(()));
}

/// The name of the server that answers a new TCP connection.
fn tcp_server(from: &NetNs, to: IpAddr, port: u16) -> Option<String> {
    ask(from, to, port).map(name_of_server)
}

/// The name of the server that answers a new UDP flow.
fn udp_server(from: &NetNs, to: IpAddr, port: u16) -> Option<String> {
    ask_udp(&udp_socket(from, to, port)).map(name_of_server)
}

fn name_of_server(mut answer: String) -> String {
    answer.truncate(answer.find(' ').unwrap());
    answer
}

/// A UDP socket for port 9 of all addresses.
fn receiver(netns: &NetNs) -> UdpSocket {
    let bound = netns.run(|| UdpSocket::bind("[::]:9"));
    let socket = bound.unwrap().unwrap();
    socket.set_read_timeout(Some(answer_timeout())).unwrap();
    socket
}
