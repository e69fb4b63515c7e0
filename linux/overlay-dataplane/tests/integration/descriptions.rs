//! Whole descriptions: serde, `replace`, and contradictions between objects.

use std::sync::Arc;

use overlay_dataplane::{
    Algorithm, Description, Endpoint, FailedObject, Host, Interface, Keyring, NetNs, Network,
    NetworkKind, PortKey, Protocol, PublishOn, PublishedPort, Service, State, Vni, Workload,
};

use crate::{
    cluster::{Cluster, Kind},
    programs::{ask, ask_again, connect, expect, ip, serve, shell},
};

#[test(namespaces)]
fn a_contradiction_is_reported_with_both_objects_until_it_is_resolved() {
    let cluster = cluster_with_service();
    let plane = &cluster.planes[0];
    let valid = plane.read(State::description);

    for (expected, change) in contradictions() {
        plane.update(change);
        let report = cluster.sync(0);
        let reported = report
            .failures
            .iter()
            .filter(|failure| failure.object == FailedObject::Description);
        let reasons: Vec<_> = reported.map(|failure| failure.reason.as_str()).collect();
        assert!(reasons.contains(&expected), "{expected}: {reasons:#?}");

        // As a whole, the same description is rejected.
        let invalid = plane.read(State::description);
        plane.replace(valid.clone()).unwrap();
        let error = plane.replace(invalid).unwrap_err();
        assert!(
            error
                .refusals
                .iter()
                .any(|refusal| refusal.to_string() == expected),
            "{error:?}"
        );

        assert_eq!(plane.read(State::description), valid);
        assert_eq!(cluster.sync(0).check(), Ok(()), "after {expected}");
    }
}

#[test(namespaces)]
fn an_address_may_move_and_a_host_may_take_over_from_one_that_is_down() {
    let cluster = cluster_with_service();
    cluster.update_all(|state| add_endpoint(state, "10.0.1.12", "10.0.1.12"));
    cluster.update_all(|state| state.remove_endpoint("w12", "1"));
    assert_eq!(cluster.sync(0).check(), Ok(()));

    let mut failed = Host::new(cluster.addr(1));
    failed.is_down = true;
    cluster.update_all(|state| state.set_host("failed", failed.clone()));
    assert_eq!(cluster.sync(0).check(), Ok(()));
}

#[test(namespaces)]
fn an_interface_cannot_have_a_reserved_address() {
    let cluster = cluster_with_service();
    let mut multicast = Interface::new("1", ip("10.0.1.50"));
    multicast.mac = "01:00:5e:00:00:01".parse().unwrap();

    let reserved = ["10.0.1.0", "10.0.1.255", "fd00:1::"].map(|addr| Interface::new("1", ip(addr)));
    for interface in reserved.into_iter().chain([multicast]) {
        let workload = Workload::new(NetNs::create().unwrap(), [interface.clone()]);
        cluster.planes[0].update(|state| {
            assert!(
                state.set_workload("new", workload).is_err(),
                "{interface:?}"
            );
            assert!(
                state
                    .set_endpoint("new", Endpoint::new("1", interface))
                    .is_err()
            );
        });
    }

    // IPv6 has no broadcast address, and a point-to-point subnet reserves nothing.
    cluster.add_network(2, |network| {
        network.subnets = vec!["10.0.2.0/31".parse().unwrap()]
    });
    for (network, addr) in [("1", "fd00:1::ffff:ffff:ffff:ffff"), ("2", "10.0.2.0")] {
        let endpoint = Endpoint::new("1", Interface::new(network, ip(addr)));
        cluster.update_all(|state| state.set_endpoint("new", endpoint.clone()).unwrap());
    }
}

#[test(namespaces)]
fn a_rejected_description_changes_nothing_and_an_equal_one_keeps_connections() {
    let cluster = Cluster::new(2);
    cluster.add_network(1, |_| {});
    let client = cluster.add_workload(0, 11, &[1], None);
    serve(&cluster.add_workload(1, 12, &[1], None), "peer");
    expect("peer 10.0.1.11", || ask(&client, ip("10.0.1.12"), 80));
    let stream = connect(&client, ip("10.0.1.12"), 80).unwrap();
    let plane = &cluster.planes[0];
    let valid = plane.read(State::description);

    let untouched = Arc::new(NetNs::create().unwrap());
    let sysctl = || shell(&untouched, "cat /proc/sys/net/ipv4/conf/all/arp_announce");
    let before = sysctl();
    let mut invalid = valid.clone();
    invalid.hosts.remove("1");
    invalid.workloads.clear();
    let workload = Workload::new(Arc::clone(&untouched), []);
    invalid.workloads.insert("new".into(), workload);

    let error = plane.replace(invalid).unwrap_err().to_string();
    assert!(
        error.contains("endpoint w12: host 1 is not described"),
        "{error}"
    );
    assert_eq!(plane.read(State::description), valid);
    assert_eq!(sysctl(), before);

    plane.replace(valid).unwrap();
    assert_eq!(cluster.sync(0).check(), Ok(()));
    expect("peer 10.0.1.11", || ask_again(&stream));

    plane.replace(Description::default()).unwrap();
    assert_eq!(plane.read(State::description), Description::default());
}

