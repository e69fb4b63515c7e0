//! `migrate export`: reads a swarm, rehearses its import, and writes the file if nothing would be lost.

mod containers;
mod data_location;
mod data_paths;
mod firewalls;
mod gateway_bridge;
mod helper;
mod helper_image;
mod hosts;
mod rehearsal;
mod replicas;
mod review;
mod secrets;
mod steps;
mod volumes;

use std::path::PathBuf;

use swarm_api::SwarmView;

use self::data_paths::DataPaths;
use super::error::MigrateError;
use super::report::{Report, Status};
use super::snapshot::{Service, Snapshot};
use super::swarm::Swarm;
use super::{file, portable};
use crate::daemon_address::DaemonAddress;
use crate::encryption::EncryptArgs;
use crate::out;
use crate::passphrase::Passphrase;

pub use helper::HelperArgs;

/// Saves a running swarm with its secrets to a file, and checks that it can be imported
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The swarm keeps running. A Docker swarm is checked for a move to swarm-bin, and ours for a move to Docker.
If something would be lost, no file is written until you have corrected or skipped it.

Examples:
  swarm-bin -H unix:///var/run/docker.sock migrate export swarm.export --encrypt
  swarm-bin -H unix:///var/run/docker.sock migrate export swarm.export --node ssh://root@node02/var/run/docker.sock
  swarm-bin migrate export back.export --skip service/hello")]
pub struct ExportArgs {
    /// The file, which only replaces an earlier export of the same swarm
    file: PathBuf,
    /// Does without an object, named as in the report, such as service/web
    #[arg(long, value_name = "OBJECT")]
    skip: Vec<String>,
    /// Also connects to this node, for its standalone containers, volumes and images
    #[arg(long, value_name = "HOST")]
    node: Vec<DaemonAddress>,
    #[command(flatten)]
    encryption: EncryptArgs,
    /// Prints the report as JSON
    #[arg(long)]
    json: bool,
}

impl ExportArgs {
    /// Runs the command and prints its report. `scratch` is a disposable daemon that is in no swarm.
    ///
    /// Call [`clean_up`](Self::clean_up) if this future is dropped.
    ///
    /// # Errors
    ///
    /// The swarm cannot be read, something would be lost, or the file cannot be written.
    pub async fn run(
        &self,
        host: &DaemonAddress,
        scratch: &DaemonAddress,
    ) -> Result<(), MigrateError> {
        let swarm = Swarm::connect(host, &self.node).await?;
        if !swarm.is_manager {
            return Err(MigrateError::NotManager {
                host: host.to_string(),
            });
        }
        let settings = swarm.settings().await?;

        let passphrase = self.encryption.passphrase().await?;
        check_protection(&settings, passphrase.as_ref())?;
        file::check_replaceable(&self.file, &settings.id, passphrase.as_ref())?;

        let mut report = Report::default();
        let snapshot = self.read(&swarm, &settings, &mut report).await?;
        let data_paths = DataPaths::read(&swarm, &snapshot, &mut report).await?;

        out::stderr_line("rehearsing the import");
        review::review(&snapshot, &mut report);
        hosts::check_images(&swarm, &snapshot, &mut report).await?;
        if swarm.is_docker {
            hosts::check_for_us(&swarm, &snapshot, &data_paths, &mut report).await?;
            firewalls::check(&swarm, host, &snapshot, &mut report).await?;
            gateway_bridge::check(&swarm, &mut report).await?;
            rehearsal::for_us(scratch, &snapshot, &mut report).await?;
        } else {
            hosts::check_for_docker(&swarm, &mut report).await?;
            rehearsal::for_docker(&snapshot, &mut report);
        }
        for object in &self.skip {
            report.skip(object)?;
        }
        if let Some(options) = report.skip_options(Status::Missing) {
            report.print(self.json);
            return Err(MigrateError::WouldLose { options });
        }

        report.steps = steps::remaining(&swarm, &snapshot, &data_paths, &self.file).await?;
        file::write(&self.file, &snapshot, passphrase.as_ref())?;
        out::stderr_line(format_args!("saved the swarm in {}", self.file.display()));
        report.print(self.json);
        Ok(())
    }

