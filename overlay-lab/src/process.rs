//! Programs on a host. The kernel kills a child when the thread that started it ends, so each host has a thread for this.

use std::io;
use std::ops::{Deref, DerefMut};
use std::process::{Child, Command};
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::thread;

use overlay_linux::netns::NetNs;
use overlay_linux::process;

/// A running program on a [`Host`](crate::Host), used like a [`Child`]. It is killed when this value is dropped.
#[derive(Debug)]
pub struct Process(Child);

impl Deref for Process {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.0
    }
}

impl DerefMut for Process {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.0
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The thread that starts the programs of a host. When it ends, the kernel kills them.
#[derive(Debug)]
pub(crate) struct Spawner {
    requests: Sender<Request>,
}

#[derive(Debug)]
struct Request {
    command: Command,
    reply: Sender<io::Result<Child>>,
}

impl Spawner {
    /// Starts the thread in the namespace `netns`.
    pub(crate) fn start(netns: Arc<NetNs>) -> io::Result<Self> {
        let (requests, receiver) = channel::<Request>();
        let (entered, has_entered) = channel();
        thread::Builder::new().name("lab-host".to_owned()).spawn(move || {
            let _ = entered.send(netns.enter());
            drop(netns);
            for Request { mut command, reply } in receiver {
                process::kill_with_parent_thread(&mut command);
                let _ = reply.send(command.spawn());
            }
        })?;
        has_entered.recv().map_err(io::Error::other)??;
        Ok(Self { requests })
    }

    pub(crate) fn spawn(&self, command: Command) -> io::Result<Process> {
        let (reply, child) = channel();
        self.requests.send(Request { command, reply }).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(Process(child.recv().map_err(io::Error::other)??))
    }
}
