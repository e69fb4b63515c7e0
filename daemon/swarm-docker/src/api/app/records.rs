//! Persistent records of containers in overlay networks, stored in `<data dir>/attached/<key>/record.json`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use swarm_api::{ContainerConfig, EndpointSettings};
use swarm_io::files;
use swarm_node::{HostPort, MacAddr, Network};
use swarm_state::object::NetworkAttachment;
use tokio::sync::{Mutex, OwnedMutexGuard, watch};

use crate::api::error::{ApiError, truncated};

/// A container with overlay networks.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub(crate) struct Record {
    /// The record's directory name. The container ID won't do, because the record may be created first.
    pub(crate) key: String,
    /// The container's ID, which is also the owner of its attachments. Empty until the container is created.
    pub(crate) container: String,
    /// The container's overlay networks, in the order they were added.
    pub(crate) endpoints: Vec<Endpoint>,
    /// Whether the pause container's namespace is created by the engine rather than by us.
    pub(crate) has_engine_namespace: bool,
    /// The engine networks that the pause container is in, by name.
    pub(crate) engine_endpoints: BTreeMap<String, EngineEndpoint>,
    /// The requested `NetworkMode`, if it is an engine network.
    pub(crate) engine_mode: Option<String>,
    /// The settings that we removed from the create request. `None` if the
    /// container has no pause container.
    pub(crate) settings: Option<ContainerConfig>,
    /// The ports published for the current run.
    pub(crate) ports: Vec<HostPort>,
    /// The exposed ports, which the engine leaves out of its list of containers.
    pub(crate) exposed_ports: BTreeSet<String>,
    /// Whether attachments or a running pause container may exist.
    pub(crate) is_up: bool,
    /// The engine's original `resolv.conf`, saved while ours is in place.
    pub(crate) replaced_resolv_conf: Option<String>,
}

/// A container's request for one network.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Endpoint {
    pub(crate) network: Network,
    #[serde(default)]
    pub(crate) aliases: Vec<String>,
    #[serde(default)]
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) mac: Option<MacAddr>,
}

/// A container's request for one of the engine's networks.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub(crate) struct EngineEndpoint {
    /// The client's `EndpointSettings`.
    pub(crate) request: EndpointSettings,
    /// The container's name at the time when the pause container joined; empty before that.
    pub(crate) joined_as: String,
    /// The `EndpointSettings` that the engine has last reported.
    pub(crate) state: EndpointSettings,
}

/// The records of a node.
#[derive(Debug)]
pub(crate) struct Records {
    dir: PathBuf,
    entries: watch::Sender<BTreeMap<String, Entry>>,
    /// The directories that the last [`load`](Self::load) could not read, with the reasons.
    failures: watch::Sender<BTreeMap<PathBuf, String>>,
}

#[derive(Debug)]
struct Entry {
    record: Record,
    lock: Arc<Mutex<()>>,
}

/// An exclusive lock on a record and its container's networking.
pub(crate) struct Locked<'a> {
    pub(crate) record: Record,
    records: &'a Records,
    _guard: OwnedMutexGuard<()>,
}

impl Record {
    pub(crate) fn has_pause(&self) -> bool {
        self.settings.is_some()
    }

    /// The settings that we removed from the create request, which are empty without a pause container.
    pub(crate) fn settings(&self) -> ContainerConfig {
        self.settings.clone().unwrap_or_default()
    }
}

impl Endpoint {
    /// Reads Docker's `EndpointSettings`.
    pub(crate) fn parse(network: Network, settings: &EndpointSettings) -> Result<Self, ApiError> {
        let fixed = &settings.ipam_config;
        for (is_set, flag) in [
            (!settings.links.is_empty(), "--link"),
            (!fixed.link_local_ips.is_empty(), "--link-local-ip"),
            (!settings.driver_opts.is_empty(), "--driver-opt"),
            (settings.gw_priority != 0, "--gw-priority"),
        ] {
            if is_set {
                return Err(unsupported(flag, &network));
            }
        }

        let mut addresses = Vec::new();
        for text in [&fixed.ipv4_address, &fixed.ipv6_address] {
            addresses.extend(parse_optional::<IpAddr>(text, "address")?);
        }
        let mut endpoint = Self {
            network,
            aliases: settings.aliases.clone(),
            addresses,
            mac: None,
        };
        endpoint.request_mac(&settings.mac_address)?;
        Ok(endpoint)
    }

