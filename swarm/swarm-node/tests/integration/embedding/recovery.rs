//! Recoveries beside a cluster that works, and from backups that are out of date.

use std::{fs, net::IpAddr, process::Command, thread::sleep, time::Duration};

use overlay_lab::Lab;
use overlay_linux::netns::NetNs;
use swarm_node::{
    AttachOptions, Attachment, BackupSummary, Cause, Error, ErrorKind, NetworkOptions, Node,
    RecoveryOptions, Role, ServiceOptions, Ticket, store::KeyValue, unstable::read_log,
};
use swarm_state::State;
use test_harness::wait_until;

use super::{
    Machine, Sandbox, TIMEOUT,
    second_day::{id, kind, retry},
};
use crate::client::answers_ping;

#[test(slow, namespaces)]
fn a_trial_restore_is_refused_and_one_that_was_cut_off_attracts_nobody() {
    let mut lab = Lab::new().unwrap();
    let mut manager = Host::found(&mut lab);
    let mut worker = manager.add(&mut lab, 2, Role::Worker);
    let backup = manager.backup();
    manager.put("newer");

    let mut spare = Host::new(&mut lab, 9);
    assert_eq!(
        kind(spare.restore(&backup, safely())),
        ErrorKind::FailedPrecondition
    );

    lab.disconnect("host9").unwrap();
    spare.restore(&backup, safely()).unwrap();
    lab.reconnect("host9").unwrap();
    for host in [&manager, &worker, &spare] {
        host.wait_for(Cause::RecoveryConflict);
    }

    // After a power cut, the real manager is the last one to come back.
    manager.stop();
    spare.restart();
    worker.restart();
    worker.wait_for(Cause::RecoveryConflict);
    manager.restart();
    assert_eq!(worker.get().value, b"newer");
    assert_eq!(spare.get().value, b"saved");
}

#[test(slow, namespaces)]
fn a_majority_outlives_a_forced_minority_which_comes_back_with_one_join() {
    let mut lab = Lab::new().unwrap();
    let mut first = Host::found(&mut lab);
    let [second, stray] = [2, 3].map(|number| first.add(&mut lab, number, Role::Manager));
    let old_ticket = first.ticket();
    assert_eq!(kind(stray.force()), ErrorKind::FailedPrecondition);

    lab.disconnect("host3").unwrap();
    first.put("majority");
    assert!(!BackupSummary::check(&stray.backup()).unwrap().is_complete);
    stray.force().unwrap();
    stray.put("minority");

    // The two sides meet while the majority has no leader.
    first.stop();
    second.wait_for(Cause::NoLeader);
    lab.reconnect("host3").unwrap();
    second.wait_for(Cause::RecoveryConflict);
    first.restart();
    assert_eq!(first.get().value, b"majority");

    stray.join(&old_ticket).unwrap();
    assert_eq!(stray.get().value, b"minority");

    stray.join(&second.ticket()).unwrap();
    assert_eq!(stray.get().value, b"majority");
    stray.wait_for(Cause::FormerManager);
}

#[test(slow, namespaces)]
fn a_replaced_manager_keeps_its_workloads_and_its_log_which_can_be_used_again() {
    let mut lab = Lab::new().unwrap();
    let mut manager = Host::found(&mut lab);
    let worker = manager.add(&mut lab, 2, Role::Worker);
    let backup = manager.backup();
    manager.put("newer");
    let [client, server] = [&manager, &worker].map(|host| host.attach("app", None));

    let spare = Host::new(&mut lab, 9);
    spare.restore(&backup, safely().replace()).unwrap();
    assert_ne!(id(&spare.node), id(&manager.node));
    for host in [&manager, &worker] {
        host.wait_for(Cause::RecoveryConflict);
        assert_eq!(host.get().value, b"newer");
    }
    for host in [&manager, &worker] {
        host.join(&spare.ticket()).unwrap();
        assert_eq!(host.get().value, b"saved");
    }
    client.reach(&server);

    manager.wait_for(Cause::FormerManager);
    let data_dir = manager.machine.data_dir();
    let kept = fs::read_dir(data_dir.join("replaced"))
        .unwrap()
        .next()
        .unwrap()
        .unwrap()
        .path();
    assert!(!read_log(&kept, None).unwrap().is_empty());

    spare.stop();
    manager.stop();
    let copied = Command::new("cp")
        .arg("-a")
        .args([kept.join("."), data_dir])
        .status();
    assert!(copied.unwrap().success());
    manager.restart();
    manager.force().unwrap();
    worker.wait_until_it_sees("newer");

    fs::remove_dir_all(kept).unwrap();
    wait_until("the finding ends", TIMEOUT, || {
        !manager.reports(Cause::FormerManager)
    });
}

