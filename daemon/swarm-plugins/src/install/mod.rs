//! `swarm-bin plugins install` and `uninstall`.

mod files;
mod runtime;
mod socket;

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use serde_json::json;
use swarm_client::api::ApiError;
use swarm_client::connection_args::{ConnectionArgs, ConnectionArgsError};
use swarm_client::daemon_address::DaemonAddress;
use swarm_client::out;
use swarm_node::unstable::shell;

use self::files::{Action, Change};
use self::runtime::{NetworkConfig, Runtime};
use crate::PLUGIN_NAME;
use crate::daemon::Daemon;
use crate::request::is_identifier;

/// Manages the network plugins for Podman, Nomad and containerd
#[derive(Clone, Debug, clap::Subcommand)]
pub enum PluginsCommand {
    /// Installs the plugin and registers networks with this host's container runtimes
    Install(InstallArgs),
    /// Removes the files created by `install`
    Uninstall(UninstallArgs),
}

/// The arguments of `plugins install`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
Run this as root on every host. It installs a link named `overlay` to this binary, and configures each network to use the
daemon given by -H or DOCKER_HOST. It is safe to repeat and never overwrites files that it did not create.

Examples:
  swarm-bin network create --attachable --opt encrypted app      # once, on a manager
  swarm-bin plugins install app
  podman run --network app --name db IMAGE
  swarm-bin plugins install app --service web                    # containers in `app-web` are members of `web`")]
pub struct InstallArgs {
    /// Attachable networks of the swarm [default: only the plugin is installed]
    #[arg(value_name = "NETWORK", value_parser = parse_name)]
    networks: Vec<String>,
    /// Registers each network as NETWORK-SERVICE; containers that use it join this service
    #[arg(long, requires = "networks", value_parser = parse_name)]
    service: Option<String>,
    /// Runtime to install for; may be repeated [default: all runtimes found in PATH]
    #[arg(long = "runtime", value_enum, value_name = "RUNTIME")]
    runtimes: Vec<Runtime>,
    #[command(flatten)]
    common: CommonArgs,
}

/// The arguments of `plugins uninstall`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
Stop the containers first: without the plugin, their runtime cannot disconnect them. The swarm keeps its networks.")]
pub struct UninstallArgs {
    /// Removes only the configurations with these names [default: all, and the plugin]
    #[arg(value_name = "NETWORK", value_parser = parse_name)]
    networks: Vec<String>,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Clone, Debug, clap::Args)]
struct CommonArgs {
    /// Treats this directory as the root file system, for example when building a host image
    #[arg(long, value_name = "DIR", default_value = "/")]
    root: PathBuf,
    /// Prints the report as JSON
    #[arg(long)]
    json: bool,
}

/// Why the plugins were not installed or removed completely.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
#[non_exhaustive]
pub enum InstallError {
    #[error(
        "found none of podman, nomad, containerd, ctr and nerdctl in PATH; install one first, or name it with --runtime"
    )]
    NoRuntime,
    #[error(
        "`podman info` does not name a network backend: {reason}\nuse --runtime podman-netavark or --runtime podman-cni"
    )]
    Podman { reason: String },
    #[error(
        "Podman {version} uses netavark, but knows its plugins only from version 4.6\nupdate Podman, or set network_backend = \"cni\" in the table [network] of /etc/containers/containers.conf; --runtime selects other runtimes"
    )]
    OldPodman { version: String },
    #[error("plugins cannot use the daemon at {host}; name a unix socket with -H")]
    NotUnix { host: DaemonAddress },
    #[error(
        "DOCKER_HOST or DOCKER_CONTEXT names {host}, where no daemon of swarm-bin responds; nothing was changed\nunset the variable, or pass {} if the daemon will listen there",
        shell!("-H {host}", host)
    )]
    Unconfirmed { host: DaemonAddress },
    #[error("{0}")]
    ForeignEngine(Box<ApiError>),
    #[error("{0}")]
    Connection(#[from] ConnectionArgsError),
    #[error("{}: {source}{}", path.display(), file_remedy(source))]
    File { path: PathBuf, source: io::Error },
    #[error(
        "{} belongs to another program or network and was not changed; use another name for the network",
        path.display()
    )]
    Foreign { path: PathBuf },
}

