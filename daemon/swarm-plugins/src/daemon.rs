//! The client for the daemon's API. Every call has a timeout, because some runtimes hold a global
//! lock while a plugin runs.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, symlink};
use std::path::PathBuf;
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use swarm_client::api::{ApiError, Client, encode};
use swarm_client::daemon_address::{DEFAULT_SOCKET, DaemonAddress};
use swarm_client::out;
use swarm_node::{Network, NetworkOptions};
use swarm_state::election;
use tokio::runtime::Runtime;

use crate::error::PluginError;
use crate::input::is_rootless;
use crate::request::{AttachRequest, AttachmentReply, Key};

/// The daemon of this host.
#[derive(Debug)]
pub(crate) struct Daemon {
    socket: PathBuf,
    client: Client,
    runtime: Runtime,
}

impl Daemon {
    /// Creates a client from the network's `socket` option, a path with an optional `unix://`
    /// prefix.
    pub(crate) fn new(socket: Option<&str>) -> Result<Self, PluginError> {
        let socket = match socket {
            Some(value) => value.strip_prefix("unix://").unwrap_or(value),
            None => DEFAULT_SOCKET,
        };
        if !socket.starts_with('/') {
            return Err(PluginError::invalid(
                socket,
                "the absolute path of a socket",
            ));
        }

        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_io()
            .enable_time()
            .build()
            .map_err(PluginError::Io)?;
        Ok(Self {
            socket: socket.into(),
            client: Client::new(DaemonAddress::Unix(socket.into())),
            runtime,
        })
    }

    /// Attaches a container. If the daemon is not running, it has the time `patience` to start.
    pub(crate) fn attach(
        &self,
        mut request: AttachRequest,
        patience: Duration,
    ) -> Result<AttachmentReply, PluginError> {
        // The service's name must resolve to its virtual IP only.
        request
            .aliases
            .retain(|alias| Some(alias) != request.service.as_ref() && *alias != request.name);

        // Runtimes do not tell plugins about health, so a member's readiness follows its sockets.
        // They also mix generated names in with the user's aliases, so an alias conflict must not
        // be fatal.
        let mut body = json!(request);
        if let Some(options) = body.as_object_mut() {
            let is_member = request.service.is_some();
            options.insert("FollowsSockets".to_owned(), json!(is_member));
            options.insert("AliasesAreOptional".to_owned(), json!(true));
        }

        let result = self.call_with_retries(patience, || self.client.post("/attachments", &body));

        // The daemon may have attached the container anyway. The runtime will see a failure, after
        // which netavark sends no teardown, so we have to arrange the cleanup ourselves.
        if matches!(result, Err(PluginError::NoAnswer { .. })) {
            self.detach_later(&request.key);
        }
        result
    }

    /// Removes an attachment if it exists, or queues the removal if the daemon is unavailable.
    pub(crate) fn detach(&self, key: &Key) -> Result<(), PluginError> {
        match self.call(LOCAL_TIMEOUT, self.client.delete(&path("", key))) {
            Err(error) if error.is_temporary() => {
                self.detach_later(key);
                Ok(())
            }
            // A rootless runtime cannot have attached anything, so there is nothing to remove.
            Err(PluginError::Rootless) => Ok(()),
            result => result,
        }
    }

    /// Returns an attachment, or fails if it is missing or broken.
    pub(crate) fn check(&self, key: &Key) -> Result<AttachmentReply, PluginError> {
        let path = path("/check", key);
        self.decode(self.call(LOCAL_TIMEOUT, self.client.get(&path))?)
    }

    /// Returns all attachments of this node.
    pub(crate) fn attachments(&self) -> Result<Vec<AttachmentReply>, PluginError> {
        self.decode(self.call(LOCAL_TIMEOUT, self.client.get("/attachments"))?)
    }

    /// Returns the properties of an attachable network.
    pub(crate) fn network(&self, name: &str) -> Result<Network, PluginError> {
        let path = format!("/attachments/networks/{}", encode(name));
        self.call(LEADER_TIMEOUT, self.client.get_as(&path))
    }

