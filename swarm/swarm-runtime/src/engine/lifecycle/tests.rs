//! Runs [`next_step`] against a model of the engine, and explores every order of steps and faults.
//!
//! After any step the daemon may crash, and the program or a user may change the container. Any request may be
//! lost or arrive arbitrarily late, any answer may be lost, and events are optional.

use std::collections::{BTreeSet, HashSet, VecDeque};

use super::*;

#[test]
fn no_order_of_faults_breaks_an_invariant() {
    assert_eq!(violations(None).next(), None);
}

#[test]
fn the_model_finds_the_fault_of_each_wrong_rule() {
    for (rule, violation) in [
        (Rule::SilenceAfterExitIsFailure, Violation::InventedExit),
        (Rule::UnansweredStartIsFailure, Violation::InventedExit),
        (Rule::HalfStartedIsFailure, Violation::EndedWhileRunning),
        (Rule::RepeatUnansweredSignal, Violation::SignalledTwice),
        (Rule::ForgetSignalInCrash, Violation::SignalledTwice),
        (Rule::RepeatUnansweredStart, Violation::RanTwice),
        (Rule::DiscardWithoutFence, Violation::DiscardedAfterRunning),
        (Rule::RelyOnEvents, Violation::Stuck),
    ] {
        assert!(
            violations(Some(rule)).any(|found| found == violation),
            "{rule:?}"
        );
    }
}

/// A signal that is spent before the program runs is not sent again, so the program would be killed instead.
#[test]
fn the_stop_signal_is_kept_for_a_process_that_may_run() {
    for (pid, has_process_ended, expected) in [
        (None, false, Step::Inspect),
        (Some(7), false, Step::Signal),
        (Some(7), true, Step::Inspect),
    ] {
        let facts = Facts {
            must_stop: true,
            pid,
            has_process_ended,
            ..Facts::default()
        };
        assert_eq!(next_step(facts, None), expected, "{facts:?}");
    }
}

#[test]
fn the_exit_code_of_a_container_that_has_not_exited_is_ignored() {
    let observe = |status: &str, started_at: &str| {
        let state = serde_json::json!({"Status": status, "StartedAt": started_at, "ExitCode": 0});
        Observed::new(&serde_json::from_value(state).unwrap(), false)
    };

    assert_eq!(
        observe("removing", "0001-01-01T00:00:00Z"),
        Observed::NeverStarted
    );
    assert!(matches!(
        observe("created", "2026-01-01T00:00:00Z"),
        Observed::Exited { code: 255, .. }
    ));
}

/// Deviations from the real decisions. The runtime once had the first five, and the others are tempting.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
enum Rule {
    SilenceAfterExitIsFailure,
    UnansweredStartIsFailure,
    HalfStartedIsFailure,
    RepeatUnansweredSignal,
    ForgetSignalInCrash,
    RepeatUnansweredStart,
    DiscardWithoutFence,
    RelyOnEvents,
}

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Violation {
    InventedExit,
    /// The successor would run beside the task.
    EndedWhileRunning,
    /// The node would run the same task again.
    DiscardedAfterRunning,
    RanTwice,
    SignalledTwice,
    /// The faults have ended, and the daemon does not catch up.
    Stuck,
}

#[derive(Clone, Copy, Eq, Hash, PartialEq)]
enum Phase {
    Creating,
    Starting,
    Deciding,
    Asleep,
    Discarded,
    Finished(i32),
}

#[derive(Clone, Copy, Eq, Hash, Ord, PartialEq, PartialOrd)]
enum Request {
    Create,
    Start,
    Signal,
    Kill,
}

/// What becomes of a request. Something in front of the engine may respond with 500 in all but the first case.
#[derive(Clone, Copy, Eq, PartialEq)]
enum Fate {
    Answered,
    AnswerLost,
    RequestLost,
    Late,
}

#[derive(Clone, Eq, Hash, PartialEq)]
struct World {
    rule: Option<Rule>,
    /// Whether the daemon can see and signal the engine's processes.
    is_visible: bool,
    container: Observed,
    late: BTreeSet<Request>,
    runs: u8,
    signals: u8,
    was_removed: bool,
    was_restarted: bool,
    phase: Phase,
    facts: Facts,
    observed: Option<Observed>,
}

