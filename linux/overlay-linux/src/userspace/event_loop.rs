//! The forwarding thread's event loop, which waits for frames, datagrams and commands.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::rc::Rc;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sched::sched_yield;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use overlay_core::seal::Seal;
use overlay_core::{PortId, Vtep};

use super::busy_poll::{BusyPoll, WorkSource};
use super::command::{Command, CommandReceiver};
use super::config::UserPlaneConfig;
use super::device::PacketSocket;
use super::gro_port::Leases;
use super::port::Port;
use super::stats::{PortStats, UserPlaneStats};
use super::sys::{self, ReceiveBatch};
use super::transmit_queue::TransmitQueue;
use super::underlay::Underlay;

mod forwarding;

/// The state of the thread.
pub(super) struct EventLoop {
    config: UserPlaneConfig,
    underlay: Underlay,
    commands: CommandReceiver,
    epoll: Epoll,
    /// While paused, packets are left to queue up in their sockets.
    is_paused: bool,
    vtep: Vtep,
    seal: Seal,
    ports: BTreeMap<PortId, Port>,
    /// The counters of ports whose devices were deleted.
    removed_ports: BTreeMap<PortId, PortStats>,
    /// Set by a port whose device may have been deleted.
    ports_need_check: Rc<Cell<bool>>,
    /// The time of the next check, if an interface is down.
    next_check: Option<Instant>,
    /// Frames from tasks.
    frames: ReceiveBatch,
    /// Messages from other nodes.
    messages: ReceiveBatch,
    transmit_queue: TransmitQueue,
    leases: Leases,
    stats: UserPlaneStats,
    /// Ports that have coalesced packets.
    unflushed_ports: Vec<PortId>,
    /// Scratch space for the destinations of one frame.
    receiving_ports: Vec<PortId>,
    receiving_vteps: Vec<IpAddr>,
}

/// What epoll reports.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Source {
    Commands,
    Underlay,
    Port(PortId),
}

impl EventLoop {
    /// Creates the epoll instance. This runs before the thread starts, so that errors reach the caller.
    pub(super) fn epoll(underlay: &Underlay, commands: &CommandReceiver) -> io::Result<Epoll> {
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        epoll.add(&*commands.wakeup, Source::Commands.event())?;
        epoll.add(&underlay.receiver, Source::Underlay.event())?;
        Ok(epoll)
    }

    pub(super) fn new(
        config: &UserPlaneConfig,
        underlay: Underlay,
        commands: CommandReceiver,
        epoll: Epoll,
    ) -> Self {
        Self {
            config: config.clone(),
            underlay,
            commands,
            epoll,
            is_paused: true,
            // Ports pass partial checksums on to the kernel, which saves a pass over the payload.
            vtep: Vtep::new().with_partial_checksums(),
            seal: Seal::new(config.local.ip(), config.session),
            ports: BTreeMap::new(),
            removed_ports: BTreeMap::new(),
            ports_need_check: Rc::default(),
            next_check: None,
            frames: ReceiveBatch::new(FRAME_BATCH, BUFFER_LEN),
            messages: ReceiveBatch::new(MESSAGE_BATCH, BUFFER_LEN),
            transmit_queue: TransmitQueue::new(),
            leases: Leases::default(),
            stats: UserPlaneStats::default(),
            unflushed_ports: Vec::new(),
            receiving_ports: Vec::new(),
            receiving_vteps: Vec::new(),
        }
    }

    /// Waits for `Resume`, then forwards packets until `Stop`.
    pub(super) fn run(mut self) {
        if self.wait_for_resume() {
            return;
        }

        let mut events = [EpollEvent::empty(); MAX_EVENTS];
        let mut busy_poll = BusyPoll::new(BUSY_POLL_TIME, now());

        // Where a response to the last packet is likely to come from, if it looked like a request.
        let mut expected = None;

        loop {
            if let Some(source) = expected {
                expected = self.poll_for_answers(source, &mut busy_poll);
            }

            let polling = busy_poll.should_poll(now());
            let timeout = if polling {
                EpollTimeout::ZERO
            } else {
                self.sleep_timeout()
            };
            let ready = match self.epoll.wait(&mut events, timeout) {
                Ok(ready) => ready,
                Err(Errno::EINTR) => 0,
                // The epoll instance itself is broken, so there is no way to continue.
                Err(_) => return,
            };

            if polling && ready == 0 {
                if expected.is_none() {
                    let _ = sched_yield(); // the programs that will send something need the processor
                }
                continue;
            }

            let now = now();
            let sources = events.iter().take(ready).map(Source::of);
            let work = if sources.clone().any(|source| source == Source::Underlay) {
                WorkSource::Messages
            } else {
                WorkSource::Frames
            };
            busy_poll.record_work(now, work, polling);

            if let Some(deadline) = self.vtep.poll_timeout()
                && deadline <= now
            {
                self.vtep.handle_timeout(now);
            }

            expected = None;
            for source in sources {
                if source == Source::Commands && self.handle_commands() {
                    return;
                }

                // A lone packet is probably a request, with a response soon to follow.
                let count = self.receive(now, source);
                if count == 1 && ready == 1 {
                    expected = self.answer_to(source);
                }
            }

            self.check_ports(now);
        }
    }

