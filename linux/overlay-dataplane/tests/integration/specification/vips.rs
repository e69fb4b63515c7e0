//! Flows to a VIP or through the routing mesh.

use std::collections::BTreeSet;

use overlay_dataplane::{Protocol, Service};

use super::{name_of_server, tcp_server, udp_server};
use crate::{
    cluster::Cluster,
    programs::{answer_timeout, ask_udp, expect, ip, serve, serve_port, udp_socket},
};

/// S487, S488, S491. The server is bound to its own address, so that is the destination that it sees.
#[test(namespaces)]
fn every_port_of_a_vip_leads_to_the_same_port_of_a_member() {
    let cluster = cluster_with_service();
    let client = cluster.add_workload(0, 11, &[1], None);
    let server = cluster.add_workload(1, 12, &[0, 1], Some("web"));

    // The swarm has its own use for most of these numbers, and the service publishes 8080 as its port 80.
    for (port, name) in [
        (1, "lowest"),
        (53, "dns"),
        (2377, "managers"),
        (4789, "vxlan"),
        (7946, "gossip"),
        (8080, "published"),
        (65_535, "highest"),
    ] {
        serve_port(&server, (ip("10.0.1.12"), port).into(), name);
        expect(name, || tcp_server(&client, ip(VIP), port));
        expect(name, || udp_server(&client, ip(VIP), port));
    }
}

/// S484, S486, S640. By chance, the mesh sends all flows to one member once in 2^39 runs.
#[test(namespaces)]
fn udp_flows_are_spread_over_the_members_and_each_stays_with_one() {
    let cluster = cluster_with_service();
    let client = cluster.add_workload(0, 11, &[1], None);
    serve(&cluster.add_workload(0, 12, &[0, 1], Some("web")), "near");
    serve(&cluster.add_workload(1, 13, &[0, 1], Some("web")), "far");

    for (from, to, port) in [
        (&client, ip(VIP), 80),
        (&cluster.client, cluster.addr(0), 8080),
    ] {
        let flows = [(); 40].map(|()| udp_socket(from, to, port));
        let round = || {
            flows.each_ref().map(|flow| {
                flow.set_read_timeout(Some(answer_timeout())).unwrap();
                name_of_server(ask_udp(flow).unwrap())
            })
        };

        let servers = round();
        assert_eq!(BTreeSet::from_iter(&servers).len(), 2, "{to}");
        for _ in 0..5 {
            // With an odd number of datagrams in a round, a balancer that took turns for each packet would show.
            udp_server(from, to, port);
            assert_eq!(round(), servers, "{to}");
        }
    }
}

fn cluster_with_service() -> Cluster {
    let cluster = Cluster::new(2);
    cluster.add_network(1, |_| {});

    let service = Service::new("web")
        .with_vip("1", ip(VIP))
        .with_port(Protocol::Udp, 8080, 80);
    cluster.update_all(|state| state.set_service("web", service.clone()));
    cluster
}

const VIP: &str = "10.0.1.100";
