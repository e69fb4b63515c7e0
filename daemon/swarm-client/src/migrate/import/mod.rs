//! `migrate import`. It keeps no record of its progress: every pass compares each object with the
//! file, which makes a dry run, a resumed import and the final check the same thing.

mod cluster;
mod containers;
mod docker_placement;
mod objects;
mod pass;
mod tasks;
mod translate;

use std::path::PathBuf;
use std::time::Duration;

use super::error::MigrateError;
use super::file;
use super::report::{Report, Status};
use super::snapshot::Snapshot;
use super::swarm::Swarm;
use crate::daemon_address::DaemonAddress;
use crate::out;
use pass::{Mode, Pass};

/// Recreates an exported swarm, with each replica on the host that has its data
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Create the new swarm first. The import can be repeated, and never replaces an object that differs from the file.
It succeeds once the swarm matches the file. On a worker, it only reconnects that host's standalone containers.

Examples:
  swarm-bin migrate import swarm.export --dry-run
  swarm-bin migrate import swarm.export --node ssh://root@node02
  swarm-bin -H unix:///var/run/docker.sock migrate import back.export")]
pub struct ImportArgs {
    /// A file written by `migrate export`
    file: PathBuf,
    /// Shows what would be imported, and changes nothing
    #[arg(long)]
    dry_run: bool,
    /// Leaves out an object, named as in the report, such as service/web
    #[arg(long, value_name = "OBJECT")]
    skip: Vec<String>,
    /// Also connects to this node, for its standalone containers
    #[arg(long, value_name = "HOST")]
    node: Vec<DaemonAddress>,
    /// Reads the passphrase from a file instead of asking for it
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
    /// How long to wait for the tasks to run
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    timeout: u32,
    /// Prints the report as JSON
    #[arg(long)]
    json: bool,
}

impl ImportArgs {
    /// Runs the command and prints its report.
    ///
    /// # Errors
    ///
    /// The file is unusable, or the swarm does not match it in the end.
    pub async fn run(&self, host: &DaemonAddress) -> Result<(), MigrateError> {
        let mut snapshot = file::read(&self.file, self.passphrase_file.as_deref()).await?;
        snapshot.skipped.extend(self.skip.iter().cloned());
        let swarm = Swarm::connect(host, &self.node).await?;

        let mut plan = run_pass(&swarm, &snapshot, Mode::Compare).await?;
        for object in &self.skip {
            plan.skip(object)?;
        }
        let conflicts = plan.skip_options(Status::Conflict);
        if self.dry_run || conflicts.is_some() {
            plan.print(self.json);
            return conflicts.map_or(Ok(()), |options| Err(MigrateError::Conflict { options }));
        }

        let mut report = run_pass(&swarm, &snapshot, Mode::Apply).await?;
        if swarm.is_manager && report.skip_options(Status::Conflict).is_none() {
            let timeout = Duration::from_secs(self.timeout.into());
            let tasks = tasks::wait(&swarm, &snapshot, timeout).await?;
            report = run_pass(&swarm, &snapshot, Mode::Compare).await?;
            report.objects.extend(tasks.objects);
        }

        report.print(self.json);
        if report.skip_options(Status::Missing).is_some() {
            return Err(MigrateError::Incomplete);
        }
        if !self.json {
            let subject = if swarm.is_manager {
                "The swarm"
            } else {
                "This host"
            };
            if report.skip_options(Status::Differs).is_some() {
                out::line("\nReview the differences listed above, which an import cannot remove.");
            }
            out::line(format_args!("\n{subject} matches the file."));
        }
        Ok(())
    }
}

/// Imports all that does not depend on the hosts into a scratch swarm.
pub(super) async fn rehearse(scratch: &Swarm, snapshot: &Snapshot) -> Result<Report, MigrateError> {
    run_pass(scratch, snapshot, Mode::Rehearse).await
}

async fn run_pass(swarm: &Swarm, snapshot: &Snapshot, mode: Mode) -> Result<Report, MigrateError> {
    let mut pass = Pass {
        swarm,
        snapshot,
        mode,
        report: Report::default(),
    };
    if !swarm.is_manager {
        containers::import(&mut pass).await?;
        return Ok(pass.report);
    }

    if mode == Mode::Apply && swarm.is_docker {
        docker_placement::recover(swarm, snapshot).await?;
    }
    cluster::import_settings(&mut pass).await?;
    objects::import_networks(&mut pass).await?;
    objects::import_files(&mut pass).await?;

    // Services come last, because they need the labels of the nodes and could take the addresses of containers.
    if mode != Mode::Rehearse {
        cluster::import_nodes(&mut pass).await?;
        containers::import(&mut pass).await?;
    }
    objects::import_services(&mut pass).await?;
    Ok(pass.report)
}
