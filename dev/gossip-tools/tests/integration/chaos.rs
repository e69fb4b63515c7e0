//! Random faults. The nodes violate no rules, and agree when the faults end. If a node violates a
//! rule, it is detected.

use std::time::Duration;

use gossip_tools::sim::{Link, Stall, World, name};
use overlay_gossip::*;
use rand::RngExt;

const NODES: usize = 6;

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

#[test(slow)]
fn nodes_agree_after_random_faults() {
    for seed in 0..24 {
        if let Err(error) = run(seed, None) {
            panic!("seed {seed}: {error}");
        }
    }
}

#[test(slow)]
fn violations_of_rules_are_detected() {
    for rule in [
        ProtocolRule::ReviveOnlyWithNewerIncarnation,
        ProtocolRule::RefuteDeath,
        ProtocolRule::RaiseIncarnation,
        ProtocolRule::RefuteSuspicion,
        ProtocolRule::ReplaceOlderBroadcasts,
        ProtocolRule::ReplaceOnlyOlderRecords,
        ProtocolRule::RelayRecordsUnchanged,
        ProtocolRule::SyncTables,
    ] {
        let detected =
            (0..40).find_map(|seed| run(seed, Some(rule)).err().map(|error| (seed, error)));
        let (seed, error) =
            detected.unwrap_or_else(|| panic!("a violation of {rule:?} is not detected"));
        println!("{rule:?}: seed {seed}: {error}");
    }
}

/// Runs a cluster with random faults, then without faults.
fn run(seed: u64, broken_rule: Option<ProtocolRule>) -> Result<(), String> {
    let mut config = Config::new(name(0), Profile::Fast);
    config.broken_rule = broken_rule;
    let network = NetworkId::new("net").unwrap();
    let mut world = World::new(seed, NODES, &config);
    world.join_all(0);
    world.run_for(ms(2000));
    for step in 0..40 {
        add_random_fault(&mut world, step, &network);
        check_rules(&world)?;
    }
    end_faults(&mut world, &network);
    let agreed = world.run_until(ms(45_000), World::agree);
    check_rules(&world)?;
    agreed.ok_or_else(|| format!("{} pairs do not agree", world.disagreements()))?;
    world.run_for(ms(20_000));
    check_rules(&world)?;
    check_agreement(&world, &network)
}

fn add_random_fault(world: &mut World, step: usize, network: &NetworkId) {
    let (i, j) = (
        world.rng().random_range(0..NODES),
        world.rng().random_range(0..NODES),
    );
    world.network.link.loss = if world.rng().random_bool(0.3) {
        0.3
    } else {
        0.0
    };
    world.network.link.duplication = if world.rng().random_bool(0.3) {
        0.3
    } else {
        0.0
    };
    world.network.link.reordering = if world.rng().random_bool(0.3) {
        0.3
    } else {
        0.0
    };
    let is_running = world.membership(i).is_some();
    match world.rng().random_range(0..11) {
        0 if is_running => world.kill(i),
        1 if is_running => world.power_off(i),
        2 => world.cut(i, j),
        3 => world.cut_one_way(i, j),
        4 => world.heal(),
        5 if is_running => {
            let stall = if step.is_multiple_of(2) {
                Stall::Process
            } else {
                Stall::Traffic
            };
            world.stall(i, ms(2500), stall);
        }
        6 if is_running => world.with(i, |membership, now| membership.leave_network(now, network)),
        7 => world.block_udp(i, j),
        8 if is_running && step.is_multiple_of(4) => {
            let mut addr = world.addr(i);
            addr.set_port(u16::try_from(8000 + step).unwrap());
            world.move_to(i, addr);
            world.join(i, (i + 1) % NODES);
        }
        _ if !is_running => {
            world.start_node(i);
            (0..3).for_each(|seed| world.join(i, seed));
        }
        _ => {
            let phase = if step % 5 == 4 {
                Phase::Gone
            } else {
                Phase::Ready
            };
            let key = RecordKey {
                network,
                table: "t",
                key: &format!("k{}", step % 3),
            };
            world.with(i, |m, now| {
                m.publish(now, key, phase, step.to_string().into()).unwrap()
            });
        }
    }
    let time = world.rng().random_range(10..900);
    world.run_for(ms(time));
}

/// Repairs the network and starts all nodes.
fn end_faults(world: &mut World, network: &NetworkId) {
    world.network.link = Link::calm();
    world.heal();
    for i in 0..NODES {
        if world.membership(i).is_none() {
            world.start_node(i);
        }
        (0..3)
            .filter(|seed| *seed != i)
            .for_each(|seed| world.join(i, seed));
        world.with(i, |membership, now| membership.join_network(now, network));
    }
}

fn check_rules(world: &World) -> Result<(), String> {
    world
        .violations()
        .first()
        .map_or(Ok(()), |violation| Err(violation.to_string()))
}

fn check_agreement(world: &World, network: &NetworkId) -> Result<(), String> {
    let records = |i: usize| world.membership(i).unwrap().records(network, "t");
    let published: Vec<Record> = (0..NODES)
        .flat_map(|i| {
            records(i)
                .into_iter()
                .filter(move |record| record.owner == name(i))
        })
        .collect();
    for i in 0..NODES {
        if records(i) != published {
            return Err(format!(
                "n{i} has other records: {:?} instead of {published:?}",
                records(i)
            ));
        }
        let membership = world.membership(i).unwrap();
        let alive = membership
            .members()
            .filter(|member| member.state == MemberState::Alive)
            .count();
        let peers = membership.peers(network).len();
        if (alive, peers) != (NODES, NODES) {
            return Err(format!(
                "n{i} considers {alive} members alive and {peers} attached to the network"
            ));
        }
    }
    Ok(())
}
