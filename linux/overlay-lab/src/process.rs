//! Child processes that cannot outlive their host.
//!
//! The parent-death signal fires when the *thread* that spawned a child exits, so each host keeps a
//! long-lived thread for spawning.

use std::io;
use std::ops::{Deref, DerefMut};
use std::process::{Child, Command};
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::thread;

use overlay_linux::netns::NetNs;
use overlay_linux::userns::{Namespaces, unshare};
use overlay_linux::{mount, process};

/// A [`Child`] process that is killed on drop.
///
/// ```no_run
/// # let host = overlay_lab::Lab::new()?.add_host("server", &[])?;
/// let mut sleep = std::process::Command::new("sleep");
/// sleep.arg("60");
/// let process = host.spawn(sleep)?;
/// println!("process {}", process.id());
/// drop(process); // kills it
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Process {
    child: Child,
    /// Keeps the spawning thread alive, for a process that does not use the host's.
    _spawner: Option<Spawner>,
}

impl Process {
    /// Spawns the first process of new PID, mount, UTS and IPC namespaces. The spawning thread
    /// stays tied to those namespaces, so each such process needs its own thread.
    pub(crate) fn spawn_isolated(
        netns: Arc<NetNs>,
        hostname: String,
        mut command: Command,
    ) -> io::Result<Self> {
        let spawner = Spawner::start(move || {
            netns.enter()?;
            unshare(Namespaces::PID | Namespaces::MOUNT | Namespaces::HOSTNAME | Namespaces::IPC)?;
            mount::make_private()?;
            mount::set_hostname(&hostname)
        })?;

        // Only the child is in the new PID namespace, so it has to mount the matching `/proc` itself.
        process::mount_proc_before_exec(&mut command);
        Ok(Self {
            child: spawner.spawn(command)?,
            _spawner: Some(spawner),
        })
    }
}

impl From<Child> for Process {
    fn from(child: Child) -> Self {
        Self {
            child,
            _spawner: None,
        }
    }
}

impl Deref for Process {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.child
    }
}

impl DerefMut for Process {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.child
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();

        // Reap the child, or it would remain a zombie.
        let _ = self.child.wait();
    }
}

/// A thread that spawns processes. The kernel kills them when the thread exits.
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
    /// Starts the thread, which first calls `enter_namespaces`.
    pub(crate) fn start(
        enter_namespaces: impl FnOnce() -> io::Result<()> + Send + 'static,
    ) -> io::Result<Self> {
        let (requests, receiver) = channel::<Request>();
        let (entered, has_entered) = channel();

        thread::Builder::new()
            .name("lab-host".to_owned())
            .spawn(move || {
                let _ = entered.send(enter_namespaces());
                for Request { mut command, reply } in receiver {
                    process::kill_with_parent_thread(&mut command);
                    let _ = reply.send(command.spawn());
                }
            })?;

        has_entered.recv().map_err(io::Error::other)??;
        Ok(Self { requests })
    }

    pub(crate) fn spawn(&self, command: Command) -> io::Result<Child> {
        let (reply, child) = channel();
        self.requests
            .send(Request { command, reply })
            .map_err(|_| io::ErrorKind::BrokenPipe)?;
        child.recv().map_err(io::Error::other)?
    }
}
