//! Bugs of other projects, each as a scenario that works here.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use gossip_tools::sim::scenario::{Outcome, Plan, Scenario};
use gossip_tools::sim::{Link, Stall};
use overlay_gossip::*;

use crate::world::{World, joined, ms, name, network_id};

/// moby#47728, PR 50342: messages about leaving, rejoining and a new record arrive in another
/// order; a tombstone has the same time as a live record.
#[test]
fn the_last_state_of_a_node_counts_in_any_order_of_arrival() {
    for seed in 0..6 {
        let mut world = joined(seed, 5, Profile::Lan);
        world.join_network_all("net");
        world.run_for(ms(1000));
        world.network.link = Link {
            loss: 0.2,
            duplication: 0.4,
            reordering: 0.5,
            ..Link::calm()
        };
        for round in 0..10 {
            world.leave_network(1, "net");
            world.join_network(1, "net");
            world.publish(1, "net", "k", Phase::Ready, &round.to_string());
            world.run_for(ms(37));
        }
        world.network.link = Link::calm();
        assert!(
            world
                .run_until(ms(15_000), |w| w.tables_agree("net"))
                .is_some(),
            "seed {seed}"
        );
        assert_eq!(world.published_rows("net").len(), 1);
    }
}

/// moby#53437: messages that a node has joined a network are lost, and its records are rejected for
/// ever.
#[test]
fn a_lost_message_about_a_network_is_repaired_by_the_next_sync() {
    let mut world = joined(3, 15, Profile::Lan);
    (1..15).for_each(|i| world.join_network(i, "net"));
    world.run_for(ms(1000));
    world.network.link.loss = 1.0;
    world.join_network(0, "net");
    world.publish(0, "net", "k", Phase::Ready, "v");
    world.run_for(ms(1200));
    world.network.link.loss = 0.0;
    let all_know = |w: &World| {
        (0..15).all(|i| w.membership(i).peers(&network_id("net")).len() == 15)
            && w.tables_agree("net")
    };
    assert!(world.run_until(ms(30_000), all_know).is_some());
}

/// moby#53141: a node is unreachable for a while; the others delete its records and never receive
/// them again.
#[test]
fn records_of_an_isolated_node_are_restored_without_a_restart() {
    for (seed, time) in [(1, 10_000), (2, 20_000), (3, 30_000)] {
        let mut world = joined(seed, 6, Profile::Lan);
        (0..6).for_each(|i| world.publish(i, "net", "k", Phase::Ready, &i.to_string()));
        world.run_for(ms(1000));
        (1..6).for_each(|i| world.cut(0, i));
        world.run_for(ms(time));
        assert_eq!(world.rows(1, "net").len(), 6);
        world.heal();
        assert!(
            world.run_until(ms(20_000), World::all_agree).is_some(),
            "seed {seed}"
        );
        assert!(
            world
                .run_until(ms(5000), |w| w.tables_agree("net"))
                .is_some(),
            "seed {seed}"
        );
        assert!(world.rows(1, "net").iter().all(|row| !row.stale));
    }
}

/// moby#49939: two queues fill one datagram; its end is truncated, but counts as sent. The
/// simulator checks the length of all datagrams.
#[test]
fn large_records_and_member_messages_fit_into_datagrams() {
    let mut world = World::new(5, 12, Profile::Lan);
    world.join_network_all("net");
    for i in 0..12 {
        (0..20).for_each(|k| {
            world.publish(
                i,
                "net",
                &format!("k{k}"),
                Phase::Ready,
                &"v".repeat(50 * k),
            )
        });
    }
    world.join_all(0);
    let agree = |w: &World| w.all_agree() && w.rows(3, "net").len() == 240 && w.tables_agree("net");
    assert!(world.run_until(ms(10_000), agree).is_some());
}

/// moby#50230: the driver receives an update as a deletion.
#[test]
fn the_changes_of_a_table_lead_to_its_content() {
    let mut world = joined(8, 4, Profile::Fast);
    world.join_network_all("net");
    let mut diff = TableDiff::new(&network_id("net"), "t");
    let mut replayed: BTreeMap<(NodeName, String), Arc<Record>> = BTreeMap::new();
    let id = |record: &Record| (record.owner.clone(), record.key.clone());
    let (mut added, mut changed, mut removed) = (0, 0, 0);
    world.network.link.loss = 0.2;
    let phases = [Phase::Starting, Phase::Ready, Phase::Draining, Phase::Gone];
    for round in 0..120 {
        let i = round % 4;
        if world.is_running(i) {
            let (key, phase) = (format!("k{}", round / 16 % 3), phases[round / 4 % 4]);
            world.publish(i, "net", &key, phase, &round.to_string());
        }
        match round {
            60 => world.power_off(3),
            90 => {
                world.start_node(3);
                world.join(3, 0);
                world.join_network(3, "net");
            }
            _ => {}
        }
        world.run_for(ms(97));
        for change in diff.update(world.records(0, "net")) {
            match change {
                RecordChange::Added(record) => {
                    added += 1;
                    assert!(replayed.insert(id(&record), record).is_none());
                }
                RecordChange::Changed { old, new } => {
                    changed += 1;
                    assert_eq!(replayed.insert(id(&new), new), Some(old));
                }
                RecordChange::Removed(record) => {
                    removed += 1;
                    assert_eq!(replayed.remove(&id(&record)), Some(record));
                }
            }
        }
        assert!(
            replayed
                .values()
                .map(Arc::as_ref)
                .eq(world.records(0, "net").iter())
        );
    }
    assert!(
        added > 0 && changed > 0 && removed > 0,
        "{added} {changed} {removed}"
    );
}

