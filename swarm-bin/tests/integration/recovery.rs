//! An operator restores a swarm with the commands of the handbook.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, Instant};
use test_harness::wait_until;

use crate::common::{
    Cluster, User, entries, failed_requests, is_running, kill_process, terminate_process,
};
use crate::diagnosis::get_text;

const TIMEOUT: Duration = Duration::from_secs(20);
/// Docker's text.
const NO_LEADER: &str = "rpc error: code = Unknown desc = The swarm does not have a leader. It's possible that too few managers are online. Make sure more than half of the managers are online.";

#[test(variant, programs("docker", "nsenter"))]
fn one_of_three_managers_continues_the_swarm_alone() {
    let cluster = Cluster::start(User::current(), 5);
    cluster
        .docker(0, "swarm init --advertise-addr eth1")
        .expect_success();
    for (node, role) in [(1, "manager"), (2, "manager"), (3, "worker")] {
        cluster.join(0, node, role);
    }
    let remaining = 2;
    cluster
        .docker(0, "network create -d overlay backend")
        .expect_success();
    cluster
        .docker(0, "config create settings /etc/passwd")
        .expect_success();
    cluster
        .docker(0, "secret create password /etc/passwd")
        .expect_success();
    create_service(&cluster, 0, "web", "-p 8080:8080 --network backend", 4);
    let objects = || {
        ["network ls", "config ls", "secret ls", "service ls"].map(|list| {
            let ids = cluster
                .docker(remaining, &format!("{list} -q"))
                .expect_success();
            let mut ids: Vec<String> = ids.lines().map(str::to_owned).collect();
            ids.sort();
            ids
        })
    };
    let before = objects();

    kill_process(cluster.nodes[0].pid);
    kill_process(cluster.nodes[1].pid);
    let lost = Instant::now();
    for read in [
        "service ls",
        "node ls",
        "network inspect backend",
        "config ls",
    ] {
        let started = Instant::now();
        assert_eq!(cluster.docker(remaining, read).expect_error(), NO_LEADER);
        println!("docker {read} fails after {:.2?}", started.elapsed());
    }
    let info = cluster
        .docker(remaining, "info --format {{.Swarm.Error}}")
        .expect_success();
    assert_eq!(info.trim(), NO_LEADER);
    println!("{:.2?} after the loss:", lost.elapsed());
    let requests = cluster.start_requests(&[2, 3]);
    let forced = Instant::now();
    cluster
        .docker(remaining, "swarm init --force-new-cluster")
        .expect_success();
    let forced = forced.elapsed();
    assert_eq!(objects(), before);
    let created = create_service(&cluster, remaining, "after", "--network backend", 2);
    let requests = requests.finish();
    let failed = failed_requests(&requests, 0, u64::MAX);
    println!(
        "--force-new-cluster took {forced:.2?}, a new service {created:.2?}; {} of {} requests failed",
        failed.len(),
        requests.len()
    );
    assert!(failed.is_empty(), "{failed:?}");
    assert_eq!(managers(&cluster, remaining), ["node02=Leader"]);

    the_lost_managers_are_replaced(&cluster, remaining);
}

fn the_lost_managers_are_replaced(cluster: &Cluster, remaining: usize) {
    cluster.join(remaining, 4, "manager");
    cluster
        .docker(remaining, "node promote node03")
        .expect_success();
    wait_until("there are three managers", TIMEOUT, || {
        // Any of them may lead by now.
        let managers = managers(cluster, 4).join(" ");
        managers.replacen("Leader", "Reachable", 1)
            == "node02=Reachable node03=Reachable node04=Reachable"
            && managers.contains("Leader")
    });

    wait_until("the lost managers are down", TIMEOUT, || {
        cluster
            .docker(4, "node ls --format {{.Status}}")
            .stdout
            .matches("Down")
            .count()
            == 2
    });
    cluster.docker(4, "node rm master node01").expect_success();
    cluster.docker(4, "service rm web after").expect_success();
}

#[test(slow, programs("docker"))]
fn a_lost_manager_is_replaced() {
    let cluster = Cluster::start(User::current(), 4);
    cluster
        .docker(0, "swarm init --advertise-addr eth1")
        .expect_success();
    for (node, role) in [(1, "manager"), (2, "manager"), (3, "worker")] {
        cluster.join(0, node, role);
    }
    kill_process(cluster.nodes[0].pid);
    wait_until("the lost manager can be demoted", TIMEOUT, || {
        cluster.docker(1, "node demote master").succeeded
    });
    wait_until("it can be removed", TIMEOUT, || {
        cluster.docker(1, "node rm master").succeeded
    });
    cluster.docker(1, "node promote node03").expect_success();
    wait_until("there are three managers", TIMEOUT, || {
        let managers = managers(&cluster, 3);
        managers.len() == 3
            && managers
                .iter()
                .all(|manager| !manager.ends_with("Unreachable"))
    });
}