/// Searches breadth-first, and only as far as the caller reads.
fn violations(rule: Option<Rule>) -> impl Iterator<Item = Violation> {
    let mut waiting = VecDeque::from([World::new(rule, true), World::new(rule, false)]);
    let mut visited = HashSet::new();
    std::iter::from_fn(move || {
        loop {
            let world = waiting.pop_front()?;
            if !visited.insert(world.clone()) {
                continue;
            }
            if let Some(violation) = world.violation() {
                return Some(violation);
            }
            waiting.extend(world.successors());
        }
    })
}

impl World {
    fn new(rule: Option<Rule>, is_visible: bool) -> Self {
        Self {
            rule,
            is_visible,
            container: Observed::Missing,
            late: BTreeSet::new(),
            runs: 0,
            signals: 0,
            was_removed: false,
            was_restarted: false,
            phase: Phase::Creating,
            facts: Facts {
                is_fenced: true,
                ..Facts::default()
            },
            observed: None,
        }
    }

    fn violation(&self) -> Option<Violation> {
        // A user may restart the container after our last look, or remove the only evidence of its run.
        let is_untouched = !self.was_removed && !self.was_restarted;
        match self.phase {
            _ if self.runs > 1 => Some(Violation::RanTwice),
            _ if self.signals > 1 => Some(Violation::SignalledTwice),
            Phase::Discarded if self.runs > 0 && !self.was_removed => {
                Some(Violation::DiscardedAfterRunning)
            }
            Phase::Finished(_) if is_untouched && self.is_running() => {
                Some(Violation::EndedWhileRunning)
            }
            Phase::Finished(code) if is_untouched && self.container != exited(code) => {
                Some(Violation::InventedExit)
            }
            Phase::Discarded | Phase::Finished(_) => None,
            Phase::Creating | Phase::Starting | Phase::Deciding | Phase::Asleep => {
                (!self.clone().converges()).then_some(Violation::Stuck)
            }
        }
    }

    /// Carries on without faults, but also without events.
    fn converges(mut self) -> bool {
        for _ in 0..12 {
            self.notice_process_end();
            self.step(Fate::Answered);
        }

        let Facts {
            pid,
            kill,
            must_stop,
            is_signalled,
            ..
        } = self.facts;
        let is_adopted = pid.is_some_and(|pid| self.container == Observed::Running { pid });
        self.is_over() || (is_adopted && kill.is_none() && (is_signalled || !must_stop))
    }

    fn successors(&self) -> Vec<Self> {
        let mut next = Vec::new();
        let mut add = |change: &dyn Fn(&mut Self)| {
            let mut world = self.clone();
            change(&mut world);
            next.push(world);
        };

        for fate in [
            Fate::Answered,
            Fate::AnswerLost,
            Fate::RequestLost,
            Fate::Late,
        ] {
            add(&|world| world.step(fate));
        }
        for request in &self.late {
            add(&|world| {
                world.late.remove(request);
                world.execute(*request);
            });
        }

        add(&Self::crash);
        add(&Self::wake);
        add(&Self::notice_process_end);
        add(&Self::stop);
        add(&Self::remove);
        add(&Self::restart);
        add(&|world| world.exit(0));
        add(&|world| world.exit(1));
        next
    }

    fn step(&mut self, fate: Fate) {
        match self.phase {
            Phase::Creating => {
                self.send(Request::Create, fate);
                self.facts.is_fenced = fate != Fate::Answered;
                self.phase = if self.facts.is_fenced {
                    Phase::Discarded
                } else {
                    Phase::Starting
                };
            }
            Phase::Starting => {
                self.send(Request::Start, fate);
                self.phase = Phase::Deciding;
                if fate != Fate::Answered && self.has(Rule::UnansweredStartIsFailure) {
                    self.execute(Request::Kill);
                    self.phase = Phase::Finished(LOST.code);
                }
            }
            Phase::Deciding => self.perform(next_step(self.facts, self.observed), fate),
            Phase::Asleep | Phase::Discarded | Phase::Finished(_) => {}
        }
    }

