//! Delays the first DNS lookup of a container until it has its overlay networks.
//!
//! A container that was created without overlay networks has its own namespace. Docker creates that namespace
//! and starts the process in one call, so we can only attach it once it is already running. But many
//! applications resolve a name as soon as they start, and exit if the lookup fails.
//!
//! Resolvers open `/etc/resolv.conf` first, so we block that `open` with a fanotify permission event. The
//! kernel releases it when our descriptor is closed, which also covers a daemon crash.

use std::os::fd::{AsRawFd as _, BorrowedFd};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use nix::sys::fanotify::{
    EventFFlags, Fanotify, FanotifyResponse, InitFlags, MarkFlags, MaskFlags, Response,
};
use swarm_api::{ContainerDetails, SystemInfo};
use swarm_io::blocking;
use swarm_node::AttachmentStatus;
use tokio::io::unix::AsyncFd;
use tokio::time::{sleep, timeout};

use super::attachments;
use super::observe::namespace_of;
use crate::api::app::AppState;
use crate::api::app::records::Record;
use crate::engine::Engine;

/// Intercepts opens in the engine's directory for one container. Dropping it lets all blocked calls proceed.
pub(super) struct ResolverGate {
    fanotify: AsyncFd<Fanotify>,
    /// A network namespace whose processes are never blocked. It is held open so that its inode cannot be reused.
    exempt: Option<fs::File>,
}

impl ResolverGate {
    /// Installs the gate. Returns `None` if it isn't needed, or if fanotify is unavailable to us.
    pub(super) async fn close(
        engine: &Engine,
        record: &Record,
        details: &ContainerDetails,
    ) -> Option<Self> {
        if record.has_pause() || record.endpoints.is_empty() {
            return None;
        }

        let dir = directory(engine, details).await?;
        let watched = blocking(move || watch(&dir)).await;
        #[expect(
            deprecated,
            reason = "its replacement is unsafe; `Fanotify` owns its descriptor"
        )]
        let registered = watched.and_then(AsyncFd::new);
        match registered {
            Ok(fanotify) => Some(Self {
                fanotify,
                exempt: None,
            }),
            Err(error) => {
                let container = &record.container;
                tracing::debug!(container, %error, "the program may start before it has its networks");
                None
            }
        }
    }

    /// Exempts the container's current run, which may need DNS while it shuts down for a restart.
    pub(super) fn except_present_run(self, details: &ContainerDetails) -> Self {
        let exempt = namespace_of(details).and_then(|path| fs::File::open(path).ok());
        Self { exempt, ..self }
    }

    /// Keeps the gate closed while `work` runs, but at most for [`MAX_DELAY`].
    pub(super) async fn during<T>(gate: Option<Self>, work: impl Future<Output = T>) -> T {
        let serving = async {
            if let Some(gate) = gate {
                let _ = timeout(MAX_DELAY, gate.serve()).await;
            }
            std::future::pending().await
        };
        tokio::select! {
            result = work => result,
            never = serving => never,
        }
    }

    /// Keeps the gate closed until the engine's restart policy has started the container again, and
    /// the worker has attached its new namespace.
    pub(super) async fn until_attached_again(self, app: &AppState, record: &Record) {
        let previous = attachments::of(app, record);

        let attached = async {
            while app.containers.of(&record.container).is_some()
                && !has_new_attachment(app, record, &previous)
            {
                sleep(POLL_INTERVAL).await;
            }

            // The other networks and `resolv.conf` are ready when the worker has finished its pass.
            app.containers.look(&record.key).await;
        };
        let _ = timeout(MAX_DELAY, Self::during(Some(self), attached)).await;
    }

    /// Allows every open except the container's own opens of `resolv.conf`, which stay blocked.
    async fn serve(self) -> io::Result<()> {
        // The kernel matches responses to events by descriptor number. A delayed event's descriptor must stay
        // open, or it would be reused and the event would receive a later one's response.
        let mut delayed = Vec::new();

        loop {
            let mut ready = self.fanotify.readable().await?;
            let Ok(events) = ready.try_io(|inotify| Ok(inotify.get_ref().read_events()?)) else {
                continue;
            };

            for event in events? {
                let Some(file) = event.fd() else {
                    continue;
                };
                let must_wait =
                    is_resolv_conf_of(event.pid(), file) && !self.is_exempt(event.pid());
                if must_wait && delayed.len() < MAX_DELAYED_CALLS {
                    delayed.push(event);
                } else {
                    let response = FanotifyResponse::new(file, Response::FAN_ALLOW);
                    self.fanotify.get_ref().write_response(response)?;
                }
            }
        }
    }

    fn is_exempt(&self, pid: i32) -> bool {
        let exempt = self.exempt.as_ref().and_then(|file| file.metadata().ok());
        let own = fs::metadata(format!("/proc/{pid}/ns/net")).ok();
        exempt.zip(own).is_some_and(|(a, b)| a.ino() == b.ino())
    }
}

fn has_new_attachment(app: &AppState, record: &Record, previous: &[AttachmentStatus]) -> bool {
    let current = attachments::of(app, record);
    current
        .iter()
        .any(|new| previous.iter().all(|old| old.id() != new.id()))
}

/// The directory in which the engine keeps the container's `resolv.conf`.
async fn directory(engine: &Engine, details: &ContainerDetails) -> Option<PathBuf> {
    if let Some(dir) = Path::new(&details.resolv_conf_path).parent() {
        return Some(dir.to_owned());
    }

    // The path is empty before the first start, so derive it. Only Docker needs the gate at that point.
    let info: SystemInfo = engine.get("/info").await.ok()?;
    let root = Path::new(&info.docker_root_dir);
    Some(root.join("containers").join(&details.id))
}

/// Watches the directory instead of the file, which may not exist yet.
fn watch(dir: &Path) -> io::Result<Fanotify> {
    let flags = InitFlags::FAN_CLASS_CONTENT | InitFlags::FAN_CLOEXEC | InitFlags::FAN_NONBLOCK;
    let file_flags = EventFFlags::O_RDONLY | EventFFlags::O_CLOEXEC | EventFFlags::O_LARGEFILE;
    let fanotify = Fanotify::init(flags, file_flags)?;

    let events = MaskFlags::FAN_OPEN_PERM | MaskFlags::FAN_EVENT_ON_CHILD;
    let dir = fs::File::open(dir)?;
    fanotify.mark(MarkFlags::FAN_MARK_ADD, events, dir, None::<&Path>)?;
    Ok(fanotify)
}

/// Whether `file` is what process `pid` sees as `/etc/resolv.conf`. That excludes the engine, which opens the
/// same file but has the host's at that path.
fn is_resolv_conf_of(pid: i32, file: BorrowedFd<'_>) -> bool {
    let opened = file_identity(&format!("/proc/self/fd/{}", file.as_raw_fd()));
    opened.is_some() && opened == file_identity(&format!("/proc/{pid}/root/etc/resolv.conf"))
}

/// The device and inode numbers of a file.
fn file_identity(path: &str) -> Option<(u64, u64)> {
    let metadata = fs::metadata(path).ok()?;
    Some((metadata.dev(), metadata.ino()))
}

/// Slightly longer than Docker's maximum restart backoff of one minute.
const MAX_DELAY: Duration = Duration::from_secs(70);
const MAX_DELAYED_CALLS: usize = 64;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
