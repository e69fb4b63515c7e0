//! Errors of the benchmark.

use overlay_linux::link::LinkError;
use overlay_linux::nft::NftError;
use swarm_client::system_error::SystemError;
use swarm_demo::DemoError;

/// Why the benchmark, or one layout of it, failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BenchError {
    #[error(
        "the benchmark needs root: it creates interfaces, changes their offloads and starts other programs; \
         run it with sudo. `swarm-bench dataplane --list` shows what it measures"
    )]
    NotRoot,
    #[error("there is no layout {name:?}; `swarm-bench dataplane --list` lists all layouts")]
    UnknownLayout { name: String },
    #[error("this benchmark measures libraries and starts no daemon; leave out --swarm-bin")]
    NoDaemon,
    #[error("{option} affects none of these layouts; add one such as `{layout}` to --only")]
    UnusedOption {
        option: &'static str,
        layout: &'static str,
    },
    #[error("the layouts `other…` need a second build of swarm-bin; name it with --other")]
    NoOtherBuild,
    /// A program or a device is missing. The report omits the layout and names what is missing.
    #[error("absent: {name} ({remedy})")]
    Absent { name: String, remedy: String },
    #[error(transparent)]
    System(#[from] SystemError),
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error(transparent)]
    Swarm(#[from] DemoError),
    #[error("nf_tables of the testbed: {0}")]
    Rules(#[from] NftError),
    #[error("the testbed is incomplete: {report}")]
    Testbed { report: String },
    #[error("{program}: {message}")]
    Program { program: String, message: String },
    #[error("{action} took more than {seconds} s")]
    Timeout { action: String, seconds: u64 },
}

impl BenchError {
    pub(crate) fn program(program: impl Into<String>, message: impl ToString) -> Self {
        Self::Program {
            program: program.into(),
            message: message.to_string(),
        }
    }
}
