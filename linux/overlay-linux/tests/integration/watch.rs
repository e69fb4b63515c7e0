//! One socket that watches many namespaces.

use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use overlay_linux::link::{Desired, Link, LinkName, Netlink, NetnsLink, Ownership};
use overlay_linux::netns::NetNs;
use test_harness::wait_until;

#[test(namespaces, programs("ip"))]
fn only_the_namespace_that_has_changed_gets_a_new_version() {
    let namespaces = [(); 2].map(|()| Arc::new(NetNs::create().unwrap()));
    let mut desired = Desired::default();
    for (netns, name) in namespaces.iter().zip(["ve0", "ve1"]) {
        let inside = NetnsLink::new(Arc::clone(netns), LinkName::new("eth0").unwrap());
        desired
            .links
            .insert(LinkName::new(name).unwrap(), Link::veth(inside));
    }
    let host = Netlink::open_in(&NetNs::create().unwrap())
        .unwrap()
        .watching_other_namespaces();
    assert!(
        host.reconcile(&Ownership::new("test"), &desired)
            .unwrap()
            .is_ok()
    );
    let versions = || {
        host.refresh_versions();
        namespaces
            .each_ref()
            .map(|netns| host.version_of(netns).unwrap())
    };

    // The kernel adds IPv6 addresses and routes for a while, which are changes too.
    wait_until("only one version changes", Duration::from_secs(30), || {
        let before = versions();
        let change = "ip route add 10.9.9.9 dev lo && ip route del 10.9.9.9";
        let status = namespaces[0].run(|| Command::new("sh").args(["-c", change]).status());
        assert!(status.unwrap().unwrap().success());
        let after = versions();
        assert_ne!(after[0], before[0]);
        after[1] == before[1]
    });
}
