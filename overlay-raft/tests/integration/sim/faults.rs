//! Clusters with random faults, and the loss of a leader.

use std::time::Duration;

use overlay_raft::{Consensus, Input, Role};

use super::world::{World, id};

#[test(slow)]
fn three_members_lose_no_confirmed_command() {
    for seed in 0..36 {
        World::new(seed, 3).run_with_faults(8_000);
    }
}

#[test]
fn five_members_lose_no_confirmed_command() {
    for seed in 100..109 {
        World::new(seed, 5).run_with_faults(6_000);
    }
}

#[test(slow)]
fn the_same_seed_has_the_same_outputs() {
    let trace = |seed| {
        let mut world = World::new(seed, 3);
        world.run_with_faults(4_000);
        (world.trace, world.output_count)
    };
    for seed in 0..6 {
        assert_eq!(trace(seed), trace(seed), "seed {seed}");
    }
    assert_ne!(trace(7), trace(8));
}

#[test]
fn a_silent_leader_is_replaced_within_half_a_second() {
    let mut times = Vec::new();
    for seed in 0..31 {
        let mut world = World::with_tick(seed, 3, Duration::from_millis(100));
        world.add_all();
        let leader = world.leader().unwrap();
        world.crash(leader);
        let start = world.millis;
        while world.leader().is_none() {
            world.step();
            assert!(world.millis - start < 5_000, "seed {seed}");
        }
        times.push(world.millis - start);
    }
    times.sort_unstable();
    let median = times[times.len() / 2];
    assert!(
        median <= 500 && times.iter().all(|time| *time <= 1_000),
        "{times:?}"
    );
}

#[test]
fn an_early_election_waits_for_slow_disks() {
    for seed in 0..10 {
        let mut world = World::with_tick(seed, 3, Duration::from_millis(100));
        world.add_all();
        world.run(1_000);
        let leader = world.leader().unwrap();
        world.crash(leader);
        for _ in 0..7 {
            world
                .nodes
                .iter_mut()
                .for_each(|node| node.is_disk_blocked = true);
            world.run(140);
            world
                .nodes
                .iter_mut()
                .for_each(|node| node.is_disk_blocked = false);
            world.run(1);
        }
        assert!(world.leader().is_some(), "seed {seed}");
    }
}

#[test(slow)]
fn a_leader_with_delays_is_not_replaced_again_and_again() {
    for seed in 0..10 {
        let mut world = World::with_tick(seed, 3, Duration::from_millis(100));
        world.add_all();
        let mut terms = Vec::new();
        for _ in 0..10 {
            world.run(3_000);
            let leader = world.leader().unwrap();
            terms.push(world.status(leader).term);
            world.delay_messages(leader, 600);
        }
        terms.dedup();
        assert!(terms.len() <= 3, "seed {seed}: {terms:?}");
    }
}

#[test]
fn a_leader_whose_process_has_ended_is_replaced_at_once() {
    for (seed, size) in [(1, 3), (2, 3), (3, 5), (4, 5)] {
        let mut world = World::with_tick(seed, size, Duration::from_millis(100));
        world.add_all();
        let leader = world.leader().unwrap();
        world.crash(leader);
        world.run(10); // its last messages arrive
        for member in (0..size).filter(|member| *member != leader) {
            world.input(member, Input::Ended { member: id(leader) });
        }
        world.run(200);
        assert!(world.leader().is_some(), "seed {seed}");
    }
}

#[test]
fn a_wrong_report_about_the_leader_does_not_replace_it() {
    let mut world = World::new(5, 3);
    world.add_all();
    let leader = world.leader().unwrap();
    let term = world.status(leader).term;
    world.input((leader + 1) % 3, Input::Ended { member: id(leader) });
    world.run(2_000);
    assert_eq!(
        (world.leader(), world.status(leader).term),
        (Some(leader), term)
    );
}

#[test]
fn a_member_that_returns_does_not_cause_an_election() {
    let mut world = World::new(3, 3);
    world.add_all();
    let leader = world.leader().unwrap();
    let term = world.nodes[leader]
        .consensus
        .as_ref()
        .unwrap()
        .status()
        .term;
    let other = (leader + 1) % 3;
    world.disconnect(other);
    world.run(4_000);
    world.reconnect_all();
    world.run(3_000);
    let status = world.nodes[leader].consensus.as_ref().unwrap().status();
    assert_eq!(
        (status.role, status.term),
        (Role::Leader, term),
        "PreVote does not change the term"
    );
}

#[test]
fn the_leadership_can_be_transferred_during_a_write() {
    for seed in 0..40 {
        let mut world = World::with_tick(seed, 3, Duration::from_millis(100));
        world.add_all();
        world.propose(0);
        world.run(50);
        // The commit index is written later than the command.
        while !world.nodes[1]
            .consensus
            .as_ref()
            .is_some_and(Consensus::is_persisting)
        {
            world.step();
        }
        world.input(0, Input::TransferLeadership { to: id(1) });
        world.run(200);
        assert_eq!(world.leader(), Some(1), "seed {seed}");
    }
}
