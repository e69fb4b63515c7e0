//! Tasks.

use ipnet::IpNet;
use swarm_state::object::{AttachmentGrant, Network, NetworkAttachment, Service, Task, TaskState};
use swarm_state::spec::{
    ContainerSpec, Driver, GenericResource, IpamConfig, Labels, NetworkAttachmentSpec, PortConfig,
    TaskSpec,
};
use swarm_state::{State, Timestamp, api_objects};

use crate::VersionView;

api_objects! {
    /// A task.
    pub struct TaskView {
        id: String = "ID" or Zero,
        version: VersionView = "Version" or Zero,
        created_at: Timestamp = "CreatedAt" or Zero,
        updated_at: Timestamp = "UpdatedAt" or Zero,
        labels: Labels = "Labels" or Zero,
        spec: TaskSpec = "Spec" or Zero,
        service_id: String = "ServiceID",
        slot: u64 = "Slot",
        node_id: String = "NodeID",
        status: TaskStatusView = "Status" or Zero,
        desired_state: TaskState = "DesiredState" or Zero,
        networks_attachments: Vec<AttachmentView> = "NetworksAttachments",
        generic_resources: Vec<GenericResource> = "GenericResources",
        /// Present for tasks of jobs only.
        job_iteration: Option<VersionView> = "JobIteration",
    }

    /// Status of a task.
    pub struct TaskStatusView {
        timestamp: Timestamp = "Timestamp" or Zero,
        state: TaskState = "State" or Zero,
        message: String = "Message",
        err: String = "Err",
        container_status: Option<ContainerStatusView> = "ContainerStatus",
        port_status: PortStatusView = "PortStatus" or Zero,
    }

    /// The container or process of a task.
    pub struct ContainerStatusView {
        container_id: String = "ContainerID" or Zero,
        pid: u32 = "PID" or Zero,
        exit_code: i32 = "ExitCode" or Zero,
    }

    /// Ports that a task publishes on its node.
    pub struct PortStatusView {
        ports: Vec<PortConfig> = "Ports",
    }

    /// A network attachment of a task.
    pub struct AttachmentView {
        network: AttachedNetworkView = "Network" or Zero,
        addresses: Vec<String> = "Addresses" or Zero,
    }

    /// The network of an [`AttachmentView`].
    pub struct AttachedNetworkView {
        id: String = "ID" or Zero,
        version: VersionView = "Version" or Zero,
        created_at: Timestamp = "CreatedAt" or Zero,
        updated_at: Timestamp = "UpdatedAt" or Zero,
        spec: AttachedNetworkSpec = "Spec" or Zero,
        driver_state: Driver = "DriverState" or Zero,
        ipam_options: IpamOptionsView = "IPAMOptions" or Zero,
    }

    /// A network's specification, in the form that it has in tasks.
    pub struct AttachedNetworkSpec {
        name: String = "Name" or Zero,
        labels: Labels = "Labels" or Zero,
        driver_configuration: Driver = "DriverConfiguration",
        ipv6_enabled: bool = "IPv6Enabled",
        internal: bool = "Internal",
        attachable: bool = "Attachable",
        ingress: bool = "Ingress",
        ipam_options: IpamOptionsView = "IPAMOptions",
        scope: String = "Scope",
    }

    /// The subnets of an [`AttachedNetworkView`].
    pub struct IpamOptionsView {
        driver: Driver = "Driver" or Zero,
        configs: Vec<IpamConfig> = "Configs",
    }
}

impl TaskView {
    /// Presents a task.
    pub fn new(state: &State, task: &Task) -> Self {
        let mut spec = (*task.spec).clone();
        // Docker always shows this field.
        if let Some(container) = &mut spec.container_spec
            && container.isolation.is_empty()
        {
            container.isolation = "default".to_owned();
        }

        Self {
            id: task.id.to_string(),
            version: task.meta.version.into(),
            created_at: task.meta.created_date(),
            updated_at: task.meta.updated_date(),
            labels: Labels::new(),
            spec,
            service_id: task.service_id.to_string(),
            slot: task.slot,
            node_id: task
                .node_id
                .map(|node| node.to_string())
                .unwrap_or_default(),
            status: TaskStatusView {
                timestamp: task.status.timestamp,
                state: state.known_state(task),
                message: task.status.message.clone(),
                err: task.status.err.clone(),
                container_status: container_status(task),
                port_status: PortStatusView {
                    ports: task.status.port_status.clone(),
                    ..PortStatusView::default()
                },
                ..TaskStatusView::default()
            },
            desired_state: desired_state(state, task),
            networks_attachments: attachment_views(
                state,
                task.networks.iter().chain(&task.former_networks),
            ),
            generic_resources: task.generic_resources.clone(),
            job_iteration: task.job_iteration.map(VersionView::from),
            ..Self::default()
        }
    }