    /// Removes the helpers of an interrupted export.
    ///
    /// # Errors
    ///
    /// The swarm is unreachable.
    pub async fn clean_up(&self, host: &DaemonAddress) -> Result<(), MigrateError> {
        helper::clean_up(&Swarm::connect(host, &self.node).await?).await
    }

    async fn read(
        &self,
        swarm: &Swarm,
        settings: &SwarmView,
        report: &mut Report,
    ) -> Result<Snapshot, MigrateError> {
        // An export that was killed has left its helpers behind.
        out::stderr_line("reading the swarm");
        helper::clean_up(swarm).await?;

        let configs = swarm.configs(&[]).await?;
        let mut snapshot = Snapshot {
            swarm: without_credentials(settings),
            nodes: swarm.nodes().await?,
            networks: swarm
                .networks()
                .await?
                .into_iter()
                .map(portable::network)
                .collect(),
            configs: configs.iter().map(|config| config.spec.clone()).collect(),
            skipped: self.skip.iter().cloned().collect(),
            ..Snapshot::default()
        };
        snapshot.secrets = secrets::read(swarm, &snapshot, report).await?;

        // Placement changes most often, so it is read after the slow part.
        for object in swarm.services(&[]).await? {
            let mut service = Service {
                spec: portable::service(swarm, &object).await?,
                ports: object.endpoint.ports.to_vec(),
                replicas: Vec::new(),
            };
            let tasks = swarm.tasks(&[("service", &object.id)]).await?;
            service.replicas = replicas::of(&service, object.job_iteration(), &tasks, &snapshot);

            if !snapshot.skipped.contains(&service.object()) {
                review::review_update(&object, report);
                volumes::locate(swarm, &snapshot, &mut service, report).await?;
                volumes::check(swarm, &snapshot, &service, report).await?;
            }
            snapshot.services.push(service);
        }

        snapshot.containers = containers::standalone(swarm, &snapshot, report).await?;
        Ok(snapshot)
    }
}

/// Autolock keeps the secrets off the managers' disks, and so must the export. Docker knows nothing of exports,
/// so unlike for a backup, the daemon cannot decide this.
fn check_protection(
    settings: &SwarmView,
    passphrase: Option<&Passphrase>,
) -> Result<(), MigrateError> {
    if settings.spec.encryption_config.auto_lock_managers && passphrase.is_none() {
        return Err(MigrateError::NeedsEncryption);
    }
    Ok(())
}

/// The settings that an import needs. An export must not let its reader join the swarm.
fn without_credentials(settings: &SwarmView) -> SwarmView {
    SwarmView {
        id: settings.id.clone(),
        spec: settings.spec.clone(),
        default_addr_pool: settings.default_addr_pool.clone(),
        subnet_size: settings.subnet_size,
        data_path_port: settings.data_path_port,
        ..SwarmView::default()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json, to_string};

    use super::{Passphrase, SwarmView, check_protection, without_credentials};

    #[test]
    fn a_swarm_with_autolock_is_exported_only_with_a_passphrase() {
        let mut settings = SwarmView::default();
        check_protection(&settings, None).unwrap();

        settings.spec.encryption_config.auto_lock_managers = true;
        check_protection(&settings, None).unwrap_err();
        check_protection(&settings, Some(&Passphrase::new("a"))).unwrap();
    }

    #[test]
    fn an_export_has_no_join_token() {
        let tokens = json!({"Worker": "SWMTKN-1-a", "Manager": "SWMTKN-1-b"});
        let settings: SwarmView = from_value(json!({"ID": "old", "JoinTokens": tokens})).unwrap();
        assert!(to_string(&settings).unwrap().contains("SWMTKN"));

        let exported = to_string(&without_credentials(&settings)).unwrap();
        assert!(exported.contains("old") && !exported.contains("SWMTKN"));
    }
}
