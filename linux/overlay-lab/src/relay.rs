//! Emulates delay, loss and a rate limit by relaying frames between a host's port and the bridge in user space.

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
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

/// Delay, loss and rate limit of a link, the same in both directions.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LinkQuality {
    /// Extra one-way latency.
    pub delay: Duration,
    /// The fraction of frames to drop, from 0 to 1. Which frames are dropped is not reproducible,
    /// because the traffic differs from run to run.
    pub loss: f64,
    /// The rate of each direction in bits per second, or 0 for no limit.
    pub rate: u64,
    /// How long frames may queue for the rate limit. Those that would wait longer are dropped.
    pub queue: Duration,
}

impl LinkQuality {
    /// No delay, no loss and no rate limit.
    pub const PERFECT: Self = Self::new(Duration::ZERO, 0.0);

    /// Describes a link with the given delay and loss rate.
    #[must_use]
    pub const fn new(delay: Duration, loss: f64) -> Self {
        Self {
            delay,
            loss,
            rate: 0,
            queue: Duration::ZERO,
        }
    }

    /// Limits the link to `rate` bits per second, behind a queue of this length, as in a modem.
    #[must_use]
    pub const fn with_rate(self, rate: u64, queue: Duration) -> Self {
        Self {
            rate,
            queue,
            ..self
        }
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

/// The frames that are on their way from one socket to the other.
#[derive(Default)]
struct Direction {
    frames: VecDeque<Frame>,
    /// When the last of them will have passed the rate limit.
    busy_until: Option<Instant>,
}

struct Frame {
    due: Instant,
    bytes: Vec<u8>,
}

impl Direction {
    /// Drops the frame if the queue is full.
    fn push(&mut self, now: Instant, quality: LinkQuality, bytes: &[u8]) {
        if self.frames.len() == MAX_FRAMES {
            return;
        }

        let mut sent = now;
        if quality.rate > 0 {
            let start = self.busy_until.unwrap_or(now).max(now);
            if start - now > quality.queue {
                return;
            }
            sent = start + Duration::from_secs_f64(bytes.len() as f64 * 8.0 / quality.rate as f64);
            self.busy_until = Some(sent);
        }

        self.frames.push_back(Frame {
            due: sent + quality.delay,
            bytes: bytes.to_vec(),
        });
    }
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
    let mut directions = [Direction::default(), Direction::default()];

    loop {
        let now = Instant::now();
        for (direction, to) in directions.iter_mut().zip(sockets.iter().rev()) {
            while let Some(frame) = direction.frames.front()
                && frame.due <= now
            {
                let _ = write(to, &frame.bytes); // a full or missing interface loses frames
                direction.frames.pop_front();
            }
        }

        // Sleep until a frame arrives, the oldest queued one is due, or the relay is stopped.
        let next = directions
            .iter()
            .filter_map(|direction| direction.frames.front());
        let timeout = match next.map(|frame| frame.due).min() {
            Some(due) => poll_timeout(due.saturating_duration_since(now)),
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

        let quality = *quality.lock().unwrap_or_else(PoisonError::into_inner);
        for (direction, from) in directions.iter_mut().zip(sockets) {
            while let Some(len) = read_frame(from, &mut buffer)? {
                if !random.random_bool(quality.loss.clamp(0.0, 1.0)) {
                    direction.push(Instant::now(), quality, &buffer[..len]);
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
/// The queue limit of each direction; frames beyond it are dropped.
const MAX_FRAMES: usize = 4096;

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the origin of virtual time")]
mod tests {
    use super::*;

    #[test]
    fn a_burst_is_spread_over_the_queue_and_the_rest_is_dropped() {
        let second = Duration::from_secs(1);
        let quality = LinkQuality::new(second * 10, 0.0).with_rate(8000, second * 2);
        let now = Instant::now();

        let mut direction = Direction::default();
        for at in [0, 0, 0, 0, 0, 7] {
            direction.push(now + second * at, quality, &[0; 1000]);
        }

        let due: Vec<_> = direction
            .frames
            .iter()
            .map(|frame| frame.due - now)
            .collect();
        assert_eq!(due, [11, 12, 13, 18].map(Duration::from_secs));
    }
}
