//! A model of Docker and Podman with one container, and of what the node sets up for it.
//!
//! The scenarios in `swarm-bin/tests/integration/one_socket/interruptions.rs` check it against the real engines.

use std::collections::{BTreeMap, BTreeSet};

use axum::http::StatusCode;

use crate::api::app::records::{Record, Request};
use crate::api::error::ApiError;
use crate::engine::attached::plan::{
    Action, Attached, Container, Namespace, Observed, Pause, Phase, Renewal,
};

/// Namespaces are numbers.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(super) struct Model {
    pub(super) is_podman: bool,
    pub(super) container: Option<Program>,
    pub(super) pause: Option<Holder>,
    /// The engine's networks that the owner of the namespace is in, with the alias in each.
    pub(super) joined: BTreeMap<String, String>,
    pub(super) network: Option<Network>,
    /// While this is set, the engine refuses to start the program.
    pub(super) lacks_disk: bool,
    /// The node has left the swarm since the pause container was created.
    pub(super) lacks_ports: bool,
    /// A client's stop finds the container between two runs, where Podman ignores it.
    pub(super) ignores_stop: bool,
    pub(super) runs: u32,
    /// Runs that have begun before their network was ready.
    pub(super) early_runs: u32,
    /// Runs that have begun in the namespace of the previous one.
    pub(super) inherited_runs: u32,
    /// Whether a namespace has been replaced since the engine last counted a restart in a crash loop.
    is_renewed: bool,
    last_namespace: Option<u32>,
    namespaces: u32,
}

/// A container with the policy `unless-stopped`.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(super) struct Program {
    pub(super) name: String,
    pub(super) has_pause: bool,
    pub(super) namespace: Option<u32>,
    pub(super) is_running: bool,
    /// It has been started, and has not been stopped by a user since.
    pub(super) is_wanted: bool,
    /// The engine's last attempt to start it has failed because of the pause container.
    pub(super) is_blocked: bool,
    /// It has exited, and Docker's back-off has not expired yet.
    pub(super) is_restarting: bool,
    /// The engine's `RestartCount`.
    pub(super) restart_count: u32,
}

#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(super) struct Holder {
    pub(super) namespace: Option<u32>,
}

/// What the node has set up.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(super) struct Network {
    pub(super) namespace: u32,
    pub(super) overlays: BTreeSet<String>,
    /// The name and the engine's networks for which DNS and the ports are set up, unless they are broken.
    pub(super) set_up_for: Option<(String, Vec<String>)>,
    pub(super) is_withdrawn: bool,
}

/// What happens without our daemon.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Change {
    /// The program exits, and the policy starts it again before we notice.
    Exit,
    /// The program exits, and we notice during Docker's back-off.
    Fail,
    /// It does so in a crash loop, in which Docker's back-off leaves us enough time.
    FailAgain,
    /// Docker's back-off expires.
    Retry,
    Stop,
    /// `docker stop $(docker ps -q)`.
    StopAll,
    /// A `docker start` that fails, because the pause container is not running.
    FailedStart,
    Remove,
    Rename,
    KillPause,
    RemovePause,
    RestartEngine,
    /// The node leaves the swarm and joins it again.
    Rejoin,
}

impl Model {
    pub(super) fn new(is_podman: bool, has_pause: bool) -> Self {
        Self {
            is_podman,
            container: (!has_pause).then(Program::default),
            ..Self::default()
        }
    }

    pub(super) fn observe(&self, record: &Record) -> Observed {
        let container = self.container.as_ref().map(|program| Container {
            id: "id".to_owned(),
            name: program.name.clone(),
            run: self.runs.to_string(),
            phase: match program.namespace.map(|number| self.kind_of(number)) {
                Some(namespace) if program.is_running => Phase::Running(namespace),
                Some(namespace) => Phase::Initialized(namespace),
                None if program.is_restarting => Phase::Restarting,
                None if program.is_blocked && self.runs > 0 => Phase::Blocked,
                None => Phase::Stopped,
            },
            auto_remove: false,
            stays_stopped: program.has_pause
                && self.runs > 0
                && !program.is_wanted
                && !program.is_blocked,
            has_policy: program.has_pause,
            restart_count: program.restart_count,
        });

        let attached = match &self.network {
            None => Attached::No,
            Some(network) => [Namespace::OfPause, Namespace::Own]
                .into_iter()
                .find(|kind| {
                    self.number_of(*kind).is_some_and(|number| {
                        let mut complete = self.complete(record, number);
                        complete.is_withdrawn = network.is_withdrawn;
                        *network == complete
                    })
                })
                .map_or(Attached::Partly, Attached::To),
        };

        let joined = self.joined.iter();
        Observed {
            container,
            pause: match &self.pause {
                None => Pause::Missing,
                Some(pause) if pause.namespace.is_some() => Pause::Running,
                Some(_) => Pause::Stopped,
            },
            engine_networks: joined
                .map(|(network, alias)| (network.clone(), *alias == self.name()))
                .collect(),
            attached,
            is_withdrawn: self.is_withdrawn(),
            lacks_ports: self.lacks_ports,
            renewal: match &self.container {
                Some(program) if program.restart_count >= CRASH_LOOP && self.is_renewed => {
                    Renewal::Done
                }
                Some(program) if program.restart_count >= CRASH_LOOP => Renewal::Due,
                Some(_) | None => Renewal::NotNeeded,
            },
            is_podman: self.is_podman,
        }
    }

