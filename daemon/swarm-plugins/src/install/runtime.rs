//! Detects container runtimes, and describes where each expects its plugins and configuration.

use std::collections::BTreeSet;
use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use aws_lc_rs::digest::{SHA256, digest};
use serde::Serialize;
use serde_json::{Map, Value, json};
use swarm_node::unstable::shell;

use super::InstallError;
use super::files::{MARK_KEY, MARK_VALUE};
use crate::PLUGIN_NAME;
use crate::cni::CAPABILITIES;

/// A container runtime with its kind of plugins.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Runtime {
    /// Podman with the network backend CNI
    PodmanCni,
    /// Podman with the network backend netavark 1.6 or later
    PodmanNetavark,
    /// Nomad
    Nomad,
    /// containerd, with ctr or nerdctl
    Containerd,
}

/// The settings to write into a runtime's network configuration.
#[derive(Clone, Debug)]
pub(super) struct NetworkConfig {
    pub(super) network: String,
    pub(super) service: Option<String>,
    /// `None` for the default.
    pub(super) socket: Option<String>,
}

impl Runtime {
    pub(super) const ALL: [Self; 4] = [
        Self::PodmanCni,
        Self::PodmanNetavark,
        Self::Nomad,
        Self::Containerd,
    ];

    /// The directories that need a link to the plugin.
    pub(super) fn plugin_directories(self, root: &Path) -> Vec<PathBuf> {
        match self {
            Self::PodmanNetavark => vec![root.join(NETAVARK_PLUGINS)],
            Self::PodmanCni | Self::Nomad => vec![root.join(CNI_PLUGINS)],
            Self::Containerd => {
                let mut candidates = NERDCTL_PLUGINS.iter().map(|path| root.join(path));
                let mut directories = vec![root.join(CNI_PLUGINS)];
                directories.extend(candidates.find(|path| is_in_path("nerdctl") && path.is_dir()));
                directories
            }
        }
    }

    pub(super) fn config_directory(self, root: &Path) -> PathBuf {
        root.join(match self {
            Self::PodmanCni | Self::Containerd => "etc/cni/net.d",
            Self::PodmanNetavark => "etc/containers/networks",
            Self::Nomad => "opt/cni/config",
        })
    }

    /// The configuration's path. We omit the usual numeric prefix so that the file sorts after
    /// existing ones, since some tools use only the first.
    pub(super) fn config_path(self, root: &Path, name: &str) -> PathBuf {
        let extension = if self == Self::PodmanNetavark {
            "json"
        } else {
            "conflist"
        };
        self.config_directory(root)
            .join(format!("{name}.{extension}"))
    }

    /// The content of the file at [`Self::config_path`].
    pub(super) fn config(self, config: &NetworkConfig) -> Value {
        let name = config.name();
        let mut options = config.options();
        if self == Self::PodmanNetavark {
            return json!({
                "name": name,
                "id": hex::encode(digest(&SHA256, name.as_ref())),
                "driver": PLUGIN_NAME,
                "ipv6_enabled": false,
                "internal": false,
                "dns_enabled": true,
                "labels": {MARK_KEY: MARK_VALUE},
                "options": options,
            });
        }

        let capabilities = CAPABILITIES.map(|name| (name.to_owned(), Value::Bool(true)));
        options.insert("type".to_owned(), PLUGIN_NAME.into());
        options.insert("capabilities".to_owned(), Value::from_iter(capabilities));
        json!({
            // Podman 4 rejects a newer `cniVersion` but ignores `cniVersions`, so offer 1.1.0
            // there.
            "cniVersion": "1.0.0",
            "cniVersions": ["1.0.0", "1.1.0"],
            "name": name,
            // Runtimes share this file, so one runtime's GC would detach the others' containers.
            "disableGC": true,
            MARK_KEY: MARK_VALUE,
            "plugins": [options],
        })
    }

    /// A hint on how to start a container in the named network, or on how to add a network.
    pub(super) fn usage(self, name: Option<&str>, socket: Option<&str>) -> String {
        let Some(name) = name else {
            let option = socket.map(|path| shell!(" -o socket={path}", path));
            let next = match self {
                Self::PodmanNetavark => shell!(
                    "podman network create -d {PLUGIN_NAME}{option} NETWORK",
                    PLUGIN_NAME,
                    option = option.unwrap_or_default()
                ),
                Self::PodmanCni | Self::Nomad | Self::Containerd => {
                    shell!("swarm-bin plugins install NETWORK")
                }
            };
            return format!("{}: add a network with `{next}`", self.title());
        };

        let usage = match self {
            Self::PodmanCni | Self::PodmanNetavark => {
                shell!("podman run --network {name} IMAGE", name).into()
            }
            Self::Nomad => {
                format!(
                    "restart the agent, then use network {{ mode = \"cni/{name}\" }} in a group"
                )
            }
            Self::Containerd => format!(
                "{}; `ctr run --cni` uses the first file in /etc/cni/net.d",
                shell!("nerdctl run --network {name} --dns 127.0.0.11 IMAGE", name)
            ),
        };
        format!("{}: {usage}", self.title())
    }

