//! Imports the settings of the swarm and of its nodes. Only defaults are ever overwritten.

use serde_json::Value;

use super::docker_placement::PAUSED_LABEL;
use super::pass::{Comparison, Mode, Pass};
use crate::api::text;
use crate::migrate::error::MigrateError;
use crate::migrate::json::{at, difference, entries, object_mut, set};
use crate::migrate::report::Status;
use crate::migrate::snapshot::{Node, init_options, settings};

pub(super) async fn import_settings(pass: &mut Pass<'_>) -> Result<(), MigrateError> {
    let Pass {
        swarm, snapshot, ..
    } = *pass;
    for (pointer, default) in settings() {
        let wanted = at(at(&snapshot.swarm, "/Spec"), pointer);
        if wanted.is_null() || difference(wanted, &default).is_none() {
            continue;
        }

        let compare = async || {
            let current = swarm.client.get("/swarm").await?;
            let current = at(at(&current, "/Spec"), pointer);
            Ok(if difference(current, wanted).is_none() {
                Comparison::Same
            } else if difference(current, &default).is_none() {
                Comparison::Missing
            } else {
                Comparison::Different("its value".to_owned())
            })
        };
        let change = |spec: &mut Value| set(spec, pointer, wanted.clone());
        let update = async || Ok(swarm.update("/swarm", change).await?);
        pass.ensure(&format!("setting{pointer}"), compare, update)
            .await?;
    }

    let wanted = init_options(&snapshot.swarm);
    let current = init_options(&swarm.client.get("/swarm").await?);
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
            let (status, detail) = match (namesakes.is_empty(), old.is_ready) {
                (true, true) => (Status::Waiting, "has not joined, or is down"),
                (true, false) => (Status::Differs, "was down; import again if it joins"),
                (false, _) => (Status::Conflict, "several nodes have this host name"),
            };
            pass.report.add(status, &object, detail);
            continue;
        };

        let role = text(&old.spec, "/Role");
        if role != text(&new.spec, "/Role") {
            let detail = format!(
                "was a {role}; use `docker node update --role {role} {}`",
                old.host
            );
            pass.report.add(Status::Differs, &object, detail);
        }

        let path = format!("/nodes/{}", new.id);
        let compare = async || {
            Ok(compare_node(
                at(&swarm.client.get(&path).await?, "/Spec"),
                &old.spec,
            ))
        };
        let update = async || {
            Ok(swarm
                .update(&path, |spec| merge_node(spec, &old.spec))
                .await?)
        };
        pass.ensure(&object, compare, update).await?;
    }
    Ok(())
}

fn compare_node(current: &Value, wanted: &Value) -> Comparison {
    let labels = at(current, "/Labels");
    for (key, value) in entries(wanted, "/Labels") {
        if labels.get(key).is_some_and(|other| other != value) {
            return Comparison::Different(format!("the label {key}"));
        }
    }

    let availability = text(current, "/Availability");
    let is_chosen = availability != "active" && labels.get(PAUSED_LABEL).is_none();
    if is_chosen && availability != text(wanted, "/Availability") {
        return Comparison::Different("its availability".to_owned());
    }

    let mut merged = current.clone();
    merge_node(&mut merged, wanted);
    difference(current, &merged).map_or(Comparison::Same, |_| Comparison::Missing)
}

fn merge_node(spec: &mut Value, wanted: &Value) {
    set(spec, "/Availability", text(wanted, "/Availability"));
    let labels = object_mut(spec, "/Labels");
    labels.extend(entries(wanted, "/Labels").map(|(key, value)| (key.clone(), value.clone())));
    labels.remove(PAUSED_LABEL);
}
