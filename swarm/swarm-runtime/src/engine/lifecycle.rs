//! Decides what happens next to a task's container, without any I/O.
//!
//! ```text
//!   start requested ─┬─ the engine has started it ─▶ adopt ─▶ signal ─▶ kill ─▶ finish
//!                    └─ it has not ─▶ fence ─▶ it still has not ─▶ discard, and the node begins again
//! ```
//!
//! The result of a request is not an input. Whether it succeeded, failed or was sent by a daemon that has
//! crashed since, only the next inspection says what became of the container.

use swarm_api::ContainerState;

use crate::{ExitCause, task_runtime::TaskExit};

/// What the daemon knows without asking the engine.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
pub(super) struct Facts {
    /// The PID with which the container was adopted, or 0 if it had exited by then.
    pub(super) pid: Option<u32>,
    /// Whether a start request that is still on its way is bound to fail.
    pub(super) is_fenced: bool,
    pub(super) must_stop: bool,
    pub(super) is_signalled: bool,
    /// Set once the container has to be killed. The first reason is kept.
    pub(super) kill: Option<ExitCause>,
    /// Whether the process is in our PID namespace, so that we notice its end without the engine.
    pub(super) is_watched: bool,
    /// Whether the kernel has reported the end of the process.
    pub(super) has_process_ended: bool,
}

/// What the engine has said about the container.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(super) enum Observed {
    Missing,
    NeverStarted,
    Running { pid: u32 },
    Exited { code: i32, cause: ExitCause },
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Step {
    Inspect,
    /// Record that the container has started. This is the only step after which the observation still counts.
    Adopt,
    /// Make every start request for this container fail.
    Fence,
    /// Give up the container, whose program has not run and never will.
    Discard,
    Signal,
    Kill(ExitCause),
    /// Wait for an event, or for a change of the facts.
    Wait,
    /// Like `Wait`, but only for a while, because events can be lost.
    Poll,
    Finish(TaskExit),
}

/// `observed` is `None` unless the engine has answered since the previous step.
pub(super) fn next_step(facts: Facts, observed: Option<Observed>) -> Step {
    // This comes first because it usually works without the engine.
    let may_run = facts.pid.is_some() && !facts.has_process_ended;
    if facts.must_stop && !facts.is_signalled && may_run {
        return Step::Signal;
    }

    let Some(observed) = observed else {
        return Step::Inspect;
    };
    match (observed, facts.pid) {
        // Sending the request again could run a job twice, because the first one may yet arrive.
        (Observed::NeverStarted, None) if !facts.is_fenced => Step::Fence,
        (Observed::NeverStarted | Observed::Missing, None) if facts.is_fenced => Step::Discard,
        (Observed::NeverStarted | Observed::Missing, _) => Step::Finish(LOST),

        (Observed::Running { .. } | Observed::Exited { .. }, None) => Step::Adopt,
        (Observed::Running { pid }, Some(first_pid)) => match facts.kill {
            Some(cause) => Step::Kill(cause),
            // Someone has run `docker restart`. As in Docker's swarm mode, that ends the task.
            None if pid != 0 && pid != first_pid => Step::Kill(ExitCause::Engine),
            None if facts.is_watched && !facts.has_process_ended => Step::Wait,
            None => Step::Poll,
        },
        (Observed::Exited { code, cause }, Some(_)) => {
            let cause = match facts.kill {
                Some(ours) if code == KILLED_CODE && cause != ExitCause::OutOfMemory => ours,
                Some(_) | None => cause,
            };
            Step::Finish(TaskExit::new(code).with_cause(cause))
        }
    }
}

impl Observed {
    /// Interprets an inspection. `is_interrupted` is whether the container was stopped along with its pause container.
    pub(super) fn new(state: &ContainerState, is_interrupted: bool) -> Self {
        let has_exited = match state.status.as_str() {
            "exited" | "stopped" | "dead" | "removing" => true,
            "created" | "configured" | "initialized" => false,
            _ => return Self::Running { pid: state.pid },
        };

        // A container that is being removed has the exit code 0 even if it never ran.
        if !state.has_run() {
            return Self::NeverStarted;
        }

        // Podman resets its containers after a reboot.
        if !has_exited {
            let TaskExit { code, cause, .. } = LOST;
            return Self::Exited { code, cause };
        }

        let code = state.exit_code;
        let cause = if code != 0 && state.oom_killed {
            ExitCause::OutOfMemory
        } else if is_interrupted {
            ExitCause::Engine
        } else {
            ExitCause::Program
        };
        Self::Exited { code, cause }
    }
}

/// The exit of a container that the engine says it no longer has. Docker uses the same code.
pub(super) const LOST: TaskExit = TaskExit::new(255).with_cause(ExitCause::Engine);

/// The exit code after `SIGKILL`: 128 plus the signal's number.
const KILLED_CODE: i32 = 137;

#[cfg(test)]
mod tests;
