//! The fields of a task against those of the API.

use serde_json::{Value, json};
use swarm_state::spec::TaskSpec;

use super::check_spec;

#[test]
fn the_table_lists_every_field_of_the_api() {
    let sections: Vec<&str> = include_str!("fields.md").split("\nThe fields of").collect();
    assert_eq!(sections.len(), API_FIELDS.len());

    for (section, fields) in sections.into_iter().zip(API_FIELDS) {
        let mut listed: Vec<&str> = rows(section).flat_map(|row| row.fields).collect();
        let mut expected: Vec<&str> = fields.split_whitespace().collect();
        listed.sort_unstable();
        expected.sort_unstable();
        assert_eq!(listed, expected);
    }
}

#[test]
fn every_field_for_the_engine_is_parsed() {
    let in_launch_spec = "Image Command Args Env Dir User Labels Hostname";
    let sections = include_str!("fields.md").split("\nThe fields of");

    for (level, section) in sections.enumerate() {
        let rows = rows(section).filter(|row| row.owner == "engine");
        for field in rows.flat_map(|row| row.fields) {
            if in_launch_spec.split(' ').any(|name| name == field) {
                continue;
            }

            // No field has this type.
            let mut spec = json!(0.5);
            for key in field.rsplit('.') {
                spec = json!({key: spec});
            }
            let spec = match level {
                0 => spec,
                1 => json!({"ContainerSpec": spec}),
                _ => json!({"ContainerSpec": {"Mounts": [spec]}}),
            };

            let error = serde_json::from_value::<TaskSpec>(spec)
                .expect_err(field)
                .to_string();
            assert!(error.contains("floating point"), "{field}: {error}");
        }
    }
}

#[test]
fn what_no_node_can_run_is_refused() {
    for (spec, reason) in [
        (json!({"Runtime": "plugin"}), "only the runtime"),
        (json!({"Resources": {"SwapBytes": 1}}), "memory limit"),
        (json!({"Resources": {"MemorySwappiness": 101}}), "and 100"),
        (container("Isolation", json!("hyperv")), "Windows"),
        (container("OomScoreAdj", json!(1001)), "and 1000"),
        (privilege("CredentialSpec", json!({"File": "a"})), "Windows"),
        (privilege("Seccomp", json!({"Mode": "custom"})), "profile"),
        (privilege("AppArmor", json!({"Mode": "other"})), "AppArmor"),
        (mount("npipe", "/a", "/b"), "type \"npipe\""),
        (mount("cluster", "a", "/b"), "type \"cluster\""),
        (mount("bind", "a", "/b"), "absolute path: a"),
        (mount("volume", "a", "b"), "mount target"),
        (mount("tmpfs", "a", "/b"), "must be empty"),
        (
            json!({"ContainerSpec": {"Sysctls": {"net.a": "1"}}, "Networks": [{"Target": "host"}]}),
            "would change the node",
        ),
    ] {
        let error = check_spec(&serde_json::from_value(spec.clone()).unwrap()).unwrap_err();
        assert!(error.to_string().contains(reason), "{spec}: {error}");
    }

    for spec in [
        container("Isolation", json!("default")),
        privilege("CredentialSpec", Value::Null),
        mount("volume", "", "/data"),
    ] {
        check_spec(&serde_json::from_value(spec).unwrap()).unwrap();
    }
}

fn container(field: &str, value: Value) -> Value {
    json!({"ContainerSpec": {field: value}})
}

fn privilege(field: &str, value: Value) -> Value {
    container("Privileges", json!({field: value}))
}

fn mount(kind: &str, source: &str, target: &str) -> Value {
    let mount = json!({"Type": kind, "Source": source, "Target": target});
    container("Mounts", json!([mount]))
}

struct Row<'a> {
    fields: Vec<&'a str>,
    owner: &'a str,
}

fn rows(section: &str) -> impl Iterator<Item = Row<'_>> {
    section
        .lines()
        .filter(|line| line.starts_with("| `"))
        .map(|line| {
            let cells: Vec<&str> = line.split('|').map(str::trim).collect();
            let fields = cells[1].split(", ").map(|name| name.trim_matches('`'));
            Row {
                fields: fields.collect(),
                owner: cells[2],
            }
        })
}

/// `TaskSpec`, its `ContainerSpec`, and `Mount` of the Engine API 1.52.
const API_FIELDS: [&str; 3] = [
    "PluginSpec ContainerSpec NetworkAttachmentSpec
     Resources.Limits.NanoCPUs Resources.Limits.MemoryBytes Resources.Limits.Pids
     Resources.Reservations.NanoCPUs Resources.Reservations.MemoryBytes
     Resources.Reservations.GenericResources Resources.SwapBytes Resources.MemorySwappiness
     RestartPolicy Placement ForceUpdate Runtime Networks LogDriver.Name LogDriver.Options",
    "Image Labels Command Args Hostname Env Dir User Groups Privileges.CredentialSpec
     Privileges.SELinuxContext.Disable Privileges.SELinuxContext.User Privileges.SELinuxContext.Role
     Privileges.SELinuxContext.Type Privileges.SELinuxContext.Level Privileges.Seccomp.Mode
     Privileges.Seccomp.Profile Privileges.AppArmor.Mode Privileges.NoNewPrivileges
     TTY OpenStdin ReadOnly Mounts StopSignal StopGracePeriod HealthCheck Hosts DNSConfig Secrets
     OomScoreAdj Configs Isolation Init Sysctls CapabilityAdd CapabilityDrop Ulimits",
    "Target Source Type ReadOnly Consistency BindOptions.Propagation BindOptions.NonRecursive
     BindOptions.CreateMountpoint BindOptions.ReadOnlyNonRecursive BindOptions.ReadOnlyForceRecursive
     VolumeOptions.NoCopy VolumeOptions.Labels VolumeOptions.DriverConfig.Name
     VolumeOptions.DriverConfig.Options VolumeOptions.Subpath ImageOptions.Subpath
     TmpfsOptions.SizeBytes TmpfsOptions.Mode TmpfsOptions.Options ClusterOptions",
];
