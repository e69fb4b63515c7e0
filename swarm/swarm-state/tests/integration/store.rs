//! The embedding program's store: atomic writes, limits, permissions, and the copies that follow it.

use std::collections::BTreeMap;

use proptest::prelude::*;
use swarm_state::object::Epoch;
use swarm_state::store::{
    Area, Batch, Condition, KEY_OVERHEAD, MANAGERS_PREFIX, MAX_KEY_LEN, MAX_VALUE_LEN, Sequence,
    Store,
};
use swarm_state::{Operation, ReplyValue, RequestErrorKind as Kind, State};

use crate::support::World;

proptest! {
    #[test(slow)]
    fn the_store_and_a_workers_copy_match_a_model(
        steps in prop::collection::vec((0..6_usize, any::<Option<u8>>(), 0..8_u8), 1..60),
    ) {
        let mut world = World::new(2);
        let worker = world.nodes[1];
        let prefixes = [String::new(), Area::Outbox(worker).prefix(), Area::Outbox(world.nodes[0]).prefix()];
        let mut visible = BTreeMap::new();
        let mut copy = Store::default();

        for (number, value, action) in steps {
            let key = format!("{}{number}", prefixes[number % 3]);
            let mut batch = Batch::default();
            batch.writes.insert(key.as_str().into(), value.map(|byte| [byte][..].into()));
            write(&mut world, batch).unwrap();
            match value {
                Some(byte) if number % 3 != 2 => visible.insert(key, byte),
                _ => visible.remove(&key),
            };

            // A manager that starts from a snapshot has no history.
            if action == 0 {
                let restored = State::from_json(&world.state.to_json()).unwrap();
                prop_assert_eq!(&restored, &world.state);
                world.state = restored;
            }
            if action > 4 {
                let known = Some(copy.revision());
                copy.update(world.state.store().changes_since(known, |key| Area::is_visible(key, worker)));
                let copied = copy.list("").map(|(key, entry)| (key.to_string(), entry.value.0[0]));
                prop_assert_eq!(&BTreeMap::from_iter(copied), &visible);
            }
        }
    }
}

#[test]
fn a_batch_applies_completely_or_not_at_all() {
    let mut world = World::new(1);
    let first = write(&mut world, put(["a"], 1)).unwrap();

    for stale in [None, Some(first + 1)] {
        let batch = guarded(put(["a", "b"], 2), "a", stale);
        assert_eq!(write(&mut world, batch), Err(Kind::OutOfSequence));
    }
    let batch = guarded(put(["a", "b"], 2), "a", Some(first));
    assert_eq!(write(&mut world, batch), Ok(first + 1));
    assert_eq!(world.state.store().get("b").unwrap().revision, first + 1);
}

#[test]
fn a_deleted_prefix_spares_other_areas_and_the_writes_of_its_batch() {
    let mut world = World::new(1);
    write(&mut world, put(["p1", "p2", MANAGERS_PREFIX, "q"], 1)).unwrap();
    write(&mut world, clearing(put(["p2"], 1), "p")).unwrap();

    let keys = world.state.store().list("").map(|(key, _)| &**key);
    assert!(keys.eq(["p2", MANAGERS_PREFIX, "q"]));
}

#[test]
fn a_write_that_arrives_after_a_later_one_of_its_node_is_rejected() {
    let mut world = World::new(2);
    for (node, run, number, is_applied) in [
        (0, 7, 2, true),
        (1, 7, 1, true),
        (0, 7, 1, false),
        (0, 7, 2, false),
        (0, 3, 1, true),
    ] {
        world.state = State::from_json(&world.state.to_json()).unwrap();
        let result = world.apply(Operation::WriteStore {
            node: world.nodes[node],
            sequence: Sequence { run, number },
            batches: vec![put(["a"], 1)],
        });
        assert_eq!(result.is_ok(), is_applied);
    }
    assert_eq!(world.state.store().revision(), 3);
}

#[test]
fn malformed_and_oversized_batches_are_rejected() {
    let mut world = World::new(1);
    for batch in [
        put([""], 0),
        put(["a\n"], 0),
        put(["private/web/password"], 0),
        put(["private/inbox/web/password"], 0),
        clearing(Batch::default(), ""),
        clearing(Batch::default(), "private/outbox/"),
        put(["k".repeat(MAX_KEY_LEN + 1)], 0),
        put(["a"], MAX_VALUE_LEN + 1),
        put(0..4, MAX_VALUE_LEN),
        put(0..10_000, 0),
    ] {
        assert_eq!(write(&mut world, batch), Err(Kind::InvalidArgument));
    }
    write(&mut world, put(["k".repeat(MAX_KEY_LEN)], MAX_VALUE_LEN)).unwrap();
}

