//! Removal, tickets, dead hosts, outages and recovery.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use overlay_lab::Lab;
use swarm_node::{
    Error, ErrorKind, Event, Id, LeaveOptions, NetworkOptions, Node, RecoveryOptions, Role, State,
    store::Watch,
};
use test_harness::{scaled, wait_until};
use tokio::time::timeout;

use super::{Machine, TIMEOUT, guide, web};

#[test(slow, namespaces)]
fn removed_hosts_stay_out_and_old_tickets_are_rejected() {
    let mut lab = Lab::new().unwrap();
    let [first, second, third] = [1, 2, 3].map(|number| Machine::new(&mut lab, number));
    let founder = first.manager();
    let manager = second.join(&founder, Role::Manager);
    let node = third.start();

    let expired = second.run(
        manager
            .cluster()
            .expiring_ticket(Role::Worker, Duration::ZERO),
    );
    let error = third.run(node.join(&expired.unwrap())).unwrap_err();
    assert!(error.to_string().contains("expired"), "{error}");
    let ticket = second.run(guide::invite(&manager)).unwrap();
    retry(|| third.run(node.join(&ticket)));

    let log = Log::of(&third, &node);
    retry(|| second.run(manager.cluster().set_label(id(&node), "zone", "east")));
    log.wait_for("the label", |event| {
        matches!(event, Event::PeerUp(peer) | Event::PeerChanged(peer) if peer.labels.contains_key("zone"))
    });
    let too_large = second.run(
        manager
            .cluster()
            .set_label(id(&node), "a", &"b".repeat(4090)),
    );
    assert_eq!(kind(too_large), ErrorKind::InvalidArgument);
    retry(|| second.run(manager.cluster().remove_label(id(&node), "zone")));
    assert!(
        manager
            .cluster()
            .peers()
            .unwrap()
            .iter()
            .all(|peer| peer.labels.is_empty())
    );

    log.wait_for("web", |event| matches!(event, Event::ServiceAdded(_)));
    let expelled = id(&node);
    retry(|| second.run(guide::expel(&manager, expelled)));
    log.wait_for(
        "the removal",
        |event| matches!(event, Event::StatusChanged(status) if status.state == State::Removed),
    );
    third.run(node.shutdown());
    log.assert_no_false_alarm();

    let restarted = third.run(guide::start(&third.data_dir(), Some(&ticket)));
    assert_eq!(kind(restarted), ErrorKind::Removed);
    let node = third.start();
    third.run(node.leave(LeaveOptions::default())).unwrap();
    assert_eq!(
        kind(third.run(node.join(&ticket))),
        ErrorKind::InvalidArgument
    );
    drop(node);
    let node = third.join(&manager, Role::Manager);
    third.run(node.join(&ticket)).unwrap();

    // The founder is removed while it is off, so it comes back as a manager whose program calls `init`.
    let founder_id = id(&founder);
    first.run(founder.shutdown());
    retry(|| second.run(manager.cluster().set_role(founder_id, Role::Worker)));
    wait_until("it is removed", TIMEOUT, || {
        second
            .run(manager.cluster().remove_peer(founder_id))
            .is_ok()
    });
    let founder = first.start();
    wait_until("it knows", TIMEOUT, || {
        founder.status().state == State::Removed
    });
    drop(founder);
    assert_eq!(
        kind(first.run(guide::start(&first.data_dir(), None))),
        ErrorKind::Removed
    );
}

