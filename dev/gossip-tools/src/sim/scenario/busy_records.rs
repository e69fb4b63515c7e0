//! What idle records add to the traffic of records that change 27 times a second.

use std::time::{Duration, Instant};

use overlay_gossip::{Membership, NetworkId, Phase, RecordKey};

use super::{Metric, Outcome, Plan, run_for, traffic_per_node};
use crate::sim::World;

#[derive(Clone, Copy)]
struct Load {
    name: &'static str,
    owners: usize,
    /// Each write creates a record and deletes the previous one, instead of updating it.
    deletes: bool,
}

pub(super) fn run(plan: &Plan, seed: u64, progress: &mut dyn FnMut(&World)) -> Outcome {
    let mut outcome = Outcome::default();
    for load in LOADS {
        let [alone, beside] = [0, plan.records].map(|idle| {
            let mut world = plan.connected_world(seed, plan.nodes);
            fill(&mut world, load, idle);
            run_for(&mut world, Duration::from_secs(10), progress);

            let bytes = bytes_per_second(&mut world, load);
            outcome.violations.extend_from_slice(world.violations());
            bytes
        });
        outcome.metrics.push(Metric {
            name: load.name,
            value: beside / alone,
            unit: "ratio",
        });
    }
    outcome
}

fn fill(world: &mut World, load: Load, idle: usize) {
    for node in 0..world.len() {
        world.with(node, |membership, now| {
            membership.join_network(now, &network());
            if node < load.owners {
                for key in 0..idle {
                    publish(membership, now, "idle", key, Phase::Ready, vec![7; 200]);
                }
            }
        });
    }
}

fn bytes_per_second(world: &mut World, load: Load) -> f64 {
    let before = world.traffic;
    let start = world.elapsed();
    for write in 1..=WRITES {
        for owner in 0..load.owners.min(world.len()) {
            world.with(owner, |membership, now| {
                let value = write.to_string().into_bytes();
                if load.deletes {
                    publish(membership, now, "busy", write, Phase::Ready, value);
                    publish(membership, now, "busy", write - 1, Phase::Gone, Vec::new());
                } else {
                    publish(membership, now, "busy", 0, Phase::Ready, value);
                }
            });
        }
        world.run_for(Duration::from_millis(37));
    }

    let [bytes, _] = traffic_per_node(world, before, world.elapsed() - start);
    bytes.value
}

fn publish(
    membership: &mut Membership,
    now: Instant,
    table: &str,
    key: usize,
    phase: Phase,
    value: Vec<u8>,
) {
    let key = RecordKey {
        network: &network(),
        table,
        key: &key.to_string(),
    };
    membership
        .publish(now, key, phase, value.into())
        .expect("the record is within the limits");
}

fn network() -> NetworkId {
    NetworkId::new("net").expect("a short name")
}

const LOADS: [Load; 3] = [
    Load {
        name: "one_record/vs_alone",
        owners: 1,
        deletes: false,
    },
    Load {
        name: "deletions/vs_alone",
        owners: 1,
        deletes: true,
    },
    Load {
        name: "three_owners/vs_alone",
        owners: 3,
        deletes: false,
    },
];
/// Enough for 15 s.
const WRITES: usize = 405;
