//! Selects the socket that is written into the networks' configurations.

use std::time::Duration;

use swarm_client::api::{ApiError, Client};
use swarm_client::connection_args::ConnectionArgs;
use swarm_client::daemon_address::{DEFAULT_SOCKET, DaemonAddress};

use super::InstallError;

/// Returns the path of the daemon's socket, or `None` for the default.
///
/// No container would start with the wrong path, so another engine's socket is rejected. An
/// unresponsive socket is only accepted from an explicit `-H`, because one from the environment may
/// just as well belong to a stopped Podman.
pub(super) fn for_plugins(connection: &ConnectionArgs) -> Result<Option<String>, InstallError> {
    let host = connection.daemon()?;
    let DaemonAddress::Unix(path) = &host else {
        return Err(InstallError::NotUnix { host });
    };
    let path = path.to_string_lossy().into_owned();
    if path == DEFAULT_SOCKET {
        return Ok(None);
    }

    match ping(&host) {
        Some(Ok(())) => Ok(Some(path)),
        Some(Err(error @ ApiError::ForeignEngine { .. })) => {
            Err(InstallError::ForeignEngine(Box::new(error)))
        }
        _ if connection.hosts.is_empty() => Err(InstallError::Unconfirmed { host }),
        _ => Ok(Some(path)),
    }
}

/// Returns `None` if there is no response in time.
fn ping(host: &DaemonAddress) -> Option<Result<(), ApiError>> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_io().enable_time().build().ok()?;

    let client = Client::verified(host.clone());
    let response =
        runtime.block_on(async { tokio::time::timeout(TIMEOUT, client.get("/_ping")).await });
    Some(response.ok()?.map(drop))
}

const TIMEOUT: Duration = Duration::from_secs(10);
