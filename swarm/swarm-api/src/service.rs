//! Services.

use swarm_state::object::{Meta, Service, UpdateState, UpdateStatus};
use swarm_state::spec::{
    EndpointMode, EndpointSpec, FailureAction, Nanos, PortConfig, RestartCondition, ServiceSpec,
    UpdateConfig, UpdateOrder,
};
use swarm_state::{State, Timestamp, api_objects};

use crate::VersionView;

api_objects! {
    /// A service.
    pub struct ServiceView {
        id: String = "ID" or Zero,
        version: VersionView = "Version" or Zero,
        created_at: Timestamp = "CreatedAt" or Zero,
        updated_at: Timestamp = "UpdatedAt" or Zero,
        spec: ServiceSpec = "Spec" or Zero,
        previous_spec: Option<ServiceSpec> = "PreviousSpec",
        endpoint: EndpointView = "Endpoint" or Zero,
        update_status: Option<UpdateStatusView> = "UpdateStatus",
        service_status: Option<ServiceStatusView> = "ServiceStatus",
        /// Present for jobs only.
        job_status: Option<JobStatusView> = "JobStatus",
    }

    /// Ports and virtual IPs of a service.
    pub struct EndpointView {
        spec: EndpointSpec = "Spec" or Zero,
        ports: Vec<PortConfig> = "Ports",
        virtual_ips: Vec<VirtualIpView> = "VirtualIPs",
    }

    /// A virtual IP of a service.
    pub struct VirtualIpView {
        network_id: String = "NetworkID" or Zero,
        addr: String = "Addr" or Zero,
    }

    /// Status of the last update.
    pub struct UpdateStatusView {
        state: Option<UpdateState> = "State",
        started_at: Option<Timestamp> = "StartedAt",
        completed_at: Option<Timestamp> = "CompletedAt",
        message: String = "Message" or Zero,
    }

    /// Task counts, included for requests with `?status=true`.
    pub struct ServiceStatusView {
        running_tasks: u64 = "RunningTasks" or Zero,
        desired_tasks: u64 = "DesiredTasks" or Zero,
        completed_tasks: u64 = "CompletedTasks" or Zero,
    }

    /// The last execution of a job.
    pub struct JobStatusView {
        /// Matches that of this execution's tasks.
        job_iteration: VersionView = "JobIteration" or Zero,
        last_execution: Timestamp = "LastExecution" or Zero,
    }
}

impl ServiceView {
    /// Presents a service.
    pub fn new(service: &Service) -> Self {
        // For a service in DNS round-robin mode without ports, Docker allocates no endpoint and
        // shows an empty specification.
        let is_dnsrr = service.endpoint.spec.mode() == EndpointMode::Dnsrr;
        let endpoint_spec = if is_dnsrr && service.endpoint.ports.is_empty() {
            EndpointSpec::default()
        } else {
            with_endpoint_defaults(service.endpoint.spec.clone())
        };
        let virtual_ips = service
            .endpoint
            .virtual_ips
            .iter()
            .map(|vip| VirtualIpView {
                network_id: vip.network.to_string(),
                addr: vip.addr.to_string(),
                ..VirtualIpView::default()
            });

        Self {
            id: service.id.to_string(),
            version: service.meta.version.into(),
            created_at: service.meta.created_date(),
            updated_at: service.meta.updated_date(),
            spec: with_fixed_values(&service.spec),
            previous_spec: service.previous_spec.as_ref().map(with_fixed_values),
            endpoint: EndpointView {
                spec: endpoint_spec,
                ports: with_port_defaults(service.endpoint.ports.clone()),
                virtual_ips: virtual_ips.collect(),
                ..EndpointView::default()
            },
            update_status: service
                .update_status
                .as_ref()
                .map(|status| update_status(status, &service.meta)),
            service_status: None,
            job_status: service.job_status.as_ref().map(|status| JobStatusView {
                job_iteration: status.iteration.into(),
                last_execution: service.meta.date_of(status.last_execution),
                ..JobStatusView::default()
            }),
            ..Self::default()
        }
    }

    /// The state of the last update, if there was one.
    pub fn update_state(&self) -> Option<UpdateState> {
        self.update_status.as_ref()?.state
    }

    /// The current run of a job.
    pub fn job_iteration(&self) -> Option<&VersionView> {
        Some(&self.job_status.as_ref()?.job_iteration)
    }

    /// Adds the task counts, treating member attachments as tasks.
    #[must_use]
    pub fn with_status(mut self, state: &State, service: &Service) -> Self {
        let counts = state.replica_counts(service);
        self.service_status = Some(ServiceStatusView {
            running_tasks: counts.running,
            desired_tasks: counts.desired,
            completed_tasks: counts.completed,
            ..ServiceStatusView::default()
        });
        self
    }

