//! Creates a standalone container again, because the mounts and the namespace of an existing one cannot change.
//!
//! The replacement is created as `NAME-migrating` before the original is touched. The original is never removed, since
//! it may have files outside its volumes.

use std::cell::Cell;

use serde_json::{Value, json};
use swarm_api::{ContainerDetails, Created};
use swarm_node::unstable::shell;

use super::host::Host;
use super::pass::{Comparison, Pass};
use crate::api::{ApiError, encode};
use crate::migrate::error::MigrateError;
use crate::migrate::snapshot::{Container, Replacement};
use crate::migrate::swarm::found;

pub(super) async fn import(
    pass: &mut Pass<'_>,
    host: Host<'_>,
    container: &Container,
    wanted: &Replacement,
) -> Result<(), MigrateError> {
    let may_recreate = pass.may_recreate;
    let compare = async || {
        let is_due = match successor(host, container).await? {
            Some(new) if new.state.running || !container.is_running => false,
            Some(new) if new.state.has_run() => {
                return Ok(Comparison::Waiting(
                    "its replacement has exited; see `docker logs`".to_owned(),
                ));
            }
            Some(_) => true,
            None => host.inspect(&container.id).await?.is_some(),
        };
        Ok(match (is_due, may_recreate) {
            (false, _) => compare_successor(host, container).await?,
            (true, true) => Comparison::Missing,
            (true, false) => Comparison::Waiting(
                "depends on the old swarm's daemon; create it again, or add --recreate".to_owned(),
            ),
        })
    };

    // The preparation may be repeated, but each switch interrupts the original.
    let has_switched = Cell::new(false);
    let replace = async || {
        if !has_switched.get() {
            prepare(host, container, wanted).await?;
            has_switched.set(true);
            switch(host, container, wanted).await?;
        }
        Ok(())
    };
    pass.ensure(&container.object(), compare, replace).await?;

    let Container { id, name, .. } = container;
    if successor(host, container).await?.is_some() && host.inspect(id).await?.is_some() {
        pass.report.steps.push(format!(
            "Once {name} works, run `{}` on {} to remove its original, which Compose would start again.",
 shell!("docker rm {id}", id = format!("{id:.12}")),
            container.host
        ));
    }
    Ok(())
}

/// A container that was created again between the export and the switch has lost its networks too.
pub(super) async fn compare_successor(
    host: Host<'_>,
    container: &Container,
) -> Result<Comparison, ApiError> {
    let Some(new) = successor(host, container).await? else {
        return Ok(Comparison::Waiting(
            "no longer exists; create it again, or --skip it".to_owned(),
        ));
    };
    let missing = host.missing_endpoints(&new.id, &container.networks).await?;
    Ok(missing.first().map_or(Comparison::Same, |(network, _)| {
        Comparison::Waiting(format!(
            "has been replaced by one that is not in {network}; create it again, or --skip it"
        ))
    }))
}

/// The container that has taken the original's name, whoever has created it.
async fn successor(
    host: Host<'_>,
    container: &Container,
) -> Result<Option<ContainerDetails>, ApiError> {
    let current = host.inspect(&container.name).await?;
    Ok(current.filter(|current| current.id != container.id))
}

async fn prepare(
    host: Host<'_>,
    container: &Container,
    wanted: &Replacement,
) -> Result<(), ApiError> {
    let Container { id: old, name, .. } = container;
    if successor(host, container).await?.is_none() {
        let new = create(host, &format!("{name}-migrating"), wanted).await?;
        host.connect(&new, &wanted.networks).await?;

        // A running original keeps its policy until it is stopped. A stopped one is complete once it is renamed.
        if !container.is_running {
            disable_restarts(host, old).await?;
        }
        if host.inspect(name).await?.is_some() {
            rename(host, old, &format!("{name}-{old:.12}")).await?;
        }
        rename(host, &new, name).await?;
    }
    Ok(())
}

/// Puts the original back as it was if its replacement cannot start.
async fn switch(
    host: Host<'_>,
    container: &Container,
    wanted: &Replacement,
) -> Result<(), ApiError> {
    let Container { id: old, name, .. } = container;
    let has_original = found(act(host, old, "stop").await)?.is_some();
    if !container.is_running {
        return Ok(());
    }

    let start = async {
        found(disable_restarts(host, old).await)?;
        act(host, name, "start").await
    };
    let started = start.await;
    if has_original && matches!(started, Err(ApiError::Refused { .. })) {
        rename(host, name, &format!("{name}-migrating")).await?;
        rename(host, old, name).await?;
        let policy = json!(wanted.request.host_config.restart_policy);
        let restored = set_restart_policy(host, old, policy).await;

        // The replacement's error is the one that the user needs.
        let _ = act(host, old, "start").await;
        restored?;
    }
    started
}

async fn rename(host: Host<'_>, container: &str, name: &str) -> Result<(), ApiError> {
    act(host, container, &format!("rename?name={}", encode(name))).await
}

/// The original and its replacement want the same ports and volumes, also after a reboot.
async fn disable_restarts(host: Host<'_>, original: &str) -> Result<(), ApiError> {
    set_restart_policy(host, original, json!({"Name": "no"})).await
}

async fn set_restart_policy(host: Host<'_>, id: &str, policy: Value) -> Result<(), ApiError> {
    let path = format!("/containers/{id}/update");
    host.engine
        .post(&path, &json!({"RestartPolicy": policy}))
        .await
        .map(drop)
}

/// Returns the ID of the container, which an interrupted import may have created already.
async fn create(host: Host<'_>, name: &str, wanted: &Replacement) -> Result<String, ApiError> {
    if let Some(existing) = host.inspect(name).await? {
        return Ok(existing.id);
    }

    // Before Docker 25, a new container can only have one network.
    let mut request = wanted.request.clone();
    let first = &wanted.request.host_config.network_mode;
    if let Some(endpoint) = wanted.networks.get(first) {
        let endpoint = host.adapt(first, endpoint.clone()).await?;
        request
            .networking_config
            .endpoints_config
            .insert(first.clone(), endpoint);
    }

    let created: Created = host
        .engine
        .post_as(
            &format!("/containers/create?name={}", encode(name)),
            &request,
        )
        .await?;
    Ok(created.id)
}

async fn act(host: Host<'_>, container: &str, action: &str) -> Result<(), ApiError> {
    let path = format!("/containers/{}/{action}", encode(container));
    match host.engine.post_bytes(&path, Vec::new()).await {
        Ok(_)
        | Err(ApiError::Refused {
            status: NOT_MODIFIED,
            ..
        }) => Ok(()),
        Err(error) => Err(error),
    }
}

const NOT_MODIFIED: u16 = 304;
