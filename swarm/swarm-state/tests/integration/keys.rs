//! Keys of encrypted networks and of the gossip: creation, distribution and rotation.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proptest::prelude::*;
use serde_json::{Value, json};
use swarm_state::object::{
    Cipher, DataPlaneMode, GossipKey, KeyBytes, KeyRotation, KeyRotationStep, Keyring, NetworkKeys,
};
use swarm_state::spec::NodeState;
use swarm_state::{Command, NetworkId, Operation, State, Timestamp, assignment};

use crate::support::{World, web};

const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(24 * 3600);

#[test]
fn options_select_the_data_plane_and_the_cipher() {
    use Cipher::{Aes128Gcm, Aes256Gcm, ChaCha20Poly1305};
    use DataPlaneMode::{Auto, Kernel, User};
    let mut world = World::new(1);
    for (number, (options, plane, algorithm)) in [
        (json!({}), Auto, None),
        (json!({"plane": "kernel"}), Kernel, None),
        (json!({"plane": "user"}), User, None),
        (
            json!({"plane": "auto", "encrypted": "false"}),
            Auto,
            Some(Aes128Gcm),
        ),
        (json!({"encrypted": "0"}), Auto, Some(Aes128Gcm)),
        (json!({"encrypted": ""}), Auto, Some(Aes128Gcm)),
        (json!({"encrypted": "true"}), Auto, Some(Aes128Gcm)),
        (
            json!({"encrypted": "1", "plane": "user"}),
            User,
            Some(Aes128Gcm),
        ),
        (json!({"encrypted": "aes-128-gcm"}), Auto, Some(Aes128Gcm)),
        (json!({"encrypted": "aes-256-gcm"}), Auto, Some(Aes256Gcm)),
        (
            json!({"encrypted": "chacha20-poly1305"}),
            Auto,
            Some(ChaCha20Poly1305),
        ),
    ]
    .into_iter()
    .enumerate()
    {
        let id = world
            .create_network(json!({"Name": format!("n{number}"), "Options": options}).to_string());
        let network = world.state.network(id).unwrap();
        let keys = network.keys.as_ref();
        assert_eq!(
            (network.data_plane, keys.map(|keys| keys.keyring.cipher)),
            (plane, algorithm),
            "{options}"
        );
        for (id, key) in keys.iter().flat_map(|keys| &keys.keyring.keys) {
            assert_eq!((*id, key.0.len()), (1, algorithm.unwrap().key_len()));
        }
        for (name, value) in options.as_object().unwrap() {
            assert_eq!(
                network.driver_options().get(name).map(String::as_str),
                value.as_str()
            );
        }
    }
}

#[test]
fn any_value_encrypts_a_network_and_unusual_ones_cause_a_warning() {
    let mut world = World::new(1);
    let mut warning = |value: &str| {
        let id = world
            .create_network(json!({"Name": format!("n{value}"), "Options": {"encrypted": value}}));
        let network = world.state.network(id).unwrap();
        assert!(network.keys.is_some(), "{value}");
        network.warning.clone()
    };
    let text = "option encrypted=false: any value encrypts the network, this one with aes-128-gcm";
    assert_eq!(warning("false"), text);
    assert_eq!(
        [warning(""), warning("true"), warning("aes-256-gcm")],
        ["", "", ""]
    );
}

#[test]
fn unsupported_options_are_refused() {
    let mut world = World::new(1);
    for (options, text) in [
        (
            json!({"plane": "ebpf"}),
            "invalid plane \"ebpf\": use auto, kernel or user",
        ),
        (
            json!({"encrypted": "", "plane": "kernel"}),
            "encrypted networks need the user-space data plane: leave out --opt plane=kernel, or --opt encrypted",
        ),
    ] {
        assert_eq!(
            refused(&mut world, &json!({"Name": "n", "Options": options})),
            text
        );
    }
    let ingress = world.state.ingress().unwrap().id;
    world.ok(Operation::RemoveNetwork { id: ingress });
    assert!(world.state.networks().is_empty(), "nothing is left behind");
}

