//! Bugs that users reported for this or similar allocators, each as the shortest sequence of
//! commands that shows it.

use std::{
    collections::BTreeMap,
    ops::{Bound, RangeInclusive},
};

use ipnet::IpNet;
use overlay_ipam::{
    AddrPool, AddressRequest, Command, Config, IdPool, IpVersion, Ipam, IpamError, Lease,
    NetworkKey, Owner, OwnerKey, PoolSpec, QuarantineClock, Reply, RestoreError, Subnet,
    SubnetPool, SubnetRequest,
};

#[test]
fn the_whole_ipv6_address_space_does_not_overflow() {
    let base = net("::/64");
    let mut subnets = SubnetPool::new(&[PoolSpec {
        base,
        subnet_len: 128,
    }])
    .unwrap();
    // A VPN takes the default route with these two halves.
    subnets.set_exclusions([net("::/1"), net("8000::/1"), net("::/0")]);
    assert_eq!(subnets.find_free(None, None, &[]), None);

    let usage = AddrPool::new(net("::/0"), None)
        .unwrap()
        .usage(&QuarantineClock::default());
    assert_eq!(usage.available, usage.free);
}

#[test]
fn a_pool_whose_subnets_have_no_room_is_refused() {
    for subnet_len in [32, 64] {
        let base = net("172.20.0.0/16");
        let pool = PoolSpec { base, subnet_len };
        let error = IpamError::SubnetLength { base, subnet_len };

        let mut config = Config::default();
        config.pools.push(pool);
        assert_eq!(Ipam::new(config), Err(error.clone()));
        assert_eq!(
            Ipam::default().apply(0, &Command::AddPool { pool }),
            Err(error)
        );
    }
}

#[test]
fn a_huge_avoided_range_is_skipped_in_one_step() {
    let mut ipam = ipam();
    create(&mut ipam, "web", &[named("fd00::/64")]);
    let avoided = net("fd00::/65");
    let mut request = request("web", "t", None);
    request.avoid = vec![avoided.network()..=avoided.broadcast()];

    let leases = acquire(&mut ipam, 0, &[request]).unwrap();
    let ipv6 = leases.iter().find(|lease| lease.addr.is_ipv6()).unwrap();
    assert_eq!(ipv6.addr.to_string(), "fd00::8000:0:0:0");
}

#[test]
fn releasing_an_owner_frees_all_its_addresses_if_a_network_was_deleted() {
    let mut ipam = ipam();
    create(&mut ipam, "ingress", &[]);
    create(&mut ipam, "web", &[]);
    acquire(
        &mut ipam,
        0,
        &[request("ingress", "t", None), request("web", "t", None)],
    )
    .unwrap();
    ipam.apply(
        0,
        &Command::DeleteNetwork {
            network: "web".into(),
        },
    )
    .unwrap();
    ipam.apply(0, &Command::ReleaseOwner { owner: task("t") })
        .unwrap();
    assert_eq!(ipam.usage(&"ingress".into())[0].in_use, 0);
    assert_eq!(ipam.owners().count(), 0);
    assert_eq!(ipam.audit(), Ok(()));
}

#[test]
fn an_overlap_is_refused_even_if_a_range_is_given() {
    let mut ipam = ipam();
    create(&mut ipam, "a", &[named("10.5.0.0/24")]);
    let mut ranged = named("10.5.0.0/16");
    ranged.range = Some(net("10.5.0.128/25"));
    let error = ipam.apply(0, &create_command("b", &[ranged])).unwrap_err();
    let overlap = IpamError::SubnetOverlap {
        requested: net("10.5.0.0/16"),
        network: "a".into(),
        subnet: net("10.5.0.0/24"),
        next_free: Some(net("10.0.0.0/16")),
    };
    assert_eq!(error, overlap);
}

#[test]
fn a_subnet_is_not_allocated_again_while_hosts_remove_the_old_network() {
    let mut ipam = ipam();
    create(&mut ipam, "a", &[]);
    ipam.apply(
        1_000,
        &Command::DeleteNetwork {
            network: "a".into(),
        },
    )
    .unwrap();
    let reply = ipam.apply(60_999, &create_command("b", &[])).unwrap();
    assert_eq!(subnets(reply)[0].net, net("10.0.1.0/24"));
    let reply = ipam.apply(61_000, &create_command("c", &[])).unwrap();
    assert_eq!(subnets(reply)[0].net, net("10.0.0.0/24"));
}

