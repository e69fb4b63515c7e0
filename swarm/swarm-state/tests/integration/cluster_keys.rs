//! The certificate authority, which is replaced in two steps, and the unlock key.

use swarm_state::object::{JoinTokens, StoredCa};
use swarm_state::{Assignment, Operation, assignment};

use crate::support::World;

#[test]
fn the_successor_issues_certificates_before_nodes_trust_it() {
    let mut world = World::with(2, |cluster| cluster.root_ca.certificate = "old".to_owned());
    assert_eq!(authorities(&world), ("old".to_owned(), "old".to_owned()));

    request_rotation(&mut world);
    assert!(world.state.cluster().unwrap().needs_new_root());
    world.ok(Operation::StartRootRotation {
        successor: root("new", 1),
    });
    let cluster = world.state.cluster().unwrap();
    assert!(!cluster.needs_new_root() && cluster.is_rotating_root());
    assert_eq!(authorities(&world), ("old".to_owned(), "new".to_owned()));

    let tokens = JoinTokens {
        worker: "w".to_owned(),
        manager: "m".to_owned(),
    };
    let finish = |certificate: &str| Operation::FinishRootRotation {
        certificate: certificate.to_owned(),
        tokens: tokens.clone(),
    };
    assert!(
        world
            .refused(finish("another"))
            .contains("not being replaced by this one")
    );
    let gossip_rotation = world.state.gossip_rotation();
    world.ok(finish("new"));
    let cluster = world.state.cluster().unwrap();
    assert!(!cluster.is_rotating_root());
    assert_eq!(cluster.tokens, tokens);
    assert_eq!(authorities(&world), ("new".to_owned(), "new".to_owned()));
    assert_ne!(
        world.state.gossip_rotation(),
        gossip_rotation,
        "former managers know the keys"
    );
}

/// Tokens contain the digest of the certificate: an update with the old ones must not restore them.
#[test]
fn updates_from_before_the_end_of_a_rotation_are_out_of_sequence() {
    let mut world = World::new(1);
    world.ok(Operation::StartRootRotation {
        successor: root("new", 0),
    });
    let cluster = world.state.cluster().unwrap();
    let (version, spec) = (cluster.meta.version, Box::new(cluster.spec.clone()));
    let update = Operation::UpdateCluster {
        version,
        spec,
        tokens: Some(cluster.tokens.clone()),
    };
    let tokens = JoinTokens::default();
    world.ok(Operation::FinishRootRotation {
        certificate: "new".to_owned(),
        tokens,
    });
    assert!(world.refused(update).contains("update out of sequence"));
}

#[test]
fn former_managers_are_known_until_the_key_is_replaced() {
    let mut world = World::new(3);
    let [_, second, third] = world.nodes[..] else {
        unreachable!()
    };
    let former = |world: &World| {
        let root_ca = &world.state.cluster().unwrap().root_ca;
        (
            root_ca.former_managers.len(),
            root_ca.issuer().former_managers.len(),
        )
    };
    for (node, raft_id) in [(second, 2), (third, 3)] {
        world.ok(Operation::SetManager {
            node,
            raft_id,
            addr: "192.168.99.101:2377".parse().unwrap(),
        });
    }
    world.ok(Operation::UnsetManager { node: second });
    assert_eq!(former(&world), (1, 1));
    world.ok(Operation::RemoveNode {
        id: second,
        force: true,
    });
    assert_eq!(former(&world), (1, 1), "it keeps its copy");

    world.ok(Operation::StartRootRotation {
        successor: root("new", 0),
    });
    assert_eq!(former(&world), (1, 0));
    world.ok(Operation::UnsetManager { node: third });
    assert_eq!(former(&world), (2, 1), "it has both keys");
    world.ok(Operation::SetManager {
        node: third,
        raft_id: 4,
        addr: "192.168.99.102:2377".parse().unwrap(),
    });
    assert_eq!(former(&world), (1, 0), "it is a manager again");
    let tokens = JoinTokens::default();
    world.ok(Operation::FinishRootRotation {
        certificate: "new".to_owned(),
        tokens,
    });
    assert_eq!(former(&world), (0, 0));
}

#[test]
fn a_locked_swarm_has_an_unlock_key() {
    let mut world = World::new(1);
    let key = |world: &World| world.state.cluster().unwrap().unlock_key.clone();
    assert!(key(&world).is_none());
    assert!(
        world
            .refused(Operation::RotateUnlockKey {})
            .contains("there is no unlock key")
    );
    set_autolock(&mut world, true);
    let first = key(&world).unwrap();
    set_autolock(&mut world, true);
    assert_eq!(
        key(&world).as_ref(),
        Some(&first),
        "other settings do not change it"
    );
    world.ok(Operation::RotateUnlockKey {});
    assert_ne!(key(&world).unwrap(), first);
    set_autolock(&mut world, false);
    assert!(key(&world).is_none());
}

fn set_autolock(world: &mut World, auto_lock_managers: bool) {
    let cluster = world.state.cluster().unwrap();
    let (version, mut spec) = (cluster.meta.version, Box::new(cluster.spec.clone()));
    spec.encryption_config.auto_lock_managers = auto_lock_managers;
    world.ok(Operation::UpdateCluster {
        version,
        spec,
        tokens: None,
    });
}

fn request_rotation(world: &mut World) {
    let cluster = world.state.cluster().unwrap();
    let (version, mut spec) = (cluster.meta.version, Box::new(cluster.spec.clone()));
    spec.ca_config.force_rotate += 1;
    world.ok(Operation::UpdateCluster {
        version,
        spec,
        tokens: None,
    });
}

fn root(certificate: &str, forced_rotation: u64) -> Box<StoredCa> {
    Box::new(StoredCa {
        certificate: certificate.to_owned(),
        forced_rotation,
        ..StoredCa::default()
    })
}

/// The trusted authority, and the one that issues certificates.
fn authorities(world: &World) -> (String, String) {
    let Assignment {
        trust_root,
        certificate_issuer,
        ..
    } = assignment(&world.state, world.nodes[1]).unwrap();
    (trust_root, certificate_issuer)
}
