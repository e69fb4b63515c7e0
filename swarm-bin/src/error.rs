//! The errors of all commands.

use std::process::ExitCode;

use swarm_client::api::ApiError;
use swarm_client::cli::ClientError;
use swarm_client::connection_args::ConnectionArgsError;
use swarm_client::migrate::MigrateError;
use swarm_client::out;
use swarm_client::system_error::SystemError;
use swarm_demo::DemoError;
use swarm_node::{ErrorKind, unstable::ReadLogError};
use swarm_plugins::InstallError;

use crate::daemon::DaemonError;
use crate::enter::EnterError;
use crate::logging;

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CommandError {
    #[error("swarm-bin daemon: {0}")]
    Daemon(#[from] DaemonError),
    #[error("swarm-bin demo: {0}")]
    Demo(#[from] DemoError),
    #[error("{0}")]
    Client(#[from] ClientError),
    #[error("{0}")]
    Connection(#[from] ConnectionArgsError),
    #[error("{0}")]
    System(#[from] SystemError),
    #[error("swarm-bin enter: {0}")]
    Enter(#[from] EnterError),
    #[error("swarm-bin migrate: {0}")]
    Migrate(#[from] MigrateError),
    #[error("swarm-bin raft-log: {0}")]
    RaftLog(#[from] ReadLogError),
    #[error("swarm-bin plugins: {0}")]
    Plugins(#[from] InstallError),
}

impl CommandError {
    /// Prints the error and returns the exit status for it.
    pub(crate) fn report(&self) -> ExitCode {
        out::stderr_line(format!("{}{self}", logging::error_prefix()));

        // As with a wrong option, status 2 tells systemd that another start would not help: the data
        // directory belongs to another version.
        if matches!(
            self,
            Self::Daemon(DaemonError::Start(error)) if error.kind() == ErrorKind::FailedPrecondition
        ) {
            return ExitCode::from(2);
        }
        ExitCode::FAILURE
    }
}

impl From<ApiError> for CommandError {
    fn from(error: ApiError) -> Self {
        Self::Client(error.into())
    }
}