#[test]
fn a_subnet_can_be_requested_by_name_during_its_quarantine() {
    let mut ipam = ipam();
    create(&mut ipam, "a", &[named("172.19.0.0/24")]);
    ipam.apply(
        0,
        &Command::DeleteNetwork {
            network: "a".into(),
        },
    )
    .unwrap();
    create(&mut ipam, "a", &[named("172.19.0.0/16")]);
    assert_eq!(ipam.audit(), Ok(()));
}

#[test]
fn a_full_network_is_reported_with_the_time_of_the_next_free_address() {
    let mut ipam = ipam();
    create(&mut ipam, "a", &[named("192.168.0.0/30")]);
    acquire(&mut ipam, 0, &[request("a", "t1", None)]).unwrap();
    let error = acquire(&mut ipam, 0, &[request("a", "t2", None)]).unwrap_err();
    let full = IpamError::AddressesExhausted {
        network: "a".into(),
        ip_version: IpVersion::V4,
        in_use: 1,
        quarantined: 0,
        reserved: 3,
        outside_range: 0,
        free_at_ms: None,
    };
    assert_eq!(error, full);
    ipam.apply(500, &Command::ReleaseOwner { owner: task("t1") })
        .unwrap();
    let error = acquire(&mut ipam, 501, &[request("a", "t2", None)]).unwrap_err();
    assert!(matches!(
        error,
        IpamError::AddressesExhausted {
            in_use: 0,
            quarantined: 1,
            free_at_ms: Some(30_500),
            ..
        }
    ));
    acquire(&mut ipam, 30_500, &[request("a", "t2", None)]).unwrap();
}

#[test]
fn a_full_range_is_reported_with_the_free_addresses_outside() {
    let mut ipam = ipam();
    let range = Some(net("10.20.0.128/30"));
    let mut wanted = named("10.20.0.0/24");
    wanted.range = range;
    create(&mut ipam, "a", &[wanted]);
    for task in ["t1", "t2", "t3"] {
        acquire(&mut ipam, 0, &[request("a", task, None)]).unwrap(); // the gateway has the first address
    }
    let error = acquire(&mut ipam, 0, &[request("a", "t4", None)]).unwrap_err();
    let text = "network a has no free IPv4 address \
                (3 in use, 0 in quarantine, 3 reserved, 250 free outside of its range)";
    assert_eq!(error.to_string(), text);
}

#[test]
fn exhausted_pools_are_reported_with_the_quarantined_subnets() {
    let pools = vec![PoolSpec {
        base: net("10.0.0.0/23"),
        subnet_len: 24,
    }];
    let mut config = Config::default();
    config.pools = pools;
    let mut ipam = Ipam::new(config).unwrap();
    create(&mut ipam, "a", &[]);
    create(&mut ipam, "b", &[]);
    ipam.apply(
        7,
        &Command::DeleteNetwork {
            network: "b".into(),
        },
    )
    .unwrap();
    let error = ipam.apply(8, &create_command("c", &[])).unwrap_err();
    let expected = IpamError::PoolsExhausted {
        ip_version: IpVersion::V4,
        prefix_len: None,
        in_use: 1,
        quarantined: 1,
        free_at_ms: Some(60_007),
    };
    assert_eq!(error, expected);
    assert_eq!(
        error.to_string(),
        "no IPv4 pool has a free subnet (1 in use, 1 in quarantine)"
    );
}

#[test]
fn a_restored_state_continues_the_search_of_the_old_one() {
    let mut old = ipam();
    create(&mut old, "a", &[]);
    for index in 0..5 {
        acquire(&mut old, 0, &[request("a", &format!("t{index}"), None)]).unwrap();
    }
    old.apply(1, &Command::ReleaseOwner { owner: task("t4") })
        .unwrap();
    let mut new: Ipam = serde_json::from_str(&serde_json::to_string(&old).unwrap()).unwrap();
    assert_eq!(new, old);
    let next = acquire(&mut new, 2, &[request("a", "t5", None)]).unwrap();
    assert_eq!(
        next[0].addr.to_string(),
        "10.0.0.7",
        "neither in use nor in quarantine"
    );
    assert_eq!(
        next,
        acquire(&mut old, 2, &[request("a", "t5", None)]).unwrap()
    );
}

