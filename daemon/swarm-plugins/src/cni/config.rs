//! The network configuration that the runtime passes on standard input.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::Deserialize;
use serde_json::{Map, Value};

use super::args::Args;
use super::result::Dns;
use super::variables::Container;
use crate::error::PluginError;
use crate::input::decode;
use crate::request::{HostPort, Key, check_network_name, parse_address};

/// The keys that select the daemon and the network.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Target {
    /// Name of the configuration.
    pub(super) name: String,
    pub(super) socket: Option<String>,
    network: Option<String>,
}

/// The keys that describe a new attachment.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Config {
    service: Option<String>,
    dns: Dns,
    args: ConfigArgs,
    runtime_config: RuntimeConfig,
}

/// The `args` section. By CNI convention, unknown keys are ignored here.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct ConfigArgs {
    cni: CniArgs,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct CniArgs {
    ips: Vec<String>,
    mac: Option<String>,
}

/// The per-container values that the runtime supplies for our capabilities.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct RuntimeConfig {
    port_mappings: Vec<Map<String, Value>>,
    aliases: Option<Aliases>,
    ips: Vec<String>,
    mac: Option<String>,
    dns: Map<String, Value>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(untagged, expecting = "a list of aliases, or such lists by network")]
enum Aliases {
    List(Vec<String>),
    /// Podman's form.
    ByNetwork(BTreeMap<String, Vec<String>>),
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct PortMapping {
    hostport: u16,
    containerport: u16,
    #[serde(default)]
    protocol: String,
    #[serde(default)]
    hostip: String,
}

/// The capability `dns`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct RuntimeDns {
    servers: Vec<String>,
    searches: Vec<String>,
    options: Vec<String>,
}

impl Target {
    pub(super) fn new(input: &Value) -> Result<Self, PluginError> {
        let target: Self = decode(input)?;
        if target.name.is_empty() {
            return Err(PluginError::Missing { key: "name" });
        }
        check_network_name(&target.name)?;
        check_network_name(target.network())?;
        Ok(target)
    }

    /// Name of the swarm's network.
    pub(super) fn network(&self) -> &str {
        self.network.as_deref().unwrap_or(&self.name)
    }

    /// Builds the attachment's key from the three values that identify it in CNI: configuration
    /// name, container ID and interface.
    pub(super) fn key(&self, container: &Container) -> Key {
        let Container { id, interface } = container;
        Key {
            network: self.network().to_owned(),
            owner: format!("{}{id}:{interface}", self.owner_prefix()),
        }
    }

    /// The owner prefix unique to this configuration's attachments; see [`Self::key`].
    pub(super) fn owner_prefix(&self) -> String {
        format!("cni:{}:", self.name)
    }
}

impl Config {
    /// Parses the configuration, rejecting any option that we cannot honour.
    pub(super) fn new(input: &Value) -> Result<Self, PluginError> {
        check_keys(Some(input), is_known_key, KEYS_REMEDY)?;
        check_keys(
            input.get("runtimeConfig"),
            |key| CAPABILITIES.contains(&key),
            "the capabilities are portMappings, aliases, ips, mac and dns",
        )?;

        let mut config: Self = decode(input)?;
        let runtime: RuntimeDns = decode_any_case(&config.runtime_config.dns)?;
        replace_if_given(&mut config.dns.nameservers, runtime.servers);
        replace_if_given(&mut config.dns.search, runtime.searches);
        replace_if_given(&mut config.dns.options, runtime.options);
        Ok(config)
    }

    pub(super) fn service(&self) -> Option<String> {
        self.service.clone().filter(|name| !name.is_empty())
    }

    /// The container's aliases in the network that the runtime calls `name`.
    pub(super) fn aliases(&self, name: &str) -> Vec<String> {
        match &self.runtime_config.aliases {
            Some(Aliases::List(aliases)) => aliases.clone(),
            Some(Aliases::ByNetwork(networks)) => networks.get(name).cloned().unwrap_or_default(),
            None => Vec::new(),
        }
    }