/// moby#41896: a draining endpoint becomes ready again by a sync.
#[test]
fn a_draining_record_does_not_become_ready_again() {
    for seed in 0..4 {
        let mut world = joined(seed, 6, Profile::Fast);
        world.join_network_all("net");
        world.publish(0, "net", "k", Phase::Ready, "v");
        world.run_for(ms(500));
        world.partition(3);
        world.publish(0, "net", "k", Phase::Draining, "v");
        world.run_for(ms(15_000));
        world.heal();
        let is_draining = |w: &World| {
            (0..6).all(|i| {
                let records = w.records(i, "net");
                records.len() == 1 && records[0].phase == Phase::Draining
            })
        };
        assert!(
            world.run_until(ms(30_000), is_draining).is_some(),
            "seed {seed}"
        );
        for _ in 0..200 {
            world.run_for(ms(50));
            assert!(is_draining(&world), "seed {seed}");
        }
    }
}

/// libnetwork#1836: a node that quickly leaves and joins a network is listed twice.
#[test]
fn a_node_that_quickly_leaves_and_joins_a_network_is_listed_once() {
    let mut world = joined(4, 4, Profile::Lan);
    world.join_network_all("net");
    for _ in 0..20 {
        world.leave_network(2, "net");
        world.run_for(ms(3));
        world.join_network(2, "net");
        world.run_for(ms(3));
    }
    world.run_for(ms(5000));
    for i in 0..4 {
        assert_eq!(
            world.membership(i).peers(&network_id("net")),
            (0..4).map(name).collect::<Vec<_>>()
        );
    }
}

/// memberlist#242: a node whose interface is down considers all others alive for ever.
#[test]
fn a_node_without_a_network_declares_others_dead_and_rejoins_later() {
    let mut world = joined(2, 8, Profile::Lan);
    (1..8).for_each(|i| world.cut(0, i));
    let is_alone = |w: &World| (1..8).all(|i| w.state(0, i) == Some(MemberState::Dead));
    assert!(world.run_until(ms(180_000), is_alone).is_some());
    assert!((1..8).all(|i| world.state(i, 0) == Some(MemberState::Dead)));
    world.heal();
    assert!(world.run_until(ms(30_000), World::all_agree).is_some());
}

/// consul#5567: slow nodes declare healthy ones dead.
#[test(slow)]
fn slow_nodes_do_not_declare_healthy_ones_dead() {
    for stall in [Stall::Process, Stall::Traffic] {
        let plan = Plan {
            slow: 12,
            stall,
            ..Plan::new(Scenario::SlowNodes, 48, Profile::Lan)
        };
        for seed in 0..2 {
            let outcome = plan.run(seed, &mut |_| {});
            assert_eq!(outcome.violations, &[]);
            let false_deaths = metric(&outcome, "false_deaths");
            assert!(
                false_deaths <= 2.0,
                "{stall:?}, seed {seed}: {:?}",
                outcome.metrics
            );
        }
    }
}

/// swarmkit#2198, #2199, consul#457: all nodes have other addresses after a restart.
#[test]
fn nodes_rejoin_one_after_the_other_with_new_addresses() {
    let mut world = joined(7, 5, Profile::Lan);
    for i in 0..5 {
        let mut addr = world.addr(i);
        addr.set_port(9000);
        world.move_to(i, addr);
        world.join(i, (i + 1) % 5);
        let all_know = |w: &World| {
            (0..5).all(|j| {
                w.membership(j)
                    .member(&name(i))
                    .is_some_and(|m| m.addr == addr)
            })
        };
        let time = world.run_until(ms(60_000), |w| w.all_agree() && all_know(w));
        assert!(time.is_some(), "n{i}: {:?}", world.events(0).last());
    }
    let changed =
        |event: &Event| matches!(event, Event::AddrChanged { name, .. } if *name == self::name(3));
    assert!(world.events(0).iter().any(|(_, event)| changed(event)));
}