    /// Handles commands, but no packets, until `Resume` arrives. Returns whether to stop instead.
    fn wait_for_resume(&mut self) -> bool {
        // Epoll would keep reporting the packets that we are leaving in their sockets, so wait on the
        // eventfd alone.
        while self.is_paused {
            let wakeup = PollFd::new(self.commands.wakeup.as_fd(), PollFlags::POLLIN);
            let _ = poll(&mut [wakeup], PollTimeout::NONE);
            if self.handle_commands() {
                return true;
            }
        }
        false
    }

    /// Polls the source that a response is expected from directly, saving an epoll call. Returns
    /// the next expected source.
    fn poll_for_answers(
        &mut self,
        mut expected: Source,
        busy_poll: &mut BusyPoll,
    ) -> Option<Source> {
        for _ in 0..MAX_DIRECT_READS {
            if !busy_poll.should_poll(now()) {
                return None;
            }
            let _ = sched_yield();

            loop {
                let now = now();
                let count = self.receive(now, expected);
                self.check_ports(now);
                if count == 0 {
                    break;
                }

                let is_message = expected == Source::Underlay;
                let work = if is_message {
                    WorkSource::Messages
                } else {
                    WorkSource::Frames
                };
                busy_poll.record_work(now, work, true);

                // Several packets at once are bulk traffic, for which epoll is cheap enough.
                if count > 1 {
                    return None;
                }
                expected = self.answer_to(expected)?;
                if !is_message {
                    return Some(expected); // the other node needs longer than epoll
                }
                let _ = sched_yield();
            }
        }
        Some(expected)
    }

    /// Forwards a batch. Returns the number of frames or messages.
    fn receive(&mut self, now: Instant, source: Source) -> usize {
        match source {
            Source::Commands => 0,
            Source::Underlay => self.receive_from_underlay(now),
            Source::Port(port) => self.receive_from_port(now, port),
        }
    }

    /// Guesses where the response to the packet just received from `source` will come from.
    fn answer_to(&self, source: Source) -> Option<Source> {
        match source {
            Source::Commands => None,
            Source::Underlay => self.receiving_ports.first().copied().map(Source::Port),
            Source::Port(_) => Some(Source::Underlay),
        }
    }

    /// The time until the next deadline.
    fn sleep_timeout(&self) -> EpollTimeout {
        let deadlines = [self.vtep.poll_timeout(), self.next_check];
        let Some(deadline) = deadlines.into_iter().flatten().min() else {
            return EpollTimeout::NONE;
        };

        let duration = deadline.saturating_duration_since(now());
        // Add a millisecond because the timeout is rounded down, which would wake us before the
        // deadline.
        EpollTimeout::try_from(duration + Duration::from_millis(1)).unwrap_or(EpollTimeout::MAX)
    }

    /// Executes all queued commands. Returns whether to stop.
    fn handle_commands(&mut self) -> bool {
        // Reset the eventfd first: a command that is queued after this wakes the thread again.
        let _ = self.commands.wakeup.read();

        // `reply.send` fails only if the caller has stopped waiting.
        while let Ok(command) = self.commands.commands.try_recv() {
            match command {
                Command::SetNetwork {
                    vni,
                    network,
                    reply,
                } => {
                    let _ = reply.send(self.vtep.set_network(vni, *network));
                }
                Command::RemoveNetwork { vni } => {
                    self.vtep.remove_network(vni);
                    self.seal.remove_network(vni);
                }
                Command::SetKeys {
                    vni,
                    active,
                    keys,
                    reply,
                } => {
                    let _ = reply.send(self.seal.set_keys(vni, active, &keys));
                }
                Command::SetSession { session, reply } => {
                    let _ = reply.send(self.seal.set_session(session));
                }
                Command::SetSender { addr, reply } => {
                    self.seal.set_sender(addr);
                    let _ = reply.send(());
                }
                Command::SetGroPeers { vteps } => self.leases.set_peers(&vteps),
                Command::Attach {
                    port,
                    device,
                    reply,
                } => {
                    let _ = reply.send(self.attach(port, device));
                }
                Command::Detach { port } => self.detach(port),
                Command::Stats { reply } => {
                    let _ = reply.send(Box::new(self.stats()));
                }
                Command::Resume => self.is_paused = false,
                Command::Stop => return true,
            }
        }
        false
    }