#[test]
fn a_snapshot_with_two_leases_of_one_owner_is_refused() {
    let mut ipam = ipam();
    create(&mut ipam, "a", &[]);
    let requests = [request("a", "task1", None), request("a", "task2", None)];
    acquire(&mut ipam, 0, &requests).unwrap();

    let mut snapshot = ipam.snapshot();
    let at = snapshot
        .windows(5)
        .position(|name| name == b"task2")
        .unwrap();
    snapshot[at..at + 5].copy_from_slice(b"task1");

    let net = net("10.0.0.0/24");
    assert_eq!(Ipam::restore(&snapshot), Err(RestoreError::Lease { net }));
}

#[test]
fn a_task_gets_an_ipv4_and_an_ipv6_address_or_none() {
    let mut ipam = ipam();
    create(
        &mut ipam,
        "dual",
        &[named("10.7.0.0/29"), named("fd00:7::/64")],
    );
    let leases = acquire(&mut ipam, 0, &[request("dual", "t", None)]).unwrap();
    let addrs: Vec<_> = leases.iter().map(|lease| lease.addr.to_string()).collect();
    assert_eq!(addrs, ["10.7.0.2", "fd00:7::2"]);
    for index in 0..4 {
        acquire(&mut ipam, 0, &[request("dual", &format!("u{index}"), None)]).unwrap();
    }
    assert!(acquire(&mut ipam, 0, &[request("dual", "late", Some("fd00:7::99"))]).is_err());
    assert_eq!(
        ipam.usage(&"dual".into())[1].in_use,
        5,
        "no IPv6 address without its IPv4 one"
    );
}

#[test]
fn a_batch_is_all_or_nothing() {
    let mut ipam = ipam();
    create(&mut ipam, "wide", &[]);
    create(&mut ipam, "tiny", &[named("192.168.0.0/31")]);
    acquire(&mut ipam, 0, &[request("tiny", "t1", None)]).unwrap();
    let before = ipam.clone();
    assert!(
        acquire(
            &mut ipam,
            0,
            &[request("wide", "t2", None), request("tiny", "t2", None)]
        )
        .is_err()
    );
    assert_eq!(ipam, before);
}

#[test]
fn a_late_release_does_not_end_a_newer_lease() {
    let mut ipam = ipam();
    create(&mut ipam, "a", &[]);
    let first = acquire(&mut ipam, 0, &[request("a", "t", None)])
        .unwrap()
        .remove(0);
    let release = Command::Release {
        network: "a".into(),
        owner: task("t"),
        generation: first.generation,
    };
    ipam.apply(0, &release).unwrap();
    let second = acquire(&mut ipam, 0, &[request("a", "t", None)])
        .unwrap()
        .remove(0);
    assert_ne!(first.addr, second.addr);
    ipam.apply(0, &release).unwrap();
    assert_eq!(ipam.lease(&"a".into(), &task("t")), Some(second));
}

#[test]
fn host_bits_are_cleared_and_reported() {
    let mut ipam = ipam();
    let mut subnet = named("172.19.0.1/24");
    subnet.gateway = "172.19.0.1".parse().ok();
    let subnet = create(&mut ipam, "a", &[subnet]).remove(0);
    assert_eq!(subnet.net, net("172.19.0.0/24"));
    assert_eq!(subnet.normalised_from, Some(net("172.19.0.1/24")));
    assert_eq!(
        acquire(&mut ipam, 0, &[request("a", "t", None)]).unwrap()[0]
            .addr
            .to_string(),
        "172.19.0.2"
    );
}

