//! Decides what to do next for a container, without I/O.
//!
//! Nothing here depends on how the container got into its state. A new daemon, a missed event and a failed
//! request all lead to the same function as a client's request does.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::api::app::records::{Record, Request};
use crate::api::error::ApiError;

/// What exists of a container, according to the engine and the node.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct Observed {
    pub(super) container: Option<Container>,
    pub(super) pause: Pause,
    /// The engine's networks that the namespace is in, and whether it has the container's name there.
    pub(super) engine_networks: BTreeMap<String, bool>,
    pub(super) attached: Attached,
    /// Whether its names are withdrawn from the overlay networks' DNS.
    pub(super) is_withdrawn: bool,
    pub(super) renewal: Renewal,
    /// Whether the published ports stay closed until the pause container is replaced.
    pub(super) lacks_ports: bool,
    pub(super) is_podman: bool,
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct Container {
    pub(super) id: String,
    pub(super) name: String,
    /// Identifies the latest run. It is the engine's `StartedAt`, which is only compared for equality.
    pub(super) run: String,
    pub(super) phase: Phase,
    pub(super) auto_remove: bool,
    /// Whether it has stopped in a way that its restart policy will never undo, unlike with `always`.
    pub(super) stays_stopped: bool,
    /// Whether it has both a restart policy and a pause container.
    pub(super) has_policy: bool,
    /// The engine's `RestartCount`.
    pub(super) restart_count: u32,
}

impl Container {
    pub(super) const fn is_up(&self) -> bool {
        matches!(self.phase, Phase::Running(_) | Phase::Restarting)
    }

    fn should_resume(&self, record: &Record) -> bool {
        self.phase == Phase::Blocked && !self.is_kept_stopped(record)
    }

    fn is_kept_stopped(&self, record: &Record) -> bool {
        record.stopped_after.as_ref() == Some(&self.run)
    }
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Phase {
    Stopped,
    /// The engine's restart policy wants it to run, but the engine cannot start it without its pause container.
    Blocked,
    /// Podman has put it into its namespace, but has not started the program.
    Initialized(Namespace),
    Running(Namespace),
    /// Its process has exited, and the engine has not decided yet or is waiting to restart it.
    Restarting,
}

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Namespace {
    OfPause,
    /// The container never had a pause container, or has outlived it.
    Own,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Pause {
    Missing,
    Stopped,
    /// The engine lists it as running, but it does not offer its namespace.
    Broken,
    Running,
}

/// The state of a container's overlay interfaces, published ports and files in `/etc`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Attached {
    No,
    /// They are incomplete or out of date.
    Partly,
    To(Namespace),
}

/// Whether a container in a [crash loop](super::crash_loop) has been given a new namespace.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Renewal {
    /// It is not in a crash loop.
    NotNeeded,
    Due,
    Done,
}

#[derive(Debug, Eq, PartialEq)]
pub(super) enum Step {
    /// Save the ID that the engine has given to the container.
    Identify(String),
    /// Note that the user has stopped the container after this run, so that no failed start can make it look
    /// [blocked](Phase::Blocked).
    KeepStopped(String),
    /// Do what `docker restart` does, although no client has asked for it.
    Restart,
    /// Make the pending request part of the record.
    Commit,
    /// Drop the pending request. What was done for it is then unwanted, so that later steps remove it.
    Abandon,
    /// Look again later.
    Wait,
    Perform(Action),
}

/// Any action may be interrupted, and all except `Forward` may be repeated.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Action {
    CreatePause,
    StartPause,
    StopPause,
    RemovePause,
    /// Connect the owner of the namespace to one of the engine's networks.
    ConnectEngineNetwork(String),
    DisconnectEngineNetwork(String),
    Attach(Namespace),
    Detach,
    /// Withdraw the container's names from DNS, or put them back.
    SetWithdrawn(bool),
    /// Have Podman create the container's namespace.
    Initialize,
    /// Send the client's own request to the engine.
    Forward,
    /// Stop the container.
    Stop,
    /// Start a container that is [blocked](Phase::Blocked), or that has been stopped for a restart.
    Resume,
    RemoveContainer,
    RemoveRecord,
}

