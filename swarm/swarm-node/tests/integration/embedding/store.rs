//! The store and the leadership, on real nodes.

use std::{fs, net::SocketAddr, path::Path};

use base64::{Engine, engine::general_purpose::STANDARD};
use futures_util::{FutureExt, StreamExt, future::join_all};
use overlay_lab::Lab;
use serde_json::{Value, json};
use swarm_node::{
    ClusterOptions, ErrorKind, Node, Role,
    store::{Batch, Change, MANAGERS_PREFIX, Update, Watch, inbox_prefix, outbox_prefix},
    unstable::{
        rpc::{Connection, messages::Hello},
        security::{self, tls},
    },
};
use test_harness::{scaled, wait_until};
use tokio::{task::unconstrained, time::timeout};

use super::{Machine, TIMEOUT, cancel};

#[test(namespaces)]
fn a_worker_follows_the_store_and_writes_only_its_own_area() {
    let mut lab = Lab::new().unwrap();
    let [first, second] = [1, 2].map(|number| Machine::new(&mut lab, number));
    let manager = first.manager();
    let worker = second.join(&manager, Role::Worker);
    let store = manager.store();
    let status = outbox(&worker, "status");
    let secret = outbox(&manager, "password");

    let mut watch = worker.store().watch("");
    second.run(async {
        // These need several pages.
        for number in 0..5 {
            store
                .put(format!("large/{number}"), vec![number; 128 << 10])
                .await
                .unwrap();
        }
        store.put(&secret, "hunter2").await.unwrap();
        let content = watch.next().await.unwrap();
        assert_eq!((content.changes.len(), content.is_stale), (5, false));

        let batch = Batch::new().delete("large/0").put("jobs/web", "nginx");
        let revision = store.commit(batch).await.unwrap();
        let update = watch.next().await.unwrap();
        assert!(matches!(
            update.changes[..],
            [Change::Put(_), Change::Delete(_)]
        ));
        assert_eq!(update.revision, revision);

        for round in 0..20 {
            store.put("counter", [round]).await.unwrap();
            assert_eq!(
                worker.store().get("counter").await.unwrap().unwrap().value,
                [round]
            );
        }

        check_own_area(&manager, &worker).await;
        check_order(&manager).await;
        check_order(&worker).await;
    });
    assert!(
        !contains(&first.data_dir(), "jobs/web"),
        "the log is encrypted"
    );
    assert!(!contains(&second.data_dir(), &secret));
    assert!(contains(&second.data_dir(), "jobs/web"));

    // The content outlasts both the leader and the worker's process.
    first.run(manager.shutdown());
    second.run(until(&mut watch, |update| update.is_stale));
    let own = worker.store();
    let (pending, ()) = second.run(async { tokio::join!(own.put(&status, ""), worker.shutdown()) });
    assert_eq!(pending.unwrap_err().kind(), ErrorKind::Closed);
    assert_eq!(
        second.run(watch.next()).unwrap_err().kind(),
        ErrorKind::Closed
    );

    assert_eq!(
        second.run(watch.count()),
        1,
        "the stream ends after its error"
    );

    let worker = second.start();
    let cached = worker.store().cached("counter").unwrap();
    assert!(cached.is_stale && cached.entries[0].value == [19]);
    let mut watch = worker.store().watch("jobs/");
    assert!(second.run(watch.next()).unwrap().is_stale);
    assert_eq!(watch.get("jobs/web").unwrap().value, b"nginx");

    let manager = first.start();
    assert_eq!(second.run(until(&mut watch, |update| !update.is_stale)), []);

    first
        .run(manager.cluster().remove_peer(worker.status().id.unwrap()))
        .unwrap();
    assert_eq!(first.run(manager.store().get(&status)), Ok(None));
    wait_until("the copy is deleted", TIMEOUT, || {
        !contains(&second.data_dir(), "jobs/web")
    });
}

#[test(namespaces)]
fn a_secret_reaches_only_its_node_and_leaves_its_disk_again() {
    let mut lab = Lab::new().unwrap();
    let [first, second] = [1, 2].map(|number| Machine::new(&mut lab, number));
    let manager = first.manager();
    let worker = second.join(&manager, Role::Worker);
    let (store, own) = (manager.store(), worker.store());
    let inbox = inbox_prefix(worker.status().id.unwrap());
    let given = format!("{inbox}password");
    let kept = format!("{MANAGERS_PREFIX}password");
    let is_on_disk = |value: &str| contains(&second.data_dir(), &STANDARD.encode(value));
    let deliver = |batch| {
        let revision = first.run(store.commit(batch)).unwrap();
        assert_eq!(second.run(own.list("")).unwrap().revision, revision);
    };

    deliver(
        Batch::new()
            .put(&kept, "kept secret")
            .put(&given, "first secret"),
    );
    assert!(is_on_disk("first secret") && !is_on_disk("kept secret"));
    for error in [
        second.run(own.get(&kept)).err(),
        second.run(own.delete(&given)).err(),
    ] {
        assert_eq!(error.unwrap().kind(), ErrorKind::PermissionDenied);
    }

    deliver(Batch::new().put(&given, "second secret"));
    wait_until("the replaced value is purged", TIMEOUT, || {
        !is_on_disk("first secret")
    });

    let deletion = Batch::new().put(&given, "").delete_prefix(&inbox);
    assert_eq!(deletion, Batch::new().delete_prefix(&inbox));
    deliver(deletion);
    second.run(worker.shutdown());
    assert!(!is_on_disk("second secret"));
}