#[test]
fn the_first_addresses_are_those_of_docker() {
    let mut ipam = ipam();
    let ingress = create(&mut ipam, "ingress", &[]).remove(0);
    assert_eq!(
        (ingress.net, ingress.gateway.to_string()),
        (net("10.0.0.0/24"), "10.0.0.1".to_owned())
    );
    assert_eq!(create(&mut ipam, "web", &[])[0].net, net("10.0.1.0/24"));
    let mut vip = request("web", "", None);
    vip.owner = Owner::Vip("s".into());
    let leases = acquire(
        &mut ipam,
        0,
        &[vip, request("web", "t1", None), request("web", "t2", None)],
    )
    .unwrap();
    let addrs: Vec<_> = leases.iter().map(|lease| lease.addr.to_string()).collect();
    assert_eq!(addrs, ["10.0.1.2", "10.0.1.3", "10.0.1.4"]);
}

#[test]
fn auxiliary_addresses_are_never_allocated() {
    let mut ipam = ipam();
    let aux = BTreeMap::from([("router".to_owned(), "10.8.0.2".parse().unwrap())]);
    let mut wanted = named("10.8.0.0/29");
    wanted.aux = aux;
    create(&mut ipam, "a", &[wanted]);
    assert_eq!(
        acquire(&mut ipam, 0, &[request("a", "t", None)]).unwrap()[0]
            .addr
            .to_string(),
        "10.8.0.3"
    );
    let error = acquire(&mut ipam, 0, &[request("a", "u", Some("10.8.0.2"))]).unwrap_err();
    let expected = "10.8.0.2 in network a is in use by auxiliary address router; 10.8.0.4 is free";
    assert_eq!(error.to_string(), expected);
    ipam.apply(
        0,
        &Command::ReleaseOwner {
            owner: Owner::Aux("router".into()),
        },
    )
    .unwrap();
    assert_eq!(
        ipam.holder(&"a".into(), "10.8.0.2".parse().unwrap()),
        Some(Owner::Aux("router".into()))
    );
}

#[test]
fn new_subnets_do_not_overlap_routes_of_hosts() {
    let mut ipam = ipam();
    let prefixes = vec![net("10.0.0.0/23"), net("0.0.0.0/0")];
    ipam.apply(
        0,
        &Command::SetExclusions {
            node: "node1".into(),
            prefixes,
        },
    )
    .unwrap();
    assert_eq!(create(&mut ipam, "a", &[])[0].net, net("10.0.2.0/24"));
    let error = ipam
        .apply(0, &create_command("b", &[named("10.0.1.0/24")]))
        .unwrap_err();
    assert_eq!(
        error.to_string(),
        "10.0.1.0/24 overlaps 10.0.0.0/23, which node1 uses; 10.0.3.0/24 is free"
    );
}

#[test]
fn subnets_and_pools_cannot_contain_special_purpose_addresses() {
    let mut ipam = ipam();
    create(&mut ipam, "a", &[named("10.9.0.0/24")]);
    for (prefix, purpose) in [
        ("0.1.0.0/16", "unspecified"),
        ("127.0.0.0/8", "loopback"),
        ("169.254.1.0/24", "link-local"),
        ("224.0.0.0/4", "multicast"),
        ("239.1.2.0/24", "multicast"),
        ("255.255.255.254/31", "broadcast"),
        ("128.0.0.0/1", "link-local"),
        ("::1/128", "loopback"),
        ("fe80::/64", "link-local"),
        ("ff05::/64", "multicast"),
        ("::ffff:10.0.0.0/104", "IPv4-mapped"),
    ] {
        let text = format!("{prefix} cannot be used for networks: it contains {purpose} addresses");
        let error = ipam
            .apply(0, &create_command("b", &[named(prefix)]))
            .unwrap_err();
        assert_eq!(error.to_string(), text);
        let pool = PoolSpec {
            base: net(prefix),
            subnet_len: 24,
        };
        let error = ipam.apply(0, &Command::AddPool { pool }).unwrap_err();
        assert_eq!(error.to_string(), text);
        let mut config = Config::default();
        config.pools = vec![pool];
        let error = Ipam::new(config).unwrap_err();
        assert_eq!(error.to_string(), text);
    }
}

