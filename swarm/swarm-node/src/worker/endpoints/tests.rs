use serde_json::json;
use swarm_state::ServiceId;

use super::*;

const WEB_PORT: PortKey = PortKey::new(Protocol::Tcp, 8080);

/// A worker that knows all gossip keys can publish records with any key.
#[test]
fn a_record_counts_only_for_the_node_and_the_network_of_the_task() {
    let [owner, compromised] = [1, 2].map(|id| NodeId::from_random([id; 16]));
    let [ingress, blue] = [3, 4].map(|id| NetworkId::from_random([id; 16]));
    let [web, unknown] = [5, 6].map(|id| TaskId::from_random([id; 16]));
    let reader = EndpointReader::new(&assignment(web, owner, [ingress, blue]));
    assert!(
        reader
            .assigned_endpoint(&record(web, owner, ingress), ingress)
            .is_some()
    );
    assert!(
        reader
            .assigned_endpoint(&record(web, compromised, ingress), ingress)
            .is_none(),
        "the task of another node"
    );
    assert!(
        reader
            .assigned_endpoint(&record(web, owner, blue), blue)
            .is_none(),
        "another network"
    );
    assert!(
        reader
            .assigned_endpoint(&record(unknown, compromised, ingress), ingress)
            .is_none(),
        "no task"
    );
}

#[test]
fn another_assignment_changes_only_its_services() {
    let owner = NodeId::from_random([1; 16]);
    let networks @ [ingress, blue] = [3, 4].map(|id| NetworkId::from_random([id; 16]));
    let [web, next] = [5, 6].map(|id| TaskId::from_random([id; 16]));
    let records = |reader: &mut EndpointReader| {
        let of_network = |network: NetworkId| {
            [web, next]
                .map(|task| record(task, owner, network))
                .to_vec()
        };
        let networks = reader.networks.iter_mut();
        let changes = networks.flat_map(|(it, _, diff)| {
            diff.update(of_network(it.id))
                .into_iter()
                .map(|change| (it.id, change))
                .collect::<Vec<_>>()
        });
        changes.collect::<Vec<_>>()
    };
    let mut reader = EndpointReader::new(&assignment(web, owner, networks));
    let mut tables = reader.empty_tables();
    let changes = records(&mut reader);
    reader.apply(changes, &mut tables);

    let second = assignment(next, owner, networks);
    let changes = reader.set_assignment(&second, &mut tables).unwrap();
    assert_eq!((changes.ports, changes.others), ([WEB_PORT].into(), false));
    let mut fresh = EndpointReader::new(&second);
    let mut expected = fresh.empty_tables();
    let changes = records(&mut fresh);
    fresh.apply(changes, &mut expected);
    for network in [ingress, blue] {
        let endpoints = |tables: &EndpointTables| {
            tables.views[&network]
                .endpoints()
                .cloned()
                .collect::<Vec<_>>()
        };
        assert_eq!(endpoints(&tables), endpoints(&expected));
    }
    assert!(
        reader
            .set_assignment(&assignment(next, owner, [ingress, ingress]), &mut tables)
            .is_none()
    );
}

#[test]
fn a_changed_record_changes_only_its_task() {
    let owner = NodeId::from_random([1; 16]);
    let networks @ [ingress, blue] = [3, 4].map(|id| NetworkId::from_random([id; 16]));
    let web = TaskId::from_random([5; 16]);
    let reader = EndpointReader::new(&assignment(web, owner, networks));
    let mut tables = reader.empty_tables();
    let ready = record(web, owner, ingress);
    let stale = Record {
        stale: true,
        ..ready.clone()
    };
    for (change, is_usable) in [
        (RecordChange::Added(ready.clone()), true),
        (
            RecordChange::Changed {
                old: ready.clone(),
                new: stale.clone(),
            },
            false,
        ),
        (
            RecordChange::Changed {
                old: stale,
                new: ready.clone(),
            },
            true,
        ),
        (RecordChange::Removed(ready), false),
    ] {
        let changes = reader.apply(vec![(ingress, change)], &mut tables);
        assert_eq!(changes.ports, [WEB_PORT].into());
        assert_eq!(
            tables.views[&ingress]
                .port_table(WEB_PORT, owner.as_str())
                .is_some(),
            is_usable
        );
    }
    assert_eq!(tables.views[&blue].endpoints().count(), 0);
}

/// The task `web` is in the first network, which is the ingress network, but not in the second one.
fn assignment(web: TaskId, owner: NodeId, networks: [NetworkId; 2]) -> Arc<Assignment> {
    let [ingress, _] = networks;
    let attachment = json!({
        "network_id": ingress, "addresses": ["10.0.0.7/24"], "mac": "02:42:0a:00:00:07", "aliases": [],
    });
    let service = json!({
        "id": ServiceId::from_random([7; 16]), "name": "web", "mode": "vip", "virtual_ips": [], "aliases": {},
        "ports": [{"Protocol": "tcp", "TargetPort": 80, "PublishedPort": 8080, "PublishMode": "ingress"}],
        "publish_on": swarm_state::spec::PublishOn::default(),
        "tasks": [{"id": web, "container_name": "web.1", "node": owner, "networks": [attachment]}],
    });
    let networks = networks.map(|id| {
        json!({
            "id": id, "name": id, "vni": "4096", "subnets": [], "options": {}, "ingress": id == ingress,
            "internal": false, "attachable": false, "data_plane": "auto",
        })
    });
    let assignment = json!({
        "node": owner, "desired_role": "worker", "role": "worker", "availability": "active", "attachments": {},
        "tasks": [], "networks": networks, "services": [service], "secrets": [], "configs": [], "managers": [],
        "nodes": [], "gossip_keys": [], "data_path_port": 4789,
        "containers": [], "trust_root": "", "certificate_issuer": "",
        "quarantined": [], "detached_networks": [], "release_seq": 0,
    });
    Arc::new(serde_json::from_value(assignment).unwrap())
}

fn record(task: TaskId, publisher: NodeId, network: NetworkId) -> Record {
    Record {
        network: overlay_gossip::NetworkId::new(network.as_str()).unwrap(),
        table: TABLE.to_owned(),
        key: task.to_string(),
        owner: NodeName::new(publisher.as_str()).unwrap(),
        version: 1,
        phase: overlay_gossip::Phase::Ready,
        value: Bytes::new(),
        stale: false,
    }
}
