//! Rejects requests with labels that would be ignored.

use crate::spec::{LabelPlace, Labels, ServiceSpec};
use crate::{Operation, RequestError, RequestErrorKind};

/// Checks the labels that an operation sets with [`LabelPlace::check`].
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "few operations carry labels"
)]
pub(crate) fn check_labels(operation: &Operation) -> Result<(), RequestError> {
    let labels = match operation {
        Operation::CreateService { spec, .. }
        | Operation::UpdateService {
            spec,
            rollback: false,
            ..
        } => {
            return check_service(spec);
        }
        Operation::CreateNetwork { spec, .. } if !spec.ingress && !spec.is_of_engine() => {
            return check_all(LabelPlace::Network, &spec.labels);
        }
        Operation::CreateNetwork { spec, .. } => &spec.labels,
        Operation::CreateSecret { spec, .. } => &spec.labels,
        Operation::CreateConfig { spec, .. } => &spec.labels,
        Operation::UpdateSecret { labels, .. } | Operation::UpdateConfig { labels, .. } => labels,
        Operation::UpdateNode { spec, .. } => &spec.labels,
        Operation::InitCluster { cluster, .. } => &cluster.spec.labels,
        Operation::UpdateCluster { spec, .. } => &spec.labels,
        _ => return Ok(()),
    };
    check_all(LabelPlace::Other, labels)
}

fn check_service(spec: &ServiceSpec) -> Result<(), RequestError> {
    check_all(LabelPlace::Service, &spec.labels)?;
    if !spec.has_valid_data_hosts() {
        let text =
            "label migrated.nodes must list replicas and their hosts, such as 1=node01,2=node02";
        return Err(RequestError::rpc(RequestErrorKind::InvalidArgument, text));
    }

    check_all(LabelPlace::Task, &only_on_containers(spec))?;
    check_all(LabelPlace::Other, &on_volumes(spec))
}

/// The labels of the volumes that a service's tasks create.
fn on_volumes(spec: &ServiceSpec) -> Labels {
    spec.task_template
        .mounts()
        .iter()
        .flat_map(|mount| &mount.volume_options)
        .flat_map(|volume| volume.labels.clone())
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

fn check_all(place: LabelPlace, labels: &Labels) -> Result<(), RequestError> {
    for (key, value) in labels {
        place
            .check(key, value)
            .map_err(|error| RequestError::rpc(RequestErrorKind::InvalidArgument, error))?;
    }
    Ok(())
}