#[test(namespaces)]
fn a_former_leader_cannot_write_and_watches_outlast_role_changes() {
    let mut lab = Lab::new().unwrap();
    let [first, second] = [1, 2].map(|number| Machine::new(&mut lab, number));
    let old = first.manager();
    let new = second.join(&old, Role::Worker);
    let secret = outbox(&new, "password");

    first.run(async {
        let leadership = old.leadership().await.unwrap();
        let decision = Batch::new()
            .if_leading(&leadership)
            .put("placed/web", "1")
            .put(&secret, "");
        old.store().commit(decision.clone()).await.unwrap();

        let mut on_old = old.store().watch("");
        let mut on_new = new.store().watch("");
        on_old.next().await.unwrap();
        on_new.next().await.unwrap();

        let handover = async {
            old.cluster()
                .set_role(new.status().id.unwrap(), Role::Manager)
                .await
                .unwrap();
            old.cluster()
                .set_role(old.status().id.unwrap(), Role::Worker)
                .await
                .unwrap();
            leadership.lost().await;

            let successor = new.leadership().await.unwrap();
            for node in [&old, &new] {
                let error = node.store().commit(decision.clone()).await.unwrap_err();
                assert_eq!(error.kind(), ErrorKind::NotLeader);
            }
            let batch = Batch::new().if_leading(&successor).put("placed/db", "2");
            new.store().commit(batch).await.unwrap();
        };

        // While the promoted node replays the log, its watch must not report the keys as deleted.
        let ((), seen) = tokio::join!(
            handover,
            until(&mut on_new, |update| !update.changes.is_empty())
        );
        assert!(matches!(&seen[..], [Change::Put(entry)] if entry.key == "placed/db"));

        while on_old.get(&secret).is_some() || on_old.get("placed/db").is_none() {
            until(&mut on_old, |_| true).await;
        }
    });
    assert!(
        !contains(&second.data_dir(), "placed/web"),
        "a manager keeps no plain copy"
    );
}

#[test(namespaces)]
fn abandoned_writes_do_not_pile_up() {
    let mut lab = Lab::new().unwrap();
    let machine = Machine::new(&mut lab, 1);
    machine.host.netns().enter().unwrap();

    // On a single thread, no write can be sent while the loop runs.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime.unwrap().block_on(async {
        let node = machine.builder().start().await.unwrap();
        node.init(ClusterOptions::default()).await.unwrap();
        let store = node.store();
        store.put("first", "").await.unwrap();

        let value = vec![0; 128 << 10];
        for number in 0..100 {
            unconstrained(cancel(store.put(format!("abandoned/{number}"), &value))).await;
        }
        store.put("last", "").await.unwrap();
        assert_eq!(store.list("abandoned/").await.unwrap().entries, []);
        node.shutdown().await;
    });
}

#[test(slow, namespaces)]
fn a_manager_without_a_quorum_stops_leading_and_keeps_its_content() {
    let mut lab = Lab::new().unwrap();
    let [first, second] = [1, 2].map(|number| Machine::new(&mut lab, number));
    let node = first.start();
    let store = node.store();
    first.run(async {
        node.init(ClusterOptions::default()).await.unwrap();
        store.put("last", "").await.unwrap();
    });

    let leadership = first.run(node.leadership()).unwrap();
    let _other = second.join(&node, Role::Manager);
    lab.disconnect("host2").unwrap();
    first.run(async {
        timeout(scaled(TIMEOUT), leadership.lost()).await.unwrap();
        let late = Batch::new().if_leading(&leadership).delete("last");
        assert_eq!(
            store.commit(late).await.unwrap_err().kind(),
            ErrorKind::NotLeader
        );
        node.shutdown().await;
    });

    let node = first.start();
    let cached = node.store().cached("last").unwrap();
    assert!(cached.is_stale && cached.entries.len() == 1, "{cached:?}");

    let mut watch = node.store().watch("");
    assert!(first.run(watch.next()).unwrap().is_stale);
    lab.reconnect("host2").unwrap();
    assert_eq!(first.run(until(&mut watch, |update| !update.is_stale)), []);
}

