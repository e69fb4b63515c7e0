//! Replicated tables.

use gossip_tools::sim::Traffic;
use gossip_tools::sim::scenario::{Plan, Scenario};
use overlay_gossip::*;

use crate::world::{Row, World, joined, ms, name, network_id};

#[test]
fn members_notice_that_a_node_left_a_network_even_if_its_messages_are_lost() {
    let mut world = joined(6, 2, Profile::Fast);
    for i in 0..2 {
        world.publish(i, "net", "k", Phase::Ready, "v");
    }
    world.run_for(ms(500));
    assert_eq!(world.rows(0, "net").len(), 2);
    world.network.link.loss = 1.0;
    world.leave_network(1, "net");
    world.run_for(ms(700));
    world.network.link.loss = 0.0;
    world.run_for(ms(4000));
    assert_eq!(world.rows(0, "net").len(), 1);
}

#[test]
fn idle_tables_are_rarely_compared_but_a_lost_change_is_repaired_quickly() {
    let mut world = joined(1, 2, Profile::Fast);
    world.join_network_all("net");
    world.run_for(ms(20_000));

    let before = world.membership(0).stats().table_messages_out;
    world.run_for(ms(60_000));
    let sent = world.membership(0).stats().table_messages_out - before;
    assert!((1..=4).contains(&sent), "{sent} messages");

    for key in 0..3 {
        world.network.link.loss = 1.0;
        world.publish(0, "net", &key.to_string(), Phase::Ready, "v");
        world.run_for(ms(400));
        world.network.link.loss = 0.0;
        assert_eq!(world.rows(1, "net").len(), key);

        world.run_for(ms(2000));
        assert_eq!(world.rows(1, "net").len(), key + 1);
        world.run_for(ms(20_000));
    }
}

#[test(variant)]
fn an_idle_member_sends_as_much_among_200_members_as_among_20() {
    let [small, large] = [20, 200].map(idle_bytes_per_member);

    // Names are one digit longer in the large cluster.
    assert!(small > 0);
    assert!(large <= small + small / 10, "{small} and {large} bytes");
}

/// The bytes that a member sends in a quiet minute, in a cluster where everyone has a record.
fn idle_bytes_per_member(count: usize) -> u64 {
    let mut world = World::connected(1, count, Profile::Fast);
    for node in 0..count {
        world.publish(node, "net", "k", Phase::Ready, "v");
    }
    world.run_for(ms(15_000));
    assert_eq!(world.rows(0, "net").len(), count);

    world.traffic = Traffic::default();
    world.run_for(ms(60_000));
    let bytes = world.traffic.datagram_bytes + world.traffic.stream_bytes;
    bytes / u64::try_from(count).unwrap()
}

#[test]
fn busy_records_do_not_resend_the_idle_ones() {
    let mut plan = Plan::new(Scenario::BusyRecords, 4, Profile::Fast);
    plan.loss = 0.1;
    let outcome = plan.run(1, &mut |_| {});

    assert!(outcome.violations.is_empty(), "{outcome:?}");
    assert_eq!(outcome.metrics.len(), 3);
    assert!(
        outcome.metrics.iter().all(|ratio| ratio.value <= 2.0),
        "{outcome:?}"
    );
}

#[test]
fn lost_changes_are_repaired_cheaply_while_their_owner_stays_busy() {
    for (records, value_len) in [(300, 500), (8, 60_000)] {
        let mut world = joined(1, 2, Profile::Fast);
        world.join_network_all("net");
        world.publish(0, "net", "changed", Phase::Ready, "old");
        for key in 0..records {
            world.publish(
                0,
                "net",
                &key.to_string(),
                Phase::Ready,
                &"x".repeat(value_len),
            );
        }
        world.publish(0, "net", "deleted", Phase::Ready, "old");
        world.run_for(ms(3000));

        world.network.link.loss = 1.0;
        world.publish(0, "net", "changed", Phase::Ready, "new");
        world.publish(0, "net", "added", Phase::Ready, "new");
        world.publish(0, "net", "deleted", Phase::Gone, "");
        world.run_for(ms(400));
        world.network.link.loss = 0.0;
        assert!(world.rows(0, "net") != world.rows(1, "net"));

        world.traffic = Traffic::default();
        for write in 0..50 {
            world.publish(0, "net", "busy", Phase::Ready, &write.to_string());
            world.run_for(ms(37));
        }
        assert!(world.rows(0, "net") == world.rows(1, "net"));
        let bytes = world.traffic.datagram_bytes + world.traffic.stream_bytes;
        assert!(bytes < 30_000, "{bytes} bytes beside {records} records");
    }
}

#[test]
fn a_restarted_node_can_withdraw_a_record_of_its_previous_run() {
    let mut world = joined(1, 2, Profile::Fast);
    world.join_network_all("net");
    for key in ["kept", "lost"] {
        world.publish(0, "net", key, Phase::Ready, "v");
    }
    world.run_for(ms(2000));

    world.start_node(0);
    world.publish(0, "net", "lost", Phase::Gone, "");
    world.join_network_all("net");
    world.run_for(ms(400));
    world.join(0, 1);
    world.run_for(ms(3000));

    let keys: Vec<String> = world
        .rows(1, "net")
        .into_iter()
        .map(|row| row.key)
        .collect();
    assert_eq!(keys, ["kept"]);
}

#[test]
fn a_record_is_distributed_within_50_ms() {
    for seed in 0..10 {
        let mut world = joined(seed, 3, Profile::Lan);
        world.join_network_all("net");
        world.run_for(ms(1000));
        assert_eq!(
            world.membership(1).peers(&network_id("net")).len(),
            3,
            "seed {seed}"
        );
        world.publish(0, "net", "k", Phase::Ready, "v");
        let time = world.run_until(ms(250), |w| (0..3).all(|i| w.rows(i, "net").len() == 1));
        assert!(
            time.is_some_and(|time| time < ms(50)),
            "{time:?}, seed {seed}"
        );
    }
}

