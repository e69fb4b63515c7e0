//! Finds the host's container engine and negotiates an API version.

use std::{
    collections::BTreeSet,
    io,
    os::unix::fs::FileTypeExt as _,
    path::{Path, PathBuf},
    str::FromStr,
    time::Duration,
};

use overlay_linux::userns;
use swarm_api::SystemVersion;
use swarm_io::engine::{ApiVersion, Client, EngineError};

use crate::status::EngineStatus;

/// Which container engine to use. Parses from `auto`, `none`, or a socket path with or without
/// `unix://`. The engine may start later, so an absolute path need not exist yet.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub enum EngineChoice {
    /// The first engine that responds at one of the [`DEFAULT_SOCKETS`](Self::DEFAULT_SOCKETS).
    #[default]
    Auto,
    /// No engine.
    None,
    /// The engine at this unix socket.
    Socket(PathBuf),
}

/// The text is not an [`EngineChoice`].
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error(
    "expected auto, none, or the absolute path of the engine's unix socket, such as /run/docker.sock or \
     /run/podman/podman.sock"
)]
#[non_exhaustive]
pub struct EngineChoiceError;

/// An engine and its last known state.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(super) struct Engine {
    pub(super) status: EngineStatus,
    pub(super) client: Client,
    /// Where dockerd keeps its state.
    pub(super) root_dir: Option<PathBuf>,
}

impl EngineChoice {
    /// Where dockerd and `podman system service` listen if they run as root.
    pub const DEFAULT_SOCKETS: [&str; 3] = [
        "/run/docker.sock",
        "/var/run/docker.sock",
        "/run/podman/podman.sock",
    ];

    /// Contacts the engine and returns its status, waiting up to 3 s per socket.
    ///
    /// With `Auto`, the result is the first working engine or, failing that, the first socket that
    /// exists, along with its [`failure`](EngineStatus::failure). Our own daemon serves the same
    /// API, but is never mistaken for an engine.
    pub async fn find(&self) -> Option<EngineStatus> {
        let engine = self.connect(FIRST_TIMEOUT).await?;
        Some(engine.status)
    }

    pub(super) async fn connect(&self, timeout: Duration) -> Option<Engine> {
        match self {
            Self::Auto => connect_to_default(timeout).await,
            Self::None => None,
            Self::Socket(socket) => {
                let engine = Engine::connect(socket, timeout).await;
                Some(engine.unwrap_or_else(|| Engine::failed(socket, NOT_AN_ENGINE)))
            }
        }
    }
}

impl FromStr for EngineChoice {
    type Err = EngineChoiceError;

    fn from_str(text: &str) -> Result<Self, EngineChoiceError> {
        let path = match text {
            "auto" => return Ok(Self::Auto),
            "none" => return Ok(Self::None),
            _ => Path::new(text.strip_prefix("unix://").unwrap_or(text)),
        };

        // Words such as `podman` and URLs are relative paths too, and /usr/bin/docker is an absolute one.
        let is_socket = path
            .metadata()
            .is_ok_and(|file| file.file_type().is_socket());
        if is_socket || (path.is_absolute() && !path.is_file()) {
            let path = std::path::absolute(path).map_err(|_| EngineChoiceError)?;
            return Ok(Self::Socket(path));
        }
        Err(EngineChoiceError)
    }
}

impl Engine {
    pub(super) const fn works(&self) -> bool {
        self.status.failure.is_none()
    }

    pub(super) fn is_podman(&self) -> bool {
        self.status.name == PODMAN
    }

    pub(super) fn supports(&self, version: ApiVersion) -> bool {
        self.client.version >= Some(version)
    }

    /// Describes an unusable engine at `socket`.
    pub(super) fn failed(socket: &Path, reason: &str) -> Self {
        let mut engine = Self::default();
        engine.client.socket = socket.to_owned();
        engine.status.socket = socket.to_owned();
        engine.status.failure = Some(format!("{}: {reason}", socket.display()));
        engine
    }

