//! The fuzz target `api`: requests of the Engine API and reports of workers.
//!
//! Accepted requests are applied to a simulated cluster, because a panic in the state machine is
//! the worst case: the command is in the log by then, so it would crash every manager again after
//! each restart.
#![allow(clippy::indexing_slicing, clippy::unwrap_used, reason = "test code")]

#[path = "../../../swarm/swarm-state/tests/support/mod.rs"]
#[allow(clippy::wildcard_enum_match_arm, reason = "test code")]
mod cluster;

use std::collections::BTreeMap;
use std::time::Duration;

use axum::extract::{FromRequest as _, FromRequestParts as _, Request};
use futures_util::FutureExt as _;
use serde::Serialize;
use serde_json::{Value, from_value};
use swarm_api::{NetworkView, ServiceView, TaskView};
use swarm_state::object::Service;
use swarm_state::spec::{Placeholders, ServiceSpec, TemplateData};
use swarm_state::{
    ConfigId, NetworkId, Operation, SecretId, ServiceId, State, TaskStatusUpdate, assignment,
};

use self::cluster::World;
use crate::api::extract::{Params, Spec};
use crate::api::schema::{Specification, with_newer_fields};
use crate::api::version::ApiVersion;
use crate::api::view::node_view;
use crate::engine::attached::check_port_bindings;

/// The first byte of the input selects the parser.
pub fn run(input: &[u8]) {
    let Some((selector, rest)) = input.split_first() else {
        return;
    };
    let text = String::from_utf8_lossy(rest);

    match selector {
        b'p' => drop(crate::api::json::from_slice(rest).map(|body| check_port_bindings(&body))),
        b'q' => drop(query(&text)),
        b's' => scenario(serde_json::from_str(&text).unwrap_or_default()),
        b't' => drop(Placeholders::default().render(rest, &TemplateData::default())),
        _ => {}
    }
}

fn query(query: &str) -> Option<()> {
    let request = Request::get(format!("/?{query}")).body(()).ok()?;
    let (mut parts, ()) = request.into_parts();
    let params = Params::from_request_parts(&mut parts, &())
        .now_or_never()?
        .ok()?;
    let _ = (params.time("since"), params.version("service"));

    let filters = params
        .filters(&["dangling", "label", "label!", "name", "until"])
        .ok()?;
    let _ = (filters.until(), filters.boolean("dangling"));
    let _ = filters.substring("name", "web");
    let _ = filters.selects_for_prune(&[("tier".into(), "front".into())].into());
    let _ = filters.to_json_without(&["name"]);
    Some(())
}

/// Runs steps of the form `[kind, body]` against a cluster of two nodes.
fn scenario(steps: Vec<(String, Value)>) {
    if steps.is_empty() {
        return;
    }

    thread_local!(static NEW_CLUSTER: World = World::new(2));
    let mut world = NEW_CLUSTER.with(World::clone);

    for (kind, body) in steps.into_iter().take(MAX_STEPS) {
        if let Some(operation) = operation(&mut world, &kind, body)
            && operation.clone().at(world.now).to_entry().is_ok()
        {
            // This also audits the state.
            let _ = world.apply(operation);
        }

        // Large services are legitimate, but too slow for fuzzing.
        if world.state.services().values().any(is_large) {
            return;
        }
        reconcile(&mut world);
    }

    render_views(&world.state);
    State::from_json(&world.state.to_json()).expect("a manager can read the snapshots it writes");
}

/// Builds the operation for a step. Updates and reports refer to the first object of their kind.
fn operation(world: &mut World, kind: &str, body: Value) -> Option<Operation> {
    let random = world.bits();
    let state = &world.state;
    let worker = state.node(world.nodes[1])?;
    let service = state.services().values().next();

    let operation = match kind {
        "service" => Operation::CreateService {
            id: ServiceId::from_random(random),
            spec: normalise(state, parse(&body)?)?,
        },
        "update" | "rollback" => {
            let service = service?;
            let spec = with_newer_fields(&parse(&body)?, &service.spec, ApiVersion(1, 40)).ok()?;
            Operation::UpdateService {
                id: service.id,
                version: service.meta.version,
                spec: normalise(state, spec)?,
                rollback: kind == "rollback",
            }
        }
        "remove" => Operation::RemoveService { id: service?.id },
        "network" => Operation::CreateNetwork {
            id: NetworkId::from_random(random),
            spec: Box::new(parse(&body)?),
        },
        "grow" => Operation::GrowNetwork {
            id: state.find_network("front").ok()?.id,
            subnet: Box::new(parse(&body)?),
        },
        "secret" => Operation::CreateSecret {
            id: SecretId::from_random([1; 16]),
            spec: parse(&body)?,
        },
        "config" => Operation::CreateConfig {
            id: ConfigId::from_random([1; 16]),
            spec: parse(&body)?,
        },
        "node" => Operation::UpdateNode {
            id: worker.id,
            version: worker.meta.version,
            spec: parse(&body)?,
        },
        "swarm" => Operation::UpdateCluster {
            version: state.cluster()?.meta.version,
            spec: Box::new(parse(&body)?),
            tokens: None,
        },
        "wait" => {
            let seconds: u32 = from_value(body).ok()?;
            world.now = world.now.plus(Duration::from_secs(seconds.into()));
            Operation::Tick {}
        }
        _ => return worker_report(world, kind, body),
    };
    Some(operation)
}

