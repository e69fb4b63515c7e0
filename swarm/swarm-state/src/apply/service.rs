//! Creates, updates and removes services.

use super::address::{ingress_network, network_key, vip_owner, virtual_ips};
use super::names::check_dns_name;
use super::{change, check_version, invalid_argument, not_found};
use crate::constraint::parse_constraint;
use crate::object::{
    JobStatus, Meta, Service, ServiceEndpoint, TaskState, UpdateState, UpdateStatus,
};
use crate::spec::{NetworkTarget, PublishOn, ServiceSpec};
use crate::table::Key;
use crate::{
    Change, ChangeEvent, NetworkId, ObjectKind, ReplyValue, RequestError, RequestErrorKind,
    ServiceId, State, TaskId,
};

impl State {
    pub(super) fn create_service(
        &mut self,
        changes: &mut Vec<Change>,
        id: ServiceId,
        spec: &ServiceSpec,
    ) -> Result<ReplyValue, RequestError> {
        check_dns_name(&spec.name)?;
        if self.services.contains_key(&id) || self.services.has_name(&spec.name) {
            let text = format!(
                "name conflicts with an existing object: service {} already exists",
                spec.name
            );
            return Err(RequestError::rpc(RequestErrorKind::AlreadyExists, text));
        }
        let service = Service {
            id,
            meta: Meta::new(self.index, self.now),
            spec: spec.clone(),
            spec_version: self.index,
            previous_spec: None,
            endpoint: ServiceEndpoint::default(),
            update_status: None,
            job_status: spec.mode.is_job().then_some(JobStatus {
                iteration: 0,
                last_execution: self.now,
            }),
        };
        self.allocate_and_store(service, spec)?;
        changes.push(change(
            ObjectKind::Service,
            id,
            &spec.name,
            ChangeEvent::Created,
        ));
        Ok(ReplyValue::Done)
    }

    /// Without `spec`, the service returns to its previous specification.
    pub(super) fn update_service(
        &mut self,
        changes: &mut Vec<Change>,
        id: ServiceId,
        version: u64,
        spec: Option<&ServiceSpec>,
    ) -> Result<ReplyValue, RequestError> {
        let known = self
            .services
            .get(&id)
            .ok_or_else(|| not_found(ObjectKind::Service, id))?;
        check_version(version, known.meta)?;
        let mut service = known.clone();
        let new_spec = match spec {
            Some(spec) => {
                service.update_status = None;
                spec.clone()
            }
            None => {
                let status = rollback_started(self, "manually requested rollback");
                service.update_status = Some(status).filter(|_| !service.spec.mode.is_job());
                service.previous_spec.clone().ok_or_else(|| {
                    let text = format!("service {id} does not have a previous spec");
                    RequestError::rpc(RequestErrorKind::FailedPrecondition, text)
                })?
            }
        };
        service.previous_spec = Some(service.spec.clone());
        self.change_service(changes, service, &new_spec)?;
        Ok(ReplyValue::Done)
    }

    pub(super) fn remove_service(
        &mut self,
        changes: &mut Vec<Change>,
        id: ServiceId,
    ) -> Result<ReplyValue, RequestError> {
        let service = self
            .services
            .remove(&id)
            .ok_or_else(|| not_found(ObjectKind::Service, id))?;
        self.release_all(vip_owner(id));
        self.release_ports(&service.endpoint);
        let tasks: Vec<TaskId> = self.tasks_of(id).map(|task| task.id).collect();
        for task in tasks {
            self.set_desired(changes, task, TaskState::Remove);
        }
        changes.push(change(
            ObjectKind::Service,
            id,
            &service.spec.name,
            ChangeEvent::Removed,
        ));
        Ok(ReplyValue::Done)
    }

    /// Returns to the previous specification after a failed update. Pauses the update if that
    /// specification is not valid any more.
    pub(super) fn roll_back(
        &mut self,
        changes: &mut Vec<Change>,
        id: ServiceId,
        message: &str,
    ) -> bool {
        let Some(known) = self.services.get(&id) else {
            return false;
        };
        let Some(previous) = known.previous_spec.clone() else {
            return false;
        };
        let (mut service, spec_version) = (known.clone(), known.spec_version);
        let started_at = known
            .update_status
            .as_ref()
            .and_then(|status| status.started_at);
        service.update_status = Some(rollback_started(self, message));
        service.previous_spec = None;
        let Err(error) = self.change_service(changes, service, &previous) else {
            return true;
        };
        let message = format!("update paused because it cannot be rolled back: {error}");
        let status = UpdateStatus {
            state: UpdateState::Paused,
            started_at,
            completed_at: None,
            message,
        };
        self.set_update_status(changes, id, spec_version, Some(&status))
    }

    /// Replaces the specification of an existing service.
    fn change_service(
        &mut self,
        changes: &mut Vec<Change>,
        mut service: Service,
        spec: &ServiceSpec,
    ) -> Result<(), RequestError> {
        if spec.name != service.spec.name {
            let text = "renaming services is not supported";
            return Err(RequestError::rpc(RequestErrorKind::Unimplemented, text));
        }
        if std::mem::discriminant(&spec.mode) != std::mem::discriminant(&service.spec.mode) {
            let text = "service mode change is not allowed";
            return Err(RequestError::rpc(RequestErrorKind::Unimplemented, text));
        }
        service.spec_version = self.index;
        if let Some(status) = &mut service.job_status {
            *status = JobStatus {
                iteration: status.iteration.saturating_add(1),
                last_execution: self.now,
            };
        }
        service.meta.update_spec(self.index, self.now);
        let (id, name) = (service.id, service.spec.name.clone());
        let mut updated = change(ObjectKind::Service, id, &name, ChangeEvent::Updated);
        for (name, old, new) in [
            ("replicas", replicas(&service.spec), replicas(spec)),
            ("image", image(&service.spec), image(spec)),
        ] {
            if old != new {
                updated.details.push((name.to_owned(), old, new));
            }
        }
        self.allocate_and_store(service, spec)?;
        changes.push(updated);
        Ok(())
    }

