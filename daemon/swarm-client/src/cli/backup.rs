//! `backup` and `restore`: the state of a swarm in a file.

use std::io;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use http_body_util::BodyExt as _;
use swarm_node::BackupSummary;
use swarm_state::Timestamp;

use super::ClientError;
use crate::api::{Client, encode};
use crate::encryption::{self, EncryptArgs};
use crate::{out, private_file};

/// Saves the swarm's state to a file (managers only)
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The file contains all services, networks, secrets and keys. Anybody who has it can control the swarm.
A swarm with autolock needs --encrypt or --passphrase-file.

Examples:
  swarm-bin backup /root/swarm-$(date +%F).backup
  swarm-bin backup swarm.backup --passphrase-file /root/passphrase")]
pub struct BackupArgs {
    /// The file, which is replaced if it exists; `/dev/stdout` for a pipe
    file: PathBuf,
    #[command(flatten)]
    encryption: EncryptArgs,
}

/// Restores a swarm from a backup, with this node as its only manager
#[derive(Debug, Default, clap::Args)]
#[command(after_help = "\
Everything since the backup is undone, including updates, removals of services and nodes, and rotations of tokens and keys.
It is therefore refused while one of the swarm's managers answers.
This node must not be in a swarm. `swarm-bin swarm leave --force` erases its state, so copy its data directory first.

Examples:
  swarm-bin restore /root/swarm-2026-11-22.backup --check
  swarm-bin restore /root/swarm-2026-11-22.backup
  swarm-bin restore /root/swarm-2026-11-22.backup --advertise-addr eth1")]
pub struct RestoreArgs {
    /// A file written by `backup`
    file: PathBuf,
    /// Address or interface of this node [default: as in the backup, or the only address]
    #[arg(
        long,
        value_name = "ADDR",
        default_value = "",
        hide_default_value = true
    )]
    advertise_addr: String,
    /// Decrypts the file with the passphrase in this file, instead of asking for it
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
    /// Only reads the file and says what it contains; needs no daemon
    #[arg(long, group = "mode", conflicts_with = "advertise_addr")]
    check: bool,
    /// Creates a separate swarm with the same content, which runs no tasks and never contacts the original
    #[arg(long, group = "mode")]
    rehearse: bool,
    /// Goes ahead even if the swarm works; each of its nodes then needs `swarm join` to come over
    #[arg(long, group = "mode")]
    replace: bool,
}

impl BackupArgs {
    /// Runs the command and prints its result.
    ///
    /// # Errors
    ///
    /// The daemon is unreachable, or the command failed.
    pub async fn run(self, client: Client) -> Result<(), ClientError> {
        let passphrase = self.encryption.passphrase().await?;
        let path = format!(
            "/swarm/backup?clientEncrypts={}",
            u8::from(passphrase.is_some())
        );
        let answer = client.post_stream(&path).await?.collect().await;
        let backup = answer
            .map_err(|error| file_error(&self.file, io::Error::other(error)))?
            .to_bytes();

        // A daemon of another version may write a backup that this program cannot read.
        if BackupSummary::check(&backup).is_ok_and(|summary| !summary.is_complete) {
            out::stderr_line(format_args!("warning: {INCOMPLETE}"));
        }
        let backup = encryption::encrypt(backup.into(), passphrase.as_ref());
        private_file::write(&self.file, &backup).map_err(|error| file_error(&self.file, error))?;

        // Use stderr, because the backup itself may be going to stdout.
        out::stderr_line(format_args!(
            "saved the swarm in {}; keep this file secret",
            self.file.display()
        ));
        Ok(())
    }
}

impl RestoreArgs {
    /// Runs the command and prints its result.
    ///
    /// # Errors
    ///
    /// The daemon is unreachable, or the command failed.
    pub async fn run(self, client: Client) -> Result<(), ClientError> {
        let backup = encryption::read(&self.file, self.passphrase_file.as_deref()).await?;
        if self.check {
            describe(&BackupSummary::check(&backup).map_err(ClientError::Backup)?);
            return Ok(());
        }

        let node = client.post_bytes(&self.path(), backup).await?;
        let result = if self.rehearse {
            "a copy of the swarm; `swarm-bin swarm leave --force` ends the rehearsal"
        } else {
            "the swarm; `swarm-bin node ls` shows the others"
        };
        out::line(format_args!(
            "this node ({}) is now the only manager of {result}",
            node.as_str().unwrap_or_default()
        ));
        if !self.rehearse {
            out::line(format_args!("\n{AFTER_RESTORE}"));
        }
        Ok(())
    }

    fn path(&self) -> String {
        let addr = encode(&self.advertise_addr);
        let mode = match (self.rehearse, self.replace) {
            (true, _) => "&mode=rehearse",
            (_, true) => "&mode=replace",
            _ => "",
        };
        format!("/swarm/restore?advertiseAddr={addr}{mode}")
    }
}

fn describe(summary: &BackupSummary) {
    let age = summary
        .created_at
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    out::line(format_args!(
        "the backup is intact\nswarm: {}\ncreated: {}\nnodes: {}\nnetworks: {}\nservices: {}",
        summary.cluster,
        Timestamp::from_millis(0).plus(age),
        summary.nodes,
        summary.networks,
        summary.services
    ));
    if !summary.is_complete {
        out::line(format_args!("{INCOMPLETE}"));
    }
}

fn file_error(path: &Path, source: io::Error) -> ClientError {
    ClientError::File {
        path: path.display().to_string(),
        source,
    }
}

const AFTER_RESTORE: &str = "\
Everything since the backup is undone: services go back to their old versions, removed services and nodes
are back, and rotated tokens, keys and certificate authorities are valid again. Next:
  1. Run `swarm-bin swarm join` on each node that does not return, without leaving first.
  2. Give this node the labels of the lost managers.
  3. Create the newer networks and services again; `swarm-bin doctor` names the nodes that wait for that.
     Constrain a service with local volumes to its node, or it starts elsewhere without its data.
  4. Remove the lost managers by their IDs.
  5. Repeat the removals and rotations. A former manager can control the swarm until you rotate the CA.";
const INCOMPLETE: &str = "the manager had no leader, so the backup may lack the latest changes";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advertised_address_is_encoded() {
        let args = RestoreArgs {
            advertise_addr: "br+a&b".to_owned(),
            ..RestoreArgs::default()
        };
        assert_eq!(args.path(), "/swarm/restore?advertiseAddr=br%2Ba%26b");
    }
}