    /// Sets the MAC address, unless it is one that we derive from an IP address in this network.
    ///
    /// Tools that recreate a container send the old container's MAC address. That is tied to the old IP
    /// address, so the new container is given its own instead.
    pub(crate) fn request_mac(&mut self, text: &str) -> Result<(), ApiError> {
        let mac = parse_optional::<MacAddr>(text, "MAC address")?;
        self.mac = mac.filter(|mac| !self.is_derived(*mac));
        Ok(())
    }

    /// A derived MAC address is 02:42 and the last 32 bits of the IPv4 address, or of the IPv6
    /// address in a network without IPv4.
    fn is_derived(&self, mac: MacAddr) -> bool {
        let [0x02, 0x42, a, b, c, d] = mac.octets() else {
            return false;
        };
        let subnets = &self.network.subnets;
        let addr = IpAddr::from([a, b, c, d]);
        subnets.iter().any(|subnet| subnet.contains(&addr))
            || subnets.iter().all(|subnet| subnet.addr().is_ipv6())
    }
}

impl EngineEndpoint {
    /// Keeps only the configurable fields of `EndpointSettings`. The rest, if copied from `inspect` output,
    /// describe the old container.
    pub(crate) fn parse(settings: &EndpointSettings) -> Self {
        let request = EndpointSettings {
            aliases: settings.aliases.clone(),
            driver_opts: settings.driver_opts.clone(),
            gw_priority: settings.gw_priority,
            ipam_config: settings.ipam_config.clone(),
            links: settings.links.clone(),
            mac_address: chosen_mac(settings).unwrap_or_default().to_owned(),
            ..EndpointSettings::default()
        };
        Self {
            request,
            ..Self::default()
        }
    }
}

/// The MAC address in `EndpointSettings`, unless the engine has derived it from their IP address. A
/// container that kept such a MAC address would share it with the next owner of that IP address.
pub(crate) fn chosen_mac(settings: &EndpointSettings) -> Option<&str> {
    let mac = &settings.mac_address;
    let pair = mac
        .parse::<MacAddr>()
        .ok()
        .zip(settings.ip_address.parse().ok());
    let is_derived = pair.is_some_and(|(mac, addr)| NetworkAttachment::is_generated_mac(mac, addr));
    (!mac.is_empty() && !is_derived).then_some(mac)
}

