use std::{net::IpAddr, path::Path};

use overlay_gossip::{NodeName, Profile, Record};
use serde_json::json;
use swarm_io::addresses::{MappedAddr, NodeAddresses};
use swarm_state::{NetworkId, ServiceId, worker::PeerState};

use super::{discovery::Discovery, record_summary::RecordSummary, *};
use crate::config::NodeConfig;

/// A worker that knows all gossip keys can publish records with any key.
#[test]
fn a_record_counts_only_for_the_node_and_the_network_of_the_task() {
    let swarm = Swarm::new();
    let compromised = NodeId::from_random([9; 16]);

    swarm.receive(vec![record(swarm.web, compromised, swarm.ingress)]);
    assert_eq!(swarm.phases(), [], "the task of another node");

    swarm.receive(vec![record(swarm.web, swarm.node, swarm.blue)]);
    assert_eq!(swarm.phases(), [], "another network");

    swarm.receive(vec![record(swarm.next, swarm.node, swarm.ingress)]);
    assert_eq!(swarm.phases(), [], "no such task");

    swarm.receive(vec![record(swarm.web, swarm.node, swarm.ingress)]);
    assert_eq!(swarm.phases(), [(swarm.web, Phase::Ready)]);
}

#[test]
fn the_removal_of_a_false_record_does_not_remove_the_endpoint() {
    let swarm = Swarm::new();
    let real = record(swarm.web, swarm.node, swarm.ingress);
    let forged = record(swarm.web, NodeId::from_random([9; 16]), swarm.ingress);

    swarm.receive(vec![real.clone(), forged]);
    swarm.receive(vec![real]);

    assert_eq!(swarm.phases(), [(swarm.web, Phase::Ready)]);
}

#[test]
fn a_record_that_arrives_before_its_assignment_counts_afterwards() {
    let swarm = Swarm::new();
    swarm.receive(vec![
        record(swarm.web, swarm.node, swarm.ingress),
        record(swarm.next, swarm.node, swarm.ingress),
    ]);

    let networks = [swarm.ingress, swarm.blue];
    swarm
        .network
        .set_assignment(&assignment(swarm.next, swarm.node, networks));

    assert_eq!(swarm.phases(), [(swarm.next, Phase::Ready)]);
}

#[test]
fn an_endpoint_gets_new_connections_until_its_node_has_failed() {
    let swarm = Swarm::new();
    let mut record = record(swarm.web, swarm.node, swarm.ingress);
    record.stale = true;
    swarm.receive(vec![record]);
    assert!(swarm.network.is_ready(swarm.web));

    let mut absent = AbsentMembers::default();
    absent.set_state(swarm.node, PeerState::Silent);
    swarm.network.set_absent_members(&absent);
    assert!(swarm.network.is_ready(swarm.web), "only a suspicion");

    absent.gone.insert(swarm.node);
    swarm.network.set_absent_members(&absent);
    assert_eq!(swarm.phases(), [(swarm.web, Phase::Gone)]);

    absent.gone.clear();
    absent.set_state(swarm.node, PeerState::Away);
    swarm.network.set_absent_members(&absent);
    assert!(swarm.network.is_ready(swarm.web));

    swarm.receive(Vec::new());
    assert_eq!(swarm.phases(), []);
}

#[test]
fn only_an_encrypted_routing_mesh_avoids_a_node_whose_daemon_is_away() {
    let keyring = json!({"cipher": "aes-128-gcm", "active": 1, "keys": {"1": "07".repeat(16)}});
    for keyring in [json!(null), keyring] {
        let swarm = Swarm::new();
        let mut assignment = swarm.assignment();
        Arc::make_mut(&mut assignment.networks[0]).keyring =
            serde_json::from_value(keyring.clone()).unwrap();
        swarm.network.set_assignment(&Arc::new(assignment));
        swarm.receive(vec![record(swarm.web, swarm.node, swarm.ingress)]);

        let is_avoided = |is_dead: bool| {
            let mut absent = AbsentMembers::default();
            absent.set_state(swarm.node, PeerState::Away);
            absent.without_daemon.extend(is_dead.then_some(swarm.node));
            swarm.network.set_absent_members(&absent);

            let plane = &swarm.network.data_plane;
            plane.read(|state| state.endpoints().all(|(_, endpoint)| endpoint.is_suspected))
        };
        assert_eq!(is_avoided(true), !keyring.is_null());
        assert!(!is_avoided(false), "gossip has not found it yet");
    }
}