#[test(slow, namespaces)]
fn the_leader_confines_a_worker_that_speaks_the_protocol_itself() {
    let mut lab = Lab::new().unwrap();
    let [first, second] = [1, 2].map(|number| Machine::new(&mut lab, number));
    let manager = first.manager();
    let worker = second.join(&manager, Role::Worker);
    let own = outbox(&worker, "status");
    let secret = outbox(&manager, "password");
    first.run(manager.store().put(&secret, "hunter2")).unwrap();
    second.run(worker.shutdown());

    second.run(async {
        let identity = security::store::load(&second.data_dir().join("certificates"));
        let config = tls::client_config(&identity.unwrap().unwrap()).unwrap();
        let addr = SocketAddr::new(first.host.addr(), 2377);
        let mut session = Connection::dial(addr, config, tls::SERVER_NAME, TIMEOUT)
            .await
            .unwrap();
        session.send(&Hello::Session).await.unwrap();
        let claim = json!({"description": {"Hostname": "host2"}, "addr": "192.0.2.2"});
        exchange(&mut session, json!({"register": claim}), "registered").await;

        let denied = Some("PermissionDenied");
        for (batch, kind) in [
            (json!({"writes": {&own: "", "jobs/web": ""}}), denied),
            (json!({"writes": {&secret: null}}), denied),
(json!({"writes": {}, "deleted_prefixes": ["jobs/"]}), denied),
            (
                json!({"writes": {}, "conditions": [{"key": secret}]}),
                denied,
            ),
            (json!({"writes": {&own: ""}, "term": u64::MAX}), denied),
            (
                json!({"writes": {&own: "A".repeat(256 << 10)}}),
                Some("InvalidArgument"),
            ),
            (json!({"writes": {&own: ""}}), None),
        ] {
            let request = json!({"request": {"write_store": {"sequence": {"run": 1, "number": 1}, "batch": batch}}});
            let response = exchange(&mut session, request, "response").await;
            assert_eq!(response["Err"]["kind"].as_str(), kind, "{response}");
        }

        let request = json!({"follow_store": {"known": u64::MAX}});
        let page = exchange(&mut session, request, "store").await.to_string();
        assert!(page.contains(&own) && !page.contains(&secret), "{page}");
    });
    assert_eq!(
        first.run(manager.store().list("")).unwrap().entries.len(),
        2
    );
}

/// Sends a message, and returns the leader's next one of this kind.
async fn exchange(session: &mut Connection, message: Value, kind: &str) -> Value {
    session.send(&message).await.unwrap();
    loop {
        let received: Value = session.recv(scaled(TIMEOUT)).await.unwrap();
        if let Some(content) = received.get(kind) {
            return content.clone();
        }
    }
}

async fn check_order(node: &Node) {
    let store = node.store();
    let key = outbox(node, "order");
    for _ in 0..10 {
        let mut parked = Box::pin(store.put(&key, "parked"));
        let early = (&mut parked).now_or_never();
        cancel(store.put(&key, "dropped")).await;
        let last = store.put(&key, "last").await.unwrap();

        if early.is_none() {
            assert!(parked.await.unwrap() < last);
        }
        assert_eq!(store.get(&key).await.unwrap().unwrap().revision, last);
    }

    // Fenced and rejected batches can share a log entry with others.
    let leadership = node.leadership().now_or_never();
    let writes = (0..30).map(|number| {
        let batch = Batch::new().put(&key, "");
        store.commit(match (number % 3, &leadership) {
            (1, Some(Ok(leadership))) => batch.if_leading(leadership),
            (2, _) => batch.if_revision(&key, None),
            _ => batch,
        })
    });
    let revisions: Vec<_> = join_all(writes).await.into_iter().flatten().collect();
    assert!(
        revisions.len() == 20 && revisions.is_sorted(),
        "{revisions:?}"
    );
}

async fn check_own_area(manager: &Node, worker: &Node) {
    let store = manager.store();
    let status = outbox(worker, "status");
    let secret = outbox(manager, "password");

    let own = worker.store();
    let created = own.compare_and_swap(&status, None, "up").await.unwrap();
    assert_eq!(store.get(&status).await.unwrap().unwrap().revision, created);
    assert_eq!(own.list("private/").await.unwrap().entries.len(), 1);
    for (error, kind) in [
        (
            own.compare_and_swap(&status, None, "").await.err(),
            ErrorKind::Conflict,
        ),
        (
            own.put(&status, vec![0; 8 << 20]).await.err(),
            ErrorKind::InvalidArgument,
        ),
        (
            own.delete("jobs/web").await.err(),
            ErrorKind::PermissionDenied,
        ),
        (own.get(&secret).await.err(), ErrorKind::PermissionDenied),
    ] {
        assert_eq!(error.unwrap().kind(), kind);
    }
}

pub(super) fn outbox(node: &Node, name: &str) -> String {
    outbox_prefix(node.status().id.unwrap()) + name
}

/// Returns all changes up to the first update that satisfies `is_last`.
pub(super) async fn until(watch: &mut Watch, is_last: impl Fn(&Update) -> bool) -> Vec<Change> {
    let mut changes = Vec::new();
    loop {
        let update = timeout(scaled(TIMEOUT), watch.next())
            .await
            .unwrap()
            .unwrap();
        changes.extend(update.changes.clone());
        if is_last(&update) {
            return changes;
        }
    }
}

/// Whether any file below `path` contains the text.
pub(super) fn contains(path: &Path, text: &str) -> bool {
    if let Ok(entries) = fs::read_dir(path) {
        return entries.flatten().any(|entry| contains(&entry.path(), text));
    }
    path.is_file()
        && fs::read(path).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(text))
}
