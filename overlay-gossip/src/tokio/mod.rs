//! Runs a [`Membership`] on tokio, with real sockets and the system clock.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use overlay_gossip::{Config, NodeName, Profile, tokio::Agent};
//!
//! let config = Config::new(NodeName::new("a")?, Profile::Fast);
//! let (agent, mut events) = Agent::bind(config, "10.0.0.1:7946".parse()?).await?;
//! agent.join(vec!["10.0.0.2:7946".parse()?]);
//! while let Some(event) = events.recv().await {
//!     println!("{event:?}");
//! }
//! # Ok(())
//! # }
//! ```

mod budget;
mod driver;
mod events;
mod publication;
mod receive;
#[cfg(feature = "serf")]
mod serf;
mod snapshot;
mod sockets;
mod stream;
mod task;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ::tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use ::tokio::sync::oneshot;
#[doc(no_inline)]
pub use ::tokio::sync::{mpsc::error::TryRecvError, watch};
use bytes::Bytes;

use self::driver::{Driver, Handles};
pub use self::events::Events;
use self::publication::{Publication, Report};
use self::snapshot::SharedSnapshot;
pub use self::task::AgentError;
use self::task::DriverTask;
use crate::wire::packet::MAX_LABEL_LEN;
use crate::{
    Config, Key, Member, Membership, Metadata, NetworkId, NodeName, Phase, PublishError, SendError,
    Stats, TableSnapshot,
};

/// A handle to a member running in a background task, which listens on one port for UDP and TCP.
///
/// Clones control the same member. Commands are applied asynchronously but in order, and queries
/// read the latest snapshot. Dropping the last clone closes the sockets, like
/// [`shutdown`](Self::shutdown). Await [`stopped`](Self::stopped) to find out if the task fails.
#[derive(Clone, Debug)]
pub struct Agent {
    task: Arc<DriverTask>,
    snapshot: Arc<SharedSnapshot>,
    commands: UnboundedSender<Command>,
    changed: watch::Receiver<u64>,
    name: NodeName,
    addr: SocketAddr,
}

type Operation = Box<dyn FnOnce(&mut Membership, Instant) + Send>;

/// A request to the task.
enum Command {
    Call(Operation),
    Publish(Publication),
    Leave(oneshot::Sender<()>),
    Shutdown(oneshot::Sender<()>),
}

impl Agent {
    /// Binds the sockets and starts a member. Call [`join`](Self::join) to connect it to a cluster.
    ///
    /// Other members reach this one at `addr`, unless [`Config::advertise`] says otherwise, which it
    /// must behind NAT or if `addr` is a wildcard. [`Events`] reports on members and
    /// messages; to follow records, use [`changed`](Self::changed).
    ///
    /// On a host with several addresses, bind to a specific one. It is then used as the source of
    /// all outgoing traffic, which matters because members recognise each other by source address.
    ///
    /// # Errors
    ///
    /// Fails if the sockets cannot be bound, or with `InvalidInput` if both addresses are
    /// unspecified or the label is too long.
    ///
    /// # Panics
    ///
    /// Panics if called outside a tokio runtime with I/O and time enabled.
    pub async fn bind(config: Config, addr: SocketAddr) -> io::Result<(Self, Events)> {
        Self::start(config, addr, Membership::new).await
    }

    async fn start(
        mut config: Config,
        addr: SocketAddr,
        new_membership: impl FnOnce(Config, Instant, u64) -> Membership,
    ) -> io::Result<(Self, Events)> {
        if addr.ip().is_unspecified() && config.advertise.ip().is_unspecified() {
            return Err(invalid_input(
                "other members cannot reach a wildcard address; set `Config::advertise`, or bind to a specific address",
            ));
        }
        if config.label.len() > MAX_LABEL_LEN {
            return Err(invalid_input("`Config::label` is longer than 255 bytes"));
        }

        let (udp, tcp) = sockets::bind(addr).await?;
        let addr = tcp.local_addr()?;
        config.advertise = advertised_addr(addr, config.advertise);

        let name = config.name.clone();
        let snapshot = Arc::new(SharedSnapshot::default());
        let (events, received_events) = events::channel();
        let (commands, received_commands) = unbounded_channel();
        let (change_count, changed) = watch::channel(0);
        let handles = Handles {
            commands: received_commands,
            events,
            change_count,
            snapshot: Arc::clone(&snapshot),
        };
        let driver = Driver::new(config, new_membership, udp, tcp, addr.ip(), handles);

        let agent = Self {
            task: Arc::new(DriverTask::spawn(driver.run())),
            snapshot,
            commands,
            changed,
            name,
            addr,
        };
        Ok((agent, received_events))
    }