/// S754 of Docker's specification. Keys are part of the assignment, so only a damaged one can lack them.
#[test(namespaces)]
fn an_encrypted_network_without_its_key_takes_no_workload() {
    for keys in [json!({}), json!({"1": "07".repeat(16)})] {
        let swarm = Swarm::new();
        let keyring = json!({"cipher": "aes-128-gcm", "active": 1, "keys": keys});
        let secret = NetworkId::from_random([8; 16]);

        let mut assignment = swarm.assignment();
        let network = Arc::make_mut(&mut assignment.networks[1]);
        network.id = secret;
        network.keyring = serde_json::from_value(keyring).unwrap();
        assignment.networks.sort_by_key(|network| network.id);
        swarm.network.set_assignment(&Arc::new(assignment));

        let netns = Arc::new(NetNs::create().unwrap());
        let interface = overlay_dataplane::Interface::new(secret.as_str(), [10, 0, 0, 9].into());
        let workload = overlay_dataplane::Workload::new(netns, [interface]);
        let plane = &swarm.network.data_plane;
        let result = plane.update(|state| state.set_workload("task", workload));
        assert_eq!(result.is_ok(), keys != json!({}), "{result:?}");
    }
}

#[test]
fn a_starting_task_can_be_discoverable_by_its_host_name_and_its_short_id() {
    let swarm = Swarm::new();
    let starting = |discovery: Discovery| {
        let mut record = record(swarm.web, swarm.node, swarm.ingress);
        record.phase = overlay_gossip::Phase::Starting;
        record.value = discovery.to_bytes();
        record
    };

    swarm.receive(vec![starting(Discovery::Hidden)]);
    assert_eq!(swarm.phases(), [(swarm.web, Phase::Starting)]);

    let discoverable = Discovery::of_container(Some("00c0ffee1234abcd"));
    let mut record = starting(discoverable);
    record.version = 99;
    swarm.receive(vec![record]);
    assert_eq!(swarm.phases(), [(swarm.web, Phase::Discoverable)]);
    assert_eq!(swarm.network.endpoints_to_save()[0].discovery, discoverable);

    let hostnames = swarm.network.data_plane.read(|state| {
        let (_, endpoint) = state.endpoints().next().unwrap();
        endpoint.hostnames.clone()
    });
    assert_eq!(hostnames, [&swarm.web.as_str()[..12], "00c0ffee1234"]);
}

#[test]
fn a_saved_endpoint_counts_until_a_record_replaces_it_or_its_node_is_back() {
    for has_record in [false, true] {
        let swarm = Swarm::new();
        swarm.network.set_saved_endpoints(vec![SavedEndpoint {
            node: swarm.node,
            workload: swarm.web,
            network: swarm.ingress,
            is_ready: true,
            discovery: Discovery::Hidden,
        }]);
        assert!(swarm.network.forget_saved_endpoints(&BTreeSet::new()));
        assert!(swarm.network.is_ready(swarm.web));

        if has_record {
            swarm.receive(vec![record(swarm.web, swarm.node, swarm.ingress)]);
        }
        assert!(!swarm.network.forget_saved_endpoints(&[swarm.node].into()));
        assert_eq!(swarm.network.is_ready(swarm.web), has_record);
    }
}

/// Otherwise a second restart would lose the endpoints of a node that is still away.
#[test]
fn a_saved_endpoint_is_saved_again() {
    let swarm = Swarm::new();
    let saved = vec![SavedEndpoint {
        node: swarm.node,
        workload: swarm.web,
        network: swarm.ingress,
        is_ready: true,
        discovery: Discovery::Hidden,
    }];

    swarm.network.set_saved_endpoints(saved.clone());

    assert_eq!(swarm.network.endpoints_to_save(), saved);
}

#[test]
fn a_summary_is_received_only_with_all_of_its_records_and_the_newest_one() {
    let swarm = Swarm::new();

    // Summaries leave out the ingress network.
    let mut assignment = swarm.assignment();
    Arc::make_mut(&mut assignment.networks[0]).ingress = false;
    swarm.network.set_assignment(&Arc::new(assignment));
    swarm.receive(vec![record(swarm.web, swarm.node, swarm.ingress)]);

    let is_received = |count, version| {
        RecordSummary(count, version).is_received(&swarm.network, swarm.node, swarm.web)
    };
    assert!(is_received(1, 1));
    assert!(!is_received(2, 1), "a record is missing");
    assert!(!is_received(1, 2), "the record is outdated");
}

