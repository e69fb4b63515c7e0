//! Checks that the hosts' firewalls will protect our workloads as they protect Docker's.
//!
//! Docker's API does not show a firewall. Unless we run as root on the host, a helper container in the host's
//! network therefore reads it.

use swarm_api::{ContainerConfig, Created};

use super::helper::{self, FirewallFindings};
use crate::api::Client;
use crate::daemon_address::DaemonAddress;
use crate::migrate::error::MigrateError;
use crate::migrate::report::{Report, Status};
use crate::migrate::snapshot::Snapshot;
use crate::migrate::swarm::Swarm;

pub(super) async fn check(
    swarm: &Swarm,
    address: &DaemonAddress,
    snapshot: &Snapshot,
    report: &mut Report,
) -> Result<(), MigrateError> {
    for node in snapshot.current_nodes() {
        let host = &node.host;
        let is_this_host = *host == swarm.host && matches!(address, DaemonAddress::Unix(_));

        let mut findings = is_this_host
            .then(FirewallFindings::read)
            .and_then(Result::ok);
        if findings.is_none()
            && let Some(engine) = swarm.engines.get(host)
        {
            // The helper cannot run on a host with another architecture, for example.
            findings = read_in_container(engine).await.ok();
        }

        let Some(findings) = findings else {
            let detail = format!(
                "whether the firewall of {host} has rules for docker_gwbridge; `swarm-bin doctor --computer` checks that there"
            );
            report.add(Status::Unread, "swarm", detail);
            continue;
        };

        let object = &format!("firewall/{host}");
        if let Some(finding) = findings.bridge_rules {
            report.add(Status::Refused, object, finding);
        }
        if let Some(finding) = findings.mesh_ports {
            report.add(
                Status::Differs,
                object,
                format!("after the move, {finding}"),
            );
        }
    }

    helper::clean_up(swarm).await
}

async fn read_in_container(engine: &Client) -> Result<FirewallFindings, MigrateError> {
    let (image, command) = helper::install_image(engine).await?;
    let mut request = ContainerConfig {
        image,
        entrypoint: command.clone(),
        labels: helper::labels(),
        ..ContainerConfig::default()
    };
    request.host_config.network_mode = "host".to_owned();
    request.host_config.cap_add = vec!["NET_ADMIN".to_owned()];

    let path = format!("/containers/create?name={}", helper::NAME);
    let Created { id, .. } = engine.post_as(&path, &request).await?;
    engine
        .post_bytes(&format!("/containers/{id}/start"), Vec::new())
        .await?;

    let output = helper::exec(engine, &id, &command, "--firewall").await?;
    serde_json::from_slice(&output).map_err(|error| helper::failure(&error.to_string()))
}