    /// Creates an attachable network unless it exists, and returns it like [`Self::network`].
    pub(crate) fn ensure_network(&self, options: &NetworkOptions) -> Result<Network, PluginError> {
        let request = self.client.post_as("/attachments/networks", options);
        self.call(LEADER_TIMEOUT, request)
    }

    /// Leaves a note asking the daemon to detach later. Failure is not fatal, because the
    /// attachment is removed with its namespace in any case.
    fn detach_later(&self, key: &Key) {
        match self.write_note(key) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                out::stderr_line(format_args!(
                    "cannot leave a note next to {}: {error}; the attachment stays until its namespace is removed",
                    self.socket.display()
                ));
            }
            Ok(()) | Err(_) => {}
        }
    }

    /// Writes the note as a symlink, which is created atomically together with its content. The
    /// format is described in `docs/handbook/scripts.md`.
    fn write_note(&self, key: &Key) -> io::Result<()> {
        let mut directory = self.socket.clone().into_os_string();
        directory.push(".detach");
        if let Err(error) = DirBuilder::new().mode(0o700).create(&directory)
            && error.kind() != io::ErrorKind::AlreadyExists
        {
            return Err(error);
        }

        let note = format!("{}/{}", key.network, key.owner);
        let name = hex::encode(digest(&SHA256, note.as_ref()));
        symlink(note, PathBuf::from(directory).join(name))
    }

    /// Makes a call that needs the leader, retrying in case the daemon is about to start.
    fn call_with_retries<T, F>(
        &self,
        patience: Duration,
        request: impl Fn() -> F,
    ) -> Result<T, PluginError>
    where
        T: DeserializeOwned,
        F: Future<Output = Result<Value, ApiError>>,
    {
        for _ in 0..patience.as_millis() / RECONNECT_INTERVAL.as_millis() {
            match self.call(LEADER_TIMEOUT, request()) {
                Err(PluginError::Unreachable { .. }) => std::thread::sleep(RECONNECT_INTERVAL),
                result => return self.decode(result?),
            }
        }
        self.decode(self.call(LEADER_TIMEOUT, request())?)
    }

    fn call<T>(
        &self,
        timeout: Duration,
        request: impl Future<Output = Result<T, ApiError>>,
    ) -> Result<T, PluginError> {
        if is_rootless() {
            return Err(PluginError::Rootless);
        }

        let result = self
            .runtime
            .block_on(async { tokio::time::timeout(timeout, request).await });
        match result {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(ApiError::Refused { status, message })) => {
                Err(PluginError::Refused { status, message })
            }
            Ok(Err(ApiError::Unreachable { source, .. })) => Err(self.unreachable(source)),
            Ok(Err(error)) => Err(self.no_answer(error)),
            Err(_) => Err(self.no_answer(format_args!("timeout after {timeout:?}"))),
        }
    }

    fn decode<T: DeserializeOwned>(&self, answer: Value) -> Result<T, PluginError> {
        T::deserialize(&answer).map_err(|error| self.no_answer(error))
    }

    fn unreachable(&self, source: io::Error) -> PluginError {
        // Root can always open the socket, so the runtime must be running unprivileged.
        if source.kind() == io::ErrorKind::PermissionDenied {
            return PluginError::Rootless;
        }
        PluginError::Unreachable {
            socket: self.socket.clone(),
            source,
        }
    }

    fn no_answer(&self, reason: impl ToString) -> PluginError {
        PluginError::NoAnswer {
            socket: self.socket.clone(),
            reason: reason.to_string(),
        }
    }
}

fn path(action: &str, key: &Key) -> String {
    format!(
        "/attachments{action}?network={}&owner={}",
        encode(&key.network),
        encode(&key.owner)
    )
}

/// How long a daemon takes to restart.
pub(crate) const RESTART_TIME: Duration = Duration::from_secs(2);
/// How long a daemon may be late at boot. It blocks the runtime no longer than a missing leader does.
pub(crate) const BOOT_TIME: Duration = LEADER_TIMEOUT;

/// The timeout for calls that the daemon handles locally.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for calls that need a leader. It must exceed the time that the daemon waits for one.
const LEADER_TIMEOUT: Duration = election::LEADER_TIMEOUT.saturating_mul(2);
const RECONNECT_INTERVAL: Duration = Duration::from_millis(100);
