//! Histories of concurrent calls on the store are linearizable under partitions, crashes and pauses.
//! `SWARM_SIM_SEEDS` selects the seeds.
//!
//! A write without an answer may take effect at any later time, and trying all combinations would take the
//! checker exponential time. So each write also stores a *receipt*, from which a final read learns its outcome.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::{RngExt, SeedableRng, rngs::StdRng};
use swarm_sim::{Config, Mutation, NodeIndex, RequestId, StoreAnswer, World};
use swarm_state::RequestErrorKind;
use swarm_state::store::{Batch, Condition, Store};
use todc_utils::{Action, History, Specification, WGLChecker};

use crate::common::{secs, with_managers};
use crate::random_faults::seeds;

const KEYS: [&str; 3] = ["keys/a", "keys/b", "keys/c"];
const CLIENTS: usize = 6;
const TICK: Duration = Duration::from_millis(2);

#[test(slow)]
fn store_histories_are_linearizable() {
    for seed in seeds() {
        assert!(is_linearizable(seed, 16, None), "seed {seed}");
    }
}

#[test]
fn the_check_detects_stale_reads_and_lost_updates() {
    assert!(is_linearizable(0, 4, None));
    for mutation in [Mutation::StaleReads, Mutation::ConditionsCheckedEarly] {
        assert!(
            (0..5).any(|seed| !is_linearizable(seed, 4, Some(mutation))),
            "{mutation:?}"
        );
    }
}

fn is_linearizable(seed: u64, faults: usize, mutation: Option<Mutation>) -> bool {
    let managers = if seed % 3 == 2 { 5 } else { 3 };
    let mut run = Run {
        world: World::new(Config {
            mutation,
            ..with_managers(managers, seed, managers)
        }),
        rng: StdRng::seed_from_u64(seed),
        managers,
        calls: Vec::new(),
        waiting: Vec::new(),
        actions: Vec::new(),
        last_read: Model::default(),
    };
    run.world.start();
    run.world.settle(secs(30)).unwrap();

    for fault in 0..faults {
        if fault % 2 == 0 {
            run.world.end_faults();
            run.serve_clients();
        }
        run.inject_fault();
        run.serve_clients();
    }
    WGLChecker::<Model>::is_linearizable(run.finish())
}

/// The sequential store that a history must be equivalent to.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
struct Model {
    revision: u64,
    /// The revision and the value of each key.
    entries: BTreeMap<String, (u64, Vec<u8>)>,
}

#[derive(Clone, Debug)]
enum Outcome {
    Read(Model),
    Written(Batch, u64),
    Conflict(Batch),
}

impl Model {
    fn of(store: &Store) -> Self {
        let entries = store
            .list("keys/")
            .map(|(key, entry)| (key.to_string(), (entry.revision, entry.value.0.to_vec())));
        Self {
            revision: store.revision(),
            entries: entries.collect(),
        }
    }

    fn revision_of(&self, key: &str) -> Option<u64> {
        self.entries.get(key).map(|(revision, _)| *revision)
    }

    fn permits(&self, batch: &Batch) -> bool {
        batch
            .conditions
            .iter()
            .all(|condition| self.revision_of(&condition.key) == condition.revision)
    }
}

impl Specification for Model {
    type State = Self;
    type Operation = Outcome;

    fn init() -> Self {
        Self::default()
    }

    fn apply(outcome: &Outcome, before: &Self) -> (bool, Self) {
        let mut after = before.clone();
        let is_possible = match outcome {
            Outcome::Read(seen) => seen == before,
            Outcome::Conflict(batch) => !before.permits(batch),
            Outcome::Written(batch, revision) => {
                after.revision += 1;
                for (key, value) in &batch.writes {
                    match value {
                        Some(value) => after
                            .entries
                            .insert(key.to_string(), (*revision, value.0.to_vec())),
                        None => after.entries.remove(&**key),
                    };
                }
                before.permits(batch) && *revision == after.revision
            }
        };
        (is_possible, after)
    }
}

struct Run {
    world: World,
    rng: StdRng,
    managers: u8,
    calls: Vec<Call>,
    /// The indices of the calls that clients are waiting for.
    waiting: Vec<usize>,
    /// The starts and ends of the calls, in the order of time.
    actions: Vec<Action<usize>>,
    last_read: Model,
}

struct Call {
    node: NodeIndex,
    id: RequestId,
    deadline: Duration,
    /// Without its receipt. Empty for a read.
    batch: Batch,
    outcome: Option<Outcome>,
}

impl Run {
    fn inject_fault(&mut self) {
        let other = self.any_manager();
        let victim = match self.world.leader() {
            Some(leader) if self.rng.random_bool(0.7) => leader,
            _ => self.any_manager(),
        };

        // Let it strike while calls are under way.
        self.start_call();
        self.world.run_for(TICK).unwrap();
        match self.rng.random_range(0..7) {
            0 => self.world.power_off(victim),
            1 => self.world.crash_daemon(victim),
            2 => self.world.suspend(victim),
            3 if victim != other => self.world.cut_one_way(other, victim),
            4 => {
                for node in self.world.nodes() {
                    self.world.power_off(node);
                }
                self.world.end_faults();
            }
            _ => self.world.partition(&[victim]),
        }
    }