#[test]
fn all_addresses_of_the_smallest_subnets_can_be_used() {
    let mut ipam = ipam();
    for (name, subnet, gateway) in [
        ("a", "192.168.0.0/31", "192.168.0.0"),
        ("b", "192.168.0.2/32", "192.168.0.2"),
        ("c", "fd00::/127", "fd00::"),
        ("d", "fd00::9/128", "fd00::9"),
        ("e", "fd00:1::/126", "fd00:1::1"),
    ] {
        assert_eq!(
            create(&mut ipam, name, &[named(subnet)])[0]
                .gateway
                .to_string(),
            gateway
        );
    }
    let leases = ["x", "y"].map(|task| {
        acquire(&mut ipam, 0, &[request("e", task, None)])
            .unwrap()
            .remove(0)
    });
    assert_eq!(
        leases[1].addr.to_string(),
        "fd00:1::3",
        "IPv6 has no broadcast address"
    );
    assert!(acquire(&mut ipam, 0, &[request("b", "t", None)]).is_err());
}

#[test]
fn pools_can_be_added_to_a_running_cluster() {
    let mut ipam = ipam();
    create(&mut ipam, "a", &[]);
    ipam.apply(
        0,
        &Command::DisablePool {
            base: net("10.0.0.0/8"),
        },
    )
    .unwrap();
    for base in ["172.30.0.0/16", "10.0.0.0/23", "fd00::/8"] {
        ipam.apply(
            0,
            &Command::AddPool {
                pool: PoolSpec {
                    base: net(base),
                    subnet_len: 24,
                },
            },
        )
        .unwrap();
    }
    assert_eq!(create(&mut ipam, "b", &[])[0].net, net("10.0.1.0/24"));
    assert_eq!(create(&mut ipam, "c", &[])[0].net, net("172.30.0.0/24"));
    assert_eq!(
        create(&mut ipam, "d", &[named("::/64")])[0].net,
        net("fd00::/64")
    );
    assert_eq!(ipam.audit(), Ok(()));
}

#[test]
fn subnets_of_other_lengths_do_not_overlap_used_or_excluded_ones() {
    let mut pool = SubnetPool::new(&[PoolSpec {
        base: net("fd00::/8"),
        subnet_len: 64,
    }])
    .unwrap();
    assert!(pool.claim(net("fd00::/9")));
    assert_eq!(
        pool.find_free(None, Some(127), &[]),
        Some(net("fd80::/127"))
    );
    assert_eq!(
        pool.find_free(None, None, &[net("fd80::/10")]),
        Some(net("fdc0::/64"))
    );
    assert_eq!(pool.find_free(Some(IpVersion::V4), None, &[]), None);
    assert!(pool.release(net("fd00::/9")));
    assert_eq!(
        pool,
        SubnetPool::new(&[PoolSpec {
            base: net("fd00::/8"),
            subnet_len: 64
        }])
        .unwrap()
    );
}

#[test]
fn identifiers_are_allocated_in_turn_and_survive_serialisation() {
    let mut vnis = IdPool::new(4096..1 << 24);
    assert_eq!([vnis.allocate(), vnis.allocate()], [Some(4096), Some(4097)]);
    assert!(vnis.release(4096));
    assert!(!vnis.release(4096));
    let mut restored: IdPool =
        serde_json::from_str(&serde_json::to_string(&vnis).unwrap()).unwrap();
    assert_eq!(restored, vnis);
    assert_eq!(restored.allocate(), Some(4098));

    let mut few = IdPool::new(1..=3);
    few.claim(2).unwrap();
    assert!(few.claim(2).is_err() && few.claim(4).is_err() && few.claim(0).is_err());
    assert_eq!(
        [few.allocate(), few.allocate(), few.allocate()],
        [Some(1), Some(3), None]
    );
    few.release(2);
    assert_eq!(few.allocate(), Some(2));
}

#[test]
fn a_deserialised_pool_keeps_the_identifiers_at_both_ends() {
    for used in [&[10][..], &[10, 11, 12], &[19], &[10, 15, 18, 19]] {
        let mut pool = IdPool::new(10..20);
        for id in used {
            pool.claim(*id).unwrap();
        }

        assert_eq!(round_trip(&pool), pool, "{used:?}");
    }
}

