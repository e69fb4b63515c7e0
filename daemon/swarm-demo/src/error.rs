//! Errors of the demo.

use overlay_lab::LabError;
use overlay_linux::nft::NftError;
use overlay_linux::userns::UserNsError;
use swarm_client::api::ApiError;
use swarm_client::system_error::SystemError;
use swarm_diagnosis::wording::explain_kernel_failures;
use swarm_node::DataPlaneFailure;

/// Why the demo did not start, or which step failed.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
#[non_exhaustive]
pub enum DemoError {
    /// The user is neither root nor allowed to create user namespaces.
    #[error("{0}\n`swarm-bin doctor` checks everything that the demo needs")]
    UserNamespace(#[from] UserNsError),
    #[error("{0}\n`swarm-bin doctor` checks everything that the demo needs")]
    System(#[from] SystemError),
    #[error(
        "{}\nOr run the demo in a Linux VM: see docs/handbook/demo.md. `cargo run -p five-crates` shows the base crates on any kernel",
        explain_kernel_failures(failures)
    )]
    Kernel { failures: Vec<DataPlaneFailure> },
    #[error(
        "cannot set up the network between the nodes: {0}\n`swarm-bin doctor` checks everything that the demo needs"
    )]
    Lab(#[from] LabError),
    #[error("{path} is too long for the sockets of the nodes; set TMPDIR to a shorter directory")]
    LongPath { path: String },
    /// The engine given with `--engine` does not work.
    #[error("{reason}\n`--engine none` starts the demo without a container engine")]
    Engine { reason: String },
    #[error("{step}: {source}")]
    Api {
        step: &'static str,
        source: ApiError,
    },
    #[error("{step}: {reason}")]
    StepFailed { step: &'static str, reason: String },
    /// The step did not succeed in time; `reason` is from the last attempt.
    #[error("timed out after {seconds} s waiting until {step}: {reason}")]
    StepTimeout {
        step: &'static str,
        seconds: u64,
        reason: String,
    },
    #[error("the demo did not finish within {seconds} s; use a longer --timeout")]
    Timeout { seconds: u64 },
    #[error("{dir} is not the directory of a running demo")]
    NotRunning { dir: String },
    #[error(
        "refusing to use {dir}: a demo's directory must be owned by you, writable only by you, and not a symbolic link"
    )]
    UntrustedDirectory { dir: String },
    #[error("no demo is running; start one with `swarm-bin demo --keep`")]
    NoneRunning,
    #[error("several demos are running; choose one, for example with {}", swarm_node::unstable::shell!("--dir {example}", example))]
    SeveralRunning { example: String },
    #[error("the demo has no node {node:?}")]
    UnknownNode { node: String },
    #[error("no worker is running a task; specify a node, as in `swarm-bin demo-kill node01`")]
    NoWorkerWithTask,
    #[error("{node} is already powered off")]
    NodeEnded { node: String },
    #[error("{node} is already running")]
    NodeRuns { node: String },
    #[error(
        "cannot change the firewall of the switch: {0}; it needs the kernel's CONFIG_NF_TABLES_BRIDGE"
    )]
    Firewall(#[from] NftError),
    /// `reason` is the supervisor's message.
    #[error("{reason}")]
    Refused { reason: String },
    #[error("interrupted")]
    Interrupted,
    #[error("the supervisor was killed, and all processes of the demo with it")]
    SupervisorKilled,
}