#[test(slow, namespaces)]
fn newer_hosts_and_attachments_return_once_their_networks_are_declared_again() {
    let mut lab = Lab::new().unwrap();
    let manager = Host::found(&mut lab);
    let [early, retired] = [2, 3].map(|number| manager.add(&mut lab, number, Role::Worker));
    let backup = manager.backup();

    let gossip_keys = || early.node.raw().assignment().unwrap().gossip_keys.clone();
    let saved_key = gossip_keys().remove(0);
    retry(|| {
        manager
            .machine
            .run(manager.node.cluster().remove_peer(id(&retired.node)))
    });
    let late = manager.add(&mut lab, 4, Role::Worker);
    let network = NetworkOptions::new("later")
        .encrypted()
        .subnet("10.9.0.0/24".parse().unwrap());
    retry(|| {
        manager
            .machine
            .run(manager.node.ensure_network(network.clone()))
    });
    let pairs =
        ["app", "later"].map(|network| [&early, &late].map(|host| host.attach(network, None)));
    manager.put("newer");
    let seen = early.get().revision;
    wait_until("the keys have rotated", TIMEOUT * 2, || {
        !gossip_keys().contains(&saved_key)
    });

    manager.stop();
    let restored = Host::new(&mut lab, 9);
    restored.restore(&backup, safely()).unwrap();
    let newcomer = restored.attach("app", None);
    early.wait_for(Cause::CannotReturn);
    for [client, server] in &pairs {
        client.reach(server);
    }

    retry(|| {
        restored
            .machine
            .run(restored.node.ensure_network(network.clone()))
    });
    early.wait_until_it_sees("saved");
    assert!(early.get().revision > seen);

    let peers = restored.node.cluster().peers().unwrap();
    assert!(
        peers.iter().any(|peer| peer.hostname == "host3"),
        "the removal is undone"
    );

    let late_id = id(&late.node);
    late.join(&restored.ticket()).unwrap();
    assert_eq!(id(&late.node), late_id);
    for [client, server] in &pairs {
        client.reach(server);
    }
    newcomer.reach(&pairs[0][1]);
}

#[test(slow, namespaces)]
fn one_join_bridges_a_new_authority_but_never_costs_a_workload_its_address() {
    let mut lab = Lab::new().unwrap();
    let manager = Host::found(&mut lab);
    let worker = manager.add(&mut lab, 2, Role::Worker);
    let backup = manager.backup();
    retry(|| {
        manager
            .machine
            .run(manager.node.cluster().replace_certificate_authority())
    });
    let survivor = worker.attach("app", None);

    let restored = Host::new(&mut lab, 9);
    assert_eq!(
        kind(restored.restore(&backup, safely())),
        ErrorKind::FailedPrecondition
    );
    manager.stop();
    restored.restore(&backup, safely()).unwrap();

    // The lost manager is given up, but not the worker that waits for its ticket.
    let running = || {
        let count = |state: &State| {
            state
                .nodes()
                .values()
                .filter(|node| node.may_be_running())
                .count()
        };
        restored.node.raw().read(count).unwrap()
    };
    wait_until("a node is down", TIMEOUT, || running() < 3);
    assert_eq!(running(), 2);

    let conflicting = restored.attach("app", Some(survivor.addr()));
    let ticket = restored.ticket();

    lab.disconnect("host9").unwrap();
    assert_eq!(kind(worker.join(&ticket)), ErrorKind::Unavailable);
    lab.reconnect("host9").unwrap();
    wait_until("the conflict is named", TIMEOUT, || {
        kind(worker.join(&ticket)) == ErrorKind::FailedPrecondition
    });
    worker.wait_for(Cause::CannotReturn);
    worker.machine.run(survivor.attachment.check()).unwrap();

    restored
        .machine
        .run(conflicting.attachment.detach())
        .unwrap();
    restored.put("restored");
    worker.wait_until_it_sees("restored");
    restored.attach("app", None).reach(&survivor);
}

