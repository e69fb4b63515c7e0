//! Keeps the sockets of DNS and of the user-space data plane open until the next data plane runs.

use std::path::{Path, PathBuf};

use overlay_linux::keeper::SocketKeeper;

use crate::{Config, DataPlaneFailure};

/// Takes over the sockets of the last data plane. Without a keeper everything works, but requests
/// fail during a restart.
pub(crate) fn take_over(config: &Config) -> SocketKeeper {
    let Some(hold_time) = config.socket_hold_time else {
        // An earlier keeper would block the ports.
        let _ = close(&config.state_dir);
        return SocketKeeper::default();
    };

    SocketKeeper::start(&file(&config.state_dir), hold_time).unwrap_or_else(|error| {
        tracing::warn!(
            %error,
            "cannot start /bin/sh as the keeper of sockets; DNS queries and packets of encrypted networks will be lost during a restart"
        );
        SocketKeeper::default()
    })
}

pub(crate) fn log_failure(keeper: &SocketKeeper) {
    if let Some(error) = keeper.take_failure() {
        tracing::warn!(
            %error,
            "cannot keep sockets open; DNS queries and packets of encrypted networks may be lost during a restart"
        );
    }
}

/// Closes the sockets that a stopped data plane has left.
pub(crate) fn close(state_dir: &Path) -> Result<(), DataPlaneFailure> {
    SocketKeeper::remove(&file(state_dir))
        .map_err(|error| DataPlaneFailure::of_host(error).in_part("keeper of sockets"))
}

fn file(state_dir: &Path) -> PathBuf {
    state_dir.join("keeper")
}
