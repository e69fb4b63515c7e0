//! Parses and validates the task options that require a container engine.

pub(super) mod mounts;

use std::collections::BTreeMap;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::Deserialize;
use serde_json::Value;
use swarm_state::spec::{NetworkTarget, TaskSpec};

use self::mounts::{Mount, MountKind};
use crate::{launch::LaunchSpec, task_runtime::RuntimeError};

/// Checks that a node with a container engine could run a task. The fields are listed at
/// [`EngineRuntime`](crate::EngineRuntime).
///
/// # Errors
/// Returns [`RuntimeError::Unsupported`] for the first option that is invalid or that no node supports.
pub fn check_spec(spec: &TaskSpec) -> Result<(), RuntimeError> {
    Options::parse(spec).map(drop)
}

/// The fields of a [`TaskSpec`] that are sent to the engine and that [`LaunchSpec`] lacks.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Options {
    #[serde(rename = "ContainerSpec")]
    pub(super) container: ContainerOptions,
    pub(super) resources: Resources,
    pub(super) log_driver: Driver,
    runtime: String,
    plugin_spec: Option<Value>,
    network_attachment_spec: Option<Value>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ContainerOptions {
    pub(super) groups: Vec<String>,
    pub(super) privileges: Privileges,
    #[serde(rename = "TTY")]
    pub(super) tty: bool,
    pub(super) open_stdin: bool,
    pub(super) read_only: bool,
    pub(super) mounts: Vec<Mount>,
    pub(super) stop_signal: String,
    pub(super) init: Option<bool>,
    pub(super) sysctls: BTreeMap<String, String>,
    pub(super) capability_add: Vec<String>,
    pub(super) capability_drop: Vec<String>,
    pub(super) ulimits: Vec<Ulimit>,
    pub(super) oom_score_adj: i64,
    isolation: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Resources {
    pub(super) limits: Limits,
    /// -1 means unlimited.
    pub(super) swap_bytes: Option<i64>,
    /// -1 means the host's setting.
    pub(super) memory_swappiness: Option<i64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Limits {
    #[serde(rename = "NanoCPUs")]
    pub(super) nano_cpus: i64,
    pub(super) memory_bytes: i64,
    pub(super) pids: i64,
}

/// A log or volume driver.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Driver {
    pub(super) name: String,
    pub(super) options: BTreeMap<String, String>,
}

#[derive(Debug, Default, Deserialize, serde::Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Ulimit {
    name: String,
    soft: i64,
    hard: i64,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Privileges {
    credential_spec: BTreeMap<String, String>,
    #[serde(rename = "SELinuxContext")]
    selinux: SelinuxContext,
    seccomp: Profile,
    app_armor: Profile,
    no_new_privileges: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct SelinuxContext {
    disable: bool,
    user: String,
    role: String,
    r#type: String,
    level: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Profile {
    mode: String,
    /// Base64-encoded JSON.
    profile: String,
}

impl Options {
    pub(super) fn parse(spec: &TaskSpec) -> Result<Self, RuntimeError> {
        let options = serde_json::to_value(spec).and_then(|mut json| {
            remove_nulls(&mut json);
            Self::deserialize(json)
        });
        let options = options.map_err(|error| unsupported(format!("invalid task: {error}")))?;

        let is_host_network = spec.networks.iter().any(NetworkTarget::is_host);
        options.check_runtime()?;
        options.container.check(is_host_network)?;
        options.resources.check()?;
        Ok(options)
    }

    fn check_runtime(&self) -> Result<(), RuntimeError> {
        let is_container = matches!(self.runtime.as_str(), "" | "container")
            && self.plugin_spec.is_none()
            && self.network_attachment_spec.is_none();
        require(is_container, "only the runtime `container` is supported")
    }
}

impl ContainerOptions {
    fn check(&self, is_host_network: bool) -> Result<(), RuntimeError> {
        require(
            matches!(self.isolation.to_lowercase().as_str(), "" | "default"),
            format!("isolation {:?} exists only on Windows", self.isolation),
        )?;
        require(
            (-1000..=1000).contains(&self.oom_score_adj),
            "OomScoreAdj must be between -1000 and 1000",
        )?;

        for name in self.sysctls.keys() {
            require(
                !(is_host_network && name.starts_with("net.")),
                format!("sysctl {name} would change the node, because the task uses its network"),
            )?;
        }

        let mut targets = Vec::new();
        for mount in &self.mounts {
            mount.check()?;
            let target = mount.target.trim_end_matches('/');
            require(
                !targets.contains(&target),
                format!("duplicate mount point: {}", mount.target),
            )?;
            targets.push(target);
        }

        self.privileges.check()
    }
}

impl Resources {
    fn check(&self) -> Result<(), RuntimeError> {
        if let Some(swap) = self.swap_bytes {
            require(swap >= -1, "SwapBytes must be -1 or more")?;
            let has_limit = self.limits.memory_bytes > 0;
            require(has_limit, "SwapBytes needs a memory limit")?;
        }
        require(
            (-1..=100).contains(&self.memory_swappiness.unwrap_or(-1)),
            "MemorySwappiness must be between -1 and 100",
        )
    }
}

impl Privileges {
    /// The value of `SecurityOpt`, without the custom seccomp profile.
    pub(super) fn security_options(&self) -> Vec<String> {
        let selinux = &self.selinux;
        let switches = [
            ("no-new-privileges", self.no_new_privileges),
            ("seccomp=unconfined", self.seccomp.mode == "unconfined"),
            ("apparmor=unconfined", self.app_armor.mode == "disabled"),
            ("label=disable", selinux.disable),
        ];

        let mut options = Vec::new();
        for (name, is_on) in switches {
            if is_on {
                options.push(name.to_owned());
            }
        }

        for (key, value) in [
            ("user", &selinux.user),
            ("role", &selinux.role),
            ("type", &selinux.r#type),
            ("level", &selinux.level),
        ] {
            if !value.is_empty() && !selinux.disable {
                options.push(format!("label={key}:{value}"));
            }
        }
        options
    }

    /// The custom seccomp profile, if there is a valid one.
    pub(super) fn seccomp_profile(&self) -> Option<Value> {
        if self.seccomp.mode != "custom" {
            return None;
        }
        serde_json::from_slice(&STANDARD.decode(&self.seccomp.profile).ok()?).ok()
    }

    fn check(&self) -> Result<(), RuntimeError> {
        require(
            self.credential_spec.values().all(String::is_empty),
            "CredentialSpec exists only on Windows",
        )?;
        require(
            matches!(self.app_armor.mode.as_str(), "" | "default" | "disabled"),
            "the AppArmor mode must be default or disabled",
        )?;
        require(
            matches!(self.seccomp.mode.as_str(), "" | "default" | "unconfined")
                || self.seccomp_profile().is_some(),
            "the Seccomp mode must be default, unconfined, or custom with a JSON profile",
        )
    }
}

/// A task's image, plus any images that it mounts.
pub(super) fn images(launch: &LaunchSpec) -> Vec<String> {
    let mut images = vec![launch.image.clone()];
    let Ok(options) = Options::parse(&launch.spec) else {
        return images;
    };

    for mount in options.container.mounts {
        if mount.kind() == Some(MountKind::Image) {
            images.push(mount.source);
        }
    }
    images
}

pub(super) fn require(condition: bool, reason: impl Into<String>) -> Result<(), RuntimeError> {
    if condition {
        Ok(())
    } else {
        Err(unsupported(reason))
    }
}

pub(super) fn unsupported(reason: impl Into<String>) -> RuntimeError {
    RuntimeError::Unsupported {
        reason: reason.into(),
    }
}

/// In Go's JSON, `null` means the same as an absent field.
pub(super) fn remove_nulls(json: &mut Value) {
    if let Value::Object(fields) = json {
        fields.retain(|_, value| !value.is_null());
        for value in fields.values_mut() {
            remove_nulls(value);
        }
    } else if let Value::Array(items) = json {
        for item in items {
            remove_nulls(item);
        }
    }
}
