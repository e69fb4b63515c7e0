//! Forwards the frames between a host's port and the bridge: later, or not at all.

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
    /// Time that each frame needs in addition.
    pub delay: Duration,
    /// Share of the frames that are lost: 0 to 1. The frames of a test run are not the same each
    /// time, so neither are the lost ones.
    pub loss: f64,
}

impl LinkQuality {
    /// No delay, no loss.
    pub const PERFECT: Self = Self {
        delay: Duration::ZERO,
        loss: 0.0,
    };

    /// A link with this delay, and this share of lost frames.
    #[must_use]
    pub const fn new(delay: Duration, loss: f64) -> Self {
        Self { delay, loss }
    }
}

/// The thread that forwards the frames of a link. It ends when this value is dropped.
#[derive(Debug)]
pub(crate) struct Relay {
    quality: Arc<Mutex<LinkQuality>>,
    /// Closing it ends the thread.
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

    /// Forwards frames between two interfaces of a namespace, which are named by their indexes.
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
                // An error of poll would repeat without end.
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
                    let bytes = buffer.get(..len).unwrap_or_default().to_vec();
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

/// The length of the next frame; `None` if there is none now. Fails if a TAP device was deleted.
fn read_frame(socket: impl AsFd, buffer: &mut [u8]) -> io::Result<Option<usize>> {
    match read(socket, buffer) {
        Err(Errno::EBADFD) => Err(Errno::EBADFD.into()),
        outcome => Ok(outcome.ok()),
    }
}

/// Rounded up to milliseconds: a poll of 0 ms would return before the frame is due.
fn poll_timeout(duration: Duration) -> PollTimeout {
    let milliseconds = duration.as_micros().div_ceil(1000);
    PollTimeout::try_from(milliseconds).unwrap_or(PollTimeout::MAX)
}

/// A header of 10 bytes for offloads, an Ethernet header with a VLAN tag, and the longest IP
/// packet.
const MAX_FRAME_LEN: usize = 10 + 18 + 65_536;
/// Further frames are lost.
const MAX_FRAMES: usize = 4096;