    /// Adds default values to the specification, for requests with `?insertDefaults=true`.
    #[must_use]
    pub fn with_defaults(mut self) -> Self {
        let template = &mut self.spec.task_template;
        if let Some(container) = &mut template.container_spec {
            container.stop_grace_period = Some(container.stop_grace_period());
        }

        let mut policy = template.restart_policy();
        policy.condition.get_or_insert(RestartCondition::Any);
        policy.delay = Some(policy.delay());
        policy.max_attempts.get_or_insert(0);
        template.restart_policy = Some(policy);

        // A job cannot have an update config, and clients send this response back in updates.
        if !self.spec.mode.is_job() {
            insert_update_defaults(&mut self.spec.update_config);
            insert_update_defaults(&mut self.spec.rollback_config);
        }

        let endpoint = self.spec.endpoint_spec.get_or_insert_default();
        endpoint.mode.get_or_insert(EndpointMode::Vip);
        self
    }
}

fn insert_update_defaults(config: &mut Option<UpdateConfig>) {
    let config = config.get_or_insert_with(|| UpdateConfig {
        parallelism: 1,
        ..UpdateConfig::default()
    });

    config.failure_action.get_or_insert(FailureAction::Pause);
    config.order.get_or_insert(UpdateOrder::StopFirst);
    if config.monitor.is_none_or(|monitor| monitor.0 <= 0) {
        config.monitor = Some(Nanos::from_secs(5));
    }
}

/// Adds the values that Docker adds to every specification.
///
/// Docker's Go client dereferences the mode's counts and the `File` of secrets and configs without a nil
/// check, so they must be present.
fn with_fixed_values(spec: &ServiceSpec) -> ServiceSpec {
    let mut spec = spec.clone();

    // Registry credentials are stored with the spec, but must never be returned to clients.
    spec.registry_auth = None;

    move_networks_into_template(&mut spec);
    spec.mode.fill_defaults();
    spec.endpoint_spec = spec.endpoint_spec.map(with_endpoint_defaults);
    if spec.task_template.runtime.is_empty() {
        spec.task_template.runtime = RUNTIME.to_owned();
    }

    if let Some(container) = &mut spec.task_template.container_spec {
        if container.isolation.is_empty() {
            container.isolation = DEFAULT_ISOLATION.to_owned();
        }
        for secret in &mut container.secrets {
            secret.file.get_or_insert_default();
        }
        for config in &mut container.configs {
            // A config for the runtime, such as a credential spec, is not a file.
            if config.runtime.is_none() {
                config.file.get_or_insert_default();
            }
        }
    }
    spec
}

/// Moves the deprecated top-level `Networks` into the task template. Newer clients don't know the old field,
/// so their next update would otherwise drop the networks.
pub fn move_networks_into_template(spec: &mut ServiceSpec) {
    spec.task_template.networks = spec.task_networks().to_vec();
    spec.networks.clear();
}

/// Fills in the defaults, because clients such as Traefik compare these values literally.
fn with_endpoint_defaults(mut spec: EndpointSpec) -> EndpointSpec {
    spec.mode.get_or_insert_default();
    spec.ports = with_port_defaults(spec.ports);
    spec
}

fn with_port_defaults(mut ports: Vec<PortConfig>) -> Vec<PortConfig> {
    for port in &mut ports {
        port.protocol.get_or_insert_default();
        port.publish_mode.get_or_insert_default();
    }
    ports
}

/// Removes the values that [`ServiceView`] adds. Clients send them back in updates, where they must
/// not count as a change.
pub fn without_fixed_values(mut spec: ServiceSpec) -> ServiceSpec {
    if spec.task_template.runtime == RUNTIME {
        spec.task_template.runtime.clear();
    }
    if let Some(container) = &mut spec.task_template.container_spec
        && container.isolation == DEFAULT_ISOLATION
    {
        container.isolation.clear();
    }
    spec
}

fn update_status(status: &UpdateStatus, meta: &Meta) -> UpdateStatusView {
    UpdateStatusView {
        state: Some(status.state),
        started_at: status.started_at.map(|time| meta.date_of(time)),
        completed_at: status.completed_at.map(|time| meta.date_of(time)),
        message: status.message.clone(),
        ..UpdateStatusView::default()
    }
}

const RUNTIME: &str = "container";
const DEFAULT_ISOLATION: &str = "default";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_specification_that_is_sent_back_is_unchanged() {
        let spec: ServiceSpec =
            serde_json::from_str(r#"{"Name":"web","Mode":{"Replicated":{"Replicas":1}},"TaskTemplate":{"ContainerSpec":{"Image":"x"}}}"#).unwrap();
        assert_ne!(with_fixed_values(&spec), spec);
        assert_eq!(without_fixed_values(with_fixed_values(&spec)), spec);
    }

    #[test]
    fn published_ports_have_all_fields() {
        let spec =
            serde_json::from_str(r#"{"Ports":[{"TargetPort":80,"PublishedPort":8080}]}"#).unwrap();
        let shown = serde_json::to_value(with_endpoint_defaults(spec)).unwrap();
        let port = serde_json::json!({"Protocol": "tcp", "TargetPort": 80, "PublishedPort": 8080, "PublishMode": "ingress"});
        assert_eq!(shown, serde_json::json!({"Mode": "vip", "Ports": [port]}));
    }

    #[test]
    fn the_zero_values_of_older_dockers_are_read() {
        let json = r#"{"UpdateStatus":{"StartedAt":"0001-01-01T00:00:00Z"},"Endpoint":{"VirtualIPs":[{}]}}"#;
        let service: ServiceView = serde_json::from_str(json).unwrap();
        assert_eq!(service.update_state(), None);
    }
}