/// What a worker knows about its current pass. None of it outlives the pass.
#[derive(Debug, Default)]
pub(super) struct Pass {
    /// Whether the pending request has arrived in this pass, so that it can be forwarded.
    pub(super) has_client: bool,
    /// Whether a client is waiting for what a stopped container holds.
    pub(super) is_urgent: bool,
    /// For how long the engine has been giving the same answers.
    pub(super) unchanged_for: Duration,
    pub(super) results: BTreeMap<Action, Result<(), ApiError>>,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Outcome {
    NotTried,
    Done,
    Refused,
    /// There was no answer, so the action may have happened, or may still happen.
    Unknown,
}

impl Pass {
    pub(super) fn outcome(&self, action: &Action) -> Outcome {
        match self.results.get(action) {
            None => Outcome::NotTried,
            Some(Ok(())) => Outcome::Done,
            Some(Err(error)) if error.is_inconclusive() => Outcome::Unknown,
            Some(Err(_)) => Outcome::Refused,
        }
    }

    /// Whether we have the client's request, and have not sent it to the engine yet.
    fn can_forward(&self) -> bool {
        self.has_client && !self.has_tried(&Action::Forward)
    }

    fn has_tried(&self, action: &Action) -> bool {
        self.results.contains_key(action)
    }

    fn has_failed(&self, action: &Action) -> bool {
        self.results.get(action).is_some_and(Result::is_err)
    }
}

/// Returns `None` if the container is as its record says.
pub(super) fn next_step(record: &Record, observed: &Observed, pass: &Pass) -> Option<Step> {
    if let Some(container) = &observed.container
        && record.container.is_empty()
    {
        return Some(Step::Identify(container.id.clone()));
    }

    let plan = Plan {
        record: &record.with_request_applied(),
        observed,
        pass,
    };
    let Some(request) = &record.request else {
        return plan.upkeep();
    };

    let step = plan.for_request(request);
    if step == Step::Wait {
        return plan.upkeep().or(Some(step));
    }

    let Step::Perform(action) = &step else {
        return Some(step);
    };
    Some(match pass.outcome(action) {
        Outcome::NotTried | Outcome::Done => step,
        // Giving up would leave a container stopped whose user wants it to run.
        Outcome::Unknown if *request == Request::StopAndStart => Step::Wait,
        Outcome::Unknown | Outcome::Refused => plan.give_up(request),
    })
}

struct Plan<'a> {
    record: &'a Record,
    observed: &'a Observed,
    pass: &'a Pass,
}