#[test]
fn a_saved_profile_gives_the_boundary_the_addresses_of_a_node_without_gossip() {
    let swarm = Swarm::new();
    let other = NodeId::from_random([9; 16]);
    let mut assignment = swarm.assignment();
    let node = json!({"id": other, "hostname": "b", "down": false, "data_path_addr": "192.0.2.2"});
    assignment.nodes.push(serde_json::from_value(node).unwrap());
    assignment.nodes.sort_by_key(|node| node.id);
    swarm.network.set_assignment(&Arc::new(assignment));

    let profile = json!({"ipv6": true, "has_ipv6_address": true, "lacks_kernel_vxlan": false, "addresses": ["2001:db8::2"]});
    let profile: HostProfile = serde_json::from_value(profile).unwrap();
    swarm
        .network
        .set_saved_profiles([(other, profile.clone())].into());

    let is_described = swarm
        .network
        .data_plane
        .read(|state| state.hosts().any(|(_, host)| host.profile == profile));
    assert!(is_described);
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_profile_is_kept_only_while_its_node_is_assigned() {
    let swarm = Swarm::new();
    let without_other = Arc::new(swarm.assignment());
    swarm.network.set_assignment(&without_other);

    let other = NodeId::from_random([9; 16]);
    let mut with_other = swarm.assignment();
    let node = json!({"id": other, "hostname": "b", "down": false, "data_path_addr": "192.0.2.2"});
    with_other.nodes.push(serde_json::from_value(node).unwrap());
    with_other.nodes.sort_by_key(|node| node.id);

    let name = NodeName::new(other.as_str()).unwrap();
    let gossip = overlay_gossip::Config::new(name, Profile::Fast);
    let loopback = ([127, 0, 0, 1], 0).into();
    let (agent, _events) = Agent::bind(gossip, loopback).await.unwrap();

    let mut published_by_other = with_other.clone();
    published_by_other.node = other;
    let mut changed = agent.changed();
    changed.mark_unchanged();
    profiles::publish(&agent, &published_by_other, &HostProfile::default());
    changed.changed().await.unwrap();

    let has_profile = || {
        swarm
            .network
            .described()
            .profiles
            .to_save()
            .contains_key(&other)
    };
    swarm.network.read_gossip(&agent);
    assert!(!has_profile());

    swarm.network.set_assignment(&Arc::new(with_other));
    assert!(has_profile());

    swarm.network.set_assignment(&without_other);
    assert!(!has_profile());
}

#[test]
fn a_record_counts_as_soon_as_its_node_has_an_address() {
    let swarm = Swarm::new();
    let other = NodeId::from_random([9; 16]);
    let with_address = |addr: Option<&str>| {
        let mut assignment = swarm.assignment();
        Arc::make_mut(&mut assignment.services[0]).tasks[0].node = other;
        let node = json!({"id": other, "hostname": "b", "down": false, "data_path_addr": addr});
        assignment.nodes.push(serde_json::from_value(node).unwrap());
        assignment.nodes.sort_by_key(|node| node.id);
        Arc::new(assignment)
    };

    swarm.network.set_assignment(&with_address(None));
    swarm.receive(vec![record(swarm.web, other, swarm.ingress)]);
    assert_eq!(swarm.phases(), []);

    swarm
        .network
        .set_assignment(&with_address(Some("192.0.2.2")));
    assert_eq!(swarm.phases(), [(swarm.web, Phase::Ready)]);
}

#[test]
fn only_the_tasks_of_a_removed_service_that_may_have_started_are_draining() {
    use overlay_gossip::Phase::{Ready, Starting};

    for (phase, is_stale, expected) in [
        (Starting, false, Phase::Starting),
        (Starting, true, Phase::Draining),
        (Ready, false, Phase::Draining),
    ] {
        let swarm = Swarm::new();
        let mut assignment = swarm.assignment();
        Arc::make_mut(&mut assignment.services[0]).is_removed = true;
        swarm.network.set_assignment(&Arc::new(assignment));

        let mut record = record(swarm.web, swarm.node, swarm.ingress);
        record.phase = phase;
        record.stale = is_stale;
        record.value = Discovery::Hidden.to_bytes();
        swarm.receive(vec![record]);
        assert_eq!(swarm.phases(), [(swarm.web, expected)]);
    }
}

/// One node, whose data plane stays paused, so the kernel is not changed.
struct Swarm {
    network: NodeNetwork,
    node: NodeId,
    ingress: NetworkId,
    blue: NetworkId,
    web: TaskId,
    next: TaskId,
    _dir: tempfile::TempDir,
}

impl Swarm {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let node = NodeId::from_random([1; 16]);
        let config = config(dir.path(), [192, 0, 2, 1].into());
        let network = NodeNetwork::start_blocking(&config, node).unwrap();

        let swarm = Self {
            network,
            node,
            ingress: NetworkId::from_random([3; 16]),
            blue: NetworkId::from_random([4; 16]),
            web: TaskId::from_random([5; 16]),
            next: TaskId::from_random([6; 16]),
            _dir: dir,
        };
        swarm
            .network
            .set_assignment(&assignment(swarm.web, node, [swarm.ingress, swarm.blue]));
        swarm
    }

    /// The first assignment, for a test to edit.
    fn assignment(&self) -> Assignment {
        Arc::unwrap_or_clone(assignment(self.web, self.node, [self.ingress, self.blue]))
    }

    /// Replaces the content of the gossip tables.
    fn receive(&self, records: Vec<Record>) {
        let mut described = self.network.described();

        let mut changes = Vec::new();
        for (network, table) in &mut described.endpoints.tables {
            let mut records = records.clone();
            records.retain(|record| record.network.as_str() == network.as_str());
            changes.extend(table.update(records));
        }

        self.network
            .data_plane
            .update(|state| described.endpoints.apply(state, changes));
    }

    fn phases(&self) -> Vec<(TaskId, Phase)> {
        self.network.data_plane.read(|state| {
            let endpoints = state.endpoints();
            endpoints
                .map(|(id, endpoint)| (id.as_str().parse().unwrap(), endpoint.phase))
                .collect()
        })
    }
}