    /// Presents a member attachment as a task with no image, with its name in the `attachment` label. While
    /// it is out of rotation, it is shown as pending with the reason as its error.
    pub fn of_member(state: &State, service: &Service, member: &AttachmentGrant) -> Self {
        let obstacle = state.member_obstacle(member);
        let task_state = obstacle.map_or(TaskState::Running, |_| TaskState::Pending);

        // The Docker CLI reads the image without a nil check.
        let mut task_spec = TaskSpec::default();
        task_spec.container_spec = Some(ContainerSpec::default());
        Self {
            id: member.id.to_string(),
            version: member.meta.version.into(),
            created_at: member.meta.created_date(),
            updated_at: member.meta.updated_date(),
            labels: Labels::from([("attachment".to_owned(), member.name.clone())]),
            spec: task_spec,
            service_id: service.id.to_string(),
            slot: 0,
            node_id: member.node_id.to_string(),
            status: TaskStatusView {
                timestamp: member.meta.created_date(),
                state: task_state,
                message: "attached".to_owned(),
                err: obstacle.unwrap_or_default().to_owned(),
                container_status: Some(ContainerStatusView::default()),
                port_status: PortStatusView::default(),
                ..TaskStatusView::default()
            },
            desired_state: TaskState::Running,
            networks_attachments: attachment_views(state, member.networks()),
            ..Self::default()
        }
    }

    /// Presents an attachment as Docker does the standalone containers in a network.
    pub fn of_attachment(state: &State, attachment: &AttachmentGrant) -> Self {
        let mut task_spec = TaskSpec::default();
        task_spec.runtime = "attachment".to_owned();
        task_spec.network_attachment_spec = Some(NetworkAttachmentSpec {
            container_id: attachment.owner.clone(),
            ..NetworkAttachmentSpec::default()
        });
        Self {
            id: attachment.id.to_string(),
            version: attachment.meta.version.into(),
            created_at: attachment.meta.created_date(),
            updated_at: attachment.meta.updated_date(),
            spec: task_spec,
            node_id: attachment.node_id.to_string(),
            status: TaskStatusView {
                timestamp: attachment.meta.created_date(),
                state: TaskState::Running,
                ..TaskStatusView::default()
            },
            desired_state: TaskState::Running,
            networks_attachments: attachment_views(state, [&attachment.interface].into_iter()),
            ..Self::default()
        }
    }

    /// The ID of the task's container, or of the standalone container that it stands for. It may be empty.
    pub fn container_id(&self) -> &str {
        match (
            &self.spec.network_attachment_spec,
            &self.status.container_status,
        ) {
            (Some(attachment), _) => &attachment.container_id,
            (None, Some(status)) => &status.container_id,
            (None, None) => "",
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
        ..ContainerStatusView::default()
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
            addresses: attachment.addresses.iter().map(IpNet::to_string).collect(),
            ..AttachmentView::default()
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
        let driver = |name: &str| Driver {
            name: name.to_owned(),
            ..Driver::default()
        };
        let ipam_options = IpamOptionsView {
            driver: driver("default"),
            ..IpamOptionsView::default()
        };
        let spec = &network.spec;

        Self {
            id: network.id.to_string(),
            version: network.meta.version.into(),
            created_at: network.meta.created_date(),
            updated_at: network.meta.updated_date(),
            spec: AttachedNetworkSpec {
                name: spec.name.clone(),
                labels: spec.labels.clone(),
                driver_configuration: driver(&spec.driver),
                ipv6_enabled: super::network::has_v6(&network.subnets),
                internal: spec.internal,
                attachable: spec.attachable,
                ingress: spec.ingress,
                ipam_options: ipam_options.clone(),
                scope: "swarm".to_owned(),
                ..AttachedNetworkSpec::default()
            },
            driver_state: Driver {
                options: network.driver_options(),
                ..driver("overlay")
            },
            ipam_options: IpamOptionsView {
                configs: super::network::subnets(network),
                ..ipam_options
            },
            ..Self::default()
        }
    }
}
