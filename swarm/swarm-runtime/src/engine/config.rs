//! The settings of the runtime.

use std::path::PathBuf;

use super::discovery::EngineChoice;

/// Settings of an [`EngineRuntime`](super::EngineRuntime). [`EngineConfig::new`] sets the defaults.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct EngineConfig {
    /// The node's data directory. The engine must see it at the same path.
    pub data_dir: PathBuf,
    /// Which engine to use. Defaults to the first one found.
    pub engine: EngineChoice,
    /// The socket to substitute when a task bind mounts `/var/run/docker.sock` or another path to the
    /// engine's socket. By default, and if the engine has authorization plugins, tasks get whatever is at that path.
    /// A task that mounts this socket itself keeps its access when the socket is recreated.
    pub api_socket: Option<PathBuf>,
    /// Whether to run the built-in stand-in for `huyinghuan/helloworld` even if the engine could
    /// pull the real image. Defaults to `false`.
    pub prefers_stand_in: bool,
}

impl EngineConfig {
    /// The defaults for a node with this data directory.
    pub fn new(data_dir: impl Into<PathBuf>) -> Self {
        Self {
            data_dir: data_dir.into(),
            engine: EngineChoice::Auto,
            api_socket: None,
            prefers_stand_in: false,
        }
    }
}