impl Records {
    /// Creates an empty set. Call [`load`](Self::load) to fill it.
    pub(crate) fn new(data_dir: &Path) -> Self {
        // The engine mounts files from this directory, and needs absolute paths for that.
        let data_dir = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned());
        Self {
            dir: data_dir.join("attached"),
            entries: watch::Sender::default(),
            failures: watch::Sender::default(),
        }
    }

    /// Loads the records that are not known yet. Returns false if one could not be loaded: nothing
    /// touches its container, pause container or files until a later call succeeds.
    pub(crate) async fn load(&self) -> bool {
        let mut failures = BTreeMap::new();
        let dirs = files::list(&self.dir).await.unwrap_or_else(|error| {
            failures.insert(self.dir.clone(), error.to_string());
            Vec::new()
        });

        for dir in dirs {
            let key = dir
                .file_name()
                .unwrap_or_default()
                .to_string_lossy()
                .into_owned();
            if self.entries.borrow().contains_key(&key) {
                continue;
            }

            match files::load(&dir.join(FILE)).await {
                Ok(record) => self.add_loaded(key, record),
                Err(error) => drop(failures.insert(dir, error.to_string())),
            }
        }

        // Loading is retried regularly, so only log the failures that are new.
        let known = self.failures.send_replace(failures.clone());
        for (dir, error) in &failures {
            if !known.contains_key(dir) {
                tracing::warn!(
                    error,
                    "cannot load the record of a container; its network is left as it is"
                );
            }
        }
        failures.is_empty()
    }

    /// Fails if a record with this key may exist without being loaded, so that it is not overwritten.
    pub(crate) fn check_loaded(&self, key: &str) -> Result<(), ApiError> {
        let failures = self.failures.borrow();
        match failures
            .get(&self.dir.join(key))
            .or(failures.get(&self.dir))
        {
            Some(error) => Err(ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, error)),
            None => Ok(()),
        }
    }

    fn add_loaded(&self, key: String, record: Option<Record>) {
        // A directory without a record is left over from an interrupted create or remove. Give it a
        // placeholder with no container, so that the watcher cleans up its pause container and files.
        let mut record = record.unwrap_or_else(|| Record {
            settings: Some(ContainerConfig::default()),
            ..Record::default()
        });
        record.key.clone_from(&key);

        let lock = Arc::default();
        self.entries.send_modify(|entries| {
            entries.entry(key).or_insert(Entry { record, lock });
        });
    }

    /// The record of the container with this ID.
    pub(crate) fn of(&self, container: &str) -> Option<Record> {
        let entries = self.entries.borrow();
        entries
            .values()
            .map(|entry| &entry.record)
            .find(|record| record.container == container && !container.is_empty())
            .cloned()
    }

    pub(crate) fn all(&self) -> Vec<Record> {
        let entries = self.entries.borrow();
        entries.values().map(|entry| entry.record.clone()).collect()
    }

    pub(crate) async fn wait_for_any(&self) {
        let _ = self
            .entries
            .subscribe()
            .wait_for(|entries| !entries.is_empty())
            .await;
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(crate) fn dir_of(&self, record: &Record) -> PathBuf {
        self.dir.join(&record.key)
    }

    /// Locks a record, or returns `None` if it no longer exists.
    pub(crate) async fn lock(&self, key: &str) -> Option<Locked<'_>> {
        let lock = Arc::clone(&self.entries.borrow().get(key)?.lock);
        let guard = lock.lock_owned().await;

        // Look it up again, since the previous lock holder may have changed or deleted it.
        let record = self.entries.borrow().get(key)?.record.clone();
        Some(Locked {
            record,
            records: self,
            _guard: guard,
        })
    }

    /// Locks the existing record with the same key, or inserts and locks `record`.
    pub(crate) async fn lock_or_add(&self, record: Record) -> Locked<'_> {
        loop {
            // Lock before inserting, so that no one else can act on the record until it is complete.
            let lock = Arc::<Mutex<()>>::default();
            let guard = Arc::clone(&lock).lock_owned().await;
            let is_added = self.entries.send_if_modified(|entries| {
                let is_new = !entries.contains_key(&record.key);
                let record = record.clone();
                entries
                    .entry(record.key.clone())
                    .or_insert(Entry { record, lock });
                is_new
            });

            if is_added {
                return Locked {
                    record,
                    records: self,
                    _guard: guard,
                };
            }

            // The existing record may be deleted while we wait for its lock, in which case we try to insert
            // again.
            if let Some(present) = self.lock(&record.key).await {
                return present;
            }
        }
    }
}

impl Locked<'_> {
    pub(crate) fn dir(&self) -> PathBuf {
        self.records.dir_of(&self.record)
    }

    /// Publishes the changes of [`record`](Self::record), and returns when they are on disk.
    pub(crate) async fn save(&self) -> Result<(), ApiError> {
        self.records.entries.send_modify(|entries| {
            if let Some(entry) = entries.get_mut(&self.record.key) {
                entry.record = self.record.clone();
            }
        });

        let record = self.record.clone();
        let saved = files::with(&self.dir(), move |dir| {
            fs::create_dir_all(dir)?;
            files::sync::save(&dir.join(FILE), &record)
        })
        .await;
        saved.map_err(cannot_write)
    }

    pub(crate) async fn delete(&self) {
        files::discard(&self.dir()).await;
        self.records.entries.send_modify(|entries| {
            entries.remove(&self.record.key);
        });
    }
}

