//! Finds a workload of this node, and describes its network for a program that enters it.

use std::os::fd::{AsFd as _, AsRawFd as _};

use overlay_dataplane::NetNs;
use swarm_diagnosis::{
    WorkloadNetwork,
    trace::{runner::NameFiles, workload::is_named},
};
use swarm_state::{RequestError, RequestErrorKind, TaskId, object::TaskState};

use super::{Worker, attachments, name_files::name_files};

impl Worker {
    /// Finds a local workload by name, id, service or owner, and describes its network.
    pub(crate) fn workload_network(
        &self,
        term: &str,
    ) -> Option<Result<WorkloadNetwork, RequestError>> {
        let (id, name, is_on_host) = self.find_workload(term)?;

        let (descriptor, inode) = match self.network.netns(id) {
            Some(netns) => (Some(netns.as_fd().as_raw_fd()), netns.inode()),
            None if is_on_host => (None, NetNs::current().ok()?.inode()),
            None => {
                let is_task = self.assigned_tasks().iter().any(|assigned| {
                    assigned.task.id == id && assigned.task.spec.container_spec.is_some()
                });
                let reason = if is_task {
                    "starting or stopping; try again"
                } else {
                    "a virtual machine"
                };
                let text = format!("{name} has no network namespace because it is {reason}");
                let kind = RequestErrorKind::InvalidArgument;
                return Some(Err(RequestError::new(kind, text)));
            }
        };

        let NameFiles { resolv_conf, hosts } = name_files(&self.cluster, &self.network, id);
        Some(Ok(WorkloadNetwork {
            id,
            name,
            node: self.network.config.node.hostname.clone(),
            pid: std::process::id(),
            descriptor,
            inode,
            resolv_conf,
            hosts,
        }))
    }

    /// Returns the addresses of peers that run a matching workload in a network shared with this node.
    pub(crate) fn peers_with_workload(&self, term: &str) -> Vec<String> {
        self.network.data_plane.read(|state| {
            let service = state.services().find(|(_, service)| service.name == term);
            let found = state.endpoints().filter(|(id, endpoint)| {
                // A task's container name ends with its id, which users leave out.
                let full_name = endpoint.name.as_deref().unwrap_or_default();
                let name = full_name
                    .strip_suffix(&format!(".{id}"))
                    .unwrap_or(full_name);
                let is_member =
                    service.is_some_and(|service| endpoint.service.as_ref() == Some(service.0));
                is_member || id.as_str().parse().is_ok_and(|id| is_named(term, name, id))
            });
            let hosts: Vec<_> = found.map(|(_, endpoint)| &endpoint.host).collect();

            let peers = state.hosts().filter(|(id, _)| hosts.contains(id));
            let addresses = peers.map(|(_, host)| host.control_addr.unwrap_or(host.vtep));
            addresses.map(|addr| addr.to_string()).collect()
        })
    }

    /// Returns a matching workload's id and name, and whether it uses host networking.
    fn find_workload(&self, term: &str) -> Option<(TaskId, String, bool)> {
        let mut tasks = self.assigned_tasks();
        tasks.retain(|assigned| {
            matches!(
                assigned.task.status.state,
                TaskState::Starting | TaskState::Running
            )
        });

        // During an update, the outgoing task has the same name as its replacement, so prefer the one that
        // should run.
        let found = tasks
            .into_iter()
            .filter(|task| {
                task.service_name == term || is_named(term, &task.task.name, task.task.id)
            })
            .min_by_key(|assigned| (!assigned.task.should_run(), assigned.task.slot));
        if let Some(assigned) = found {
            let is_on_host = assigned
                .task
                .spec
                .networks
                .iter()
                .any(|network| network.is_host());
            return Some((assigned.task.id, assigned.task.name, is_on_host));
        }

        // Search the local table, because the assignment includes stopped attachments and lacks any started
        // without a leader.
        let attachments = attachments::statuses(&self.attachments);
        let found = attachments.into_iter().find(|attachment| {
            let is_member = attachment.options.service.as_deref() == Some(term);
            is_member
                || attachment.owner == term
                || is_named(term, &attachment.options.name, attachment.id)
        })?;
        Some((found.id, found.options.name, false))
    }
}