/// Two nodes have the same name.
#[test]
fn a_second_node_with_the_same_name_is_reported_and_ignored() {
    let mut world = joined(9, 4, Profile::Lan);
    let now = Instant::now();
    let mut second = Membership::new(Config::new(name(2), Profile::Lan), now, 1);
    second.join(now, "10.9.9.9:1".parse().unwrap());
    let Some(Output::Action(Action::Dial { payload, .. })) = second.poll_output() else {
        panic!("no dial")
    };
    let from = world.addr(3);
    world.with(0, |membership, now| {
        let input = Input::Request {
            id: StreamId(1 << 40),
            from,
            payload: &payload,
        };
        membership.handle_input(now, input).unwrap();
    });
    world.run_for(ms(10_000));
    assert!(world.all_agree());
    assert!(
        world
            .events(0)
            .iter()
            .any(|(_, event)| matches!(event, Event::NameConflict { .. }))
    );
}

/// serf#216: UDP is blocked, TCP is not: members are declared dead and alive again and again.
#[test]
fn blocked_udp_is_reported_once_and_causes_no_suspicions() {
    let mut world = joined(6, 6, Profile::Lan);
    world.block_udp(0, 1);
    let reports = |w: &World| {
        let is_report =
            |event: &Event| matches!(event, Event::UdpBlocked { name } if *name == self::name(1));
        w.events(0)
            .iter()
            .filter(|(_, event)| is_report(event))
            .count()
    };
    // A probe reports it only if the ack over TCP overtakes the indirect ones, so it may take several.
    assert!(world.run_until(ms(60_000), |w| reports(w) > 0).is_some());
    world.run_for(ms(120_000));
    let is_failure = |event: &Event| {
        matches!(
            event,
            Event::MemberDead { .. } | Event::MemberSuspect { .. }
        )
    };
    assert!((0..6).all(|i| !world.events(i).iter().any(|(_, event)| is_failure(event))));
    assert_eq!(reports(&world), 1);
}

/// foca#15: a node that all others have declared dead does not rejoin by itself.
#[test]
fn a_node_that_was_declared_dead_rejoins_by_itself() {
    let mut world = joined(1, 5, Profile::Lan);
    (0..4).for_each(|i| world.cut(i, 4));
    world.run_for(ms(240_000));
    assert!((0..4).all(|i| world.state(i, 4) == Some(MemberState::Dead)));
    world.heal();
    assert!(world.run_until(ms(30_000), World::all_agree).is_some());
}

/// memberlist: 7 % of clusters of 100 nodes need more than a minute until all nodes know each
/// other.
#[test(slow)]
fn a_hundred_joining_nodes_know_each_other_within_3_s() {
    let plan = Plan::new(Scenario::JoinStorm, 100, Profile::Lan);
    for seed in 0..4 {
        let outcome = plan.run(seed, &mut |_| {});
        let time = metric(&outcome, "last_pair");
        assert!(time < 3.0, "seed {seed}: {time} s");
        assert_eq!(outcome.violations, &[]);
    }
}

/// chitchat#161, foca#31: members that have left are never removed.
#[test]
fn members_that_have_left_are_removed() {
    let mut world = joined(1, 4, Profile::Fast);
    world.with(3, |m, now| m.leave(now));
    world.run_for(ms(2000));
    world.kill(3);
    world.run_for(Duration::from_secs(660));
    assert!((0..3).all(|i| world.state(i, 3).is_none()));
}

/// memberlist#191: metadata above the limit is truncated, and nobody can parse it.
#[test]
fn metadata_is_announced_completely_or_refused() {
    let mut world = joined(1, 3, Profile::Lan);
    let longest = Metadata::new(vec![b'x'; Metadata::MAX_LEN]).unwrap();
    world.with(1, |m, now| m.set_metadata(now, longest.clone()));
    world.run_for(ms(5000));
    assert!((0..3).all(|i| world.membership(i).member(&name(1)).unwrap().metadata == longest));
    assert_eq!(
        Metadata::new(vec![b'x'; 513]),
        Err(MetadataError::TooLong { len: 513, max: 512 })
    );
}

/// A path works in one direction only.
#[test]
fn a_one_way_failure_causes_no_deaths() {
    let mut world = joined(1, 8, Profile::Lan);
    world.cut_one_way(0, 1);
    world.run_for(ms(120_000));
    assert_eq!(world.deaths(), []);
    assert!(world.all_agree());
}

fn metric(outcome: &Outcome, name: &str) -> f64 {
    outcome
        .metrics
        .iter()
        .find(|metric| metric.name == name)
        .unwrap()
        .value
}
