//! A million random steps. After each of them the state is compared with simple maps.
//!
//! For a longer run: `IPAM_CHURN_STEPS=1000000000 cargo test --release -p overlay-ipam --test
//! integration churn` (45 minutes; a million steps need 1.4 s of CPU time).

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use overlay_ipam::{
    AddressRequest, Command, Config, Ipam, IpamError, Lease, NetworkKey, Owner, PoolSpec,
    QuarantineTimes, Reply, SubnetRequest,
};

/// The state machine, and what it should contain.
struct World {
    ipam: Ipam,
    networks: Vec<Network>,
    /// Index of the network, and owner.
    holders: HashMap<IpAddr, (usize, Owner)>,
    leases: BTreeMap<(usize, Owner), Lease>,
    quarantined: BTreeMap<IpAddr, Quarantine>,
    now: u64,
    release_seq: u64,
    acked_seq: u64,
    generation: u64,
    random: u64,
    /// How often a network was full.
    exhausted: u64,
}

struct Network {
    key: NetworkKey,
    /// First and last address of the subnet.
    net: (u32, u32),
    /// First and last address of dynamic allocation.
    range: (u32, u32),
    /// Gateway and auxiliary addresses.
    fixed: Vec<IpAddr>,
    in_use: u128,
}

struct Quarantine {
    free_at: u64,
    release_seq: u64,
}

#[test(slow)]
fn a_million_random_steps_keep_all_invariants() {
    let steps: u64 = std::env::var("IPAM_CHURN_STEPS")
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(1_000_000);
    let start = std::time::Instant::now();
    let mut world = World::new(7);
    for step in 0..steps {
        world.step();
        if step % 20_000 == 0 {
            assert_eq!(world.ipam.audit(), Ok(()), "step {step}");
            let restored = Ipam::restore(&world.ipam.snapshot()).unwrap();
            assert_eq!(restored.snapshot(), world.ipam.snapshot());
            world.ipam = restored;
        }
    }
    assert!(
        world.exhausted > steps / 1000,
        "a network was full only {} times",
        world.exhausted
    );
    world.assert_nothing_leaks();
    let per_million = start.elapsed().as_secs_f64() * 1e6 / steps as f64;
    eprintln!("{steps} steps, {per_million:.2} s for a million");
}

impl World {
    fn new(seed: u64) -> Self {
        let mut quarantine = QuarantineTimes::default();
        quarantine.address_ms = 40;
        quarantine.vip_ms = 90;
        quarantine.subnet_ms = 50;
        let pools = vec![PoolSpec {
            base: "10.0.0.0/16".parse().unwrap(),
            subnet_len: 26,
        }];
        let mut config = Config::default();
        config.pools = pools;
        config.quarantine = quarantine;
        let mut world = Self {
            ipam: Ipam::new(config).unwrap(),
            networks: Vec::new(),
            holders: HashMap::new(),
            leases: BTreeMap::new(),
            quarantined: BTreeMap::new(),
            now: 0,
            release_seq: 0,
            acked_seq: 0,
            generation: 0,
            random: seed,
            exhausted: 0,
        };
        world.apply(&Command::SetNodes {
            nodes: vec!["n1".into(), "n2".into()],
        });
        world.create_network(None);
        world.create_network(None);
        world.create_network(Some(subnet_request(
            "172.16.0.0/24",
            "172.16.0.128/26",
            "172.16.0.9",
        )));
        world.create_network(Some(subnet_request("172.17.0.0/22", "", "172.17.0.9")));
        for (a, b) in [(0, 1), (0, 2), (0, 3), (1, 2), (1, 3), (2, 3)] {
            let (a, b) = (world.networks[a].net, world.networks[b].net);
            assert!(a.1 < b.0 || b.1 < a.0, "subnets overlap");
        }
        world
    }

    fn create_network(&mut self, request: Option<SubnetRequest>) {
        let key = NetworkKey::new(format!("net{}", self.networks.len()));
        let subnets = request.into_iter().collect();
        let Reply::Subnets(subnets) = self.apply(&Command::CreateNetwork {
            network: key.clone(),
            subnets,
        }) else {
            panic!()
        };
        self.generation += 1;
        let net = bounds(subnets[0].net);
        let range = subnets[0].range.map_or(net, bounds);
        let fixed = self.ipam.all_leases(&key).map(|lease| lease.addr).collect();
        self.networks.push(Network {
            key,
            net,
            range,
            fixed,
            in_use: 0,
        });
    }