    /// The network that a container with this record needs.
    pub(super) fn complete(&self, record: &Record, namespace: u32) -> Network {
        let joined = self.joined.keys().cloned();
        Network {
            namespace,
            overlays: record
                .endpoints
                .iter()
                .map(|endpoint| endpoint.network.name.clone())
                .collect(),
            set_up_for: Some((self.name(), joined.collect())),
            is_withdrawn: false,
        }
    }

    /// Does the first half of an action, which is all that happens if it fails or is interrupted.
    pub(super) fn begin(&mut self, record: &Record, action: &Action) {
        let is_disruptive = matches!(
            action,
            Action::Attach(_)
                | Action::Detach
                | Action::ConnectEngineNetwork(_)
                | Action::DisconnectEngineNetwork(_)
        ) || (*action == Action::Forward
            && matches!(record.request, Some(Request::DisconnectEngineNetwork(_))));
        if is_disruptive && let Some(network) = &mut self.network {
            network.set_up_for = None;
        }
    }

    pub(super) fn perform(&mut self, record: &Record, action: &Action) -> Result<(), ApiError> {
        self.namespaces += 1;
        let fresh = self.namespaces;
        let name = self.name();
        let is_full = matches!(
            record.request,
            Some(Request::Create | Request::ConnectOverlay(_) | Request::ConnectEngineNetwork(..))
        );

        match action {
            Action::CreatePause => {
                require(self.pause.is_none())?;
                let initial = if self.is_podman { "podman" } else { "none" };
                self.pause = Some(Holder::default());
                self.lacks_ports = false;
                self.joined.insert(initial.to_owned(), name);
            }
            Action::StartPause => {
                self.holder()?.namespace.get_or_insert(fresh);
                self.is_renewed = true;
            }
            Action::StopPause => self.holder()?.namespace = None,
            Action::RemovePause => {
                let had_pause = self.pause.is_some();
                require(!self.is_podman || self.container.is_none())?;
                self.pause = None;
                self.joined.retain(|_, _| !had_pause);
            }
            Action::ConnectEngineNetwork(network) => {
                require(self.pause.is_some() || !record.has_pause())?;
                let joined = &mut self.joined;
                require(!is_full || network != FULL)?;
                require(!joined.contains_key(network) && !joined.contains_key("none"))?;
                joined.insert(network.clone(), name);
            }
            Action::DisconnectEngineNetwork(network) => {
                require(self.joined.remove(network).is_some())?
            }
            Action::Attach(kind) => {
                let mut network = self.complete(record, self.number_of(*kind).ok_or_else(refused)?);
                let is_refused = is_full && network.overlays.remove(FULL);
                network.is_withdrawn = self.is_withdrawn();
                self.network = Some(network);
                require(!is_refused)?;
            }
            Action::Detach => self.network = None,
            Action::SetWithdrawn(is_withdrawn) => {
                self.network.as_mut().ok_or_else(refused)?.is_withdrawn = *is_withdrawn;
            }
            Action::Initialize => {
                let of_pause = self.number_of(Namespace::OfPause);
                let namespace = if record.has_pause() {
                    of_pause.ok_or_else(refused)?
                } else {
                    fresh
                };
                self.program()?.is_blocked &= !self.lacks_disk;
                require(!self.lacks_disk)?;
                self.program()?.namespace.get_or_insert(namespace);
            }
            Action::Forward => self.forward(record)?,
            Action::Stop => self.change(Change::Stop),
            Action::Resume => self.start(record.request == Some(Request::StopAndStart))?,
            Action::RemoveContainer => self.container = None,
            Action::RemoveRecord => {}
        }
        Ok(())
    }

    fn forward(&mut self, record: &Record) -> Result<(), ApiError> {
        match record.request.as_ref().unwrap() {
            Request::Create => {
                require(!self.is_podman || self.pause.is_some())?;
                self.container.insert(Program::default()).has_pause = true;
            }
            Request::Start => self.start(false)?,
            Request::Restart => self.start(true)?,
            Request::StopAndStart if self.ignores_stop => self.change(Change::Exit),
            Request::StopAndStart => self.change(Change::Stop),
            Request::Console => {
                let namespace = self.number_of(Namespace::OfPause).ok_or_else(refused)?;
                self.program()?.namespace.get_or_insert(namespace);
            }
            Request::DisconnectEngineNetwork(network) => {
                require(self.joined.remove(network).is_some())?
            }
            request @ (Request::Stop
            | Request::StopAgain
            | Request::ConnectOverlay(_)
            | Request::DisconnectOverlay(_)
            | Request::ConnectEngineNetwork(..)) => panic!("{request:?} has nothing to forward"),
        }
        Ok(())
    }

