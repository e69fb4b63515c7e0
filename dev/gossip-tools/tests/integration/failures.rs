//! Failed members are declared dead in time, and healthy ones are not.

use std::time::Duration;

use overlay_gossip::*;

use crate::world::{World, joined, ms, name};

#[test(slow)]
fn a_silent_node_is_declared_dead_in_time() {
    let three = detection_times(20, 3, Profile::Fast, MemberState::Dead, |w, i| {
        w.power_off(i)
    });
    assert!(three[10] <= ms(2500) && three[19] <= ms(3500), "{three:?}");
    let ten = detection_times(10, 10, Profile::Fast, MemberState::Dead, |w, i| {
        w.power_off(i)
    });
    assert!(ten[9] < ms(4000), "{ten:?}");
    let lan = detection_times(4, 10, Profile::Lan, MemberState::Dead, |w, i| {
        w.power_off(i)
    });
    assert!(lan[3] < ms(12_000), "{lan:?}");
}

#[test]
fn a_killed_process_is_detected_faster_because_its_host_refuses_connections() {
    let three = detection_times(20, 3, Profile::Fast, MemberState::Dead, |w, i| w.kill(i));
    assert!(three[10] <= ms(1300) && three[19] <= ms(2000), "{three:?}");
    let lan = detection_times(8, 20, Profile::Lan, MemberState::Dead, |w, i| w.kill(i));
    assert!(lan[7] < ms(4000), "{lan:?}");
}

#[test]
fn reports_of_refused_connections_are_evidence_that_a_running_node_refutes() {
    let mut world = joined(3, 3, Profile::Fast);
    for i in 0..2 {
        world.with(i, |m, now| m.report_lost_connection(now, &name(2)));
    }
    world.run_for(ms(3000));
    assert!(world.all_agree());
    assert!(world.membership(2).stats().refutations > 0);
    world.power_off(2);
    for i in 0..2 {
        world.with(i, |m, now| m.report_lost_connection(now, &name(2)));
    }
    let is_dead = |w: &World| (0..2).all(|i| w.state(i, 2) == Some(MemberState::Dead));
    assert!(world.run_until(ms(1000), is_dead).is_some());
    assert!(
        world
            .events(0)
            .iter()
            .chain(world.events(1))
            .any(|(_, event)| {
                matches!(
                    event,
                    Event::MemberDead {
                        evidence: Evidence::ConnectionRefused { reports: 2 },
                        ..
                    }
                )
            })
    );
}

#[test]
fn a_leaving_node_is_not_declared_dead() {
    let times = detection_times(10, 5, Profile::Fast, MemberState::Left, |w, i| {
        w.with(i, |m, now| m.leave(now))
    });
    assert!(times[9] < ms(1500), "{times:?}");
}

/// consul#3706: some of the nodes that left were shown as failed.
#[test]
fn nodes_that_leave_together_are_not_declared_dead_when_datagrams_are_lost() {
    for seed in 0..10 {
        let mut world = joined(seed, 20, Profile::Fast);
        world.network.link.loss = 0.05;
        (0..4).for_each(|i| world.with(i, |m, now| m.leave(now)));
        assert!(
            world
                .run_until(ms(20_000), |w| (0..4).all(|i| w.membership(i).has_left()))
                .is_some()
        );
        (0..4).for_each(|i| world.power_off(i));
        world.run_for(ms(30_000));
        let have_left =
            (4..20).all(|i| (0..4).all(|j| world.state(i, j) == Some(MemberState::Left)));
        assert!(have_left, "seed {seed}");
    }
}

#[test(slow)]
fn lost_datagrams_do_not_cause_false_deaths() {
    for seed in 0..3 {
        let mut world = joined(seed, 10, Profile::Lan);
        world.network.link.loss = 0.25;
        world.run_for(ms(120_000));
        assert_eq!(world.deaths(), [], "seed {seed}");
    }
}

#[test(slow)]
fn false_deaths_are_rare_if_half_of_all_datagrams_are_lost() {
    for seed in 1..4 {
        let mut world = World::connected(seed, 60, Profile::Lan);
        world.network.link.loss = 0.5;
        world.run_for(ms(40_000));
        let deaths = world.deaths();
        assert!(deaths.len() < 10, "{deaths:?}, seed {seed}");
    }
}

#[test]
fn a_paused_process_does_not_declare_others_dead_when_it_continues() {
    for seed in 0..5 {
        let mut world = joined(seed, 10, Profile::Lan);
        for round in 0..4 {
            for i in 0..2 {
                world.pause(i, ms(2000 + 3000 * round));
            }
            world.run_for(ms(15_000));
        }
        for (i, dead) in world.deaths() {
            assert!(
                [name(0), name(1)].contains(&dead),
                "n{i} declares {dead} dead, seed {seed}"
            );
        }
        assert!(
            world.run_until(ms(30_000), World::all_agree).is_some(),
            "seed {seed}"
        );
    }
}

/// The times until all other nodes have a node in this state after `end` was called for it, for
/// several seeds, sorted.
fn detection_times(
    seeds: u64,
    count: usize,
    profile: Profile,
    state: MemberState,
    end: impl Fn(&mut World, usize),
) -> Vec<Duration> {
    let mut times = Vec::new();
    for seed in 0..seeds {
        let mut world = joined(seed, count, profile);
        // All nodes have probed each other. The phase of the probes differs.
        world.run_for(ms(1000) * u32::try_from(count).unwrap() + ms(seed * 137 % 1000));
        let victim = count - 1;
        end(&mut world, victim);
        let all_know = |w: &World| (0..victim).all(|i| w.state(i, victim) == Some(state));
        let time = world.run_until(ms(60_000), all_know);
        times.push(time.unwrap_or_else(|| panic!("not detected, seed {seed}")));
        for i in 0..victim {
            for j in 0..victim {
                assert_ne!(
                    world.state(i, j),
                    Some(MemberState::Dead),
                    "false death, seed {seed}"
                );
            }
        }
    }
    times.sort();
    let (median, max) = (times[times.len() / 2], times[times.len() - 1]);
    println!("{count} nodes, {profile:?}, {state}: median {median:?}, max {max:?}");
    times
}

#[test]
fn only_a_member_of_a_large_cluster_slows_down_when_its_timers_are_late() {
    for (count, slows_down) in [(4, false), (20, true)] {
        let mut world = joined(1, count, Profile::Fast);
        world.run_for(ms(3000));

        world.with(0, |node, now| {
            assert_eq!(node.stats().slowdown, 1);
            node.handle_timeout(now + ms(1000));
            assert_eq!(node.stats().slowdown > 1, slows_down, "{count} members");
        });
    }
}
