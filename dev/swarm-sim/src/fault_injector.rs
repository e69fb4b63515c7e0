//! Random faults.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use swarm_state::spec::{Availability, UpdateOrder};

use crate::manager_faults::random_speed;
use crate::{Failure, Link, NodeIndex, World, identity_faults, partial_partition, slow_link};

/// Injects random faults and requests.
///
/// ```
/// use std::time::Duration;
/// use swarm_sim::{Config, FaultInjector, World};
///
/// let mut world = World::new(Config { managers: 3, ..Config::new(5, 4) });
/// world.start();
/// FaultInjector::new(5).run(&mut world, Duration::from_secs(5))?;
/// world.settle(Duration::from_secs(90))?;
/// # Ok::<(), swarm_sim::Failure>(())
/// ```
#[derive(Debug)]
pub struct FaultInjector {
    rng: StdRng,
    /// Selects the speeds of disks.
    disk_rng: StdRng,
    services: u8,
    drained: BTreeSet<NodeIndex>,
    left: BTreeSet<NodeIndex>,
}

impl FaultInjector {
    /// The seed determines the faults and their times.
    pub fn new(seed: u64) -> Self {
        let rng = StdRng::seed_from_u64(seed ^ 0x7472_6f75_626c_6500);
        Self {
            rng,
            disk_rng: StdRng::seed_from_u64(seed),
            services: 0,
            drained: BTreeSet::new(),
            left: BTreeSet::new(),
        }
    }

    /// Injects faults for this time. Then it starts and activates all nodes and removes all
    /// partitions; clocks stay as they are. Sometimes a long partial partition follows.
    ///
    /// # Errors
    ///
    /// An invariant is violated.
    pub fn run(&mut self, world: &mut World, time: Duration) -> Result<(), Failure> {
        let end = world.elapsed() + time;
        while world.elapsed() < end {
            let nodes: Vec<NodeIndex> = world.nodes().collect();
            match self.rng.random_range(0..20) {
                0..11 => self.inject_fault(world, &nodes),
                11..14 => self.change_nodes(world, &nodes)?,
                _ => self.request(world),
            }

            if self.rng.random_bool(0.04) {
                identity_faults::swap_addresses(world, &mut self.rng);
            }

            world.write();
            world.read(self.any(&nodes));
            world.run_for(Duration::from_millis(self.rng.random_range(20..900)))?;
        }

        for node in std::mem::take(&mut self.drained) {
            world.set_availability(node, Availability::Active);
        }
        world.end_faults();

        if self.rng.random_bool(0.2) {
            partial_partition::inject(world, &mut self.rng)?;
        }
        if self.rng.random_bool(0.15) {
            identity_faults::clone_node(world, &mut self.rng)?;
        }
        if self.rng.random_bool(0.15) {
            identity_faults::force_new_cluster(world, &mut self.rng)?;
        }
        if self.rng.random_bool(0.15) {
            identity_faults::recover_beside_working_cluster(world, &mut self.rng)?;
        }
        if self.rng.random_bool(0.15) {
            slow_link::inject(world, &mut self.rng)?;
        }
        Ok(())
    }

    fn inject_fault(&mut self, world: &mut World, nodes: &[NodeIndex]) {
        let one = self.any(nodes);
        let other = self.any(nodes);

        match self.rng.random_range(0..28) {
            0..=2 => world.power_off(one),
            3 => {
                let leader = world.leader().unwrap_or(one);
                world.power_off(leader);
            }
            4..=7 => world.power_on(one),
            8 => world.cut(one, other),
            9 => world.cut_one_way(one, other),
            10 => {
                let mut island = nodes.to_vec();
                island.retain(|_| self.rng.random_bool(0.4));
                if !island.is_empty() && island.len() < nodes.len() {
                    world.partition(&island);
                }
            }
            11..=13 => world.heal_network(),
            14 => world.set_link(Link::rough()),
            15 => world.set_link(Link::calm()),
            16 | 17 => world.crash_daemon(one),
            18 => world.stop_daemon(one),
            19 => world.change_address(one),
            20 => world.suspend(one),
            21 | 22 => world.resume(one),
            23 => world.set_disk_full(one, true),
            24 | 25 => {
                world.set_disk_full(one, false);
                world.set_disk_speed(other, random_speed(&mut self.disk_rng));
            }
            26 => {
                let difference = Duration::from_secs(1) * self.rng.random_range(0..100_000);
                world.set_clock(one, difference, self.rng.random());
            }
            _ => world.transfer_leadership(one),
        }
    }

    fn change_nodes(&mut self, world: &mut World, nodes: &[NodeIndex]) -> Result<(), Failure> {
        let one = self.any(nodes);

        match self.rng.random_range(0..9) {
            0 | 1 if !self.left.contains(&one) => {
                world.promote(one);
            }
            2 | 3 => {
                world.demote(one);
            }
            4 => {
                world.remove_node(one);
            }
            5 | 6 if world.can_leave(one) => {
                self.left.insert(one);
                world.leave(one)?;
            }
            7 => {
                self.drained.insert(one);
                world.set_availability(one, Availability::Drain);
            }
            _ => {
                for node in nodes {
                    world.join(*node);
                }
            }
        }

        Ok(())
    }

    fn request(&mut self, world: &mut World) {
        match self.rng.random_range(0..5) {
            0 => self.create(world),
            1 => {
                let service = self.service();
                let replicas = self.rng.random_range(0..6);
                world.scale(&service, replicas);
            }
            2 | 3 => {
                let order = if self.rng.random() {
                    UpdateOrder::StartFirst
                } else {
                    UpdateOrder::StopFirst
                };
                let service = if self.rng.random() {
                    self.service()
                } else {
                    "web".to_owned()
                };
                world.update_service(&service, order);
            }
            _ => {
                let service = self.service();
                world.remove_service(&service);
            }
        }
    }

    fn create(&mut self, world: &mut World) {
        let number = self.services;
        self.services += 1;
        let network = world.create_network(&format!("net{number}"));
        let replicas = self.rng.random_range(1..5);
        world.create_service(&format!("service{number}"), replicas, &[network]);
    }

    fn service(&mut self) -> String {
        format!("service{}", self.rng.random_range(0..self.services.max(1)))
    }

    fn any(&mut self, nodes: &[NodeIndex]) -> NodeIndex {
        nodes
            .get(self.rng.random_range(0..nodes.len().max(1)))
            .copied()
            .unwrap_or(NodeIndex(0))
    }
}