#[test]
fn an_inconsistent_serialised_pool_is_refused() {
    for fields in [
        r#""cursor":9,"used":[]"#,
        r#""cursor":20,"used":[]"#,
        r#""cursor":10,"used":[[9,12]]"#,
        r#""cursor":10,"used":[[12,20]]"#,
        r#""cursor":10,"used":[[13,12]]"#,
        r#""cursor":10,"used":[],"quarantined":[[12,0,0]]"#,
    ] {
        let json = format!(r#"{{"first":10,"last":19,{fields}}}"#);
        assert!(serde_json::from_str::<IdPool>(&json).is_err(), "{json}");
    }
}

#[test]
fn an_empty_range_has_no_identifiers() {
    for mut pool in [
        IdPool::new(0..0),
        IdPool::new(5..5),
        IdPool::new(RangeInclusive::new(9, 5)),
        IdPool::new((Bound::Excluded(u32::MAX), Bound::Unbounded)),
    ] {
        assert_eq!(pool.allocate(), None);
        for id in [0, 1, 5, 9, u32::MAX] {
            assert!(pool.claim(id).is_err());
        }
        assert_eq!(round_trip(&pool), pool);
    }
}

#[test]
fn a_nested_pool_with_another_subnet_length_is_refused() {
    let base = net("10.1.0.0/16");
    let mut config = Config::default();
    config.pools.insert(
        0,
        PoolSpec {
            base,
            subnet_len: 24,
        },
    );
    assert!(
        Ipam::new(config.clone()).is_ok(),
        "both yield the same subnets"
    );

    config.pools[0].subnet_len = 28;
    let error = IpamError::PoolOverlap {
        base,
        pool: net("10.0.0.0/8"),
    };
    assert_eq!(Ipam::new(config.clone()).err(), Some(error.clone()));
    assert_eq!(SubnetPool::new(&config.pools), Err(error));
}

#[test]
fn the_underlying_pools_refuse_what_they_cannot_follow() {
    let subnet = net("10.0.0.0/24");
    let range = net("10.0.1.0/28");
    let error = IpamError::RangeOutside { range, subnet };
    assert_eq!(AddrPool::new(subnet, Some(range)).err(), Some(error));

    let mut pool = SubnetPool::new(&Config::default().pools).unwrap();
    for (base, subnet_len) in [("0.0.0.0/0", 24), ("::/0", 64), ("10.0.0.0/8", 33)] {
        let base = net(base);
        assert!(
            pool.set_pools(&[PoolSpec { base, subnet_len }]).is_err(),
            "{base}"
        );
    }
    assert_eq!(pool.find_free(None, None, &[]), Some(subnet));
}

fn round_trip(pool: &IdPool) -> IdPool {
    serde_json::from_str(&serde_json::to_string(pool).unwrap()).unwrap()
}

fn ipam() -> Ipam {
    Ipam::default()
}

fn create(ipam: &mut Ipam, network: &str, requests: &[SubnetRequest]) -> Vec<Subnet> {
    subnets(ipam.apply(0, &create_command(network, requests)).unwrap())
}

fn create_command(network: &str, requests: &[SubnetRequest]) -> Command {
    Command::CreateNetwork {
        network: network.into(),
        subnets: requests.to_vec(),
    }
}

fn acquire(
    ipam: &mut Ipam,
    at_ms: u64,
    requests: &[AddressRequest],
) -> Result<Vec<Lease>, IpamError> {
    match ipam.apply(
        at_ms,
        &Command::Acquire {
            requests: requests.to_vec(),
        },
    )? {
        Reply::Leases(leases) => Ok(leases),
        other => panic!("{other:?}"),
    }
}

fn subnets(reply: Reply) -> Vec<Subnet> {
    match reply {
        Reply::Subnets(subnets) => subnets,
        other => panic!("{other:?}"),
    }
}

fn named(subnet: &str) -> SubnetRequest {
    SubnetRequest::new(net(subnet))
}

fn net(text: &str) -> IpNet {
    text.parse().unwrap()
}

fn request(network: &str, task_name: &str, addr: Option<&str>) -> AddressRequest {
    AddressRequest::new(NetworkKey::new(network), task(task_name))
        .with_addrs(addr.map(|addr| addr.parse().unwrap()))
}

fn task(name: &str) -> Owner {
    Owner::Task(OwnerKey::new(name))
}