/// Parses a field that may be empty.
pub(crate) fn parse_optional<T: std::str::FromStr>(
    text: &str,
    what: &str,
) -> Result<Option<T>, ApiError> {
    if text.is_empty() {
        return Ok(None);
    }
    let value = text.parse().map(Some);
    value.map_err(|_| ApiError::bad_request(format!("invalid {what} '{}'", truncated(text))))
}

pub(crate) fn unsupported(flag: &str, network: &Network) -> ApiError {
    let name = &network.name;
    ApiError::bad_request(format!(
        "{flag} is not supported in the overlay network {name}; leave it out"
    ))
}

pub(crate) fn cannot_write(error: io::Error) -> ApiError {
    let text = format!("cannot write the network files of the container: {error}");
    ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, text)
}

const FILE: &str = "record.json";

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn the_record_of_version_0_3_is_loaded() {
        let records = Records::new(Path::new(FIXTURES));
        assert!(records.load().await);

        let record = records.of(CONTAINER).unwrap();
        assert!(record.has_pause() && record.is_up);
        assert_eq!(record.endpoints[0].network.name, "app");
        assert_eq!(record.endpoints[0].aliases, ["www"]);
        assert_eq!(record.ports[0].host_port, 8080);
    }

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn a_record_that_cannot_be_loaded_is_left_alone_until_it_can() {
        let data_dir = tempfile::tempdir().unwrap();
        let records = Records::new(data_dir.path());
        let file = records.dir().join(KEY).join(FILE);

        // The watcher would remove everything that belongs to a record without a container.
        fs::create_dir_all(&file).unwrap();
        assert!(!records.load().await, "unreadable");
        fs::remove_dir(&file).unwrap();
        fs::write(&file, "{").unwrap();
        assert!(!records.load().await, "unparsable");
        assert_eq!(records.all(), []);
        assert!(records.check_loaded(KEY).is_err());

        fs::write(&file, format!(r#"{{"container":"{CONTAINER}"}}"#)).unwrap();
        assert!(records.load().await);
        assert_eq!(records.of(CONTAINER).unwrap().key, KEY);
        assert!(records.check_loaded(KEY).is_ok());
    }

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn only_the_choices_in_the_settings_of_a_predecessor_are_requests() {
        let records = Records::new(Path::new(FIXTURES));
        records.load().await;
        let mut network = records.of(CONTAINER).unwrap().endpoints.remove(0).network;
        network.subnets = vec!["10.0.1.0/24".parse().unwrap()];

        for (mac, is_chosen) in [
            ("02:42:0a:00:01:04", false),
            ("02:42:0a:00:02:04", true),
            ("06:00:0a:00:01:04", true),
        ] {
            let settings = json!({"MacAddress": mac, "IPAddress": "10.0.1.4", "EndpointID": "ab"});
            let settings = from_value(settings).unwrap();
            let endpoint = Endpoint::parse(network.clone(), &settings).unwrap();
            assert_eq!(endpoint.mac.is_some(), is_chosen, "{mac}");
            assert!(endpoint.addresses.is_empty());

            let expected = if is_chosen {
                json!({"MacAddress": mac})
            } else {
                json!({})
            };
            assert_eq!(
                EngineEndpoint::parse(&settings).request,
                from_value(expected).unwrap()
            );
        }
    }

    const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/0.3");
    const KEY: &str = "3f9c1e7a52b4";
    const CONTAINER: &str = "8d1b6f0c4e2a97355c0de7a1b3f49c6e2d8a70b15f3e9c4d6a2b8e0f7c1d5a93";
}
