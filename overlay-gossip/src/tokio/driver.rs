//! The task that owns the membership and its sockets.
#![expect(clippy::disallowed_methods, reason = "the driver reads the clock")]

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::net::{IpAddr, SocketAddr};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use ::tokio::net::{TcpListener, TcpStream, UdpSocket};
use ::tokio::sync::mpsc::{Receiver, UnboundedReceiver, channel};
use ::tokio::sync::{oneshot, watch};
use ::tokio::task::JoinSet;
use bytes::Bytes;

use super::Command;
use super::events::EventSender;
use super::publication::{Publication, Report};
use super::receive::try_receive;
use super::snapshot::SharedSnapshot;
use super::stream::{StreamEvent, Streams};
use crate::{
    Action, Changes, Config, Event, Input, Member, Membership, NetworkId, NodeName, Output,
    RecordKey, StreamId, TableSnapshot,
};

pub(super) struct Driver {
    membership: Membership,
    udp: UdpSocket,
    tcp: TcpListener,
    handles: Handles,
    streams: Streams,
    stream_events: Receiver<StreamEvent>,
    /// Tasks of the TCP connections.
    tasks: JoinSet<()>,
    replies: BTreeMap<StreamId, oneshot::Sender<Bytes>>,
    last_stream: u64,
    /// Callers that wait until this node has left.
    leave_waiters: Vec<oneshot::Sender<()>>,
    /// Callers whose record is published, and that wait until the snapshot of its table shows it.
    publishers: Vec<((NetworkId, String), Report)>,
    /// Tables whose snapshot is outdated.
    outdated_tables: BTreeSet<(NetworkId, String)>,
    /// When whole tables may next be reread. This bounds the CPU time spent on large, busy tables.
    next_snapshot: Instant,
}

/// The driver's side of its channels to [`Agent`](super::Agent).
pub(super) struct Handles {
    pub(super) commands: UnboundedReceiver<Command>,
    pub(super) events: EventSender,
    pub(super) change_count: watch::Sender<u64>,
    pub(super) snapshot: Arc<SharedSnapshot>,
}

impl Driver {
    pub(super) fn new(
        mut config: Config,
        new_membership: impl FnOnce(Config, Instant, u64) -> Membership,
        udp: UdpSocket,
        tcp: TcpListener,
        source: IpAddr,
        handles: Handles,
    ) -> Self {
        // Default to the time, which makes a restarted node's records newer than its old ones
        // without storing anything.
        if config.generation == 0 {
            let since_1970 = SystemTime::now()
                .duration_since(SystemTime::UNIX_EPOCH)
                .unwrap_or_default();
            config.generation = u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX);
        }

        let (sender, stream_events) = channel(1);
        let streams = Streams::new(sender, source, config.max_stream_len, config.tcp_timeout);
        let now = now();
        let mut driver = Self {
            membership: new_membership(config, now, rand::random()),
            udp,
            tcp,
            handles,
            streams,
            stream_events,
            tasks: JoinSet::new(),
            replies: BTreeMap::new(),
            last_stream: 0,
            leave_waiters: Vec::new(),
            publishers: Vec::new(),
            outdated_tables: BTreeSet::new(),
            next_snapshot: now,
        };

