//! Replicas that apply the same log are equal, also after fail-overs.

use ipnet::IpNet;
use overlay_ipam::{
    AddressRequest, Command, Config, Ipam, NetworkKey, Owner, OwnerKey, PoolSpec, QuarantineTimes,
    SubnetRequest,
};

/// 25 logs of 400 entries, and a new leader after each entry of each log: 10,000 fail-overs. Each
/// new leader applies the rest of the log (or a part of it) with the same replies and the same
/// state as a replica without a fail-over.
#[test(slow)]
fn a_new_leader_continues_like_the_old_one_after_any_entry() {
    let mut failovers = 0;
    for seed in 1..=25 {
        let log = log(seed, 400);
        let mut first = Ipam::new(config()).unwrap();
        let results: Vec<_> = log
            .iter()
            .map(|(at, command)| first.apply(*at, command))
            .collect();
        let end = first.snapshot();
        let mut replica = Ipam::new(config()).unwrap();
        for (index, (at, command)) in log.iter().enumerate() {
            assert_eq!(replica.apply(*at, command), results[index]);
            let until = if index.is_multiple_of(10) {
                log.len()
            } else {
                (index + 40).min(log.len())
            };
            let mut leader = Ipam::restore(&replica.snapshot()).unwrap();
            assert_eq!(
                leader.snapshot(),
                replica.snapshot(),
                "seed {seed}, entry {index}"
            );
            for (later, (at, command)) in log.iter().enumerate().take(until).skip(index + 1) {
                let result = leader.apply(*at, command);
                assert_eq!(
                    result, results[later],
                    "seed {seed}, entries {index} and {later}"
                );
            }
            if until == log.len() {
                assert_eq!(leader.snapshot(), end, "seed {seed}, entry {index}");
            }
            failovers += 1;
        }
        assert_eq!(replica.snapshot(), end);
        assert_eq!(replica.audit(), Ok(()));
    }
    assert_eq!(failovers, 10_000);
}

/// Each leader is restored from the previous one, and the clocks of some are behind.
#[test]
fn several_fail_overs_with_different_clocks_do_not_change_the_state() {
    for seed in 1..=40 {
        let mut random = Random(seed);
        let log = log(seed + 1000, 250);
        let mut ipam = Ipam::new(config()).unwrap();
        let mut without_failover = Ipam::new(config()).unwrap();
        for (at, command) in &log {
            let at = at.saturating_sub(random.below(3) * 40);
            assert_eq!(ipam.apply(at, command), without_failover.apply(at, command));
            if random.below(4) == 0 {
                ipam = serde_json::from_slice(&serde_json::to_vec(&ipam).unwrap()).unwrap();
            }
        }
        assert_eq!(ipam.snapshot(), without_failover.snapshot());
        assert_eq!(ipam, without_failover);
        assert_eq!(ipam.audit(), Ok(()));
    }
}

fn config() -> Config {
    let pool = |base: &str, subnet_len| PoolSpec {
        base: base.parse().unwrap(),
        subnet_len,
    };
    let pools = vec![pool("10.0.0.0/20", 26), pool("fd00::/56", 64)];
    let mut quarantine = QuarantineTimes::default();
    quarantine.address_ms = 60;
    quarantine.vip_ms = 120;
    quarantine.subnet_ms = 100;
    let mut config = Config::default();
    config.pools = pools;
    config.quarantine = quarantine;
    config
}

/// Random commands with their times. Most of them succeed.
fn log(seed: u64, length: usize) -> Vec<(u64, Command)> {
    let mut random = Random(seed);
    let mut now = 0;
    let mut ipam = Ipam::new(config()).unwrap();
    (0..length)
        .map(|_| {
            now += random.below(15);
            let command = command(&mut random, &ipam);
            let _ = ipam.apply(now, &command);
            (now, command)
        })
        .collect()
}

fn command(random: &mut Random, ipam: &Ipam) -> Command {
    let network = NetworkKey::new(format!("n{}", random.below(5)));
    match random.below(27) {
        0..=2 => {
            let any = |text: &str| {
                let mut request = SubnetRequest::default();
                request.subnet = text.parse().ok();
                request
            };
            let subnets = if random.below(2) == 0 {
                vec![]
            } else {
                vec![any("0.0.0.0/0"), any("::/0")]
            };
            Command::CreateNetwork { network, subnets }
        }
        3 if random.below(3) == 0 => Command::DeleteNetwork { network },
        4 => {
            let old = ipam.subnets(&network).first().map(|subnet| subnet.net);
            let larger = old.and_then(|old| IpNet::new(old.addr(), old.prefix_len() - 1).ok());
            let larger = larger
                .filter(|_| random.below(3) > 0)
                .map(|larger| larger.trunc());
            let subnet = larger.or("0.0.0.0/27".parse().ok());
            let mut wanted = SubnetRequest::default();
            wanted.subnet = subnet;
            Command::GrowNetwork {
                network,
                subnet: wanted,
            }
        }
        5 => Command::SetNodes {
            nodes: (0..random.below(3))
                .map(|n| format!("n{n}").as_str().into())
                .collect(),
        },
        6..=8 => {
            let release_seq = ipam.release_seq().saturating_sub(random.below(4));
            Command::Ack {
                node: format!("n{}", random.below(3)).as_str().into(),
                release_seq,
            }
        }
        9 => {
            let prefixes = vec![format!("10.0.{}.0/24", random.below(16)).parse().unwrap()];
            Command::SetExclusions {
                node: owner_key(random),
                prefixes,
            }
        }
        10..=14 => {
            let owner = owner(random);
            let generation = ipam
                .lease(&network, &owner)
                .map_or(1, |lease| lease.generation);
            Command::Release {
                network,
                owner,
                generation,
            }
        }
        15 => Command::ReleaseOwner {
            owner: owner(random),
        },
        _ => {
            let request = AddressRequest::new(network, owner(random));
            let mut requests = vec![request.clone()];
            if random.below(3) == 0 {
                let network = NetworkKey::new(format!("n{}", random.below(5)));
                let mut request = request;
                request.network = network;
                requests.push(request);
            }
            Command::Acquire { requests }
        }
    }
}

fn owner(random: &mut Random) -> Owner {
    match random.below(4) {
        0 => Owner::Vip(owner_key(random)),
        1 => Owner::Node(owner_key(random)),
        _ => Owner::Task(owner_key(random)),
    }
}

/// An id or another text.
fn owner_key(random: &mut Random) -> OwnerKey {
    match random.below(2) {
        0 => OwnerKey::new(format!("{:025}", random.below(12))),
        _ => OwnerKey::new(format!("short {}", random.below(6))),
    }
}

struct Random(u64);

impl Random {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % end
    }
}
