//! Reconnects standalone containers, which also brings back their published ports.

use super::host::Host;
use super::pass::{Comparison, Pass};
use super::{addresses, replacement};
use crate::migrate::error::MigrateError;
use crate::migrate::report::Status;
use crate::migrate::snapshot::Container;
use crate::migrate::swarm::found;

pub(super) async fn import(pass: &mut Pass<'_>) -> Result<(), MigrateError> {
    let Pass {
        swarm, snapshot, ..
    } = *pass;

    let mut containers: Vec<&Container> = snapshot.containers.iter().collect();
    addresses::sort(&mut containers);

    for container in containers {
        let object = container.object();
        if pass.skips(&object) {
            continue;
        }

        if let Some(engine) = swarm.engines.get(&container.host) {
            let lacking = pass.report.objects_with(Status::Refused).find(|refused| {
                refused
                    .strip_prefix("network/")
                    .is_some_and(|name| container.networks.contains_key(name))
            });
            if let Some(network) = lacking {
                pass.report
                    .add(Status::Waiting, &object, format!("needs {network}"));
                continue;
            }

            let container = &addresses::without_taken(pass, container).await?;
            let host = Host {
                engine,
                is_docker: swarm.is_docker,
            };
            if let Some(wanted) = &container.replacement {
                replacement::import(pass, host, container, wanted).await?;
                continue;
            }

            let compare = async || compare(host, container).await;
            let connect = async || Ok(host.connect(&container.id, &container.networks).await?);
            pass.ensure(&object, compare, connect).await?;
        } else if swarm.is_manager {
            let tasks = swarm.tasks(&[("runtime", "attachment")]).await?;
            let attached = tasks
                .iter()
                .filter(|task| task.container_id() == container.id);
            let is_connected =
                container.replacement.is_none() && attached.count() >= container.networks.len();
            if is_connected || pass.progress.was_imported(&object) {
                pass.report.add(Status::Present, &object, "");
            } else {
                let detail = format!(
                    "is not imported yet; reach {} with --node, or run the import there too",
                    container.host
                );
                pass.report.add(Status::Waiting, &object, detail);
            }
        }
    }
    Ok(())
}

async fn compare(host: Host<'_>, container: &Container) -> Result<Comparison, MigrateError> {
    let missing = found(
        host.missing_endpoints(&container.id, &container.networks)
            .await,
    )?;
    Ok(match missing {
        Some(missing) if missing.is_empty() => Comparison::Same,
        Some(_) => Comparison::Missing,
        None => replacement::compare_successor(host, container).await?,
    })
}