    /// The member's name.
    #[must_use]
    pub fn name(&self) -> &NodeName {
        &self.name
    }

    /// The address of the sockets.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.addr
    }

    /// Joins a cluster through `peers`, retrying each until it replies; see [`Membership::join`].
    pub fn join(&self, peers: Vec<SocketAddr>) {
        self.call(move |membership, now| {
            for peer in peers {
                membership.join(now, peer);
            }
        });
    }

    /// Leaves the cluster. Returns when the message has been gossiped, or after
    /// [`Config::leave_timeout`]. The node sends nothing from then on.
    pub async fn leave(&self) {
        let (done, left) = oneshot::channel();

        // Either step only fails if the task has stopped, in which case there is nothing to wait for.
        let _ = self.commands.send(Command::Leave(done));
        let _ = left.await;
    }

    /// Stops the member and waits until its sockets are closed. Other members will declare it dead
    /// unless it has [left](Self::leave) first.
    pub async fn shutdown(&self) {
        let (done, closed) = oneshot::channel();
        let _ = self.commands.send(Command::Shutdown(done));
        let _ = closed.await;
    }

    /// Waits until the member stops, normally because of [`shutdown`](Self::shutdown). This is
    /// cancel safe, and any number of clones may wait concurrently.
    ///
    /// # Errors
    ///
    /// [`AgentError`] if the task has failed. Its sockets are closed, and commands are ignored.
    pub async fn stopped(&self) -> Result<(), AgentError> {
        self.task.join().await
    }

    /// All known members, including this node, ordered by name.
    #[must_use]
    pub fn members(&self) -> Arc<Vec<Member>> {
        self.snapshot.members()
    }

    /// Subscribes this node to a network, so that it stores and relays that network's tables.
    pub fn join_network(&self, network: NetworkId) {
        self.call(move |membership, now| membership.join_network(now, &network));
    }

    /// Unsubscribes from a network and withdraws this node's records from it.
    pub fn leave_network(&self, network: NetworkId) {
        self.call(move |membership, now| membership.leave_network(now, &network));
    }

    /// Creates or updates one of this node's records, joining its network if necessary. Publish
    /// [`Phase::Gone`] to withdraw the record, even one from before a restart.
    ///
    /// On success, [`records`](Self::records) shows the change on this node, and gossip takes it to
    /// the others.
    ///
    /// # Errors
    ///
    /// [`PublishError`]; the record is unchanged.
    pub async fn publish(
        &self,
        network: NetworkId,
        table: &str,
        key: &str,
        phase: Phase,
        value: Bytes,
    ) -> Result<(), PublishError> {
        let (done, published) = oneshot::channel();
        let report = move |result| drop(done.send(result));
        self.publish_in_background(network, table, key, phase, value, report);
        published.await.unwrap_or(Err(PublishError::Stopped))
    }

    /// Like [`publish`](Self::publish), for code that cannot await. The result is passed to `report`,
    /// which usually runs on the agent's task and must not block.
    pub fn publish_in_background(
        &self,
        network: NetworkId,
        table: &str,
        key: &str,
        phase: Phase,
        value: Bytes,
        report: impl FnOnce(Result<(), PublishError>) + Send + 'static,
    ) {
        let publication = Publication {
            network,
            table: table.to_owned(),
            key: key.to_owned(),
            phase,
            value,
            report: Report::new(report),
        };

        // If the task has stopped, the publication is dropped, which reports that.
        let _ = self.commands.send(Command::Publish(publication));
    }

    /// Sends a message to one member; see [`Membership::send_message`].
    ///
    /// # Errors
    ///
    /// [`SendError`]; nothing was sent.
    pub async fn send_message(&self, to: NodeName, payload: Bytes) -> Result<(), SendError> {
        let (done, sent) = oneshot::channel();
        self.call(move |membership, _| {
            let _ = done.send(membership.send_message(&to, &payload));
        });
        sent.await.unwrap_or(Err(SendError::Stopped))
    }

    /// Returns a table's records, ordered by owner and key. Stale records are included, withdrawn
    /// ones are not.
    #[must_use]
    pub fn records(&self, network: &NetworkId, table: &str) -> TableSnapshot {
        self.snapshot.records(network, table)
    }

    /// Returns the networks whose [`records`](Self::records) have changed since the previous call with this
    /// `cursor`, which starts at 0. After hundreds of changes it returns `None`, and you have to read them all.
    #[must_use]
    pub fn changed_networks(&self, cursor: &mut u64) -> Option<BTreeSet<NetworkId>> {
        self.snapshot.changed_networks(cursor)
    }

    /// Returns the live nodes that have joined a network, possibly including this one, ordered by
    /// name.
    #[must_use]
    pub fn peers(&self, network: &NetworkId) -> Vec<NodeName> {
        self.snapshot.peers(network)
    }

    /// Returns a receiver that is notified whenever members, their networks or records change.
    #[must_use]
    pub fn changed(&self) -> watch::Receiver<u64> {
        self.changed.clone()
    }

    /// Replaces the cluster's keys. The first is used to encrypt, and all are tried when
    /// decrypting.
    pub fn set_keys(&self, keys: Vec<Key>) {
        self.call(move |membership, _| membership.set_keys(keys));
    }

    /// Changes this node's metadata.
    pub fn set_metadata(&self, metadata: Metadata) {
        self.call(move |membership, now| membership.set_metadata(now, metadata));
    }

    /// Returns cumulative counters and current sizes.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.snapshot.stats()
    }

    /// Reports that the application lost its own connection to a member. This raises a suspicion
    /// just as a refused connection would, which the member can refute.
    pub fn report_lost_connection(&self, name: &NodeName) {
        let name = name.clone();
        self.call(move |membership, now| membership.report_lost_connection(now, &name));
    }

    /// Extends the timeouts of members behind slow links. See [`Membership::set_round_trips`].
    pub fn set_round_trips(&self, round_trips: BTreeMap<IpAddr, Duration>) {
        self.call(move |membership, _| membership.set_round_trips(round_trips));
    }

    /// Runs `operation` on the driver task. Does nothing after [`shutdown`](Self::shutdown).
    fn call(&self, operation: impl FnOnce(&mut Membership, Instant) + Send + 'static) {
        let _ = self.commands.send(Command::Call(Box::new(operation)));
    }
}

