//! The [plugin API 1.0.0 of netavark](https://github.com/containers/netavark/blob/main/plugin-API.md),
//! the network backend of Podman 5.

mod create;
mod network;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::process::ExitCode;

use serde::Deserialize;
use serde_json::{Value, json};
use swarm_client::out;

use self::network::Network;
use crate::daemon::{Daemon, RESTART_TIME};
use crate::error::PluginError;
use crate::input::{decode, read_input};
use crate::request::{AttachRequest, Device, HostPort, Key, is_identifier, is_interface_name};

/// Handles the request passed in the arguments and on standard input.
pub(crate) fn main(args: &[String]) -> ExitCode {
    match run(args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            out::line(json!({"error": error.to_string()}));
            ExitCode::FAILURE
        }
    }
}

/// The input of `setup` and `teardown`.
#[derive(Clone, Debug, Deserialize)]
struct Request {
    container_id: String,
    container_name: String,
    #[serde(default)]
    port_mappings: Vec<PortRange>,
    network: Network,
    network_options: ContainerOptions,
}

#[derive(Clone, Debug, Deserialize)]
struct PortRange {
    container_port: u16,
    host_port: u16,
    #[serde(default)]
    host_ip: String,
    /// One or more comma-separated protocols.
    #[serde(default)]
    protocol: String,
    /// Number of ports; 0 means 1.
    #[serde(default)]
    range: u16,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct ContainerOptions {
    interface_name: String,
    aliases: Vec<String>,
    static_ips: BTreeSet<IpAddr>,
    static_mac: Option<String>,
    /// From `--network NAME:KEY=VALUE`.
    options: BTreeMap<String, String>,
}

fn run(args: &[String]) -> Result<(), PluginError> {
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    match args.as_slice() {
        ["info"] => out::line(json!({
            "version": env!("CARGO_PKG_VERSION"),
            "api_version": "1.0.0",
            "description": "overlay networks of swarm-bin",
        })),
        ["create"] => out::line(create::create(read_input()?)?),
        ["setup", namespace] => out::line(setup(decode(&read_input()?)?, namespace)?),
        ["teardown", _] => {
            let request: Request = decode(&read_input()?)?;
            Daemon::new(request.network.option("socket"))?.detach(&request.key()?)?;
        }
        _ => {
            return Err(PluginError::invalid(
                &args.join(" "),
                "info, create, setup NETNS or teardown NETNS; see `swarm-bin plugins --help`",
            ));
        }
    }
    Ok(())
}

fn setup(request: Request, namespace: &str) -> Result<Value, PluginError> {
    if !namespace.starts_with('/') {
        return Err(PluginError::invalid(namespace, "an absolute path"));
    }

    let network = &request.network;
    let options = &request.network_options;
    network.check_supported()?;
    if let Some(key) = options.options.keys().find(|key| *key != "service") {
        return Err(PluginError::unsupported(
            &format!("the option {key:?}"),
            "the only option of the driver for a container is service=NAME",
        ));
    }

    let service = options.options.get("service").map(String::as_str);
    let attach = AttachRequest {
        key: request.key()?,
        name: request.container_name.clone(),
        device: Device::Namespace(namespace.to_owned()),
        interface: options.interface_name.clone(),
        aliases: options.aliases.clone(),
        addresses: options.static_ips.clone(),
        mac: options.static_mac.clone(),
        service: service.or(network.option("service")).map(str::to_owned),
        host_ports: host_ports(&request.port_mappings)?,
        runtime_holds_ports: true,
        dns_servers: network.network_dns_servers.clone(),
    };
    let attachment = Daemon::new(network.option("socket"))?.attach(attach, RESTART_TIME)?;

    let subnets: Vec<Value> = attachment
        .addresses
        .iter()
        .map(|&address| json!({"ipnet": address, "gateway": attachment.gateway_of(address)}))
        .collect();
    let dns_servers = Vec::from_iter(network.dns_enabled.then_some(attachment.dns_server));
    Ok(json!({
        "dns_server_ips": dns_servers,
        "dns_search_domains": [],
        "interfaces": {&attachment.interface: {"mac_address": attachment.mac, "subnets": subnets}},
    }))
}

/// Runs the parsers of `setup`.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz(input: &Value) -> Result<(), PluginError> {
    let request: Request = decode(input)?;
    request.network.check_supported()?;
    request.key()?;

    assert!(host_ports(&request.port_mappings)?.len() <= MAX_PORTS);
    Ok(())
}

impl Request {
    fn key(&self) -> Result<Key, PluginError> {
        let id = &self.container_id;
        let interface = &self.network_options.interface_name;
        if !is_identifier(id) {
            return Err(PluginError::invalid(id, "the ID of a container"));
        }
        if !is_interface_name(interface) {
            return Err(PluginError::invalid(interface, "the name of an interface"));
        }

        Ok(Key {
            network: self.network.swarm_name()?.to_owned(),
            owner: format!("netavark:{id}:{interface}"),
        })
    }
}

/// Expands port ranges into individual ports.
fn host_ports(ranges: &[PortRange]) -> Result<BTreeSet<HostPort>, PluginError> {
    let mut ports = Vec::new();
    for range in ranges {
        // Check the range up front, so that the additions below cannot overflow.
        let last_offset = range.range.saturating_sub(1);
        let highest_start = range.host_port.max(range.container_port);
        if highest_start.checked_add(last_offset).is_none() {
            let text = format!("{} ports from {highest_start}", range.range);
            return Err(PluginError::invalid(&text, "a range of ports"));
        }

        for protocol in range.protocol.split(',') {
            if ports.len() + usize::from(last_offset) >= MAX_PORTS {
                return Err(PluginError::unsupported(
                    &format!("a container with more than {MAX_PORTS} published ports"),
                    "publish fewer",
                ));
            }
            for offset in 0..=last_offset {
                ports.push(HostPort::new(
                    protocol,
                    &range.host_ip,
                    range.host_port + offset,
                    range.container_port + offset,
                )?);
            }
        }
    }
    Ok(ports.into_iter().collect())
}

/// Keeps the expanded port list within the daemon's request size limit.
const MAX_PORTS: usize = 32_768;
