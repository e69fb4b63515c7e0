//! Keeps the sockets of DNS and of the user-space data plane open until the next data plane runs.

use std::{
    io,
    path::{Path, PathBuf},
    sync::OnceLock,
};

use overlay_linux::keeper::SocketKeeper;

use crate::{Config, DataPlaneFailure};

/// The keeper's first failure. It is never cleared, because only a restart repairs the keeper.
#[derive(Debug, Default)]
pub(crate) struct KeeperFailure(OnceLock<String>);

impl KeeperFailure {
    pub(crate) fn record(&self, error: &io::Error) {
        tracing::warn!(
            %error,
            "cannot keep sockets open; DNS queries and packets of encrypted networks may be lost during a restart"
        );
        self.0.get_or_init(|| error.to_string());
    }

    pub(crate) fn reason(&self) -> Option<String> {
        self.0.get().cloned()
    }
}

/// Takes over the previous data plane's sockets. Failing to start a keeper is not fatal: it only
/// means that requests are lost during the next restart.
pub(crate) fn take_over(config: &Config, failure: &KeeperFailure) -> SocketKeeper {
    if config.is_dry_run {
        return SocketKeeper::default();
    }

    let Some(hold_time) = config.socket_hold_time else {
        // A keeper left over from a previous run would keep our ports bound.
        let _ = close(&config.state_dir);
        return SocketKeeper::default();
    };

    let file = file(&config.state_dir);
    SocketKeeper::start(&file, hold_time).unwrap_or_else(|error| {
        let reason = format!("start /bin/sh and write {}: {error}", file.display());
        failure.record(&io::Error::other(reason));
        SocketKeeper::default()
    })
}

/// Closes the sockets left behind by a stopped data plane.
pub(crate) fn close(state_dir: &Path) -> Result<(), DataPlaneFailure> {
    SocketKeeper::remove(&file(state_dir))
        .map_err(|error| DataPlaneFailure::of_host(error).in_part("socket keeper"))
}

fn file(state_dir: &Path) -> PathBuf {
    state_dir.join("keeper")
}