#[test(slow)]
fn each_area_has_its_own_quota() {
    let mut world = World::new(1);
    let node = world.nodes[0];

    for area in [Area::Inbox(node), Area::Outbox(node), Area::Shared] {
        let prefix = area.prefix();
        let key = |number: usize| format!("{prefix}{number:03}");
        let len = MAX_VALUE_LEN - KEY_OVERHEAD - key(0).len();
        for number in 0..area.quota() / MAX_VALUE_LEN {
            write(&mut world, put([key(number)], len)).unwrap();
        }

        let mut batch = put([key(999)], 0);
        assert_eq!(
            write(&mut world, batch.clone()),
            Err(Kind::ResourceExhausted)
        );
        batch.writes.insert(key(0).into(), None);
        write(&mut world, batch).unwrap();
    }
    write(&mut world, put([MANAGERS_PREFIX], MAX_VALUE_LEN)).unwrap();
}

#[test]
fn a_worker_is_confined_to_its_area_which_goes_with_it() {
    let mut world = World::new(2);
    let worker = world.nodes[1];
    let own = put([Area::Outbox(worker).prefix() + "status"], 1);
    let given = put([Area::Inbox(worker).prefix() + "password"], 1);
    let foreign = Area::Outbox(world.nodes[0]).prefix() + "password";

    guarded(own.clone(), "jobs/web", None)
        .check_for_worker(worker)
        .unwrap();
    for batch in [
        put(["jobs/web"], 1),
        put([&foreign], 1),
        given.clone(),
        clearing(own.clone(), "jobs/"),
        guarded(own.clone(), MANAGERS_PREFIX, None),
        guarded(own.clone(), &foreign, None),
        in_term(own.clone(), u64::MAX),
    ] {
        let error = batch.check_for_worker(worker).unwrap_err();
        assert_eq!(error.kind, Kind::PermissionDenied);
    }

    write(&mut world, own.clone()).unwrap();
    write(&mut world, given).unwrap();
    world.ok(Operation::RemoveNode {
        id: worker,
        force: true,
    });
    assert_eq!(world.state.store().list("").count(), 0);
    assert_eq!(write(&mut world, own), Err(Kind::NotFound));
}

#[test]
fn a_restore_reuses_no_revision_and_forgets_the_terms() {
    let mut world = World::new(1);
    write(&mut world, in_term(put(["kept"], 1), 7)).unwrap();
    assert_eq!(
        write(&mut world, in_term(put(["late"], 1), 6)),
        Err(Kind::NotManager)
    );
    let backup = world.state.clone();

    let lost = write(&mut world, put(["lost"], 1)).unwrap();
    let mut copy = world.state.store().clone();

    world.state = backup;
    let addr = "192.168.99.200:2377".parse().unwrap();
    world.ok(Operation::ForceNewCluster {
        node: world.nodes[0],
        raft_id: 1,
        addr,
        epoch: Epoch::from_random([1; 8]),
        rehearsal: None,
    });
    assert!(write(&mut world, in_term(put(["new"], 1), 1)).unwrap() > lost);

    copy.update(world.state.store().changes_since(Some(lost), |_| true));
    assert!(copy.list("").map(|(key, _)| &**key).eq(["kept", "new"]));
}

#[test]
fn a_copy_that_is_further_behind_than_the_history_gets_everything_in_pages() {
    let mut world = World::new(1);
    let known = write(&mut world, put(["first"], 1)).unwrap();
    for start in [0, 6000, 12_000] {
        write(&mut world, put(start..start + 6000, 1)).unwrap();
    }

    let store = world.state.store();
    assert_eq!(
        store.changes_since(Some(known + 1), |_| true).keys.len(),
        12_000
    );

    let changes = store.changes_since(Some(known), |_| true);
    assert!(changes.is_complete && changes.keys.len() == 18_001);
    let pages = changes.clone().into_pages();
    assert!(pages.len() > 1);
    assert!(
        pages
            .into_iter()
            .flat_map(|page| page.keys)
            .eq(changes.keys)
    );
}

fn put(keys: impl IntoIterator<Item: ToString>, len: usize) -> Batch {
    let mut batch = Batch::default();
    for key in keys {
        batch
            .writes
            .insert(key.to_string().into(), Some(vec![7; len][..].into()));
    }
    batch
}

fn guarded(mut batch: Batch, key: &str, revision: Option<u64>) -> Batch {
    batch.conditions.push(Condition {
        key: key.into(),
        revision,
    });
    batch
}

fn clearing(mut batch: Batch, prefix: &str) -> Batch {
    batch.deleted_prefixes.insert(prefix.into());
    batch
}

fn in_term(batch: Batch, term: u64) -> Batch {
    Batch {
        term: Some(term),
        ..batch
    }
}

/// Returns the new revision, and checks that a rejected batch has changed nothing.
fn write(world: &mut World, batch: Batch) -> Result<u64, Kind> {
    let before = world.state.store().changes_since(None, |_| true);
    let reply = world.apply(Operation::WriteStore {
        node: world.nodes[0],
        sequence: Sequence {
            run: 0,
            number: world.state.index(),
        },
        batches: vec![batch],
    });
    let ReplyValue::Revisions(mut results) = reply.unwrap().value else {
        panic!("the reply is for another command");
    };

    results.remove(0).map_err(|error| {
        assert_eq!(world.state.store().changes_since(None, |_| true), before);
        error.kind
    })
}
