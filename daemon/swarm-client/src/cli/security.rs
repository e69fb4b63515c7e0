//! The commands of `swarm-bin swarm` for settings, certificates and the unlock key.

use std::time::Duration;

use swarm_api::{SwarmView, SystemInfo, UnlockKeyBody};
use swarm_state::spec::SwarmSpec;

use super::{ClientError, print_warnings};
use crate::api::Client;
use crate::{clock, out, prompt};

/// Updates the swarm spec and returns the resulting swarm. `query` holds extra parameters, each prefixed with `&`.
pub(super) async fn update_swarm(
    client: &Client,
    query: &str,
    change: impl FnOnce(&mut SwarmSpec),
) -> Result<SwarmView, ClientError> {
    // The API replaces the whole spec, so start from the current one to keep the other settings.
    let swarm: SwarmView = client.get_as("/swarm").await?;
    let mut spec = swarm.spec;
    change(&mut spec);

    let version = swarm.version.index;
    let path = format!("/swarm/update?version={version}{query}");
    client.post(&path, &spec).await?;
    Ok(client.get_as("/swarm").await?)
}

/// `swarm update`.
pub(super) async fn update(
    client: &Client,
    autolock: Option<bool>,
    cert_expiry: Option<Duration>,
    heartbeat: Option<Duration>,
) -> Result<(), ClientError> {
    update_swarm(client, "", |spec| {
        if let Some(autolock) = autolock {
            spec.encryption_config.auto_lock_managers = autolock;
        }
        if let Some(expiry) = cert_expiry {
            spec.ca_config.node_cert_expiry = expiry.into();
        }
        if let Some(period) = heartbeat {
            spec.dispatcher.heartbeat_period = period.into();
        }
    })
    .await?;

    out::line("Swarm updated.");
    if autolock == Some(true) {
        unlock_key(client, false, false).await?;
    }
    Ok(())
}

/// `swarm unlock-key`.
pub(super) async fn unlock_key(
    client: &Client,
    quiet: bool,
    rotate: bool,
) -> Result<(), ClientError> {
    if rotate {
        update_swarm(client, "&rotateManagerUnlockKey=true", |_| {}).await?;
    }

    let answer: UnlockKeyBody = client.get_as("/swarm/unlockkey").await?;
    match answer.unlock_key.as_str() {
        "" => return Err(ClientError::NoUnlockKey),
        key if quiet => out::line(key),
        key => out::line(format_args!(
            "To unlock a manager after it restarts, run `swarm-bin swarm unlock` and enter this key:\n\n    \
             {key}\n\n\
             Store the key outside the swarm. Without it, no manager can restart."
        )),
    }
    Ok(())
}

/// `swarm unlock`. The key is read from stdin, because other users can see command-line arguments.
pub(super) async fn unlock(client: &Client) -> Result<(), ClientError> {
    // Don't prompt for the key unless it is needed.
    let info: SystemInfo = client.get_as("/info").await?;
    if info.swarm.local_node_state == "error" {
        return Err(ClientError::CannotStart {
            reason: info.swarm.error,
        });
    }
    if info.swarm.local_node_state != "locked" {
        return Err(ClientError::NotLocked);
    }

    let read = prompt::read_secret("Enter the unlock key:").await;
    let key = read.map_err(|source| ClientError::File {
        path: "standard input".to_owned(),
        source,
    })?;

    let body = UnlockKeyBody {
        unlock_key: key.trim().to_owned(),
        ..UnlockKeyBody::default()
    };
    client.post("/swarm/unlock", &body).await?;
    out::line("Manager unlocked.");
    Ok(())
}

/// `swarm ca`.
pub(super) async fn ca(client: &Client, rotate: bool, detach: bool) -> Result<(), ClientError> {
    let mut swarm = if rotate {
        update_swarm(client, "", |spec| {
            // Any change of this counter starts a rotation.
            spec.ca_config.force_rotate = spec.ca_config.force_rotate.wrapping_add(1);
        })
        .await?
    } else {
        client.get_as("/swarm").await?
    };
    if detach {
        return Ok(());
    }

    let begin = clock::now();
    while rotate && swarm.root_rotation_in_progress {
        if begin.elapsed() > ROTATION_TIMEOUT {
            // The daemon's warnings list any nodes that are down and holding up the rotation.
            print_warnings(&client.get_as::<SystemInfo>("/info").await?.warnings);
            return Err(ClientError::StillRotating);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        swarm = client.get_as("/swarm").await?;
    }

    out::line(swarm.tls_info.trust_root.trim_end());
    Ok(())
}

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const ROTATION_TIMEOUT: Duration = Duration::from_secs(30);