#[test(slow, namespaces)]
fn managers_without_a_leader_protect_their_newer_state_until_they_join() {
    let mut lab = Lab::new().unwrap();
    let mut first = Host::found(&mut lab);
    let mut second = first.add(&mut lab, 2, Role::Manager);
    let mut worker = first.add(&mut lab, 3, Role::Worker);
    let backup = first.backup();
    let first_id = id(&first.node);
    worker.stop();

    // The first host loses its disk.
    first.stop();
    fs::remove_dir_all(first.machine.data_dir()).unwrap();
    first.restart();
    second.wait_for(Cause::NoLeader);
    assert_eq!(
        kind(first.restore(&backup, safely())),
        ErrorKind::FailedPrecondition
    );

    second.stop();
    first.restore(&backup, safely()).unwrap();
    assert_eq!(id(&first.node), first_id);
    second.restart();
    first.wait_for(Cause::RecoveryConflict);

    second.join(&first.ticket()).unwrap();
    first.put("settled");
    worker.restart();
    worker.wait_until_it_sees("settled");
}

#[test(slow, namespaces)]
fn only_the_survivor_with_the_newest_state_can_be_forced() {
    let mut lab = Lab::new().unwrap();
    let first = Host::found(&mut lab);
    let [second, newest, mut behind] =
        [2, 3, 4].map(|number| first.add(&mut lab, number, Role::Manager));
    behind.stop();
    newest.put("newer");
    assert_eq!(newest.get().value, b"newer");

    first.stop();
    second.stop();
    newest.wait_for(Cause::NoLeader);
    behind.restart();
    let error = behind.force().unwrap_err();
    assert!(error.to_string().contains("newer state"), "{error}");

    newest.force().unwrap();
    behind.wait_until_it_sees("newer");
}

#[test(slow, namespaces)]
fn a_restore_undoes_services_and_ticket_rotations_until_they_are_repeated() {
    let mut lab = Lab::new().unwrap();
    let mut manager = Host::found(&mut lab);
    let leaked = manager.ticket();
    let backup = manager.backup();
    let change = |host: &Host| {
        retry(|| host.machine.run(host.node.cluster().rotate_tickets()));
        retry(|| {
            host.machine.run(
                host.node
                    .ensure_service(ServiceOptions::new("later", "app")),
            )
        });
    };
    let services = |host: &Host| BackupSummary::check(&host.backup()).unwrap().services;
    change(&manager);

    manager.stop();
    fs::remove_dir_all(manager.machine.data_dir()).unwrap();
    manager.restart();
    manager.restore(&backup, safely()).unwrap();
    assert_eq!(services(&manager), 1);
    let [early, late] = [2, 3].map(|number| Host::new(&mut lab, number));
    early.join(&leaked).unwrap();

    change(&manager);
    assert_eq!(services(&manager), 2);
    assert!(!late.join(&leaked).unwrap_err().is_retryable());
}

#[test(slow, namespaces)]
fn a_node_returns_once_it_has_detached_the_workload_whose_address_is_taken() {
    let mut lab = Lab::new().unwrap();
    let manager = Host::found(&mut lab);
    let worker = manager.add(&mut lab, 2, Role::Worker);
    let backup = manager.backup();
    let survivor = worker.attach("app", None);

    manager.stop();
    lab.disconnect("host2").unwrap();
    let restored = Host::new(&mut lab, 9);
    restored.restore(&backup, safely()).unwrap();
    let conflicting = restored.attach("app", Some(survivor.addr()));
    restored.put("restored");
    lab.reconnect("host2").unwrap();
    worker.wait_for(Cause::CannotReturn);

    worker.machine.run(survivor.attachment.detach()).unwrap();
    drop(survivor.sandbox);
    worker.wait_until_it_sees("restored");
    worker.attach("app", None).reach(&conflicting);
}

