//! Imports the settings of the swarm and of its nodes. Only defaults are ever overwritten.

use swarm_api::NodeView;
use swarm_node::unstable::shell;
use swarm_state::spec::{Availability, NodeSpec, SwarmSpec};

use super::pass::{Comparison, Mode, Pass};
use super::progress::without_progress;
use crate::migrate::error::MigrateError;
use crate::migrate::report::Status;
use crate::migrate::snapshot::{Node, init_options};

pub(super) async fn import_settings(pass: &mut Pass<'_>) -> Result<(), MigrateError> {
    let Pass {
        swarm, snapshot, ..
    } = *pass;
    let default = SwarmSpec::default().with_defaults();
    let wanted = without_progress(snapshot.swarm.spec.clone()).with_defaults();
    for (name, copy) in SETTINGS {
        if agree(copy, &wanted, &default) {
            continue;
        }

        let compare = async || {
            let current = without_progress(swarm.settings().await?.spec).with_defaults();
            Ok(if agree(copy, &current, &wanted) {
                Comparison::Same
            } else if agree(copy, &current, &default) {
                Comparison::Missing
            } else {
                Comparison::Different("its value".to_owned())
            })
        };
        let change = |spec: &mut SwarmSpec| {
            // The labels hold the progress of the import, so none may be dropped.
            let labels = spec.labels.clone();
            copy(spec, wanted.clone());
            spec.labels.extend(labels);
        };
        let update = async || Ok(swarm.update("/swarm", change).await?);
        pass.ensure(&format!("setting/{name}"), compare, update)
            .await?;
    }

    let wanted = init_options(&snapshot.swarm);
    let current = init_options(&swarm.settings().await?);
    if pass.mode != Mode::Rehearse && !wanted.is_empty() && wanted != current {
        let detail = format!("unlike this swarm, the old one was created with{wanted}");
        pass.report.add(Status::Differs, "swarm", detail);
    }
    Ok(())
}

pub(super) async fn import_nodes(pass: &mut Pass<'_>) -> Result<(), MigrateError> {
    let Pass {
        swarm, snapshot, ..
    } = *pass;
    let nodes = swarm.nodes().await?;
    let is_unused = swarm.services(&[]).await?.is_empty();
    for old in snapshot.current_nodes() {
        let object = format!("node/{}", old.host);
        if pass.skips(&object) {
            continue;
        }

        let namesakes: Vec<&Node> = nodes
            .iter()
            .filter(|node| node.is_ready && node.host == old.host)
            .collect();
        let [new] = namesakes.as_slice() else {
            report_unmatched(pass, old, namesakes.len());
            continue;
        };

        // Draining a node that has tasks would separate them from their volumes.
        let mut wanted = new.spec.clone();
        wanted.labels.clone_from(&old.spec.labels);
        if is_unused && wanted.availability == Availability::Active {
            wanted.availability = old.spec.availability;
        }
        let (role, availability) = (old.spec.role, old.spec.availability);
        if (role, availability) != (wanted.role, wanted.availability) {
            let host = &old.host;
            let command = shell!(
                "docker node update --role {role} --availability {availability} {host}",
                role,
                availability,
                host
            );
            pass.report.steps.push(format!(
                "{host} had another role or availability. Unless you meant to change that, run `{command}`."
            ));
        }

        let path = format!("/nodes/{}", new.id);
        let compare = async || {
            let current: NodeView = swarm.client.get_as(&path).await?;
            Ok(compare_node(&current.spec, &wanted))
        };
        let update = async || {
            Ok(swarm
                .update(&path, |spec| merge_node(spec, &wanted))
                .await?)
        };
        pass.ensure(&object, compare, update).await?;
    }
    Ok(())
}

fn report_unmatched(pass: &mut Pass<'_>, old: &Node, namesakes: usize) {
    let object = format!("node/{}", old.host);
    let (status, detail) = if namesakes > 1 {
        (Status::Conflict, "several nodes have this host name")
    } else if pass.progress.was_imported(&object) {
        (Status::Changed, "has left, or is down")
    } else if old.is_ready {
        (Status::Waiting, "has not joined, or is down")
    } else {
        pass.report.steps.push(format!(
            "If {} returns, let it join, and import again.",
            old.host
        ));
        (Status::Differs, "was down")
    };
    pass.report.add(status, &object, detail);
}

fn compare_node(current: &NodeSpec, wanted: &NodeSpec) -> Comparison {
    for (key, value) in &wanted.labels {
        if current.labels.get(key).is_some_and(|other| other != value) {
            return Comparison::Different(format!("the label {key}"));
        }
    }

    let mut merged = current.clone();
    merge_node(&mut merged, wanted);
    if merged == *current {
        Comparison::Same
    } else {
        Comparison::Missing
    }
}

fn merge_node(spec: &mut NodeSpec, wanted: &NodeSpec) {
    spec.availability = wanted.availability;
    spec.labels.extend(wanted.labels.clone());
}

/// Whether two specifications have the same value for one setting.
fn agree(copy: CopySetting, a: &SwarmSpec, b: &SwarmSpec) -> bool {
    let mut changed = a.clone();
    copy(&mut changed, b.clone());
    changed == *a
}

type CopySetting = fn(&mut SwarmSpec, SwarmSpec);

/// The settings that can be changed in a running swarm, by their names in reports.
const SETTINGS: [(&str, CopySetting); 11] = [
    ("Labels", |to, from| to.labels = from.labels),
    ("Orchestration/TaskHistoryRetentionLimit", |to, from| {
        to.orchestration.task_history_retention_limit =
            from.orchestration.task_history_retention_limit;
    }),
    ("Raft/SnapshotInterval", |to, from| {
        to.raft.snapshot_interval = from.raft.snapshot_interval;
    }),
    ("Raft/KeepOldSnapshots", |to, from| {
        to.raft.keep_old_snapshots = from.raft.keep_old_snapshots;
    }),
    ("Raft/LogEntriesForSlowFollowers", |to, from| {
        to.raft.log_entries_for_slow_followers = from.raft.log_entries_for_slow_followers;
    }),
    ("Raft/ElectionTick", |to, from| {
        to.raft.election_tick = from.raft.election_tick;
    }),
    ("Raft/HeartbeatTick", |to, from| {
        to.raft.heartbeat_tick = from.raft.heartbeat_tick;
    }),
    ("Dispatcher/HeartbeatPeriod", |to, from| {
        to.dispatcher.heartbeat_period = from.dispatcher.heartbeat_period;
    }),
    ("CAConfig/NodeCertExpiry", |to, from| {
        to.ca_config.node_cert_expiry = from.ca_config.node_cert_expiry;
    }),
    ("CAConfig/ExternalCAs", |to, from| {
        to.ca_config.external_cas = from.ca_config.external_cas;
    }),
    ("TaskDefaults", |to, from| {
        to.task_defaults = from.task_defaults;
    }),
];
