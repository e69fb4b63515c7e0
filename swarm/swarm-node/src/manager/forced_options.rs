//! Handles the non-address options of `docker swarm init --force-new-cluster`. Each is either applied or
//! rejected, never ignored. Clients send zero, `false` or nothing for an option that was not given.

use serde::Deserialize;
use serde_json::Value;
use swarm_diagnosis::wording::{Setting, wording};
use swarm_state::{
    Operation, RequestError,
    object::Cluster,
    spec::{NodeSpec, SwarmSpec},
};

use super::{DEFAULT_SUBNET_SIZE, Manager};
use crate::{
    config::InitRequest,
    errors::{internal, invalid_argument},
    launch::parse_availability,
    worker::Worker,
};

/// Rejects options that cannot change in an existing swarm. `cluster` is `None` if the manager is not running.
pub(crate) fn check_options(
    request: &InitRequest,
    cluster: Option<&Cluster>,
) -> Result<(), RequestError> {
    // Destructure without `..`, so that adding an option breaks the build until it is handled here.
    let InitRequest {
        listen_addr: _,
        advertise_addr: _,
        data_path_addr: _,
        data_path_port,
        default_pools,
        subnet_size,
        availability,
        spec: _,
        force_new_cluster: _,
        replace: _,
    } = request;
    parse_availability(availability)?;

    if *data_path_port != 0
        && cluster.is_none_or(|cluster| cluster.data_path_port != *data_path_port)
    {
        return Err(unchangeable(Setting::DataPathPort));
    }
    if !default_pools.is_empty()
        && cluster.is_none_or(|cluster| cluster.default_pools != *default_pools)
    {
        return Err(unchangeable(Setting::AddressPool));
    }

    // The Docker CLI sends its default even if the option was not given.
    let has_subnet_size = ![0, DEFAULT_SUBNET_SIZE].contains(subnet_size);
    if has_subnet_size && cluster.is_none_or(|cluster| cluster.subnet_size != *subnet_size) {
        return Err(unchangeable(Setting::SubnetSize));
    }
    Ok(())
}

/// Applies the swarm and node settings. The node must already be the leader.
pub(crate) async fn apply_options(
    manager: &Manager,
    worker: &Worker,
    request: &InitRequest,
) -> Result<(), RequestError> {
    let applied = async {
        update_cluster(manager, worker, &request.spec).await?;
        update_availability(manager, worker, &request.availability).await
    };

    applied.await.map_err(|error| {
        let text = wording().options_not_applied(&wording().message(&error));
        RequestError::new(error.kind, text)
    })
}

fn unchangeable(setting: Setting) -> RequestError {
    invalid_argument(wording().unchangeable(&wording().setting(setting)))
}

async fn update_cluster(
    manager: &Manager,
    worker: &Worker,
    options: &SwarmSpec,
) -> Result<(), RequestError> {
    let Some(cluster) = manager.read(|state| state.cluster().cloned()) else {
        return Err(internal("the state contains no cluster"));
    };
    let spec = merge(&cluster.spec, options).map_err(internal)?;
    if spec == cluster.spec {
        return Ok(());
    }

    let update = Operation::UpdateCluster {
        version: cluster.meta.version,
        spec: Box::new(spec),
        tokens: None,
    };
    manager.submit(worker, update).await.map(drop)
}

async fn update_availability(
    manager: &Manager,
    worker: &Worker,
    option: &str,
) -> Result<(), RequestError> {
    if option.is_empty() {
        return Ok(());
    }

    let id = manager.node;
    let Some(own) = manager.read(|state| state.node(id).cloned()) else {
        return Err(internal("the state does not contain this node"));
    };
    let update = Operation::UpdateNode {
        id,
        version: own.meta.version,
        spec: NodeSpec {
            availability: parse_availability(option)?,
            ..own.spec
        },
    };
    manager.submit(worker, update).await.map(drop)
}

/// Overlays the non-default values of `options` on `present`. Going through JSON covers fields that are added
/// later.
fn merge(present: &SwarmSpec, options: &SwarmSpec) -> serde_json::Result<SwarmSpec> {
    let mut merged = serde_json::to_value(present)?;
    let unset = serde_json::to_value(SwarmSpec::default())?;
    overwrite(&mut merged, serde_json::to_value(options)?, &unset);
    SwarmSpec::deserialize(&merged)
}

fn overwrite(target: &mut Value, given: Value, unset: &Value) {
    match (target, given) {
        (Value::Object(target), Value::Object(fields)) => {
            for (name, value) in fields {
                let unset = unset.get(&name).unwrap_or(&Value::Null);
                if value != *unset {
                    overwrite(target.entry(name).or_insert(Value::Null), value, unset);
                }
            }
        }
        (target, given) => *target = given,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use swarm_state::ClusterId;

    use super::*;

    #[test]
    fn given_settings_replace_the_present_ones_and_the_others_stay() {
        let present = spec(json!({"Raft": {"SnapshotInterval": 77}})).with_defaults();
        let options = spec(json!({
            "Orchestration": {"TaskHistoryRetentionLimit": 0},
            "Raft": {"ElectionTick": 0},
            "EncryptionConfig": {"AutoLockManagers": true},
        }));

        let mut expected = present.clone();
        expected.orchestration.task_history_retention_limit = Some(0);
        expected.encryption_config.auto_lock_managers = true;
        assert_eq!(merge(&present, &options).unwrap(), expected);
        assert_eq!(merge(&expected, &SwarmSpec::default()).unwrap(), expected);
    }

    #[test]
    fn settings_of_the_networks_are_accepted_only_if_they_stay() {
        assert!(accepts(|request| request.data_path_port = 4789));
        assert!(accepts(|request| request.subnet_size = 24));
        assert!(!accepts(|request| request.data_path_port = 5000));
        assert!(!accepts(|request| request.subnet_size = 26));
        assert!(!accepts(
            |request| request.default_pools = vec!["10.9.0.0/16".parse().unwrap()]
        ));
        assert!(!accepts(|request| request.availability = "maybe".to_owned()));
    }

    fn spec(json: Value) -> SwarmSpec {
        serde_json::from_value(json).unwrap()
    }

    /// Whether a new cluster accepts the default request with this change.
    fn accepts(change: fn(&mut InitRequest)) -> bool {
        let cluster = Cluster::new(ClusterId::from_random([1; 16]));
        let mut request = InitRequest::default();
        change(&mut request);
        check_options(&request, Some(&cluster)).is_ok()
    }
}
