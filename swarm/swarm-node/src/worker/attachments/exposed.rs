//! Exposed networks: overlay networks that processes on this host can reach.
//!
//! Each has an ordinary attachment whose namespace the data plane turns into a router for the host. The node
//! bind-mounts that namespace under `routers` so that it survives a daemon restart, and recreates it from
//! `exposed.json` after a reboot.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::{OsStr, OsString},
    fs, io,
    path::{self, Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use overlay_dataplane::NetNs;
use swarm_io::{blocking, files, is_new_failure};
use swarm_state::{AttachRequest, NetworkId, RequestError, RequestErrorKind, TaskId};
use tokio::time::sleep;

use super::{
    AttachOptions, AttachmentStatus, Device,
    calls::{attach, detach},
    describe::status,
    owner::Attachments,
};
use crate::{clock, errors::host_problem};

/// See [`Node::expose`](crate::Node::expose).
pub(crate) async fn expose(
    attachments: Arc<Attachments>,
    network: String,
) -> Result<AttachmentStatus, RequestError> {
    let _lock = attachments.routers.lock().await;
    let mut list = load(data_dir(&attachments)).await?;

    let status = connect(&attachments, &network).await?;
    list.insert(status.network_id, status.network.clone());
    save(data_dir(&attachments), &list).await?;
    Ok(status)
}

/// Removes the router of a network. Call [`forget`] first.
pub(crate) async fn unexpose(
    attachments: Arc<Attachments>,
    network: String,
) -> Result<(), RequestError> {
    let _lock = attachments.routers.lock().await;
    detach(Arc::clone(&attachments), OWNER.to_owned(), network).await?;
    release_unused(&attachments).await;
    Ok(())
}

/// Removes a network from the saved list, by name or id. Works without a running worker.
pub(crate) async fn forget(data_dir: &Path, network: &str) -> Result<(), RequestError> {
    let mut list = load(data_dir).await?;
    let count = list.len();
    list.retain(|id, name| id.as_str() != network && name != network);

    if list.len() == count {
        return Ok(());
    }
    save(data_dir, &list).await
}

/// Deletes the list and all routers after the node has left the swarm. Does blocking I/O.
pub(crate) fn remove_all(data_dir: &Path) {
    files::sync::discard(&data_dir.join(LIST));
    unmount_except(&data_dir.join(ROUTERS), &BTreeSet::new());
}

/// Recreates the router of every listed network, retrying with backoff.
pub(super) async fn restore(attachments: Arc<Attachments>) {
    let mut pause = FIRST_RETRY;
    while let Err(error) = restore_missing(&attachments).await {
        if is_new_failure(data_dir(&attachments), &error) {
            tracing::warn!(%error, "cannot expose a network to the host; trying again");
        }
        sleep(pause).await;
        pause = (pause * 2).min(LAST_RETRY);
    }
}

async fn restore_missing(attachments: &Arc<Attachments>) -> Result<(), RequestError> {
    let _lock = attachments.routers.lock().await;
    let data_dir = data_dir(attachments);
    release_unused(attachments).await;

    // Keep going after an error, so that one network cannot hold up the others.
    let mut outcome = Ok(());
    for (id, network) in load(data_dir).await? {
        match connect(attachments, id.as_str()).await {
            Ok(_) => {}
            Err(error) if error.kind == RequestErrorKind::NotFound => {
                tracing::info!(network, "an exposed network has been removed");
                forget(data_dir, id.as_str()).await?;
            }
            Err(error) => outcome = Err(error),
        }
    }
    outcome
}

/// Returns the attachment of a network's router, and creates it if there is none.
async fn connect(
    attachments: &Arc<Attachments>,
    network: &str,
) -> Result<AttachmentStatus, RequestError> {
    if let Some(present) = attachments.find(OWNER, network) {
        return Ok(status(attachments, &present));
    }

    let dir = data_dir(attachments).join(ROUTERS);
    let path = blocking(move || create_router(&dir))
        .await
        .map_err(|error| data_dir_error("cannot create and mount a network namespace", error))?;

    let mut options = AttachOptions::namespace(AttachRequest::HOST_NAME, path, network);
    options.owner = Some(OWNER.to_owned());
    let attached = attach(Arc::clone(attachments), options.guarded(true)).await;
    if attached.is_err() {
        release_unused(attachments).await;
    }
    attached
}

fn create_router(dir: &Path) -> io::Result<PathBuf> {
    fs::create_dir_all(dir)?;
    let name = TaskId::from_random(clock::random());
    let path = path::absolute(dir.join(name.as_str()))?;

    NetNs::create()?.pin(&path)?;
    Ok(path)
}

/// Unmounts router namespaces that no attachment uses. The caller must hold the lock.
async fn release_unused(attachments: &Attachments) {
    let mut used = BTreeSet::new();
    for router in attachments.select(|attached| attached.request.owner == OWNER) {
        if let Device::Namespace(path) = &router.settings.options.device {
            used.extend(path.file_name().map(OsStr::to_owned));
        }
    }

    let dir = data_dir(attachments).join(ROUTERS);
    blocking(move || unmount_except(&dir, &used)).await;
}

fn unmount_except(dir: &Path, kept: &BTreeSet<OsString>) {
    for file in fs::read_dir(dir).into_iter().flatten().flatten() {
        // Unmounting fails after a reboot, when only the empty mount point is left.
        if !kept.contains(&file.file_name()) && NetNs::unpin(&file.path()).is_err() {
            let _ = fs::remove_file(file.path());
        }
    }
    let _ = fs::remove_dir(dir); // fails unless it is empty
}

/// The names of the exposed networks, by their ids.
async fn load(data_dir: &Path) -> Result<BTreeMap<NetworkId, String>, RequestError> {
    match files::load(&data_dir.join(LIST)).await {
        Ok(list) => Ok(list.unwrap_or_default()),
        Err(error) => Err(host_problem("cannot load the list of exposed networks")
            .with_source(error)
            .with_advice(
                "if you have no copy of that file, delete it and expose its networks again",
            )),
    }
}

async fn save(data_dir: &Path, list: &BTreeMap<NetworkId, String>) -> Result<(), RequestError> {
    let saved = files::save(&data_dir.join(LIST), list).await;
    saved.map_err(|error| data_dir_error("cannot save the list of exposed networks", error))
}

fn data_dir(attachments: &Attachments) -> &Path {
    &attachments.network.config.node.data_dir
}

fn data_dir_error(what: &str, error: io::Error) -> RequestError {
    host_problem(format!("{what} in the data directory")).with_source(error)
}

const OWNER: &str = AttachRequest::HOST_OWNER;
const LIST: &str = "exposed.json";
const ROUTERS: &str = "routers";
const FIRST_RETRY: Duration = Duration::from_secs(1);
/// The backoff grows this far because each attempt may add an entry to the Raft log.
const LAST_RETRY: Duration = Duration::from_secs(30);