        // Callers can read the snapshot before the task has run.
        driver.update_snapshot();
        driver
    }

    /// Runs until [`Command::Shutdown`], or until all agents are dropped.
    pub(super) async fn run(mut self) {
        let mut buf = vec![0; MAX_DATAGRAM_LEN];
        loop {
            // The snapshot comes first, so that it already shows what an event reports, or what a
            // lagging reader has missed.
            let events = self.handle_outputs().await;
            self.update_snapshot();
            self.send_events(events);
            self.confirm_publications();

            let deadline = self.deadline();
            ::tokio::select! {
                // Unlike `readable`, this yields to other tasks during a flood.
                _ = poll_fn(|context| self.udp.poll_recv_ready(context)) => self.on_datagrams(&mut buf),
                Some(event) = self.stream_events.recv() => self.on_stream_event(event),
                command = self.handles.commands.recv() => {
                    let Some(command) = command else { return };
                    if let ControlFlow::Break(done) = self.on_commands(command) {
                        // Close the sockets before replying, because the caller may rebind the port
                        // immediately.
                        drop(self);
                        let _ = done.send(());
                        return;
                    }
                }
                accepted = self.tcp.accept() => match accepted {
                    Ok((stream, from)) => self.on_connection(stream, from),
                    // We have probably run out of file descriptors, so back off instead of
                    // spinning.
                    Err(_) => ::tokio::time::sleep(ACCEPT_RETRY_INTERVAL).await,
                },
                Some(joined) = self.tasks.join_next() => {
                    // The membership would wait forever for the result of a connection that has
                    // panicked, so the whole agent fails.
                    if let Err(error) = joined
                        && let Ok(payload) = error.try_into_panic()
                    {
                        std::panic::resume_unwind(payload);
                    }
                }
                () = sleep_until(deadline) => {
                    // Drain the socket first, so that an ack that arrived in time is not counted as
                    // a timeout.
                    self.on_datagrams(&mut buf);
                    self.membership.handle_timeout(now());
                }
            }
        }
    }

    /// Carries out transmits and actions, and returns the events.
    async fn handle_outputs(&mut self) -> Vec<Event> {
        let mut events = Vec::new();
        while let Some(output) = self.membership.poll_output() {
            match output {
                Output::Transmit(transmit) => {
                    // The protocol tolerates packet loss, so send errors can be ignored.
                    let _ = self.udp.send_to(&transmit.payload, transmit.to).await;
                }
                Output::Event(event) => events.push(event),
                Output::Action(Action::Reply { id, payload }) => {
                    if let Some(reply) = self.replies.remove(&id) {
                        let _ = reply.send(payload);
                    }
                }
                Output::Action(Action::Dial {
                    id,
                    to,
                    payload,
                    reply,
                    timeout,
                }) => {
                    let exchange = self.streams.clone().dial(id, to, payload, reply, timeout);
                    self.tasks.spawn(exchange);
                }
            }
        }
        events
    }

    fn send_events(&mut self, events: Vec<Event>) {
        let has_left = events.contains(&Event::Left);
        for event in events {
            self.handles.events.send(event);
        }

        if has_left {
            for waiter in self.leave_waiters.drain(..) {
                let _ = waiter.send(());
            }
        }
    }

    /// Runs a command and those that are already queued. Breaks at [`Command::Shutdown`].
    fn on_commands(&mut self, first: Command) -> ControlFlow<oneshot::Sender<()>> {
        let mut next = Some(first);
        while let Some(command) = next {
            match command {
                Command::Shutdown(done) => return ControlFlow::Break(done),
                Command::Leave(done) => self.leave(done),
                Command::Publish(publication) => self.publish(publication),
                Command::Call(operation) => operation(&mut self.membership, now()),
            }
            next = self.handles.commands.try_recv().ok();
        }
        ControlFlow::Continue(())
    }

    /// Handles the datagrams in the socket's buffer, up to a limit.
    #[expect(
        clippy::indexing_slicing,
        reason = "a read returns at most the length of its buffer"
    )]
    fn on_datagrams(&mut self, buf: &mut [u8]) {
        let mut handled = 0;
        while handled < MAX_DATAGRAMS_PER_TURN {
            let Ok(received) = try_receive(&self.udp, buf) else {
                return;
            };
            let from = received.from;
            let datagrams = buf[..received.len].chunks(received.segment_len.max(1));

            // An empty datagram has no chunks, but a flood of them must end the turn too.
            handled += datagrams.len().max(1);
            for payload in datagrams {
                self.input(Input::Datagram { from, payload });
            }
        }
    }

    fn on_stream_event(&mut self, event: StreamEvent) {
        match event {
            StreamEvent::Request {
                from,
                ref payload,
                reply,
            } => {
                self.last_stream += 1;
                let id = StreamId(self.last_stream);
                self.replies.insert(id, reply);
                self.input(Input::Request { id, from, payload });
            }
            StreamEvent::Replied { id, ref payload } => self.input(Input::Replied { id, payload }),
            StreamEvent::Failed { id, error } => self.input(Input::DialFailed { id, error }),
        }
    }

    fn input(&mut self, input: Input<'_>) {
        // The membership counts errors in its statistics.
        let _ = self.membership.handle_input(now(), input);
    }

    fn on_connection(&mut self, stream: TcpStream, from: SocketAddr) {
        let peer = from.ip().to_canonical();
        let is_member = self
            .membership
            .members()
            .any(|member| member.state.is_up() && member.addr.ip() == peer);

        let slot = self.streams.incoming.open(peer, is_member);
        self.tasks
            .spawn(self.streams.clone().serve(stream, from, slot));
    }

    fn publish(&mut self, publication: Publication) {
        let Publication {
            network,
            table,
            key,
            phase,
            value,
            report,
        } = publication;
        let key = RecordKey {
            network: &network,
            table: &table,
            key: &key,
        };

        match self.membership.publish(now(), key, phase, value) {
            Ok(()) => self.publishers.push(((network, table), report)),
            Err(error) => report.send(Err(error)),
        }
    }

    fn confirm_publications(&mut self) {
        let visible = self
            .publishers
            .extract_if(.., |(table, _)| !self.outdated_tables.contains(table));
        for (_, report) in visible {
            report.send(Ok(()));
        }
    }

    fn leave(&mut self, done: oneshot::Sender<()>) {
        if self.membership.has_left() {
            let _ = done.send(());
        } else {
            self.leave_waiters.push(done);
            self.membership.leave(now());
        }
    }

    /// Publishes what has changed to [`Agent`](super::Agent).
    fn update_snapshot(&mut self) {
        // Do the expensive work before taking the lock, so that readers are not blocked.
        let changes = self.membership.take_changes();
        let mut tables = self.update_changed_tables(&changes);
        tables.append(&mut self.read_outdated_tables());
        let has_changed = changes.members || !tables.is_empty();
        let members = if changes.members {
            Some(self.read_members())
        } else {
            None
        };

        let mut snapshot = self.handles.snapshot.write();
        snapshot.stats = self.membership.stats();
        snapshot.stats.streams_refused = self.streams.incoming.evictions();
        if let Some((members, peers)) = members {
            // Often only their networks have changed, which readers can then tell from the pointer.
            if *snapshot.members != members {
                snapshot.members = Arc::new(members);
            }
            snapshot.peers = peers;
        }
        for ((network, table), records) in tables {
            snapshot.set_table(network, table, records);
        }
        drop(snapshot);

        if has_changed {
            self.handles.change_count.send_modify(|count| *count += 1);
        }
    }

    /// Patches the snapshots of tables with only a few changes, and marks the other changed tables
    /// as outdated.
    fn update_changed_tables(
        &mut self,
        changes: &Changes,
    ) -> Vec<((NetworkId, String), TableSnapshot)> {
        let mut tables = Vec::new();
        for name @ (network, table) in &changes.tables {
            if changes.records(network, table).is_none() || self.outdated_tables.contains(name) {
                self.outdated_tables.insert(name.clone());
                continue;
            }

            let mut records = self.handles.snapshot.records(network, table);
            self.membership
                .update_snapshot(&mut records, network, table, changes);
            tables.push((name.clone(), records));
        }
        tables
    }

    /// Rebuilds the snapshots of outdated tables, subject to rate limiting.
    fn read_outdated_tables(&mut self) -> Vec<((NetworkId, String), TableSnapshot)> {
        let start = now();
        let mut tables = Vec::new();
        if start < self.next_snapshot || self.outdated_tables.is_empty() {
            return tables;
        }

        for (network, table) in std::mem::take(&mut self.outdated_tables) {
            // Changes that list no records make it reread the whole table.
            let mut records = self.handles.snapshot.records(&network, &table);
            self.membership
                .update_snapshot(&mut records, &network, &table, &Changes::default());
            tables.push(((network, table), records));
        }

        // Spend at most a quarter of our time rereading whole tables.
        let end = now();
        let pause = end.saturating_duration_since(start) * 3;
        self.next_snapshot = end + pause.min(MAX_SNAPSHOT_PAUSE);
        tables
    }

    /// All members, and the peers of each network.
    fn read_members(&self) -> (Vec<Member>, BTreeMap<NetworkId, Vec<NodeName>>) {
        let members = self.membership.members().cloned().collect();
        let peers = self
            .membership
            .networks()
            .map(|network| (network.clone(), self.membership.peers(network)))
            .collect();
        (members, peers)
    }

    fn deadline(&self) -> Option<Instant> {
        let timeout = self.membership.poll_timeout();
        if self.outdated_tables.is_empty() {
            return timeout;
        }
        Some(timeout.map_or(self.next_snapshot, |at| at.min(self.next_snapshot)))
    }
}

fn now() -> Instant {
    ::tokio::time::Instant::now().into_std()
}

async fn sleep_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => ::tokio::time::sleep_until(deadline.into()).await,
        None => std::future::pending().await,
    }
}

const MAX_DATAGRAM_LEN: usize = 65_536;
const MAX_DATAGRAMS_PER_TURN: usize = 64;
/// A stall of the process looks like a very slow read, and must not freeze the tables that readers see.
const MAX_SNAPSHOT_PAUSE: Duration = Duration::from_secs(1);
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(20);
