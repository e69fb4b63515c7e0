//! What the store says when disks, links, leaders and promotions fail.

use std::{
    fs,
    net::TcpListener,
    process::Command,
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use futures_util::FutureExt;
use overlay_lab::{Lab, LinkQuality};
use overlay_linux::mount;
use swarm_io::files;
use swarm_node::{Cause, ErrorKind, Node, Role, store::Batch};
use test_harness::{scaled, wait_until};
use tokio::time::timeout;

use super::{
    Machine, TIMEOUT, cancel,
    store::{contains, outbox, until},
};

#[test(slow, namespaces)]
fn a_follower_gets_only_heartbeats_until_its_store_is_read() {
    let mut lab = Lab::new().unwrap();
    let [first, second] = [1, 2].map(|number| Machine::new(&mut lab, number));
    let leader = first.manager();
    let follower = second.join(&leader, Role::Manager);

    // Five a second are heartbeats. A busy machine can only send fewer.
    let received = || {
        follower
            .raw()
            .stats()
            .unwrap()
            .manager
            .unwrap()
            .raft_counters
            .received
    };
    wait_until("there are no read barriers", TIMEOUT, || {
        let (start, before) = (Instant::now(), received());
        thread::sleep(Duration::from_secs(6));
        u128::from(received() - before) <= start.elapsed().as_millis() / 200 + 1
    });
    assert!(!follower.store().cached("").unwrap().is_stale);
}

#[test(slow, namespaces)]
fn a_new_leader_has_the_last_write_and_the_old_one_admits_what_it_does_not_know() {
    let mut lab = Lab::new().unwrap();
    let [first, second, third] = [1, 2, 3].map(|number| Machine::new(&mut lab, number));
    let old = first.manager();
    let others = [&second, &third].map(|machine| machine.join(&old, Role::Manager));
    let leadership = first.run(old.leadership()).unwrap();
    lab.set_quality("host2", LinkQuality::new(Duration::from_millis(30), 0.0))
        .unwrap();
    let revision = first.run(old.store().put("count", "1")).unwrap();

    // A watch makes progress even if every call is dropped before a round trip is over.
    let mut watch = others[0].store().watch("");
    wait_until("the watch is current", TIMEOUT, || {
        second.run(cancel(watch.next()));
        !watch.is_stale()
    });

    lab.disconnect("host1").unwrap();
    let elected = async {
        let new = tokio::select! {
            _ = others[0].leadership() => &others[0],
            _ = others[1].leadership() => &others[1],
        };
        new.store().cached("").unwrap()
    };
    let store = old.store();
    let late = store.commit(Batch::new().if_leading(&leadership).put("count", "2"));
    let (late, cached) = first.run(async { tokio::join!(late, elected) });

    assert_eq!((cached.revision, cached.is_stale), (revision, false));
    let error = late.unwrap_err();
    assert_eq!(
        (error.kind(), error.is_retryable()),
        (ErrorKind::OutcomeUnknown, false)
    );
}

#[test(slow, namespaces)]
fn a_manager_with_a_full_disk_becomes_stale_and_does_not_go_back() {
    let mut lab = Lab::new().unwrap();
    let [first, second, third] = [1, 2, 3].map(|number| Machine::new(&mut lab, number));
    let leader = first.manager();
    let _other = second.join(&leader, Role::Manager);
    let node = join_and_fill_disk(&third, &leader, Role::Manager);

    // At first it applies entries that it cannot save. Compressed zeros would still fit into its journal.
    let store = leader.store();
    let padding: Vec<u8> = (0..25_000_u32).flat_map(u32::to_be_bytes).collect();
    for _ in 0..10 {
        first.run(store.put("padding", padding.clone())).unwrap();
    }
    wait_until("it falls behind and says so", TIMEOUT * 2, || {
        let revision = first.run(store.put("status", "")).unwrap();
        let cached = node.store().cached("status").unwrap();
        cached.is_stale && cached.revision < revision
    });

    lab.disconnect("host3").unwrap();
    third.run(node.shutdown());
    fs::remove_file(third.data_dir().join("filler")).unwrap();
    let node = third.start();
    assert!(node.store().cached("").unwrap_err().is_retryable());

    lab.reconnect("host3").unwrap();
    third.run(until(&mut node.store().watch(""), |update| {
        !update.is_stale
    }));
}

#[test(slow, namespaces)]
fn a_change_that_no_majority_can_save_has_an_unknown_outcome() {
    let mut lab = Lab::new().unwrap();
    let [first, second] = [1, 2].map(|number| Machine::new(&mut lab, number));
    let leader = first.manager();
    let other = join_and_fill_disk(&second, &leader, Role::Manager);
    let id = other.status().id.unwrap();

    // The log's file has some room left.
    let error = (0..).find_map(|number| {
        let value = format!("{number:4000}");
        first
            .run(leader.cluster().set_label(id, "zone", &value))
            .err()
    });
    assert_eq!(error.unwrap().kind(), ErrorKind::OutcomeUnknown);
}

#[test(slow, namespaces)]
fn a_worker_is_stale_while_its_disk_hangs_and_does_not_go_back_after_it_was_full() {
    let mut lab = Lab::new().unwrap();
    let [first, second] = [1, 2].map(|number| Machine::new(&mut lab, number));
    let manager = first.manager();
    first.run(manager.store().put("jobs/web", "")).unwrap();
    let worker = join_and_fill_disk(&second, &manager, Role::Worker);

    // Idle copies stay current.
    let mut watches = [&worker, &manager].map(|node| node.store().watch(""));
    for watch in &mut watches {
        second.run(until(watch, |update| !update.is_stale));
    }
    let [watch, on_manager] = &mut watches;
    second.run(async {
        assert!(timeout(Duration::from_secs(7), watch.next()).await.is_err());
        assert_eq!(on_manager.next().now_or_never(), None);
    });

    let (resume, hang) = mpsc::channel::<()>();
    let file = second.data_dir().join("store.jsonl");
    second.run(cancel(files::with(&file, move |_| hang.recv())));
    first
        .run(manager.store().put("jobs/web", vec![0; 100_000]))
        .unwrap();
    assert_eq!(second.run(until(watch, |update| update.is_stale)), []);

    drop(resume);
    assert_eq!(second.run(until(watch, |update| !update.is_stale)).len(), 1);
    assert!(!contains(&second.data_dir(), "jobs/web"));

    lab.disconnect("host2").unwrap();
    let lost = second.run(worker.store().put(outbox(&worker, "status"), ""));
    assert_eq!(lost.unwrap_err().kind(), ErrorKind::OutcomeUnknown);

    second.run(worker.shutdown());
    fs::remove_file(second.data_dir().join("filler")).unwrap();
    assert!(
        second
            .start()
            .store()
            .cached("")
            .unwrap_err()
            .is_retryable()
    );
}

#[test(slow, namespaces, programs("tc"))]
fn a_worker_is_stale_while_an_update_crosses_a_slow_link() {
    let mut lab = Lab::new().unwrap();
    let [first, second] = [1, 2].map(|number| Machine::new(&mut lab, number));
    let manager = first.manager();
    let worker = second.join(&manager, Role::Worker);
    let mut watch = worker.store().watch("");
    second.run(until(&mut watch, |update| !update.is_stale));

    first.run(async {
        let limit = "qdisc replace dev eth1 root tbf rate 500kbit burst 16k latency 100ms";
        assert!(
            Command::new("tc")
                .args(limit.split(' '))
                .status()
                .unwrap()
                .success()
        );

        let batch = (0..4).fold(Batch::new(), |batch, key| {
            batch.put(key.to_string(), vec![0; 125_000])
        });
        manager.store().commit(batch).await.unwrap();
    });
    assert_eq!(second.run(until(&mut watch, |update| update.is_stale)), []);
    assert_eq!(
        second
            .run(until(&mut watch, |update| !update.is_stale))
            .len(),
        4
    );
}

#[test(slow, namespaces)]
fn a_manager_that_has_crashed_shows_its_last_content_or_nothing() {
    let mut lab = Lab::new().unwrap();
    let [first, mut second] = [1, 2].map(|number| Machine::new(&mut lab, number));
    let leader = first.manager();
    let node = second.join(&leader, Role::Manager);

    // The note from this clean stop must not vouch for the later crash.
    second.run(node.store().list("")).unwrap();
    second.run(node.shutdown());
    let node = second.start();
    second.run(node.store().put("last", "")).unwrap();
    lab.disconnect("host2").unwrap();
    second.program.restart();
    drop(node);

    let node = second.start();
    match node.store().cached("") {
        Ok(snapshot) => assert_eq!(snapshot.entries.len(), 1),
        Err(error) => assert!(error.is_retryable()),
    }
    lab.reconnect("host2").unwrap();
    assert_eq!(
        second
            .run(until(&mut node.store().watch(""), |_| true))
            .len(),
        1
    );

    // This time the store has been quiet before the crash.
    wait_until("the revision is noted", TIMEOUT, || {
        second.data_dir().join("store-revision.json").exists()
    });
    second.run(node.remove_service("web")).unwrap(); // saves the commit index
    lab.disconnect("host2").unwrap();
    second.program.restart();
    drop(node);
    assert_eq!(second.start().store().cached("").unwrap().entries.len(), 1);
}

#[test(slow, namespaces)]
fn a_stuck_promotion_is_a_finding_and_holds_up_only_what_needs_a_manager() {
    let mut lab = Lab::new().unwrap();
    let [first, second] = [1, 2].map(|number| Machine::new(&mut lab, number));
    let manager = first.manager();
    let node = second.join(&manager, Role::Worker);
    let id = node.status().id.unwrap();
    let is_stuck = || {
        node.findings()
            .iter()
            .any(|finding| finding.cause == Cause::StuckPromotion)
    };

    let port = second.run(async { TcpListener::bind("0.0.0.0:2377").unwrap() });
    first
        .run(manager.cluster().set_role(id, Role::Manager))
        .unwrap();
    wait_until("the finding appears", TIMEOUT, is_stuck);

    let store = node.store();
    let status = outbox(&node, "status");
    second.run(async {
        // This call would expire if the following ones waited for the promotion too.
        cancel(node.cluster().set_label(id, "zone", "east")).await;

        let (shared, own) = tokio::join!(store.put("jobs/web", ""), store.put(&status, ""));
        assert!(shared.unwrap_err().is_retryable());
        assert_eq!(store.list("").await.unwrap().revision, own.unwrap());

        // Reads continue while the node restarts in its new role.
        drop(port);
        let reads = async {
            while node.status().role != Some(Role::Manager) {
                store.get(&status).await.unwrap().unwrap();
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let (shared, reads) =
            tokio::join!(store.put("jobs/web", ""), timeout(scaled(TIMEOUT), reads));
        shared.unwrap();
        reads.unwrap();
    });

    assert!(!is_stuck());
    wait_until("the cancelled call completes", TIMEOUT, || {
        manager
            .cluster()
            .peers()
            .unwrap()
            .iter()
            .any(|peer| peer.labels.contains_key("zone"))
    });
}

fn join_and_fill_disk(machine: &Machine, manager: &Node, role: Role) -> Node {
    let dir = machine.data_dir();
    fs::create_dir(&dir).unwrap();
    mount::tmpfs(&dir, 8 << 20).unwrap();

    let node = machine.join(manager, role);
    machine.run(node.store().list("")).unwrap();
    fs::write(dir.join("filler"), vec![0; 8 << 20]).unwrap_err();
    node
}
