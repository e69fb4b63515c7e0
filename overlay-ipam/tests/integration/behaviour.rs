//! Growth, acknowledgements, pools and explanations, each with the shortest sequence of commands
//! that shows them.

use ipnet::IpNet;
use overlay_ipam::{
    AddressRequest, AddressState, Command, Ipam, IpamError, Lease, NetworkKey, Owner, PoolSpec,
    Reply, Subnet, SubnetRequest,
};

#[test]
fn one_call_allocates_an_address_and_one_releases_it() {
    let mut ipam = Ipam::default();
    let missing = ipam.allocate(0, "a", "vm");
    assert!(matches!(missing, Err(IpamError::NetworkNotFound { .. })));

    // The subnet has one address besides the gateway.
    create(&mut ipam, "a", "10.0.0.0/30");
    let first = ipam.allocate(0, "a", "vm").unwrap();
    assert_eq!(first.addr.to_string(), "10.0.0.2");
    assert_eq!(ipam.allocate(0, "a", "vm").unwrap(), first);

    ipam.deallocate(1_000, &first);
    assert!(ipam.allocate(30_999, "a", "other").is_err(), "quarantined");
    let second = ipam.allocate(31_000, "a", "vm").unwrap();

    // The old lease cannot end the new one.
    ipam.deallocate(31_000, &first);
    assert_eq!(ipam.lease(&"a".into(), &"vm".into()), Some(second));
}

#[test]
fn a_full_network_grows_in_place_and_no_address_changes() {
    let mut ipam = Ipam::default();
    create(&mut ipam, "a", "10.0.0.0/29");
    let before: Vec<Lease> = (0..5)
        .map(|n| acquire(&mut ipam, &format!("t{n}")).unwrap())
        .collect();
    let full = acquire(&mut ipam, "t5").unwrap_err();
    assert_eq!(
        full.to_string(),
        "network a has no free IPv4 address (5 in use, 0 in quarantine, 3 reserved)"
    );
    let subnets = grow(&mut ipam, "a", "10.0.0.0/28").unwrap();
    assert_eq!(
        (
            subnets.len(),
            subnets[0].net,
            subnets[0].gateway.to_string().as_str()
        ),
        (1, net("10.0.0.0/28"), "10.0.0.1")
    );
    for mut lease in before {
        let now = ipam.lease(&"a".into(), &lease.owner).unwrap();
        lease.prefix_len = 28;
        assert_eq!(now, lease);
    }
    // the former broadcast address can be used now
    assert_eq!(
        acquire(&mut ipam, "t5").unwrap().addr.to_string(),
        "10.0.0.7"
    );
    assert_eq!(
        grow(&mut ipam, "a", "10.0.0.0/28").unwrap(),
        subnets,
        "the same request again is not an error"
    );
    assert_eq!(ipam.audit(), Ok(()));
}

#[test]
fn a_grown_subnet_can_begin_at_a_lower_address() {
    let mut ipam = Ipam::default();
    create(&mut ipam, "a", "10.0.1.0/24");
    let lease = acquire(&mut ipam, "t").unwrap();
    release(&mut ipam, 5, "t");
    let gateway = grow(&mut ipam, "a", "10.0.0.0/23").unwrap()[0].gateway;
    assert_eq!(gateway.to_string(), "10.0.1.1");
    let explanation = ipam.explain(lease.addr);
    assert!(
        matches!(
            explanation.state,
            AddressState::Quarantined {
                free_at_ms: 30_005,
                ..
            }
        ),
        "{explanation}"
    );
    assert_eq!(
        acquire(&mut ipam, "u").unwrap().addr.to_string(),
        "10.0.1.3"
    );
    assert_eq!(ipam.audit(), Ok(()));
}

#[test]
fn a_growth_that_overlaps_another_network_names_a_free_subnet() {
    let mut ipam = Ipam::default();
    create(&mut ipam, "a", "10.0.0.0/24");
    create(&mut ipam, "b", "10.0.1.0/24");
    let error = grow(&mut ipam, "a", "10.0.0.0/23").unwrap_err();
    assert_eq!(
        error.to_string(),
        "10.0.0.0/23 overlaps 10.0.1.0/24 of network b; 10.0.2.0/23 is free"
    );
    // it becomes a second subnet, which is used when the first one is full
    let subnets = grow(&mut ipam, "a", "10.0.2.0/23").unwrap();
    assert_eq!(
        subnets.iter().map(|subnet| subnet.net).collect::<Vec<_>>(),
        [net("10.0.0.0/24"), net("10.0.2.0/23")]
    );
    let leases: Vec<Lease> = (0..254)
        .map(|n| acquire(&mut ipam, &format!("t{n}")).unwrap())
        .collect();
    assert_eq!(leases[252].addr.to_string(), "10.0.0.254");
    assert_eq!(
        (
            leases[253].addr.to_string().as_str(),
            leases[253].prefix_len
        ),
        ("10.0.2.2", 23)
    );
    assert_eq!(ipam.audit(), Ok(()));
}

