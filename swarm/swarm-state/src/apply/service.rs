//! Creates, updates and removes services.

use std::sync::Arc;

use overlay_ipam::{IpamError, Lease};

use super::address::{network_key, request, task_networks, vip_owner, virtual_ips};
use super::names::check_dns_name;
use super::{check_version, failed_precondition, invalid_argument, not_found};
use crate::constraint::parse_constraint;
use crate::object::{JobStatus, Meta, Service, ServiceEndpoint, UpdateState, UpdateStatus};
use crate::spec::{EndpointMode, LbPolicy, NetworkTarget, PublishMode, PublishOn, ServiceSpec};
use crate::table::Key;
use crate::{
    Change, ClusterVersion, NetworkId, ObjectKind, ReplyValue, RequestError, RequestErrorKind,
    ServiceId, State,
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
            meta: Meta::new(self.index, self.now, self.leader_clock),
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
        if let Some(nodes) = self.left_data.claim(id, spec) {
            self.data_nodes.insert(id, nodes);
        }

        changes.push(Change::created(ObjectKind::Service, id, &spec.name));
        Ok(self.with_bypass_warnings(self.audit_warning(id), &[id]))
    }

    /// With `rollback`, the service returns to its previous specification, and `spec` is ignored.
    pub(super) fn update_service(
        &mut self,
        changes: &mut Vec<Change>,
        id: ServiceId,
        version: u64,
        spec: &ServiceSpec,
        rollback: bool,
    ) -> Result<ReplyValue, RequestError> {
        let known = self
            .services
            .get(&id)
            .ok_or_else(|| not_found(ObjectKind::Service, id))?;
        check_version(version, known.meta)?;

        let new_spec = match (rollback, &known.previous_spec) {
            (false, _) => spec.clone(),
            (true, Some(previous)) => previous.clone(),
            (true, None) => {
                let text = format!("service {id} does not have a previous spec");
                return Err(failed_precondition(text));
            }
        };

        // The next plan starts a rolling update if needed. Jobs are simply run again.
        let mut service = known.clone();
        service.update_status = if rollback && !known.spec.mode.is_job() {
            Some(rollback_started(self, "manually requested rollback"))
        } else {
            None
        };
        service.previous_spec = Some(known.spec.clone());

        self.change_service(changes, service, &new_spec)?;
        let warning = changes
            .iter()
            .find_map(Change::policy_warning)
            .or_else(|| self.audit_warning(id));
        Ok(self.with_bypass_warnings(warning, &[id]))
    }

    pub(super) fn remove_service(
        &mut self,
        changes: &mut Vec<Change>,
        id: ServiceId,
    ) -> Result<ReplyValue, RequestError> {
        let service = self
            .services
            .share(&id)
            .ok_or_else(|| not_found(ObjectKind::Service, id))?;
        self.retire_service(&service);
        self.leave_data(&service);
        self.services.remove(&id);

        self.release_ports(&service.endpoint);
        self.release_members(&service);
        self.touch_policies_naming(&service.spec.name);
        self.update_dormant(&[Arc::clone(&service)]);
        self.remove_tasks_of(changes, id);

        changes.push(Change::removed(ObjectKind::Service, id, &service.spec.name));
        Ok(ReplyValue::Done)
    }

    /// Reverts to the previous specification after a failed update, unless the service has changed
    /// since `spec_version`. Pauses the update if that specification is no longer valid.
    pub(super) fn roll_back(
        &mut self,
        changes: &mut Vec<Change>,
        id: ServiceId,
        spec_version: u64,
        message: &str,
    ) -> bool {
        let Some(known) = self.services.get(&id) else {
            return false;
        };
        if known.spec_version != spec_version {
            return false;
        }
        let Some(previous) = known.previous_spec.clone() else {
            return false;
        };
        let started_at = known.update_started_at();

        // Discard the failed specification, so that `docker service rollback` cannot start it
        // again.
        let mut service = known.clone();
        service.update_status = Some(rollback_started(self, message));
        service.previous_spec = None;
        let Err(error) = self.change_service(changes, service, &previous) else {
            return true;
        };

        // For example, a network or secret of the previous specification was removed.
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
        // Each update of a job starts a new run.
        if let Some(status) = &mut service.job_status {
            *status = JobStatus {
                iteration: status.iteration.saturating_add(1),
                last_execution: self.now,
            };
        }
        service
            .meta
            .update_spec(self.index, self.now, self.leader_clock);

        let mut change = Change::updated(ObjectKind::Service, service.id, &service.spec.name);
        change.add_detail_if_changed("replicas", replicas(&service.spec), replicas(spec));
        change.add_detail_if_changed("image", image(&service.spec), image(spec));

        let id = service.id;
        let policy_before = self.policy_summary(id);
        self.allocate_and_store(service, spec)?;

        change.add_policy(policy_before, self.policy_summary(id));
        changes.push(change);
        Ok(())
    }

    /// Validates a specification, allocates and releases ports and virtual IPs to match it, and stores
    /// the service.
    fn allocate_and_store(
        &mut self,
        mut service: Service,
        spec: &ServiceSpec,
    ) -> Result<(), RequestError> {
        // The check before the proposal sees neither concurrent requests nor automatic rollbacks.
        if self.has_reached(ClusterVersion::V0_4) {
            self.check_task_limits(service.id, spec)?;
        }

        let endpoint = spec.endpoint();
        self.check_template(spec)?;
        self.check_ports(service.id, &endpoint)?;
        self.check_host_ports(spec, &service.endpoint)?;
        if endpoint.has_ingress_ports() && self.ingress().is_none() {
            let text = "service needs ingress network, but no ingress network is present";
            return Err(failed_precondition(text));
        }

        service.spec = self.with_network_ids(spec)?;
        self.check_engine_networks(&service.spec)?;
        self.check_names_are_free(&service)?;
        self.check_fixed_addresses(&service)?;

        // The ports come from a copy of the pools. `acquire_for_service` is the first step that changes the
        // state and the last one that can fail.
        let (ports, port_pools) = self.resolve_ports(&endpoint, &service.endpoint)?;
        let leases = self.acquire_for_service(&service).map_err(|error| {
            let reason = self.describe(&error);
            let text = format!("could not find an available IP while allocating VIP: {reason}");
            RequestError::rpc(RequestErrorKind::ResourceExhausted, text)
        })?;
        self.ports = port_pools;

        // The service keeps its VIPs in the networks that it stays in. Release the others.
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
        self.update_members(&service, &leases);

        // Attachments are affected by the names that the service had as well as by those that it has now.
        let id = service.id;
        let before = self.services.share(&id);
        self.services.insert(id, service);
        let versions: Vec<_> = before.into_iter().chain(self.services.share(&id)).collect();
        self.touch_policies_naming(&spec.name);
        self.update_dormant(&versions);
        self.update_attachment_names(&versions);
        Ok(())
    }

    /// Allocates the virtual IPs, and the ingress addresses of the members. After an error the
    /// allocator is unchanged.
    fn acquire_for_service(&mut self, service: &Service) -> Result<Vec<Lease>, IpamError> {
        let fixed = service.spec.fixed_addresses();

        // `prepare_fixed_vips` changes the allocator before the request can fail, so keep a copy to restore.
        let ipam_before = (!fixed.virtual_ips.is_empty()).then(|| self.ipam.clone());

        let mut requests = Vec::new();
        if service.spec.endpoint().mode() == EndpointMode::Vip {
            for network in task_networks(self, service) {
                let mut request = request(network.id, &vip_owner(service.id))
                    .with_addrs(self.prepare_fixed_vips(service, network.id));
                request.avoid = fixed.task_ranges.clone();
                requests.push(request);
            }
        }
        requests.extend(self.member_requests(service));

        let leases = self.acquire(requests);
        if leases.is_err()
            && let Some(ipam) = ipam_before
        {
            self.ipam = ipam;
        }
        leases
    }

    /// Marks the services as changed whose `allow-from` means `name` in their own stack. Such an entry is
    /// void while another stack has that name, so their assignments have to be rebuilt.
    pub(super) fn touch_policies_naming(&mut self, name: &str) {
        let servers = self.services.find(&Key::Client(name.to_owned()));
        for id in servers.map(|server| server.id).collect::<Vec<_>>() {
            self.services.get_mut(&id); // marks the service as changed
        }
    }

    fn check_template(&self, spec: &ServiceSpec) -> Result<(), RequestError> {
        let Some(container) = &spec.task_template.container_spec else {
            return Err(invalid_argument("TaskSpec: missing runtime"));
        };

        spec.check_members().map_err(invalid_argument)?;
        PublishOn::of_service(spec).map_err(invalid_argument)?;
        LbPolicy::of_service(spec).map_err(invalid_argument)?;
        spec.check_access().map_err(invalid_argument)?;
        for constraint in spec.task_template.constraints() {
            parse_constraint(constraint).map_err(invalid_argument)?;
        }

        for secret in &container.secrets {
            let id = secret.secret_id.parse();
            if !id.is_ok_and(|id| self.secrets.contains_key(&id)) {
                return Err(invalid_argument(format!(
                    "secret not found: {}",
                    secret.secret_name
                )));
            }
        }
        for config in &container.configs {
            let id = config.config_id.parse();
            if !id.is_ok_and(|id| self.configs.contains_key(&id)) {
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

        // In the network `host`, a port in host mode only tells the scheduler that the task occupies it.
        let uses_mesh = spec
            .endpoint()
            .ports
            .iter()
            .any(|port| port.mode() != PublishMode::Host);
        if spec.uses_host_network() && (spec.task_networks().len() > 1 || uses_mesh) {
            return Err(invalid_argument(
                "a service on the host network can have no other network and publish no ports in the routing mesh: its programs listen on the node itself",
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

    pub(super) fn target_network(&self, target: &NetworkTarget) -> Result<NetworkId, RequestError> {
        if let Some(network) = self.engine_network(&target.target) {
            return Ok(network.id);
        }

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
