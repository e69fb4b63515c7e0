//! Three nodes start and stop workloads in a small subnet, while they lose the leader and reboot,
//! their requests are lost or overtake each other, and their assignments lag behind.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Instant;

use swarm_state::worker::{GrantChange, Grants, VoidGrants};
use swarm_state::{Assignment, AttachRequest};

use super::{known, send, swarm};
use crate::support::World;

#[test(slow)]
fn no_address_is_ever_used_twice() {
    let mut starts_without_leader = 0;
    for seed in 0..SEEDS {
        let mut simulation = Simulation::new(seed);
        assert_eq!(simulation.run(), Ok(()), "seed {seed}");
        starts_without_leader += simulation.starts_without_leader;

        simulation.settle();
        assert_eq!(simulation.check_confirmed(), Ok(()), "seed {seed}");
    }
    assert!(starts_without_leader > 100, "{starts_without_leader}");
}

#[test]
fn a_node_that_forgets_its_void_grants_in_a_reboot_is_detected() {
    assert!((0..SEEDS).any(|seed| {
        let mut simulation = Simulation::new(seed);
        simulation.saves_void_grants = false;
        simulation.run().is_err()
    }));
}

struct Simulation {
    world: World,
    hosts: Vec<Host>,
    in_flight: Vec<(usize, GrantChange)>,
    random: u64,
    saves_void_grants: bool,
    starts_without_leader: usize,
}

struct Host {
    has_leader: bool,
    assignment: Assignment,
    grants: Grants,
    saved_assignment: Assignment,
    saved_void: VoidGrants,
    /// By name. One without an address is waiting for the leader.
    workloads: BTreeMap<String, (AttachRequest, Option<IpAddr>)>,
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let (world, _) = swarm("10.9.0.0/27");
        let hosts = (0..3).map(|node| Host {
            has_leader: true,
            assignment: known(&world, node),
            grants: Grants::default(),
            saved_assignment: known(&world, node),
            saved_void: VoidGrants::default(),
            workloads: BTreeMap::new(),
        });

        Self {
            hosts: hosts.collect(),
            world,
            in_flight: Vec::new(),
            random: seed,
            saves_void_grants: true,
            starts_without_leader: 0,
        }
    }

    fn run(&mut self) -> Result<(), String> {
        for _ in 0..STEPS {
            self.step();
            self.check_addresses()?;
        }
        Ok(())
    }

    fn step(&mut self) {
        let node = self.below(3);
        let has_leader = self.hosts[node].has_leader;
        match self.below(20) {
            0..=5 => self.start_or_stop(node),
            6..=8 if has_leader => self.ask_leader(node),
            9..=11 if has_leader => self.receive_assignment(node),
            12..=15 => self.deliver_requests(),
            16 => {
                let host = &mut self.hosts[node];
                host.saved_assignment = host.assignment.clone();
            }
            17 => self.hosts[node].has_leader = !has_leader,
            18 if self.below(2) == 0 => self.hosts[node].reboot(),
            _ => drop(self.world.acknowledge()),
        }
    }

    fn start_or_stop(&mut self, node: usize) {
        let name = format!("box{}", self.below(9));
        let mut request = self.world.attach_request(&name, "app");
        request.owner = format!("{name}-{}", self.below(2));

        let host = &mut self.hosts[node];
        if host.workloads.remove(&name).is_some() {
            return;
        }

        let is_in_use = |id| {
            host.workloads
                .values()
                .any(|(workload, _)| workload.id == id)
        };
        let grant = if host.has_leader {
            host.grants.previous(&host.assignment, &request, is_in_use)
        } else {
            host.grants
                .substitute(&host.assignment, &request, is_in_use)
        };
        if grant.is_none() && !host.has_leader {
            return;
        }

        request.id = grant.unwrap_or(request.id);
        self.starts_without_leader += usize::from(!host.has_leader);
        host.workloads.insert(name, (request, None));
        host.connect();
    }

    fn ask_leader(&mut self, node: usize) {
        let host = &mut self.hosts[node];
        let workloads: Vec<_> = host
            .workloads
            .values()
            .map(|workload| workload.0.clone())
            .collect();

        for change in host
            .grants
            .plan(Instant::now(), &host.assignment, &workloads)
        {
            if self.saves_void_grants && host.grants.needs_saving(&change) {
                host.saved_void = host.grants.void().clone();
            }
            self.in_flight.push((node, change));
        }
    }

    /// Applies some requests in any order, and loses a few.
    fn deliver_requests(&mut self) {
        for _ in 0..self.below(self.in_flight.len() + 1) {
            let position = self.below(self.in_flight.len());
            let (node, change) = self.in_flight.swap_remove(position);
            if self.below(8) != 0 {
                send(&mut self.world, node, change);
            }
        }
    }

    fn receive_assignment(&mut self, node: usize) {
        self.hosts[node].assignment = known(&self.world, node);
        self.hosts[node].connect();
    }

    /// Ends all faults.
    fn settle(&mut self) {
        for node in (0..3).cycle().take(12) {
            self.hosts[node].has_leader = true;
            self.receive_assignment(node);
            self.ask_leader(node);
            for (node, change) in std::mem::take(&mut self.in_flight) {
                send(&mut self.world, node, change);
            }
        }
    }

    /// Each running workload must have the address that the managers hold for its id.
    fn check_addresses(&self) -> Result<(), String> {
        let state = &self.world.state;
        let mut users = BTreeMap::new();
        for (request, addr) in self.running() {
            let attachment = state.attachments().get(&request.id);
            let grant = attachment.or_else(|| state.reservations().get(&request.id));
            if grant.is_none_or(|grant| grant.interface.addresses[0].addr() != addr) {
                return Err(format!("{} uses {addr} without a grant", request.name));
            }
            if let Some(other) = users.insert(addr, &request.name) {
                return Err(format!("{other} and {} use {addr}", request.name));
            }
        }
        Ok(())
    }

    fn check_confirmed(&self) -> Result<(), String> {
        for (request, _) in self.running() {
            let attachment = self.world.state.attachments().get(&request.id);
            if !attachment.is_some_and(|attachment| request.is_confirmed_by(attachment)) {
                return Err(format!("the managers do not know {}", request.name));
            }
        }
        self.check_addresses()
    }

    fn running(&self) -> impl Iterator<Item = (&AttachRequest, IpAddr)> {
        self.hosts
            .iter()
            .flat_map(|host| host.workloads.values())
            .filter_map(|(request, addr)| Some((request, (*addr)?)))
    }

    /// The next number of a linear congruential generator.
    fn below(&mut self, limit: usize) -> usize {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005);
        self.random = self.random.wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(self.random >> 33).unwrap() % limit
    }
}

impl Host {
    /// Starts the waiting workloads that have a grant. With a leader, they wait for its confirmation.
    fn connect(&mut self) {
        for (request, addr) in self.workloads.values_mut() {
            if addr.is_none()
                && let Some(grant) = self.assignment.attachment(request.id)
                && (!self.has_leader || request.is_confirmed_by(grant))
            {
                *addr = Some(grant.interface.addresses[0].addr());
                request.is_running = true;
            }
        }
    }

    fn reboot(&mut self) {
        self.workloads.clear();
        self.assignment = self.saved_assignment.clone();
        self.grants = Grants::new(self.saved_void.clone());
    }
}

const SEEDS: u64 = 12;
const STEPS: usize = 1000;
