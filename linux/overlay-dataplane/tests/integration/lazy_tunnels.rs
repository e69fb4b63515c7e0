//! A network gets its tunnel with its first endpoint on another host.

use overlay_dataplane::{Endpoint, Interface, Phase};
use overlay_linux::link::Netlink;

use crate::{
    cluster::{Cluster, Kind},
    programs::{ask, ip, serve},
};

#[test(namespaces)]
fn a_network_has_a_tunnel_from_its_first_remote_endpoint_until_it_is_removed() {
    let cluster = Cluster::new(2);
    let netlink = Netlink::open_in(cluster.hosts[0].netns()).unwrap();
    let has_tunnel = || netlink.interface("ov001001").unwrap().is_some();

    for kind in Kind::ALL {
        cluster.add_network(1, |network| kind.configure(network));
        let client = cluster.add_workload(0, 11, &[1], None);
        serve(&cluster.add_workload(0, 12, &[1], None), "near");
        assert_eq!(ask(&client, ip("10.0.1.12"), 80).unwrap(), "near 10.0.1.11");
        assert!(!has_tunnel(), "{kind:?}");

        serve(&cluster.add_workload(1, 13, &[1], None), "far");
        assert_eq!(ask(&client, ip("10.0.1.13"), 80).unwrap(), "far 10.0.1.11");
        assert_eq!(ask(&client, ip("10.0.1.12"), 80).unwrap(), "near 10.0.1.11");

        cluster.update_all(|state| state.remove_endpoint("w13", "1"));
        assert!(has_tunnel(), "{kind:?}");

        cluster.update_all(|state| {
            for workload in ["w11", "w12", "w13"] {
                state.remove_workload(workload);
            }
            state.remove_network("1");
        });
        assert!(!has_tunnel(), "{kind:?}");
    }
}

#[test(namespaces)]
fn an_endpoint_that_takes_no_connections_needs_the_tunnel_too() {
    let cluster = Cluster::new(2);
    cluster.add_network(1, |_| {});

    let mut endpoint = Endpoint::new("1", Interface::new("1", ip("10.0.1.13")));
    endpoint.phase = Phase::Gone;
    cluster.update_all(|state| state.set_endpoint("w13", endpoint.clone()).unwrap());

    let netlink = Netlink::open_in(cluster.hosts[0].netns()).unwrap();
    assert!(netlink.interface("ov001001").unwrap().is_some());
}