/// A test node at this address.
pub(super) fn config(data_dir: &Path, addr: IpAddr) -> WorkerConfig {
    let addr = MappedAddr::own(addr);
    WorkerConfig {
        installed: swarm_state::InstalledVersion::current(swarm_state::Timestamp::default()),
        moved: None,
        node: NodeConfig {
            is_test_node: true,
            ..NodeConfig::new(data_dir)
        },
        addresses: NodeAddresses {
            control: addr,
            data_path: addr,
            listen: (addr.local, 2377).into(),
            port: 2377,
        },
        swarm_networks: Vec::new(),
    }
}

/// The task `web` is in the first network, which is the ingress network, but not in the second one.
pub(super) fn assignment(web: TaskId, owner: NodeId, networks: [NetworkId; 2]) -> Arc<Assignment> {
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
            "id": id, "name": id, "vni": if id == ingress { "4096" } else { "4097" }, "subnets": [{"net": "10.0.0.0/24", "gateway": "10.0.0.1"}], "options": {}, "ingress": id == ingress,
            "internal": false, "attachable": false, "data_plane": "auto", "created_at": "2026-09-21T14:13:20Z",
        })
    });
    let assignment = json!({
        "node": owner, "desired_role": "worker", "role": "worker", "availability": "active", "addresses": {},
        "tasks": [], "networks": networks, "services": [service], "secrets": [], "configs": [], "managers": [],
        "nodes": [{"id": owner, "hostname": "a", "down": false}], "gossip_keys": [], "data_path_port": 4789,
        "attachments": [], "trust_root": "", "certificate_issuer": "",
        "quarantined": [], "detached_networks": [],
    });
    Arc::new(serde_json::from_value(assignment).unwrap())
}

fn record(task: TaskId, publisher: NodeId, network: NetworkId) -> Record {
    let mut record = Record::new(
        overlay_gossip::NetworkId::new(network.as_str()).unwrap(),
        "endpoints",
        task.to_string(),
        NodeName::new(publisher.as_str()).unwrap(),
    );
    record.version = 1;
    record
}
