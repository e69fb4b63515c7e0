//! `swarm-bin raft-log`: the Raft log of a stopped manager.

use std::path::PathBuf;

use swarm_client::system_error::Context as _;
use swarm_client::{out, prompt};
use swarm_node::unstable::{ReadLogError, read_log};

use crate::error::CommandError;
use crate::interrupt::until_interrupted;

/// Dumps a stopped manager's Raft log, one JSON object per line
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The first line is the latest snapshot, followed by the commands logged since. The output includes all secrets and keys.
If the swarm is locked (--autolock), pass the unlock key on standard input.

Examples:
  swarm-bin raft-log | jq -c '[.index, .command.operation]'
  swarm-bin raft-log | head -n 1 | jq .state.services")]
pub(crate) struct RaftLogArgs {
    /// The daemon's data directory
    #[arg(long, value_name = "DIR", default_value = "/var/lib/swarm-bin")]
    data_dir: PathBuf,
}

impl RaftLogArgs {
    pub(crate) fn run(self) -> Result<(), CommandError> {
        let records = match read_log(&self.data_dir, None) {
            Err(ReadLogError::Locked) => {
                let read = prompt::read_secret("Enter the unlock key of the swarm:");
                let key = until_interrupted(read)?.ok_or(ReadLogError::Locked)?;
                read_log(
                    &self.data_dir,
                    Some(key.context("read the unlock key")?.trim()),
                )?
            }
            other => other?,
        };

        for record in records {
            out::line(record);
        }
        Ok(())
    }
}