    /// Contacts the engine at `socket`. Returns `None` if it turns out to be our own daemon.
    async fn connect(socket: &Path, timeout: Duration) -> Option<Self> {
        let mut client = Client {
            socket: socket.to_owned(),
            version: None,
        };
        let answer: SystemVersion = match client.get("/version").timeout(timeout).parse().await {
            Ok(answer) => answer,
            Err(error) => return Some(Self::failed(socket, &explain(&error))),
        };

        // Docker and Podman are both written in Go, which tells them apart from our own daemon.
        if !answer.go_version.starts_with("go") {
            return None;
        }

        let newest =
            ApiVersion::parse(&answer.api_version).filter(|version| *version >= OLDEST_VERSION);
        let Some(newest) = newest else {
            let reason = format!(
                "the container engine has API version {}; install Docker 20.10, Podman 4, or a later version",
                answer.api_version
            );
            return Some(Self::failed(socket, &reason));
        };

        // Use the newest version that both sides know. If the engine has dropped all of ours, try
        // its oldest rather than giving up.
        let oldest = ApiVersion::parse(&answer.min_api_version).unwrap_or(OLDEST_VERSION);
        client.version = Some(newest.min(NEWEST_VERSION).max(oldest));

        let is_podman = answer
            .components
            .iter()
            .any(|component| component.name.starts_with(PODMAN));
        let status = EngineStatus {
            socket: socket.to_owned(),
            name: if is_podman { PODMAN } else { "Docker" }.to_owned(),
            version: answer.version,
            api_version: answer.api_version,
            min_api_version: answer.min_api_version,
            ..EngineStatus::default()
        };
        Some(Self {
            status,
            client,
            root_dir: None,
        })
    }
}

async fn connect_to_default(timeout: Duration) -> Option<Engine> {
    let mut first_failed = None;

    for socket in swarm_io::blocking(existing_default_sockets).await {
        match Engine::connect(socket, timeout).await {
            Some(engine) if engine.works() => return Some(engine),
            failed => first_failed = first_failed.or(failed),
        }
    }
    first_failed
}

/// The default sockets that exist, deduplicated because /var/run is usually a symlink to /run.
fn existing_default_sockets() -> Vec<&'static Path> {
    let mut files = BTreeSet::new();
    let sockets = EngineChoice::DEFAULT_SOCKETS.map(Path::new).into_iter();

    // Check `exists` first: it takes one system call, while `canonicalize` takes one per path
    // component.
    sockets
        .filter(|socket| socket.exists())
        .filter(|socket| socket.canonicalize().is_ok_and(|file| files.insert(file)))
        .collect()
}

/// Describes why the engine is unusable and how to fix it.
pub(super) fn explain(error: &EngineError) -> String {
    let remedy = match error {
        EngineError::Connect(source) if source.kind() == io::ErrorKind::PermissionDenied => {
            if userns::is_host_root() {
                "check whether AppArmor or SELinux denies access to the socket"
            } else {
                "run as root, or as a member of the socket's group"
            }
        }
        EngineError::Connect(_) => {
            "start it with `systemctl start docker` or `systemctl start podman.socket`"
        }
        EngineError::Timeout(_) | EngineError::Protocol(_) | EngineError::Refused { .. } => {
            "see its log, or restart it"
        }
    };
    format!("{error}; {remedy}")
}

/// Kept short, because a hung engine delays the daemon's startup by this long.
pub(super) const FIRST_TIMEOUT: Duration = Duration::from_secs(3);
/// Generous enough that an engine that is merely busy does not time out.
pub(super) const PING_TIMEOUT: Duration = Duration::from_secs(10);

const OLDEST_VERSION: ApiVersion = ApiVersion(40);
const NEWEST_VERSION: ApiVersion = ApiVersion(52);
const PODMAN: &str = "Podman";
const NOT_AN_ENGINE: &str =
    "this is a swarm daemon, not a container engine; use the socket of dockerd or Podman";

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn only_what_is_or_can_become_a_socket_is_an_engine() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("engine.sock");
        let _listener = UnixListener::bind(&socket).unwrap();
        let to_root = "../".repeat(std::env::current_dir().unwrap().components().count());

        for text in [
            "auto",
            "none",
            "/run/starts-later.sock",
            "unix:///run/starts-later.sock",
            &format!("{to_root}{}", socket.display()),
        ] {
            assert!(text.parse::<EngineChoice>().is_ok(), "{text}");
        }
        for text in [
            "",
            "podman",
            "docker",
            "None",
            "tcp://127.0.0.1:2375",
            "unix://run/docker.sock",
            "./missing.sock",
            "/proc/self/exe",
        ] {
            assert_eq!(
                text.parse::<EngineChoice>(),
                Err(EngineChoiceError),
                "{text}"
            );
        }
    }
}
