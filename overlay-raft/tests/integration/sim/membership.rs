//! Members that join, are removed, lose their log or never start.

use std::collections::BTreeSet;

use overlay_raft::{Event, MemberChange, ProposeError, Role};

use super::world::{World, id};

#[test]
fn a_removed_member_cannot_be_added_again() {
    let mut world = World::new(5, 3);
    world.add_all();
    let leader = world.leader().unwrap();
    let removed = (leader + 1) % 3;
    world.change(leader, MemberChange::Remove { id: id(removed) });
    world.run(3_000);
    assert_eq!(world.role(removed), Role::Removed);
    world.events.clear();
    world.change(
        leader,
        MemberChange::Add {
            id: id(removed),
            context: vec![],
        },
    );
    world.run(1_000);
    assert!(!world.status(leader).members.contains_key(&id(removed)));
    let error = ProposeError::MemberRemoved { id: id(removed) };
    assert!(
        matches!(&world.events[..], [(_, Event::ProposalFailed { error: e, .. })] if *e == error)
    );
}

/// The other member needs the vote of the removed one until it knows that the removal is committed.
#[test(slow)]
fn the_last_member_continues_after_a_crash_during_the_removal_of_the_other_one() {
    for removed in [0, 1] {
        for millis in 0..60 {
            let mut world = World::new(millis, 2);
            world.add_all();
            let last = 1 - removed;
            world.change(0, MemberChange::Remove { id: id(removed) });
            world.run(millis);
            world.crash(last);
            world.run(1_000);
            world.start(last);
            world.run(3_000);
            assert!(
                world.leader().is_some(),
                "crash of member {last} after {millis} ms"
            );
        }
    }
}

#[test]
fn a_member_that_never_starts_does_not_stop_the_cluster() {
    let mut world = World::new(1, 2);
    world.crash(1);
    world.change(
        0,
        MemberChange::Add {
            id: id(1),
            context: b"wrong address".to_vec(),
        },
    );
    world.run(5_000);
    assert_eq!(world.leader(), Some(0));
    world.propose(0);
    world.run(500);
    assert_eq!(
        world.nodes[0].replica.values.len(),
        1,
        "{:?}",
        world.status(0)
    );
    let is_stalled = |event: &Event| {
        matches!(
            event,
            Event::MemberStalled {
                is_reachable: false,
                ..
            }
        )
    };
    assert!(
        matches!(&world.events[..], [(0, event)] if is_stalled(event)),
        "{:?}",
        world.events
    );
}

/// The leader repeats what a crash of the new member has deleted.
#[test]
fn a_new_member_gets_the_log_without_a_change_of_the_leader() {
    for seed in 0..20 {
        let mut world = World::new(seed, 2);
        world.propose(0);
        world.run(100);
        world.change(
            0,
            MemberChange::Add {
                id: id(1),
                context: vec![],
            },
        );
        world.nodes[1].is_disk_blocked = true; // the first snapshot arrives, but is not written
        world.run(1_000 + seed * 50);
        world.crash(1);
        world.nodes[1].is_disk_blocked = false;
        world.start(1);
        world.run(4_000);
        assert_eq!(world.nodes[1].replica.values.len(), 1, "seed {seed}");
        assert_eq!(
            (world.role(1), world.status(0).term),
            (Role::Follower, 2),
            "seed {seed}"
        );
    }
}

/// Heartbeats arrive, but messages with entries are lost.
#[test]
fn a_member_that_cannot_catch_up_is_reported() {
    let mut world = World::new(2, 3);
    world.add_all();
    world.disconnect(2);
    world.propose(0);
    world.run(200);
    world.events.clear();
    world.max_message_len = 100;
    world.reconnect_all();
    world.run(5_000);
    assert_eq!(world.status(0).stalled, BTreeSet::from([id(2)]));
    let is_stalled = |event: &Event| {
        matches!(
            event,
            Event::MemberStalled {
                is_reachable: true,
                ..
            }
        )
    };
    assert!(
        matches!(&world.events[..], [(0, event)] if is_stalled(event)),
        "{:?}",
        world.events
    );
    world.max_message_len = usize::MAX;
    world.run(1_000);
    assert_eq!(
        world.events.last(),
        Some(&(0, Event::MemberRecovered { id: id(2) }))
    );
    assert!(world.status(0).stalled.is_empty());
}

#[test(slow)]
fn a_member_without_its_log_takes_no_part() {
    for seed in 0..20 {
        let mut world = World::new(seed, 3);
        world.add_all();
        world.propose(0);
        world.run(500);
        world.delete_log(2);
        if seed % 2 == 0 {
            world.crash(0); // the next leader knows nothing about the lost log
        }
        world.start(2);
        world.run(5_000);
        world.start(0);
        world.run(5_000);
        assert_eq!(world.role(2), Role::LogLost, "seed {seed}");
        assert!(
            world.events.contains(&(2, Event::LogLost)),
            "seed {seed}: {:?}",
            world.events
        );
        let leader = world.leader().unwrap();
        world.propose(leader);
        world.run(500);
        assert_eq!(world.nodes[leader].replica.values.len(), 2, "seed {seed}");
    }
}

/// The only member with a committed command is not connected. The empty member must not elect a
/// leader without the command.
#[test]
fn an_empty_member_does_not_vote() {
    for seed in 0..20 {
        let mut world = World::new(seed, 3);
        world.add_all();
        world.disconnect(2);
        world.propose(0);
        world.run(1_000);
        assert_eq!(
            world.nodes[0].replica.values.len(),
            1,
            "members 0 and 1 have the command"
        );
        world.delete_log(1);
        world.crash(0);
        world.reconnect_all();
        world.start(1);
        world.run(10_000);
        assert_eq!(world.leader(), None, "seed {seed}");
    }
}

#[test]
fn a_single_member_restarts_with_any_log() {
    for command_count in 0..60 {
        let mut world = World::new(1, 1);
        for _ in 0..command_count {
            world.propose(0);
            world.run(10);
        }
        for _ in 0..3 {
            world.crash(0);
            world.start(0);
            world.run(10);
            assert_eq!(world.leader(), Some(0));
            assert_eq!(world.nodes[0].replica.values.len(), command_count);
        }
    }
}
