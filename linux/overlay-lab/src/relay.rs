//! Emulates delay and loss by relaying frames between a host's port and the bridge in user space.

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::unistd::{pipe, read, write};
use overlay_linux::netns::NetNs;
use overlay_linux::userspace::PacketSocket;
use rand::{Rng as _, SeedableRng as _, rngs::StdRng};

/// Delay and loss of a link, the same in both directions.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LinkQuality {
    /// Extra one-way latency.
    pub delay: Duration,
    /// The fraction of frames to drop, from 0 to 1. Which frames are dropped is not reproducible,
    /// because the traffic differs from run to run.
    pub loss: f64,
}

impl LinkQuality {
    /// No delay, no loss.
    pub const PERFECT: Self = Self {
        delay: Duration::ZERO,
        loss: 0.0,
    };

    /// Describes a link with the given delay and loss rate.
    #[must_use]
    pub const fn new(delay: Duration, loss: f64) -> Self {
        Self { delay, loss }
    }
}

/// The thread that forwards a link's frames. It stops on drop.
#[derive(Debug)]
pub(crate) struct Relay {
    quality: Arc<Mutex<LinkQuality>>,
    /// The write end of a pipe that the thread polls; closing it stops the thread.
    running: Option<OwnedFd>,
}

impl Relay {
    pub(crate) fn new(quality: LinkQuality) -> Self {
        Self {
            quality: Arc::new(Mutex::new(quality)),
            running: None,
        }
    }

    pub(crate) fn set_quality(&self, quality: LinkQuality) {
        *self.quality.lock().unwrap_or_else(PoisonError::into_inner) = quality;
    }

    /// Starts forwarding between two interfaces in `netns`, given by index.
    pub(crate) fn start(
        &mut self,
        netns: &NetNs,
        host_end: u32,
        bridge_end: u32,
    ) -> io::Result<()> {
        let host_socket = netns.run(|| PacketSocket::open(host_end))??;
        let bridge_socket = netns.run(|| PacketSocket::open(bridge_end))??;
        self.start_between([host_socket, bridge_socket])
    }

    /// Forwards frames between two non-blocking packet sockets or TAP devices.
    pub(crate) fn start_between(
        &mut self,
        sockets: [impl AsFd + Send + 'static; 2],
    ) -> io::Result<()> {
        let (stopped, running) = pipe()?;
        let quality = Arc::clone(&self.quality);
        thread::Builder::new()
            .name("lab-link".to_owned())
            .spawn(move || {
                // An error here is permanent, so retrying would only spin.
                let _ = forward(&sockets, &stopped, &quality);
            })?;

        self.running = Some(running);
        Ok(())
    }
}

/// A frame on its way to the socket `to`.
struct Frame {
    due: Instant,
    to: usize,
    bytes: Vec<u8>,
}

/// Forwards frames until the other end of `stopped` is closed.
#[expect(clippy::disallowed_methods, reason = "a link in real time")]
#[expect(
    clippy::indexing_slicing,
    reason = "a read returns at most the length of its buffer"
)]
fn forward(
    sockets: &[impl AsFd; 2],
    stopped: &OwnedFd,
    quality: &Mutex<LinkQuality>,
) -> io::Result<()> {
    let mut random = StdRng::seed_from_u64(0);
    let mut buffer = vec![0; MAX_FRAME_LEN];
    let mut frames: VecDeque<Frame> = VecDeque::new();

    loop {
        let now = Instant::now();
        while let Some(frame) = frames.front()
            && frame.due <= now
        {
            if let Some(to) = sockets.get(frame.to) {
                let _ = write(to, &frame.bytes); // a full or missing interface loses frames
            }
            frames.pop_front();
        }

        // Sleep until a frame arrives, the oldest queued one is due, or the relay is stopped.
        let timeout = match frames.front() {
            Some(next) => poll_timeout(next.due.saturating_duration_since(now)),
            None => PollTimeout::NONE,
        };
        let [a, b] = sockets;
        let mut ready =
            [a.as_fd(), b.as_fd(), stopped.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN));
        match poll(&mut ready, timeout) {
            Ok(_) => {}
            Err(Errno::EINTR) => continue,
            Err(errno) => return Err(errno.into()),
        }

        let [.., stop] = &ready;
        if stop.any() == Some(true) {
            return Ok(());
        }

        let LinkQuality { delay, loss } = *quality.lock().unwrap_or_else(PoisonError::into_inner);
        for (from, socket) in sockets.iter().enumerate() {
            while let Some(len) = read_frame(socket, &mut buffer)? {
                let is_lost =
                    random.random_bool(loss.clamp(0.0, 1.0)) || frames.len() == MAX_FRAMES;
                if !is_lost {
                    let bytes = buffer[..len].to_vec();
                    frames.push_back(Frame {
                        due: Instant::now() + delay,
                        to: 1 - from,
                        bytes,
                    });
                }
            }
        }
    }
}

/// Reads a frame and returns its length, or `None` if none is waiting. Fails if a TAP device was
/// deleted.
fn read_frame(socket: impl AsFd, buffer: &mut [u8]) -> io::Result<Option<usize>> {
    match read(socket, buffer) {
        Err(Errno::EBADFD) => Err(Errno::EBADFD.into()),
        outcome => Ok(outcome.ok()),
    }
}

/// Rounds up to whole milliseconds, because a timeout of 0 would spin until the frame is due.
fn poll_timeout(duration: Duration) -> PollTimeout {
    let milliseconds = duration.as_micros().div_ceil(1000);
    PollTimeout::try_from(milliseconds).unwrap_or(PollTimeout::MAX)
}

/// Room for the 10-byte offload header, an Ethernet header with a VLAN tag, and the largest IP packet.
const MAX_FRAME_LEN: usize = 10 + 18 + 65_536;
/// The queue limit; frames beyond it are dropped.
const MAX_FRAMES: usize = 4096;
