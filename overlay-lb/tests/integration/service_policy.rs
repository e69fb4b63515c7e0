//! The slot tables of published ports and VIPs.

use std::collections::BTreeSet;

use overlay_lb::swarm::ServicePolicy::{self, ClientAddress, PerConnection};

#[test]
fn every_task_has_a_slot_in_a_table_of_an_announced_length() {
    for policy in [PerConnection, ClientAddress] {
        assert!(slots(policy, 0..0).is_empty());

        for tasks in [1, 2, 32, 33, 256, 257, 512, 513, 5000] {
            let table = slots(policy, 0..tasks);
            match policy {
                PerConnection | ServicePolicy::PreferLocal => assert_eq!(table.len(), tasks),
                ClientAddress => assert!(ServicePolicy::CLIENT_ADDRESS_LENS.contains(&table.len())),
            }
            let with_slot = BTreeSet::from_iter(table);
            assert_eq!(with_slot.len(), tasks, "{policy:?}");
        }
    }
}

#[test]
fn one_more_task_moves_only_its_share_of_the_clients() {
    for tasks in [1, 2, 3, 4, 9, 32, 100, 499] {
        let before = slots(ClientAddress, 0..tasks);
        let after = slots(ClientAddress, 0..tasks + 1);
        assert_eq!([before.len(), after.len()], [1024; 2]);

        let share = before
            .iter()
            .zip(&after)
            .filter(|(old, new)| old != new)
            .count() as f64
            / 1024.0;
        let ideal = 1.0 / (tasks + 1) as f64;
        assert!((share - ideal).abs() < 0.04, "{share} with {tasks} tasks");
    }
}

#[test]
fn affinity_does_not_depend_on_the_order_of_the_tasks() {
    assert_eq!(
        slots(ClientAddress, 0..300),
        slots(ClientAddress, (0..300).rev())
    );
}

fn slots(policy: ServicePolicy, numbers: impl Iterator<Item = usize> + Clone) -> Vec<usize> {
    let ids: Vec<String> = numbers.clone().map(|n| format!("task-{n}")).collect();
    let tasks: Vec<(&str, usize)> = ids.iter().map(String::as_str).zip(numbers).collect();
    policy.slots(&tasks)
}
