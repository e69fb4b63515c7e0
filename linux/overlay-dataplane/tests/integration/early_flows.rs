//! UDP flows that are already under way while a workload is attached. NAT is decided on the first
//! packet that conntrack sees, which may come just before the rules of the namespace.

use std::{
    net::{IpAddr, UdpSocket},
    sync::Arc,
    thread,
    time::Duration,
};

use overlay_dataplane::{Endpoint, Interface, NetNs, Phase, Protocol, PublishedPort, Service};

use crate::{
    attachments::attachment,
    cluster::{Cluster, Kind},
    programs::{ask_udp, expect, ip, serve, shell, unconnected_udp_socket},
};

#[test(namespaces, programs("nft"))]
fn a_client_that_keeps_sending_reaches_the_workload_that_takes_over_a_port() {
    let (cluster, netns) = host_and_namespace();
    serve(&netns, "web");

    // The host drops the packets for a port without a ready workload. So the flows have no entry
    // there, and are forwarded as soon as the host's rules have changed.
    let former = Service::new("former").with_port(Protocol::Udp, 8080, 80);
    let mut starting = Endpoint::new("0", Interface::new("ingress", [10, 0, 0, 12].into()));
    starting.service = Some("former".into());
    starting.phase = Phase::Starting;
    cluster.update_all(|state| {
        state.set_service("former", former.clone());
        state.set_endpoint("starting", starting.clone()).unwrap();
    });

    let mut workload = attachment(&netns, 11, 1, "eth0");
    workload.host_ports = vec![PublishedPort::new(Protocol::Udp, 8080, 80)];
    let flows = ["192.0.2.10", "fd99::10"].map(|host| Flow::new(&cluster.client, host, 8080));
    keep_sending(&flows, || {
        cluster.update_all(|state| {
            state.remove_endpoint("starting", "ingress");
            state.remove_service("former");
            state.set_workload("web", workload.clone()).unwrap();
        });
    });

    flows[0].expect("web 192.0.2.99");
    flows[1].expect("web fd99::99");
}

#[test(namespaces, programs("nft"))]
fn a_program_that_keeps_sending_reaches_the_outside_once_it_is_attached() {
    let (cluster, netns) = host_and_namespace();
    serve(&cluster.client, "outside");

    let workload = attachment(&netns, 11, 1, "eth0");
    let flows = ["192.0.2.99", "fd99::99"].map(|server| Flow::new(&netns, server, 80));
    keep_sending(&flows, || {
        cluster.update_all(|state| state.set_workload("app", workload.clone()).unwrap());
    });

    flows[0].expect("outside 192.0.2.10");
    flows[1].expect("outside fd99::10");
}

/// Returns a host with the network 1, and a namespace that already tracks connections. In an empty
/// one, tracking begins during the transaction that adds our rules, which is much harder to hit.
fn host_and_namespace() -> (Cluster, Arc<NetNs>) {
    let cluster = Cluster::new(1);
    cluster.add_dual_stack_network(1, Kind::Kernel);

    let netns = Arc::new(NetNs::create().unwrap());
    shell(
        &netns,
        "nft 'table inet own { chain input { type filter hook input priority 0; ct state invalid drop; }; }'",
    );
    (cluster, netns)
}

fn keep_sending(flows: &[Flow], change: impl FnOnce() + Send) {
    thread::scope(|scope| {
        let change = scope.spawn(change);
        while !change.is_finished() {
            for flow in flows {
                // This fails while there is no route.
                let _ = flow.socket.send_to(b"?", flow.server);
            }
            thread::sleep(Duration::from_micros(100));
        }
    });
}

struct Flow {
    socket: UdpSocket,
    server: (IpAddr, u16),
}

impl Flow {
    fn new(from: &NetNs, server: &str, port: u16) -> Self {
        Self {
            socket: unconnected_udp_socket(from, ip(server)),
            server: (ip(server), port),
        }
    }

    #[track_caller]
    fn expect(&self, answer: &str) {
        self.socket.connect(self.server).unwrap();
        expect(answer, || ask_udp(&self.socket));
    }
}