    fn serve_clients(&mut self) {
        for tick in 0..self.rng.random_range(400..1200) {
            self.collect_answers();

            // Calls come in bursts, so that they overlap without making the history long.
            if tick % 100 < 8 && self.waiting.len() < CLIENTS {
                self.start_call();
            }
            self.world.run_for(TICK).unwrap();
        }
    }

    fn start_call(&mut self) {
        let node = self.any_manager();
        let batch = self.random_batch();
        let id = if batch.writes.is_empty() {
            self.world.read_store(node)
        } else {
            let mut sent = batch.clone();
            sent.writes
                .insert(receipt(self.calls.len()).into(), Some(b""[..].into()));
            self.world.write_store(node, sent)
        };

        if let Some(id) = id {
            self.record_start(node, id, batch);
        }
    }

    fn record_start(&mut self, node: NodeIndex, id: RequestId, batch: Batch) {
        self.waiting.push(self.calls.len());
        self.actions.push(Action::Call(self.calls.len()));
        let deadline = self.world.elapsed() + Duration::from_millis(700);
        self.calls.push(Call {
            node,
            id,
            deadline,
            batch,
            outcome: None,
        });
    }

    fn random_batch(&mut self) -> Batch {
        let mut batch = Batch::default();
        let value = self.calls.len().to_string();
        for _ in 0..self.rng.random_range(0..3) {
            let key = KEYS[self.rng.random_range(0..KEYS.len())];
            let is_put = self.rng.random_bool(0.8);
            batch
                .writes
                .insert(key.into(), is_put.then(|| value.as_bytes().into()));

            if self.rng.random_bool(0.5) {
                let revision = self.last_read.revision_of(key);
                batch.conditions.push(Condition {
                    key: key.into(),
                    revision,
                });
            }
        }
        batch
    }

    fn collect_answers(&mut self) {
        for index in std::mem::take(&mut self.waiting) {
            let call = &mut self.calls[index];
            let Some(answer) = self.world.take_store_answer(call.id) else {
                if self.world.elapsed() < call.deadline {
                    self.waiting.push(index);
                }
                continue;
            };

            // A later write of the same manager has overtaken this one, which therefore had no effect.
            if matches!(answer, StoreAnswer::Rejected(RequestErrorKind::Unavailable)) {
                continue;
            }

            self.actions.push(Action::Response(index));
            call.outcome = Some(match answer {
                StoreAnswer::Content(store) => {
                    self.last_read = Model::of(&store);
                    Outcome::Read(self.last_read.clone())
                }
                StoreAnswer::Written(revision) => Outcome::Written(call.batch.clone(), revision),
                StoreAnswer::Rejected(kind) => {
                    assert_eq!(kind, RequestErrorKind::OutOfSequence);
                    Outcome::Conflict(call.batch.clone())
                }
            });
        }
    }

    fn finish(mut self) -> History<Outcome> {
        self.world.end_faults();
        self.world.settle(secs(120)).unwrap();
        self.collect_answers();

        // The last read shows whether an acknowledged write was lost.
        let leader = self.world.leader().unwrap();
        let id = self.world.read_store(leader).unwrap();
        self.record_start(leader, id, Batch::default());
        self.world.run_for(secs(1)).unwrap();
        self.collect_answers();
        assert!(self.calls.last().unwrap().outcome.is_some());

        let store = self.world.state().unwrap().store();
        assert!(store.revision() > 10, "too few writes have succeeded");
        for (index, call) in self.calls.iter_mut().enumerate() {
            if call.outcome.is_none()
                && let Some(receipt) = store.get(&receipt(index))
            {
                call.outcome = Some(Outcome::Written(call.batch.clone(), receipt.revision));
                self.actions.push(Action::Response(index));
            }
        }

        let mut last_writes = BTreeMap::new();
        for call in &self.calls {
            if let Some(Outcome::Written(_, revision)) = call.outcome {
                let last = last_writes.insert(call.node, revision);
                assert!(last < Some(revision), "a manager's writes are out of order");
            }
        }

        // The remaining calls have had neither an answer nor an effect.
        let actions = self.actions.iter().filter_map(|action| match *action {
            Action::Call(index) => Some((index, Action::Call(self.calls[index].outcome.clone()?))),
            Action::Response(index) => {
                Some((index, Action::Response(self.calls[index].outcome.clone()?)))
            }
        });
        History::from_actions(actions.collect())
    }

    fn any_manager(&mut self) -> NodeIndex {
        NodeIndex(self.rng.random_range(0..self.managers))
    }
}

fn receipt(call: usize) -> String {
    format!("receipts/{call}")
}