    fn step(&mut self) {
        self.now += self.below(2);
        let network = self.below(4) as usize;
        let owner = self.owner();
        match self.below(20) {
            0..=8 => self.acquire(network, owner, None),
            9 => {
                let addr = self.some_addr(network);
                self.acquire(network, owner, Some(addr));
            }
            10..=15 => {
                let current = self
                    .leases
                    .get(&(network, owner.clone()))
                    .map(|lease| lease.generation);
                let is_stale = self.below(8) == 0;
                let generation = current.unwrap_or(1) + u64::from(is_stale);
                let key = self.networks[network].key.clone();
                self.apply(&Command::Release {
                    network: key,
                    owner: owner.clone(),
                    generation,
                });
                if current.is_some() && !is_stale {
                    self.released(&[network], &owner);
                }
            }
            16 | 17 => {
                self.apply(&Command::ReleaseOwner {
                    owner: owner.clone(),
                });
                let has_lease =
                    |network: &usize| self.leases.contains_key(&(*network, owner.clone()));
                let networks: Vec<usize> = (0..4).filter(has_lease).collect();
                self.released(&networks, &owner);
            }
            18 => {
                let node = if self.below(2) == 0 { "n1" } else { "n2" };
                let release_seq = self.release_seq.saturating_sub(self.below(40));
                self.apply(&Command::Ack {
                    node: node.into(),
                    release_seq,
                });
                let acked_seq = self.ipam.quarantine_clock().acked_seq;
                assert!((self.acked_seq..=self.release_seq).contains(&acked_seq));
                self.acked_seq = acked_seq;
            }
            _ => self.acquire_two(network, owner),
        }
        self.check(network);
    }

    fn acquire(&mut self, network: usize, owner: Owner, addr: Option<IpAddr>) {
        let key = self.networks[network].key.clone();
        let request = AddressRequest::new(key, owner.clone()).with_addrs(addr);
        let result = self.ipam.apply(
            self.now,
            &Command::Acquire {
                requests: vec![request],
            },
        );
        match (result, self.leases.get(&(network, owner.clone()))) {
            (Ok(Reply::Leases(leases)), Some(lease)) => {
                assert_eq!(
                    leases,
                    std::slice::from_ref(lease),
                    "an owner gets the same lease again"
                );
            }
            (Ok(Reply::Leases(leases)), None) => {
                assert!(addr.is_none_or(|addr| leases[0].addr == addr));
                self.acquired(network, owner, &leases[0], addr.is_some());
            }
            (
                Err(IpamError::AddressesExhausted {
                    in_use,
                    quarantined,
                    free_at_ms,
                    ..
                }),
                None,
            ) => {
                let known = &self.networks[network];
                assert_eq!((in_use, addr), (known.in_use, None));
                let free =
                    (known.range.0..=known.range.1).find(|addr| self.is_free(network, *addr));
                assert_eq!(free, None, "an error although an address is free");
                assert_eq!(quarantined > 0, free_at_ms.is_some());
                self.exhausted += 1;
            }
            (Err(IpamError::InUse { addr, holder, .. }), None) => {
                let expected = self.holders.get(&addr).map(|(_, owner)| owner.clone());
                assert!(expected == Some(holder) || self.networks[network].fixed.contains(&addr));
            }
            (
                Err(IpamError::Quarantined {
                    addr, free_at_ms, ..
                }),
                None,
            ) => {
                assert_eq!(self.quarantined[&addr].free_at, free_at_ms);
            }
            (Err(IpamError::Unassignable { addr, .. }), None) => {
                assert!(!self.is_assignable(network, addr));
            }
            (result, lease) => panic!("{result:?} {lease:?}"),
        }
    }

    /// Requests addresses in two networks: both or none.
    fn acquire_two(&mut self, network: usize, owner: Owner) {
        let networks = [network, (network + 1) % 4];
        let requests = networks
            .map(|network| AddressRequest::new(self.networks[network].key.clone(), owner.clone()));
        let command = Command::Acquire {
            requests: requests.to_vec(),
        };
        let checked = self.ipam.check(self.now, &command);
        match self.ipam.apply(self.now, &command) {
            Ok(Reply::Leases(leases)) => {
                assert_eq!((checked, leases.len()), (Ok(()), 2));
                for (network, lease) in networks.into_iter().zip(leases) {
                    match self.leases.get(&(network, owner.clone())) {
                        Some(known) => {
                            assert_eq!(*known, lease, "an owner gets the same lease again")
                        }
                        None => self.acquired(network, owner.clone(), &lease, false),
                    }
                }
            }
            Err(error) => {
                assert_eq!(checked, Err(error));
                for network in networks {
                    let lease = self.ipam.lease(&self.networks[network].key, &owner);
                    assert_eq!(lease.as_ref(), self.leases.get(&(network, owner.clone())));
                }
            }
            reply => panic!("{reply:?}"),
        }
    }

    /// Checks and records a new lease. `is_named`: a certain address was requested.
    fn acquired(&mut self, network: usize, owner: Owner, lease: &Lease, is_named: bool) {
        let IpAddr::V4(addr) = lease.addr else {
            panic!()
        };
        let known = &self.networks[network];
        assert!(self.is_assignable(network, lease.addr) && !known.fixed.contains(&lease.addr));
        assert!(
            is_named || (known.range.0..=known.range.1).contains(&addr.to_bits()),
            "outside of the range"
        );
        assert!(
            (known.net.0..=known.net.1).contains(&addr.to_bits()),
            "outside of the subnet"
        );
        if let Some(quarantine) = self.quarantined.remove(&lease.addr) {
            assert!(self.is_over(&quarantine), "the address is in quarantine");
        }
        self.generation += 1;
        assert_eq!(lease.generation, self.generation);
        let previous = self.holders.insert(lease.addr, (network, owner.clone()));
        assert_eq!(previous, None, "the address is in use");
        self.networks[network].in_use += 1;
        self.leases.insert((network, owner), lease.clone());
    }