    const fn title(self) -> &'static str {
        match self {
            Self::PodmanCni => "Podman (CNI)",
            Self::PodmanNetavark => "Podman (netavark)",
            Self::Nomad => "Nomad",
            Self::Containerd => "containerd",
        }
    }
}

impl NetworkConfig {
    /// The network's name as the runtime sees it.
    pub(super) fn name(&self) -> String {
        match &self.service {
            Some(service) => format!("{}-{service}", self.network),
            None => self.network.clone(),
        }
    }

    /// The options, which have the same names in both plugins.
    fn options(&self) -> Map<String, Value> {
        let mut options = Map::new();
        if let Some(socket) = &self.socket {
            options.insert("socket".to_owned(), json!(socket));
        }
        if let Some(service) = &self.service {
            options.insert("network".to_owned(), json!(self.network));
            options.insert("service".to_owned(), json!(service));
        }
        options
    }
}

/// Returns the runtimes found in `PATH`.
pub(super) fn detect() -> Result<BTreeSet<Runtime>, InstallError> {
    let mut runtimes = BTreeSet::new();
    if is_in_path("podman") {
        runtimes.insert(podman_backend()?);
    }
    if is_in_path("nomad") {
        runtimes.insert(Runtime::Nomad);
    }
    if ["containerd", "ctr", "nerdctl"].into_iter().any(is_in_path) {
        runtimes.insert(Runtime::Containerd);
    }

    if runtimes.is_empty() {
        return Err(InstallError::NoRuntime);
    }
    Ok(runtimes)
}

/// Every directory that [`Runtime::plugin_directories`] can return.
pub(super) fn all_plugin_directories(root: &Path) -> impl Iterator<Item = PathBuf> {
    let paths = [CNI_PLUGINS, NETAVARK_PLUGINS].into_iter();
    paths.chain(NERDCTL_PLUGINS).map(|path| root.join(path))
}

/// Asks Podman, because its backend depends on its version, its settings and its history.
fn podman_backend() -> Result<Runtime, InstallError> {
    let output = Command::new("podman")
        .args(["info", "--format"])
        .arg("{{.Host.NetworkBackend}} {{.Version.Version}}")
        .stdin(Stdio::null())
        .output()
        .map_err(|error| InstallError::Podman {
            reason: error.to_string(),
        })?;

    match String::from_utf8_lossy(&output.stdout)
        .trim()
        .split_once(' ')
    {
        Some(("cni", _)) => Ok(Runtime::PodmanCni),
        Some(("netavark", version)) if has_netavark_plugins(version) => Ok(Runtime::PodmanNetavark),
        Some(("netavark", version)) => Err(InstallError::OldPodman {
            version: version.to_owned(),
        }),
        _ => Err(InstallError::Podman {
            reason: String::from_utf8_lossy(output.stderr.trim_ascii()).into_owned(),
        }),
    }
}

/// Whether this Podman version supports netavark plugins. Debian 12's 4.3 does not.
fn has_netavark_plugins(version: &str) -> bool {
    let numbers = version
        .split('.')
        .map_while(|part| part.parse::<u32>().ok());
    numbers.ge([4, 6])
}

fn is_in_path(program: &str) -> bool {
    let path = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&path).any(|directory| directory.join(program).is_file())
}

const CNI_PLUGINS: &str = "opt/cni/bin";
const NETAVARK_PLUGINS: &str = "usr/local/libexec/netavark";

/// nerdctl uses only the first of these that exists, and [`CNI_PLUGINS`] if none does.
const NERDCTL_PLUGINS: [&str; 4] = [
    "usr/local/libexec/cni",
    "usr/local/lib/cni",
    "usr/libexec/cni",
    "usr/lib/cni",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plugins_of_netavark_need_podman_4_6() {
        for (version, expected) in [
            ("4.3.1", false),
            ("4.6.0-rc1", true),
            ("4.10.0", true),
            ("5.0.0", true),
        ] {
            assert_eq!(has_netavark_plugins(version), expected, "{version}");
        }
    }
}
