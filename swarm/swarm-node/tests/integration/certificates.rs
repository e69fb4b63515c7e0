//! Certificates of nodes and of the certificate authority.

use std::{
    fs,
    net::SocketAddr,
    thread,
    time::{Duration, Instant, SystemTime},
};

use rustls_pki_types::{CertificateDer, pem::PemObject};
use serde_json::{Value, json};
use swarm_node::unstable::{
    LocalState,
    rpc::{Connection, FrameError, enrollment, messages::Hello},
    security::{
        CertRole, NodeCertificate, NodeIdentity, NodeKey, PeerIdentity, RootCa, UnlockKey,
        Validity, store, tls, tls_info,
    },
};
use swarm_state::{
    Operation, State,
    object::{Node, StoredCa},
    spec::{Nanos, NodeRole, NodeState, TlsInfo},
};
use test_harness::wait_until;

use crate::{
    client::{get, wait_for_answer},
    cluster::{Cluster, TIMEOUT},
    failures::{all_nodes_are_ready, set_role},
    specs::published_service,
};

const HOUR: Duration = Duration::from_secs(3600);

#[test(namespaces)]
fn new_certificates_have_the_expiry_of_the_swarm() {
    let cluster = Cluster::new(2);
    cluster.init();
    assert_eq!(
        lifetime(&identity(&cluster, 0)),
        90 * 24 * HOUR + HOUR,
        "with one hour for late clocks"
    );
    let (version, mut spec) = cluster.read(0, |state| {
        let cluster = state.cluster().unwrap();
        (cluster.meta.version, cluster.spec.clone())
    });
    spec.ca_config.node_cert_expiry = Nanos::from_secs(2 * 3600);
    cluster
        .propose(
            0,
            Operation::UpdateCluster {
                version,
                spec: Box::new(spec),
                tokens: None,
            },
        )
        .unwrap();
    cluster.join(1, false);
    assert_eq!(lifetime(&identity(&cluster, 1)), 3 * HOUR);
}

/// The Raft log of a manager contains the key of the certificate authority, and a demoted manager
/// may have copied it.
#[test(namespaces)]
fn a_former_manager_has_no_power_after_the_root_was_replaced() {
    let mut cluster = Cluster::with_managers();
    let copied = cluster.read(2, |state| state.cluster().unwrap().root_ca.clone());
    let secret = copied.key.lines().nth(1).unwrap();
    let mut log = fs::read(cluster.raft_log(2)).unwrap();
    log.extend(fs::read(cluster.raft_log(2).with_extension("journal")).unwrap());
    assert!(
        !log.windows(secret.len())
            .any(|part| part == secret.as_bytes()),
        "the log is encrypted"
    );
    set_role(&cluster, 2, NodeRole::Worker);
    wait_until("the manager is a worker", TIMEOUT, || {
        !cluster.nodes[2].handle.local_status().is_manager
    });

    let forged = forge(&cluster, &copied);
    let reply = remove_from_raft(&cluster, &forged);
    assert!(
        reply.is_ok_and(|reply| reply == "done"),
        "until the authority is replaced"
    );
    let open = dial(&cluster, &forged, &Hello::Raft);

    let old_token = cluster.read(0, |state| state.cluster().unwrap().tokens.worker.clone());
    let elapsed = replace_root(&cluster);
    println!("the certificate authority was replaced after {elapsed:?}");
    assert!(remove_from_raft(&cluster, &forged).is_err());
    let closed = cluster.run(0, async move {
        let mut open = open;
        open.recv_bytes(TIMEOUT).await
    });
    assert!(
        !matches!(closed, Ok(_) | Err(FrameError::Timeout { .. })),
        "{closed:?}"
    );

    assert_ne!(
        cluster.read(0, |state| state.cluster().unwrap().tokens.worker.clone()),
        old_token
    );
    assert!(cluster.read(0, |state| {
        state.cluster().unwrap().root_ca.former_managers.is_empty()
    }));
    assert!(cluster.read(0, all_nodes_are_ready));
    cluster.create_network_at(1, "third");
    for node in 0..3 {
        cluster.stop_daemon(node);
        cluster.restart_daemon(node);
    }
    wait_until("the nodes continue after a restart", TIMEOUT, || {
        cluster.nodes[0]
            .handle
            .read(all_nodes_are_ready)
            .unwrap_or(false)
    });
    cluster.create_network_at(0, "fourth");
}