#[test(namespaces)]
fn objects_can_swap_their_unique_values_in_one_replacement() {
    let cluster = Cluster::new(1);
    cluster.add_network(1, |_| {});
    cluster.add_network(2, |_| {});
    for (number, name) in [(11, "first"), (12, "second")] {
        serve(&cluster.add_workload(0, number, &[1], None), name);
    }
    let plane = &cluster.planes[0];
    let mut description = plane.read(State::description);

    for (ports, vnis, ingress, server) in [
        ([8001, 8002], [4097, 4098], "ingress", "first"),
        ([8002, 8001], [4098, 4097], "2", "second"),
    ] {
        for (workload, port) in description.workloads.values_mut().zip(ports) {
            workload.host_ports = vec![PublishedPort::new(Protocol::Tcp, port, 80)];
        }
        for (network, vni) in description.networks.values_mut().zip(vnis) {
            network.vni = Vni::new(vni).unwrap();
        }
        for (id, network) in &mut description.networks {
            network.kind = NetworkKind::Normal;
            if id.as_str() == ingress {
                network.kind = NetworkKind::Ingress;
                let addr = network.subnets[0].hosts().next().unwrap().to_string();
                description.hosts.get_mut("0").unwrap().ingress_addr = addr.parse().ok();
            }
        }

        plane.replace(description.clone()).unwrap();
        assert_eq!(plane.read(State::description), description);
        assert_eq!(cluster.sync(0).check(), Ok(()));
        expect(&format!("{server} 192.0.2.99"), || {
            ask(&cluster.client, cluster.addr(0), 8001)
        });
    }

    description.networks.get_mut("1").unwrap().vni = Vni::new(4097).unwrap();
    let error = plane.replace(description).unwrap_err().to_string();
    assert!(
        error.contains("network 2: VNI 4097 also belongs to network 1"),
        "{error}"
    );
}

