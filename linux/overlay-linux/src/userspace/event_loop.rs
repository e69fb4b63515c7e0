//! The thread of one network, which waits for frames and datagrams and reads them in batches.

use std::collections::BTreeMap;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Instant;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::eventfd::{EfdFlags, EventFd};
use overlay_core::Vni;

use super::buffers::{BufferPool, Buffers};
use super::config::UserNetwork;
use super::error::UserPlaneError;
use super::forwarder::Forwarder;
use super::sys::ReceiveBatch;
use crate::keeper::SocketKeeper;

/// The owner's end of a loop. Dropping it stops the thread, but does not wait for it.
pub(super) struct EventLoop {
    // Fields are dropped in this order, so the thread is the last to own the sockets. Closing a packet
    // socket blocks for an RCU grace period.
    tunnel: Arc<Tunnel>,
    stop: StopSignal,
    thread: Option<JoinHandle<()>>,
}

/// What the threads of all networks have in common.
pub(super) struct Shared {
    buffers: BufferPool,
    tunnels: Mutex<BTreeMap<Vni, Arc<Tunnel>>>,
}

/// The thread reads the sockets without the lock, which gives others their turn even during a flood.
struct Tunnel {
    vni: Vni,
    messages: Arc<OwnedFd>,
    frames: Arc<OwnedFd>,
    forwarder: Mutex<Forwarder>,
}

/// Ends a loop when it is dropped.
struct StopSignal {
    vni: Vni,
    event: Arc<EventFd>,
    shared: Arc<Shared>,
}

impl EventLoop {
    /// Opens the sockets. Nothing reads them until the loop is [started](Self::start).
    pub(super) fn open(
        vni: Vni,
        network: &UserNetwork,
        keeper: &SocketKeeper,
        shared: &Arc<Shared>,
    ) -> Result<Self, UserPlaneError> {
        let event = EventFd::from_flags(EfdFlags::EFD_CLOEXEC)
            .map_err(|errno| UserPlaneError::Start(errno.into()))?;
        let forwarder = Forwarder::open(vni, network, keeper)?;

        let tunnel = Arc::new(Tunnel {
            vni,
            messages: Arc::clone(&forwarder.underlay.receiver),
            frames: Arc::clone(&forwarder.port.socket),
            forwarder: Mutex::new(forwarder),
        });
        shared.tunnels().insert(vni, Arc::clone(&tunnel));

        let stop = StopSignal {
            vni,
            event: Arc::new(event),
            shared: Arc::clone(shared),
        };
        Ok(Self {
            tunnel,
            stop,
            thread: None,
        })
    }

    pub(super) fn start(&mut self) -> Result<(), UserPlaneError> {
        let tunnel = Arc::clone(&self.tunnel);
        let stop = Arc::clone(&self.stop.event);
        let shared = Arc::clone(&self.stop.shared);

        let thread = thread::Builder::new()
            .name(format!("tunnel-{}", tunnel.vni))
            .stack_size(STACK_LEN)
            .spawn(move || tunnel.run(&stop, &shared));
        self.thread = Some(thread.map_err(UserPlaneError::Start)?);
        Ok(())
    }

    /// Whether the thread has ended unasked, as after a panic.
    pub(super) fn has_failed(&self) -> bool {
        self.thread.as_ref().is_some_and(JoinHandle::is_finished)
    }

    pub(super) fn forwarder(&self) -> MutexGuard<'_, Forwarder> {
        self.tunnel.forwarder()
    }

    /// Like dropping the loop, but returns the thread to wait for.
    pub(super) fn stop(mut self) -> Option<JoinHandle<()>> {
        self.thread.take()
    }
}

impl Drop for StopSignal {
    fn drop(&mut self) {
        self.shared.tunnels().remove(&self.vni);
        let _ = self.event.write(1); // cannot overflow
    }
}

impl Shared {
    pub(super) fn new() -> Self {
        Self {
            buffers: BufferPool::new(),
            tunnels: Mutex::default(),
        }
    }

    fn tunnels(&self) -> MutexGuard<'_, BTreeMap<Vni, Arc<Tunnel>>> {
        self.tunnels.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Tunnel {
    fn run(&self, stop: &EventFd, shared: &Shared) {
        let mut max_frames = FRAME_BATCH;
        loop {
            let sources = [stop.as_fd(), self.messages.as_fd(), self.frames.as_fd()];
            let mut sources = sources.map(|fd| PollFd::new(fd, PollFlags::POLLIN));
            match poll(&mut sources, PollTimeout::NONE) {
                Ok(_) | Err(Errno::EINTR | Errno::ENOMEM) => {}
                Err(_) => return,
            }

            let [must_stop, has_messages, has_frames] = sources.map(|fd| fd.any() == Some(true));
            if must_stop {
                return;
            }

            let mut buffers = shared.buffers.take();
            if has_messages {
                self.receive_messages(&mut buffers.received, shared);
            }
            if has_frames {
                max_frames = self.receive_frames(&mut buffers, max_frames);
            }
            shared.buffers.put_back(buffers);
        }
    }

    fn receive_messages(&self, batch: &mut ReceiveBatch, shared: &Shared) {
        let Ok(count) = batch.receive(self.messages.as_fd(), batch.capacity()) else {
            return;
        };
        let now = now();
        let strays = self.forwarder().handle_messages(now, batch, count);

        // GRO merges the datagrams of several networks if their sender uses the same source port for them,
        // and the whole message then goes to the socket of the first.
        for datagrams in strays.chunk_by(|one, next| one.vni == next.vni) {
            let vni = datagrams.first().and_then(|datagram| datagram.vni);
            let owner = vni.and_then(|vni| shared.tunnels().get(&vni).cloned());

            // If there is no such network, our own forwarder counts them as dropped.
            let mut forwarder = owner.as_deref().unwrap_or(self).forwarder();
            forwarder.handle_datagrams(now, batch.storage_mut(), datagrams);
        }
    }

    /// Returns how many frames to read the next time.
    fn receive_frames(&self, buffers: &mut Buffers, max_frames: usize) -> usize {
        // The socket reports it once if its link goes down, and receives again when that is up.
        let batch = &mut buffers.received;
        let Ok(count @ 1..) = batch.receive(self.frames.as_fd(), max_frames) else {
            return max_frames;
        };
        let are_large = (0..count).all(|index| batch.get(index).len > LARGE_FRAME_LEN);

        self.forwarder().handle_frames(now(), buffers, count);
        if are_large {
            LARGE_FRAME_BATCH
        } else {
            FRAME_BATCH
        }
    }

    fn forwarder(&self) -> MutexGuard<'_, Forwarder> {
        self.forwarder
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

#[expect(clippy::disallowed_methods, reason = "a driver reads the clock")]
fn now() -> Instant {
    Instant::now()
}

/// How many frames are read at a time.
const FRAME_BATCH: usize = 32;
/// Longer frames are read in smaller batches.
const LARGE_FRAME_LEN: usize = 16 << 10;
/// So many large frames still fit in the CPU cache.
const LARGE_FRAME_BATCH: usize = 8;
/// Too small for a transparent huge page, which would cost each idle network 2 MiB.
const STACK_LEN: usize = 512 << 10;