/// All nodes were off for 100 days, so that their certificates have expired.
#[test(slow, namespaces)]
fn a_swarm_continues_after_all_certificates_have_expired() {
    let mut cluster = Cluster::new(5);
    cluster.init();
    for (node, is_manager) in [(1, true), (2, true), (3, false), (4, false)] {
        cluster.join(node, is_manager);
    }
    let service = cluster.create_service(published_service(2));
    cluster.wait_for_tasks(0, service, 2);
    let root = cluster.read(0, |state| state.cluster().unwrap().root_ca.clone());
    let removed = cluster.nodes[4].handle.local_status().node_id.unwrap();
    cluster.stop_daemon(4);
    cluster
        .propose(
            0,
            Operation::RemoveNode {
                id: removed,
                force: true,
            },
        )
        .unwrap();
    (0..4).for_each(|node| cluster.crash_daemon(node));
    let expired: Vec<NodeIdentity> = (0..5).map(|node| expire(&cluster, node, &root)).collect();
    let start = Instant::now();
    (0..5).for_each(|node| cluster.restart_daemon(node));
    wait_until(
        "all nodes have new certificates",
        Duration::from_secs(30),
        || {
            let is_ready = |node: &Node| node.status.state == NodeState::Ready;
            let all_are_ready = |state: &State| state.nodes().values().all(is_ready);
            let has_renewed = |node: usize| remaining(&cluster, node) > HOUR;
            (0..4).all(has_renewed) && cluster.nodes[0].handle.read(all_are_ready).unwrap_or(false)
        },
    );
    println!(
        "all nodes have new certificates after {:?}",
        start.elapsed()
    );
    cluster.scale(2, service, 4);
    cluster.wait_for_tasks(0, service, 4);
    println!("all nodes run new tasks after {:?}", start.elapsed());

    assert_eq!(
        renew(&cluster, &expired[4]).unwrap_err(),
        "this node was removed from the swarm"
    );
    wait_until("the removed node has left", TIMEOUT, || {
        cluster.nodes[4].handle.local_status().state == LocalState::Inactive
    });
    renew(&cluster, &expired[3]).expect("its newer certificate was never used to renew");
    renew(&cluster, &identity(&cluster, 3)).unwrap();
    wait_until("copies of the old certificate are useless", TIMEOUT, || {
        renew(&cluster, &expired[3]).is_err_and(|error| error.contains("has had a newer one"))
    });
}

#[test(slow, namespaces)]
fn the_latest_certificate_is_renewed_and_a_superseded_one_is_not_whatever_their_dates() {
    let mut cluster = Cluster::with_workers(1);
    let root = cluster.read(0, |state| state.cluster().unwrap().root_ca.clone());
    let now = SystemTime::now();
    let years = 700 * 24 * HOUR;

    let mut latest = identity(&cluster, 1);
    let mut used = Vec::new();
    for clock in [now + years, now - years, SystemTime::UNIX_EPOCH, now] {
        let dated = redate(&latest, &root, clock);
        latest = renew(&cluster, &dated).unwrap();
        used.push(dated);
    }
    for superseded in &used[..3] {
        wait_until("the certificate is refused", TIMEOUT, || {
            renew(&cluster, superseded).is_err_and(|error| error.contains("has had a newer one"))
        });
    }

    let come_of_age = redate(&used[0], &root, now);
    assert!(
        renew(&cluster, &come_of_age).is_err_and(|error| error.contains("has had a newer one"))
    );

    cluster.stop_daemon(1);
    expire(&cluster, 1, &root);
    cluster.restart_daemon(1);
    wait_until("the node shows the manager's reason", TIMEOUT * 2, || {
        cluster.nodes[1]
            .handle
            .findings()
            .iter()
            .any(|finding| finding.problem.contains("has had a newer one"))
    });
}

