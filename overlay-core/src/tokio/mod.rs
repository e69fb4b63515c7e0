//! A simple driver that connects a [`Vtep`](crate::Vtep) to a UDP socket and exposes its ports as
//! channels.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use overlay_core::{Network, PortId, VXLAN_PORT, Vni, tokio::Driver};
//!
//! let driver = Driver::bind("192.0.2.1:4789".parse()?, VXLAN_PORT).await?;
//! let mut port = driver.attach(PortId::new(1)).await?;
//! let mut network = Network::default();
//! network.add_local(port.id(), "02:00:00:00:00:01".parse()?, ["10.0.1.3".parse()?]);
//! network.add_remote("192.0.2.2".parse()?, "02:00:00:00:00:02".parse()?, ["10.0.1.4".parse()?]);
//! driver.set_network(Vni::new(4097)?, network).await?;
//! while let Some(frame) = port.receive().await {
//!     println!("{} bytes", frame.len());
//! }
//! # Ok(())
//! # }
//! ```
//!
//! This driver makes one system call per datagram and uses no offloads, so it suits tests, examples
//! and light traffic. For high throughput, use the driver in `overlay-linux`.

mod event_loop;

use std::{io, net::SocketAddr};

use ::tokio::{
    net::UdpSocket,
    sync::{mpsc, oneshot},
};

use self::event_loop::{Command, EventLoop};
use crate::{Network, NetworkError, PortId, Vni, VtepStats};

/// A running tunnel endpoint: one UDP socket and one task.
///
/// Clones refer to the same endpoint. The socket closes once every clone and every [`Port`] has
/// been dropped.
#[derive(Clone, Debug)]
pub struct Driver {
    commands: mpsc::UnboundedSender<Command>,
    frames: mpsc::Sender<(PortId, Vec<u8>)>,
    addr: SocketAddr,
}

/// A handle for sending frames into a network and receiving frames from it.
#[derive(Debug)]
pub struct Port {
    id: PortId,
    /// The address of the driver's socket.
    addr: SocketAddr,
    /// Keeps the driver running.
    _commands: mpsc::UnboundedSender<Command>,
    frames: mpsc::Sender<(PortId, Vec<u8>)>,
    received: mpsc::Receiver<Vec<u8>>,
}

