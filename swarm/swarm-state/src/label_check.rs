//! Rejects requests with labels that would be ignored.

use crate::spec::migrated::MIGRATED;
use crate::spec::{LabelPlace, Labels, ServiceSpec, shutdown_delay};
use crate::{Operation, RequestError, RequestErrorKind, State};

impl State {
    /// Checks the labels that an operation adds or changes. Those that the object already has are
    /// accepted, so that it can still be scaled or drained after an upgrade.
    ///
    /// Call this before proposing. It cannot be part of [`apply`](Self::apply), where managers of all
    /// versions have to agree.
    ///
    /// # Errors
    /// `InvalidArgument` if a label fails [`LabelPlace::check`]. `FailedPrecondition` if a node is too
    /// old for a policy, or if a name in another service's policy would change its meaning.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "few operations carry labels"
    )]
    pub fn check_labels(&self, operation: &Operation) -> Result<(), RequestError> {
        self.check_policy_support(operation)?;
        if let Some(action) = newer_feature(operation) {
            self.check_all_nodes_can(action)?;
        }

        let (labels, before) = match operation {
            Operation::CreateService { spec, .. } => {
                self.check_takeover(spec)?;
                return check_service(spec, None);
            }
            Operation::UpdateService {
                id,
                spec,
                rollback: false,
                ..
            } => {
                self.check_takeover(spec)?;
                return check_service(spec, self.service(*id).map(|service| &service.spec));
            }
            Operation::CreateNetwork { spec, .. } if !spec.ingress && !spec.is_of_engine() => {
                return check_new(LabelPlace::Network, &spec.labels, None);
            }
            Operation::CreateNetwork { spec, .. } => (&spec.labels, None),
            Operation::CreateSecret { spec, .. } => (&spec.labels, None),
            Operation::CreateConfig { spec, .. } => (&spec.labels, None),
            Operation::UpdateSecret { id, labels, .. } => {
                (labels, self.secret(*id).map(|secret| &secret.spec.labels))
            }
            Operation::UpdateConfig { id, labels, .. } => {
                (labels, self.config(*id).map(|config| &config.spec.labels))
            }
            Operation::UpdateNode { id, spec, .. } => {
                (&spec.labels, self.node(*id).map(|node| &node.spec.labels))
            }
            Operation::UpdateCluster { spec, .. } => (
                &spec.labels,
                self.cluster().map(|cluster| &cluster.spec.labels),
            ),
            _ => return Ok(()),
        };
        check_new(LabelPlace::Other, labels, before)
    }
}

/// What an operation asks of nodes that older ones would ignore.
fn newer_feature(operation: &Operation) -> Option<&'static str> {
    if let Operation::CreateNetwork { spec, .. } = operation {
        return spec.is_of_engine().then_some("use this network driver");
    }

    let (Operation::CreateService { spec, .. } | Operation::UpdateService { spec, .. }) = operation
    else {
        return None;
    };
    if spec.labels.contains_key(MIGRATED) {
        return Some("keep a migrated service with its data");
    }
    if spec.task_template.has_generic_resources() {
        return Some("assign generic resources");
    }
    (!shutdown_delay(&spec.labels).is_zero()).then_some("apply a shutdown delay")
}

fn check_service(spec: &ServiceSpec, before: Option<&ServiceSpec>) -> Result<(), RequestError> {
    check_new(
        LabelPlace::Service,
        &spec.labels,
        before.map(|before| &before.labels),
    )?;
    if !spec.has_valid_data_hosts() {
        let text =
            "label migrated.nodes must list replicas and their hosts, such as 1=node01,2=node02";
        return Err(RequestError::rpc(RequestErrorKind::InvalidArgument, text));
    }
    spec.check_audit()
        .map_err(|error| RequestError::rpc(RequestErrorKind::InvalidArgument, error))?;
    check_new(
        LabelPlace::Task,
        &only_on_containers(spec),
        before.map(only_on_containers).as_ref(),
    )?;
    check_new(
        LabelPlace::Other,
        &on_volumes(spec),
        before.map(on_volumes).as_ref(),
    )
}

/// The labels of the volumes that a service's tasks create.
fn on_volumes(spec: &ServiceSpec) -> Labels {
    spec.task_template
        .container_spec
        .iter()
        .filter_map(|container| container.extra.get("Mounts")?.as_array())
        .flatten()
        .filter_map(|mount| mount.pointer("/VolumeOptions/Labels")?.as_object())
        .flatten()
        .filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned())))
        .collect()
}

/// Stack files often give a service and its containers the same labels, which is harmless.
fn only_on_containers(spec: &ServiceSpec) -> Labels {
    let Some(container) = &spec.task_template.container_spec else {
        return Labels::new();
    };

    let mut labels = container.labels.clone();
    labels.retain(|key, _| !spec.labels.contains_key(key));
    labels
}

fn check_new(
    place: LabelPlace,
    labels: &Labels,
    before: Option<&Labels>,
) -> Result<(), RequestError> {
    for (key, value) in labels {
        if before.and_then(|before| before.get(key)) != Some(value) {
            place
                .check(key, value)
                .map_err(|error| RequestError::rpc(RequestErrorKind::InvalidArgument, error))?;
        }
    }
    Ok(())
}
