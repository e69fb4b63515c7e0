//! Reports CNI configurations under which a container starts, but its host ports never answer.
//!
//! The plugin cannot refuse those, because a runtime tells it neither which plugins follow it, nor about ports
//! unless it has the capability for them.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use serde::Deserialize;

use super::{Cause, Finding};

/// The default directories of Podman and containerd, and of Nomad.
pub const DIRECTORIES: [&str; 2] = ["/etc/cni/net.d", "/opt/cni/config"];

/// A list of plugins, or a single one.
#[derive(Debug, Deserialize)]
struct Configuration {
    name: String,
    #[serde(default)]
    plugins: Vec<Plugin>,
    #[serde(flatten)]
    single: Plugin,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Plugin {
    r#type: String,
    capabilities: BTreeMap<String, bool>,
}

/// The name of the configuration behind an attachment with this owner, if the CNI plugin has made it.
pub fn configuration_of(owner: &str) -> Option<&str> {
    let (name, _container) = owner.strip_prefix("cni:")?.split_once(':')?;
    Some(name)
}

/// Examines the configurations with these names in a directory. Does blocking I/O.
pub fn examine(directory: &Path, names: &BTreeSet<String>) -> Vec<Finding> {
    // The runtime reports the files that cannot be read.
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let paths: BTreeSet<_> = entries.map(|entry| entry.path()).collect();

    let mut findings = Vec::new();
    for path in paths {
        if let Some(configuration) = read(&path)
            && names.contains(&configuration.name)
        {
            findings.extend(examine_file(&path, &configuration));
        }
    }
    findings
}

fn read(path: &Path) -> Option<Configuration> {
    let extension = path.extension()?.to_str()?;
    if !matches!(extension, "conf" | "conflist" | "json") || !path.is_file() {
        return None;
    }
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}

fn examine_file(path: &Path, configuration: &Configuration) -> Option<Finding> {
    let plugins = Vec::from_iter(configuration.plugins.iter().chain([&configuration.single]));
    let ours = plugins.iter().find(|plugin| plugin.r#type == "overlay")?;

    let mut following = plugins
        .iter()
        .skip_while(|plugin| plugin.r#type != "overlay");
    let has_portmap = following.any(|plugin| plugin.r#type == "portmap" && plugin.maps_ports());

    let path = path.display().to_string();
    let finding = if has_portmap {
        Finding::new(
            Cause::CniConfiguration,
            format!(
                "{path} has the plugin portmap after overlay, so the host ports of its containers time out: \
                 portmap sends them to overlay addresses, to which this host does not forward"
            ),
            "Take portmap out of that list and give its capability portMappings to overlay, which publishes \
             ports itself. Stop the containers first, so that portmap deletes its rules",
        )
    } else if !ours.maps_ports() {
        Finding::new(
            Cause::CniConfiguration,
            format!(
                "the plugin overlay lacks the capability portMappings in {path}, so the runtime ignores the \
                 host ports of its containers"
            ),
            r#"If they need any, add "capabilities": {"portMappings": true} to the plugin and restart them"#,
        )
        .into_note()
    } else {
        return None;
    };
    Some(finding.about(path))
}

impl Plugin {
    fn maps_ports(&self) -> bool {
        self.capabilities.get("portMappings") == Some(&true)
    }
}
