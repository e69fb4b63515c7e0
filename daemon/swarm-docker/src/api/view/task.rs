//! Tasks.

use ipnet::IpNet;
use serde::Serialize;
use swarm_state::object::{AttachmentGrant, Network, NetworkAttachment, Service, Task, TaskState};
use swarm_state::spec::{ContainerSpec, GenericResource, Labels, PortConfig, TaskSpec};
use swarm_state::{State, Timestamp};

use super::{MetaView, VersionView};

/// A task.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct TaskView {
    #[serde(flatten)]
    pub meta: MetaView,
    pub labels: Labels,
    pub spec: TaskSpec,
    #[serde(rename = "ServiceID")]
    pub service_id: String,
    #[serde(skip_serializing_if = "is_zero")]
    pub slot: u64,
    #[serde(rename = "NodeID", skip_serializing_if = "Option::is_none")]
    pub node_id: Option<String>,
    pub status: TaskStatusView,
    pub desired_state: &'static str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub networks_attachments: Vec<AttachmentView>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub generic_resources: Vec<GenericResource>,
    /// Present for tasks of jobs only.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub job_iteration: Option<VersionView>,
}

/// Status of a task.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct TaskStatusView {
    pub timestamp: Timestamp,
    pub state: &'static str,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub message: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub err: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub container_status: Option<ContainerStatusView>,
    pub port_status: PortStatusView,
}

/// The container or process of a task.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct ContainerStatusView {
    #[serde(rename = "ContainerID")]
    pub container_id: String,
    #[serde(rename = "PID")]
    pub pid: u32,
    pub exit_code: i32,
}

/// Ports that a task publishes on its node.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct PortStatusView {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<PortConfig>,
}

/// A network attachment of a task.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct AttachmentView {
    pub network: AttachedNetworkView,
    pub addresses: Vec<IpNet>,
}

/// The network of an [`AttachmentView`].
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct AttachedNetworkView {
    #[serde(flatten)]
    pub meta: MetaView,
    pub spec: serde_json::Value,
    pub driver_state: serde_json::Value,
    #[serde(rename = "IPAMOptions")]
    pub ipam_options: serde_json::Value,
}

impl TaskView {
    pub fn new(state: &State, task: &Task) -> Self {
        let mut spec = (*task.spec).clone();
        // Docker always shows this field.
        if let Some(container) = &mut spec.container_spec {
            container
                .extra
                .entry("Isolation")
                .or_insert_with(|| "default".into());
        }

        Self {
            meta: MetaView::new(&task.id, task.meta),
            labels: Labels::new(),
            spec,
            service_id: task.service_id.to_string(),
            slot: task.slot,
            node_id: task.node_id.map(|node| node.to_string()),
            status: TaskStatusView {
                timestamp: task.status.timestamp,
                state: state.known_state(task).as_str(),
                message: task.status.message.clone(),
                err: task.status.err.clone(),
                container_status: container_status(task),
                port_status: PortStatusView {
                    ports: task.status.port_status.clone(),
                },
            },
            desired_state: desired_state(state, task).as_str(),
            networks_attachments: attachment_views(
                state,
                task.networks.iter().chain(&task.former_networks),
            ),
            generic_resources: task.generic_resources.clone(),
            job_iteration: task.job_iteration.map(|index| VersionView { index }),
        }
    }

    /// Presents a member attachment as a task with no image, with its name in the `attachment` label. While
    /// it is out of rotation, it is shown as pending with the reason as its error.
    pub fn of_member(state: &State, service: &Service, member: &AttachmentGrant) -> Self {
        let obstacle = state.member_obstacle(member);
        let task_state = obstacle.map_or(TaskState::Running, |_| TaskState::Pending);

        Self {
            meta: MetaView::new(&member.id, member.meta),
            labels: Labels::from([("attachment".to_owned(), member.name.clone())]),
            // The Docker CLI reads the image without a nil check.
            spec: TaskSpec {
                container_spec: Some(ContainerSpec::default()),
                ..TaskSpec::default()
            },
            service_id: service.id.to_string(),
            slot: 0,
            node_id: Some(member.node_id.to_string()),
            status: TaskStatusView {
                timestamp: member.meta.created_at,
                state: task_state.as_str(),
                message: "attached".to_owned(),
                err: obstacle.unwrap_or_default().to_owned(),
                container_status: Some(ContainerStatusView::default()),
                port_status: PortStatusView { ports: Vec::new() },
            },
            desired_state: TaskState::Running.as_str(),
            networks_attachments: attachment_views(state, member.networks()),
            generic_resources: Vec::new(),
            job_iteration: None,
        }
    }
}

/// As in Docker, an assigned task has this object even before it has a container. Ansible relies on that.
fn container_status(task: &Task) -> Option<ContainerStatusView> {
    let Some(container) = &task.status.container else {
        return task.node_id.map(|_| ContainerStatusView::default());
    };
    Some(ContainerStatusView {
        container_id: container.id.clone(),
        pid: container.pid,
        exit_code: container.exit_code,
    })
}

fn attachment_views<'a>(
    state: &State,
    attachments: impl Iterator<Item = &'a NetworkAttachment>,
) -> Vec<AttachmentView> {
    let views = attachments.filter_map(|attachment| {
        let network = state.network(attachment.network_id)?;
        Some(AttachmentView {
            network: AttachedNetworkView::new(network),
            addresses: attachment.addresses.clone(),
        })
    });
    views.collect()
}

/// Returns the desired state as Docker reports it, which is `complete` rather than `running` for jobs.
fn desired_state(state: &State, task: &Task) -> TaskState {
    let is_complete = task.status.state == TaskState::Complete;
    if task.job_iteration.is_some() && (is_complete || state.is_expected(task)) {
        TaskState::Complete
    } else {
        state.listed_desired_state(task)
    }
}

impl AttachedNetworkView {
    fn new(network: &Network) -> Self {
        let network_spec = &network.spec;
        let mut spec = serde_json::json!({
            "Name": network_spec.name,
            "Labels": network_spec.labels,
            "DriverConfiguration": {"Name": network_spec.driver},
            "IPAMOptions": {"Driver": {"Name": "default"}},
            "Scope": "swarm",
        });

        // Docker omits flags that are false.
        let has_ipv6 = network
            .subnets
            .iter()
            .any(|subnet| subnet.net.addr().is_ipv6());
        let flags = [
            ("IPv6Enabled", has_ipv6),
            ("Internal", network_spec.internal),
            ("Attachable", network_spec.attachable),
            ("Ingress", network_spec.ingress),
        ];
        for (name, is_set) in flags {
            if is_set && let Some(fields) = spec.as_object_mut() {
                fields.insert(name.to_owned(), true.into());
            }
        }

        let configs = super::network::subnets(network);
        Self {
            meta: MetaView::new(&network.id, network.meta),
            spec,
            driver_state: serde_json::json!({"Name": "overlay", "Options": network.driver_options()}),
            ipam_options: serde_json::json!({"Driver": {"Name": "default"}, "Configs": configs}),
        }
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}
