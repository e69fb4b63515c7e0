//! Files of the worker that cannot be loaded.

use std::{
    fs,
    path::{Path, PathBuf},
};

use swarm_node::HostPort;
use test_harness::wait_until;

use super::{Container, ask, interface_indexes, set};
use crate::{
    cluster::{Cluster, TIMEOUT},
    specs::internal_service,
};

#[test(slow, namespaces)]
fn an_attachment_whose_record_cannot_be_loaded_keeps_its_network() {
    let mut cluster = Cluster::with_app(1);
    let client = Container::new("client");
    cluster.attach(0, client.options("app"));
    let db = Container::serving("db");
    let options = db.options("app").host_port(HostPort::tcp(8080, 80));
    let addresses = cluster.attach(1, options).addresses.clone();
    let interfaces = interface_indexes(&db.netns);
    let record = only_file(&cluster, "attachments");

    for damage in [truncate, remove_a_field, make_unreadable] {
        cluster.stop_daemon(1);
        damage(&record);
        cluster.restart_daemon(1);

        let adopted = cluster.node(1).attachments().remove(0);
        assert_eq!(adopted.addresses, addresses);
        cluster
            .run(1, async move { adopted.check().await })
            .unwrap();
        assert_eq!(interface_indexes(&db.netns), interfaces);
        client.wait_for("db", "db");
        assert!(ask(&cluster.client, (cluster.nodes[1].addr, 8080).into()).is_ok());
    }
}

#[test(slow, namespaces)]
fn without_any_record_of_an_attachment_the_node_waits_for_the_operator() {
    let mut cluster = Cluster::with_app(1);
    let db = Container::new("db");
    cluster.attach(1, db.options("app"));
    let interfaces = interface_indexes(&db.netns);
    let record = only_file(&cluster, "attachments");
    let content = fs::read(&record).unwrap();

    cluster.stop_daemon(1);
    truncate(&record);
    truncate(&only_file(&cluster, "attachments.backup"));
    cluster.restart_daemon(1);

    let error = cluster.try_attach(1, db.options("app")).unwrap_err();
    assert!(
        error.to_string().contains(record.to_str().unwrap()),
        "{error}"
    );
    assert_eq!(cluster.attached(), set(["db"]));

    fs::write(&record, content).unwrap();
    wait_until("the node adopts it", TIMEOUT, || {
        cluster.node(1).attachments().len() == 1
    });
    cluster.attach(1, db.options("app"));
    assert_eq!(interface_indexes(&db.netns), interfaces);
}

#[test(slow, namespaces)]
fn workloads_survive_a_corrupt_assignment_and_corrupt_endpoints() {
    let mut cluster = Cluster::with_app(1);
    let service = cluster.create_service(internal_service("web", "app", 2));
    cluster.wait_for_tasks(0, service, 2);
    let db = Container::serving("db");
    cluster.attach(1, db.options("app"));
    let workloads = |cluster: &Cluster| {
        let tasks = cluster.task_namespaces(0, service);
        let interfaces: Vec<_> = tasks
            .iter()
            .chain([&db.netns])
            .map(interface_indexes)
            .collect();
        (cluster.shims(1), interfaces)
    };
    let before = workloads(&cluster);
    assert_eq!(before.0.len(), 1);

    cluster.stop_daemon(1);
    for name in ["assignment.json", "endpoints.json", "generation"] {
        truncate(&cluster.nodes[1].dir.path().join(name));
    }
    cluster.restart_daemon(1);

    db.wait_for("db", "db");
    wait_until("it knows the other workloads again", TIMEOUT, || {
        db.resolve("web").is_some()
    });
    cluster.attach(1, db.options("app"));
    assert_eq!(workloads(&cluster), before);
}

fn only_file(cluster: &Cluster, dir: &str) -> PathBuf {
    fs::read_dir(cluster.nodes[1].dir.path().join(dir))
        .unwrap()
        .next()
        .unwrap()
        .unwrap()
        .path()
}

fn truncate(file: &Path) {
    fs::write(file, "").unwrap();
}

fn remove_a_field(file: &Path) {
    let mut record: serde_json::Value = serde_json::from_slice(&fs::read(file).unwrap()).unwrap();
    record.as_object_mut().unwrap().remove("device").unwrap();
    fs::write(file, record.to_string()).unwrap();
}

/// Permissions do not stop root, but nobody can read a directory as a file.
fn make_unreadable(file: &Path) {
    fs::remove_file(file).unwrap();
    fs::create_dir(file).unwrap();
}