    fn released(&mut self, networks: &[usize], owner: &Owner) {
        if networks.is_empty() {
            return;
        }
        self.release_seq += 1;
        let times = self.ipam.config().quarantine;
        let duration_ms = if matches!(owner, Owner::Vip(_)) {
            times.vip_ms
        } else {
            times.address_ms
        };
        for network in networks {
            let lease = self.leases.remove(&(*network, owner.clone())).unwrap();
            self.holders.remove(&lease.addr).unwrap();
            self.networks[*network].in_use -= 1;
            let quarantine = Quarantine {
                free_at: self.now + duration_ms,
                release_seq: self.release_seq,
            };
            self.quarantined.insert(lease.addr, quarantine);
        }
    }

    /// Compares the usage of a network, a random owner and a random address.
    fn check(&mut self, network: usize) {
        self.apply(&Command::Tick);
        let (owner, addr) = (self.owner(), self.some_addr(network));
        let known = &self.networks[network];
        let usage = &self.ipam.usage(&known.key)[0];
        assert_eq!(usage.in_use, known.in_use);
        assert_eq!(usage.reserved, known.fixed.len() as u128 + 2);
        assert_eq!(
            usage.in_use + usage.quarantined + usage.reserved + usage.free,
            usage.capacity
        );
        assert!(usage.available <= usage.free);
        assert_eq!(self.ipam.release_seq(), self.release_seq);
        assert_eq!(
            self.ipam.lease(&known.key, &owner).as_ref(),
            self.leases.get(&(network, owner))
        );
        let holder = self
            .ipam
            .holder(&known.key, addr)
            .filter(|owner| !owner.is_fixed());
        assert_eq!(
            holder.as_ref(),
            self.holders.get(&addr).map(|(_, owner)| owner)
        );
    }

    fn assert_nothing_leaks(mut self) {
        for owner in self.ipam.owners() {
            self.apply(&Command::ReleaseOwner { owner });
        }
        self.now += 1000;
        for known in &self.networks {
            self.ipam.apply(self.now, &Command::Tick).unwrap();
            let usage = &self.ipam.usage(&known.key)[0];
            assert_eq!((usage.in_use, usage.quarantined), (0, 0));
            assert_eq!(usage.free, usage.capacity - 2 - known.fixed.len() as u128);
        }
        assert_eq!(self.ipam.audit(), Ok(()));
    }

    /// Whether it is neither the network nor the broadcast address.
    fn is_assignable(&self, network: usize, addr: IpAddr) -> bool {
        let (first, last) = self.networks[network].net;
        ![first, last]
            .iter()
            .any(|edge| IpAddr::from(Ipv4Addr::from_bits(*edge)) == addr)
    }

    fn is_free(&self, network: usize, bits: u32) -> bool {
        let addr = IpAddr::from(Ipv4Addr::from_bits(bits));
        self.is_assignable(network, addr)
            && !self.networks[network].fixed.contains(&addr)
            && !self.holders.contains_key(&addr)
            && self
                .quarantined
                .get(&addr)
                .is_none_or(|quarantine| self.is_over(quarantine))
    }

    fn is_over(&self, quarantine: &Quarantine) -> bool {
        quarantine.free_at <= self.now || quarantine.release_seq <= self.acked_seq
    }

    fn some_addr(&mut self, network: usize) -> IpAddr {
        let (first, last) = self.networks[network].net;
        Ipv4Addr::from_bits(first + self.below(u64::from(last - first + 1)) as u32).into()
    }

    fn owner(&mut self) -> Owner {
        let key = format!("{:025}", self.below(150)).as_str().into();
        match self.below(4) {
            0 => Owner::Vip(key),
            1 => Owner::Static(format!("replica {key}").as_str().into()),
            _ => Owner::Task(key),
        }
    }

    fn apply(&mut self, command: &Command) -> Reply {
        self.ipam.apply(self.now, command).unwrap()
    }

    fn below(&mut self, end: u64) -> u64 {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        (self.random >> 11) % end
    }
}

fn subnet_request(subnet: &str, range: &str, router: &str) -> SubnetRequest {
    let mut request = SubnetRequest::default();
    request.subnet = subnet.parse().ok();
    request.range = range.parse().ok();
    request.aux = [("router".to_owned(), router.parse().unwrap())].into();
    request
}

/// First and last address.
fn bounds(net: IpNet) -> (u32, u32) {
    match net {
        IpNet::V4(net) => (net.network().to_bits(), net.broadcast().to_bits()),
        IpNet::V6(_) => panic!("only IPv4 here"),
    }
}