fn worker_report(world: &World, kind: &str, body: Value) -> Option<Operation> {
    let node = world.nodes[1];

    let operation = match kind {
        "register" => Operation::RegisterNode {
            id: node,
            description: from_value(body["description"].clone()).ok()?,
            addr: from_value(body["addr"].clone()).ok()?,
            data_path_addr: from_value(body["data_path_addr"].clone()).ok()?,
        },
        "routes" => Operation::ReportRoutes {
            node,
            networks: from_value(body).ok()?,
        },
        "released" => Operation::AckAddresses {
            acks: [(node, body.as_u64()?)].into(),
        },
        "status" => {
            let task = world
                .state
                .tasks()
                .values()
                .find(|task| task.node_id == Some(node))?
                .id;
            let status = from_value(body).ok()?;
            Operation::UpdateTaskStatuses {
                node,
                updates: vec![TaskStatusUpdate { task, status }],
            }
        }
        "attach" => Operation::UpdateAttachments {
            node,
            detach: from_value(body["detach"].clone()).ok()?,
            attach: from_value(body["attach"].clone()).ok()?,
        },
        _ => return None,
    };
    Some(operation)
}

/// Passes a body through the same extractor as a real request.
fn parse<T: Specification>(body: &Value) -> Option<T> {
    let request = Request::post("/")
        .header("Content-Type", "application/json")
        .body(body.to_string().into())
        .unwrap();
    let Spec(spec) = Spec::from_request(request, &()).now_or_never()?.ok()?;
    Some(spec)
}

/// Mirrors `services::normalise`, which needs a running node.
fn normalise(state: &State, spec: ServiceSpec) -> Option<Box<ServiceSpec>> {
    let mut spec = swarm_api::without_fixed_values(spec);
    crate::api::validate::remove_built_in_digest(&mut spec);
    crate::api::validate::check_service(&spec).ok()?;

    swarm_api::move_networks_into_template(&mut spec);
    for network in &mut spec.task_template.networks {
        network.target = state.find_network(&network.target).ok()?.id.to_string();
    }
    Some(Box::new(spec))
}

fn is_large(service: &Service) -> bool {
    service.spec.replicas().is_some_and(|replicas| replicas > 8)
}

/// Lets the leader and the workers make some progress. A task that keeps failing never settles, so
/// the number of rounds is fixed.
fn reconcile(world: &mut World) {
    for _ in 0..6 {
        let steps = world.next_steps();
        let has_steps = !steps.is_empty();
        if has_steps {
            world.ok(Operation::Plan { steps });
        }

        if world.state.tasks().len() > MAX_TASKS || !(world.work() || has_steps) {
            break;
        }
    }
}

fn render_views(state: &State) {
    for service in state.services().values() {
        let view = ServiceView::new(service).with_status(state, service);
        render(&view.with_defaults());
    }
    for task in state.tasks().values() {
        render(&TaskView::new(state, task));
    }
    for network in state.networks().values() {
        render(&NetworkView::new(network));
        render(&swarm_api::network_services(state, network));
    }
    for node in state.nodes().values() {
        render(&node_view(node, &BTreeMap::new()));
        render(&assignment(state, node.id));
    }
    render(&swarm_api::AuditView::new(state));
}

fn render(view: &impl Serialize) {
    serde_json::to_vec(view).unwrap();
}

const MAX_STEPS: usize = 8;
const MAX_TASKS: usize = 40;

#[cfg(test)]
mod tests {
    #[test]
    fn the_corpus_causes_no_panic() {
        test_harness::replay_corpus("dev/fuzz/corpus/api", super::run);
    }
}