    /// The requested addresses. By convention, `args` overrides `CNI_ARGS`. The `ips` capability is
    /// additive, because nerdctl passes only IPv6 addresses there.
    pub(super) fn addresses(&self, args: &Args) -> Result<BTreeSet<IpAddr>, PluginError> {
        let mut texts = args.addresses();
        replace_if_given(&mut texts, self.args.cni.ips.clone());
        texts.extend_from_slice(&self.runtime_config.ips);
        texts.iter().map(|text| parse_address(text)).collect()
    }

    pub(super) fn mac(&self, args: &Args) -> Option<String> {
        let sources = [
            self.runtime_config.mac.clone(),
            self.args.cni.mac.clone(),
            args.mac(),
        ];
        sources.into_iter().flatten().find(|mac| !mac.is_empty())
    }

    pub(super) fn host_ports(&self) -> Result<BTreeSet<HostPort>, PluginError> {
        let mut ports = BTreeSet::new();
        for mapping in &self.runtime_config.port_mappings {
            let mapping: PortMapping = decode_any_case(mapping)?;
            ports.insert(HostPort::new(
                &mapping.protocol,
                &mapping.hostip,
                mapping.hostport,
                mapping.containerport,
            )?);
        }
        Ok(ports)
    }

    /// The upstream servers for names outside the swarm.
    pub(super) fn dns_servers(&self) -> Result<Vec<IpAddr>, PluginError> {
        self.dns
            .nameservers
            .iter()
            .map(|text| parse_address(text))
            .collect()
    }

    /// The settings for the container's `resolv.conf`, without servers.
    pub(super) fn resolver(&self) -> Dns {
        Dns {
            nameservers: Vec::new(),
            ..self.dns.clone()
        }
    }
}

/// Rejects any unknown key that has a non-empty value.
fn check_keys(
    object: Option<&Value>,
    is_known: impl Fn(&str) -> bool,
    remedy: &'static str,
) -> Result<(), PluginError> {
    for (key, value) in object.and_then(Value::as_object).into_iter().flatten() {
        // Go runtimes serialise unset structs as empty objects, such as `"ipam": {}`.
        let is_empty = value.is_null() || value.as_object().is_some_and(Map::is_empty);
        if !is_empty && !is_known(key) {
            let option = format!("{key:?}: {value}");
            return Err(PluginError::unsupported(&option, remedy));
        }
    }
    Ok(())
}

fn is_known_key(key: &str) -> bool {
    KEYS.contains(&key) || key.starts_with("cni.dev/")
}

/// Decodes an object with case-insensitive keys, as Go does. Nomad and containerd rely on that.
fn decode_any_case<T: serde::de::DeserializeOwned>(
    object: &Map<String, Value>,
) -> Result<T, PluginError> {
    let fields = object
        .iter()
        .map(|(key, value)| (key.to_ascii_lowercase(), value.clone()));
    decode(&Value::Object(fields.collect()))
}

fn replace_if_given(list: &mut Vec<String>, replacement: Vec<String>) {
    if !replacement.is_empty() {
        *list = replacement;
    }
}

/// The standard configuration keys, plus our own.
const KEYS: [&str; 15] = [
    "args",
    "capabilities",
    "cniVersion",
    "cniVersions",
    "disableCheck",
    "disableGC",
    "dns",
    "loadOnlyInlinedPlugins",
    "name",
    "network",
    "prevResult",
    "runtimeConfig",
    "service",
    "socket",
    "type",
];
const KEYS_REMEDY: &str = "the plugin's keys are socket, network, service and dns. Set addresses and all other properties with `swarm-bin network create`";

/// The CNI capabilities that we support.
pub(crate) const CAPABILITIES: [&str; 5] = ["aliases", "dns", "ips", "mac", "portMappings"];