#[test]
fn keys_come_from_the_command_and_are_never_printed() {
    let mut world = World::new(1);
    let id = NetworkId::from_random(world.bits());
    let spec = serde_json::from_value(json!({"Name": "n", "Options": {"encrypted": ""}})).unwrap();
    let create = Operation::CreateNetwork {
        id,
        spec: Box::new(spec),
    };
    let bare = world
        .state
        .clone()
        .apply(100, &create.clone().at(world.now))
        .unwrap_err();
    assert_eq!(
        bare.message,
        "the command contains no random bytes for the new key"
    );

    let command = create.at(world.now).with_random(|| [0xab; 32]);
    let text = String::from_utf8(command.to_entry().unwrap()).unwrap();
    assert!(text.contains(&"ab".repeat(32)), "hexadecimal: {text}");
    assert_eq!(Command::from_json(text.as_bytes()).unwrap(), command);
    world.state.apply(100, &command).unwrap();
    assert_eq!(keys(&world.state, id).keyring.keys[&1].0, [0xab; 16]);
    let shown = format!("{command:?} {:?}", world.state).to_lowercase();
    assert!(!shown.contains("abab") && !shown.contains("171"), "{shown}");
    for wrong in ["\"a\"", "\"xy\"", "\"ä\"", "[1]"] {
        assert!(serde_json::from_str::<KeyBytes>(wrong).is_err());
    }
}