#[test]
fn tables_agree_although_datagrams_are_lost() {
    for seed in 0..4 {
        let mut world = joined(seed, 5, Profile::Lan);
        world.network.link.loss = 0.3;
        world.join_network_all("net");
        for round in 0..20 {
            for i in 0..5 {
                let phase = if round % 7 == 6 {
                    Phase::Gone
                } else {
                    Phase::Ready
                };
                world.publish(
                    i,
                    "net",
                    &format!("k{}", round % 3),
                    phase,
                    &round.to_string(),
                );
            }
            world.run_for(ms(100));
        }
        assert!(
            world
                .run_until(ms(20_000), |w| w.tables_agree("net"))
                .is_some(),
            "seed {seed}"
        );
    }
}

#[test(slow)]
fn a_thousand_records_reach_ten_nodes_within_a_second() {
    let mut world = joined(5, 10, Profile::Lan);
    world.join_network_all("net");
    world.run_for(ms(1000));
    for k in 0..1000 {
        world.publish(
            0,
            "net",
            &format!("endpoint-{k}"),
            Phase::Ready,
            &"x".repeat(60),
        );
    }
    let time = world
        .run_until(ms(5000), |w| {
            (0..10).all(|i| w.rows(i, "net").len() == 1000)
        })
        .unwrap();
    println!("1000 records at 10 nodes after {time:?}");
    assert!(time < ms(1000));
}

#[test]
fn records_become_stale_or_are_removed_with_their_owner() {
    let mut world = joined(2, 4, Profile::Fast);
    for i in 0..4 {
        world.publish(i, "net", "k", Phase::Ready, &i.to_string());
        world.publish(i, "net", "old", Phase::Ready, &i.to_string());
    }
    world.run_for(ms(1000));
    assert_eq!(world.rows(0, "net").len(), 8);

    // The owner fails: its records are stale.
    world.power_off(3);
    world.run_for(ms(5000));
    assert_eq!(
        world.rows(0, "net").iter().filter(|row| row.stale).count(),
        2
    );
    assert_eq!(world.membership(0).peers(&network_id("net")).len(), 3);

    // The owner restarts: records that it does not publish again are removed after a while.
    world.start_node(3);
    world.join(3, 1);
    world.publish(3, "net", "k", Phase::Starting, "new");
    world.run_for(ms(1000));
    let rows = world.rows(0, "net");
    let row = |key: &str, value: &str, stale| Row {
        owner: "n3".into(),
        key: key.into(),
        value: value.into(),
        stale,
    };
    assert!(rows.contains(&row("k", "new", false)), "{rows:?}");
    assert!(rows.contains(&row("old", "3", true)), "{rows:?}");
    world.run_for(ms(30_000));
    assert_eq!(
        world
            .rows(0, "net")
            .iter()
            .filter(|row| row.owner == "n3")
            .count(),
        1
    );

    // The owner leaves the cluster: its records are removed.
    world.with(3, |m, now| m.leave(now));
    world.run_for(ms(2000));
    assert_eq!(
        world
            .rows(0, "net")
            .iter()
            .filter(|row| row.owner == "n3")
            .count(),
        0
    );

    // The owner leaves the network: its records are removed there.
    world.leave_network(2, "net");
    world.run_for(ms(1000));
    assert_eq!(world.rows(0, "net").len(), 4);
    assert_eq!(world.rows(2, "net").len(), 0);
    assert_eq!(
        world.membership(0).peers(&network_id("net")),
        vec![name(0), name(1)]
    );
}

#[test]
fn records_of_a_restarted_node_are_accepted_although_its_clock_was_set_back() {
    let mut world = joined(4, 3, Profile::Fast);
    world.publish(2, "net", "k", Phase::Draining, "old");
    world.publish(0, "net", "k", Phase::Ready, "0");
    world.run_for(ms(1000));
    world.kill(2);
    world.reset_clock(2);
    world.start_node(2);
    world.join(2, 0);
    world.publish(2, "net", "k2", Phase::Ready, "new");
    world.run_for(ms(20_000));
    let rows: Vec<Row> = world
        .rows(0, "net")
        .into_iter()
        .filter(|row| row.owner == "n2")
        .collect();
    assert_eq!(rows.len(), 1, "{rows:?}");
    assert_eq!(
        (&*rows[0].key, &*rows[0].value, rows[0].stale),
        ("k2", "new", false)
    );
}

#[test]
fn a_record_can_become_ready_again_but_cannot_start_again() {
    let mut world = joined(1, 2, Profile::Fast);
    let network = network_id("net");
    world.publish(0, "net", "k", Phase::Draining, "v");
    let key = RecordKey {
        network: &network,
        table: "t",
        key: "k",
    };
    let result = world.with(0, |m, now| m.publish(now, key, Phase::Starting, "v".into()));
    assert_eq!(
        result,
        Err(PublishError::PhaseBackwards {
            from: Phase::Draining,
            to: Phase::Starting
        })
    );
    let result = world.with(0, |m, now| m.publish(now, key, Phase::Ready, "v".into()));
    assert_eq!(result, Ok(()));

    // A record that is gone can be created again.
    world.publish(0, "net", "k", Phase::Gone, "");
    world.publish(0, "net", "k", Phase::Starting, "again");
    world.run_for(ms(500));
    assert_eq!(
        world.rows(1, "net"),
        [],
        "nodes outside the network store no records"
    );
    world.join_network(1, "net");
    world.run_for(ms(200));
    assert_eq!(world.rows(1, "net").len(), 1);
}
