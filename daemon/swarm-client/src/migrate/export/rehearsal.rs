//! Finds what the new swarm would refuse, or do differently.

use serde::Serialize;
use serde_json::json;
use swarm_api::InitBody;
use swarm_state::spec::{
    BuiltInImage, ConfigSpec, NetworkSpec, PublishMode, SecretSpec, is_own_label, migrated,
};

use crate::api::Client;
use crate::daemon_address::DaemonAddress;
use crate::migrate::error::MigrateError;
use crate::migrate::import;
use crate::migrate::report::{Report, Status};
use crate::migrate::snapshot::{Service, Snapshot, Spec};
use crate::migrate::swarm::{MAX_POLLS, Swarm, pause};

/// Runs the real import against the scratch daemon.
pub(super) async fn for_us(
    scratch: &DaemonAddress,
    snapshot: &Snapshot,
    report: &mut Report,
) -> Result<(), MigrateError> {
    // Stand-ins get their subnets from a range that is reserved for benchmarks.
    let init = InitBody {
        advertise_addr: "127.0.0.1".to_owned(),
        data_path_port: snapshot.swarm.data_path_port,
        default_addr_pool: vec!["198.18.0.0/15".to_owned()],
        ..InitBody::default()
    };
    Client::new(scratch.clone())
        .post("/swarm/init", &init)
        .await?;

    let scratch = Swarm::connect(scratch, &[]).await?;

    // Some features are refused until the node has reported that it supports them.
    for _ in 0..MAX_POLLS {
        if scratch.nodes().await?.iter().any(|node| node.is_ready) {
            break;
        }
        pause().await;
    }

    let rehearsed = import::rehearse(&scratch, &with_stand_ins(snapshot)).await?;
    report.objects.extend(rehearsed.objects);

    report_own_labels(
        snapshot,
        "Docker ignores its label",
        "but here it takes effect",
        report,
    );
    for service in snapshot.unskipped_services() {
        review_for_us(service, report);
    }
    Ok(())
}

/// Names what the scratch daemon accepts, but a node would run differently than Docker.
fn review_for_us(service: &Service, report: &mut Report) {
    let object = &service.object();
    if has_built_in_image(service) {
        let detail = "its image has the name of a built-in server or a host program; tag it with another name";
        report.add(Status::Refused, object, detail);
    }

    let task = &service.spec.task_template;
    for (applies, detail) in [
        (
            uses_routing_mesh(service),
            "will see the real addresses of its clients; review its allowlists and trusted proxies",
        ),
        (
            uses_routing_mesh(service) && !task.networks.is_empty(),
            "will have no interface in the ingress network, so eth0 is another one",
        ),
        (
            task.networks.is_empty() && !uses_routing_mesh(service),
            "will not reach the containers on the default bridge directly, not even as name servers",
        ),
        (
            service
                .mounts()
                .iter()
                .any(|mount| is_socket_directory(&mount.source)),
            "will only see the services if it mounts docker.sock itself, instead of its directory",
        ),
    ] {
        if applies {
            report.add(Status::Differs, object, detail);
        }
    }
}

fn has_built_in_image(service: &Service) -> bool {
    let image = service.spec.task_template.image();
    image.is_empty()
        || BuiltInImage::parse(image).is_some_and(|image| image != BuiltInImage::HelloWorld)
}

pub(super) fn is_socket_directory(path: &str) -> bool {
    matches!(path.trim_end_matches('/'), "/run" | "/var/run")
}

/// The user may create a skipped object by hand, so the services that need it must still be checked.
fn with_stand_ins(snapshot: &Snapshot) -> Snapshot {
    const DATA: &str = "AA==";

    let mut copy = snapshot.clone();
    for spec in &mut copy.networks {
        if copy.skipped.remove(&Spec::Network(spec).object()) {
            let mut network_spec = NetworkSpec::default();
            network_spec.name = spec.name.clone();
            network_spec.driver = "overlay".to_owned();
            network_spec.scope = spec.scope.clone();
            network_spec.ingress = spec.ingress;
            *spec = network_spec;
        }
    }
    for spec in &mut copy.configs {
        if copy.skipped.remove(&Spec::Config(spec).object()) {
            *spec = ConfigSpec {
                name: spec.name.clone(),
                data: DATA.to_owned(),
                ..ConfigSpec::default()
            };
        }
    }
    for spec in &mut copy.secrets {
        if copy.skipped.remove(&Spec::Secret(spec).object()) {
            *spec = SecretSpec {
                name: spec.name.clone(),
                ..SecretSpec::default()
            };
        }
        if spec.data.is_empty() {
            DATA.clone_into(&mut spec.data);
        }
    }
    copy
}

