//! Nodes join and rejoin, and partitions heal.

use std::time::Duration;

use overlay_gossip::*;

use crate::world::{World, joined, ms, name};

#[test(slow)]
fn nodes_that_join_at_the_same_time_soon_know_each_other() {
    for (count, seeds, limit) in [
        (3, 20, 1000),
        (10, 10, 2000),
        (50, 6, 2000),
        (100, 2, 2000),
        (300, 1, 3000),
    ] {
        let mut longest = Duration::ZERO;
        for seed in 0..seeds {
            let mut world = World::new(seed, count, Profile::Lan);
            world.join_all(0);
            longest = longest.max(world.run_until(ms(60_000), World::all_agree).unwrap());
        }
        println!("{count} nodes join: at most {longest:?}");
        assert!(longest < ms(limit), "{count} nodes took {longest:?}");
    }
}

#[test(slow)]
fn steady_joins_are_batched_but_a_failure_among_them_is_not_delayed() {
    let mut world = World::connected(1, 100, Profile::Fast);
    let join = |world: &mut World, count| {
        for _ in 0..count {
            let node = world.add_node();
            world.join(node, 0);
            world.run_for(ms(250));
        }
    };
    join(&mut world, 24);

    // Ten rounds per second would be 30 datagrams, without any probes.
    let before = world.membership(1).stats().datagrams_out;
    join(&mut world, 20);
    let per_second = (world.membership(1).stats().datagrams_out - before) / 5;
    assert!(per_second < 20, "{per_second} datagrams per second");

    world.kill(99);
    join(&mut world, 6);
    for node in 0..99 {
        assert_eq!(world.state(node, 99), Some(MemberState::Dead));
    }
    assert!(world.run_until(ms(5000), World::all_agree).is_some());
}

#[test]
fn a_partition_heals() {
    for seed in 0..4 {
        let mut world = joined(seed, 6, Profile::Fast);
        world.publish(0, "net", "a", Phase::Ready, "1");
        world.publish(5, "net", "b", Phase::Ready, "1");
        world.run_for(ms(1000));
        world.partition(3);
        world.run_for(ms(20_000));
        assert_eq!(world.state(0, 5), Some(MemberState::Dead), "seed {seed}");
        let rows = world.rows(0, "net");
        assert_eq!(rows.iter().filter(|row| row.stale).count(), 1, "{rows:?}");
        world.publish(5, "net", "b", Phase::Draining, "2");
        world.heal();
        let time = world
            .run_until(ms(30_000), World::all_agree)
            .unwrap_or_else(|| panic!("seed {seed}"));
        println!("agreed {time:?} after healing");
        let tables_agree = |w: &World| {
            let rows = w.rows(0, "net");
            rows == w.rows(5, "net") && rows.iter().all(|row| !row.stale)
        };
        assert!(
            world.run_until(ms(5000), tables_agree).is_some(),
            "seed {seed}: {:?}",
            world.rows(0, "net")
        );
        assert!(world.rows(0, "net").iter().any(|row| row.value == "2"));
    }
}

/// Node 0 is everybody's seed. Long after it has left, a node with another name starts at its address.
#[test]
fn a_seed_is_found_after_its_replacement_at_a_cost_that_does_not_grow_with_the_cluster() {
    for count in [3, 40] {
        let mut world = joined(1, count, Profile::Fast);
        let addr = world.membership(0).member(&name(0)).unwrap().addr;
        let failed_dials = |world: &World| -> u64 {
            (1..count)
                .map(|node| world.membership(node).stats().dials_failed)
                .sum()
        };

        world.with(0, |membership, now| membership.leave(now));
        world.run_for(ms(2000));
        world.kill(0);
        world.run_for(ms(30_000));

        // About four members try every 16 s.
        let before = failed_dials(&world);
        world.run_for(ms(160_000));
        let attempts = failed_dials(&world) - before;
        assert!((10..=70).contains(&attempts), "{count} nodes: {attempts}");

        let successor = world.add_node();
        world.move_to(successor, addr);
        let is_merged = |world: &World| {
            (1..count).all(|node| world.state(node, successor) == Some(MemberState::Alive))
        };
        assert!(
            world.run_until(ms(40_000), is_merged).is_some(),
            "{count} nodes"
        );
    }
}

#[test]
fn a_join_is_retried_without_extensions_and_however_many_seeds_are_dead() {
    let config = Config::new(name(0), Profile::Fast).without_extensions();
    let mut world = gossip_tools::sim::World::new(1, 2, &config);
    world.kill(1);
    for port in 1..100 {
        world.with(0, |membership, now| {
            membership.join(now, ([192, 0, 2, 1], port).into())
        });
    }
    world.join(0, 1);
    world.run_for(ms(1000));

    world.start_node(1);
    world.run_for(ms(300_000));
    assert_eq!(world.membership(0).unwrap().stats().members_up, 2);
}

