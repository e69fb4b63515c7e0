//! The namespace of a task that is in [networks of the engine](super::networks).
//!
//! The engine only connects namespaces that it has created, and the node needs the namespace before the
//! task's own containers exist. So one more pause container, the *holder*, joins these networks first.
//! It has the task's label, and is swept when the task ends.

use std::{io, net::IpAddr, sync::Arc};

use overlay_linux::netns::NetNs;
use swarm_api::{ConnectRequest, ContainerDetails, EndpointSettings};
use swarm_io::blocking;

use super::{
    discovery::Engine,
    held_namespace::{HeldNamespace, delete_default_route},
    networks, pause,
    shared::{Shared, lock, save_socket},
    sweep, sysctls,
};
use crate::{
    launch::{LaunchSpec, NetworkDefinition},
    process::system_error,
    task_runtime::{RuntimeError, TaskNamespace, engine_error},
};

pub(super) async fn create(
    shared: &Arc<Shared>,
    launch: &LaunchSpec,
) -> Result<TaskNamespace, RuntimeError> {
    let engine = shared.require_engine().await?;
    if !HeldNamespace::can_use_engine_network(&engine.status.socket).await {
        return Err(engine_error(CONNECT)(
            "this node cannot see the engine's processes; use only overlay networks",
        ));
    }

    // The predecessor's holder may still have the only address. If it cannot be removed, the engine will say so.
    // Only the containers of an earlier attempt at this task must be gone.
    let removed = sweep::wait_for(shared, |container| {
        container.labels.get(SLOT_LABEL) == Some(&launch.name)
            || sweep::task_of(container) == Some(&launch.task)
    });
    if removed.await.is_err() {
        sweep::wait_for_task(shared, &launch.task).await?;
    }

    let _one_at_a_time = shared.networks.lock().await;
    for network in &launch.engine_networks {
        networks::create(shared, &engine.client, network).await?;
    }

    lock(&shared.starting).insert(launch.task.clone());
    let key = pause::network_holder_key(&launch.task);
    let started = start_holder(shared, &engine, launch, &key).await;

    // After a restart, the task's own pause container returns the namespace, so the holder's sockets can go.
    let memory = shared.memory_dir(&key);
    blocking(move || memory.remove()).await;
    describe(&engine, launch, started?).await
}

async fn start_holder(
    shared: &Arc<Shared>,
    engine: &Engine,
    launch: &LaunchSpec,
    key: &str,
) -> Result<NetNs, RuntimeError> {
    let memory = shared.memory_dir(key);
    let on_thread = memory.clone();
    let data_dir = shared.config.data_dir.clone();
    let socket = engine.status.socket.clone();
    let prepared = blocking(move || {
        save_socket(&data_dir, &socket);
        on_thread.create(&[])?;

        // The handover needs a namespace, although the holder stays in its own.
        NetNs::create()
    });
    let unused = prepared.await.map_err(system_error(HOLDER))?;

    let id = create_holder(shared, engine, launch, key).await?;
    pause::run(&engine.client, &memory, &id, &unused).await?;

    let held = pause::netns(&memory).await.map_err(system_error(HOLDER))?;
    held.ok_or_else(|| engine_error(CONNECT)("the pause container has stopped"))
}

async fn create_holder(
    shared: &Arc<Shared>,
    engine: &Engine,
    launch: &LaunchSpec,
    key: &str,
) -> Result<String, RuntimeError> {
    let Some((first, others)) = launch.engine_networks.split_first() else {
        return Err(engine_error(CONNECT)("it has none"));
    };

    let holder = LaunchSpec {
        task: key.to_owned(),
        hostname: launch.hostname.clone(),
        ..LaunchSpec::default()
    };
    let mut body = pause::holder_request(shared, engine, &holder)
        .await
        .map_err(system_error(HOLDER))?;
    pause::share_shim(&mut body, engine, &launch.task);

    // The service's DNS servers become the upstreams of the engine's.
    let container = launch.spec.container_spec.as_ref();
    let dns = container.and_then(|container| container.dns_config.as_ref());
    body.host_config.dns = dns.map(|dns| dns.nameservers.clone()).unwrap_or_default();

    let name = &first.spec.name;
    body.labels.append(&mut shared.labels(&launch.task));
    body.labels
        .insert(SLOT_LABEL.to_owned(), launch.name.clone());
    body.host_config.network_mode.clone_from(name);
    body.networking_config.endpoints_config =
        [(name.clone(), endpoint_config(launch, first))].into();

    let client = &engine.client;
    let created = pause::create(shared, client, key, body).await;
    let id = created.map_err(engine_error(CONNECT))?;

    // Before API 1.44, a container can only be created with one network.
    for network in others {
        let body = ConnectRequest::connect(&id, endpoint_config(launch, network));
        let request = client.post(&format!("/networks/{}/connect", network.spec.name));
        request
            .json(&body)
            .send()
            .await
            .map_err(engine_error(CONNECT))?;
    }
    Ok(id)
}

/// Gives the holder the names by which other containers on this node find the task.
fn endpoint_config(launch: &LaunchSpec, network: &NetworkDefinition) -> EndpointSettings {
    let mut aliases = vec![format!("{}.{}", launch.name, launch.task)];
    aliases.extend(launch.labels.get("com.docker.swarm.service.name").cloned());
    for target in &launch.spec.networks {
        if target.target == network.id {
            aliases.extend_from_slice(&target.aliases);
        }
    }
    EndpointSettings {
        aliases,
        ..EndpointSettings::default()
    }
}

/// Reads what the engine has set up, and undoes the parts that do not suit a task.
async fn describe(
    engine: &Engine,
    launch: &LaunchSpec,
    netns: NetNs,
) -> Result<TaskNamespace, RuntimeError> {
    let path = format!(
        "/containers/{}/json",
        pause::network_holder_name(&launch.task)
    );
    let inspected = engine.client.get(&path).parse::<ContainerDetails>().await;
    let endpoints = inspected
        .map_err(engine_error(CONNECT))?
        .network_settings
        .networks;

    let mut namespace = TaskNamespace {
        netns,
        addresses: Vec::new(),
        dns_servers: Vec::new(),
    };

    let mut dead_ends = Vec::new();
    for NetworkDefinition { spec, .. } in &launch.engine_networks {
        let Some(endpoint) = endpoints.get(&spec.name) else {
            continue;
        };
        namespace.addresses.extend(addresses(&[
            &endpoint.ip_address,
            &endpoint.global_ipv6_address,
        ]));
        if engine.is_podman() && spec.driver == "bridge" {
            namespace
                .dns_servers
                .extend(addresses(&[&endpoint.gateway]));
        }

        // Older Docker versions add a default route for an internal network, which would displace ours.
        if spec.internal {
            dead_ends.extend(addresses(&[&endpoint.gateway, &endpoint.ipv6_gateway]));
        }
    }

    let finished = blocking(move || -> io::Result<TaskNamespace> {
        sysctls::disable_forwarding(&namespace.netns);
        for gateway in dead_ends {
            delete_default_route(&namespace.netns, gateway)?;
        }
        Ok(namespace)
    });
    finished.await.map_err(system_error("network namespace"))
}

fn addresses(texts: &[&str]) -> Vec<IpAddr> {
    texts.iter().filter_map(|text| text.parse().ok()).collect()
}

/// The holder's label with the name that a task shares with its successors, such as `web.1`.
const SLOT_LABEL: &str = "com.docker.swarm.overlay.slot";

const CONNECT: &str = "connect the task to the engine's networks";
const HOLDER: &str = "pause container for the engine's networks";