/// Time until the certificate on disk expires. The daemon may be replacing it.
fn remaining(cluster: &Cluster, node: usize) -> Duration {
    let file = cluster.nodes[node]
        .dir
        .path()
        .join("certificates/swarm-node.crt");
    let certificate = CertificateDer::from_pem_file(file).unwrap();
    PeerIdentity::from_der(&certificate)
        .unwrap()
        .remaining(SystemTime::now())
}

/// Replaces the certificate on disk by one that expired 100 days ago.
fn expire(cluster: &Cluster, node: usize, root: &StoredCa) -> NodeIdentity {
    let issued_at = SystemTime::now() - 190 * 24 * HOUR;
    let expired = redate(&identity(cluster, node), root, issued_at);
    store::save(
        &cluster.nodes[node].dir.path().join("certificates"),
        &expired,
    )
    .unwrap();
    expired
}

/// Returns the certificate as a manager with this time on its clock would have issued it.
fn redate(identity: &NodeIdentity, root: &StoredCa, clock: SystemTime) -> NodeIdentity {
    let subject = identity.subject();
    let subject = NodeCertificate {
        node_id: subject.node_id,
        role: subject.role,
        cluster_id: subject.cluster_id,
        generation: subject.generation,
    };
    let validity = Validity::for_node(clock);
    let (key, root) = (
        NodeKey::generate().unwrap(),
        RootCa::from_pem(&root.certificate, &root.key).unwrap(),
    );
    let certificate = root
        .sign_csr(&key.csr().unwrap(), &subject, validity)
        .unwrap();
    NodeIdentity::new(root.cert_pem(), certificate, key.pem()).unwrap()
}

/// Requests the next certificate from the first manager.
fn renew(cluster: &Cluster, identity: &NodeIdentity) -> Result<NodeIdentity, String> {
    let (addr, identity) = (
        SocketAddr::new(cluster.nodes[0].addr, 2377),
        identity.clone(),
    );
    cluster.run(0, async move {
        let key = NodeKey::generate().unwrap();
        enrollment::renew_certificate(addr, &identity, &key)
            .await
            .map_err(|error| error.to_string())
    })
}

/// All managers of a locked swarm restart. A worker does not need the key, also if it was a
/// manager.
#[test(slow, namespaces)]
fn restarted_managers_of_a_locked_swarm_need_the_unlock_key() {
    let mut cluster = Cluster::with_managers();
    let service = cluster.create_service(published_service(3));
    cluster.wait_for_tasks(0, service, 3);
    let (version, mut spec) = cluster.read(0, |state| {
        let cluster = state.cluster().unwrap();
        (cluster.meta.version, Box::new(cluster.spec.clone()))
    });
    spec.encryption_config.auto_lock_managers = true;
    cluster
        .propose(
            0,
            Operation::UpdateCluster {
                version,
                spec,
                tokens: None,
            },
        )
        .unwrap();
    let key = cluster
        .read(0, |state| state.cluster().unwrap().unlock_key.clone())
        .unwrap();
    let key = UnlockKey::try_from(&key).unwrap().to_string();
    wait_until("all managers are locked", TIMEOUT, || {
        (0..3).all(|node| is_locked(&cluster, node))
    });
    let port = SocketAddr::new(cluster.nodes[2].addr, 8080);
    wait_for_answer(&cluster.client, port);
    let shims = |cluster: &Cluster| (0..3).map(|node| cluster.shims(node)).collect::<Vec<_>>();
    let (before, old) = (
        shims(&cluster),
        cluster.read(0, |state| state.cluster().unwrap().root_ca.clone()),
    );
    request_rotation(&cluster, 0);
    wait_until("all nodes trust the new authority", TIMEOUT, || {
        get(&cluster.client, port).expect("served while certificates are replaced");
        trust_new_root(&cluster, 0, &old.certificate)
    });
    assert_eq!(shims(&cluster), before, "the same processes");
    assert!(
        (0..3).all(|node| is_locked(&cluster, node)),
        "also with new certificates"
    );
    set_role(&cluster, 2, NodeRole::Worker);
    wait_until("the manager is a worker", TIMEOUT, || {
        !cluster.nodes[2].handle.local_status().is_manager
    });

    (0..3).for_each(|node| cluster.crash_daemon(node));
    (0..3).for_each(|node| cluster.restart_daemon(node));
    wait_until("the worker is active", TIMEOUT, || {
        cluster.nodes[2].handle.local_status().state == LocalState::Active
    });
    for node in 0..2 {
        assert_eq!(
            cluster.nodes[node].handle.local_status().state,
            LocalState::Locked
        );
        get(&cluster.client, port).expect("served while the managers are locked");
        let (handle, key) = (cluster.nodes[node].handle.clone(), key.clone());
        cluster
            .run(node, async move { handle.unlock(key).await })
            .unwrap();
    }
    wait_until("all nodes are ready", TIMEOUT, || {
        cluster.nodes[0]
            .handle
            .read(all_nodes_are_ready)
            .unwrap_or(false)
    });
    cluster.create_network_at(1, "after-the-restart");
    wait_until("they are locked for the next restart", TIMEOUT, || {
        (0..2).all(|node| is_locked(&cluster, node))
    });

    cluster.stop_daemon(1);
    fs::remove_file(cluster.nodes[1].dir.path().join("raft/data-key.json")).unwrap();
    cluster.restart_daemon(1);
    let error = cluster.nodes[1].handle.local_status().error;
    assert!(error.contains("missing or corrupt"), "{error}");
}

