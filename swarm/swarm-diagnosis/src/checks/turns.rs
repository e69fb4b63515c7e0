//! Limits the number of workloads that a periodic check visits, so that its cost does not grow.

use std::collections::BTreeMap;

use swarm_state::TaskId;

/// Remembers in which round each workload was visited.
#[derive(Debug, Default)]
pub(crate) struct Turns {
    round: u64,
    last_visits: BTreeMap<TaskId, u64>,
}

impl Turns {
    /// Starts a round, keeping all new workloads and the known ones that have waited longest.
    pub(crate) fn select<T>(&mut self, workloads: &mut BTreeMap<TaskId, T>) {
        self.round += 1;
        self.last_visits.retain(|id, _| workloads.contains_key(id));

        let mut known: Vec<(&TaskId, &u64)> = self.last_visits.iter().collect();
        known.sort_by_key(|(_, round)| **round);
        for (id, _) in known.into_iter().skip(MAX_IN_TURN) {
            workloads.remove(id);
        }

        for id in workloads.keys() {
            self.last_visits.insert(*id, self.round);
        }
    }

    /// Makes sure that a workload is visited again in the next round.
    pub(crate) fn repeat(&mut self, id: TaskId) {
        self.last_visits.remove(&id);
    }
}

const MAX_IN_TURN: usize = 50;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn rounds_are_limited_but_reach_every_workload_and_repeat_a_suspect() {
        let ids = (0..150).map(|number| TaskId::from_random([number; 16]));
        let all: BTreeMap<TaskId, ()> = ids.map(|id| (id, ())).collect();
        let suspect = *all.keys().next_back().unwrap();
        let mut turns = Turns::default();

        let mut first = all.clone();
        turns.select(&mut first);
        assert_eq!(first, all);

        let mut visited = BTreeSet::new();
        for _ in 0..3 {
            let mut round = all.clone();
            turns.repeat(suspect);
            turns.select(&mut round);
            assert!(round.contains_key(&suspect) && round.len() <= MAX_IN_TURN + 1);
            visited.extend(round.into_keys());
        }
        assert_eq!(visited.len(), all.len());
    }
}
