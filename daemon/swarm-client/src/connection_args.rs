//! Selects the daemon to connect to from options, environment variables and Docker contexts.

use std::path::{Path, PathBuf};
use std::{env, fs};

use swarm_state::api_objects;

use crate::daemon_address::{DaemonAddress, DaemonAddressError, TlsFiles};

/// The options that a daemon and its clients share. They have Docker's names.
#[derive(Clone, Debug, clap::Args)]
#[command(about = None, long_about = None)]
pub struct ConnectionArgs {
    /// Daemon socket: unix:///PATH, tcp://HOST:PORT or ssh://USER@HOST. Clients also look at $DOCKER_HOST,
    /// then $DOCKER_CONTEXT [default: unix:///run/swarm-bin.sock]
    #[arg(short = 'H', long = "host", global = true, value_name = "HOST")]
    pub hosts: Vec<DaemonAddress>,
    /// Uses mutual TLS for tcp://; implied by the other TLS options, and for clients by $DOCKER_TLS_VERIFY
    #[arg(long, global = true, help_heading = TLS)]
    tlsverify: bool,
    /// CA certificate to trust [default: ca.pem in $DOCKER_CERT_PATH or ~/.docker]
    #[arg(long, global = true, value_name = "FILE", help_heading = TLS)]
    tlscacert: Option<PathBuf>,
    /// Certificate to present [default: cert.pem in $DOCKER_CERT_PATH or ~/.docker]
    #[arg(long, global = true, value_name = "FILE", help_heading = TLS)]
    tlscert: Option<PathBuf>,
    /// Private key for --tlscert [default: key.pem in $DOCKER_CERT_PATH or ~/.docker]
    #[arg(long, global = true, value_name = "FILE", help_heading = TLS)]
    tlskey: Option<PathBuf>,
}

/// Why the daemon's address could not be determined.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
#[non_exhaustive]
pub enum ConnectionArgsError {
    #[error("a client can connect to only one daemon; specify -H only once")]
    SeveralHosts,
    #[error(
        "the TLS options need an address such as -H tcp://HOST:2376, but the address is {host}"
    )]
    TlsWithoutTcp { host: DaemonAddress },
    #[error("{variable}: {source}")]
    Variable {
        variable: &'static str,
        source: DaemonAddressError,
    },
    #[error("DOCKER_CONTEXT: there is no context {name:?}; `docker context ls` lists them")]
    NoContext { name: String },
    #[error(
        "DOCKER_CONTEXT: the context {name:?} does not verify the daemon; create it with ca=FILE instead of skip-tls-verify"
    )]
    UnverifiedContext { name: String },
}

impl ConnectionArgs {
    /// Returns the TLS files to use, with defaults filled in, or `None` if no TLS option was given.
    pub fn tls_files(&self) -> Option<TlsFiles> {
        let files = [&self.tlscacert, &self.tlscert, &self.tlskey];
        if !self.tlsverify && files.iter().all(|file| file.is_none()) {
            return None;
        }

        let default = default_tls_files();
        Some(TlsFiles {
            ca: self.tlscacert.clone().unwrap_or(default.ca),
            certificate: self.tlscert.clone().unwrap_or(default.certificate),
            key: self.tlskey.clone().unwrap_or(default.key),
        })
    }

    /// Returns the daemon's address from `-H`, `DOCKER_HOST` or `DOCKER_CONTEXT`, in that order of precedence.
    ///
    /// # Errors
    ///
    /// The options contradict each other, or a variable is invalid.
    pub fn daemon(&self) -> Result<DaemonAddress, ConnectionArgsError> {
        let host = match self.hosts.as_slice() {
            [] => host_from_environment()?,
            [host] => host.clone(),
            _ => return Err(ConnectionArgsError::SeveralHosts),
        };

        // Explicit TLS options override the files of a context. On other transports they are an error rather than being
        // ignored, whereas `DOCKER_TLS_VERIFY` only ever applies to TCP.
        match (host, self.tls_files()) {
            (DaemonAddress::Tcp(address) | DaemonAddress::Tls(address, _), Some(files)) => {
                Ok(DaemonAddress::Tls(address, Box::new(files)))
            }
            (host, Some(_)) => Err(ConnectionArgsError::TlsWithoutTcp { host }),
            (DaemonAddress::Tcp(address), None) if variable("DOCKER_TLS_VERIFY").is_some() => {
                Ok(DaemonAddress::Tls(address, Box::new(default_tls_files())))
            }
            (host, None) => Ok(host),
        }
    }
}

fn host_from_environment() -> Result<DaemonAddress, ConnectionArgsError> {
    if let Some(text) = variable("DOCKER_HOST") {
        return parse_host("DOCKER_HOST", &text);
    }
    match variable("DOCKER_CONTEXT") {
        Some(name) if name != "default" => host_of_context(name),
        Some(_) | None => Ok(DaemonAddress::default()),
    }
}

/// Reads what `docker context create` has written: `meta/ID/meta.json` and `tls/ID/docker/`.
fn host_of_context(name: String) -> Result<DaemonAddress, ConnectionArgsError> {
    let contexts = config_directory().join("contexts");

    // A context's directory is named after a hash, so search the metadata for the name instead.
    let entries = fs::read_dir(contexts.join("meta"))
        .into_iter()
        .flatten()
        .flatten();
    let Some((id, context)) = entries
        .filter_map(|entry| Some((entry.file_name(), read_context(&entry.path())?)))
        .find(|(_, context)| context.name == name)
    else {
        return Err(ConnectionArgsError::NoContext { name });
    };

    if context.endpoints.docker.skip_tls_verify {
        return Err(ConnectionArgsError::UnverifiedContext { name });
    }

    let host = parse_host("DOCKER_CONTEXT", &context.endpoints.docker.host)?;
    let tls_directory = contexts.join("tls").join(id).join("docker");
    if let DaemonAddress::Tcp(address) = &host
        && tls_directory.exists()
    {
        let files = TlsFiles::in_directory(&tls_directory);
        return Ok(DaemonAddress::Tls(address.clone(), Box::new(files)));
    }
    Ok(host)
}

fn read_context(directory: &Path) -> Option<Context> {
    serde_json::from_slice(&fs::read(directory.join("meta.json")).ok()?).ok()
}

fn parse_host(variable: &'static str, text: &str) -> Result<DaemonAddress, ConnectionArgsError> {
    text.parse()
        .map_err(|source| ConnectionArgsError::Variable { variable, source })
}

fn default_tls_files() -> TlsFiles {
    let directory = variable("DOCKER_CERT_PATH").map_or_else(config_directory, PathBuf::from);
    TlsFiles::in_directory(&directory)
}

/// Returns the Docker CLI's configuration directory.
fn config_directory() -> PathBuf {
    match variable("DOCKER_CONFIG") {
        Some(directory) => directory.into(),
        None => env::home_dir().unwrap_or_default().join(".docker"),
    }
}

/// Reads an environment variable, treating an empty one as unset, as Docker does.
fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

api_objects! {
    /// A context's `meta.json`.
    struct Context {
        name: String = "Name",
        endpoints: ContextEndpoints = "Endpoints",
    }

    /// The servers of a context.
    struct ContextEndpoints {
        docker: ContextEndpoint = "docker",
    }

    /// The daemon of a context.
    struct ContextEndpoint {
        host: String = "Host",
        skip_tls_verify: bool = "SkipTLSVerify",
    }
}

const TLS: &str = "TLS options";
