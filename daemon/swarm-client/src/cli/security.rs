//! The commands of `swarm-bin swarm` for settings, certificates and the unlock key.

use std::time::Duration;

use serde_json::{Value, json};

use super::spec::set_field;
use super::{ClientError, print_warnings};
use crate::api::{Client, number, text};
use crate::{clock, out, prompt};

/// Updates the swarm spec and returns the resulting swarm. `query` holds extra parameters, each prefixed with `&`.
pub(super) async fn update_swarm(
    client: &Client,
    query: &str,
    change: impl FnOnce(&mut Value),
) -> Result<Value, ClientError> {
    // The API replaces the whole spec, so start from the current one to keep the other settings.
    let swarm = client.get("/swarm").await?;
    let mut spec = swarm.get("Spec").cloned().unwrap_or_default();
    change(&mut spec);

    let version = number(&swarm, "/Version/Index");
    let path = format!("/swarm/update?version={version}{query}");
    client.post(&path, &spec).await?;
    Ok(client.get("/swarm").await?)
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
            let path = ["EncryptionConfig", "AutoLockManagers"];
            set_field(spec, &path, autolock.into());
        }
        if let Some(expiry) = cert_expiry {
            set_field(spec, &["CAConfig", "NodeCertExpiry"], nanos(expiry));
        }
        if let Some(period) = heartbeat {
            set_field(spec, &["Dispatcher", "HeartbeatPeriod"], nanos(period));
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

    let answer = client.get("/swarm/unlockkey").await?;
    match text(&answer, "/UnlockKey") {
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
    let info = client.get("/info").await?;
    if text(&info, "/Swarm/LocalNodeState") != "locked" {
        return Err(ClientError::NotLocked);
    }

    let read = prompt::read_secret("Enter the unlock key:").await;
    let key = read.map_err(|source| ClientError::File {
        path: "standard input".to_owned(),
        source,
    })?;

    let body = json!({"UnlockKey": key});
    client.post("/swarm/unlock", &body).await?;
    out::line("Manager unlocked.");
    Ok(())
}

/// `swarm ca`.
pub(super) async fn ca(client: &Client, rotate: bool, detach: bool) -> Result<(), ClientError> {
    let mut swarm = if rotate {
        update_swarm(client, "", |spec| {
            // Any change of this counter starts a rotation.
            let next = number(spec, "/CAConfig/ForceRotate").wrapping_add(1);
            set_field(spec, &["CAConfig", "ForceRotate"], next.into());
        })
        .await?
    } else {
        client.get("/swarm").await?
    };
    if detach {
        return Ok(());
    }

    let begin = clock::now();
    while rotate && swarm.get("RootRotationInProgress") == Some(&Value::Bool(true)) {
        if begin.elapsed() > ROTATION_TIMEOUT {
            // The daemon's warnings list any nodes that are down and holding up the rotation.
            print_warnings(&client.get("/info").await?);
            return Err(ClientError::StillRotating);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        swarm = client.get("/swarm").await?;
    }

    out::line(text(&swarm, "/TLSInfo/TrustRoot").trim_end());
    Ok(())
}

fn nanos(duration: Duration) -> Value {
    i64::try_from(duration.as_nanos())
        .unwrap_or(i64::MAX)
        .into()
}

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const ROTATION_TIMEOUT: Duration = Duration::from_secs(30);
