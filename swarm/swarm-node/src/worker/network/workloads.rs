//! Describes local tasks and attachments to the data plane, combining their devices with the assigned addresses.

use std::{
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use ipnet::IpNet;
use overlay_dataplane::{
    AccessPolicy, AllowList, HostAccess, LinkName, NetNs, NetworkId, NetworkKind, PortKey,
    PublishOn, PublishedPort, State, Workload,
};
use swarm_state::{AssignedTask, Assignment, TaskId, object::AttachmentGrant, spec};

use super::describe::{interface, publish_on};
use crate::model::HostPort;
#[cfg(feature = "unstable")]
use crate::runtime::LaunchSpec;

/// What only this node knows about a workload.
#[derive(Clone, Debug)]
pub(in crate::worker) struct LocalWorkload {
    pub(in crate::worker) device: LocalDevice,
    pub(in crate::worker) host_ports: Vec<HostPort>,
    /// `None` for a task, whose specification has its settings.
    pub(in crate::worker) attachment: Option<AttachmentSettings>,
    /// The engine's DNS servers, for a task whose service specifies none.
    pub(in crate::worker) default_dns_servers: Vec<IpAddr>,
    pub(in crate::worker) engine_interfaces: Option<EngineInterfaces>,
}

/// The interfaces that a task has in bridge, macvlan and ipvlan networks.
#[derive(Clone, Debug)]
#[cfg_attr(
    not(feature = "unstable"),
    allow(dead_code, reason = "only tasks have them")
)]
pub(in crate::worker) struct EngineInterfaces {
    count: usize,
    are_internal: bool,
    dns_servers: Vec<IpAddr>,
}

#[derive(Clone, Debug)]
pub(in crate::worker) enum LocalDevice {
    Namespace(Arc<NetNs>),
    /// The namespace is `None` if it is the node's own.
    Tap(LinkName, Option<Arc<NetNs>>),
}

#[derive(Clone, Debug)]
pub(in crate::worker) struct AttachmentSettings {
    pub(in crate::worker) name: String,
    /// `None` for a TAP device.
    pub(in crate::worker) interface: Option<LinkName>,
    pub(in crate::worker) has_network: bool,
    pub(in crate::worker) dns_addr: Ipv4Addr,
    pub(in crate::worker) runtime_holds_ports: bool,
    pub(in crate::worker) uses_gateway_addr: bool,
    /// `None` uses the default for the device type.
    pub(in crate::worker) guarded: Option<bool>,
    pub(in crate::worker) dns_servers: Vec<IpAddr>,
    pub(in crate::worker) namespace_dns_servers: Vec<IpAddr>,
    pub(in crate::worker) host_access: HostAccess,
    /// The attachment's own policy, which applies unless it joins a service.
    pub(in crate::worker) access: AccessPolicy,
    /// The service that it has asked to join.
    pub(in crate::worker) service: Option<String>,
}

impl LocalWorkload {
    #[cfg(feature = "unstable")]
    pub(in crate::worker) fn task(netns: Arc<NetNs>, launch: &LaunchSpec) -> Self {
        let host_ports = launch.host_ports.iter().map(|port| HostPort {
            protocol: port.protocol().into(),
            host_port: port.published_port,
            target_port: port.target_port,
            host_addr: None,
        });

        let networks = &launch.engine_networks;
        let engine_interfaces = (!networks.is_empty()).then(|| EngineInterfaces {
            count: networks.len(),
            are_internal: networks.iter().all(|network| network.spec.internal),
            dns_servers: launch.namespace_dns_servers.clone(),
        });

        Self {
            host_ports: host_ports.collect(),
            device: LocalDevice::Namespace(netns),
            attachment: None,
            default_dns_servers: launch.default_dns_servers.clone(),
            engine_interfaces,
        }
    }