    /// Checks a specification, allocates ports and virtual IPs, releases those that are not needed
    /// any more, and stores the service.
    fn allocate_and_store(
        &mut self,
        mut service: Service,
        spec: &ServiceSpec,
    ) -> Result<(), RequestError> {
        let endpoint = spec.endpoint();
        self.check_template(spec)?;
        self.check_ports(service.id, &endpoint)?;
        if endpoint.ingress_ports().next().is_some() && ingress_network(self).is_none() {
            let text = "service needs ingress network, but no ingress network is present";
            return Err(RequestError::rpc(
                RequestErrorKind::FailedPrecondition,
                text,
            ));
        }
        service.spec = self.with_network_ids(spec)?;
        let (ports, port_pools) = self.resolve_ports(&endpoint, &service.endpoint)?;
        let leases = self.acquire(self.vip_requests(&service)).map_err(|error| {
            let reason = self.describe(&error);
            let text = format!("could not find an available IP while allocating VIP: {reason}");
            RequestError::rpc(RequestErrorKind::ResourceExhausted, text)
        })?;
        self.ports = port_pools;
        let virtual_ips = virtual_ips(self, &leases);
        for old in &service.endpoint.virtual_ips {
            let is_kept = virtual_ips.iter().any(|vip| vip.network == old.network);
            if !is_kept && self.networks.contains_key(&old.network) {
                self.release(old.network, vip_owner(service.id));
            }
        }
        service.endpoint = ServiceEndpoint {
            spec: endpoint,
            ports,
            virtual_ips,
        };
        self.services.insert(service.id, service);
        Ok(())
    }

    fn check_template(&self, spec: &ServiceSpec) -> Result<(), RequestError> {
        let Some(container) = &spec.task_template.container_spec else {
            return Err(invalid_argument("TaskSpec: missing runtime"));
        };
        if container.image.is_empty() {
            return Err(invalid_argument(
                "ContainerSpec: image reference must be provided",
            ));
        }
        PublishOn::of_service(spec).map_err(invalid_argument)?;
        for constraint in spec.task_template.constraints() {
            parse_constraint(constraint).map_err(invalid_argument)?;
        }
        for secret in &container.secrets {
            if !secret
                .secret_id
                .parse()
                .is_ok_and(|id| self.secrets.contains_key(&id))
            {
                return Err(invalid_argument(format!(
                    "secret not found: {}",
                    secret.secret_name
                )));
            }
        }
        for config in &container.configs {
            if !config
                .config_id
                .parse()
                .is_ok_and(|id| self.configs.contains_key(&id))
            {
                return Err(invalid_argument(format!(
                    "config not found: {}",
                    config.config_name
                )));
            }
        }
        Ok(())
    }

    /// The specification with ids of networks instead of names.
    fn with_network_ids(&self, spec: &ServiceSpec) -> Result<ServiceSpec, RequestError> {
        let mut spec = spec.clone();
        let on_host = spec.task_networks().iter().any(NetworkTarget::is_host);
        if on_host && (spec.task_networks().len() > 1 || !spec.endpoint().ports.is_empty()) {
            return Err(invalid_argument(
                "a service on the host network can have no other network and publish no ports: its programs listen on the node itself",
            ));
        }
        let targets = spec
            .task_template
            .networks
            .iter_mut()
            .chain(&mut spec.networks);
        for target in targets.filter(|target| !target.is_host()) {
            target.target = self.target_network(target)?.to_string();
        }
        Ok(spec)
    }

    fn target_network(&self, target: &NetworkTarget) -> Result<NetworkId, RequestError> {
        let by_id = target
            .target
            .parse()
            .ok()
            .and_then(|id: NetworkId| self.networks.get(&id));
        let found = by_id.or_else(|| self.networks.find(&Key::Name(target.target.clone())).next());
        let Some(network) = found else {
            return Err(not_found(ObjectKind::Network, &target.target));
        };
        if network.is_ingress() {
            let name = &network.spec.name;
            let text =
                format!("Service cannot be explicitly attached to the ingress network {name:?}");
            return Err(invalid_argument(text));
        }
        if self.ipam.subnets(&network_key(network.id)).is_empty() {
            return Err(not_found(ObjectKind::Network, &target.target));
        }
        Ok(network.id)
    }
}

fn replicas(spec: &ServiceSpec) -> String {
    spec.replicas()
        .map(|replicas| replicas.to_string())
        .unwrap_or_default()
}

fn image(spec: &ServiceSpec) -> String {
    spec.task_template
        .container_spec
        .as_ref()
        .map(|container| container.image.clone())
        .unwrap_or_default()
}

fn rollback_started(state: &State, message: &str) -> UpdateStatus {
    UpdateStatus {
        state: UpdateState::RollbackStarted,
        started_at: Some(state.now),
        completed_at: None,
        message: message.to_owned(),
    }
}
