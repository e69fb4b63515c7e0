//! Proposals at members that do not lead. The replicas check that no command is applied twice.

use overlay_raft::{Event, Input, MemberChange, ProposalId, ProposeError, Role};

use super::world::{World, id};

#[test]
fn proposals_are_applied_once_whenever_the_leader_crashes() {
    for millis in 0..30 {
        let mut world = World::new(millis, 3);
        world.add_all();

        let values = [world.forward(1), world.forward(2), world.forward(1)];
        world.run(millis);
        world.crash(0);
        world.run(2_000);

        for value in values {
            assert!(world.confirmed.contains_key(&value), "after {millis} ms");
        }
    }
}

#[test]
fn proposals_wait_for_a_transfer_of_the_leadership() {
    let mut world = World::new(1, 3);
    world.add_all();

    world.input(0, Input::TransferLeadership { to: id(1) });
    let values = [0, 1, 2].map(|member| world.forward(member));
    world.run(500);

    assert_eq!(world.leader(), Some(1));
    assert!(
        values
            .iter()
            .all(|value| world.confirmed.contains_key(value))
    );
}

#[test]
fn a_proposal_that_has_found_no_leader_is_never_applied() {
    let mut world = World::new(1, 3);
    world.add_all();
    world.disconnect(1);
    world.run(1_000);

    let value = world.forward(1);
    world.run(26_000);
    world.reconnect_all();
    world.write_within(1, 1_000);

    assert_eq!(failures(&world), [ProposeError::NotLeader { leader: None }]);
    assert!(!world.nodes[1].replica.values.contains(&value));
}

#[test]
fn a_follower_removes_itself_or_learns_why_it_cannot() {
    let mut world = World::new(1, 3);
    world.add_all();
    let removal = |number| Input::ForwardChange {
        id: ProposalId(number),
        change: MemberChange::Remove { id: id(1) },
    };

    world.crash(2);
    world.run(1_000);
    world.input(1, removal(100));
    world.run(500);

    world.start(2);
    world.run(500);
    world.input(1, removal(101));
    world.run(1_000);

    let quorum_loss = ProposeError::QuorumLoss {
        id: id(1),
        reachable: 1,
        remaining: 2,
    };
    assert_eq!(failures(&world), [quorum_loss]);
    assert_eq!(world.role(1), Role::Removed);
}

fn failures(world: &World) -> Vec<ProposeError> {
    let mut errors = Vec::new();
    for (_, event) in &world.events {
        if let Event::ProposalFailed { error, .. } = event {
            errors.push(*error);
        }
    }
    errors
}
