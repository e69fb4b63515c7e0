use std::net::TcpListener;

use overlay_dataplane::{PortKey, Protocol, Service};

use crate::{
    cluster::Cluster,
    programs::{ask, ask_udp, expect, ip, serve, udp_socket},
};

#[test(namespaces)]
fn every_host_serves_a_published_port_with_the_address_of_the_client() {
    let cluster = Cluster::new(2);
    publish(&cluster);
    serve(&cluster.add_workload(1, 11, &[0], Some("web")), "web");

    for (host, client) in [
        ("192.0.2.10", "192.0.2.99"),
        ("192.0.2.11", "192.0.2.99"),
        ("fd99::10", "fd99::99"),
        ("fd99::11", "fd99::99"),
    ] {
        let expected = format!("web {client}");
        expect(&expected, || ask(&cluster.client, ip(host), 8080));

        let socket = udp_socket(&cluster.client, ip(host), 8080);
        expect(&expected, || ask_udp(&socket));
    }
}

#[test(namespaces)]
fn a_udp_client_that_began_before_the_port_was_published_is_served() {
    let cluster = Cluster::new(2);
    let socket = udp_socket(&cluster.client, cluster.addr(0), 8080);
    assert_eq!(ask_udp(&socket), None);

    publish(&cluster);
    serve(&cluster.add_workload(1, 11, &[0], Some("web")), "web");

    expect("web 192.0.2.99", || ask_udp(&socket));
}

#[test(namespaces)]
fn a_program_of_the_host_keeps_its_port_and_cannot_take_a_published_one() {
    let cluster = Cluster::new(1);
    let listen = || {
        cluster.hosts[0]
            .run(|| TcpListener::bind("0.0.0.0:8080"))
            .unwrap()
    };
    let program = listen().unwrap();

    publish(&cluster);
    serve(&cluster.add_workload(0, 11, &[0], Some("web")), "web");
    let in_use = cluster.sync(0).ports_in_use.clone();
    assert_eq!(in_use, [PortKey::new(Protocol::Tcp, 8080)].into());

    drop(program);
    expect("web 192.0.2.99", || {
        ask(&cluster.client, cluster.addr(0), 8080)
    });
    assert!(listen().is_err());

    cluster.update_all(|state| state.remove_service("web"));
    test_harness::wait_until(
        "the port is released",
        std::time::Duration::from_secs(5),
        || listen().is_ok(),
    );
}

/// Describes the service `web` with port 8080 for TCP and UDP.
pub(crate) fn publish(cluster: &Cluster) {
    let service = Service::new("web")
        .with_port(Protocol::Tcp, 8080, 80)
        .with_port(Protocol::Udp, 8080, 80);
    cluster.update_all(|state| state.set_service("web", service.clone()));
}
