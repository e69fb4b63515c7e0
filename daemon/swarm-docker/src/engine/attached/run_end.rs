//! Ends a pause container along with its container's run, before the restart policy can use the namespace again.
//!
//! A program expects each run to begin without the links, rules and closing sockets of the last one. There is no
//! time to replace the namespace, because Docker restarts a container after 100 ms and Podman at once. So we only
//! kill the pause process, which makes that restart fail, and the worker [completes](super::restarts) it.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt as _;

use overlay_linux::process::{PidFd, Signal};
use swarm_api::ContainerDetails;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::observe::{Snapshot, inode, namespace_of};
use super::pause;
use super::plan::Namespace;
use crate::api::error::ApiError;
use crate::engine::Engine;
use crate::engine::kind::process_dir;

/// The pause process of one run.
pub(super) struct RunEnd {
    engine: Engine,
    container: String,
    pause: PidFd,
    /// It is held open so that its inode cannot be reused.
    namespace: File,
}

impl RunEnd {
    /// Returns `None` if the pause process has ended, or if we cannot see it, as in the demo.
    pub(super) fn of(seen: &Snapshot) -> Option<Self> {
        Some(Self {
            engine: seen.engine.clone(),
            container: seen.details.id.clone(),
            pause: open(&seen.pause_details)?,
            namespace: File::open(seen.namespaces.get(&Namespace::OfPause)?).ok()?,
        })
    }

    /// Kills the pause process. The program must have exited.
    pub(super) async fn end_namespace(self) -> Result<(), ApiError> {
        let failed = |error: io::Error| pause::failed(&error);
        self.pause.kill(Signal::SIGKILL).map_err(failed)?;
        wait_for_exit(self.pause).await.map_err(failed)?;

        // The engine answers only after a start that is under way. If that has joined the namespace after all, the
        // new run is cut off from the engine's networks. It has barely begun, so we let the policy apply again.
        let details = self.engine.inspect(&self.container).await?;
        let details = details.unwrap_or_default();
        let ended = self.namespace.metadata().map_err(failed)?.ino();
        if let Some(program) = open(&details)
            && namespace_of(&details).and_then(|path| inode(&path)) == Some(ended)
        {
            program.kill(Signal::SIGKILL).map_err(failed)?;
        }
        Ok(())
    }
}

/// The first process of a container.
pub(super) fn open(details: &ContainerDetails) -> Option<PidFd> {
    // Check afterwards, because the PID could be reused in between.
    let process = PidFd::open(details.state.pid).ok()?;
    process_dir(details).map(|_| process)
}

pub(super) async fn wait_for_exit(process: PidFd) -> io::Result<()> {
    #[expect(
        deprecated,
        reason = "`register` is unsafe; the `AsyncFd` owns the descriptor"
    )]
    let process = AsyncFd::with_interest(OwnedFd::from(process), Interest::READABLE)?;
    process.readable().await.map(drop)
}
