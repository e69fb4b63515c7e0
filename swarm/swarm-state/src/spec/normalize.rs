//! Reduces a task's specification to a canonical form, so that two which mean the same compare as equal.
//!
//! Clients send an unset field as absent, `null` or zero, and changing between these must not restart tasks.
//! For some fields, however, zero is a setting, and only an absent value means the default.

use serde_json::Value;

use super::lenient::is_default;
use super::{
    BindOptions, ConfigReference, ContainerSpec, CredentialSpec, DnsConfig, Driver, Extra,
    FileTarget, GenericResource, HealthCheck, ImageOptions, ImageReference, Labels, Mount, Nanos,
    NetworkAttachmentSpec, NetworkTarget, Privileges, ResourceLimits, Resources, Rest,
    RestartPolicy, SecretReference, SecurityProfile, SelinuxContext, TaskSpec, TmpfsOptions,
    Ulimit, VolumeOptions,
};

impl TaskSpec {
    /// Returns the canonical form, with defaults filled in and without the placement.
    pub(crate) fn normalized(&self) -> Self {
        let mut spec = self.clone();

        let policy = spec.restart_policy.get_or_insert_default();
        policy.condition = Some(policy.condition());
        policy.delay = Some(policy.delay());

        if spec.runtime == "container" {
            spec.runtime.clear();
        }
        if let Some(container) = &mut spec.container_spec {
            container.image = ImageReference::parse(&container.image).short_name();
            container.stop_grace_period = Some(container.stop_grace_period());
            if container.isolation == "default" {
                container.isolation.clear();
            }

            // The `docker` command sorts the mounts in every update. No two have the same target.
            container.mounts.sort_by(|a, b| a.target.cmp(&b.target));
        }

        spec.normalize();
        spec
    }
}

/// Removes the values that mean the same as an absent one.
///
/// `Option` does not implement this on purpose, so that an optional field has to say what its zero means.
trait Normalize {
    fn normalize(&mut self) {}
}

/// Implements [`Normalize`] field by field, with the function after the colon if there is one. The pattern has
/// no `..`, so a new field does not compile until it is listed.
macro_rules! objects {
    (@apply $field:ident) => { Normalize::normalize($field) };
    (@apply $field:ident $rule:ident) => { $rule($field) };
    ($($name:ident { $($field:ident $(: $rule:ident)?),* $(,)? })*) => {$(
        impl Normalize for $name {
            fn normalize(&mut self) {
                let Self { $($field),* } = self;
                $(objects!(@apply $field $($rule)?);)*
            }
        }
    )*};
}

objects! {
    TaskSpec {
        container_spec: zero_is_absent,
        resources: zero_is_absent,
        restart_policy: zero_is_absent,
        placement: ignored,
        log_driver: zero_is_absent,
        plugin_spec: zero_is_absent,
        network_attachment_spec: zero_is_absent,
        networks, force_update, runtime, extra,
    }
    ContainerSpec {
        init: zero_is_a_setting,
        stop_grace_period: zero_is_a_setting,
        dns_config: zero_is_absent,
        health_check: zero_is_absent,
        privileges: zero_is_absent,
        image, labels, command, args, hostname, env, dir, user, stop_signal, tty, hosts, secrets,
        configs, mounts, groups, open_stdin, read_only, isolation, sysctls, capability_add,
        capability_drop, ulimits, oom_score_adj, extra,
    }
    Resources {
        limits: zero_is_absent,
        reservations: zero_is_absent,
        swap_bytes: zero_is_a_setting,
        memory_swappiness: zero_is_a_setting,
        extra,
    }
    RestartPolicy {
        condition: zero_is_a_setting,
        delay: zero_is_a_setting,
        max_attempts: zero_is_absent,
        window: zero_is_absent,
        extra,
    }
    Mount {
        bind_options: zero_is_absent,
        volume_options: zero_is_absent,
        tmpfs_options: zero_is_absent,
        image_options: zero_is_absent,
        type_name, source, target, read_only, rest,
    }
    BindOptions {
        propagation, non_recursive, create_mountpoint, read_only_non_recursive,
        read_only_force_recursive, rest,
    }
    VolumeOptions { no_copy, labels, subpath, driver_config, rest }
    TmpfsOptions { size_bytes, mode, options, rest }
    ImageOptions { subpath, rest }
    Driver { name, options, rest }
    ResourceLimits { nano_cpus, pids, memory_bytes, generic_resources, extra }
    NetworkTarget { driver_opts: empty_values_are_absent, target, aliases, extra }
    NetworkAttachmentSpec { container_id, rest }
    DnsConfig { nameservers, search, options, extra }
    SecretReference { file: zero_is_absent, secret_id, secret_name, extra }
    ConfigReference { file: zero_is_absent, runtime: zero_is_absent, config_id, config_name, extra }
    FileTarget { name, uid, gid, mode, extra }
    HealthCheck { test, interval, timeout, start_period, start_interval, retries, rest }
    Ulimit { name, soft, hard, rest }
    Privileges { credential_spec, selinux, seccomp, app_armor, no_new_privileges, rest }
    CredentialSpec { config, file, registry, rest }
    SelinuxContext { disable, user, role, kind, level, rest }
    SecurityProfile { mode, profile, rest }
}