/// While the disk is full, the manager confirms no changes. Then it continues by itself.
#[test(slow, programs("docker", "nsenter", "mount"))]
fn a_manager_continues_after_its_disk_was_full() {
    let cluster = Cluster::start(User::current(), 2);
    let session = cluster.session();
    let node = cluster.nodes[0].pid;
    let (disk, program) = (session.home.join("disk"), session.program.to_str().unwrap());
    fs::create_dir(&disk).unwrap();
    let disk = disk.to_str().unwrap();
    session
        .run_on_node(
            node,
            &["mount", "-t", "tmpfs", "-o", "size=8m", "none", disk],
        )
        .expect_success();
    let host = format!("unix://{}/small.sock", session.home.display());
    let (data_dir, pidfile) = (format!("{disk}/data"), format!("{disk}/pid"));
    let daemon = [
        "daemon",
        "--data-dir",
        &data_dir,
        "--pidfile",
        &pidfile,
        "--host",
        &host,
    ];
    let daemon = session.start_on_node(node, &[&[program][..], &daemon].concat());
    let shell = |script: &str| session.run_on_node(node, &["sh", "-c", script]);
    let docker = format!("docker -H {host}");
    wait_until("the daemon answers", TIMEOUT, || {
        shell(&format!("{docker} version")).succeeded
    });
    shell(&format!("{docker} swarm init --advertise-addr eth1")).expect_success();
    shell(&format!("head -c 400000 /dev/urandom > {disk}/config")).expect_success();

    assert!(
        !shell(&format!("cat /dev/zero > {disk}/fill")).succeeded,
        "the disk is full"
    );
    let create =
        format!("for i in 1 2 3 4 5 6; do {docker} config create $i {disk}/config || exit 1; done");
    let create = session.start_on_node(node, &["sh", "-c", &create]);
    std::thread::sleep(Duration::from_secs(4));
    let configs = || {
        shell(&format!("{docker} config ls -q"))
            .expect_success()
            .lines()
            .count()
    };
    let confirmed = configs();
    assert!(confirmed < 6, "{confirmed} configs on a full disk");

    let reports_full_disk = || {
        let format = "--format '{{.Warnings}}'";
        shell(&format!("{docker} info {format}"))
            .stdout
            .contains("is full")
    };
    wait_until("the node reports its disk", TIMEOUT, reports_full_disk);

    shell(&format!("rm {disk}/fill")).expect_success();
    create.finish().expect_success();
    wait_until("the finding ends", TIMEOUT, || !reports_full_disk());
    assert_eq!(configs(), 6);
    shell(&format!("{docker} swarm leave --force")).expect_success();
    shell(&format!("kill $(cat {disk}/pid)"));
    daemon.finish().expect_success();
}

/// The only manager is lost with its disk. Another node continues with the backup, at another
/// address.
#[test(slow, programs("docker", "nsenter"))]
fn a_new_node_continues_the_swarm_of_a_backup() {
    let cluster = Cluster::start(User::current(), 3);
    cluster
        .docker(0, "swarm init --advertise-addr eth1")
        .expect_success();
    cluster.join(0, 1, "worker");
    cluster
        .docker(0, "config create settings /etc/passwd")
        .expect_success();
    create_service(&cluster, 0, "web", "-p 8080:8080", 2);
    let service = cluster
        .docker(0, "service inspect --format {{.ID}} web")
        .expect_success();
    let swarm_bin = |node: usize, line: &str| {
        cluster
            .session()
            .swarm_bin(&format!("-H {} {line}", cluster.nodes[node].docker_host))
    };
    let file = cluster.session().home.join("swarm.backup");
    let path = file.display();
    swarm_bin(0, &format!("backup {path}")).expect_success();
    assert_eq!(
        fs::metadata(&file).unwrap().permissions().mode() & 0o777,
        0o600
    );
    let error = swarm_bin(0, &format!("restore {path}")).expect_error();
    assert!(error.contains("already part of a swarm"), "{error}");

    terminate_process(cluster.nodes[0].daemon_pid);
    wait_until("the daemon has ended", TIMEOUT, || {
        !is_running(cluster.nodes[0].daemon_pid)
    });
    let log = cluster
        .session()
        .swarm_bin(&format!("raft-log --data-dir {}", cluster.data_dir(0)))
        .expect_success();
    let log: Vec<serde_json::Value> = log
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    assert!(
        log.iter()
            .any(|record| record["command"]["operation"]["CreateService"]["spec"]["Name"] == "web")
    );

    kill_process(cluster.nodes[0].pid);
    let backup = fs::read(&file).unwrap();
    let mut damaged = backup.clone();
    *damaged.last_mut().unwrap() ^= 1;
    fs::write(&file, damaged).unwrap();
    let error = swarm_bin(2, &format!("restore {path}")).expect_error();
    assert!(error.contains("damaged"), "{error}");
    fs::write(&file, backup).unwrap();
    let requests = cluster.start_requests(&[1]);
    swarm_bin(2, &format!("restore {path}")).expect_success();
    assert_eq!(
        cluster
            .docker(2, "service inspect --format {{.ID}} web")
            .expect_success(),
        service
    );
    cluster
        .docker(2, "config inspect settings")
        .expect_success();
    let found = create_service(&cluster, 2, "after", "", 2);
    println!("the worker runs a task of the restored manager after {found:.2?}");
    let requests = requests.finish();
    let failed = failed_requests(&requests, 0, u64::MAX);
    println!(
        "{} of {} requests to the worker failed",
        failed.len(),
        requests.len()
    );
}

