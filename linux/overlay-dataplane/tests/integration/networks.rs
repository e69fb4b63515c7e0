use overlay_dataplane::{Algorithm, Keyring, NetworkKind, Phase, Service};

use crate::{
    cluster::{Cluster, block_on},
    programs::{ask, ask_again, ask_udp, connect, expect, ip, serve, udp_socket},
};

#[test(namespaces)]
fn networks_are_isolated_although_the_host_is_their_gateway() {
    let cluster = Cluster::new(1);
    cluster.add_network(1, |_| {});
    cluster.add_network(2, |_| {});
    let client = cluster.add_workload(0, 11, &[1], None);
    serve(&cluster.add_workload(0, 12, &[1], None), "same");
    serve(&cluster.add_workload(0, 13, &[2], None), "other");
    serve(&cluster.client, "outside");

    expect("same 10.0.1.11", || ask(&client, ip("10.0.1.12"), 80));
    expect("outside 192.0.2.10", || ask(&client, ip("192.0.2.99"), 80));

    let on_bridge = cluster.planes[0].read(|state| state.gateway_addr("w13").unwrap());
    assert_eq!(ask(&client, ip("10.0.2.13"), 80), None);
    assert_eq!(ask(&client, on_bridge.into(), 80), None);
}

#[test(namespaces)]
fn a_workload_of_an_internal_network_reaches_nothing_else() {
    let cluster = Cluster::new(1);
    cluster.add_network(1, |network| network.kind = NetworkKind::Internal);
    let internal = cluster.add_workload(0, 11, &[1], None);
    let normal = cluster.add_workload(0, 12, &[], None);
    serve(&cluster.client, "outside");

    expect("outside 192.0.2.10", || ask(&normal, ip("192.0.2.99"), 80));
    assert_eq!(ask(&internal, ip("192.0.2.99"), 80), None);
}

#[test(namespaces)]
fn overlay_networks_work_without_an_ingress_network() {
    let cluster = Cluster::new(2);
    cluster.update_all(|state| state.remove_network("ingress"));
    cluster.add_network(1, |_| {});
    let client = cluster.add_workload(0, 11, &[1], None);
    serve(&cluster.add_workload(1, 12, &[1], None), "web");

    expect("web 10.0.1.11", || ask(&client, ip("10.0.1.12"), 80));
}

#[test(namespaces)]
fn a_host_with_another_key_is_cut_off_until_it_has_the_right_one() {
    let cluster = Cluster::new(2);
    let keys = |byte| Some(Keyring::new(Algorithm::Aes128Gcm, 1, &[byte; 16]).unwrap());
    cluster.add_network(1, |network| network.keys = keys(1));
    let client = cluster.add_workload(0, 11, &[1], None);
    serve(&cluster.add_workload(1, 12, &[1], None), "web");
    expect("web 10.0.1.11", || ask(&client, ip("10.0.1.12"), 80));

    for wrong in [keys(2), None] {
        cluster.planes[0].update(|state| {
            let mut network = state.networks().next().unwrap().1.clone();
            network.keys = wrong;
            state.set_network("1", network).unwrap();
        });
        cluster.sync(0).check().unwrap();
        assert_eq!(ask(&client, ip("10.0.1.12"), 80), None);
    }

    cluster.add_network(1, |network| network.keys = keys(3));
    expect("web 10.0.1.11", || ask(&client, ip("10.0.1.12"), 80));
}

#[test(namespaces)]
fn a_udp_client_of_a_vip_follows_the_members_and_a_member_can_become_ready_again() {
    let cluster = Cluster::new(2);
    cluster.add_network(1, |_| {});
    let vip = ip("10.0.1.100");
    cluster.update_all(|state| state.set_service("web", Service::new("web").with_vip("1", vip)));
    let client = cluster.add_workload(0, 11, &[1], None);
    serve(&cluster.add_workload(1, 12, &[1], Some("web")), "first");

    let socket = udp_socket(&client, vip, 80);
    expect("first 10.0.1.11", || ask_udp(&socket));

    serve(&cluster.add_workload(1, 13, &[1], Some("web")), "second");
    set_phase(&cluster, "w12", Phase::Draining);
    expect("second 10.0.1.11", || ask_udp(&socket));

    set_phase(&cluster, "w12", Phase::Ready);
    cluster.update_all(|state| state.remove_endpoint("w13", "1"));
    expect("first 10.0.1.11", || ask_udp(&socket));
    assert!(!cluster.planes[0].read(|state| state.uses_address("1", ip("10.0.1.13"))));
}

#[test(namespaces)]
fn connections_survive_a_restart_of_the_data_plane() {
    let mut cluster = Cluster::new(1);
    cluster.add_network(1, |_| {});
    cluster.add_workload(0, 11, &[1], None);
    let client = cluster.add_workload(0, 12, &[1], None);
    serve(&cluster.client, "outside");
    expect("outside 192.0.2.10", || ask(&client, ip("192.0.2.99"), 80));
    let stream = connect(&client, ip("192.0.2.99"), 80).unwrap();

    let former = cluster.planes.remove(0);
    block_on(former.stop());
    assert!(ask_again(&stream).is_some(), "without a data plane");

    // The first workload has ended meanwhile. The second one must not get its gateway address.
    cluster.planes.push(cluster.start_plane(0));
    cluster.update_all(|state| {
        former.read(|former| {
            for (id, network) in former.networks() {
                state.set_network(id, network.clone()).unwrap();
            }
            state
                .set_workload("w12", former.workload("w12").unwrap().clone())
                .unwrap();
            assert_eq!(state.gateway_addr("w12"), former.gateway_addr("w12"));
        });
    });
    assert!(ask_again(&stream).is_some(), "with the next data plane");
}

fn set_phase(cluster: &Cluster, workload: &str, phase: Phase) {
    cluster.update_all(|state| {
        let mut endpoint = state.endpoint(workload, "1").unwrap().clone();
        endpoint.phase = phase;
        state.set_endpoint(workload, endpoint).unwrap();
    });
}