#[test(namespaces)]
fn a_check_and_a_rehearsal_leave_the_cluster_alone() {
    let mut lab = Lab::new().unwrap();
    let manager = Host::found(&mut lab);
    let backup = manager.backup();

    let summary = BackupSummary::check(&backup).unwrap();
    assert_eq!((summary.nodes, summary.services, summary.keys), (1, 1, 1));
    assert!(summary.is_complete);
    assert_eq!(
        kind(BackupSummary::check(&backup[..backup.len() - 1])),
        ErrorKind::InvalidArgument
    );

    let spare = Host::new(&mut lab, 9);
    spare
        .machine
        .run(spare.node.cluster().rehearse(backup))
        .unwrap();
    assert_eq!(spare.get().value, b"saved");
    spare.put("rehearsed");

    // Any packet to the original would have left an entry in the ARP cache.
    sleep(Duration::from_secs(3));
    let neighbours = spare
        .machine
        .host
        .netns()
        .run(|| fs::read_to_string("/proc/thread-self/net/arp"));
    assert!(!neighbours.unwrap().unwrap().contains("192.0.2.1 "));

    assert_eq!(
        kind(manager.join(&spare.ticket())),
        ErrorKind::InOtherCluster
    );
    assert_eq!(manager.get().value, b"saved");
}

struct Host {
    node: Node,
    machine: Machine,
}

struct Workload {
    attachment: Attachment,
    sandbox: Sandbox,
}

impl Host {
    fn new(lab: &mut Lab, number: u8) -> Self {
        let machine = Machine::new(lab, number);
        Self {
            node: machine.start(),
            machine,
        }
    }

    fn found(lab: &mut Lab) -> Self {
        let machine = Machine::new(lab, 1);
        let founder = Self {
            node: machine.manager(),
            machine,
        };
        founder.put("saved");
        founder
    }

    fn add(&self, lab: &mut Lab, number: u8, role: Role) -> Self {
        let machine = Machine::new(lab, number);
        Self {
            node: machine.join(&self.node, role),
            machine,
        }
    }

    fn stop(&self) {
        self.machine.run(self.node.shutdown());
    }

    fn restart(&mut self) {
        self.stop();
        self.node = self.machine.start();
    }

    fn ticket(&self) -> Ticket {
        let ticket = retry(|| self.machine.run(self.node.cluster().ticket(Role::Worker)));
        ticket.to_string().parse().unwrap()
    }

    fn join(&self, ticket: &Ticket) -> Result<(), Error> {
        self.machine.run(self.node.join(ticket))
    }

    fn backup(&self) -> Vec<u8> {
        self.machine.run(self.node.cluster().backup()).unwrap()
    }

    fn restore(&self, backup: &[u8], options: RecoveryOptions) -> Result<(), Error> {
        self.machine
            .run(self.node.cluster().restore(backup.to_vec(), options))
    }

    fn force(&self) -> Result<(), Error> {
        self.machine
            .run(self.node.cluster().force_new_cluster(safely()))
    }

    fn put(&self, value: &str) {
        wait_until("the write is confirmed", TIMEOUT, || {
            self.machine
                .run(self.node.store().put("job", value))
                .is_ok()
        });
    }

    fn get(&self) -> KeyValue {
        retry(|| self.machine.run(self.node.store().get("job"))).unwrap()
    }

    fn wait_until_it_sees(&self, value: &str) {
        wait_until(value, TIMEOUT, || self.get().value == value.as_bytes());
    }

    fn reports(&self, cause: Cause) -> bool {
        self.node
            .findings()
            .iter()
            .any(|finding| finding.cause == cause)
    }

    fn wait_for(&self, cause: Cause) {
        let what = format!("{} reports {cause:?}", self.machine.host.name());
        wait_until(&what, TIMEOUT, || self.reports(cause));
    }

    fn attach(&self, network: &str, addr: Option<IpAddr>) -> Workload {
        let name = format!("{}-{network}-{}", self.machine.host.name(), addr.is_some());
        let sandbox = self.machine.sandbox(&name);
        let mut options = AttachOptions::namespace(&name, &sandbox.path, network);
        if let Some(addr) = addr {
            options = options.address(addr);
        }

        let attachment = retry(|| self.machine.run(self.node.attach(options.clone())));
        Workload {
            attachment,
            sandbox,
        }
    }
}

impl Workload {
    fn addr(&self) -> IpAddr {
        self.attachment.addresses[0].addr()
    }

    fn reach(&self, other: &Self) {
        let netns = NetNs::open(&self.sandbox.path).unwrap();
        wait_until("the other workload answers", TIMEOUT, || {
            answers_ping(&netns, other.addr())
        });
    }
}

fn safely() -> RecoveryOptions {
    RecoveryOptions::default()
}