#[test(slow, programs("docker"))]
fn an_encrypted_backup_is_checked_rehearsed_and_replaces_a_swarm_only_on_request() {
    let cluster = Cluster::start(User::current(), 3);
    cluster
        .docker(0, "swarm init --advertise-addr eth1")
        .expect_success();
    create_service(&cluster, 0, "web", "", 1);
    let home = &cluster.session().home;
    fs::write(home.join("passphrase"), "swordfish").unwrap();
    let file = "swarm.backup --passphrase-file passphrase";
    cluster
        .swarm_bin(0, &format!("backup {file}"))
        .expect_success();
    assert!(
        fs::read(home.join("swarm.backup"))
            .unwrap()
            .starts_with(b"age-encryption.org/")
    );

    cluster.join(0, 1, "worker");
    create_service(&cluster, 0, "later", "", 2);
    let tasks = |node| {
        cluster
            .docker(node, "ps -q --filter name=later")
            .expect_success()
    };
    let before = [0, 1].map(tasks);

    let checked = cluster
        .session()
        .swarm_bin(&format!("restore {file} --check"));
    assert!(checked.expect_success().contains("services: 1"));
    let restore = |option| cluster.swarm_bin(2, &format!("restore {file} {option}"));
    restore("--rehearse --advertise-addr eth1:2400").expect_success();
    let addr = cluster.docker(2, "node inspect self -f {{.ManagerStatus.Addr}}");
    assert_eq!(
        addr.expect_success().trim(),
        format!("{}:2400", cluster.nodes[2].addr)
    );
    cluster.docker(2, "service inspect web").expect_success();
    let own = cluster.docker(2, "node inspect self -f {{.Spec.Availability}}");
    assert_eq!(own.expect_success().trim(), "drain");
    cluster.docker(2, "swarm leave --force").expect_success();

    let error = restore("").expect_error();
    assert!(error.contains("--replace"), "{error}");
    let advice = restore("--replace").expect_success();
    assert!(
        advice.contains("Repeat the removals and rotations"),
        "{advice}"
    );
    cluster.docker(0, "service inspect later").expect_success();

    let token = cluster
        .docker(2, "swarm join-token -q worker")
        .expect_success();
    let join = format!(
        "swarm join --token {} {}",
        token.trim(),
        cluster.nodes[2].addr
    );
    for node in [0, 1] {
        let error = cluster.docker(node, &join).expect_error();
        assert!(error.contains("do not know the service later"), "{error}");
    }
    let report = cluster.swarm_bin(2, "doctor --json").stdout;
    assert!(report.contains("cannot_return"), "{report}");
    assert_eq!([0, 1].map(tasks), before);
    assert!(!before[1].is_empty());

    create_service(&cluster, 2, "later", "", 3);
}

#[test(slow, programs("docker", "nsenter", "ip"))]
fn a_conflict_ends_with_a_join_on_the_other_side() {
    let cluster = two_sides();
    let token = cluster
        .swarm_bin(0, "swarm join-token -q worker")
        .expect_success();
    let join = format!(
        "swarm join --token {} {}:2377",
        token.trim(),
        cluster.nodes[0].addr
    );
    cluster.swarm_bin(2, &join).expect_success();

    wait_until_it_has_all_nodes(&cluster, 0);
    cluster
        .swarm_bin(0, "network inspect newer")
        .expect_success();
}

