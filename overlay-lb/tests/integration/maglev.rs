//! The table of slots: the shares of the keys, and how many slots change hands.

use std::collections::{BTreeMap, BTreeSet};

use overlay_lb::slots;
use proptest::prelude::*;

type Weights = BTreeMap<String, u32>;

proptest! {
    #[test]
    fn shares_are_limited(weights in weights(1..20), power in 5_u32..12) {
        let len = 1_usize << power;
        let table = slots(&weights, len);
        let total: u64 = weights.values().map(|weight| u64::from(*weight)).sum();
        prop_assert_eq!(table.len(), if total == 0 { 0 } else { len });
        prop_assume!(total > 0);
        for (key, weight) in &weights {
            let share = count(&table, key);
            let fair = f64::from(*weight) * len as f64 / total as f64;
            prop_assert!(share as f64 <= fair * 7.0 / 6.0 + 1.0, "{key} has {share} slots, fair are {fair}");
            prop_assert_eq!(share > 0, *weight > 0, "{} of weight {} has {} slots", key, weight, share);
        }
    }

    #[test]
    fn keys_without_weight_do_not_matter(weights in weights(1..20)) {
        let others: Weights = weights.clone().into_iter().filter(|(_, weight)| *weight > 0).collect();
        prop_assert_eq!(slots(&weights, 256), slots(&others, 256));
    }

    #[test]
    fn proportional_weights_make_one_table(weights in weights(1..20), factor in 1_u32..1000) {
        let scaled: Weights = weights.iter().map(|(key, weight)| (key.clone(), weight * factor)).collect();
        prop_assert_eq!(slots(&weights, 256), slots(&scaled, 256));
    }
}

#[test]
fn shares_follow_the_weights() {
    for count_of_keys in [2, 5, 10, 50] {
        let weights: Weights = (0..count_of_keys)
            .map(|key| (format!("key-{key}"), 1 + key % 4))
            .collect();
        let len = 65_536;
        let table = slots(&weights, len);
        let total: u32 = weights.values().sum();
        for (key, weight) in &weights {
            let ratio =
                count(&table, key) as f64 * f64::from(total) / f64::from(*weight) / len as f64;
            assert!(
                (0.9..1.1).contains(&ratio),
                "{key} of {count_of_keys} has {ratio} of its share"
            );
        }
    }
}

#[test]
fn a_key_that_joins_or_leaves_moves_little_else() {
    for count_of_keys in (1..10).chain((10..500).step_by(49)) {
        let moved: f64 = (0..5)
            .map(|seed| moved_without_need(count_of_keys, seed))
            .sum::<f64>()
            / 5.0;
        assert!(
            moved <= 0.01,
            "{count_of_keys} keys: {moved} of the slots move without need"
        );
    }
}

#[test]
fn a_weight_that_changes_moves_little_else() {
    let mut weights = equal(10, 0);
    let before = slots(&weights, 2048);
    *weights.get_mut("0-key-3").unwrap() -= 1;
    let after = slots(&weights, 2048);
    let needed = count(&before, "0-key-3") - count(&after, "0-key-3");
    let moved = changed(&before, &after) - needed;
    assert!(moved <= 20, "{moved} of 2048 slots move without need");
}

#[test]
fn the_table_is_the_same_in_every_release() {
    let table = slots(&BTreeMap::from([("n1", 1), ("n2", 2), ("n3", 1)]), 16);
    assert_eq!(table.join(" "), GOLDEN);
}

#[test]
fn more_keys_than_slots_share_what_there_is() {
    let table = slots(&equal(40, 0), 16);
    assert_eq!(table.iter().collect::<BTreeSet<_>>().len(), 16);
}

fn moved_without_need(count_of_keys: usize, seed: usize) -> f64 {
    let weights = equal(count_of_keys + 1, seed);
    let (before, mut others) = (slots(&weights, 2048), weights);
    let (lost, _) = others.pop_first().unwrap();
    (changed(&before, &slots(&others, 2048)) - count(&before, &lost)) as f64 / 2048.0
}

fn weights(count: std::ops::Range<usize>) -> impl Strategy<Value = Weights> {
    prop::collection::btree_map(
        "[a-z]{1,8}",
        prop_oneof![Just(0_u32), 1_u32..10, 1_u32..1000],
        count,
    )
}

fn equal(count: usize, seed: usize) -> Weights {
    (0..count)
        .map(|key| (format!("{seed}-key-{key}"), 3))
        .collect()
}

fn count(table: &[String], key: &str) -> usize {
    table.iter().filter(|slot| *slot == key).count()
}

fn changed(before: &[String], after: &[String]) -> usize {
    before
        .iter()
        .zip(after)
        .filter(|(before, after)| before != after)
        .count()
}

const GOLDEN: &str = "n1 n2 n2 n1 n3 n2 n2 n2 n2 n2 n3 n3 n1 n2 n1 n3";