#[test]
fn a_description_survives_json_and_bad_keys_do_not() {
    let keys = Keyring::new(Algorithm::Aes128Gcm, 1, &[7; 16]).unwrap();
    let network = Network::new(Vni::new(7).unwrap(), "fd00::/64".parse().unwrap());
    let mut service = Service::new("web")
        .with_vip("app", ip("fd00::9"))
        .with_port(Protocol::Udp, 53, 5353);
    service.publish_on = Some(PublishOn::default());
    let endpoint = Endpoint::new("h", Interface::new("app", ip("fd00::2"))).member_of("web");

    let mut description = Description::default();
    description
        .control_ports
        .insert(PortKey::new(Protocol::Tcp, 2377));
    description
        .hosts
        .insert("h".into(), Host::new(ip("192.0.2.1")));
    description
        .networks
        .insert("app".into(), network.with_keys(keys));
    description.services.insert("web".into(), service);
    description.endpoints.insert("w".into(), vec![endpoint]);

    let json = serde_json::to_string(&description).unwrap();
    assert_eq!(
        serde_json::from_str::<Description>(&json).unwrap(),
        description
    );

    for (good, bad) in [("[7,7,", "[7,"), (r#""active":1"#, r#""active":2"#)] {
        assert!(serde_json::from_str::<Description>(&json.replace(good, bad)).is_err());
    }
}

#[test(namespaces)]
fn the_example_of_the_guide_rotates_keys_drains_and_restarts() {
    let example = test_harness::example("overlay-dataplane", "own_control_plane");
    let output = std::process::Command::new(example).output().unwrap();
    assert!(output.status.success(), "{output:?}");

    let expected = r#"at first: {"web-1", "web-2"}
with a new key: {"web-1", "web-2"}
while web-1 drains: {"web-2"}
after a restart: {"web-2"}
"#;
    assert_eq!(String::from_utf8_lossy(&output.stdout), expected);
}

/// Host 0 has the workload `w11`, and host 1 has `w12`.
fn cluster_with_service() -> Cluster {
    let cluster = Cluster::new(2);
    cluster.add_dual_stack_network(1, Kind::Kernel);
    cluster.add_dual_stack_workload(0, 11, &[1]);
    cluster.add_dual_stack_workload(1, 12, &[1]);

    let db = Service::new("db")
        .with_vip("1", ip("10.0.1.127"))
        .with_port(Protocol::Tcp, 5432, 5432);
    cluster.update_all(|state| state.set_service("db", db.clone()));
    cluster
}

/// The expected message, and a change of [`cluster_with_service`] that causes it.
type Contradiction = (&'static str, fn(&mut State));

fn contradictions() -> Vec<Contradiction> {
    vec![
        (
            "endpoint x: address 10.0.1.12 in network 1 also belongs to endpoint w12",
            |state| add_endpoint(state, "10.0.1.12", "10.0.1.99"),
        ),
        (
            "endpoint x: address fd00:1::11 in network 1 also belongs to endpoint w11",
            |state| add_endpoint(state, "fd00:1::11", "10.0.1.99"),
        ),
        (
            "endpoint x: MAC address 02:42:0a:00:01:0c in network 1 also belongs to endpoint w12",
            |state| add_endpoint(state, "10.0.1.99", "10.0.1.12"),
        ),
        (
            "endpoint x: address 10.0.1.127 in network 1 also belongs to service db",
            |state| add_endpoint(state, "10.0.1.127", "10.0.1.99"),
        ),
        (
            "endpoint w12: address fd00:1::12 in network 1 also belongs to service x",
            |state| add_vip(state, "1", "fd00:1::12"),
        ),
        (
            "service x: address 10.0.1.127 in network 1 also belongs to service db",
            |state| add_vip(state, "1", "10.0.1.127"),
        ),
        (
            "service x: address 10.0.0.2 in network ingress also belongs to host 1",
            |state| add_vip(state, "ingress", "10.0.0.2"),
        ),
        (
            "service x: 10.9.9.9 is outside the subnets of network 1",
            |state| add_vip(state, "1", "10.9.9.9"),
        ),
        (
            "service x: 10.0.3.1 is outside the subnets of network 2",
            |state| {
                add_vip(state, "2", "10.0.3.1");
                set_subnet(state, 2, "10.0.2.0/24");
            },
        ),
        (
            "service db: 10.0.1.127 is the network or broadcast address of a subnet of network 1",
            |state| set_subnet(state, 1, "10.0.1.0/25"),
        ),
        (
            "endpoint w12: fd00:1::12 is outside the subnets of network 1",
            |state| set_subnet(state, 1, "10.0.1.0/24"),
        ),
        (
            "workload w11: its endpoint in network 1 has a different host, IP address or MAC address",
            |state| change_own_endpoint(state, |endpoint| endpoint.host = "1".into()),
        ),
        (
            "workload w11: its endpoint in network 1 has a different host, IP address or MAC address",
            |state| {
                change_own_endpoint(state, |endpoint| {
                    endpoint.interface.addresses[0] = ip("10.0.1.99")
                })
            },
        ),
        ("host x: VTEP 192.0.2.11 also belongs to host 1", |state| {
            state.set_host("x", Host::new(ip("192.0.2.11")))
        }),
        (
            "service x: port 5432/tcp also belongs to service db",
            |state| state.set_service("x", Service::new("x").with_port(Protocol::Tcp, 5432, 80)),
        ),
        (
            "workload w11: port 5432/tcp also belongs to service db",
            |state| {
                let mut workload = state.workload("w11").unwrap().clone();
                workload
                    .host_ports
                    .push(PublishedPort::new(Protocol::Tcp, 5432, 80));
                state.set_workload("w11", workload).unwrap();
            },
        ),
    ]
}

/// Adds the endpoint `x`, with the default MAC address of `mac_of`.
fn add_endpoint(state: &mut State, addr: &str, mac_of: &str) {
    let mut interface = Interface::new("1", ip(mac_of));
    interface.addresses = vec![ip(addr)];
    state
        .set_endpoint("x", Endpoint::new("1", interface))
        .unwrap();
}

fn change_own_endpoint(state: &mut State, change: fn(&mut Endpoint)) {
    let mut endpoint = state.endpoint("w11", "1").unwrap().clone();
    change(&mut endpoint);
    state.set_endpoint("w11", endpoint).unwrap();
}

fn add_vip(state: &mut State, network: &str, vip: &str) {
    state.set_service("x", Service::new("x").with_vip(network, ip(vip)));
}

fn set_subnet(state: &mut State, network: u32, subnet: &str) {
    let changed = Network::new(Vni::new(4096 + network).unwrap(), subnet.parse().unwrap());
    state.set_network(network.to_string(), changed).unwrap();
}