    pub(super) fn start(&mut self, is_restart: bool) -> Result<(), ApiError> {
        self.namespaces += 1;
        let fresh = self.namespaces;
        let of_pause = self.number_of(Namespace::OfPause);
        let program = self.container.as_mut().ok_or_else(refused)?;
        if program.is_running {
            if !is_restart {
                return Ok(());
            }
            program.is_running = false;
            program.namespace = None;
        }

        let namespace = program.namespace.or(if program.has_pause {
            of_pause
        } else {
            Some(fresh)
        });
        program.is_blocked = namespace.is_none();
        program.is_restarting = false;
        require(namespace.is_some() && !self.lacks_disk)?;

        program.namespace = namespace;
        program.is_running = true;
        program.is_wanted = true;
        program.restart_count = 0;
        self.runs += 1;
        self.inherited_runs += u32::from(self.last_namespace == namespace);
        self.last_namespace = namespace;

        let is_ready = self.network.as_ref().is_some_and(|network| {
            Some(network.namespace) == namespace && network.set_up_for.is_some()
        });
        self.early_runs += u32::from(program.has_pause && !is_ready);
        Ok(())
    }

    /// The engine's errors are ignored, because they go to someone else.
    pub(super) fn change(&mut self, change: Change) {
        let nothing = &Record::default();
        if matches!(
            change,
            Change::StopAll | Change::KillPause | Change::RestartEngine
        ) {
            let _ = self.perform(nothing, &Action::StopPause);
        }

        match (change, &mut self.container) {
            (Change::Exit, Some(program)) if program.is_running => drop(self.start(true)),
            (Change::Fail | Change::FailAgain, Some(program)) if program.is_running => {
                program.is_running = false;
                program.namespace = None;
                program.is_restarting = true;
                program.restart_count += if change == Change::Fail {
                    1
                } else {
                    CRASH_LOOP
                };
                self.is_renewed = false;
                if self.is_podman {
                    self.change(Change::Retry);
                }
            }
            (Change::Retry, Some(program)) if program.is_restarting => {
                let count = program.restart_count;
                let _ = self.start(true);
                self.program().unwrap().restart_count = count;
            }
            (Change::RestartEngine, Some(program)) if program.is_wanted => drop(self.start(true)),
            (Change::Stop | Change::StopAll, Some(program))
                if program.is_running || program.is_restarting =>
            {
                program.is_restarting = false;
                program.is_running = false;
                program.is_wanted = false;
                program.namespace = None;
            }
            (Change::FailedStart, _) => drop(self.start(false).unwrap_err()),
            (Change::Rename, Some(program)) => program.name.push('2'),
            (Change::Remove, _) => self.container = None,
            (Change::RemovePause, _) => drop(self.perform(nothing, &Action::RemovePause)),
            (Change::Rejoin, _) => self.network = self.network.take().map(|_| Network::default()),
            _ => {}
        }
    }

    pub(super) fn is_running(&self) -> bool {
        self.container
            .as_ref()
            .is_some_and(|program| program.is_running)
    }

    pub(super) fn is_withdrawn(&self) -> bool {
        self.network
            .as_ref()
            .is_some_and(|network| network.is_withdrawn)
    }

    pub(super) fn number_of(&self, kind: Namespace) -> Option<u32> {
        match kind {
            Namespace::OfPause => self.pause.as_ref()?.namespace,
            Namespace::Own => self.container.as_ref()?.namespace,
        }
    }

    fn kind_of(&self, number: u32) -> Namespace {
        if self.number_of(Namespace::OfPause) == Some(number) {
            Namespace::OfPause
        } else {
            Namespace::Own
        }
    }

    fn name(&self) -> String {
        self.container
            .as_ref()
            .map(|program| program.name.clone())
            .unwrap_or_default()
    }

    fn program(&mut self) -> Result<&mut Program, ApiError> {
        self.container.as_mut().ok_or_else(refused)
    }

    fn holder(&mut self) -> Result<&mut Holder, ApiError> {
        self.pause.as_mut().ok_or_else(refused)
    }
}

fn require(condition: bool) -> Result<(), ApiError> {
    condition.then_some(()).ok_or_else(refused)
}

pub(super) fn refused() -> ApiError {
    ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, "refused")
}

/// A network, of either kind, that has no address left when a container asks to be in it.
pub(super) const FULL: &str = "full";
/// The engine's count from which a container is in a crash loop.
const CRASH_LOOP: u32 = 6;
