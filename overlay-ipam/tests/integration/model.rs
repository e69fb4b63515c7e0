//! Random commands, compared with a naive model that predicts every reply and every error.

use crate::naive::{ERROR_NAMES, Model, error_name};
use ipnet::IpNet;
use overlay_ipam::{
    AddressRequest, Command, Config, Ipam, NetworkKey, Owner, OwnerKey, PoolSpec, Reply,
    SubnetRequest,
};
use proptest::{collection::vec, prelude::*, strategy::ValueTree};

/// Random numbers from which [`command`] makes a command.
type Draw = (u8, u8, u8, u16);

proptest! {
    #![proptest_config(ProptestConfig { cases: runs(), failure_persistence: None, max_shrink_iters: 1000, ..ProptestConfig::default() })]

    /// Runs of 400 commands.
    #[test(slow)]
    fn replies_and_errors_are_those_of_the_model(
        draws in vec(any::<Draw>(), 400),
        restore_at in 0_usize..400,
        quarantine in 0_u64..4,
    ) {
        let config = config(quarantine);
        let mut ipam = Ipam::new(config.clone()).unwrap();
        let mut replica = Ipam::new(config.clone()).unwrap();
        let mut model = Model::new(config);
        let mut now = 0;
        for (index, draw) in draws.iter().enumerate() {
            let command = command(*draw, &model, &mut now);
            let checked = ipam.check(now, &command);
            let before = index.is_multiple_of(4).then(|| leases(&ipam));
            let result = ipam.apply(now, &command);
            prop_assert_eq!(&checked, &result.as_ref().map(|_| ()).map_err(Clone::clone), "check predicts apply");
            let expected = model.apply(now, &command);
            prop_assert_eq!(result.clone().map_err(|error| error_name(&error)), expected, "{:?}", command);
            if let Err(error) = &result {
                prop_assert!(!error.to_string().is_empty());
                prop_assert!(before.is_none_or(|before| before == leases(&ipam)), "an error changes nothing");
            }
            prop_assert_eq!(&result, &replica.apply(now, &command), "replicas are equal");
            model.assert_usage(&ipam);
            if index % 4 == 1 {
                model.assert_quarantined(&ipam, u64::from(draw.2) % 8);
                model.assert_usage_by_owner(&ipam);
            }
            if index % 8 == 0 {
                prop_assert_eq!(ipam.audit(), Ok(()));
            }
            if index == restore_at {
                let snapshot = serde_json::to_string(&ipam).unwrap();
                replica = serde_json::from_str(&snapshot).unwrap();
                prop_assert_eq!(replica.audit(), Ok(()));
                prop_assert_eq!(&replica, &ipam, "a restored state is equal");
            }
        }
        prop_assert_eq!(ipam.audit(), Ok(()));
        prop_assert_eq!(ipam.snapshot(), replica.snapshot());
        assert_nothing_leaks(ipam, now);
    }

    #[test]
    fn a_manipulated_snapshot_does_not_panic(
        bytes in vec(any::<u8>(), 0..8),
        at in any::<prop::sample::Index>(),
        truncate in any::<bool>(),
    ) {
        let mut ipam = Ipam::new(config(3)).unwrap();
        let draws = [(0, 0, 0, 0), (5, 0, 1, 0), (5, 0, 2, 0), (10, 0, 1, 0), (3, 0, 0, 0), (2, 1, 0, 3), (16, 1, 7, 4)];
        for draw in draws {
            let command = command(draw, &Model::new(config(3)), &mut 0);
            let _ = ipam.apply(0, &command);
        }
        let mut snapshot = ipam.snapshot();
        let start = at.index(snapshot.len());
        let end = if truncate { snapshot.len() } else { snapshot.len().min(start + bytes.len()) };
        snapshot.splice(start..end, bytes);
        if let Ok(mut restored) = Ipam::restore(&snapshot) {
            prop_assert_eq!(restored.audit(), Ok(()));
            let _ = restored.apply(0, &command((5, 1, 3, 0), &Model::new(config(3)), &mut 0));
            prop_assert_eq!(restored.audit(), Ok(()));
        }
    }
}

/// 100,000 commands in all, or `IPAM_MODEL_COMMANDS`.
fn runs() -> u32 {
    let commands = std::env::var("IPAM_MODEL_COMMANDS")
        .ok()
        .and_then(|text| text.parse().ok());
    commands.unwrap_or(100_000_u32).div_ceil(400)
}