#[test]
fn ipv6_can_be_added_to_an_ipv4_network() {
    let mut ipam = Ipam::default();
    create(&mut ipam, "a", "10.0.0.0/24");
    let old = acquire(&mut ipam, "old").unwrap();
    grow(&mut ipam, "a", "fd00::/64").unwrap();
    let owner = Owner::Task("new".into());
    acquire(&mut ipam, "new").unwrap();
    let addrs: Vec<String> = ipam
        .leases(&"a".into(), &owner)
        .iter()
        .map(|lease| lease.addr.to_string())
        .collect();
    assert_eq!(addrs, ["10.0.0.3", "fd00::2"]);
    assert_eq!(ipam.leases(&"a".into(), &old.owner), [old]);
}

#[test]
fn a_quarantine_ends_when_all_nodes_have_acknowledged_the_release() {
    let mut ipam = Ipam::default();
    create(&mut ipam, "a", "192.168.0.0/30");
    let nodes = |names: &[&str]| Command::SetNodes {
        nodes: names.iter().map(|name| (*name).into()).collect(),
    };
    let ack = |node: &str, release_seq| Command::Ack {
        node: node.into(),
        release_seq,
    };
    ipam.apply(0, &nodes(&["n1", "n2", "n3"])).unwrap();
    acquire(&mut ipam, "t").unwrap();
    release(&mut ipam, 0, "t");
    let release_seq = ipam.release_seq();
    for node in ["n1", "n2", "unknown"] {
        ipam.apply(1, &ack(node, release_seq)).unwrap();
        assert!(
            acquire(&mut ipam, "u").is_err(),
            "n3 can still send packets to the old task"
        );
    }
    // n3 is dead, so nothing waits for it any more
    ipam.apply(2, &nodes(&["n1", "n2"])).unwrap();
    assert_eq!(ipam.quarantine_clock().acked_seq, release_seq);
    acquire(&mut ipam, "u").unwrap();
    // a later release needs new acknowledgements, and a new node does not revoke old ones
    release(&mut ipam, 3, "u");
    ipam.apply(3, &nodes(&["n1", "n2", "n4"])).unwrap();
    assert_eq!(ipam.quarantine_clock().acked_seq, release_seq);
    assert!(acquire(&mut ipam, "v").is_err());
    ipam.apply(30_003, &Command::Tick).unwrap();
    acquire(&mut ipam, "v").unwrap();
    // an acknowledgement does not apply to future releases
    ipam.apply(30_003, &ack("n1", u64::MAX)).unwrap();
    assert_eq!(ipam.audit(), Ok(()));
}

#[test]
fn a_quarantine_of_a_subnet_ends_when_all_nodes_have_acknowledged() {
    let mut ipam = Ipam::default();
    let create = |name: &str| Command::CreateNetwork {
        network: name.into(),
        subnets: vec![],
    };
    ipam.apply(
        0,
        &Command::SetNodes {
            nodes: vec!["n1".into()],
        },
    )
    .unwrap();
    ipam.apply(0, &create("a")).unwrap();
    ipam.apply(
        0,
        &Command::DeleteNetwork {
            network: "a".into(),
        },
    )
    .unwrap();
    let explanation = ipam.explain("10.0.0.9".parse().unwrap());
    assert_eq!(
        explanation.to_string(),
        "10.0.0.9 is in 10.0.0.0/24, whose network was deleted and which is in quarantine until 60000 ms"
    );
    ipam.apply(
        1,
        &Command::Ack {
            node: "n1".into(),
            release_seq: ipam.release_seq(),
        },
    )
    .unwrap();
    ipam.apply(1, &create("b")).unwrap();
    assert_eq!(ipam.subnets(&"b".into())[0].net, net("10.0.0.0/24"));
}

