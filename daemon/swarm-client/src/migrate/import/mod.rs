//! `migrate import`. Every pass compares each object with the file,
//! which makes a dry run, a resumed import and the final check the same thing.

mod addresses;
mod cluster;
mod containers;
mod docker_placement;
mod host;
mod networks;
mod objects;
mod pass;
mod progress;
mod replacement;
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
use progress::Progress;

pub(super) use translate::stack_file_step;

/// Recreates an exported swarm, with each replica on the host that has its data
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Create the new swarm first. The import can be repeated, and keeps whatever you have changed or removed since.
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
    /// Imports an object again that you have removed since its import
    #[arg(long, value_name = "OBJECT")]
    restore: Vec<String>,
    /// Replaces the standalone containers that depend on the old swarm's daemon, and keeps the originals stopped
    #[arg(long)]
    recreate: bool,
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

        let mut plan = self.run_pass(&swarm, &snapshot, Mode::Compare).await?;
        for object in &self.restore {
            plan.check_known(object)?;
        }
        for object in &self.skip {
            plan.skip(object)?;
        }
        let conflicts = plan.skip_options(Status::Conflict);
        if self.dry_run || conflicts.is_some() {
            plan.print(self.json);
            return conflicts.map_or(Ok(()), |options| Err(MigrateError::Conflict { options }));
        }

        let mut report = self.run_pass(&swarm, &snapshot, Mode::Apply).await?;
        if swarm.is_manager && report.skip_options(Status::Conflict).is_none() {
            let timeout = Duration::from_secs(self.timeout.into());
            let mut unchanged = snapshot.clone();
            unchanged
                .skipped
                .extend(report.objects_with(Status::Changed).cloned());
            let tasks = tasks::wait(&swarm, &unchanged, timeout).await?;
            report = self.run_pass(&swarm, &snapshot, Mode::Compare).await?;
            report.objects.extend(tasks.objects);
        }

        report.print(self.json);
        if report.skip_options(Status::Missing).is_some() {
            return Err(MigrateError::Incomplete);
        }
        if !self.json {
            out::line(format_args!("\n{}", conclusion(&report, swarm.is_manager)));
        }
        Ok(())
    }

    async fn run_pass(
        &self,
        swarm: &Swarm,
        snapshot: &Snapshot,
        mode: Mode,
    ) -> Result<Report, MigrateError> {
        let mut progress = Progress::load(swarm, snapshot, &self.file).await?;
        for object in &self.restore {
            progress.forget(object);
        }

        import_all(Pass {
            swarm,
            snapshot,
            mode,
            progress,
            may_recreate: self.recreate,
            report: Report::default(),
        })
        .await
    }
}

fn conclusion(report: &Report, is_manager: bool) -> &'static str {
    if report.objects_with(Status::Changed).next().is_some() {
        "The import is complete, and your later changes were kept."
    } else if !report.steps.is_empty() {
        "The import is complete, but the steps above remain."
    } else if is_manager {
        "The swarm matches the file."
    } else {
        "This host matches the file."
    }
}

/// Imports all that does not depend on the hosts into a scratch swarm.
pub(super) async fn rehearse(scratch: &Swarm, snapshot: &Snapshot) -> Result<Report, MigrateError> {
    import_all(Pass {
        swarm: scratch,
        snapshot,
        mode: Mode::Rehearse,
        progress: Progress::new(snapshot),
        may_recreate: false,
        report: Report::default(),
    })
    .await
}

async fn import_all(mut pass: Pass<'_>) -> Result<Report, MigrateError> {
    let Pass {
        swarm,
        snapshot,
        mode,
        ..
    } = pass;
    if !swarm.is_manager {
        containers::import(&mut pass).await?;
        return Ok(pass.report);
    }

    if mode == Mode::Apply && swarm.is_docker {
        docker_placement::recover(swarm, snapshot).await?;
    }
    cluster::import_settings(&mut pass).await?;
    networks::import(&mut pass).await?;
    objects::import_files(&mut pass).await?;

    // Services come last, because they need the labels of the nodes and could take the addresses of containers.
    if mode != Mode::Rehearse {
        cluster::import_nodes(&mut pass).await?;
        containers::import(&mut pass).await?;
    }
    objects::import_services(&mut pass).await?;
    if swarm.is_docker {
        pass.report.steps.extend(stack_file_step(snapshot));
    }
    Ok(pass.report)
}
