//! The evidence about one node, and the state that follows from it.

use std::time::{Duration, Instant};

use super::{absent::PeerState, check::HostAnswer, round_trip::Link};

#[derive(Debug)]
pub(super) struct Peer {
    pub(super) daemon: Daemon,
    pub(super) host: Host,
    pub(super) link: Link,
    /// Whether the leader has marked the node as down.
    pub(super) is_down: bool,
    /// The last report of another manager that reaches the host, while it is recent.
    pub(super) reported: Option<Instant>,
    pub(super) next_check: Instant,
}

/// What gossip says about a node's daemon.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Daemon {
    Alive,
    Unseen,
    Suspected,
    Dead,
    Left,
}

/// What our checks say about a node's host.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Host {
    /// No check has failed since its last echo.
    Forwarding,
    /// It responds to connections, but has lost its rules.
    NotForwarding,
    /// A check got no response, and no echo has arrived since.
    Silent {
        /// Whether it is also known to have lost its rules, which matters if the silence turns out to be a delay.
        lacks_rules: bool,
    },
}

impl Peer {
    /// Checks start as soon as a node is suspected, so that the result is ready when gossip declares it
    /// dead.
    pub(super) fn new(now: Instant, daemon: Daemon) -> Self {
        let next_check = if daemon == Daemon::Unseen {
            now + JOIN_TIME
        } else {
            now
        };

        Self {
            daemon,
            host: Host::Forwarding,
            link: Link::Fast,
            is_down: false,
            reported: None,
            next_check,
        }
    }

    pub(super) fn state(&self) -> PeerState {
        match (self.daemon, self.host) {
            // The host of a suspect is only checked so that the result is ready in time.
            (Daemon::Alive | Daemon::Suspected, _) => PeerState::Up,
            (Daemon::Left, _) => PeerState::Left,

            // The leader's decision overrides our own checks.
            (Daemon::Dead, _) if self.is_down => PeerState::Silent,
            (Daemon::Unseen, _) if self.is_down => PeerState::Unreachable,

            (Daemon::Dead | Daemon::Unseen, Host::Forwarding) => PeerState::Away,
            (Daemon::Dead | Daemon::Unseen, Host::NotForwarding) => PeerState::Unreachable,

            // Silence is no sign of a failure if the host may still be booting, or if another manager reaches it.
            (Daemon::Unseen, Host::Silent { .. }) => PeerState::Unreachable,
            (Daemon::Dead, Host::Silent { .. }) if self.reported.is_some() => {
                PeerState::Unreachable
            }
            (Daemon::Dead, Host::Silent { .. }) => PeerState::Silent,
        }
    }

    /// See [`AbsentMembers::gone`](super::AbsentMembers::gone).
    pub(super) fn is_gone(&self) -> bool {
        match self.daemon {
            Daemon::Alive | Daemon::Suspected => false,
            Daemon::Dead | Daemon::Unseen => self.is_down,
            Daemon::Left => true,
        }
    }

    /// The results of earlier checks last for as long as the daemon stays absent.
    pub(super) fn set_daemon(&mut self, now: Instant, daemon: Daemon) {
        if self.daemon == Daemon::Alive && daemon != Daemon::Alive {
            *self = Self {
                link: self.link,
                ..Self::new(now, daemon)
            };
        }
        if self.daemon == Daemon::Unseen && daemon != Daemon::Unseen {
            self.next_check = self.next_check.min(now);
        }
        self.daemon = daemon;
    }

    pub(super) fn handle_answer(&mut self, answer: HostAnswer) {
        if !answer.is_quick() {
            self.link.confirm_delay();
        }
        self.record(answer);
    }

    /// A late answer shows that the host was not silent after all, so it is checked again with a longer timeout.
    pub(super) fn handle_late_answer(&mut self, now: Instant, answer: HostAnswer) {
        self.host = if self.host.lacks_rules() {
            Host::NotForwarding
        } else {
            Host::Forwarding
        };
        self.record(answer);
        self.next_check = self.next_check.min(now);
    }

    fn record(&mut self, answer: HostAnswer) {
        self.host = self.host.after(answer);
        if let Some(sample) = answer.round_trip() {
            self.link.add_sample(sample);
        }
    }

    pub(super) fn needs_checks(&self) -> bool {
        self.daemon == Daemon::Alive || (!self.is_down && self.daemon != Daemon::Left)
    }

    pub(super) fn is_suspect(&self) -> bool {
        self.daemon == Daemon::Suspected
    }
}

impl Host {
    pub(super) fn is_silent(self) -> bool {
        matches!(self, Self::Silent { .. })
    }

    fn lacks_rules(self) -> bool {
        matches!(
            self,
            Self::NotForwarding | Self::Silent { lacks_rules: true }
        )
    }

    /// Only an echo ends a silence. A host that merely responds to connections again may have rebooted and
    /// lost its tasks.
    fn after(self, answer: HostAnswer) -> Self {
        match answer {
            HostAnswer::Echo(_) => Self::Forwarding,
            HostAnswer::Connection(_) => self,
            HostAnswer::NotForwarding if self.is_silent() => Self::Silent { lacks_rules: true },
            HostAnswer::NotForwarding => Self::NotForwarding,
            HostAnswer::Silence => Self::Silent {
                lacks_rules: self.lacks_rules(),
            },
        }
    }
}

/// Gives gossip time to find a node, so that a starting daemon does not check every host.
const JOIN_TIME: Duration = Duration::from_millis(250);
