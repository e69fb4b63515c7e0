//! Recognizes a container that keeps crashing, from the engine's own count of its restarts.
//!
//! A restart policy starts each run in the same namespace, where a program such as wg-quick fails on what its last
//! run has left. Replacing the namespace takes longer than Docker's first back-off, and would make the restart
//! fail. So we wait until the back-off has grown long enough.

use std::time::Duration;

use tokio::time::Instant;

use super::plan::{Container, Phase, Renewal};

/// What a worker remembers of the restarts that it has seen.
#[derive(Debug, Default)]
pub(super) struct CrashLoop {
    /// The engine's count during the last run that was not part of the loop.
    count_before: u32,
    last: Option<Sighting>,
    /// The run after which the namespace was last replaced in this loop.
    renewed_after: Option<String>,
}

#[derive(Debug)]
struct Sighting {
    container: Container,
    since: Instant,
}

impl CrashLoop {
    pub(super) fn observe(
        &mut self,
        now: Instant,
        container: &Container,
        is_podman: bool,
    ) -> Renewal {
        self.note(now, container);

        // Podman has no back-off, so a renewal interrupts the container and resets its count. We do that only once.
        let is_done = match &self.renewed_after {
            Some(run) => is_podman || *run == container.run,
            None => false,
        };
        if !self.is_looping() {
            Renewal::NotNeeded
        } else if is_done {
            Renewal::Done
        } else {
            Renewal::Due
        }
    }

    /// Notes that the container has been given a new namespace.
    pub(super) fn renewed(&mut self) {
        if self.is_looping() {
            self.renewed_after = self.last.as_ref().map(|last| last.container.run.clone());
        }
    }

    fn note(&mut self, now: Instant, container: &Container) {
        let Some(last) = &self.last else {
            self.count_before = container.restart_count;
            return self.remember(now, container);
        };

        let is_same = last.container == *container;
        let elapsed = now - last.since;
        match last.container.phase {
            Phase::Running(_) if elapsed >= LONG_RUN => {
                self.count_before = last.container.restart_count;
                self.renewed_after = None;
            }
            // The loop has begun while no daemon was watching.
            Phase::Restarting if is_same && elapsed >= LONG_BACK_OFF => self.count_before = 0,
            Phase::Running(_)
            | Phase::Restarting
            | Phase::Stopped
            | Phase::Blocked
            | Phase::Initialized(_) => {}
        }

        // The engine counts from zero after every start that was asked for.
        self.count_before = self.count_before.min(container.restart_count);
        if !is_same {
            self.remember(now, container);
        }
    }

    fn remember(&mut self, now: Instant, container: &Container) {
        self.last = Some(Sighting {
            container: container.clone(),
            since: now,
        });
    }

    fn is_looping(&self) -> bool {
        let count = self
            .last
            .as_ref()
            .map_or(0, |last| last.container.restart_count);
        count >= self.count_before + MIN_RESTARTS
    }
}

/// Docker's back-off doubles from 100 ms, so it is 3.2 s before this restart.
const MIN_RESTARTS: u32 = 6;
/// No container waits this long unless it has been restarted more often than that.
const LONG_BACK_OFF: Duration = Duration::from_secs(4);
/// After a run of this length, Docker's back-off begins at 100 ms again.
const LONG_RUN: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::attached::plan::Namespace;

    #[test]
    fn docker_gets_a_new_namespace_in_each_back_off_from_the_sixth_on() {
        let mut watch = Watch::new(false);
        for _ in 0..5 {
            assert_eq!(watch.crash_after(1), Renewal::NotNeeded);
        }
        for _ in 0..3 {
            assert_eq!(watch.crash_after(9), Renewal::Due);
            watch.crash_loop.renewed();
            assert_eq!(watch.look_after(1), Renewal::Done);
        }
    }

    #[test]
    fn a_long_run_ends_the_loop() {
        let mut watch = Watch::new(false);
        for _ in 0..20 {
            watch.crash_after(1);
        }

        assert_eq!(watch.crash_after(10), Renewal::NotNeeded);
        for _ in 0..4 {
            assert_eq!(watch.crash_after(1), Renewal::NotNeeded);
        }
        assert_eq!(watch.crash_after(1), Renewal::Due);
    }

    #[test]
    fn a_new_daemon_does_not_trust_the_count_until_it_sees_a_long_back_off() {
        let mut watch = Watch::new(false);
        watch.container.restart_count = 50;

        assert_eq!(watch.crash_after(1), Renewal::NotNeeded);
        assert_eq!(watch.look_after(3), Renewal::NotNeeded);
        assert_eq!(watch.look_after(1), Renewal::Due);
    }

    #[test]
    fn podman_is_interrupted_once_in_each_loop() {
        let mut watch = Watch::new(true);
        for first_run in [1, 10] {
            let mut renewals = 0;
            watch.crash_after(first_run);
            for _ in 0..30 {
                if watch.crash_after(1) == Renewal::Due {
                    renewals += 1;
                    watch.crash_loop.renewed();
                    watch.container.restart_count = 0;
                }
            }
            assert_eq!(renewals, 1);
        }
    }

    struct Watch {
        crash_loop: CrashLoop,
        container: Container,
        now: Instant,
        is_podman: bool,
    }

    impl Watch {
        fn new(is_podman: bool) -> Self {
            let container = Container {
                id: "id".to_owned(),
                name: "web".to_owned(),
                run: String::new(),
                phase: Phase::Stopped,
                auto_remove: false,
                stays_stopped: false,
                has_policy: true,
                restart_count: 0,
            };
            Self {
                crash_loop: CrashLoop::default(),
                container,
                now: Instant::now(),
                is_podman,
            }
        }

        fn crash_after(&mut self, seconds: u64) -> Renewal {
            self.container.run.push('.');
            self.container.phase = Phase::Running(Namespace::OfPause);
            self.look_after(0);

            self.container.phase = Phase::Restarting;
            self.container.restart_count += 1;
            self.look_after(seconds)
        }

        fn look_after(&mut self, seconds: u64) -> Renewal {
            self.now += Duration::from_secs(seconds);
            self.crash_loop
                .observe(self.now, &self.container, self.is_podman)
        }
    }
}
