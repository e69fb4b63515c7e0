//! Members that still run: with a slow or hanging disk, a stuck state machine or a broken link.

use std::time::Duration;

use overlay_raft::Input;

use super::world::{World, id};

#[test]
fn a_leader_whose_disk_hangs_hands_over_and_keeps_answering() {
    for seed in 0..6 {
        let mut world = cluster(seed, if seed < 4 { 3 } else { 5 });
        world.nodes[0].is_disk_blocked = true;
        world.write_within(1, 200);
        world.run(1_300);
        assert!(world.leader().is_some_and(|leader| leader != 0), "{seed}");

        let term = world.status(1).term;
        for _ in 0..10 {
            world.run(2_000);
            world.write_within(0, 1_000);
            world.write_within(1, 200);
            world.read_within(0, 1_000);
        }
        let leader = world.leader().unwrap();
        assert!(!world.status(leader).reachable[&id(0)]);

        // The majority needs the disk that has come back.
        world.nodes[0].is_disk_blocked = false;
        world.crash(if leader == 1 { 2 } else { 1 });
        world.write_within(0, 1_000);
        assert_eq!(world.status(leader).term, term, "seed {seed}");
    }
}

#[test]
fn an_unfinished_election_raises_the_term_but_not_that_of_the_last_commit() {
    let mut world = cluster(0, 3);
    world.write_within(0, 200);
    world.run(500);
    let before = world.status(1);

    // Without their disks, the others get as far as the pre-vote.
    world.nodes[1].is_disk_blocked = true;
    world.nodes[2].is_disk_blocked = true;
    world.crash(0);
    let candidate = |world: &World| (1..3).find(|member| world.status(*member).term > before.term);
    assert!(world.run_until(5_000, |world| candidate(world).is_some()));

    let during = world.status(candidate(&world).unwrap());
    assert_eq!(during.commit, before.commit);
    assert_eq!(during.commit_term, before.term);
}

#[test]
fn a_leader_whose_state_machine_is_stuck_hands_over_and_is_not_elected_again() {
    for seed in 0..6 {
        let mut world = cluster(seed, 3);
        world.nodes[0].is_stuck = true;
        world.run(2_500);
        let second = world.leader().unwrap();
        assert_ne!(second, 0, "seed {seed}");

        // It still votes.
        world.crash(second);
        world.run(3_000);
        assert_eq!(world.leader(), Some(3 - second), "seed {seed}");
    }
}

#[test(slow)]
fn slow_disks_keep_their_leader() {
    for millis in [500, 1_500, 5_000] {
        for slow in [&[0, 1, 2][..], &[0, 1], &[1, 2], &[1]] {
            let mut world = cluster(millis, 3);
            let term = world.status(0).term;
            for member in slow {
                world.nodes[*member].slow_write_millis = Some(millis);
            }

            for round in 0..9 {
                world.write_within(round % 3, 2 * millis + 200);
                world.read_within(2 - round % 3, 200);
                world.run(700);
            }
            assert_eq!(world.status(0).term, term, "{millis} ms at {slow:?}");
        }
    }
}

#[test]
fn the_only_slow_member_hands_over_once() {
    let mut world = cluster(1, 3);
    let term = world.status(0).term;
    world.nodes[0].slow_write_millis = Some(1_500);

    for round in 0..30 {
        world.write_within(round % 3, 500);
        world.run(500);
    }
    assert_ne!(world.leader(), Some(0));
    assert_eq!(world.status(0).term, term + 1);
}

#[test(slow)]
fn slow_disks_elect_a_leader() {
    for seed in 0..24 {
        let millis = [500, 1_500, 5_000][seed as usize % 3];
        let size = if seed < 12 { 3 } else { 5 };
        let mut world = cluster(seed, size);

        // The first candidate may be the only fast member, and nobody knows of the slow disks yet.
        let first_slow = 1 + seed as usize % 2;
        for node in &mut world.nodes[first_slow..] {
            node.slow_write_millis = Some(millis);
        }
        world.crash(0);

        let has_leader = world.run_until(4 * millis + 2_000, |world| world.leader().is_some());
        assert!(has_leader, "seed {seed}");
        world.write_within(2, 4 * millis + 500);
    }
}

#[test]
fn slow_disks_transfer_the_leadership_without_failed_proposals() {
    let mut world = cluster(1, 3);
    for node in &mut world.nodes {
        node.slow_write_millis = Some(1_500);
    }
    world.write_within(0, 3_500);

    world.forward(2);
    world.run(50);
    world.input(0, Input::TransferLeadership { to: id(1) });
    world.write_within(2, 15_000);
    assert_eq!(world.leader(), Some(1));
}

#[test]
fn a_follower_without_a_link_to_the_leader_writes_and_reads() {
    for cuts in [&[(0, 1)][..], &[(1, 0)], &[(0, 1), (1, 0)]] {
        let mut world = cluster(1, 3);
        let term = world.status(0).term;
        for (from, to) in cuts {
            world.network.cut_one_way(*from, *to);
        }

        world.write_within(1, 2_000);
        for _ in 0..20 {
            world.run(330);
            world.write_within(2, 200);
            world.read_within(1, 200);
            world.write_within(1, 200);
        }
        assert_eq!(world.status(0).term, term, "{cuts:?}");

        // The relay is not needed any more.
        world.reconnect_all();
        world.run(1_000);
        world.crash(2);
        world.write_within(1, 200);
    }
}

#[test]
fn a_leader_that_only_sends_or_only_receives_is_replaced() {
    for is_deaf in [false, true] {
        let mut world = cluster(1, 3);
        for other in [1, 2] {
            let (from, to) = if is_deaf { (other, 0) } else { (0, other) };
            world.network.cut_one_way(from, to);
        }
        world.write_within(1, 4_000);
    }
}

#[test]
fn a_leader_that_reaches_one_of_four_followers_keeps_working() {
    let mut world = cluster(1, 5);
    for other in 2..5 {
        world.network.cut(0, other);
    }

    for round in 0..10 {
        world.write_within(round % 5, 4_000);
        world.run(500);
    }
}

/// Member 0 leads. The times are the default ones.
fn cluster(seed: u64, size: usize) -> World {
    let mut world = World::with_tick(seed, size, Duration::from_millis(100));
    world.add_all();
    assert_eq!(world.leader(), Some(0));
    world
}