#[test]
fn a_static_owner_keeps_its_address() {
    let mut ipam = Ipam::default();
    create(&mut ipam, "a", "10.0.0.0/24");
    let request = AddressRequest::new("a", Owner::Static("db.1".into()))
        .with_addrs(["10.0.0.77".parse().unwrap()]);
    let acquire = Command::Acquire {
        requests: vec![request],
    };
    let first = leases(ipam.apply(0, &acquire).unwrap());
    assert_eq!(first[0].addr.to_string(), "10.0.0.77");
    assert_eq!(leases(ipam.apply(9, &acquire).unwrap()), first);
    let other = AddressRequest::new("a", Owner::Vip("web".into()))
        .with_addrs(["10.0.0.77".parse().unwrap()]);
    let error = ipam
        .apply(
            9,
            &Command::Acquire {
                requests: vec![other],
            },
        )
        .unwrap_err();
    assert_eq!(
        error.to_string(),
        "10.0.0.77 in network a is in use by static db.1; 10.0.0.2 is free"
    );
}

#[test]
fn pools_can_be_added_and_disabled() {
    let mut ipam = Ipam::default();
    let pool = |base: &str| PoolSpec {
        base: net(base),
        subnet_len: 24,
    };
    let create = |name: &str| Command::CreateNetwork {
        network: name.into(),
        subnets: vec![],
    };
    ipam.apply(0, &create("a")).unwrap();
    let error = ipam
        .apply(
            0,
            &Command::AddPool {
                pool: pool("10.1.0.0/16"),
            },
        )
        .unwrap_err();
    assert_eq!(
        error.to_string(),
        "pool 10.1.0.0/16 overlaps pool 10.0.0.0/8"
    );
    ipam.apply(
        0,
        &Command::AddPool {
            pool: pool("172.30.0.0/16"),
        },
    )
    .unwrap();
    ipam.apply(
        0,
        &Command::DisablePool {
            base: net("10.0.0.0/8"),
        },
    )
    .unwrap();
    ipam.apply(0, &create("b")).unwrap();
    assert_eq!(ipam.subnets(&"b".into())[0].net, net("172.30.0.0/24"));
    assert_eq!(
        ipam.subnets(&"a".into())[0].net,
        net("10.0.0.0/24"),
        "existing networks stay"
    );
    assert_eq!(ipam.audit(), Ok(()));
}

#[test]
fn explanations_name_the_subnet_the_route_and_the_pool() {
    let mut ipam = Ipam::default();
    create(&mut ipam, "a", "192.168.0.0/24");
    ipam.apply(
        0,
        &Command::SetExclusions {
            node: "n1".into(),
            prefixes: vec![net("10.9.0.0/16")],
        },
    )
    .unwrap();
    let explain = |addr: &str| ipam.explain(addr.parse().unwrap()).to_string();
    assert_eq!(
        explain("192.168.0.255"),
        "192.168.0.255 is the first or last address of 192.168.0.0/24 of network a"
    );
    assert_eq!(
        explain("192.168.0.7"),
        "192.168.0.7 is in 192.168.0.0/24 of network a and is free"
    );
    assert_eq!(
        explain("10.9.1.1"),
        "10.9.1.1 is in no subnet; n1 uses 10.9.0.0/16; it is in pool 10.0.0.0/8"
    );
    assert_eq!(explain("fe80::1"), "fe80::1 is in no subnet");
}

fn create(ipam: &mut Ipam, network: &str, subnet: &str) {
    let subnets = vec![SubnetRequest::new(net(subnet))];
    ipam.apply(
        0,
        &Command::CreateNetwork {
            network: network.into(),
            subnets,
        },
    )
    .unwrap();
}

fn grow(ipam: &mut Ipam, network: &str, subnet: &str) -> Result<Vec<Subnet>, IpamError> {
    let subnet = SubnetRequest::new(net(subnet));
    match ipam.apply(
        0,
        &Command::GrowNetwork {
            network: network.into(),
            subnet,
        },
    )? {
        Reply::Subnets(subnets) => Ok(subnets),
        other => panic!("{other:?}"),
    }
}

fn acquire(ipam: &mut Ipam, task: &str) -> Result<Lease, IpamError> {
    let request = AddressRequest::new(NetworkKey::new("a"), Owner::Task(task.into()));
    ipam.apply(
        0,
        &Command::Acquire {
            requests: vec![request],
        },
    )
    .map(|reply| leases(reply).remove(0))
}

fn release(ipam: &mut Ipam, at_ms: u64, task: &str) {
    ipam.apply(
        at_ms,
        &Command::ReleaseOwner {
            owner: Owner::Task(task.into()),
        },
    )
    .unwrap();
}

fn leases(reply: Reply) -> Vec<Lease> {
    match reply {
        Reply::Leases(leases) => leases,
        other => panic!("{other:?}"),
    }
}

fn net(text: &str) -> IpNet {
    text.parse().unwrap()
}