/// Whether the keys on a manager's disk are encrypted with the unlock key.
pub fn is_locked(cluster: &Cluster, node: usize) -> bool {
    let read = |file| fs::read_to_string(cluster.nodes[node].dir.path().join(file)).unwrap();
    !read("certificates/swarm-node.key").contains("PRIVATE")
        && read("raft/data-key.json").contains(r#""locked":true"#)
}

/// A node that is down delays the end of the replacement. Another leader completes it.
#[test(slow, namespaces)]
fn the_root_is_replaced_although_nodes_fail_meanwhile() {
    let mut cluster = Cluster::new(4);
    cluster.init();
    for (node, is_manager) in [(1, true), (2, true), (3, false)] {
        cluster.join(node, is_manager);
    }
    let old = cluster.read(1, |state| {
        state.cluster().unwrap().root_ca.certificate.clone()
    });
    let root_ca =
        |cluster: &Cluster| cluster.read(1, |state| state.cluster().unwrap().root_ca.clone());
    cluster.stop_daemon(3);
    request_rotation(&cluster, 1);
    let former = tls_info(&old, &old);
    let has_new_issuer = |node: &&Node| node.description.tls_info.as_ref() != Some(&former);
    wait_until("the others have new certificates", TIMEOUT, || {
        cluster.read(1, |state| {
            state.nodes().values().filter(has_new_issuer).count() == 3
        })
    });
    assert_eq!(root_ca(&cluster).certificate, old);
    cluster.crash_daemon(0);
    cluster.restart_daemon(3);
    cluster.restart_daemon(0);
    wait_until(
        "all nodes trust the new authority",
        Duration::from_secs(30),
        || trust_new_root(&cluster, 1, &old),
    );
    assert!(root_ca(&cluster).successor.is_none());

    // A node that was off when the replacement ended trusts only the old authority.
    cluster.stop_daemon(3);
    let outdated = identity(&cluster, 3).with_root(&old).unwrap();
    store::save(&cluster.nodes[3].dir.path().join("certificates"), &outdated).unwrap();
    fs::remove_file(cluster.nodes[3].dir.path().join("assignment.json")).unwrap();
    cluster.restart_daemon(3);
    let file = cluster.nodes[3]
        .dir
        .path()
        .join("certificates/swarm-root-ca.crt");
    wait_until("it trusts the new one", TIMEOUT, || {
        fs::read_to_string(&file).unwrap() != old
    });
}

/// After a restart, the node would only have its old certificate, which nobody trusts any more.
#[test(slow, namespaces)]
fn a_certificate_that_cannot_be_saved_is_not_used() {
    let cluster = Cluster::new(1);
    cluster.init();
    let old = cluster.read(0, |state| {
        state.cluster().unwrap().root_ca.certificate.clone()
    });
    let obstacle = cluster.nodes[0]
        .dir
        .path()
        .join("certificates/swarm-node.key.new");
    fs::create_dir(&obstacle).unwrap();
    request_rotation(&cluster, 0);
    wait_until("the authority has a successor", TIMEOUT, || {
        cluster.read(0, |state| {
            state.cluster().unwrap().root_ca.successor.is_some()
        })
    });
    thread::sleep(Duration::from_millis(500));
    assert!(cluster.read(0, |state| {
        state.cluster().unwrap().root_ca.successor.is_some()
    }));
    fs::remove_dir(&obstacle).unwrap();
    wait_until("the node trusts the new authority", TIMEOUT, || {
        trust_new_root(&cluster, 0, &old)
    });
}

/// As `docker swarm ca --rotate`. Returns when all nodes trust only the new authority.
fn replace_root(cluster: &Cluster) -> Duration {
    let old = cluster.read(0, |state| {
        state.cluster().unwrap().root_ca.certificate.clone()
    });
    request_rotation(cluster, 0);
    wait_until("all nodes trust the new authority", TIMEOUT, || {
        trust_new_root(cluster, 0, &old)
    })
}

fn request_rotation(cluster: &Cluster, manager: usize) {
    let (version, mut spec) = cluster.read(manager, |state| {
        let cluster = state.cluster().unwrap();
        (cluster.meta.version, Box::new(cluster.spec.clone()))
    });
    spec.ca_config.force_rotate += 1;
    cluster
        .propose(
            manager,
            Operation::UpdateCluster {
                version,
                spec,
                tokens: None,
            },
        )
        .unwrap();
}

/// Whether another authority than `old` is trusted by all nodes.
fn trust_new_root(cluster: &Cluster, manager: usize, old: &str) -> bool {
    cluster.read(manager, |state| {
        let root = &state.cluster().unwrap().root_ca.certificate;
        let has_it = |tls_info: &TlsInfo| tls_info.trust_root == *root;
        *root != old
            && state
                .nodes()
                .values()
                .all(|node| node.description.tls_info.as_ref().is_some_and(has_it))
    })
}

/// A certificate that names the first manager, made with a copy of the authority's key.
fn forge(cluster: &Cluster, copied: &StoredCa) -> NodeIdentity {
    let first = cluster.nodes[0].handle.local_status();
    let (node_id, cluster_id) = (first.node_id.unwrap(), first.cluster_id.unwrap());
    let subject = NodeCertificate {
        node_id,
        role: CertRole::Manager,
        cluster_id,
        generation: 0,
    };
    let root = RootCa::from_pem(&copied.certificate, &copied.key).unwrap();
    let key = NodeKey::generate().unwrap();
    let certificate = root.sign_csr(
        &key.csr().unwrap(),
        &subject,
        Validity::for_node(SystemTime::now()),
    );
    NodeIdentity::new(root.cert_pem(), certificate.unwrap(), key.pem()).unwrap()
}

/// Connects to the first manager.
fn dial(cluster: &Cluster, identity: &NodeIdentity, hello: &Hello) -> Connection {
    let (addr, hello) = (SocketAddr::new(cluster.nodes[0].addr, 2377), hello.clone());
    let config = tls::client_config(identity).unwrap();
    cluster.run(2, async move {
        let mut connection = Connection::dial(addr, config, tls::SERVER_NAME, TIMEOUT)
            .await
            .unwrap();
        let _ = connection.send(&hello).await;
        connection
    })
}

/// Makes a request that only managers may make: it removes a node that is not in the Raft group.
/// Returns the leader's reply.
fn remove_from_raft(cluster: &Cluster, identity: &NodeIdentity) -> Result<Value, FrameError> {
    let node = swarm_state::NodeId::from_random(Default::default());
    let mut connection = dial(cluster, identity, &Hello::Control);
    cluster.run(2, async move {
        let _ = connection
            .send(&json!({"leave_raft": {"node": node}}))
            .await;
        connection.recv(TIMEOUT).await
    })
}

/// The certificate that a node keeps on disk.
fn identity(cluster: &Cluster, node: usize) -> NodeIdentity {
    store::load(&cluster.nodes[node].dir.path().join("certificates"))
        .unwrap()
        .unwrap()
}

fn lifetime(identity: &NodeIdentity) -> Duration {
    let subject = identity.subject();
    subject
        .not_after
        .duration_since(subject.not_before)
        .unwrap()
}