/// When everything is released and all quarantines are over, the state is that of the beginning.
fn assert_nothing_leaks(mut ipam: Ipam, now: u64) {
    for owner in ipam.owners() {
        ipam.apply(now, &Command::ReleaseOwner { owner }).unwrap();
    }
    assert_eq!(ipam.owners().count(), 0);
    let late = now + 1_000_000;
    for network in ipam.networks().cloned().collect::<Vec<_>>() {
        ipam.apply(late, &Command::Tick).unwrap();
        assert!(
            ipam.usage(&network)
                .iter()
                .all(|usage| usage.quarantined == 0 && usage.in_use == 0)
        );
        ipam.apply(late, &Command::DeleteNetwork { network })
            .unwrap();
    }
    for node in 0..4 {
        let node = OwnerKey::new(format!("node{node}"));
        ipam.apply(
            late,
            &Command::SetExclusions {
                node,
                prefixes: vec![],
            },
        )
        .unwrap();
    }
    ipam.apply(late, &Command::SetNodes { nodes: vec![] })
        .unwrap();
    ipam.apply(late + 1_000_000, &Command::Tick).unwrap();
    let new = Ipam::new(ipam.config().clone()).unwrap().snapshot();
    let (config, empty) = new.split_at(new.len() - 9); // five counters, four empty lists
    let snapshot = ipam.snapshot();
    assert!(snapshot.starts_with(config) && snapshot.ends_with(&empty[5..]));
    assert!(snapshot.len() <= new.len() + 4 * 9);
    assert_eq!(ipam.lease_count(), 0);
    assert_eq!(ipam.audit(), Ok(()));
}

fn leases(ipam: &Ipam) -> Vec<overlay_ipam::Lease> {
    ipam.networks()
        .flat_map(|network| ipam.all_leases(network))
        .collect()
}

/// `quarantine`: bit 0 for addresses, bit 1 for virtual addresses and subnets.
fn config(quarantine: u64) -> Config {
    let pools = [
        "10.0.0.0/20 24",
        "10.0.4.0/24 24",
        "10.9.0.0/27 29",
        "fd00::/58 64",
    ];
    let mut config = Config::default();
    config.quarantine.address_ms = quarantine % 2 * 300;
    config.quarantine.vip_ms = quarantine / 2 * 600;
    config.quarantine.subnet_ms = quarantine / 2 * 500;
    config.pools = pools.map(pool).to_vec();
    config
}

fn pool(text: &str) -> PoolSpec {
    let (base, subnet_len) = text.split_once(' ').unwrap();
    PoolSpec {
        base: base.parse().unwrap(),
        subnet_len: subnet_len.parse().unwrap(),
    }
}

/// Subnet, range, gateway.
const NAMED: [(&str, &str, &str); 18] = [
    ("169.254.7.0/24", "", ""),
    ("172.19.0.1/28", "", "172.19.0.1"),
    ("172.19.0.0/29", "", ""),
    ("10.0.0.0/22", "10.0.1.0/29", ""),
    ("10.0.3.128/25", "", "10.0.3.130"),
    ("10.0.3.0/26", "10.0.3.56/29", "10.0.3.2"),
    ("192.168.0.0/30", "", ""),
    ("192.168.0.4/31", "", ""),
    ("192.168.0.6/32", "", ""),
    ("192.168.0.0/24", "192.168.9.0/28", ""),
    ("192.168.1.0/29", "", "192.168.1.7"),
    ("192.168.1.0/29", "", "192.168.2.1"),
    ("fd00::/126", "", ""),
    ("fd00:0:0:5::/64", "fd00:0:0:5::100/124", ""),
    ("0.0.0.0/29", "", ""),
    ("0.0.0.0/25", "", ""),
    ("::/0", "", ""),
    ("::/66", "", ""),
];

fn subnet_request(choice: u8) -> SubnetRequest {
    let (subnet, range, gateway) = NAMED[usize::from(choice) % NAMED.len()];
    let subnet: IpNet = subnet.parse().unwrap();
    let mut aux = std::collections::BTreeMap::new();
    if choice & 0x30 == 0x30 {
        aux.insert(
            "router".to_owned(),
            crate::naive::addr(
                subnet,
                crate::naive::bits(subnet.network()) + u128::from(choice >> 6),
            ),
        );
    }
    let mut request = SubnetRequest::new(subnet);
    request.range = range.parse().ok();
    request.gateway = gateway.parse().ok();
    request.aux = aux;
    request
}

