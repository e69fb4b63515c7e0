//! Makes Nomad set up the network of a `docker` task again after a reboot.
//!
//! That driver keeps an allocation's namespace in a pause container with the restart policy `unless-stopped`. After
//! a reboot, Docker starts it with an empty namespace, which Nomad takes for one that is already set up. It would
//! learn better from CHECK, but sends that only if it finds version 1.3 or later of the unrelated `bridge` plugin.
//!
//! So we turn the restart policy off. Nomad then finds the container stopped, replaces it, and sends ADD.

use std::env;
use std::error::Error;
use std::path::Path;
use std::time::Duration;

use serde_json::json;
use swarm_client::api::Client;
use swarm_client::daemon_address::DaemonAddress;
use swarm_client::out;

/// Does nothing unless the allocation's namespace belongs to Docker. A failure only goes to Nomad's log, because
/// the network works until the next reboot.
pub(super) fn disable_restarts(allocation: &str, namespace: &str) {
    if !is_of_docker(allocation, Path::new(namespace)) {
        return;
    }

    let container = format!("nomad_init_{allocation}");
    if let Err(error) = update(&container) {
        out::stderr_line(format_args!(
            "cannot turn off the restart policy of {container}: {error}. After a reboot, this allocation will have \
             no network. Set DOCKER_HOST for Nomad, or give it version 1.3 or later of the CNI plugin `bridge`"
        ));
    }
}

/// Both keep their namespaces in a directory `netns`, but Nomad names its own after the allocation.
fn is_of_docker(allocation: &str, namespace: &Path) -> bool {
    namespace
        .parent()
        .is_some_and(|directory| directory.ends_with("netns"))
        && !namespace.ends_with(allocation)
}

fn update(container: &str) -> Result<(), Box<dyn Error>> {
    // We inherit Nomad's environment, and find the engine as its driver does by default.
    let host = env::var("DOCKER_HOST").ok().filter(|host| !host.is_empty());
    let engine: DaemonAddress = host.as_deref().unwrap_or(DOCKER_SOCKET).parse()?;
    let client = Client::new(engine);

    let path = format!("/containers/{container}/update");
    let body = json!({"RestartPolicy": {"Name": "no"}});
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .enable_time()
        .build()?;
    runtime
        .block_on(async { tokio::time::timeout(TIMEOUT, client.post(&path, &body)).await })??;
    Ok(())
}

const DOCKER_SOCKET: &str = "unix:///var/run/docker.sock";
/// Nomad sets up one network at a time, so an engine that hangs must not hold us for long.
const TIMEOUT: Duration = Duration::from_secs(20);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_namespace_of_docker_has_a_pause_container() {
        for (namespace, expected) in [
            ("/var/run/docker/netns/b1b1b1b1b1b1", true),
            ("/run/snap.docker/netns/b1b1b1b1b1b1", true),
            ("/var/run/netns/12345678-9abc", false),
            ("/proc/42/ns/net", false),
        ] {
            let found = is_of_docker("12345678-9abc", Path::new(namespace));
            assert_eq!(found, expected, "{namespace}");
        }
    }
}
