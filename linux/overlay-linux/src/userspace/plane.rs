use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::thread::{self, JoinHandle};

use nix::sys::eventfd::{EfdFlags, EventFd};
use overlay_core::seal::{KeyId, SealKey, Session};
use overlay_core::{Network, PortId, Vni};

use super::command::{Command, CommandSender, command_channel};
use super::config::UserPlaneConfig;
use super::device::PacketSocket;
use super::error::UserPlaneError;
use super::event_loop::EventLoop;
use super::stats::UserPlaneStats;
use super::underlay::Underlay;
use crate::keeper::SocketKeeper;

/// A running user-space data plane: a thread that forwards frames between the tasks of this node
/// and other nodes.
///
/// The data plane runs in the network namespace of the thread that started it, and stops on drop.
/// Its methods can be called from any thread, and block for the few microseconds it takes to finish
/// the current batch.
///
/// ```no_run
/// use overlay_core::{Location, MacAddr, Network, PortId, Vni};
/// use overlay_linux::userspace::{PacketSocket, UserPlane, UserPlaneConfig};
///
/// let local_task = MacAddr::new([2, 0, 0, 0, 0, 1]);
/// let remote_task = MacAddr::new([2, 0, 0, 0, 0, 2]);
///
/// let plane = UserPlane::start(UserPlaneConfig::default())?;
/// plane.attach(PortId::new(7), PacketSocket::open(12)?)?;
/// let mut network = Network::default();
/// network.forwarding_table.insert(local_task, Location::Port(PortId::new(7)));
/// network.forwarding_table.insert(remote_task, Location::Vtep([192, 0, 2, 2].into()));
/// plane.set_network(Vni::new(4097)?, network)?;
/// println!("{:?}", plane.stats());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct UserPlane {
    commands: CommandSender,
    pub(super) keeper: SocketKeeper,
    thread: Option<JoinHandle<()>>,
}

impl UserPlane {
    /// Opens the sockets in the calling thread's network namespace and starts the thread.
    ///
    /// # Errors
    /// Fails if a socket cannot be opened or the thread cannot be started.
    pub fn start(config: UserPlaneConfig) -> Result<Self, UserPlaneError> {
        let plane = Self::start_paused(config, SocketKeeper::default())?;
        plane.resume();
        Ok(plane)
    }

    /// Starts a data plane that takes over the previous one's sockets but does not read from them
    /// until [`resume`](Self::resume). This gives you time to restore networks, keys and ports, so
    /// that the packets queued during a restart can be forwarded.
    ///
    /// `keeper` holds the receiving socket and any sockets that
    /// [`UserPlaneNetworks`](super::UserPlaneNetworks) opens.
    ///
    /// # Errors
    /// See [`start`](Self::start).
    pub fn start_paused(
        config: UserPlaneConfig,
        keeper: SocketKeeper,
    ) -> Result<Self, UserPlaneError> {
        let flags = EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK;
        let wakeup = EventFd::from_value_and_flags(0, flags)
            .map_err(|errno| UserPlaneError::start("create an eventfd", errno))?;
        let (sender, receiver) = command_channel(wakeup);

        // Open everything before spawning the thread, so that errors reach the caller.
        let underlay = Underlay::open(&config, &keeper)?;
        let epoll = EventLoop::epoll(&underlay, &receiver)
            .map_err(|error| UserPlaneError::start("poll sockets", error))?;

        let thread = thread::Builder::new()
            .name("overlay-plane".to_owned())
            .spawn(move || EventLoop::new(&config, underlay, receiver, epoll).run())
            .map_err(|error| UserPlaneError::start("start a thread", error))?;

        Ok(Self {
            commands: sender,
            keeper,
            thread: Some(thread),
        })
    }

    /// Starts forwarding packets. Does nothing if the data plane is not paused.
    pub fn resume(&self) {
        let _ = self.commands.send(Command::Resume); // fails if the thread has stopped
    }

    /// Adds or replaces a network.
    ///
    /// # Errors
    /// Fails if the network is invalid or the data plane has stopped.
    pub fn set_network(&self, vni: Vni, network: Network) -> Result<(), UserPlaneError> {
        let network = Box::new(network);
        self.commands.request(|reply| Command::SetNetwork {
            vni,
            network,
            reply,
        })??;
        Ok(())
    }

    /// Removes a network and its keys. Its frames are dropped from now on.
    pub fn remove_network(&self, vni: Vni) {
        // If the thread has stopped, there are no networks.
        let _ = self.commands.send(Command::RemoveNetwork { vni });
    }

    /// Replaces the keys of an encrypted network: `active` encrypts, all of `keys` decrypt.
    ///
    /// # Errors
    /// Fails if `active` is not in `keys` or the data plane has stopped.
    pub fn set_keys(
        &self,
        vni: Vni,
        active: KeyId,
        keys: BTreeMap<KeyId, SealKey>,
    ) -> Result<(), UserPlaneError> {
        self.commands.request(|reply| Command::SetKeys {
            vni,
            active,
            keys,
            reply,
        })??;
        Ok(())
    }

    /// Begins a new session in all encrypted networks; see
    /// [`Seal::set_session`](overlay_core::seal::Seal::set_session).
    ///
    /// # Errors
    /// Fails if `session` is not newer than the current one or the data plane has stopped.
    pub fn set_session(&self, session: Session) -> Result<(), UserPlaneError> {
        self.commands
            .request(|reply| Command::SetSession { session, reply })??;
        Ok(())
    }

    /// Sets this node's source address as its peers see it, which is an input to key derivation.
    /// Behind NAT it differs from [`UserPlaneConfig::local`].
    ///
    /// # Errors
    /// Fails if the data plane has stopped.
    pub fn set_sender(&self, addr: IpAddr) -> Result<(), UserPlaneError> {
        self.commands
            .request(|reply| Command::SetSender { addr, reply })
    }

    /// Sets the nodes that have the same [`UserPlaneConfig::gro_port`] as this one.
    pub fn set_gro_peers(&self, vteps: BTreeSet<IpAddr>) {
        let _ = self.commands.send(Command::SetGroPeers { vteps }); // fails if the thread has stopped
    }

    /// Connects a port to a device, and closes its previous one.
    ///
    /// # Errors
    /// Fails if the device cannot be polled or the data plane has stopped.
    pub fn attach(&self, port: PortId, device: PacketSocket) -> Result<(), UserPlaneError> {
        let attached = self.commands.request(|reply| Command::Attach {
            port,
            device,
            reply,
        })?;
        attached.map_err(|source| UserPlaneError::Attach { port, source })
    }

    /// Closes the device of a port.
    pub fn detach(&self, port: PortId) {
        // If the thread has stopped, its devices are closed.
        let _ = self.commands.send(Command::Detach { port });
    }

    /// Stops the thread and waits for it to exit. Equivalent to dropping the data plane.
    pub fn shutdown(self) {
        drop(self);
    }

    /// Returns the cumulative counters, or all zeros if the thread has stopped.
    #[must_use]
    pub fn stats(&self) -> UserPlaneStats {
        self.commands
            .request(|reply| Command::Stats { reply })
            .map(|stats| *stats)
            .unwrap_or_default()
    }
}

impl Drop for UserPlane {
    /// Stops the thread and waits for it to exit.
    fn drop(&mut self) {
        let _ = self.commands.send(Command::Stop);
        if let Some(thread) = self.thread.take() {
            // A panic in the thread has already been printed.
            let _ = thread.join();
        }
    }
}
