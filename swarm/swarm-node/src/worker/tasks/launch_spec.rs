//! Builds the `LaunchSpec` that is passed to the runtime.

use std::{fs, io, net::IpAddr};

use overlay_dataplane::dns;
use swarm_state::{
    AssignedTask, Assignment,
    object::Task,
    spec::{GenericResource, Labels, NetworkTarget, Placeholders, TaskSpec},
};

use crate::{
    config::NodeConfig,
    runtime::LaunchSpec,
    worker::{cluster::ClusterWatch, network::NodeNetwork},
};

/// Builds a task's launch spec, expanding its templates. Does blocking I/O.
pub(in crate::worker) fn launch_spec(
    config: &NodeConfig,
    assigned: &AssignedTask,
) -> io::Result<LaunchSpec> {
    let task = &assigned.task;
    let mut spec = task.spec.container_spec.clone().unwrap_or_default();
    with_placeholders(config, assigned, |values| values.expand(&mut spec))
        .map_err(io::Error::other)?;

    // Prefer the hostname that the managers expanded, since that is the one in DNS. Ours could differ if a
    // label has changed since.
    if let Some(hostname) = &task.filled_hostname {
        spec.hostname.clone_from(hostname);
    }

    spec.env
        .extend(GenericResource::environment(&task.generic_resources));

    let mut expanded = TaskSpec::clone(&task.spec);
    expanded.container_spec = Some(spec.clone());

    let host_network = task.spec.networks.iter().any(NetworkTarget::is_host);
    let hostname = if !spec.hostname.is_empty() {
        spec.hostname
    } else if host_network {
        config.hostname.clone()
    } else {
        Task::default_hostname(task.id)
    };

    // With host networking, the task inherits the host's name resolution.
    if host_network {
        let hosts = read_host_file("/etc/hosts")?;
        spec.hosts.extend(hosts.lines().map(str::to_owned));
    }
    let resolv_conf = if host_network {
        read_host_file("/etc/resolv.conf")?
    } else {
        let config = spec.dns_config.unwrap_or_default();
        dns::resolv_conf(&config.search, &config.options)?
    };

    let mut launch = LaunchSpec::default();
    launch.labels = container_labels(assigned);
    launch.spec = expanded;
    launch.registry_auth = assigned.registry_auth.clone();
    launch.task = task.id.to_string();
    launch.name = task.name.clone();
    launch.node = config.hostname.clone();
    launch.image = spec.image;
    launch.command = spec.command;
    launch.args = spec.args;
    launch.env = spec.env;
    launch.user = spec.user;
    launch.hosts = spec.hosts;
    launch.hostname = hostname;
    launch.dir = Some(spec.dir).filter(|dir| !dir.is_empty());
    launch.resolv_conf = resolv_conf;
    launch.host_network = host_network;
    Ok(launch)
}

/// Returns the spec's container labels plus the ones that Docker clients use to recognize a task.
pub(crate) fn container_labels(assigned: &AssignedTask) -> Labels {
    let task = &assigned.task;
    let container = task.spec.container_spec.as_ref();
    let mut labels = container
        .map(|container| container.labels.clone())
        .unwrap_or_default();

    let node = task.node_id.map(|id| id.to_string()).unwrap_or_default();
    for (key, value) in [
        ("node.id", node),
        ("service.id", task.service_id.to_string()),
        ("service.name", assigned.service_name.clone()),
        ("task", String::new()),
        ("task.id", task.id.to_string()),
        ("task.name", task.container_name()),
    ] {
        labels.insert(format!("com.docker.swarm.{key}"), value);
    }
    labels
}

/// Adds the task's hostname to its hosts file, even if it has no overlay network. The task must already be
/// attached.
pub(in crate::worker) fn add_own_name(
    launch: &mut LaunchSpec,
    cluster: &ClusterWatch,
    network: &NodeNetwork,
    assigned: &AssignedTask,
) {
    let assignment = cluster.assignment();
    let mut addresses = overlay_addresses(assigned, assignment.as_deref());

    if launch.host_network {
        addresses = vec![network.config.addresses.data_path.local];
    } else if addresses.is_empty() && launch.engine_networks.is_empty() {
        let data_plane = &network.data_plane;
        let gateway_addr = data_plane.read(|state| state.gateway_addr(assigned.task.id.as_str()));
        addresses.extend(gateway_addr.map(IpAddr::from));
    }

    add_own_addresses(launch, &addresses);
}

pub(super) fn add_own_addresses(launch: &mut LaunchSpec, addresses: &[IpAddr]) {
    // As in Docker, `db.example.com` is also known as `db`.
    let hostname = &launch.hostname;
    let names = match hostname.split_once('.') {
        Some((short, _)) => format!("{hostname} {short}"),
        None => hostname.clone(),
    };
    let lines = addresses.iter().map(|ip| format!("{ip}\t{names}"));

    // These lines come last, as in Docker, because scripts read their own address from the last line.
    launch.hosts.extend(lines);
}

/// Calls `expand` with the values of the task's placeholders.
pub(in crate::worker) fn with_placeholders<R>(
    config: &NodeConfig,
    assigned: &AssignedTask,
    expand: impl FnOnce(&Placeholders<'_>) -> R,
) -> R {
    let AssignedTask {
        task,
        service_name,
        service_labels,
        ..
    } = assigned;
    task.with_placeholders(service_name, service_labels, &config.description(), expand)
}

/// The task's addresses on overlay networks, without the ingress network.
fn overlay_addresses(assigned: &AssignedTask, assignment: Option<&Assignment>) -> Vec<IpAddr> {
    let networks = assignment
        .iter()
        .flat_map(|assignment| &assignment.networks);
    let overlays: Vec<_> = networks
        .filter(|network| !network.ingress)
        .map(|network| network.id)
        .collect();

    let attachments = assigned
        .task
        .networks
        .iter()
        .filter(|interface| overlays.contains(&interface.network_id));
    attachments
        .flat_map(|attachment| attachment.addresses.iter().map(ipnet::IpNet::addr))
        .collect()
}

/// Reads one of the host's name resolution files. Decoding is lossy because libc accepts any encoding, and one Latin-1
/// comment must not make us discard the whole file.
fn read_host_file(path: &str) -> io::Result<String> {
    match fs::read(path) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        Err(error) => Err(io::Error::new(
            error.kind(),
            format!("cannot read {path}: {error}"),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_file_need_not_be_utf_8() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, b"# B\xfcro\n192.0.2.7 printer\n").unwrap();
        let text = read_host_file(file.path().to_str().unwrap()).unwrap();
        assert!(text.ends_with("\n192.0.2.7 printer\n"));
    }
}