#[test(slow, namespaces)]
fn a_fixed_address_leaves_a_host_that_is_cut_off_and_a_drain_waits_for_one_that_forwards() {
    let mut lab = Lab::new().unwrap();
    let [first, second] = [1, 2].map(|number| Machine::new(&mut lab, number));
    let manager = first.manager();
    let worker = second.join(&manager, Role::Worker);
    let peer = id(&worker);
    let is_down = || {
        manager
            .cluster()
            .peers()
            .unwrap()
            .iter()
            .any(|peer| !peer.is_up)
    };

    first.run(manager.expose("app")).unwrap();
    first.run(guide::clean_up(&manager, |_| false)).unwrap();
    assert_eq!(manager.exposures().len(), 1);

    let backend = Arc::new(Mutex::new(None));
    let sink = Arc::clone(&backend);
    first.program.tokio().spawn(guide::feed_proxy(
        manager.events(),
        move |workload, is_ready| {
            if workload.name == "db" {
                *sink.lock().unwrap() = is_ready.then(|| workload.addresses[0]);
            }
        },
    ));

    let [old, stopped] = ["db", "cache"].map(|name| second.sandbox(name));
    let [db, cache] =
        [&old, &stopped].map(|sandbox| second.run(worker.attach(sandbox.options.clone())).unwrap());
    second.run(cache.detach()).unwrap();
    for is_ready in [true, false, true] {
        second.run(db.set_ready(is_ready)).unwrap();
        wait_until("the proxy follows", TIMEOUT, || {
            *backend.lock().unwrap() == is_ready.then(|| db.addresses[0].addr())
        });
    }
    assert_eq!(
        kind(first.run(guide::release_all(&manager, peer))),
        ErrorKind::FailedPrecondition
    );

    let server = first.sandbox("web-1");
    let member = first
        .run(manager.attach(server.options.clone().member_of("web")))
        .unwrap();
    first.run(member.set_ready(true)).unwrap();
    let log = Log::of(&second, &worker);
    log.wait_for("the member", |event| matches!(event, Event::MemberReady(_)));

    lab.disconnect("host2").unwrap();
    log.wait_for("the outage", |event| *event == Event::LeaderLost);
    wait_until("it is down", TIMEOUT, is_down);
    first.run(guide::release_all(&manager, peer)).unwrap();
    first
        .run(manager.cluster().release(peer, "cache", "app"))
        .unwrap();
    let _moved = [&db, &cache].map(|former| {
        let sandbox = first.sandbox(&former.owner);
        let options = sandbox.options.clone().address(former.addresses[0].addr());
        retry(|| first.run(manager.attach(options.clone())));
        sandbox
    });
    first
        .run(manager.cluster().release(peer, "db", "app"))
        .unwrap();
    assert_eq!(first.run(manager.cluster().workloads()).unwrap().len(), 3);

    // A silent host does not hold up a drain.
    first.run(member.drain(scaled(TIMEOUT))).unwrap();
    first.run(member.set_ready(true)).unwrap();
    log.assert_no_false_alarm();

    lab.reconnect("host2").unwrap();
    log.wait_for(
        "the end of the duplicate",
        |event| matches!(event, Event::Detached(status) if status.owner == "db"),
    );
    wait_until("it is up", TIMEOUT, || !is_down());

    second.run(worker.shutdown());
    wait_until("its process is declared down", TIMEOUT * 2, is_down);
    let error = first.run(member.drain(Duration::from_secs(4))).unwrap_err();
    assert!(error.is_retryable(), "{error}");
    let _worker = second.start();
    first.run(member.drain(scaled(TIMEOUT))).unwrap();
}

