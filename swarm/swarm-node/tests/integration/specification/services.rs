//! What the clients of a service see while it changes.

use serde_json::json;
use swarm_state::{Operation, State, spec::Availability};
use test_harness::wait_until;

use super::{
    PORT, add_container, create_app, expect_backends, expect_tasks, resolve, task_addresses, vip,
};
use crate::{
    client::{get, get_within},
    cluster::{Cluster, TIMEOUT},
    specs::{internal_service, published_service},
};

/// S461, S923, S924, S925, S926.
#[test(slow, namespaces)]
fn names_and_the_vip_follow_the_endpoint_mode_and_end_with_the_service() {
    let cluster = Cluster::with_workers(1);
    let app = create_app(&cluster);
    let mut spec = internal_service("web", "app", 2);
    spec["TaskTemplate"]["Networks"][0]["Aliases"] = json!(["shop"]);
    let web = cluster.create_service(spec);
    let client = add_container(&cluster, 1, "client");
    let former_vip = vip(&cluster, web, app);
    expect_backends(&client, former_vip, 2);

    cluster.update_service(web, |spec| spec["EndpointSpec"] = json!({"Mode": "dnsrr"}));
    wait_until("the names lead to the tasks", TIMEOUT, || {
        let tasks = task_addresses(&cluster, web, app);
        tasks.len() == 2 && resolve(&client, "web") == tasks && resolve(&client, "shop") == tasks
    });

    // A task may be given the address that the VIP had.
    wait_until("the former VIP is unused", TIMEOUT, || {
        let attempt = get_within(&client, (former_vip, PORT).into(), TIMEOUT / 10);
        attempt.is_err() || task_addresses(&cluster, web, app).contains(&former_vip)
    });

    cluster.update_service(web, |spec| spec["EndpointSpec"] = json!({"Mode": "vip"}));
    let new_vip = vip(&cluster, web, app);
    for name in ["web", "shop"] {
        wait_until(name, TIMEOUT, || resolve(&client, name) == [new_vip].into());
    }
    expect_backends(&client, new_vip, 2);

    let removal = Operation::RemoveService { id: web };
    cluster.propose(0, removal).unwrap();
    for name in ["web", "shop", "tasks.web", "tasks.shop"] {
        wait_until(name, TIMEOUT, || resolve(&client, name).is_empty());
    }
}

/// S467, S882, S913, S914, S915.
#[test(variant, namespaces)]
fn a_vip_and_an_alias_last_through_an_update_a_drain_and_hasty_scaling() {
    let cluster = Cluster::with_workers(1);
    let app = create_app(&cluster);
    let mut spec = internal_service("web", "app", 2);
    spec["TaskTemplate"]["Networks"][0]["Aliases"] = json!(["shop"]);
    let web = cluster.create_service(spec);
    let vip = vip(&cluster, web, app);
    let clients = [(0, "near"), (1, "far")].map(|(node, name)| add_container(&cluster, node, name));
    let expect_replicas = |count| {
        for client in &clients {
            expect_tasks(&cluster, client, count);
            expect_backends(client, vip, count);
        }
    };
    expect_replicas(2);

    let former = task_addresses(&cluster, web, app);
    cluster.update_service(web, |spec| {
        spec["TaskTemplate"]["ForceUpdate"] = 1.into();
        spec["UpdateConfig"] = json!({"Parallelism": 1, "Monitor": 1_000_000});
    });
    wait_until("both tasks are replaced", TIMEOUT, || {
        for client in &clients {
            assert_eq!(resolve(client, "shop"), [vip].into());
            get(client, (vip, PORT).into()).unwrap();
        }
        let present = task_addresses(&cluster, web, app);
        present.len() == 2 && present.is_disjoint(&former)
    });
    expect_replicas(2);

    let former = task_addresses(&cluster, web, app);
    drain(&cluster, 1);
    wait_until("the worker's task is replaced", TIMEOUT, || {
        !task_addresses(&cluster, web, app).is_superset(&former)
    });
    expect_replicas(2);

    for replicas in [1, 5].repeat(5) {
        cluster.update_service(web, |spec| {
            spec["Mode"]["Replicated"]["Replicas"] = replicas.into();
        });
    }
    expect_replicas(5);
}

/// S337, S338, S469.
#[test(variant, namespaces)]
fn an_ingress_network_of_our_choice_carries_published_ports_but_no_names() {
    let cluster = Cluster::with_workers(1);
    let id = cluster.read(0, |state| state.ingress().unwrap().id);
    cluster.propose(0, Operation::RemoveNetwork { id }).unwrap();
    let config = json!({"Subnet": "10.77.4.0/26", "Gateway": "10.77.4.9"});
    cluster.create_network(json!({"Name": "front", "Ingress": true, "IPAM": {"Config": [config]}}));

    let services = [("web", PORT), ("other", 8081)].map(|(name, port)| {
        let mut spec = published_service(1);
        spec["Name"] = name.into();
        spec["EndpointSpec"]["Ports"][0]["PublishedPort"] = port.into();
        cluster.create_service(spec)
    });
    for service in services {
        cluster.wait_for_tasks(0, service, 1);
    }
    for node in &cluster.nodes {
        expect_backends(&cluster.client, node.addr, 1);
    }

    let [web, other] = services;
    let from = cluster.task_namespace(0, other);
    let name_of_task = |state: &State| state.tasks_of(web).next().unwrap().container_name();
    for name in ["web", "tasks.web", &cluster.read(0, name_of_task)] {
        assert_eq!(resolve(&from, name), [].into(), "{name}");
    }
}

fn drain(cluster: &Cluster, node: usize) {
    let id = cluster.nodes[node].handle.local_status().node_id.unwrap();

    // The node's own reports change its version too.
    wait_until("the node is drained", TIMEOUT, || {
        let node = cluster.read(0, |state| state.node(id).unwrap().clone());
        let (version, mut spec) = (node.meta.version, node.spec);
        spec.availability = Availability::Drain;
        let update = Operation::UpdateNode { id, version, spec };
        cluster.propose(0, update).is_ok()
    });
}