fn invalid_input(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, message)
}

/// Fills in the unspecified parts of `advertise` from the bound address.
fn advertised_addr(bound: SocketAddr, advertise: SocketAddr) -> SocketAddr {
    let mut addr = SocketAddr::new(advertise.ip(), advertise.port());
    if addr.ip().is_unspecified() {
        addr.set_ip(bound.ip());
    }
    if addr.port() == 0 {
        addr.set_port(bound.port());
    }
    addr
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Profile;

    #[test]
    #[::tokio::main(flavor = "current_thread")]
    async fn every_handle_learns_why_the_agent_has_stopped() {
        let agent = start().await;
        agent.shutdown().await;
        assert_eq!(agent.stopped().await, Ok(()));

        let agent = start().await;
        agent.call(|_, _| panic!("a bug"));
        for handle in [agent.clone(), agent] {
            let error = handle.stopped().await.unwrap_err();
            assert_eq!(error.to_string(), "the gossip task panicked: a bug");
        }
    }

    #[test]
    #[::tokio::main(flavor = "current_thread")]
    async fn dropping_the_last_handle_ends_the_task() {
        let agent = start().await;
        let mut changed = agent.changed();
        drop(agent);

        while changed.changed().await.is_ok() {}
        assert_eq!(
            ::tokio::runtime::Handle::current()
                .metrics()
                .num_alive_tasks(),
            0
        );
    }

    async fn start() -> Agent {
        let config = Config::new(NodeName::new("a").unwrap(), Profile::Fast);
        let any_port = "127.0.0.1:0".parse().unwrap();
        Agent::bind(config, any_port).await.unwrap().0
    }
}