/// Why a driver command failed. The command had no effect.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum DriverError {
    /// The configuration of the network is invalid.
    #[error(transparent)]
    Network(#[from] NetworkError),
    /// The keys are invalid.
    #[cfg(feature = "seal")]
    #[error(transparent)]
    Key(#[from] crate::seal::KeyError),
    /// The driver was shut down, or its runtime has stopped.
    #[error("the VXLAN driver at {addr} has stopped")]
    Stopped { addr: SocketAddr },
}

impl Driver {
    /// Binds the socket and starts the driver with no networks. The tokio runtime must have I/O and
    /// time enabled.
    ///
    /// `remote_port` is the UDP port that other VTEPs listen on, normally
    /// [`VXLAN_PORT`](crate::VXLAN_PORT).
    ///
    /// For encrypted networks, `bind` must be a specific address rather than `0.0.0.0`. The
    /// encryption session is derived from the system time, so the clock must not jump backwards
    /// between restarts.
    ///
    /// # Errors
    /// Fails if the socket cannot be bound.
    pub async fn bind(bind: SocketAddr, remote_port: u16) -> io::Result<Self> {
        let socket = UdpSocket::bind(bind).await?;
        let addr = socket.local_addr()?;

        // The command queue needs no bound, because every caller waits for the result of its command.
        let (commands, received_commands) = mpsc::unbounded_channel();
        let (frames, received_frames) = mpsc::channel(QUEUE_LEN);
        let event_loop = EventLoop::new(socket, remote_port)?;
        ::tokio::spawn(event_loop.run(received_commands, received_frames));

        Ok(Self {
            commands,
            frames,
            addr,
        })
    }

    /// The address of the socket.
    #[must_use]
    pub const fn local_addr(&self) -> SocketAddr {
        self.addr
    }

    /// Attaches a port, replacing any previous port with the same id as the receiver of its frames.
    ///
    /// The receive queue holds 1024 frames. Frames that arrive while it is full are dropped.
    ///
    /// # Errors
    /// [`DriverError::Stopped`].
    pub async fn attach(&self, id: PortId) -> Result<Port, DriverError> {
        let (deliver, received) = mpsc::channel(QUEUE_LEN);
        self.call(|done| Command::Attach(id, deliver, done)).await?;
        Ok(Port {
            id,
            addr: self.addr,
            _commands: self.commands.clone(),
            frames: self.frames.clone(),
            received,
        })
    }

    /// Calls [`Vtep::set_network`](crate::Vtep::set_network).
    ///
    /// # Errors
    /// [`DriverError::Network`], [`DriverError::Stopped`].
    pub async fn set_network(&self, vni: Vni, network: Network) -> Result<(), DriverError> {
        let result = self
            .call(|done| Command::SetNetwork(vni, Box::new(network), done))
            .await?;
        result.map_err(DriverError::Network)
    }

    /// Calls [`Vtep::remove_network`](crate::Vtep::remove_network), and removes the network's keys.
    ///
    /// # Errors
    /// [`DriverError::Stopped`].
    pub async fn remove_network(&self, vni: Vni) -> Result<bool, DriverError> {
        self.call(|done| Command::RemoveNetwork(vni, done)).await
    }

    /// Calls [`Seal::set_keys`](crate::seal::Seal::set_keys). The keys are used only while the
    /// network is [`encrypted`](Network::encrypted).
    ///
    /// # Errors
    /// [`DriverError::Key`], [`DriverError::Stopped`].
    #[cfg(feature = "seal")]
    pub async fn set_keys(
        &self,
        vni: Vni,
        active: crate::seal::KeyId,
        keys: std::collections::BTreeMap<crate::seal::KeyId, crate::seal::SealKey>,
    ) -> Result<(), DriverError> {
        let result = self
            .call(|done| Command::SetKeys(vni, active, keys, done))
            .await?;
        result.map_err(DriverError::Key)
    }

    /// Returns the cumulative counters.
    ///
    /// # Errors
    /// [`DriverError::Stopped`].
    pub async fn stats(&self) -> Result<VtepStats, DriverError> {
        self.call(Command::Stats).await
    }

    /// Stops the driver and waits until its socket is closed.
    pub async fn shutdown(&self) {
        let _ = self.call(Command::Shutdown).await;
    }

    /// Sends a command and waits for its result.
    async fn call<R>(
        &self,
        command: impl FnOnce(oneshot::Sender<R>) -> Command,
    ) -> Result<R, DriverError> {
        let stopped = DriverError::Stopped { addr: self.addr };
        let (done, result) = oneshot::channel();
        if self.commands.send(command(done)).is_err() {
            return Err(stopped);
        }
        result.await.map_err(|_| stopped)
    }
}

impl Port {
    /// The port's number in [`Network::forwarding_table`].
    #[must_use]
    pub const fn id(&self) -> PortId {
        self.id
    }

    /// Sends a frame, waiting if 1024 are already queued.
    ///
    /// # Errors
    /// [`DriverError::Stopped`]. A frame that is dropped later is only [counted](Driver::stats).
    pub async fn send(&self, frame: Vec<u8>) -> Result<(), DriverError> {
        let sent = self.frames.send((self.id, frame)).await;
        sent.map_err(|_| DriverError::Stopped { addr: self.addr })
    }

    /// Receives the next frame, or `None` once the driver has stopped.
    ///
    /// The frame can be written to a TAP device as it is. If a Linux peer has left work to its NIC,
    /// the driver completes the checksum and splits TCP to fit [`Network::mtu`], or 1450 bytes if the
    /// network has none.
    pub async fn receive(&mut self) -> Option<Vec<u8>> {
        self.received.recv().await
    }
}

/// Queue capacity in each direction, in frames.
const QUEUE_LEN: usize = 1024;
