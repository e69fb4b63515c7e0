use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use overlay_core::Vni;
use overlay_core::seal::{Seal, Session};

use super::config::UserNetwork;
use super::error::UserPlaneError;
use super::event_loop::{EventLoop, Shared};
use super::stats::UserPlaneStats;
use crate::keeper::SocketKeeper;

/// The tunnels of a node's user-space networks, each with a thread and sockets of its own. They stop
/// on drop.
///
/// Call its methods in the network namespace of the tunnels, with `CAP_NET_ADMIN` and `CAP_NET_RAW`.
/// They wait for a busy network to finish its current batch.
pub struct UserPlane {
    sender: IpAddr,
    session: Session,
    keeper: SocketKeeper,
    running: BTreeMap<Vni, Running>,
    /// The counters of networks that have stopped. Without them, a network that returns within the session
    /// would reuse nonces.
    idle_seals: BTreeMap<Vni, Seal>,
    /// What the stopped networks have counted, except for that which is still in their seals.
    past_stats: UserPlaneStats,
    shared: Arc<Shared>,
}

struct Running {
    applied: UserNetwork,
    event_loop: EventLoop,
}

impl UserPlane {
    /// Creates a data plane without networks.
    ///
    /// `sender` is this node's source address as its peers see it, which is an input to key derivation.
    /// `session` must be newer than any that the node has used before. `keeper` holds the sockets that
    /// receive, so that packets queue up during a restart.
    #[must_use]
    pub fn new(sender: IpAddr, session: Session, keeper: SocketKeeper) -> Self {
        Self {
            sender,
            session,
            keeper,
            running: BTreeMap::new(),
            idle_seals: BTreeMap::new(),
            past_stats: UserPlaneStats::default(),
            shared: Arc::new(Shared::new()),
        }
    }

    /// Starts, restarts or updates a network, and returns whether anything has changed.
    ///
    /// # Errors
    /// Fails if the network is invalid or cannot be started. It then forwards nothing, because its
    /// former configuration may lack encryption or list an endpoint that is gone.
    pub fn set_network(&mut self, vni: Vni, network: UserNetwork) -> Result<bool, UserPlaneError> {
        let running = self.running.get_mut(&vni);
        let outcome = match running.filter(|running| !running.event_loop.has_failed()) {
            Some(running) if running.applied == network => return Ok(false),
            Some(running) if running.can_become(&network) => running.update(network),
            Some(_) | None => self.restart(vni, network),
        };
        if outcome.is_err() {
            self.stop(vni);
        }
        outcome.map(|()| true)
    }

    /// The networks whose thread has ended. [`set_network`](Self::set_network) restarts them.
    pub fn failed_networks(&self) -> impl Iterator<Item = Vni> {
        let running = self.running.iter();
        running.filter_map(|(vni, running)| running.event_loop.has_failed().then_some(*vni))
    }

    /// Stops the networks for which `is_wanted` returns `false`, and forgets their keys.
    pub fn retain_networks(&mut self, is_wanted: impl Fn(Vni) -> bool) {
        let all: Vec<Vni> = self.running.keys().copied().collect();
        for vni in all.into_iter().filter(|vni| !is_wanted(*vni)) {
            self.stop(vni);
        }
    }

    /// Begins a [new session](Seal::set_session) in all networks, if it is newer than the current one.
    pub fn set_session(&mut self, session: Session) {
        if session <= self.session {
            return;
        }
        self.session = session;

        if self.needs_new_session() {
            for seal in std::mem::take(&mut self.idle_seals).values() {
                self.past_stats.add_seal(seal.stats());
            }
        }
        self.for_each_seal(|seal| {
            let _ = seal.set_session(session); // all of them are in the former session
        });
    }

    /// Whether so many networks have come and gone that their counters should be freed, which takes a
    /// new session.
    #[must_use]
    pub fn needs_new_session(&self) -> bool {
        self.idle_seals.len() > MAX_IDLE_SEALS
    }

    /// Replaces the address that was given to [`new`](Self::new).
    pub fn set_sender(&mut self, sender: IpAddr) {
        if sender != self.sender {
            self.sender = sender;
            self.for_each_seal(|seal| seal.set_sender(sender));
        }
    }

    /// Returns the cumulative counters.
    #[must_use]
    pub fn stats(&self) -> UserPlaneStats {
        let mut stats = self.past_stats.clone();
        for seal in self.idle_seals.values() {
            stats.add_seal(seal.stats());
        }
        for running in self.running.values() {
            let forwarder = running.event_loop.forwarder();
            forwarder.add_stats(&mut stats);
            stats.add_seal(forwarder.seal.stats());
        }
        stats
    }

    fn restart(&mut self, vni: Vni, network: UserNetwork) -> Result<(), UserPlaneError> {
        self.stop(vni);

        let mut event_loop = EventLoop::open(vni, &network, &self.keeper, &self.shared)?;
        let idle = self.idle_seals.remove(&vni);
        event_loop.forwarder().seal = idle.unwrap_or_else(|| Seal::new(self.sender, self.session));

        // Inherited sockets have packets waiting, so the thread starts last.
        let configured = event_loop.forwarder().configure(&network);
        let started = configured.and_then(|()| event_loop.start());

        // Even after a failure, so that `stop` gets the seal back.
        let running = Running {
            applied: network,
            event_loop,
        };
        self.running.insert(vni, running);
        started
    }

    fn stop(&mut self, vni: Vni) {
        if let Some(running) = self.running.remove(&vni) {
            let mut forwarder = running.event_loop.forwarder();
            forwarder.add_stats(&mut self.past_stats);
            self.idle_seals.insert(vni, forwarder.close());
        }
    }

    fn for_each_seal(&mut self, change: impl Fn(&mut Seal)) {
        self.idle_seals.values_mut().for_each(&change);
        for running in self.running.values() {
            change(&mut running.event_loop.forwarder().seal);
        }
    }
}

impl Running {
    fn can_become(&self, network: &UserNetwork) -> bool {
        self.applied.sockets == network.sockets
            && self.applied.keys.is_some() == network.keys.is_some()
    }

    fn update(&mut self, network: UserNetwork) -> Result<(), UserPlaneError> {
        self.applied = network;
        self.event_loop.forwarder().configure(&self.applied)
    }
}

impl Drop for UserPlane {
    /// Stops all threads before it waits for any, because each may need a while to close its sockets.
    fn drop(&mut self) {
        let running = std::mem::take(&mut self.running).into_values();
        let threads: Vec<_> = running
            .filter_map(|running| running.event_loop.stop())
            .collect();
        for thread in threads {
            let _ = thread.join(); // a panic has already been printed
        }
    }
}

impl fmt::Debug for UserPlane {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UserPlane")
            .field("networks", &self.running.keys())
            .finish_non_exhaustive()
    }
}

/// Each takes about 2 kB.
const MAX_IDLE_SEALS: usize = 1024;