fn zero_is_absent<T: Normalize + Default + PartialEq>(field: &mut Option<T>) {
    field.take_if(|value| {
        value.normalize();
        is_default(value)
    });
}

fn zero_is_a_setting<T: Copy>(_: &mut Option<T>) {}

fn ignored<T>(field: &mut Option<T>) {
    *field = None;
}

fn empty_values_are_absent(map: &mut Labels) {
    map.retain(|_, value| !value.is_empty());
}

impl Normalize for bool {}
impl Normalize for i64 {}
impl Normalize for u32 {}
impl Normalize for u64 {}
impl Normalize for String {}
impl Normalize for Nanos {}
impl Normalize for Labels {}
impl Normalize for GenericResource {}

impl<T: Normalize> Normalize for Vec<T> {
    fn normalize(&mut self) {
        for item in self {
            item.normalize();
        }
    }
}

impl<T: Normalize> Normalize for Box<T> {
    fn normalize(&mut self) {
        T::normalize(self);
    }
}

impl Normalize for Rest {
    fn normalize(&mut self) {
        self.unknown.normalize();
    }
}

/// Newer clients spell out fields that we do not know, so their zero values count as absent.
impl Normalize for Extra {
    fn normalize(&mut self) {
        self.retain(|_, value| {
            value.normalize();
            !is_zero(value)
        });
    }
}

impl Normalize for Value {
    fn normalize(&mut self) {
        match self {
            Self::Object(fields) => fields.normalize(),
            Self::Array(items) => items.normalize(),
            Self::Null | Self::Bool(_) | Self::Number(_) | Self::String(_) => {}
        }
    }
}

fn is_zero(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => true,
        Value::Bool(true) => false,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn zero_values_and_defaults_change_nothing() {
        let plain = json!({"Networks": [{"Target": "app"}], "ContainerSpec": {
            "Image": "nginx",
            "Mounts": [{"Target": "/a"}, {"Target": "/b"}],
            "Secrets": [{"SecretID": "1"}],
            "Configs": [{"ConfigID": "2"}],
        }});
        let spelled_out = json!({
            "Networks": [{"Target": "app", "DriverOpts": {"key": ""}}],
            "Runtime": "container",
            "Placement": {"MaxReplicas": 1},
            "LogDriver": {"Name": "", "Options": {}},
            "Resources": {"Limits": {"Pids": 0, "New": 0}, "Reservations": {}},
            "RestartPolicy": {"Condition": "any", "MaxAttempts": 0, "Window": 0},
            "New": {"Inner": {"Flag": false, "List": []}, "Other": null},
            "ContainerSpec": {
                "Image": "docker.io/library/nginx:latest",
                "Isolation": "default",
                "StopGracePeriod": 10_000_000_000_i64,
                "DNSConfig": {},
                "Healthcheck": {"Test": null, "Retries": 0},
                "Privileges": {"CredentialSpec": null, "Seccomp": {"New": ""}},
                "Mounts": [
                    {"Target": "/b", "Consistency": "", "BindOptions": {}, "TmpfsOptions": {}},
                    {"Target": "/a", "VolumeOptions": {"DriverConfig": {}}, "ImageOptions": {}},
                ],
                "Secrets": [{"SecretID": "1", "File": {"Mode": 0}}],
                "Configs": [{"ConfigID": "2", "File": {}, "Runtime": {}}],
            },
        });
        assert_eq!(normalized(spelled_out), normalized(plain));
    }

    #[test]
    fn a_zero_that_is_a_setting_is_a_change() {
        let plain = json!({"ContainerSpec": {}});
        for changed in [
            json!({"ContainerSpec": {"Init": false}}),
            json!({"ContainerSpec": {"StopGracePeriod": 0}}),
            json!({"ContainerSpec": {"Labels": {"key": ""}}}),
            json!({"ContainerSpec": {"Sysctls": {"key": ""}}}),
            json!({"ContainerSpec": {"Args": [""]}}),
            json!({"ContainerSpec": {"New": [0]}}),
            json!({"ContainerSpec": {}, "Resources": {"SwapBytes": 0}}),
            json!({"ContainerSpec": {}, "Resources": {"MemorySwappiness": 0}}),
            json!({"ContainerSpec": {}, "RestartPolicy": {"Delay": 0}}),
            json!({"ContainerSpec": {}, "LogDriver": {"Options": {"key": ""}}}),
        ] {
            assert_ne!(normalized(changed), normalized(plain.clone()));
        }
    }

    fn normalized(spec: Value) -> TaskSpec {
        from_value::<TaskSpec>(spec).unwrap().normalized()
    }
}