impl Plan<'_> {
    fn for_request(&self, request: &Request) -> Step {
        let Some(container) = &self.observed.container else {
            return self.without_container(request);
        };

        match request {
            Request::Create => commit_after(self.update_networks(container)),
            Request::Start | Request::Restart | Request::Console => {
                self.for_start(request, container)
            }
            Request::StopAndStart => self.for_stop_and_start(container),
            Request::Stop => self.for_stop(container),
            Request::StopAgain => match self.stop_again(container) {
                Some(action) => Step::Perform(action),
                None => self.for_stop(container),
            },
            Request::ConnectOverlay(_) | Request::DisconnectOverlay(_) => {
                commit_after(self.attach_running(container))
            }
            Request::ConnectEngineNetwork(network, _) => {
                self.for_engine_connect(network, container)
            }
            Request::DisconnectEngineNetwork(_) => self.for_engine_disconnect(container),
        }
    }

    /// The engine has no such container: either it is gone, or it has yet to be created.
    fn without_container(&self, request: &Request) -> Step {
        let forwarded = self.pass.outcome(&Action::Forward);

        // With `--rm`, a short program may have run and been removed before we look again.
        let has_nothing_more_to_do = !matches!(request, Request::Create | Request::StopAndStart);
        if forwarded == Outcome::Done && has_nothing_more_to_do {
            return Step::Commit;
        }

        let has_existed = !self.record.container.is_empty();
        if has_existed || forwarded == Outcome::Refused {
            return Step::Abandon;
        }
        if !self.pass.can_forward() {
            return self.expect(LATE_CREATE);
        }

        // Podman needs the pause container first. Docker copies its hostname, which defaults to the
        // container's ID, so there it comes second.
        if self.observed.is_podman && self.observed.pause == Pause::Missing {
            return Step::Perform(Action::CreatePause);
        }
        Step::Perform(Action::Forward)
    }

    /// Handles the requests for which the engine needs the container's namespace.
    fn for_start(&self, request: &Request, container: &Container) -> Step {
        if self.pass.can_forward() {
            if container.is_up() && *request != Request::Restart {
                return Step::Perform(Action::Forward);
            }
            return Step::Perform(self.prepare_start(container).unwrap_or(Action::Forward));
        }

        // Once the program has been started, its caller would run it again after an error. So the request
        // then fails only if the container is still running, and lacks a network.
        let forwarded = self.pass.outcome(&Action::Forward);
        let has_new_run = container.run != self.record.requested_after;
        let is_already_up =
            *request == Request::Start && container.is_up() && forwarded != Outcome::Refused;
        if forwarded == Outcome::Done || has_new_run || is_already_up {
            return commit_after(self.attach_running(container));
        }

        if forwarded == Outcome::Refused {
            return Step::Abandon;
        }

        // A start is never sent again, because the user may have stopped the container since.
        self.expect(LATE_REQUEST)
    }

    /// `Forward` only stops the container here. The start is our own `Resume`, so a new daemon can complete it.
    fn for_stop_and_start(&self, container: &Container) -> Step {
        // While the client is waiting, a new run may also be the restart policy's, which does not count.
        let has_started = match self.pass.outcome(&Action::Resume) {
            Outcome::Done => true,
            Outcome::NotTried if self.pass.has_client => false,
            Outcome::NotTried | Outcome::Refused | Outcome::Unknown => {
                container.run != self.record.requested_after
            }
        };
        if has_started {
            return commit_after(self.attach_running(container));
        }

        if container.is_up() && self.pass.has_client {
            return match self.pass.outcome(&Action::Forward) {
                Outcome::Done => self.stop_again(container).map_or(Step::Wait, Step::Perform),
                Outcome::NotTried | Outcome::Refused | Outcome::Unknown => {
                    Step::Perform(Action::Forward)
                }
            };
        }

        // The stop or the start of an earlier pass may still be under way.
        let may_be_busy = !self.pass.has_client
            && !self.pass.has_tried(&Action::StartPause)
            && (container.is_up() || self.observed.pause == Pause::Running);
        if may_be_busy && self.pass.unchanged_for < LATE_REQUEST {
            return Step::Wait;
        }

        // Its stop has been lost or takes long. We cannot tell which, so the engine has to do both steps.
        if container.phase == Phase::Running(Namespace::OfPause) {
            return Step::Perform(Action::Resume);
        }
        Step::Perform(self.prepare_start(container).unwrap_or(Action::Resume))
    }

    fn for_stop(&self, container: &Container) -> Step {
        if container.is_up() {
            return self.expect(LATE_REQUEST);
        }

        // The engine ignores the stop of a container that is waiting for us, so we have to remember it.
        if container.should_resume(self.record) {
            return Step::KeepStopped(container.run.clone());
        }
        Step::Commit
    }

    /// Podman ignores a stop between two runs, which is where it finds a crash loop most of the time. Without the
    /// pause container it cannot begin another run, so a second stop is final.
    fn stop_again(&self, container: &Container) -> Option<Action> {
        if !self.observed.is_podman {
            return None;
        }

        let may_run = container.is_up() || container.phase == Phase::Blocked;
        if may_run
            && self.observed.pause == Pause::Running
            && !self.pass.has_tried(&Action::StopPause)
        {
            return Some(Action::StopPause);
        }
        (container.is_up() && !self.pass.has_tried(&Action::Stop)).then_some(Action::Stop)
    }

    fn for_engine_connect(&self, network: &str, container: &Container) -> Step {
        let connect = Action::ConnectEngineNetwork(network.to_owned());
        let outcome = self.pass.outcome(&connect);
        let is_connected = self.observed.engine_networks.contains_key(network);

        // An attempt that got no answer is left to a later pass. Old versions of Docker list a half-made
        // connection until another attempt completes it.
        if outcome == Outcome::Unknown && !is_connected {
            return Step::Wait;
        }
        if self.record.has_pause() {
            return commit_after(self.update_networks(container));
        }

        // The engine keeps a container's own connection whether or not we can adapt to it, so that is left
        // to the upkeep.
        let is_needed = match outcome {
            // A client's request goes to the engine in any case, because it may have new settings.
            Outcome::NotTried => self.pass.has_client || !is_connected,
            Outcome::Refused => true,
            Outcome::Done | Outcome::Unknown => false,
        };
        commit_after(is_needed.then_some(connect))
    }

    fn for_engine_disconnect(&self, container: &Container) -> Step {
        if self.record.has_pause() {
            return commit_after(self.update_networks(container));
        }

        if self.pass.has_client && self.pass.outcome(&Action::Forward) != Outcome::Done {
            return Step::Perform(Action::Forward);
        }
        commit_after(self.attach_running(container))
    }

    /// Returns what has to happen next until the pause container is in the recorded networks. The engine checks
    /// their settings only when they are connected, so this cannot wait until the container starts.
    fn update_networks(&self, container: &Container) -> Option<Action> {
        if self.observed.pause == Pause::Missing && !self.record.engine_endpoints.is_empty() {
            return Some(Action::CreatePause);
        }
        self.memberships()
            .next()
            .or_else(|| self.attach_running(container))
    }

    /// Keeps everything in place for a request that the engine may still be working on.
    fn expect(&self, limit: Duration) -> Step {
        if self.pass.unchanged_for < limit {
            Step::Wait
        } else {
            Step::Abandon
        }
    }

    /// As in Docker, no container remains of a failed `create`, or of a failed start with `--rm`.
    fn give_up(&self, request: &Request) -> Step {
        let is_unwanted = self.observed.container.as_ref().is_some_and(|container| {
            let is_idle = matches!(container.phase, Phase::Stopped | Phase::Initialized(_));
            *request == Request::Create
                || (*request == Request::Start && container.auto_remove && is_idle)
        });

        if is_unwanted && self.pass.has_client && !self.pass.has_tried(&Action::RemoveContainer) {
            return Step::Perform(Action::RemoveContainer);
        }
        Step::Abandon
    }

    /// Returns what has to happen next before the engine may start the program.
    fn prepare_start(&self, container: &Container) -> Option<Action> {
        if let Phase::Initialized(namespace) = container.phase {
            return self.attach(namespace);
        }

        // Docker cannot create a namespace ahead of the start, and needs the resolver gate instead.
        if !self.record.has_pause() {
            let is_stopped = matches!(container.phase, Phase::Stopped | Phase::Blocked);
            return (self.observed.is_podman && is_stopped).then_some(Action::Initialize);
        }

        // Each start gets a new namespace, and we only know that of one which this pass has created.
        let is_unused = self.pass.outcome(&Action::StartPause) == Outcome::Done;

        // A pause container that does not start may refer to something that is gone, such as the path of an
        // earlier release. Podman does not let us replace it.
        let is_worth_replacing = (self.pass.has_failed(&Action::StartPause)
            || self.observed.lacks_ports)
            && !self.pass.has_tried(&Action::CreatePause)
            && !self.observed.is_podman;

        match self.observed.pause {
            Pause::Running if is_unused => self
                .memberships()
                .chain(self.attach(Namespace::OfPause))
                .next(),
            Pause::Running | Pause::Broken => Some(Action::StopPause),
            Pause::Missing => Some(Action::CreatePause),
            Pause::Stopped if self.observed.attached != Attached::No => Some(Action::Detach),
            Pause::Stopped if is_worth_replacing => Some(Action::RemovePause),
            Pause::Stopped => self.memberships().next().or(Some(Action::StartPause)),
        }
    }

    /// Returns what the container needs in its present state, apart from any request.
    fn upkeep(&self) -> Option<Step> {
        let is_requested = self.record.request.is_some();
        let container = self.observed.container.as_ref();
        let Some(container) = container.filter(|_| self.needs_us()) else {
            if is_requested {
                return None;
            }

            let pause = (self.observed.pause != Pause::Missing).then_some(Action::RemovePause);
            let may_return =
                self.observed.container.is_some() && !self.record.former_endpoints.is_empty();
            return self
                .first_of(self.detach().into_iter().chain(pause))
                .or_else(|| self.first_of((!may_return).then_some(Action::RemoveRecord)));
        };

        match container.phase {
            Phase::Running(namespace) if self.needs_restart(container) => {
                // A client may be about to stop it.
                if is_requested || self.pass.has_client || self.pass.is_urgent {
                    return self.while_running(namespace).or(Some(Step::Wait));
                }
                Some(Step::Restart)
            }
            Phase::Running(namespace) => self.while_running(namespace),
            // No event announces that the engine's attempt has failed, so we keep looking.
            Phase::Restarting => self.during_back_off(container).or(Some(Step::Wait)),
            _ if is_requested => None,
            _ if container.should_resume(self.record) => {
                self.resume(container).or(Some(Step::Wait))
            }
            Phase::Blocked | Phase::Stopped | Phase::Initialized(_) => {
                let step = if container.stays_stopped && !container.is_kept_stopped(self.record) {
                    Step::KeepStopped(container.run.clone())
                } else {
                    self.release(container)?
                };

                // A `docker restart` at the engine's socket looks like this for a moment.
                let is_final = self.pass.is_urgent || self.pass.unchanged_for >= RESTART_GRACE;
                Some(if is_final { step } else { Step::Wait })
            }
        }
    }

    fn while_running(&self, namespace: Namespace) -> Option<Step> {
        let mut actions = Vec::new();
        if namespace == Namespace::OfPause {
            actions.extend(self.memberships());
        } else if self.observed.pause == Pause::Running && self.record.request.is_none() {
            actions.push(Action::StopPause);
        }

        actions.extend(self.attach(namespace));
        actions.extend(self.set_withdrawn(false));
        self.first_of(actions)
    }

    /// Whether a running container needs a new namespace, and cannot get one in any other way.
    fn needs_restart(&self, container: &Container) -> bool {
        // Only a policy tells us that the program may be run again. With `--rm`, our stop would remove it.
        if !container.has_policy || container.auto_remove {
            return false;
        }

        // Docker has ended its back-off just before we stopped the pause container, which has taken the engine's
        // networks with it.
        let is_cut_off = container.phase == Phase::Running(Namespace::Own)
            && self.pass.has_tried(&Action::StopPause);
        let cannot_wait = self.observed.is_podman || is_cut_off;
        self.observed.lacks_ports || (self.observed.renewal == Renewal::Due && cannot_wait)
    }

    /// Keeps a namespace ready for the engine's next attempt, and makes it a new one in a crash loop.
    fn during_back_off(&self, container: &Container) -> Option<Step> {
        let Observed { pause, renewal, .. } = *self.observed;
        if renewal == Renewal::NotNeeded || self.observed.is_podman || !container.has_policy {
            return self.first_of(self.attach_running(container));
        }

        // As in Docker, the next attempt should fail rather than run without its networks.
        if self.pass.has_failed(&Action::Attach(Namespace::OfPause)) {
            return self.release(container);
        }
        if renewal == Renewal::Due || pause != Pause::Running {
            return self.first_of(self.prepare_start(container));
        }
        self.first_of(
            self.memberships()
                .chain(self.attach(Namespace::OfPause))
                .chain(self.set_withdrawn(true)),
        )
    }

    /// Starts a container on the engine's behalf. It stays blocked if that fails, so a later pass tries again.
    fn resume(&self, container: &Container) -> Option<Step> {
        // If the pause container is running, an earlier start may still arrive and join it.
        let (delay, has_begun) = if self.observed.pause == Pause::Running {
            (LATE_REQUEST, self.pass.has_tried(&Action::StartPause))
        } else {
            (RESTART_GRACE, !self.pass.results.is_empty())
        };
        if !has_begun && self.pass.unchanged_for < delay {
            return None;
        }

        let action = self.prepare_start(container).unwrap_or(Action::Resume);
        let cannot_start = self.pass.has_failed(&Action::Attach(Namespace::OfPause));
        match self.pass.outcome(&Action::Resume) {
            Outcome::NotTried if !cannot_start => self.first_of([action]),
            Outcome::NotTried | Outcome::Refused => self.release(container),
            Outcome::Done | Outcome::Unknown => None,
        }
    }

    /// Gives up the addresses, the ports and the namespace of a container that does not run.
    fn release(&self, container: &Container) -> Option<Step> {
        let is_unused = matches!(self.observed.pause, Pause::Running | Pause::Broken)
            && !matches!(container.phase, Phase::Initialized(_));
        let pause = is_unused.then_some(Action::StopPause);
        self.first_of(self.detach().into_iter().chain(pause))
    }

    /// Picks one of these actions. One that has failed is left for a later pass, and does not hold up the others.
    fn first_of(&self, actions: impl IntoIterator<Item = Action>) -> Option<Step> {
        let mut step = None;
        for action in actions {
            if !self.pass.has_failed(&action) {
                return Some(Step::Perform(action));
            }
            step = Some(Step::Wait);
        }
        step
    }

    /// The changes that put the pause container into exactly the recorded networks of the engine.
    fn memberships(&self) -> impl Iterator<Item = Action> {
        let wanted = &self.record.engine_endpoints;
        let mut actions = Vec::new();

        for (network, has_name) in &self.observed.engine_networks {
            // Settings and aliases cannot be changed, so the container has to be disconnected and connected again.
            let has_new_settings = self.pass.has_tried(&Action::CreatePause)
                || matches!(&self.record.request, Some(Request::ConnectEngineNetwork(name, _)) if name == network);
            let has_connected = self
                .pass
                .has_tried(&Action::ConnectEngineNetwork(network.clone()));
            let is_outdated = !has_name || (has_new_settings && !has_connected);

            // Docker does not combine `none` with other networks, but it is harmless on its own.
            let is_harmless = network == "none" && wanted.is_empty();
            if !is_harmless && (is_outdated || !wanted.contains_key(network)) {
                actions.push(Action::DisconnectEngineNetwork(network.clone()));
            }
        }

        for network in wanted.keys() {
            if !self.observed.engine_networks.contains_key(network) {
                actions.push(Action::ConnectEngineNetwork(network.clone()));
            }
        }
        actions.into_iter()
    }

    fn attach_running(&self, container: &Container) -> Option<Action> {
        match container.phase {
            _ if !self.needs_us() => self.detach(),
            Phase::Running(namespace) => self.attach(namespace),
            Phase::Restarting if self.observed.pause == Pause::Running => {
                self.attach(Namespace::OfPause)
            }
            Phase::Restarting | Phase::Stopped | Phase::Blocked | Phase::Initialized(_) => None,
        }
    }

    fn attach(&self, namespace: Namespace) -> Option<Action> {
        // A client that opens the console could not show the error, so this is left to the start.
        let is_early = self.pass.has_client && self.record.request == Some(Request::Console);
        let is_needed = self.observed.attached != Attached::To(namespace) && !is_early;
        is_needed.then_some(Action::Attach(namespace))
    }

    fn set_withdrawn(&self, is_withdrawn: bool) -> Option<Action> {
        let is_needed =
            self.observed.is_withdrawn != is_withdrawn && !self.record.endpoints.is_empty();
        is_needed.then_some(Action::SetWithdrawn(is_withdrawn))
    }

    fn detach(&self) -> Option<Action> {
        (self.observed.attached != Attached::No).then_some(Action::Detach)
    }

    /// A container without a pause container is left to the engine once it has left its last overlay network.
    fn needs_us(&self) -> bool {
        self.record.has_pause() || !self.record.endpoints.is_empty()
    }
}

/// Performs the action that the request still needs, or commits the request if there is none.
fn commit_after(needed: Option<Action>) -> Step {
    needed.map_or(Step::Commit, Step::Perform)
}

/// How long a stopped container keeps its namespace, in case the engine starts it again.
const RESTART_GRACE: Duration = Duration::from_secs(1);
/// How long a responsive engine may take to act on a request whose answer we did not get. A pending start holds
/// addresses and ports, whereas a pending creation holds only a directory.
const LATE_REQUEST: Duration = Duration::from_secs(15);
const LATE_CREATE: Duration = Duration::from_secs(45);