    /// Builds the data plane's view of the workload. One that is no longer assigned is given no interfaces,
    /// because its addresses may have been released.
    pub(super) fn describe(
        &self,
        id: TaskId,
        assignment: Option<&Assignment>,
        state: &State,
    ) -> Workload {
        let mut workload = match &self.device {
            LocalDevice::Namespace(netns) => Workload::new(Arc::clone(netns), []),
            LocalDevice::Tap(name, None) => Workload::tap(name.clone(), []),
            LocalDevice::Tap(name, Some(netns)) => {
                Workload::tap_in(Arc::clone(netns), name.clone(), [])
            }
        };

        if let Some(settings) = &self.attachment {
            settings.apply(&mut workload);
            let grant = assignment.and_then(|assignment| assignment.attachment(id));
            if let Some(grant) = grant {
                add_attachment(&mut workload, grant, settings);
            }
            if grant.is_some() || !settings.has_network {
                add_host_ports(&mut workload, &self.host_ports, None);
            }
        } else if let Some(task) = assignment.and_then(|assignment| assignment.task(id)) {
            add_task(&mut workload, task);
            if workload.dns_servers.is_empty() {
                workload.dns_servers.clone_from(&self.default_dns_servers);
            }
            add_host_ports(&mut workload, &self.host_ports, limit_of(task).as_ref());
        }

        workload.access = match (&self.attachment, assignment) {
            (Some(settings), _) => settings.access(id, assignment, state),
            (None, assignment) => Some(access_of_task(id, assignment, state)),
        };

        if let Some(interfaces) = &self.engine_interfaces {
            interfaces.apply(&mut workload, assignment);
        }

        // The data plane lets a workload without networks out through the gateway, so one that has merely lost its
        // addresses must not look like that.
        if assignment.is_some_and(|assignment| self.has_lost_addresses(id, assignment))
            && !has_way_out(id, state)
        {
            let policy = workload.access.get_or_insert_default();
            policy.allow_to = Some(AllowList::default());
            policy.is_audit = false;
        }

        // The managers apply a network's default to services, but never see the policy of an attachment.
        if let Some(assignment) = assignment
            && let Some(attachment) = assignment.attachment(id)
            && attachment.service_id.is_none()
            && !attachment.is_for_host()
            && assignment.is_closed(attachment.interface.network_id)
        {
            let policy = workload.access.get_or_insert_default();
            policy.allow_from.get_or_insert_default();
        }
        workload
    }

    pub(super) fn has_lost_addresses(&self, id: TaskId, assignment: &Assignment) -> bool {
        match &self.attachment {
            Some(settings) => settings.has_network && assignment.attachment(id).is_none(),
            None => assignment.task(id).is_none(),
        }
    }
}

/// Whether the data plane is known to let the workload reach anything outside its networks.
fn has_way_out(id: TaskId, state: &State) -> bool {
    let Some(present) = state.workload(id.as_str()) else {
        return false;
    };
    if present.interfaces.is_empty() {
        let allowed = present
            .access
            .as_ref()
            .and_then(|policy| policy.allow_to.as_ref());
        return allowed.is_none_or(|allowed| *allowed != AllowList::default());
    }

    let is_in = |id: &NetworkId| {
        present
            .interfaces
            .iter()
            .any(|interface| interface.network == *id)
    };
    state
        .networks()
        .any(|(id, network)| network.kind == NetworkKind::Normal && is_in(id))
}

impl EngineInterfaces {
    fn apply(&self, workload: &mut Workload, assignment: Option<&Assignment>) {
        workload.namespace_dns_servers.clone_from(&self.dns_servers);
        workload.gateway_interface_name = LinkName::new(GATEWAY_INTERFACE).ok();

        // The engine has taken the first names.
        let ingress = assignment
            .and_then(|assignment| assignment.networks.iter().find(|network| network.ingress))
            .map(|network| network.id.as_str());
        let overlays = workload
            .interfaces
            .iter()
            .filter(|interface| Some(interface.network.as_str()) != ingress);
        for (interface, number) in overlays.zip(self.count..) {
            let name = format!("eth{number}")
                .parse()
                .expect("this is a short name");
            workload
                .interface_names
                .insert(interface.network.clone(), name);
        }

        // To the data plane this is a task without networks, which it would let out through the gateway.
        if self.are_internal && workload.interface_names.is_empty() {
            let policy = workload.access.get_or_insert_default();
            policy.allow_to.get_or_insert_default();
            policy.is_audit = false;
        }
    }
}

impl AttachmentSettings {
    /// Returns the policy to enforce, or `None` if the service's policy applies.
    fn access(
        &self,
        id: TaskId,
        assignment: Option<&Assignment>,
        state: &State,
    ) -> Option<AccessPolicy> {
        let Some(name) = &self.service else {
            return Some(self.access.clone());
        };

        let attachment = assignment.and_then(|assignment| assignment.attachment(id));
        if attachment.is_some_and(|attachment| attachment.service_id.is_some()) {
            return None;
        }

        // Either the service was removed, or the attachment started without a leader and is not a member yet.
        let former = attachment.and_then(|attachment| attachment.former_access.as_deref());
        let policy = former.or_else(|| policy_of_service(assignment?, name));
        policy.cloned().or_else(|| present_access(id, state))
    }

