//! Policies and names in a namespace that is also in a container engine's network.

use std::{net::UdpSocket, thread, time::Duration};

use overlay_dataplane::{
    AccessPolicy, AllowList, Endpoint, FailedObject, Interface, NetNs, Phase, Service, State,
    UpdateError, check_policy,
};
use test_harness::{require_tun, wait_until};

use crate::{
    attachments::{attach, attachment, link_names, new_netns, restart_with},
    cluster::{Cluster, Kind, block_on},
    dns::lookup,
    other_runtimes::add_foreign_network,
    programs::{expect, ip, shell},
};

#[test(namespaces, programs("ip"))]
fn a_policy_that_another_default_route_bypasses_is_refused() {
    let cluster = start();
    set_policy_of_service(&cluster, nowhere());
    let netns = new_netns();
    let _bridge = add_foreign_network(&netns);
    shell(&netns, "ip route del default");

    let mut own = attachment(&netns, 11, 1, "eth1");
    own.access = Some(nowhere());
    let mut member = attachment(&netns, 11, 1, "eth1");
    member.service = Some("db".into());

    for route in ["0.0.0.0/0", "128.0.0.0/1", "0.0.0.0/0 table 7", "::/0"] {
        shell(&netns, &format!("ip route add {route} dev eth0"));
        for workload in [own.clone(), member.clone()] {
            let result = cluster.planes[0].update(|state| state.set_workload("w11", workload));
            assert!(
                matches!(result, Err(UpdateError::PolicyBypassed { .. })),
                "{route}: {result:?}"
            );
        }
        shell(&netns, &format!("ip route del {route} dev eth0"));
    }

    // An interface alone is no reason, because a namespace that masquerades for a VM has one.
    attach(&cluster, 11, &own);
    assert_eq!(cluster.sync(0).check(), Ok(()));
}

#[test(namespaces, programs("ip"))]
fn a_bypass_that_comes_later_is_reported_and_the_workload_stays_connected() {
    let mut cluster = start();
    set_policy_of_service(&cluster, AccessPolicy::default());
    let netns = new_netns();
    let _bridge = add_foreign_network(&netns);
    let mut workload = attachment(&netns, 11, 1, "eth1");
    workload.service = Some("db".into());
    attach(&cluster, 11, &workload);

    set_policy_of_service(&cluster, nowhere());
    assert!(is_reported(&cluster));
    assert!(cluster.sync(0).is_complete());

    shell(&netns, "ip route del default");
    wait_until("the report ends", TIMEOUT, || !is_reported(&cluster));
    shell(&netns, "ip route add default via 10.88.0.1 metric 100");
    wait_until("the new route is reported", TIMEOUT, || {
        is_reported(&cluster)
    });

    let description = cluster.planes[0].read(State::description);
    block_on(cluster.planes[0].stop());
    cluster.planes[0] = cluster.start_plane(0);
    cluster.planes[0].replace(description).unwrap();
    assert!(is_reported(&cluster));
    assert!(link_names(&netns).contains(&"eth1".to_owned()));
}

#[test(namespaces, programs("ip"))]
fn a_tunnel_is_a_bypass_only_if_it_cannot_run_over_our_interfaces() {
    require_tun();
    let cluster = start();
    let netns = new_netns();
    shell(
        &netns,
        "ip tuntap add tun0 mode tun; ip link set tun0 up; ip route add 0.0.0.0/1 dev tun0",
    );
    assert!(check_policy(&netns, &nowhere()).is_err());

    attach(&cluster, 11, &attachment(&netns, 11, 1, "eth0"));
    check_policy(&netns, &nowhere()).unwrap();
}

#[test(namespaces)]
fn a_member_cannot_escape_its_policy_by_naming_no_service() {
    let cluster = start();
    set_policy_of_service(&cluster, nowhere());
    let workload = attachment(&new_netns(), 11, 1, "eth0");
    let endpoint = Endpoint::new("0", workload.interfaces[0].clone()).member_of("db");

    let mut description = cluster.planes[0].read(State::description);
    description.endpoints.insert("w11".into(), vec![endpoint]);
    description.workloads.insert("w11".into(), workload);
    let error = cluster.planes[0].replace(description).unwrap_err();
    assert!(error.to_string().contains("Workload::service"), "{error}");
}

#[test(namespaces, programs("ip", "nft"))]
fn the_names_of_a_docker_network_resolve_whichever_network_comes_first() {
    for is_docker_first in [true, false] {
        let mut cluster = start();
        let netns = new_netns();
        let workload = attachment(&netns, 11, 1, "eth1");
        if !is_docker_first {
            attach(&cluster, 11, &workload);
        }
        serve_dns_like_docker(&netns);
        let _bridge = add_foreign_network(&netns);
        attach(&cluster, 11, &workload);

        expect("10.0.1.11", || Some(lookup(&netns, "w11")));
        assert_eq!(lookup(&netns, "redis"), "10.88.0.3");

        // The neighbour is attached too, but is not ready in the overlay yet.
        let mut redis = Endpoint::new("0", Interface::new("1", ip("10.0.1.12")));
        redis.phase = Phase::Starting;
        cluster.update_all(|state| state.set_endpoint("redis", redis.clone()).unwrap());
        assert_eq!(lookup(&netns, "redis"), "10.88.0.3");

        restart_with(&mut cluster, &[11]);
        assert_eq!(lookup(&netns, "redis"), "10.88.0.3");
    }
}

fn start() -> Cluster {
    let mut cluster = Cluster::new(1);
    cluster.restart_plane_with(0, |config| {
        config.check_interval = Duration::from_millis(300)
    });
    cluster.add_dual_stack_network(1, Kind::Kernel);
    cluster
}

fn nowhere() -> AccessPolicy {
    AccessPolicy::default().allow_to(AllowList::default())
}

fn set_policy_of_service(cluster: &Cluster, policy: AccessPolicy) {
    let mut service = Service::new("db");
    service.access = policy;
    cluster.planes[0].update(|state| state.set_service("db", service));
}

fn is_reported(cluster: &Cluster) -> bool {
    let report = cluster.sync(0);
    let failure = report.workload_failure("w11");
    failure.is_some_and(|failure| failure.object == FailedObject::Policy("w11".into()))
}

/// Answers every query with 10.88.0.3. The tests of swarm-bin use the real server.
fn serve_dns_like_docker(netns: &NetNs) {
    shell(
        netns,
        "ip link set lo up; nft 'table ip nat { chain output { type nat hook output priority -100; \
         ip daddr 127.0.0.11 udp dport 53 dnat to 127.0.0.11:40053; }; }'",
    );
    let socket = netns
        .run(|| UdpSocket::bind("127.0.0.11:40053").unwrap())
        .unwrap();

    thread::spawn(move || {
        let mut buffer = [0; 512];
        while let Ok((len, client)) = socket.recv_from(&mut buffer) {
            let mut answer = buffer[..len].to_vec();
            answer[2] |= 0x80; // a response
            answer[7] = 1; // with one record
            answer.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 9, 0, 4, 10, 88, 0, 3]);
            socket.send_to(&answer, client).unwrap();
        }
    });
}

const TIMEOUT: Duration = Duration::from_secs(20);
