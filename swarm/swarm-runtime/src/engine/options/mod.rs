//! Validates the task options that require a container engine.

pub(super) mod mounts;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::Value;
use swarm_state::spec::{
    ContainerSpec, CredentialSpec, MountKind, NetworkTarget, Privileges, Resources, TaskSpec,
};

use crate::{launch::LaunchSpec, task_runtime::RuntimeError};

/// Checks that a node with a container engine could run a task. The fields are listed at
/// [`EngineRuntime`](crate::EngineRuntime).
///
/// # Errors
/// Returns [`RuntimeError::Unsupported`] for the first option that is invalid or that no node supports.
pub fn check_spec(spec: &TaskSpec) -> Result<(), RuntimeError> {
    let is_container = matches!(spec.runtime.as_str(), "" | "container")
        && spec.plugin_spec.is_none()
        && spec.network_attachment_spec.is_none();
    require(is_container, "only the runtime `container` is supported")?;

    if let Some(container) = &spec.container_spec {
        check_container(container, spec.networks.iter().any(NetworkTarget::is_host))?;
    }
    spec.resources.as_ref().map_or(Ok(()), check_resources)
}

fn check_container(container: &ContainerSpec, is_host_network: bool) -> Result<(), RuntimeError> {
    require(
        matches!(container.isolation.to_lowercase().as_str(), "" | "default"),
        format!("isolation {:?} exists only on Windows", container.isolation),
    )?;
    require(
        (-1000..=1000).contains(&container.oom_score_adj),
        "OomScoreAdj must be between -1000 and 1000",
    )?;

    for name in container.sysctls.keys() {
        require(
            !(is_host_network && name.starts_with("net.")),
            format!("sysctl {name} would change the node, because the task uses its network"),
        )?;
    }

    let mut targets = Vec::new();
    for mount in &container.mounts {
        mounts::check(mount)?;
        let target = mount.target.trim_end_matches('/');
        require(
            !targets.contains(&target),
            format!("duplicate mount point: {}", mount.target),
        )?;
        targets.push(target);
    }

    container
        .privileges
        .as_deref()
        .map_or(Ok(()), check_privileges)
}

fn check_resources(resources: &Resources) -> Result<(), RuntimeError> {
    if let Some(swap) = resources.swap_bytes {
        require(swap >= -1, "SwapBytes must be -1 or more")?;
        let has_limit = resources
            .limits
            .as_ref()
            .is_some_and(|limits| limits.memory_bytes > 0);
        require(has_limit, "SwapBytes needs a memory limit")?;
    }
    require(
        (-1..=100).contains(&resources.memory_swappiness.unwrap_or(-1)),
        "MemorySwappiness must be between -1 and 100",
    )
}

/// The value of `SecurityOpt`, without the custom seccomp profile.
pub(super) fn security_options(privileges: &Privileges) -> Vec<String> {
    let selinux = &privileges.selinux;
    let switches = [
        ("no-new-privileges", privileges.no_new_privileges),
        (
            "seccomp=unconfined",
            privileges.seccomp.mode == "unconfined",
        ),
        (
            "apparmor=unconfined",
            privileges.app_armor.mode == "disabled",
        ),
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
        ("type", &selinux.kind),
        ("level", &selinux.level),
    ] {
        if !value.is_empty() && !selinux.disable {
            options.push(format!("label={key}:{value}"));
        }
    }
    options
}

/// The custom seccomp profile, if there is a valid one.
pub(super) fn seccomp_profile(privileges: &Privileges) -> Option<Value> {
    if privileges.seccomp.mode != "custom" {
        return None;
    }
    serde_json::from_slice(&STANDARD.decode(&privileges.seccomp.profile).ok()?).ok()
}

fn check_privileges(privileges: &Privileges) -> Result<(), RuntimeError> {
    require(
        privileges.credential_spec == CredentialSpec::default(),
        "CredentialSpec exists only on Windows",
    )?;
    require(
        matches!(
            privileges.app_armor.mode.as_str(),
            "" | "default" | "disabled"
        ),
        "the AppArmor mode must be default or disabled",
    )?;
    require(
        matches!(
            privileges.seccomp.mode.as_str(),
            "" | "default" | "unconfined"
        ) || seccomp_profile(privileges).is_some(),
        "the Seccomp mode must be default, unconfined, or custom with a JSON profile",
    )
}

/// A task's image, plus any images that it mounts.
pub(super) fn images(launch: &LaunchSpec) -> Vec<String> {
    let mut images = vec![launch.image.clone()];
    for mount in launch.spec.mounts() {
        if mount.kind() == Some(MountKind::Image) {
            images.push(mount.source.clone());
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