#[test(slow, programs("docker", "nsenter", "ip"))]
fn a_manager_that_joins_the_restored_side_keeps_its_log() {
    let cluster = two_sides();
    for node in [1, 0] {
        cluster.join(2, node, "worker");
    }

    wait_until_it_has_all_nodes(&cluster, 2);
    cluster.swarm_bin(2, "network inspect newer").expect_error();

    let kept = entries(&Path::new(&cluster.data_dir(0)).join("replaced"))
        .next()
        .unwrap();
    let log = cluster
        .session()
        .swarm_bin(&format!("raft-log --data-dir {}", kept.display()));
    assert!(log.expect_success().contains("newer"));
}

/// A manager with its worker, and a third node that has restored their backup without reaching them.
fn two_sides() -> Cluster {
    let cluster = Cluster::start(User::current(), 3);
    cluster
        .swarm_bin(0, "swarm init --advertise-addr eth1")
        .expect_success();
    cluster.join(0, 1, "worker");
    cluster.swarm_bin(0, "backup swarm.backup").expect_success();
    cluster
        .swarm_bin(0, "network create newer")
        .expect_success();

    let change_routes = |verb| {
        for node in &cluster.nodes[..2] {
            let route = ["ip", "route", verb, "blackhole", &cluster.nodes[2].addr];
            cluster.run_in_network(node.pid, &route).expect_success();
        }
    };
    change_routes("add");
    cluster
        .swarm_bin(2, "restore swarm.backup")
        .expect_success();
    change_routes("delete");

    wait_until("both sides report the conflict", TIMEOUT, || {
        reports_conflict(&cluster, 0) && reports_conflict(&cluster, 2)
    });
    cluster
}

fn wait_until_it_has_all_nodes(cluster: &Cluster, manager: usize) {
    wait_until("all nodes are ready", TIMEOUT, || {
        cluster
            .swarm_bin(manager, "node ls")
            .stdout
            .matches("Ready")
            .count()
            == 3
    });
    wait_until("the conflict has ended", TIMEOUT * 2, || {
        !reports_conflict(cluster, manager)
    });
}

fn reports_conflict(cluster: &Cluster, node: usize) -> bool {
    cluster
        .swarm_bin(node, "doctor --json")
        .stdout
        .contains("recovery_conflict")
}

#[test(slow, programs("docker", "curl"))]
fn a_backup_needs_a_post_and_is_logged() {
    let cluster = Cluster::start(User::current(), 2);
    cluster
        .docker(0, "swarm init --advertise-addr eth1")
        .expect_success();
    let logged_backups = || cluster.daemon_log(0).matches("exported a backup").count();

    let response = get_text(&cluster, 0, "/swarm/backup");
    assert!(response.contains("page not found"), "{response:.100}");
    assert_eq!(logged_backups(), 0);

    cluster.swarm_bin(0, "backup swarm.backup").expect_success();
    assert_eq!(logged_backups(), 1);
}

#[test(slow, root)]
fn every_command_names_a_damaged_log() {
    let site = crate::machine::Site::new();
    let host = site.add_machine("manager", &[]);
    host.start_daemon();
    host.sh(&format!(
        "swarm-bin swarm init --advertise-addr {}",
        host.addr
    ));
    host.stop("daemon", "TERM");
    host.sh("truncate -s 8192 /var/lib/swarm-bin/raft/raft.redb");
    host.start_daemon();

    for command in [
        "doctor",
        "node ls",
        "node inspect self",
        "network create app",
        "trace a b:1",
        "swarm init",
        "swarm unlock",
    ] {
        let output = host.run(&format!("swarm-bin {command}"));
        let text = output.stdout + &output.stderr;
        assert!(
            text.contains("damaged") && !text.contains("swarm init"),
            "{command}: {text}"
        );
    }
}

/// Creates a service with one task on each node. Returns the time until `tasks` run.
fn create_service(
    cluster: &Cluster,
    manager: usize,
    name: &str,
    options: &str,
    tasks: usize,
) -> Duration {
    let create = format!(
        "service create -d --mode global --name {name} {options} huyinghuan/helloworld:latest"
    );
    cluster.docker(manager, &create).expect_success();
    let list =
        format!("service ps {name} --filter desired-state=running --format {{{{.CurrentState}}}}");
    wait_until("the service runs on every node", TIMEOUT, || {
        cluster
            .docker(manager, &list)
            .stdout
            .matches("Running")
            .count()
            == tasks
    })
}

/// Names and states of the managers, as one of them shows them.
fn managers(cluster: &Cluster, node: usize) -> Vec<String> {
    let nodes = cluster
        .docker(node, "node ls --format {{.Hostname}}={{.ManagerStatus}}")
        .stdout;
    let mut managers: Vec<String> = nodes
        .lines()
        .filter(|line| !line.ends_with('='))
        .map(str::to_owned)
        .collect();
    managers.sort();
    managers
}