    fn perform(&mut self, step: Step, fate: Fate) {
        let observed = self.observed.take();
        match step {
            Step::Inspect if fate == Fate::Answered => self.observed = Some(self.container),
            Step::Inspect
                if self.facts.has_process_ended && self.has(Rule::SilenceAfterExitIsFailure) =>
            {
                self.phase = Phase::Finished(LOST.code);
            }
            Step::Fence if self.has(Rule::RepeatUnansweredStart) => self.phase = Phase::Starting,
            Step::Fence if self.has(Rule::DiscardWithoutFence) => self.phase = Phase::Discarded,
            Step::Poll if self.has(Rule::RelyOnEvents) => self.phase = Phase::Asleep,

            Step::Inspect | Step::Poll => {}
            Step::Adopt => {
                let pid = if let Some(Observed::Running { pid }) = observed {
                    pid
                } else {
                    0
                };
                self.facts.pid = Some(pid);
                self.facts.is_fenced = false;
                self.facts.is_watched =
                    self.is_visible && self.container == Observed::Running { pid };
                self.observed = observed;
            }
            Step::Fence => self.facts.is_fenced = true,
            Step::Discard => self.phase = Phase::Discarded,
            Step::Signal => {
                self.facts.is_signalled = true;
                self.send(Request::Signal, fate);
                if fate != Fate::Answered && self.has(Rule::RepeatUnansweredSignal) {
                    self.execute(Request::Signal);
                }
            }
            Step::Kill(cause) => {
                self.facts.kill = Some(cause);
                self.send(Request::Kill, fate);
            }
            Step::Wait => self.phase = Phase::Asleep,
            Step::Finish(exit) => self.phase = Phase::Finished(exit.code),
        }
    }

    fn send(&mut self, request: Request, fate: Fate) {
        match fate {
            Fate::Answered | Fate::AnswerLost => self.execute(request),
            Fate::RequestLost => {}
            Fate::Late => self.late.extend([request]),
        }
    }

    fn execute(&mut self, request: Request) {
        match request {
            Request::Create => self.container = Observed::NeverStarted,
            Request::Start => {
                if !self.facts.is_fenced
                    && !self.is_running()
                    && self.container != Observed::Missing
                {
                    self.runs += 1;
                    self.container = Observed::Running { pid: 1 };
                }
            }
            Request::Signal => self.signals += u8::from(self.is_running()),
            Request::Kill => self.exit(KILLED_CODE),
        }
    }

    /// Forgets whatever is not in the task's directory.
    fn crash(&mut self) {
        if matches!(self.phase, Phase::Finished(_)) {
            return;
        }

        self.phase = Phase::Deciding;
        self.observed = None;
        self.facts.must_stop = false;
        self.facts.kill = None;
        self.facts.has_process_ended = false;

        if self.has(Rule::ForgetSignalInCrash) {
            self.facts.is_signalled = false;
        }
        if self.has(Rule::HalfStartedIsFailure) && self.facts.pid.is_none() {
            self.send(Request::Kill, Fate::Late);
            self.phase = Phase::Finished(LOST.code);
        }
    }

    fn wake(&mut self) {
        if self.phase == Phase::Asleep {
            self.phase = Phase::Deciding;
        }
    }

    fn notice_process_end(&mut self) {
        let is_gone = self
            .facts
            .pid
            .is_some_and(|pid| self.container != Observed::Running { pid });
        if self.facts.is_watched && is_gone && !self.facts.has_process_ended {
            self.facts.has_process_ended = true;
            self.wake();
        }
    }

    /// The node stops the task, or its grace period ends.
    fn stop(&mut self) {
        if self.facts.must_stop && self.facts.is_signalled {
            self.facts.kill.get_or_insert(ExitCause::StopTimeout);
        }
        self.facts.must_stop = true;
        self.wake();
    }

    fn exit(&mut self, code: i32) {
        if self.is_running() {
            self.container = exited(code);
        }
    }

    fn remove(&mut self) {
        self.was_removed |= self.container != Observed::Missing;
        self.container = Observed::Missing;
    }

    fn restart(&mut self) {
        if self.runs > 0 && !self.was_removed && !self.was_restarted {
            self.was_restarted = true;
            self.container = Observed::Running { pid: 2 };
        }
    }

    fn has(&self, rule: Rule) -> bool {
        self.rule == Some(rule)
    }

    fn is_running(&self) -> bool {
        matches!(self.container, Observed::Running { .. })
    }

    fn is_over(&self) -> bool {
        matches!(self.phase, Phase::Discarded | Phase::Finished(_))
    }
}

fn exited(code: i32) -> Observed {
    Observed::Exited {
        code,
        cause: ExitCause::Program,
    }
}