#[test]
fn a_node_gets_the_keys_of_the_networks_of_its_tasks_only() {
    let mut world = World::new(2);
    let id = world.create_network(r#"{"Name":"secret","Options":{"encrypted":"aes-256-gcm"}}"#);
    world.create_service(web("web", 1, 0, &["secret"]));
    world.settle();
    let seals = |node| {
        let assigned = assignment(&world.state, node).unwrap().networks;
        assigned
            .into_iter()
            .filter_map(|network| Some((network.id, network.keyring.clone()?)))
            .collect()
    };
    let all: Vec<BTreeMap<NetworkId, Keyring>> =
        world.nodes.iter().map(|node| seals(*node)).collect();
    let with: Vec<_> = all.iter().filter(|seals| !seals.is_empty()).collect();
    assert_eq!(
        with,
        [&BTreeMap::from([(
            id,
            keys(&world.state, id).keyring.clone()
        )])]
    );
}

#[test]
fn keys_are_rotated_every_twelve_hours() {
    let mut world = World::new(1);
    let id = world.create_network(r#"{"Name":"n","Options":{"encrypted":""}}"#);
    let mut seen = BTreeSet::new();
    for round in 1..=3_u16 {
        seen.insert(keys(&world.state, id).keyring.keys[&round].0.clone());
        world.run_for(KeyRotation::INTERVAL - MINUTE);
        assert_eq!(
            ring(&world.state, id),
            (round, vec![round]),
            "not before its time"
        );
        world.run_for(MINUTE);
        assert_eq!(
            ring(&world.state, id),
            (round, vec![round, round + 1]),
            "installed"
        );
        world.run_for(MINUTE);
        assert_eq!(
            ring(&world.state, id),
            (round + 1, vec![round, round + 1]),
            "used"
        );
        world.run_for(MINUTE);
        assert_eq!(
            ring(&world.state, id),
            (round + 1, vec![round + 1]),
            "retired"
        );
    }
    assert_eq!(seen.len(), 3, "each key is another one");
}

#[test]
fn a_rotation_can_be_requested_at_any_time() {
    let mut world = World::new(1);
    let plain = world.create_network(r#"{"Name":"plain"}"#);
    let id = world.create_network(r#"{"Name":"n","Options":{"encrypted":""}}"#);
    let rotate = |id, seconds: Option<u64>| Operation::RotateNetworkKeys {
        id,
        grace: seconds.map(Duration::from_secs),
    };
    assert_eq!(
        world.refused(rotate(plain, None)),
        "network plain is not encrypted: it was created without --opt encrypted"
    );
    assert_eq!(
        world.refused(rotate(id, Some(90_000))),
        "a grace of 90000 s is too long: use at most 24 h"
    );
    let missing = NetworkId::from_random(world.bits());
    assert_eq!(
        world.refused(rotate(missing, None)),
        format!("network {missing} not found")
    );

    world.ok(rotate(id, Some(10)));
    assert_eq!(ring(&world.state, id), (1, vec![1, 2]));
    world.ok(rotate(id, Some(5)));
    assert_eq!(ring(&world.state, id), (1, vec![1, 2]), "it is on its way");
    world.run_for(Duration::from_secs(5));
    assert_eq!(
        ring(&world.state, id),
        (2, vec![1, 2]),
        "with the grace of the second"
    );
    world.ok(rotate(id, Some(5)));
    assert_eq!(
        ring(&world.state, id),
        (2, vec![1, 2, 3]),
        "the next one begins before the last one has ended"
    );
    world.run_for(Duration::from_secs(5));
    assert_eq!(ring(&world.state, id), (3, vec![2, 3]));
    world.run_for(Duration::from_secs(5));
    assert_eq!(ring(&world.state, id), (3, vec![3]));
    assert_eq!(
        keys(&world.state, id).rotation,
        KeyRotation {
            step: KeyRotationStep::Idle,
            since: world.now,
            due: world.now.plus(KeyRotation::INTERVAL),
            grace: KeyRotation::DEFAULT_GRACE,
            revoked: false,
        }
    );
}

#[test]
fn key_ids_start_again_after_the_last_one() {
    let mut world = World::new(1);
    let id = world.create_network(r#"{"Name":"n","Options":{"encrypted":""}}"#);
    world.edit(|state| {
        let keyring = &mut state["networks"][id.as_str()]["keys"]["keyring"];
        *keyring = json!({"cipher": "aes-128-gcm", "active": 65535, "keys": {"65535": keyring["keys"]["1"]}});
    });
    world.ok(Operation::RotateNetworkKeys { id, grace: None });
    assert_eq!(ring(&world.state, id), (65535, vec![0, 65535]));
    world.run_for(MINUTE);
    assert_eq!(ring(&world.state, id), (0, vec![0, 65535]));
    world.run_for(MINUTE);
    assert_eq!(ring(&world.state, id), (0, vec![0]));
}

#[test]
fn the_key_of_the_gossip_is_rotated() {
    let mut world = World::new(1);
    world.run_for(KeyRotation::INTERVAL * 2);
    assert!(gossip(&world.state).is_empty(), "plain stays plain");
    world.ok(Operation::SetGossipKeys {
        keys: vec![GossipKey([1; 16])],
    });
    let version = world.state.cluster().unwrap().meta.version;
    world.run_for(KeyRotation::INTERVAL);
    let [old, new] = gossip(&world.state)[..] else {
        panic!("installed")
    };
    assert_eq!(old, GossipKey([1; 16]));
    world.run_for(MINUTE);
    assert_eq!(gossip(&world.state), [new, old], "used");
    world.run_for(MINUTE);
    assert_eq!(gossip(&world.state), [new], "retired");
    assert_eq!(
        assignment(&world.state, world.nodes[0])
            .unwrap()
            .gossip_keys,
        [new]
    );
    assert_eq!(
        world.state.cluster().unwrap().meta.version,
        version,
        "nobody's update is out of sequence"
    );
}

#[test]
fn keys_that_a_removed_node_knows_are_not_accepted_for_more_than_a_minute() {
    let scenarios: [(&str, Preparation); 6] = [
        ("no rotation is running", &|_, _| {}),
        ("a new key is installed", &|world, _| {
            world.run_for(KeyRotation::INTERVAL)
        }),
        ("a new key is used", &|world, _| {
            world.run_for(KeyRotation::INTERVAL + MINUTE)
        }),
        ("a slow rotation begins", &|world, id| {
            world.ok(Operation::RotateNetworkKeys {
                id,
                grace: Some(DAY),
            });
        }),
        ("a slow rotation ends", &|world, id| {
            world.ok(Operation::RotateNetworkKeys {
                id,
                grace: Some(DAY),
            });
            world.run_for(DAY + MINUTE);
        }),
        (
            "the leader's clock was 30 days ahead for one command",
            &|world, _| {
                let right = world.now;
                world.now = right.plus(DAY * 30);
                world.ok(Operation::Tick {});
                world.settle();
                world.now = right;
            },
        ),
    ];
    for (scenario, prepare) in scenarios {
        let mut world = World::new(2);
        world.ok(Operation::SetGossipKeys {
            keys: vec![GossipKey([1; 16])],
        });
        let id = world.create_network(r#"{"Name":"n","Options":{"encrypted":""}}"#);
        prepare(&mut world, id);
        let removed = Removed::new(&mut world, id, 1);
        world.plan();
        let slow = Operation::RotateNetworkKeys {
            id,
            grace: Some(DAY),
        };
        world.ok(slow); // does not delay the revocation
        world.run_for(MINUTE);
        assert!(!removed.has_keys(&world, id), "{scenario}");
        world.run_for(MINUTE);
        let rotation = keys(&world.state, id).rotation;
        assert_eq!(
            (rotation.step, rotation.revoked),
            (KeyRotationStep::Idle, false),
            "{scenario}"
        );
    }
}

#[test]
fn nodes_that_are_removed_one_after_another_do_not_delay_the_revocation() {
    let mut world = World::new(12);
    world.ok(Operation::SetGossipKeys {
        keys: vec![GossipKey([1; 16])],
    });
    let id = world.create_network(r#"{"Name":"n","Options":{"encrypted":""}}"#);
    let mut removed = Vec::new();
    for second in 0..180 {
        if second % 7 == 0 && removed.len() < 11 {
            removed.push(Removed::new(&mut world, id, removed.len() + 1));
        }
        world.run_for(Duration::from_secs(1));
        for node in removed
            .iter()
            .filter(|node| world.now.since(node.at) >= MINUTE)
        {
            assert!(!node.has_keys(&world, id), "second {second}");
        }
        assert!(keys(&world.state, id).keyring.keys.len() <= 3);
    }
}

/// The events before a node is removed.
type Preparation = &'static dyn Fn(&mut World, NetworkId);

/// A removed node and the keys that it knows.
struct Removed {
    at: Timestamp,
    network_keys: Vec<KeyBytes>,
    gossip_keys: Vec<GossipKey>,
}

impl Removed {
    fn new(world: &mut World, network: NetworkId, node: usize) -> Self {
        let network_keys = keys(&world.state, network)
            .keyring
            .keys
            .values()
            .cloned()
            .collect();
        let gossip_keys = gossip(&world.state).to_vec();
        let id = world.nodes[node];
        world.set_node(id, NodeState::Down);
        world.ok(Operation::RemoveNode { id, force: false });
        Self {
            at: world.now,
            network_keys,
            gossip_keys,
        }
    }

    /// Whether other nodes accept a key that the node knows.
    fn has_keys(&self, world: &World, network: NetworkId) -> bool {
        keys(&world.state, network)
            .keyring
            .keys
            .values()
            .any(|key| self.network_keys.contains(key))
            || gossip(&world.state)
                .iter()
                .any(|key| self.gossip_keys.contains(key))
    }
}

proptest! {
    /// Nodes whose keys are outdated by less than the shortest grace can communicate with all
    /// others.
    #[test(slow)]
    fn keys_can_be_outdated_by_a_grace(
        asked in prop::collection::vec((0..400_u64, 20..90_u64), 0..12),
    ) {
        let mut world = World::new(1);
        let id = world.create_network(r#"{"Name":"n","Options":{"encrypted":""}}"#);
        let shortest = asked.iter().map(|(_, grace)| *grace).min().unwrap_or(60).min(60);
        let mut history: Vec<(Timestamp, Keyring)> = vec![(world.now, keys(&world.state, id).keyring.clone())];
        for (wait, grace) in asked.into_iter().chain([(100_000, 60)]) {
            let end = world.now.plus(Duration::from_secs(wait));
            while world.now < end {
                let due = keys(&world.state, id).rotation.due;
                world.now = due.clamp(world.now, end);
                world.settle();
                history.push((world.now, keys(&world.state, id).keyring.clone()));
            }
            world.ok(Operation::RotateNetworkKeys { id, grace: Some(Duration::from_secs(grace)) });
            history.push((world.now, keys(&world.state, id).keyring.clone()));
        }
        let mut used = BTreeMap::new();
        for (index, (at, seal)) in history.iter().enumerate() {
            prop_assert!(seal.keys.contains_key(&seal.active) && seal.keys.len() <= 3);
            for (id, key) in &seal.keys {
                prop_assert_eq!(used.entry(*id).or_insert_with(|| key.clone()), key);
            }
            // Keys that were valid less than a grace ago. Each entry is valid until the next one.
            for pair in history[..=index].windows(2).rev() {
                let [(_, old), (until, _)] = pair else { unreachable!() };
                if at.since(*until) >= Duration::from_secs(shortest) {
                    break;
                }
                prop_assert!(old.keys.contains_key(&seal.active), "an outdated node cannot decrypt");
                prop_assert!(seal.keys.contains_key(&old.active), "other nodes cannot decrypt messages of an outdated node");
            }
        }
    }
}

fn refused(world: &mut World, spec: &Value) -> String {
    let id = NetworkId::from_random(world.bits());
    world.refused(Operation::CreateNetwork {
        id,
        spec: Box::new(serde_json::from_value(spec.clone()).unwrap()),
    })
}

fn keys(state: &State, id: NetworkId) -> &NetworkKeys {
    state.network(id).unwrap().keys.as_ref().unwrap()
}

/// The active key and all accepted keys.
fn ring(state: &State, id: NetworkId) -> (u16, Vec<u16>) {
    let seal = &keys(state, id).keyring;
    (seal.active, seal.keys.keys().copied().collect())
}

fn gossip(state: &State) -> &[GossipKey] {
    &state.cluster().unwrap().gossip_keys
}
