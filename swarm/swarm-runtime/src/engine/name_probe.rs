//! Finds out the engine's [`NameDefaults`].
//!
//! The Engine API does not report them, and they can come from a file, a flag or a drop-in
//! directory. So a short-lived container in the host's network copies the `resolv.conf` and `hosts`
//! that the engine has written for it. Whatever differs from the host's file is a setting of the
//! engine. The result is cached until the engine restarts or reloads its configuration.

use std::{
    fs, io,
    net::IpAddr,
    sync::{Arc, atomic::Ordering},
};

use overlay_linux::resolv_conf::{DnsServer, ResolvConf};
use swarm_io::blocking;

use super::{
    discovery::Engine,
    memory_dir::MemoryDir,
    pause,
    shared::{CachedNames, Shared},
    slow_requests::perform,
    temporary::Temporary,
};
use crate::{
    name_defaults::NameDefaults,
    process::system_error,
    task_runtime::{RuntimeError, engine_error},
};

/// The engine's settings, falling back to the host's current search domains and options.
pub(super) async fn name_defaults(
    shared: &Arc<Shared>,
    engine: &Engine,
) -> Result<NameDefaults, RuntimeError> {
    let mut cache = shared.names.lock().await;
    let host = defaults_in(blocking(ResolvConf::of_host).await.unwrap_or_default());

    let generation = shared.settings_generation.load(Ordering::Relaxed);
    let mut defaults = match &*cache {
        Some(cached) if cached.generation == generation => cached.settings.clone(),
        Some(_) | None => {
            let settings = without_inherited(probe(shared, engine).await?, &host);
            *cache = Some(CachedNames {
                generation,
                settings: settings.clone(),
            });
            settings
        }
    };

    if defaults.search.is_empty() {
        defaults.search = host.search;
    }
    if defaults.options.is_empty() {
        defaults.options = host.options;
    }
    Ok(defaults)
}

async fn probe(shared: &Arc<Shared>, engine: &Engine) -> Result<NameDefaults, RuntimeError> {
    // Podman adds the gateway's name automatically, but Docker has to be asked. A dockerd without a default
    // bridge rejects `host-gateway`, so we retry without it.
    if !engine.is_podman() {
        match run(shared, engine, vec![format!("{GATEWAY_NAME}:host-gateway")]).await {
            Err(error) if !error.is_transient() => {}
            result => return result,
        }
    }
    run(shared, engine, Vec::new()).await
}

/// Runs a container until it exits.
async fn run(
    shared: &Arc<Shared>,
    engine: &Engine,
    extra_hosts: Vec<String>,
) -> Result<NameDefaults, RuntimeError> {
    let container = Temporary::new(shared, "probe");
    let key = container.key();
    let memory = shared.memory_dir(key);
    memory.create(&[]).map_err(system_error(PROBE))?;

    let body = pause::probe_request(shared, engine, key).await;
    let mut body = body.map_err(system_error(PROBE))?;
    body.host_config.extra_hosts = extra_hosts;

    let created = pause::create(shared, &engine.client, key, body).await;
    let id = created.map_err(engine_error(PROBE))?;
    for action in ["start", "wait"] {
        let answer = perform(&engine.client, &id, action, |state| {
            state.has_run() && !state.running
        });
        answer.await.map_err(engine_error(PROBE))?;
    }
    read_copies(&memory).map_err(system_error(PROBE))
}

fn read_copies(memory: &MemoryDir) -> io::Result<NameDefaults> {
    let resolv_conf = fs::read(memory.path().join("resolv.conf"))?;
    let hosts = fs::read(memory.path().join("hosts"))?;

    Ok(NameDefaults {
        host_gateway: gateway_addresses(&String::from_utf8_lossy(&hosts)),
        ..defaults_in(ResolvConf::parse(&String::from_utf8_lossy(&resolv_conf)))
    })
}

fn defaults_in(mut conf: ResolvConf) -> NameDefaults {
    // An empty list means "use the host's" to our callers, so write "no search domains" as `.`.
    if conf.search.is_empty() {
        conf.search.push(".".to_owned());
    }

    NameDefaults {
        // The engine's servers are asked from inside a task, where the host's interfaces do not exist.
        servers: conf
            .servers
            .iter()
            .filter_map(DnsServer::unscoped_addr)
            .collect(),
        search: conf.search,
        options: conf.options,
        host_gateway: Vec::new(),
    }
}

fn gateway_addresses(hosts: &str) -> Vec<IpAddr> {
    let mut addresses = Vec::new();
    for line in hosts.lines() {
        let mut words = line.split_ascii_whitespace();
        let address = words.next().and_then(|word| word.parse::<IpAddr>().ok());

        // Docker 28 writes `host-gateway-ip` as an IPv4-mapped address, which IPv4 clients may not find.
        let address = address.map(|address| address.to_canonical());

        // The probe runs in the host's network, where newer versions of Podman map the name to
        // loopback.
        if words.any(|name| name == GATEWAY_NAME) {
            addresses.extend(address.filter(|address| !address.is_loopback()));
        }
    }
    addresses
}

/// Drops what the engine has merely copied from the host, whose file can change at any time.
fn without_inherited(mut seen: NameDefaults, host: &NameDefaults) -> NameDefaults {
    if seen.servers == host.servers {
        seen.servers.clear();
    }
    if seen.search == host.search {
        seen.search.clear();
    }
    if seen.options == host.options {
        seen.options.clear();
    }
    seen
}

/// The name that Podman gives to the host in every container.
const GATEWAY_NAME: &str = "host.containers.internal";
const PROBE: &str = "read the DNS settings of the container engine";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_differs_from_the_host_is_a_setting_of_the_engine() {
        let host = defaults_in(ResolvConf::parse(
            "nameserver 127.0.0.53\nsearch lan\noptions edns0\n",
        ));
        let seen = "# generated\nnameserver 127.0.0.53\noptions ndots:2\noptions rotate\n";

        let expected = NameDefaults {
            search: vec![".".to_owned()],
            options: vec!["ndots:2".to_owned(), "rotate".to_owned()],
            ..NameDefaults::default()
        };
        assert_eq!(
            without_inherited(defaults_in(ResolvConf::parse(seen)), &host),
            expected
        );
    }

    #[test]
    fn a_gateway_without_an_address_is_skipped() {
        let hosts = format!("::1 localhost\n<nil>\t{GATEWAY_NAME}\n10.0.0.1\ta {GATEWAY_NAME}\n");
        assert_eq!(gateway_addresses(&hosts), [IpAddr::from([10, 0, 0, 1])]);
    }
}