    fn attach(&mut self, id: PortId, device: PacketSocket) -> io::Result<()> {
        let needs_check = Rc::clone(&self.ports_need_check);
        let port = Port::new(device, self.config.verify, needs_check);

        self.detach(id);
        self.epoll.add(port.fd(), Source::Port(id).event())?;
        self.ports.insert(id, port);
        Ok(())
    }

    fn detach(&mut self, id: PortId) {
        self.removed_ports.remove(&id);
        if let Some(port) = self.ports.remove(&id) {
            // Closing the descriptor is not enough if another process has a copy of it.
            let _ = self.epoll.delete(port.fd());
            port.close();
        }
    }

    /// Detaches ports whose devices were deleted.
    ///
    /// The kernel only tells a packet socket that its interface is down, so we keep checking such
    /// interfaces to find out whether they were deleted.
    fn check_ports(&mut self, now: Instant) {
        let due = self.next_check.is_some_and(|time| time <= now);
        if !self.ports_need_check.take() && !due {
            return;
        }

        let mut removed = Vec::new();
        for (id, port) in &mut self.ports {
            port.check();
            if port.stats.device_removed {
                removed.push((*id, port.stats.clone()));
            }
        }

        for (id, stats) in removed {
            self.detach(id);

            // Insert after `detach`, which clears any counters kept for this id.
            self.removed_ports.insert(id, stats);
        }

        self.next_check = if self.ports.values().any(Port::is_down) {
            Some(now + CHECK_INTERVAL)
        } else {
            None
        };
    }

    fn stats(&self) -> UserPlaneStats {
        let mut stats = self.stats.clone();
        stats.vtep = self.vtep.stats().clone();
        stats.seal = self.seal.stats().clone();
        stats.underlay.kernel_drops = sys::drops(self.underlay.receiver.as_fd()).unwrap_or(0);

        stats.ports = self.removed_ports.clone();
        for (id, port) in &self.ports {
            let port_stats = PortStats {
                kernel_drops: port.kernel_drops(),
                ..port.stats.clone()
            };
            stats.ports.insert(*id, port_stats);
        }
        stats
    }
}

impl Source {
    const fn event(self) -> EpollEvent {
        let data = match self {
            Self::Commands => COMMANDS,
            Self::Underlay => UNDERLAY,
            Self::Port(port) => port.get() as u64,
        };
        EpollEvent::new(EpollFlags::EPOLLIN, data)
    }

    fn of(event: &EpollEvent) -> Self {
        match event.data() {
            COMMANDS => Self::Commands,
            UNDERLAY => Self::Underlay,
            port => Self::Port(PortId::new(u32::try_from(port).unwrap_or(u32::MAX))),
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "a driver reads the clock")]
fn now() -> Instant {
    Instant::now()
}

/// Epoll tokens, chosen above the 32-bit range of port ids.
const COMMANDS: u64 = u64::MAX;
const UNDERLAY: u64 = u64::MAX - 1;
/// Limits direct reads between epoll calls, so that other sources are not starved.
const MAX_DIRECT_READS: usize = 4;
/// The maximum number of events that one call returns.
const MAX_EVENTS: usize = 64;
/// How many frames are read from a port at a time.
const FRAME_BATCH: usize = 32;
/// How many messages are read from the underlay at a time. Without GRO, it takes 44 to restore a full super-frame.
const MESSAGE_BATCH: usize = 64;
/// Polling for this long after a packet avoids the wake-up latency when a response follows quickly.
const BUSY_POLL_TIME: Duration = Duration::from_micros(100);
/// The maximum length of a frame or message, with an offload header.
const BUFFER_LEN: usize = 65_536 + 64;
/// How often an interface that is down is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
