//! Follows `docs/handbook/from-docker.md` from a real Docker swarm to ours, and back.

use std::rc::Rc;
use std::time::{Duration, Instant};

use crate::documented::documented_commands;
use crate::machine::{Machine, Site};

mod awkward;
mod checks;

struct Hosts {
    manager: Machine,
    worker: Machine,
}

#[test(slow, root, programs("ssh", "sshd"))]
fn the_guide_moves_a_swarm_with_its_data_and_back() {
    let blocks: Vec<&str> = GUIDE
        .split("```console\n")
        .skip(1)
        .map(|rest| rest.split("```").next().unwrap())
        .collect();
    let [export, switch, import, export_back] = blocks[..] else {
        panic!("the guide has {} blocks", blocks.len());
    };

    let hosts = Hosts::with_docker_swarm();
    let manager = &hosts.manager;
    losses_stop_the_export(manager);
    hosts.deploy();
    let before = hosts.observe();

    let inventory = manager.sh(INVENTORY);
    hosts.follow(export);
    assert_eq!(manager.sh(INVENTORY), inventory);
    assert_eq!(manager.sh("stat -c %a swarm.export"), "600");

    let stopped_at = Instant::now();
    hosts.follow(switch);
    hosts.follow(import);
    println!("downtime: {:?}", stopped_at.elapsed());
    assert_eq!(hosts.observe(), before);
    manager.eventually("curl -fsS -m 2 192.168.99.2:8080; curl -fsS -m 2 192.168.99.2:30000");
    manager.sh("docker start -a stopped");

    let tasks = manager.sh(TASKS);
    manager.sh("docker stack deploy --resolve-image never -c stack.yml shop");
    assert_eq!(hosts.observe(), before);
    assert_eq!(manager.sh(TASKS), tasks);

    hosts.import_again_with_obstacles();
    assert_eq!(hosts.observe(), before);
    an_empty_volume_is_a_finding(manager);

    manager.sh("swarm-bin service update -d --label-add allow-from=web shop_db");
    let report = hosts.follow(export_back);
    assert!(report.contains("shop_db: node.hostname==node02"));
    hosts.follow_printed_steps(&report, IMPORT_BACK);
    assert_eq!(hosts.observe(), before);

    a_resumed_import_withdraws_a_replica_without_a_host(manager);
    assert_eq!(hosts.observe(), before);
}

impl Hosts {
    fn with_docker_swarm() -> Self {
        let hosts = Self::new(&Site::new());
        hosts.manager.sh("docker swarm init --advertise-addr eth1");
        hosts.follow("node02# docker swarm join --token TOKEN 192.168.99.1");
        hosts
    }