/// Docker accepts nearly everything, and silently ignores what it does not know.
pub(super) fn for_docker(snapshot: &Snapshot, report: &mut Report) {
    for spec in specs(snapshot) {
        report.add(Status::Present, &spec.object(), "");
    }
    report_own_labels(
        snapshot,
        "Docker will ignore its label",
        "so that no longer applies",
        report,
    );

    for network in &snapshot.networks {
        let has_settings = !network.subnets().is_empty() || !network.options.is_empty();
        if network.driver != "overlay" && has_settings {
            let detail = "Docker ignores the subnets and options of such a network; skip it, and create it there with --config-from";
            report.add(Status::Lost, &Spec::Network(network).object(), detail);
        }

        for (applies, detail) in [
            (
                network.options.contains_key("encrypted"),
                "Docker encrypts with IPsec, so the firewalls must admit ESP",
            ),
            (
                network.options.contains_key("plane"),
                "Docker has no option plane",
            ),
            (
                network.config_from().is_some(),
                "Docker needs its configuration-only network on the manager too",
            ),
            (
                network.enable_ipv6 == Some(true),
                "Docker does not balance IPv6 traffic",
            ),
        ] {
            if applies {
                report.add(Status::Differs, &Spec::Network(network).object(), detail);
            }
        }
    }
    for service in &snapshot.services {
        review_for_docker(service, report);
    }
}

fn review_for_docker(service: &Service, report: &mut Report) {
    let object = &service.object();
    if has_built_in_image(service) {
        report.add(
            Status::Refused,
            object,
            "Docker has no built-in images or host programs; give it a real image",
        );
    }

    let has_gaps = (1..)
        .zip(&service.replicas)
        .any(|(slot, replica)| replica.slot != slot);
    let uses_slot = mentions_slot(&service.mounts());
    if service.spec.replicas().is_some() && has_gaps && uses_slot {
        let detail = "its volumes are named after slots with gaps, which Docker would renumber; scale it up to close them";
        report.add(Status::Lost, object, detail);
    }

    // Docker gets fewer replicas instead of finished ones, so the others move down into their slots.
    let is_renumbered = service
        .replicas
        .iter()
        .skip_while(|replica| !replica.is_finished)
        .any(|replica| !replica.is_finished);
    if !service.is_global() && is_renumbered && mentions_slot(&service.spec.task_template) {
        let detail = "Docker would give its unfinished replicas the slots and volumes of finished ones; wait until all have finished";
        report.add(Status::Lost, object, detail);
    }

    if uses_routing_mesh(service) {
        report.add(
            Status::Differs,
            object,
            "its clients will appear to come from the ingress network",
        );
    }
    let has_assigned_port = service
        .spec
        .endpoint()
        .ports
        .iter()
        .any(|port| port.published_port == 0);
    if has_assigned_port || service.spec.labels.contains_key(migrated::PORTS) {
        report.add(
            Status::Differs,
            object,
            "write its assigned port into the stack file, or the next deployment changes it",
        );
    }
    if service.spec.labels.contains_key(migrated::NODE_IDS) {
        report.add(
            Status::Differs,
            object,
            "write the new node.id into the stack file before you deploy it; node.hostname would not confine secrets",
        );
    }
}

fn report_own_labels(snapshot: &Snapshot, before: &str, after: &str, report: &mut Report) {
    for spec in specs(snapshot) {
        for key in spec.labels().keys().filter(|key| selects_own_feature(key)) {
            report.add(
                Status::Differs,
                &spec.object(),
                format!("{before} {key}, {after}"),
            );
        }
    }
}

fn specs(snapshot: &Snapshot) -> impl Iterator<Item = Spec<'_>> {
    let networks = snapshot.networks.iter().map(Spec::Network);
    let configs = snapshot.configs.iter().map(Spec::Config);
    let secrets = snapshot.secrets.iter().map(Spec::Secret);
    let services = snapshot
        .services
        .iter()
        .map(|service| Spec::Service(&service.spec));
    networks.chain(configs).chain(secrets).chain(services)
}

fn uses_routing_mesh(service: &Service) -> bool {
    service
        .ports
        .iter()
        .any(|port| port.mode() != PublishMode::Host)
}

/// Whether a label selects a feature that only our swarm has.
pub(super) fn selects_own_feature(key: &str) -> bool {
    // This one only silences a finding, so the service runs the same with and without it.
    is_own_label(key) && key != "loopback-only"
}

fn mentions_slot(spec: &impl Serialize) -> bool {
    json!(spec).to_string().contains(".Task.Slot")
}