#[test]
fn a_restarted_node_rejoins_under_its_name() {
    for seed in 0..5 {
        for pause in [100, 6000] {
            let mut world = joined(seed, 4, Profile::Fast);
            world.kill(3);
            world.run_for(ms(pause));
            world.start_node(3);
            world.join(3, 0);
            let time = world.run_until(ms(5000), World::all_agree);
            assert!(time.is_some(), "seed {seed}, pause {pause}");
            world.run_for(ms(5000));
            assert!(world.all_agree(), "seed {seed}, pause {pause}");
        }
    }
}

#[test]
fn a_node_can_leave_and_rejoin_repeatedly_without_a_restart() {
    let mut world = joined(2, 5, Profile::Fast);
    for round in 0..3 {
        world.with(2, |m, now| m.leave(now));
        assert!(
            world
                .run_until(ms(20_000), |w| w.membership(2).has_left())
                .is_some()
        );
        world.run_for(ms(5000));
        assert!(
            [0, 1, 3, 4]
                .into_iter()
                .all(|i| world.state(i, 2) == Some(MemberState::Left))
        );
        world.join(2, 0);
        let is_back = |w: &World| (0..5).all(|i| w.state(i, 2) == Some(MemberState::Alive));
        assert!(
            world.run_until(ms(5000), is_back).is_some(),
            "round {round}"
        );
    }
}

#[test]
fn a_node_that_has_left_can_rejoin_at_another_address() {
    let mut world = joined(1, 4, Profile::Fast);
    world.publish(3, "net", "old", Phase::Ready, "v");
    world.run_for(ms(500));
    world.with(3, |m, now| m.leave(now));
    world.run_for(ms(2000));
    let mut addr = world.addr(3);
    addr.set_port(7950);
    world.reset_clock(3);
    world.move_to(3, addr);
    world.publish(3, "net", "k", Phase::Ready, "v");
    world.join(3, 0);
    assert!(world.run_until(ms(5000), World::all_agree).is_some());
    assert_eq!(world.membership(1).member(&name(3)).unwrap().addr, addr);
    world.publish(1, "net", "k", Phase::Ready, "v");
    world.run_for(ms(1000));
    assert_eq!(world.rows(1, "net").len(), 2);
}

#[test]
fn a_late_message_from_an_earlier_address_does_not_revive_a_node_that_has_left() {
    let mut world = joined(1, 3, Profile::Fast);
    world.has_forged_messages = true;
    world.with(2, |m, now| m.leave(now));
    world.run_for(ms(2000));

    let alive = b"\x04\x85\xa4Addr\xa4\x0a\x09\x09\x09\xabIncarnation\x00\xa4Node\xa2n2\
        \xa4Port\xcd\x1f\x0a\xa3Vsn\xa6\x01\x05\x02\x00\x00\x00";
    let input = Input::Datagram {
        from: world.addr(1),
        payload: alive,
    };
    world.with(0, |m, now| m.handle_input(now, input)).unwrap();

    let member = world.membership(0).member(&name(2)).unwrap();
    assert_eq!(member.addr.to_string(), "10.9.9.9:7946");
    assert_eq!(member.state, MemberState::Left);
}

#[test]
fn a_node_refutes_a_suspicion_with_the_largest_incarnation() {
    let mut world = joined(1, 3, Profile::Fast);
    world.has_forged_messages = true;
    let suspect = b"\x03\x83\xa4From\xa2n0\xabIncarnation\xce\xff\xff\xff\xff\xa4Node\xa2n2";
    let from = world.addr(0);
    for i in 0..3 {
        let input = Input::Datagram {
            from,
            payload: suspect,
        };
        world.with(i, |m, now| m.handle_input(now, input)).unwrap();
    }
    world.run_for(ms(10_000));
    assert!(world.all_agree());
}

#[test]
fn the_seed_determines_a_simulation() {
    let run = |seed| {
        let mut world = World::new(seed, 8, Profile::Fast);
        world.network.link.loss = 0.2;
        world.join_all(0);
        world.run_for(ms(10_000));
        world.power_off(3);
        world.run_for(ms(10_000));
        let events: Vec<_> = (0..world.len())
            .flat_map(|i| world.events(i).to_vec())
            .collect();
        (world.traffic, format!("{events:?}"))
    };
    assert!(run(9) == run(9));
    assert!(run(9) != run(10));
}
