//! Options that tune the user-space data plane.

use std::net::SocketAddr;
use std::time::Duration;

use clap::Args;
use overlay_linux::userspace::{Priority, UserPlaneConfig};

/// Settings of the user-space data plane; the defaults are those of the daemon.
#[derive(Clone, Copy, Debug, Default, Args)]
pub(crate) struct Tuning {
    /// Time for which the user-space data plane polls before it sleeps
    #[arg(long, help_heading = TUNING_HEADING, value_name = "MICROSECONDS")]
    pub(crate) busy_poll: Option<u64>,
    /// Nice value of its thread
    #[arg(long, help_heading = TUNING_HEADING, value_name = "-20 to 19", allow_negative_numbers = true)]
    #[arg(value_parser = clap::value_parser!(i8).range(-20..=19))]
    pub(crate) nice: Option<i8>,
    /// Real-time priority of its thread
    #[arg(long, help_heading = TUNING_HEADING, value_name = "1 to 99", conflicts_with = "nice")]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=99))]
    pub(crate) real_time: Option<u8>,
}

impl Tuning {
    pub(crate) fn plane_config(self, local: SocketAddr) -> UserPlaneConfig {
        let mut config = UserPlaneConfig {
            local,
            ..UserPlaneConfig::default()
        };
        if let Some(micros) = self.busy_poll {
            config.busy_poll = Duration::from_micros(micros);
        }
        if let Some(nice) = self.nice {
            config.priority = Priority::Nice(nice);
        }
        if let Some(priority) = self.real_time {
            config.priority = Priority::RealTime(priority);
        }
        config
    }

    /// Returns the arguments that set these values.
    pub(crate) fn command_line(self) -> Vec<String> {
        let args = [
            self.busy_poll.map(|micros| format!("--busy-poll={micros}")),
            self.nice.map(|nice| format!("--nice={nice}")),
            self.real_time
                .map(|priority| format!("--real-time={priority}")),
        ];
        args.into_iter().flatten().collect()
    }
}

const TUNING_HEADING: &str = "User-space data plane";
