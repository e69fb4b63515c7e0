//! Finds what the new swarm would refuse, or do differently.

use serde_json::{Value, json};

use crate::api::{Client, items, number, text};
use crate::daemon_address::DaemonAddress;
use crate::migrate::error::MigrateError;
use crate::migrate::import;
use crate::migrate::json::{at, entries, pick, set};
use crate::migrate::portable::IMAGE;
use crate::migrate::report::{Report, Status};
use crate::migrate::snapshot::{Kind, Service, Snapshot};
use crate::migrate::swarm::{MAX_POLLS, Swarm, pause};

/// Runs the real import against the scratch daemon.
pub(super) async fn for_us(
    scratch: &DaemonAddress,
    snapshot: &Snapshot,
    report: &mut Report,
) -> Result<(), MigrateError> {
    // Stand-ins get their subnets from a range that is reserved for benchmarks.
    let mut init = pick(&snapshot.swarm, &["DataPathPort"]);
    set(&mut init, "/AdvertiseAddr", "127.0.0.1");
    set(&mut init, "/DefaultAddrPool", json!(["198.18.0.0/15"]));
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
    for service in &snapshot.services {
        if uses_routing_mesh(service) {
            let detail = "will see the real addresses of its clients; review its allowlists and trusted proxies";
            report.add(Status::Differs, &service.object(), detail);
        }
    }
    Ok(())
}

/// The user may create a skipped object by hand, so the services that need it must still be checked.
fn with_stand_ins(snapshot: &Snapshot) -> Snapshot {
    let mut copy = snapshot.clone();
    for (kind, specs) in [
        (Kind::Network, &mut copy.networks),
        (Kind::Config, &mut copy.configs),
        (Kind::Secret, &mut copy.secrets),
    ] {
        for spec in specs {
            if copy.skipped.remove(&kind.object(spec)) {
                *spec = pick(spec, &["Name", "Scope", "Ingress"]);
                if kind == Kind::Network {
                    set(spec, "/Driver", "overlay");
                }
            }
            if kind != Kind::Network && text(spec, "/Data").is_empty() {
                set(spec, "/Data", "AA==");
            }
        }
    }
    copy
}

/// Docker accepts nearly everything, and silently ignores what it does not know.
pub(super) fn for_docker(snapshot: &Snapshot, report: &mut Report) {
    for (kind, spec) in specs(snapshot) {
        report.add(Status::Present, &kind.object(spec), "");
    }
    report_own_labels(
        snapshot,
        "Docker will ignore its label",
        "so that no longer applies",
        report,
    );

    for network in &snapshot.networks {
        let has_settings = !items(network, "/IPAM/Config").is_empty()
            || entries(network, "/Options").next().is_some();
        if text(network, "/Driver") != "overlay" && has_settings {
            let detail = "Docker ignores the subnets and options of such a network; skip it, and create it there with --config-from";
            report.add(Status::Lost, &Kind::Network.object(network), detail);
        }

        for (pointer, detail) in [
            (
                "/Options/encrypted",
                "Docker encrypts with IPsec, so the firewalls must admit ESP",
            ),
            ("/Options/plane", "Docker has no option plane"),
            (
                "/ConfigFrom",
                "Docker needs its configuration-only network on the manager too",
            ),
            ("/EnableIPv6", "Docker does not balance IPv6 traffic"),
        ] {
            if network.pointer(pointer).is_some_and(|value| value != false) {
                report.add(Status::Differs, &Kind::Network.object(network), detail);
            }
        }
    }
    for service in &snapshot.services {
        review_for_docker(service, report);
    }
}

fn review_for_docker(service: &Service, report: &mut Report) {
    let object = &service.object();
    let image = text(&service.spec, IMAGE);
    let name = image.split(':').next().unwrap_or(image);
    if matches!(
        name,
        "" | "host" | "hello" | "swarm/hello" | "builtin/hello"
    ) || name.starts_with("host/")
    {
        report.add(
            Status::Refused,
            object,
            "Docker has no built-in images or host programs; give it a real image",
        );
    }

    let has_gaps = (1..)
        .zip(&service.replicas)
        .any(|(slot, replica)| replica.slot != slot);
    let uses_slot = service
        .mounts()
        .iter()
        .any(|mount| mount.to_string().contains(".Task.Slot"));
    if service.has_mode("Replicated") && has_gaps && uses_slot {
        let detail = "its volumes are named after slots with gaps, which Docker would renumber; scale it up to close them";
        report.add(Status::Lost, object, detail);
    }

    // Docker gets fewer replicas instead of finished ones, so the others move down into their slots.
    let is_renumbered = service
        .replicas
        .iter()
        .skip_while(|replica| !replica.is_finished)
        .any(|replica| !replica.is_finished);
    let template = at(&service.spec, "/TaskTemplate").to_string();
    if !service.is_global() && is_renumbered && template.contains(".Task.Slot") {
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
    let has_assigned_port = items(&service.spec, "/EndpointSpec/Ports")
        .iter()
        .any(|port| number(port, "/PublishedPort") == 0);
    if has_assigned_port || !at(&service.spec, "/Labels/migrated.ports").is_null() {
        report.add(
            Status::Differs,
            object,
            "write its assigned port into the stack file, or the next deployment changes it",
        );
    }
    if !at(&service.spec, "/Labels/migrated.node-ids").is_null() {
        report.add(
            Status::Differs,
            object,
            "replace node.id by node.hostname in the stack file before you deploy it",
        );
    }
}

fn report_own_labels(snapshot: &Snapshot, before: &str, after: &str, report: &mut Report) {
    for (kind, spec) in specs(snapshot) {
        for (key, _) in entries(spec, "/Labels").filter(|(key, _)| is_own_label(key)) {
            report.add(
                Status::Differs,
                &kind.object(spec),
                format!("{before} {key}, {after}"),
            );
        }
    }
}

fn specs(snapshot: &Snapshot) -> impl Iterator<Item = (Kind, &Value)> {
    let networks = snapshot.networks.iter().map(|spec| (Kind::Network, spec));
    let configs = snapshot.configs.iter().map(|spec| (Kind::Config, spec));
    let secrets = snapshot.secrets.iter().map(|spec| (Kind::Secret, spec));
    let services = snapshot
        .services
        .iter()
        .map(|service| (Kind::Service, &service.spec));
    networks.chain(configs).chain(secrets).chain(services)
}

fn uses_routing_mesh(service: &Service) -> bool {
    service
        .ports
        .iter()
        .any(|port| text(port, "/PublishMode") != "host")
}

/// Whether a label selects a feature that only our swarm has.
pub(super) fn is_own_label(key: &str) -> bool {
    OWN_LABELS.contains(&key.trim_start_matches("audit-"))
}

const OWN_LABELS: [&str; 11] = [
    "allow-from",
    "allow-to",
    "attachable",
    "lb-policy",
    "policy-default",
    "policy-mode",
    "publish-from",
    "publish-on",
    "shutdown-delay",
    "task-addresses",
    "virtual-ip",
];