fn command(draw: Draw, model: &Model, now: &mut u64) -> Command {
    let (kind, a, b, c) = draw;
    let network = NetworkKey::new(format!("n{}", a % 6));
    match kind % 20 {
        0 => Command::CreateNetwork {
            network,
            subnets: vec![],
        },
        1 => Command::CreateNetwork {
            network,
            subnets: vec![subnet_request(b)],
        },
        2 => Command::CreateNetwork {
            network,
            subnets: vec![subnet_request(b), subnet_request(c as u8)],
        },
        3 if c % 3 == 0 => Command::DeleteNetwork { network },
        3..=9 => {
            let requests = (0..1 + c % 3).map(|nth| {
                address_request(
                    a.wrapping_add(nth as u8 & 1),
                    b,
                    c.rotate_right(nth.into()),
                    model,
                )
            });
            Command::Acquire {
                requests: requests.collect(),
            }
        }
        10..=12 => {
            let owner = owner(b);
            let generation =
                model.generation(&network, &owner).unwrap_or(7) + u64::from(c % 7 == 0);
            Command::Release {
                network,
                owner,
                generation,
            }
        }
        13 => Command::ReleaseOwner { owner: owner(b) },
        14 => {
            let prefixes = [
                subnet_request(b).subnet.unwrap(),
                "10.0.1.0/25".parse().unwrap(),
                "0.0.0.0/0".parse().unwrap(),
            ];
            Command::SetExclusions {
                node: OwnerKey::new(format!("node{}", a % 4)),
                prefixes: prefixes[usize::from(b % 4).min(3)..].to_vec(),
            }
        }
        16 => Command::GrowNetwork {
            subnet: growth_request(model, &network, b, c),
            network,
        },
        17 => match b % 4 {
            0 => Command::SetNodes {
                nodes: (0..a % 3)
                    .map(|n| OwnerKey::new(format!("node{n}")))
                    .collect(),
            },
            _ => {
                let release_seq = (model.release_seq() + 1).saturating_sub(u64::from(c % 5));
                Command::Ack {
                    node: OwnerKey::new(format!("node{}", a % 3)),
                    release_seq,
                }
            }
        },
        18 => pool_command(b, c),
        19 => {
            *now += u64::from(c % 200);
            Command::Tick
        }
        _ => {
            *now += u64::from(c % 400);
            Command::Acquire { requests: vec![] }
        }
    }
}

fn pool_command(b: u8, c: u16) -> Command {
    let pools = [
        "10.64.0.0/23 27",
        "10.0.0.0/20 24",
        "10.9.0.0/27 29",
        "fd00::/58 64",
    ];
    let pool = pool(pools[usize::from(b % 4)]);
    if c.is_multiple_of(3) {
        Command::DisablePool { base: pool.base }
    } else {
        Command::AddPool { pool }
    }
}

/// A subnet that contains one of the network, or another one.
fn growth_request(model: &Model, network: &NetworkKey, b: u8, c: u16) -> SubnetRequest {
    let own = model.some_net(network, c).filter(|_| !b.is_multiple_of(4));
    let around = |own: IpNet| {
        IpNet::new(own.addr(), own.prefix_len().saturating_sub(b % 3).max(1))
            .unwrap()
            .trunc()
    };
    let other = subnet_request(b);
    match own {
        None => other,
        Some(own) if c & 0x700 == 0x700 => {
            let mut request = other;
            request.subnet = Some(around(own));
            request
        }
        Some(own) => {
            let subnet = around(own);
            let gateway = (c & 0x600 == 0x200)
                .then(|| crate::naive::addr(subnet, crate::naive::bits(subnet.network()) + 5));
            let mut request = SubnetRequest::new(subnet);
            request.gateway = gateway;
            request
        }
    }
}

fn owner(b: u8) -> Owner {
    let key = OwnerKey::new(format!("o{}", b >> 2 & 15));
    match b % 8 {
        0 => Owner::Vip(key),
        1 => Owner::Node(key),
        2 => Owner::Static(key),
        7 if b == 255 => Owner::Gateway,
        7 if b > 220 => Owner::Aux(key),
        _ => Owner::Task(key),
    }
}

fn address_request(a: u8, b: u8, c: u16, model: &Model) -> AddressRequest {
    let network = NetworkKey::new(format!("n{}", a % 6));
    let addr = (c % 4 == 1).then(|| model.some_addr(&network, c)).flatten();
    AddressRequest::new(network, owner(b.wrapping_add(c as u8))).with_addrs(addr)
}

#[test]
fn the_random_commands_cause_all_replies_and_errors() {
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let mut seen = std::collections::BTreeSet::new();
    for _ in 0..40 {
        let draws = vec(any::<Draw>(), 400)
            .new_tree(&mut runner)
            .unwrap()
            .current();
        let (mut ipam, mut model, mut now) =
            (Ipam::new(config(3)).unwrap(), Model::new(config(3)), 0);
        for draw in draws {
            let command = command(draw, &model, &mut now);
            let _ = model.apply(now, &command);
            seen.insert(match ipam.apply(now, &command) {
                Ok(Reply::Subnets(_)) => "Subnets",
                Ok(Reply::Leases(_)) => "Leases",
                Ok(_) => "Done",
                Err(error) => error_name(&error),
            });
        }
    }
    let missing: Vec<_> = ERROR_NAMES
        .into_iter()
        .filter(|name| !seen.contains(name))
        .collect();
    assert_eq!((missing, seen.len()), (vec![], ERROR_NAMES.len() + 3));
}
