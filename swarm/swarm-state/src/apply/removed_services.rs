//! Keeps the names, VIPs and policy of a removed service until its last task has exited.
//!
//! The services of a stack are removed together, and a stopping client may still need its database.

use std::net::IpAddr;

use super::address::{network_key, vip_owner};
use crate::object::{Service, Task, TaskState, VirtualIp};
use crate::state::RemovedService;
use crate::{Change, NetworkId, ServiceId, State, TaskId};

impl State {
    /// The tasks stay in the state until their nodes have stopped them.
    pub(super) fn remove_tasks_of(&mut self, changes: &mut Vec<Change>, id: ServiceId) {
        let tasks: Vec<TaskId> = self.tasks_of(id).map(|task| task.id).collect();
        for task in tasks {
            self.set_desired(changes, task, TaskState::Remove);
        }
    }

    /// Call this while the service still exists, so that its policy resolves as before.
    pub(super) fn retire_service(&mut self, service: &Service) {
        let removed = RemovedService {
            name: service.spec.name.clone(),
            labels: service.spec.labels.clone(),
            access: self.access_of(service),
            mode: service.endpoint.spec.mode(),
            networks: service.spec.task_networks().to_vec(),
            virtual_ips: service.endpoint.virtual_ips.clone(),
        };
        self.removed_services.insert(service.id, removed);
        self.forget_service_if_stopped(service.id);
    }

    /// Releases the VIPs and the name of a removed service once all of its tasks have ended.
    pub(super) fn forget_service_if_stopped(&mut self, id: ServiceId) {
        if self.removed_services.contains_key(&id)
            && self.tasks_of(id).all(Task::has_ended)
            && let Some(removed) = self.removed_services.remove(&id)
        {
            self.release_all(vip_owner(id));
            self.touch_policies_naming(&removed.name);
        }
    }

    /// The VIPs of a removed service, except those that went with their network or to a successor.
    pub(crate) fn remaining_vips(&self, id: ServiceId) -> impl Iterator<Item = &VirtualIp> {
        self.removed_services
            .get(&id)
            .into_iter()
            .flat_map(|removed| &removed.virtual_ips)
            .filter(move |vip| {
                self.ipam.holder(&network_key(vip.network), vip.addr.addr()) == Some(vip_owner(id))
            })
    }

    /// The removed service that still holds this VIP.
    pub(super) fn removed_holder_of(&self, addr: IpAddr) -> Option<ServiceId> {
        self.removed_services
            .keys()
            .copied()
            .find(|id| self.remaining_vips(*id).any(|vip| vip.addr.addr() == addr))
    }

    /// Releases a VIP early if a removed service holds it, because another service asks for it.
    pub(super) fn reclaim_vip(&mut self, network: NetworkId, addr: IpAddr) {
        let Some(id) = self.removed_holder_of(addr) else {
            return;
        };
        self.release(network, vip_owner(id));

        let task = self.tasks_of(id).next().map(|task| task.id);
        if let Some(task) = task {
            self.tasks.get_mut(&task); // marks the service as changed
        }
    }
}