    fn apply(&self, workload: &mut Workload) {
        workload.name = Some(self.name.clone());
        workload.dns_servers.clone_from(&self.dns_servers);
        workload
            .namespace_dns_servers
            .clone_from(&self.namespace_dns_servers);
        workload.host_access = self.host_access;
        workload.runtime_holds_ports = self.runtime_holds_ports;
        workload.uses_gateway_addr = self.uses_gateway_addr;
        if let Some(guarded) = self.guarded {
            workload.is_guarded = guarded;
        }

        if self.interface.is_some() {
            workload.gateway_interface_name = LinkName::new(GATEWAY_INTERFACE).ok();
            workload.dns_addr = self.dns_addr;
        }
    }
}

/// The policy of the service with this name or id, if this node knows the service.
pub(in crate::worker) fn policy_of_service<'a>(
    assignment: &'a Assignment,
    name: &str,
) -> Option<&'a AccessPolicy> {
    assignment
        .services
        .iter()
        .filter(|service| !service.is_removed)
        .find(|service| service.name == name || service.id.as_str() == name)
        .map(|service| &service.access)
}

/// A task keeps its last policy while it stops. If even that is not known, it gets the strictest one.
fn access_of_task(id: TaskId, assignment: Option<&Assignment>, state: &State) -> AccessPolicy {
    match assignment.and_then(|assignment| assignment.task(id)) {
        Some(assigned) => assigned.access.clone(),
        None => present_access(id, state).unwrap_or_else(AccessPolicy::closed),
    }
}

fn present_access(id: TaskId, state: &State) -> Option<AccessPolicy> {
    state.workload(id.as_str())?.access.clone()
}

fn add_attachment(
    workload: &mut Workload,
    attachment: &AttachmentGrant,
    settings: &AttachmentSettings,
) {
    workload.interfaces = attachment.networks().map(interface).collect();
    workload.service = attachment.service_id.map(|id| id.as_str().into());

    if let Some(name) = &settings.interface {
        let network = attachment.interface.network_id.as_str().into();
        workload.interface_names.insert(network, name.clone());
    }
}

/// `limit` applies to the ports without an address of their own.
fn add_host_ports(workload: &mut Workload, ports: &[HostPort], limit: Option<&PublishOn>) {
    for port in ports {
        workload.host_ports.push(published_port(port));
        if let Some(limit) = port_limit(port).or_else(|| limit.cloned()) {
            workload.publish_on.insert(port_key(port), limit);
        }
    }
}

fn add_task(workload: &mut Workload, assigned: &AssignedTask) {
    workload.interfaces = assigned.task.networks.iter().map(interface).collect();
    workload.service = Some(assigned.task.service_id.as_str().into());
    workload.dns_servers = dns_servers(assigned);
}

/// Where the host ports of a task are open; `None` means at all addresses.
fn limit_of(assigned: &AssignedTask) -> Option<PublishOn> {
    let label = assigned.service_labels.get(spec::PublishOn::LABEL)?;
    publish_on(&label.parse().unwrap_or_default())
}

/// Returns the servers set with `--dns`.
fn dns_servers(assigned: &AssignedTask) -> Vec<IpAddr> {
    let spec = assigned.task.spec.container_spec.as_ref();
    let Some(dns) = spec.and_then(|spec| spec.dns_config.as_ref()) else {
        return Vec::new();
    };

    dns.nameservers
        .iter()
        .filter_map(|server| server.parse().ok())
        .collect()
}

pub(in crate::worker) fn port_key(port: &HostPort) -> PortKey {
    PortKey::new(port.protocol, port.host_port)
}

pub(super) fn published_port(port: &HostPort) -> PublishedPort {
    PublishedPort::new(port.protocol, port.host_port, port.target_port)
}

/// Where a port is open. `None` means at all addresses.
pub(super) fn port_limit(port: &HostPort) -> Option<PublishOn> {
    let addr = port.host_addr.filter(|addr| !addr.is_unspecified())?;

    let mut limit = PublishOn::default();
    limit.networks.insert(IpNet::from(addr));
    Some(limit)
}

/// The name of an attachment's gateway interface. It begins with `eth` because the kill switches of VPN
/// clients match `eth+`. No runtime counts that far, and it sorts after `eth0`, which matters because Nomad
/// registers the address of the first interface by name.
pub(in crate::worker) const GATEWAY_INTERFACE: &str = "eth99";