#[test(slow, namespaces)]
fn programs_restart_without_a_leader_and_a_watch_follows_a_forced_cluster_and_a_restore() {
    let mut lab = Lab::new().unwrap();
    let [first, second, third, fourth] = [1, 2, 3, 4].map(|number| Machine::new(&mut lab, number));
    let manager = first.run(guide::start(&first.data_dir(), None)).unwrap();
    let service = first.run(guide::declare(&manager)).unwrap();
    let ticket = first.run(manager.cluster().ticket(Role::Worker)).unwrap();
    let worker = second
        .run(guide::start(&second.data_dir(), Some(&ticket)))
        .unwrap();
    second.run(guide::declare(&worker)).unwrap();
    first.run(manager.store().put("job", "saved")).unwrap();
    let backup = first.run(manager.cluster().backup()).unwrap();

    let lost = third.join(&manager, Role::Manager);
    third.run(lost.shutdown());
    drop((manager, worker));
    let manager = first.run(guide::start(&first.data_dir(), None)).unwrap();
    let worker = second
        .run(guide::start(&second.data_dir(), Some(&ticket)))
        .unwrap();
    first.run(manager.cluster().ticket(Role::Worker)).unwrap();
    assert_eq!(first.run(guide::declare(&manager)).unwrap(), service);
    assert_eq!(second.run(guide::declare(&worker)).unwrap(), service);
    let (network, ports) = first.run(async {
        tokio::join!(
            manager.ensure_network(NetworkOptions::new("app").internal()),
            worker.ensure_service(web().publish_udp(53, 53)),
        )
    });
    assert_eq!([kind(network), kind(ports)], [ErrorKind::Unavailable; 2]);

    let mut watch = worker.store().watch("");
    assert_eq!(kind(second.run(force(&worker))), ErrorKind::NotManager);
    first.run(force(&manager)).unwrap();
    retry(|| first.run(manager.store().put("later", "")));
    retry(|| first.run(manager.store().put("job", "forced")));
    second.run(until_job_is(&mut watch, "forced"));
    assert_eq!(
        kind(
            first.run(
                manager
                    .cluster()
                    .restore(backup.clone(), RecoveryOptions::default())
            )
        ),
        ErrorKind::InOtherCluster
    );

    // From here on, the worker knows the service from its assignment.
    let sandbox = second.sandbox("a");
    let attachment = retry(|| second.run(worker.attach(sandbox.options.clone())));
    first.run(manager.shutdown());
    assert_eq!(second.run(guide::declare(&worker)).unwrap(), service);

    assert_eq!(
        kind(fourth.run(force(&fourth.start()))),
        ErrorKind::NotInCluster
    );
    let manager = fourth
        .run(guide::restore(&fourth.data_dir(), backup))
        .unwrap();
    assert_eq!(
        retry(|| fourth.run(manager.store().get("job")))
            .unwrap()
            .value,
        b"saved"
    );
    second.run(until_job_is(&mut watch, "saved"));
    assert!(watch.get("later").is_none());
    retry(|| fourth.run(manager.store().put("job", "restored")));
    second.run(until_job_is(&mut watch, "restored"));
    retry(|| second.run(attachment.check()));
}

/// All events of a node since the log was created.
struct Log(Arc<Mutex<Vec<Event>>>);

impl Log {
    fn of(machine: &Machine, node: &Node) -> Self {
        let log = Self(Arc::default());
        let sink = Arc::clone(&log.0);
        let mut events = node.events();
        machine.program.tokio().spawn(async move {
            while let Some(event) = events.next().await {
                sink.lock().unwrap().push(event);
            }
        });
        log
    }

    fn wait_for(&self, what: &str, is_expected: fn(&Event) -> bool) {
        wait_until(what, TIMEOUT, || {
            self.0.lock().unwrap().iter().any(is_expected)
        });
    }

    fn assert_no_false_alarm(&self) {
        for event in self.0.lock().unwrap().iter() {
            let is_alarm = matches!(
                event,
                Event::PeerDown(_)
                    | Event::PeerRemoved(_)
                    | Event::ServiceRemoved(_)
                    | Event::NetworkRemoved(_)
                    | Event::MemberLeft(_)
            );
            assert!(!is_alarm, "{event:?}");
        }
    }
}

async fn force(node: &Node) -> Result<(), Error> {
    node.cluster()
        .force_new_cluster(RecoveryOptions::default())
        .await
}

async fn until_job_is(watch: &mut Watch, value: &str) {
    while watch
        .get("job")
        .is_none_or(|job| job.value != value.as_bytes())
    {
        timeout(scaled(TIMEOUT * 2), watch.next())
            .await
            .expect(value)
            .unwrap();
    }
}

#[track_caller]
pub(super) fn retry<T>(mut call: impl FnMut() -> Result<T, Error>) -> T {
    let mut result = None;
    wait_until("the call has a final result", TIMEOUT, || {
        !result
            .insert(call())
            .as_ref()
            .is_err_and(Error::is_retryable)
    });
    result.unwrap().unwrap()
}

#[track_caller]
pub(super) fn kind<T>(result: Result<T, Error>) -> ErrorKind {
    result.map(drop).unwrap_err().kind()
}

pub(super) fn id(node: &Node) -> Id {
    node.status().id.unwrap()
}
