//! Applies the engine's defaults to the `/etc/resolv.conf` and `/etc/hosts` of a task.

use std::{io, net::IpAddr, sync::Arc};

use overlay_dataplane::{dns, health::Pace};
use overlay_linux::resolv_conf::{ResolvConf, Setting};
use swarm_io::{blocking, is_new_failure, tick};
use swarm_state::TaskId;

use crate::{
    runtime::{LaunchSpec, NameDefaults, TaskRuntime},
    worker::network::NodeNetwork,
};

/// Falls back on the engine's DNS servers, search domains and options where the service sets none, as Docker
/// does. Does blocking I/O.
pub(super) fn with_defaults(
    mut launch: LaunchSpec,
    defaults: NameDefaults,
) -> io::Result<LaunchSpec> {
    let spec = launch.spec.container_spec.as_ref();
    let own = spec
        .and_then(|spec| spec.dns_config.clone())
        .unwrap_or_default();
    let search = own_or(own.search, defaults.search);
    let options = own_or(own.options, defaults.options);

    if launch.host_network {
        // Host-network tasks bypass our DNS server and query these directly.
        let servers = defaults.servers.iter().map(IpAddr::to_string).collect();
        let servers = own_or(own.nameservers, servers);
        launch.resolv_conf = override_settings(&launch.resolv_conf, &servers, &search, &options);
    } else {
        launch.resolv_conf = dns::resolv_conf(&search, &options)?;
    }
    launch.default_dns_servers = defaults.servers;

    replace_host_gateway(&mut launch.hosts, &defaults.host_gateway);
    Ok(launch)
}

/// Resolves any remaining `host-gateway` entries to the task's own gateway. The task must already be connected.
pub(super) fn resolve_host_gateway(launch: &mut LaunchSpec, network: &NodeNetwork) {
    let settings = network.data_plane.settings(launch.task.as_str());
    let gateway = settings.and_then(|settings| settings.gateways.first().copied());
    let address = gateway.unwrap_or(network.config.addresses.data_path.local);
    replace_host_gateway(&mut launch.hosts, &[address]);
}

/// Whether the task's `resolv.conf` lists the host's DNS servers instead of ours or its own.
pub(super) fn queries_host_servers(launch: &LaunchSpec) -> bool {
    let spec = launch.spec.container_spec.as_ref();
    let own = spec.and_then(|spec| spec.dns_config.as_ref());
    launch.host_network
        && launch.default_dns_servers.is_empty()
        && own.is_none_or(|config| config.nameservers.is_empty())
}

/// Keeps the `resolv.conf` of a task that queries the host's DNS servers in sync with the host's.
pub(super) async fn follow_host_servers(runtime: Arc<dyn TaskRuntime>, task: TaskId) -> ! {
    let mut applied = Vec::new();
    loop {
        // The host's file is briefly empty while it is being rewritten.
        if let Ok(ResolvConf { servers, .. }) = blocking(ResolvConf::of_host).await
            && !servers.is_empty()
            && servers != applied
        {
            match runtime
                .set_dns_servers(task.as_str(), servers.clone())
                .await
            {
                Ok(()) => applied = servers,
                Err(error) => {
                    if is_new_failure(task, &error) {
                        tracing::warn!(%task, %error, "cannot update the task's resolv.conf");
                    }
                }
            }
        }
        tick(Pace::LONG_ROUND).await;
    }
}

fn own_or(own: Vec<String>, default: Vec<String>) -> Vec<String> {
    if own.is_empty() { default } else { own }
}

/// Returns the host's `resolv.conf` with each non-empty setting overridden.
fn override_settings(
    host: &str,
    servers: &[String],
    search: &[String],
    options: &[String],
) -> String {
    let mut text = host.to_owned();
    if !servers.is_empty() {
        text = Setting::Servers.replace(&text, servers);
    }
    if !search.is_empty() {
        // As in Docker, a search domain of `.` clears the list.
        let domains: Vec<_> = search.iter().filter(|domain| *domain != ".").collect();
        text = Setting::Search.replace(&text, &domains);
    }
    if !options.is_empty() {
        text = Setting::Options.replace(&text, options);
    }
    text
}

/// Expands each `host-gateway NAME` line into one line per address, or leaves it alone if there are none.
fn replace_host_gateway(hosts: &mut Vec<String>, addresses: &[IpAddr]) {
    for line in std::mem::take(hosts) {
        match line.trim_start().split_once([' ', '\t']) {
            Some(("host-gateway", names)) if !addresses.is_empty() => {
                hosts.extend(addresses.iter().map(|ip| format!("{ip}\t{names}")));
            }
            _ => hosts.push(line),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn launch(host_network: bool) -> LaunchSpec {
        let spec = json!({"ContainerSpec": {"DNSConfig": {"Search": ["own.test"]}}});
        let mut launch = LaunchSpec::default();
        launch.host_network = host_network;
        launch.resolv_conf = "nameserver 127.0.0.53\nsearch lan\nsortlist 10.0.0.0\n".to_owned();
        launch.hosts = vec!["host-gateway a b".to_owned(), "10.0.0.1 c".to_owned()];
        launch.spec = serde_json::from_value(spec).unwrap();
        let mut defaults = NameDefaults::default();
        defaults.servers = vec![[10, 0, 0, 53].into()];
        defaults.search = vec!["engine.test".to_owned()];
        defaults.options = vec!["rotate".to_owned()];
        defaults.host_gateway = vec![[172, 17, 0, 1].into()];
        with_defaults(launch, defaults).unwrap()
    }

    #[test]
    fn the_engine_provides_what_the_service_does_not_specify() {
        let launch = launch(false);
        let expected = "nameserver 127.0.0.11\nsearch own.test\noptions rotate ndots:0\n";
        assert_eq!(launch.resolv_conf, expected);
        assert_eq!(launch.default_dns_servers, [IpAddr::from([10, 0, 0, 53])]);
        assert_eq!(launch.hosts, ["172.17.0.1\ta b", "10.0.0.1 c"]);
    }

    /// Row D71 of Docker's specification. The defaults have the host's options unless the engine sets its own.
    #[test]
    fn an_inherited_ndots_is_kept() {
        let mut defaults = NameDefaults::default();
        defaults.search = vec![".".to_owned()];
        defaults.options = vec!["ndots:3".to_owned()];

        let launch = with_defaults(LaunchSpec::default(), defaults).unwrap();
        assert_eq!(
            launch.resolv_conf,
            "nameserver 127.0.0.11\noptions ndots:3\n"
        );
    }

    #[test]
    fn in_the_network_host_the_settings_replace_those_of_the_host() {
        let expected = "sortlist 10.0.0.0\nnameserver 10.0.0.53\nsearch own.test\noptions rotate\n";
        assert_eq!(launch(true).resolv_conf, expected);
    }
}
