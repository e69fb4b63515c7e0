//! Finds the nodes that have a `--data-path-addr`. Without it in the new swarm, their overlay traffic would move to
//! the advertised address, which is often on a public link.
//!
//! No object of Docker's API has that setting. A network only shows the tunnel addresses of its running containers, so
//! we also read the state file of each Docker that we can reach.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::Deserialize;
use swarm_api::{ContainerConfig, Created, NetworkView, SystemInfo};
use swarm_node::unstable::shell;
use swarm_state::spec::Mount;

use super::helper;
use crate::api::{ApiError, Client};
use crate::migrate::error::MigrateError;
use crate::migrate::report::{Report, Status};
use crate::migrate::snapshot::Snapshot;
use crate::migrate::swarm::{Swarm, found};

/// The tunnel addresses that are not also advertised.
#[derive(Default)]
pub(super) struct DataPaths {
    pub(super) by_host: BTreeMap<String, IpAddr>,
    /// Includes those whose host is unknown.
    pub(super) all: BTreeSet<IpAddr>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct StateFile {
    data_path_addr: String,
}

impl DataPaths {
    pub(super) async fn read(
        swarm: &Swarm,
        snapshot: &Snapshot,
        report: &mut Report,
    ) -> Result<Self, MigrateError> {
        let mut paths = Self::from_networks(swarm).await?;
        if swarm.is_docker {
            paths.add_from_state_files(swarm, snapshot, report).await;
            helper::clean_up(swarm).await?;
        }

        for node in snapshot.current_nodes() {
            paths.all.retain(|addr| node.addr.parse() != Ok(*addr));
        }
        paths.by_host.retain(|_, addr| paths.all.contains(addr));

        for addr in &paths.all {
            let option = shell!("--data-path-addr {addr}", addr);
            let detail = match paths.by_host.iter().find(|(_, own)| *own == addr) {
                Some((host, _)) => {
                    format!("{host} has its tunnels on {addr}, so its step below has `{option}`")
                }
                None => format!(
                    "a node has its tunnels on {addr}; add `{option}` to its `swarm init` or `swarm join`"
                ),
            };
            report.add(Status::Differs, "swarm", detail);
        }
        Ok(paths)
    }

    async fn from_networks(swarm: &Swarm) -> Result<Self, ApiError> {
        // A host lists its own endpoints, but it may take another one to say which tunnel leads to them.
        let mut hosts = BTreeMap::new();
        let mut tunnels = BTreeMap::new();
        for (host, engine) in &swarm.engines {
            for network in overlay_networks(engine).await? {
                for endpoint in network.containers.unwrap_or_default().values() {
                    if let Some((ip, _)) = endpoint.ipv4_address.split_once('/') {
                        hosts.insert((network.id.clone(), ip.to_owned()), host);
                    }
                }

                let services = network.services.unwrap_or_default();
                for backend in services.into_values().flat_map(|service| service.tasks) {
                    if let Some(Ok(addr)) = backend.info.get("Host IP").map(|addr| addr.parse()) {
                        tunnels.insert((network.id.clone(), backend.endpoint_ip), addr);
                    }
                }
            }
        }

        let mut paths = Self::default();
        for (endpoint, addr) in tunnels {
            paths.all.insert(addr);
            if let Some(&host) = hosts.get(&endpoint) {
                paths.by_host.insert(host.clone(), addr);
            }
        }
        Ok(paths)
    }

    async fn add_from_state_files(
        &mut self,
        swarm: &Swarm,
        snapshot: &Snapshot,
        report: &mut Report,
    ) {
        for node in snapshot.current_nodes() {
            let host = &node.host;
            let state = match swarm.engines.get(host) {
                Some(engine) => read_state_file(engine).await.ok().flatten(),
                None => None,
            };

            let Some(state) = state else {
                let detail = format!(
                    "whether {host} has a --data-path-addr; if /var/lib/docker/{STATE_FILE} shows one, add it to its `swarm init` or `swarm join`"
                );
                report.add(Status::Unread, "swarm", detail);
                continue;
            };
            if let Ok(addr) = state.data_path_addr.parse() {
                self.all.insert(addr);
                self.by_host.insert(host.clone(), addr);
            }
        }
    }
}

async fn overlay_networks(engine: &Client) -> Result<Vec<NetworkView>, ApiError> {
    let mut networks = Vec::new();
    for listed in engine.get_as::<Vec<NetworkView>>("/networks").await? {
        if listed.driver == "overlay" {
            let path = format!("/networks/{}?verbose=true", listed.id);
            networks.extend(found(engine.get_as::<NetworkView>(&path).await)?);
        }
    }
    Ok(networks)
}

/// Copies the file out of an empty container that mounts it and is never started.
async fn read_state_file(engine: &Client) -> Result<Option<StateFile>, ApiError> {
    let info: SystemInfo = engine.get_as("/info").await?;
    let source = format!("{}/{STATE_FILE}", info.docker_root_dir);

    let mut request = ContainerConfig {
        image: helper::import_image(engine, EMPTY_ARCHIVE.into()).await?,
        entrypoint: vec!["/none".to_owned()],
        labels: helper::labels(),
        ..ContainerConfig::default()
    };
    request.host_config.mounts = vec![Mount::bind(&source, "/state", true)];
    let path = format!("/containers/create?name={}", helper::NAME);
    let Created { id, .. } = engine.post_as(&path, &request).await?;

    let archive = engine
        .get_bytes(&format!("/containers/{id}/archive?path=/state"))
        .await?;
    Ok(parse_archive(&archive))
}

fn parse_archive(archive: &[u8]) -> Option<StateFile> {
    let mut archive = tar::Archive::new(archive);
    let file = archive.entries().ok()?.next()?.ok()?;
    serde_json::from_reader(file).ok()
}

const STATE_FILE: &str = "swarm/docker-state.json";
const EMPTY_ARCHIVE: [u8; 1024] = [0; 1024];