    fn new(site: &Rc<Site>) -> Self {
        let [manager, worker] = ["node01", "node02"].map(|name| {
            let machine = site.add_machine(name, &["docker"]);

            // Docker tries to pull every image, and would wait for the unreachable DNS server.
            machine
                .sh("echo nameserver 127.0.0.1 > /etc/resolv.conf; mkdir out .ssh; touch out/runs");
            machine.write("/root/observe.sh", include_str!("observe.sh"));
            machine.start_engine();
            machine
        });

        manager.write(
            "/root/.ssh/config",
            "HostName 192.168.99.2\nStrictHostKeyChecking no\n",
        );
        let key = manager.sh("ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519; cat .ssh/*.pub");
        worker.write("/root/.ssh/authorized_keys", &key);
        worker.sh("mkdir /run/sshd; ssh-keygen -q -t ed25519 -N '' -f key
             $(command -v sshd) -f /dev/null -h /root/key -o StrictModes=no");

        Self { manager, worker }
    }

    fn deploy(&self) {
        let Self { manager, worker } = self;
        worker.load_image("postgres", "postgres:15");
        manager.write("/root/stack.yml", include_str!("stack.yml"));
        manager.write("/root/setup.sh", include_str!("setup.sh"));
        type_in(manager, "sh -e setup.sh", 0);

        worker.sh(
            "docker create --name proxy --network front --network-alias gateway --ip 10.1.0.77 \
             -p 81:80 busybox nc -ll -p 80 -e nc tasks.shop_web 80",
        );
        worker.eventually_within(
            TIMEOUT,
            "sleep 1; docker exec -e PGPASSWORD=swordfish $(docker ps -q -f name=shop_db) psql -h 127.0.0.1 -U postgres \
             -c 'create table guests as select md5(random()::text) from generate_series(1, 3)'",
        );
        worker.eventually_within(TIMEOUT, "docker start proxy");
        manager.eventually_within(TIMEOUT, "docker service ps job | grep 'Complete.*Complete'; docker service ps shop_once | grep Complete
             docker service ls | grep 3/3");
    }

    fn observe(&self) -> [String; 2] {
        [&self.manager, &self.worker]
            .map(|machine| machine.eventually_within(TIMEOUT, "sh -e observe.sh"))
    }

    /// Runs the commands of a block, and checks their output. The machines have no systemd.
    fn follow(&self, block: &str) -> String {
        let mut output = String::new();
        for command in documented_commands(block, "# ") {
            let machine = if command.host == "node01" {
                &self.manager
            } else {
                &self.worker
            };
            let mut line = command.line.to_owned();
            if let Some((client, _)) = command.line.split_once(" swarm join ") {
                let token = self
                    .manager
                    .sh(&format!("{client} swarm join-token -q worker"));
                line = line.replace("WORKER-", "").replace("TOKEN", &token);
            }

            match line.as_str() {
                "systemctl enable --now swarm-bin" => machine.start_daemon(),
                "systemctl disable --now swarm-bin" => machine.stop("daemon", "TERM"),
                _ => {
                    if line.contains(" swarm init ") || line.contains(" swarm join ") {
                        recover_the_gossip_port(machine, &line);
                    }
                    output = type_in(machine, &line, 0);
                    assert!(command.matches(&output), "{command:?}");
                }
            }

            if line.contains(" migrate import ") {
                for machine in [&self.manager, &self.worker] {
                    machine.sh(START_AFTER_RESTART);
                }
            }
        }
        output
    }

    /// Runs the commands in the report of an export. Before its import, several runs of `killed` are interrupted.
    fn follow_printed_steps(&self, report: &str, killed: &str) {
        let (_, steps) = report.split_once("Remaining steps:").unwrap();
        for (prompt, line) in steps
            .lines()
            .filter_map(|line| line.trim().split_once("# "))
        {
            if line.contains("migrate import") {
                kill_imports(&self.manager, killed);
            }
            for host in ["node01", "node02"] {
                if prompt.is_empty() || prompt == host {
                    self.follow(&format!("{host}# {line}"));
                }
            }
        }
    }

    /// Starts over with an empty swarm, which the worker joins late.
    fn import_again_with_obstacles(&self) {
        let Self { manager, worker } = self;
        manager.sh("swarm-bin swarm leave --force");
        worker.sh("swarm-bin swarm leave --force");
        manager
            .sh("swarm-bin swarm init --advertise-addr eth1; head -c 9999 swarm.export > damaged");

        let fails_with =
            |line: &str, text: &str| assert!(type_in(manager, line, 1).contains(text), "{text}");
        let networks = manager.sh("swarm-bin network ls");
        fails_with("swarm-bin migrate import damaged", "is damaged");
        fails_with(
            "swarm-bin migrate export swarm.export",
            "choose another name",
        );
        let plan = type_in(manager, &format!("{IMPORT} --dry-run --json"), 0);
        assert!(plan.contains(r#""status":"missing""#));

        manager.sh(
            "echo other | docker secret create -l com.docker.stack.namespace=shop shop_password -",
        );
        fails_with(IMPORT, "secret/shop_password: differs in Data");
        manager.sh("docker secret rm shop_password");
        assert_eq!(manager.sh("swarm-bin network ls"), networks);

        kill_imports(manager, IMPORT);
        fails_with(IMPORT, "node/node02: has not joined");
        manager.eventually("swarm-bin service ps --no-trunc shop_db | grep 'its data is on node02, which has not joined'");

        self.follow("node02# swarm-bin swarm join --token TOKEN 192.168.99.1");
        manager.sh("ssh node02 'cat > swarm.export' < swarm.export");
        type_in(worker, IMPORT, 0);
        worker.sh("docker network disconnect front proxy");
        assert!(type_in(worker, IMPORT, 0).contains("later changes were kept"));
        type_in(
            worker,
            &format!("{IMPORT} --restore container/node02/proxy"),
            0,
        );
        type_in(manager, IMPORT, 0);
    }
}

fn losses_stop_the_export(manager: &Machine) {
    manager.sh("docker network create -d overlay --opt encripted typo
         docker network create -d overlay --ipv6 dual
         docker service create -d --no-resolve-image --name cache --stop-signal KILL --mount target=/data busybox sleep 999");
    manager.eventually("docker service ls | grep 1/1");

    let export = "swarm-bin -H unix:///run/docker.sock migrate export first.export";
    let options = "--skip checks/node02 --skip network/typo --skip volume/cache:/data";
    let report = type_in(manager, export, 1);
    assert!(report.contains("no option encripted") && report.contains(options));
    manager.sh("test ! -e first.export");

    type_in(manager, &format!("{export} {options}"), 0);
    manager.sh("docker service rm cache; docker network rm typo dual");
}

fn an_empty_volume_is_a_finding(manager: &Machine) {
    let has_finding = "docker info 2>&1 | grep 'on node02 with a new, empty volume notes; its data is still on node01'";
    let move_task = |from: &str, to: &str| {
        manager.sh(&format!("swarm-bin service update --constraint-rm node.hostname=={from} --constraint-add node.hostname=={to} notes"));
    };
    manager.sh(
        "docker service create -d --no-resolve-image --name notes --stop-signal KILL \
         --constraint node.hostname==node01 --mount source=notes,target=/data busybox sleep 999",
    );
    manager.eventually("docker service ls | grep 'notes.*1/1'");

    move_task("node01", "node02");
    manager.eventually(has_finding);
    move_task("node02", "node01");
    manager.consistently("! docker info 2>&1 | grep 'empty volume'");
    manager.sh("docker service rm notes");
}

/// Recreates what an import into Docker leaves if it is killed before its replica is scheduled.
fn a_resumed_import_withdraws_a_replica_without_a_host(manager: &Machine) {
    manager.eventually(
        "docker service update -d --no-resolve-image --replicas 0 --label-add migrated.unfinished=true shop_shard
         docker node update --availability pause --label-add migrated.paused=true node01
         docker node update --availability pause --label-add migrated.paused=true node02",
    );
    manager.eventually_within(TIMEOUT, "! docker service ps -q shop_shard | grep .");
    manager.eventually("docker service scale -d shop_shard=1");
    let pending = manager.eventually("docker service ps -q shop_shard | grep .");

    type_in(
        manager,
        &format!("{IMPORT_BACK} --restore service/shop_shard --node ssh://node02/run/docker.sock"),
        0,
    );
    manager.sh(&format!(
        "! docker service ps -q shop_shard | grep {pending}"
    ));
}

/// If Docker has kept the port after leaving, `entry` has to fail with the guide's remedy, and that has to work.
fn recover_the_gossip_port(machine: &Machine, entry: &str) {
    if machine
        .run("ss -lnup | grep -w 7946 | grep dockerd")
        .succeeded
    {
        assert!(type_in(machine, entry, 1).contains("restart Docker"));
        machine.sh("docker ps --format '{{.Names}}' > stopped-by-restart");
        machine.stop("engine", "TERM");
        machine.start_engine();
    }
}

/// Kills several imports, each at a random moment after it has begun to change something.
fn kill_imports(machine: &Machine, import: &str) {
    for _ in 0..6 {
        let (lines, millis) = (rand::random_range(1..=3), rand::random_range(0..60));
        machine.sh(&format!(
            ": > progress; echo {PASSPHRASE} | {import} > progress 2>&1 &
             while [ $(wc -l < progress) -lt {lines} ] && ! grep -qv ^importing progress; do sleep 0.01; done
             sleep 0.{millis:03}; kill -KILL $! || true"
        ));
    }
}

/// Runs a command that may be slow or ask for the passphrase, and returns all its output.
fn type_in(machine: &Machine, line: &str, expected_status: u8) -> String {
    machine.sh(&format!(
        "rm -f status; (set +e; echo {PASSPHRASE} | {line}; echo $? > status) > output 2>&1 &"
    ));
    let status = machine.eventually_within(TIMEOUT, "sleep 0.1; grep -s . status");
    let output = machine.sh("cat output");
    println!("{output}");

    assert_eq!(status, expected_status.to_string(), "{line}");
    assert!(!output.contains("swordfish") && !output.contains("c3dvcmRmaXNo"));
    output
}

const GUIDE: &str = include_str!("../../../../docs/handbook/from-docker.md");
const IMPORT: &str = "swarm-bin migrate import swarm.export";
const IMPORT_BACK: &str = "swarm-bin -H unix:///run/docker.sock migrate import back.export";
/// Only does something after [`recover_the_gossip_port`] has restarted Docker.
const START_AFTER_RESTART: &str = "
    touch stopped-by-restart
    xargs -r docker -H unix:///run/swarm-bin.sock start < stopped-by-restart
    rm stopped-by-restart";
const PASSPHRASE: &str = "correct horse";
const TASKS: &str = "docker stack ps -q shop | sort";
const INVENTORY: &str = "(docker stack ps -q shop; docker service ls -q; docker secret ls -q; docker images -aq; docker ps -aq) | sort";
const TIMEOUT: Duration = Duration::from_secs(240);
