//! Commands to the data plane's thread.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use nix::sys::eventfd::EventFd;
use overlay_core::seal::{KeyError, KeyId, SealKey, Session, SessionError};
use overlay_core::{Network, NetworkError, PortId, Vni};

use super::device::PacketSocket;
use super::error::UserPlaneError;
use super::stats::UserPlaneStats;

/// A command; `reply` is the channel for its result.
pub(super) enum Command {
    SetNetwork {
        vni: Vni,
        network: Box<Network>,
        reply: SyncSender<Result<(), NetworkError>>,
    },
    RemoveNetwork {
        vni: Vni,
    },
    SetKeys {
        vni: Vni,
        active: KeyId,
        keys: BTreeMap<KeyId, SealKey>,
        reply: SyncSender<Result<(), KeyError>>,
    },
    SetSession {
        session: Session,
        reply: SyncSender<Result<(), SessionError>>,
    },
    SetSender {
        addr: IpAddr,
        reply: SyncSender<()>,
    },
    SetGroPeers {
        vteps: BTreeSet<IpAddr>,
    },
    Attach {
        port: PortId,
        device: PacketSocket,
        reply: SyncSender<io::Result<()>>,
    },
    Detach {
        port: PortId,
    },
    Stats {
        reply: SyncSender<Box<UserPlaneStats>>,
    },
    Resume,
    Stop,
}

/// The caller's end.
#[derive(Clone, Debug)]
pub(super) struct CommandSender {
    commands: SyncSender<Command>,
    wakeup: Arc<EventFd>,
}

/// The thread's end. `wakeup` is readable if there are commands.
#[derive(Debug)]
pub(super) struct CommandReceiver {
    pub(super) commands: Receiver<Command>,
    pub(super) wakeup: Arc<EventFd>,
}

pub(super) fn command_channel(wakeup: EventFd) -> (CommandSender, CommandReceiver) {
    let wakeup = Arc::new(wakeup);
    let (queue_in, queue_out) = sync_channel(MAX_QUEUED_COMMANDS);

    let sender = CommandSender {
        commands: queue_in,
        wakeup: Arc::clone(&wakeup),
    };
    let receiver = CommandReceiver {
        commands: queue_out,
        wakeup,
    };
    (sender, receiver)
}

impl CommandSender {
    pub(super) fn send(&self, command: Command) -> Result<(), UserPlaneError> {
        self.commands
            .send(command)
            .map_err(|_| UserPlaneError::Stopped)?;

        // The thread waits in epoll, which does not notice the channel.
        self.wakeup.write(1).map_err(|_| UserPlaneError::Stopped)?;
        Ok(())
    }

    /// Sends a command and waits for its result.
    pub(super) fn request<R>(
        &self,
        command: impl FnOnce(SyncSender<R>) -> Command,
    ) -> Result<R, UserPlaneError> {
        let (sender, receiver) = sync_channel(1);
        self.send(command(sender))?;
        receiver.recv().map_err(|_| UserPlaneError::Stopped)
    }
}

/// Senders block once this many commands are queued.
const MAX_QUEUED_COMMANDS: usize = 64;