impl PluginsCommand {
    /// Runs the command and prints what it did. `connection` selects the plugins' daemon.
    ///
    /// # Errors
    ///
    /// Fails if the socket belongs to another engine, no runtime is found, or a file cannot be
    /// written. Changes made before the failure are not rolled back.
    pub fn run(self, connection: &ConnectionArgs) -> Result<(), InstallError> {
        let mut report = Report::default();
        let (result, common) = match &self {
            Self::Install(args) => (args.run(connection, &mut report), &args.common),
            Self::Uninstall(args) => (args.run(&mut report), &args.common),
        };

        // Print the report even after a failure, because the changes made until then are not rolled back.
        report.print(common.json);
        result?;

        match report
            .changes
            .into_iter()
            .find(|change| change.action == Action::Conflict)
        {
            Some(change) => Err(InstallError::Foreign { path: change.path }),
            None => Ok(()),
        }
    }
}

impl InstallArgs {
    fn run(&self, connection: &ConnectionArgs, report: &mut Report) -> Result<(), InstallError> {
        let socket = socket::for_plugins(connection)?;

        report.runtimes = self.runtimes.iter().copied().collect();
        if report.runtimes.is_empty() {
            report.runtimes = runtime::detect()?;
        }

        let configs: Vec<NetworkConfig> = self
            .networks
            .iter()
            .map(|network| NetworkConfig {
                network: network.clone(),
                service: self.service.clone(),
                socket: socket.clone(),
            })
            .collect();

        let root = &self.common.root;
        for runtime in report.runtimes.clone() {
            for directory in runtime.plugin_directories(root) {
                report.add(files::link(&directory.join(PLUGIN_NAME))?);
            }
            for config in &configs {
                let path = runtime.config_path(root, &config.name());
                report.add(files::write_config(&path, &runtime.config(config))?);
            }
            let name = configs.first().map(NetworkConfig::name);
            let usage = runtime.usage(name.as_deref(), socket.as_deref());
            report.hints.push(usage);
        }

        // With `--root`, the files are meant for another host, so our daemon's networks are
        // irrelevant.
        if root == Path::new("/") {
            report
                .hints
                .extend(self.unusable_network(socket.as_deref()));
        }
        Ok(())
    }

    /// Explains why containers cannot attach yet. This is only a hint, since the swarm may be
    /// created later.
    fn unusable_network(&self, socket: Option<&str>) -> Option<String> {
        let daemon = Daemon::new(socket).ok()?;
        let error = self
            .networks
            .iter()
            .find_map(|network| daemon.network(network).err())?;
        Some(format!("Containers cannot be attached yet: {error}"))
    }
}

impl UninstallArgs {
    fn run(&self, report: &mut Report) -> Result<(), InstallError> {
        let root = &self.common.root;

        // Check every runtime's directories, because a runtime may have been uninstalled in the
        // meantime.
        for runtime in Runtime::ALL {
            for path in files::own_configs(&runtime.config_directory(root))? {
                if self.networks.is_empty()
                    || self
                        .networks
                        .iter()
                        .any(|name| runtime.config_path(root, name) == path)
                {
                    report.add(files::remove(&path)?);
                }
            }
        }

        if self.networks.is_empty() {
            for directory in runtime::all_plugin_directories(root) {
                let path = directory.join(PLUGIN_NAME);
                if files::is_own_link(&path) {
                    report.add(files::remove(&path)?);
                }
            }
        }

        if report.changes.is_empty() {
            report.hints.push("Nothing was installed.".to_owned());
        }
        Ok(())
    }
}

/// What a command did.
#[derive(Debug, Default)]
struct Report {
    runtimes: BTreeSet<Runtime>,
    changes: Vec<Change>,
    /// What the user can do next.
    hints: Vec<String>,
}

impl Report {
    /// Records a change. Runtimes share some files, so only the first change to each path is
    /// reported.
    fn add(&mut self, change: Change) {
        if self.changes.iter().all(|other| other.path != change.path) {
            self.changes.push(change);
        }
    }

    fn print(&self, as_json: bool) {
        if as_json {
            let files: Vec<_> = self
                .changes
                .iter()
                .map(|change| {
                    json!({"path": change.path.to_string_lossy(), "action": change.action.as_str()})
                })
                .collect();
            out::line(json!({"runtimes": self.runtimes, "files": files, "hints": self.hints}));
            return;
        }

        for Change { action, path } in &self.changes {
            out::line(format_args!("{:9} {}", action.as_str(), path.display()));
        }
        for hint in &self.hints {
            out::line(hint);
        }
    }
}

fn file_remedy(error: &io::Error) -> &'static str {
    // A process's directory belongs to its effective user.
    let is_root = fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0);
    if error.kind() == io::ErrorKind::PermissionDenied && !is_root {
        "; run the command with sudo"
    } else {
        ""
    }
}

fn parse_name(text: &str) -> Result<String, &'static str> {
    if is_identifier(text) {
        return Ok(text.to_owned());
    }
    Err("a name has only letters, digits, `_`, `.` and `-`")
}
