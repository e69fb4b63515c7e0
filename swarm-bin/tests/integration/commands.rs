//! Services are changed with `docker` and with the client commands of `swarm-bin`.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    process::Stdio,
    time::Duration,
};

use serde_json::Value;
use test_harness::wait_until;

use crate::common::{Cluster, CommandOutput, User, UserSession, failed_requests};

const TIMEOUT: Duration = Duration::from_secs(20);

#[test(slow, programs("docker", "nsenter", "curl"))]
fn services_are_updated_scaled_read_and_removed() {
    let cluster = Cluster::start(User::current(), 3);
    cluster.create_swarm("worker");
    let create = "service create -d --name web --replicas 2 -p 8080:8080 --update-delay 100ms huyinghuan/helloworld:latest";
    cluster.docker(0, create).expect_success();
    wait_until("both run", TIMEOUT, || replicas(&cluster) == "2/2");
    cluster.wait_until_served();

    a_rolling_update_fails_no_request(&cluster);
    an_update_of_a_service_that_prefers_local_tasks_fails_no_request(&cluster);
    an_update_to_an_unknown_image_is_paused_and_rolled_back(&cluster);
    new_tasks_answer_and_their_logs_follow(&cluster);
    the_service_is_scaled_down_and_removed(&cluster);
}

fn a_rolling_update_fails_no_request(cluster: &Cluster) {
    let docker = |line: &str| cluster.docker(0, line);
    let before: BTreeSet<String> = task_ids(cluster);
    let background = cluster.start_requests(&[0, 1, 2]);
    let updated = docker("service update --image swarm/hello:2 web").expect_success();
    assert!(updated.contains("converged"), "{updated}");
    let requests = background.finish();
    let failed = failed_requests(&requests, 0, u64::MAX);
    println!(
        "update: {} of {} requests failed",
        failed.len(),
        requests.len()
    );
    assert!(failed.is_empty(), "{failed:?}");

    // The client watches the tasks for the monitor time, which may end a moment before the leader's.
    wait_until("the update is completed", TIMEOUT, || {
        let state = docker("service inspect web --format {{.UpdateStatus.State}}");
        state.expect_success().trim() == "completed"
    });
    let images = docker("service ps web --filter desired-state=running --format {{.Image}}")
        .expect_success();
    assert_eq!(
        images.lines().collect::<Vec<_>>(),
        ["swarm/hello:2", "swarm/hello:2"]
    );
    assert!(task_ids(cluster).is_disjoint(&before), "other tasks");
}

fn an_update_of_a_service_that_prefers_local_tasks_fails_no_request(cluster: &Cluster) {
    let docker = |line: &str| cluster.docker(0, line).expect_success();
    let background = cluster.start_requests(&[0, 1, 2]);
    docker("service update -d --label-add lb-policy=prefer-local web");
    docker("service update --force web");
    docker("service update -d --label-rm lb-policy web");

    let requests = background.finish();
    let failed = failed_requests(&requests, 0, u64::MAX);
    assert!(failed.is_empty(), "{failed:?}");
}

fn an_update_to_an_unknown_image_is_paused_and_rolled_back(cluster: &Cluster) {
    let docker = |line: &str| cluster.docker(0, line);
    docker("service update -d --image nosuch/image:1 web").expect_success();
    wait_until("the update is paused", TIMEOUT, || {
        docker("service inspect web --format {{.UpdateStatus.State}}")
            .stdout
            .trim()
            == "paused"
    });
    assert!(
        docker("service ps web --no-trunc --format {{.Error}}")
            .expect_success()
            .contains("No such image: nosuch/image:1")
    );
    assert!(
        request_web(cluster).expect_success().contains("web."),
        "a task of the old image still serves"
    );

    docker("service rollback -d web").expect_success();
    wait_until("the rollback is complete", TIMEOUT, || {
        replicas(cluster) == "2/2"
            && docker("service inspect web --format {{.Spec.TaskTemplate.ContainerSpec.Image}}")
                .stdout
                .trim()
                == "swarm/hello:2"
    });
}

fn new_tasks_answer_and_their_logs_follow(cluster: &Cluster) {
    let docker = |line: &str| cluster.docker(0, line);
    docker("service update -d --replicas 3 web").expect_success();
    wait_until("three run", TIMEOUT, || replicas(cluster) == "3/3");
    let log = cluster.session().home.join("web.log");
    let mut follow = cluster.session().command("docker");
    follow
        .args(["service", "logs", "-f", "--raw", "web"])
        .env("DOCKER_HOST", &cluster.nodes[0].docker_host);
    let mut follow = follow
        .stdout(Stdio::null())
        .stderr(File::create(&log).unwrap())
        .spawn()
        .unwrap();

    let scaled = docker("service scale web=5").expect_success();
    assert!(
        scaled.contains("web scaled to 5") && scaled.contains("converged"),
        "{scaled}"
    );
    assert_eq!(
        (replicas(cluster).as_str(), cluster.task_processes().len()),
        ("5/5", 5)
    );
    let answered: BTreeSet<String> = (0..60)
        .map(|_| task_in(&request_web(cluster).expect_success()))
        .collect();
    assert_eq!(
        answered,
        (1..=5).map(|slot| format!("web.{slot}")).collect(),
        "every task answers"
    );

    // The built-in server writes its log to stderr.
    let logs = docker("service logs web").stderr;
    for slot in 1..=5 {
        let of_slot =
            |line: &str| line.starts_with(&format!("web.{slot}.")) && line.contains(" | web.");
        let text = logs
            .lines()
            .any(|line| of_slot(line) && line.contains("listens on port 8080"));
        assert!(text, "{slot}: {logs}");
    }
    wait_until("the output of a new task follows", TIMEOUT, || {
        fs::read_to_string(&log)
            .unwrap()
            .lines()
            .any(|line| line.starts_with("web.5"))
    });
    follow.kill().unwrap();
    follow.wait().unwrap();

    let last = docker("service logs --raw --tail 1 web");
    assert!(last.succeeded && last.stdout.is_empty(), "{last:?}");
    assert!(
        last.stderr.lines().count() >= 5
            && last.stderr.lines().all(|line| line.starts_with("web.")),
        "{last:?}"
    );
}

fn the_service_is_scaled_down_and_removed(cluster: &Cluster) {
    let docker = |line: &str| cluster.docker(0, line);
    docker("service scale -d web=1").expect_success();
    wait_until("one is left", TIMEOUT, || {
        replicas(cluster) == "1/1" && cluster.task_processes().len() == 1
    });
    let answered: BTreeSet<String> = (0..20)
        .map(|_| task_in(&request_web(cluster).expect_success()))
        .collect();
    assert_eq!(answered.len(), 1, "{answered:?}");

    assert_eq!(docker("service rm web").expect_success().trim(), "web");
    wait_until("nothing is left", TIMEOUT, || {
        cluster.task_processes().is_empty()
    });
    wait_until("the port is closed", TIMEOUT, || {
        !request_web(cluster).succeeded
    });
    assert_eq!(
        docker("service rm web").expect_error(),
        "service web not found"
    );
    assert_eq!(
        docker("service ps web").expect_error(),
        "no such service: web"
    );
    assert_eq!(
        docker("service logs web").expect_error(),
        "no such task or service: web"
    );
}

/// Sends a request from the client to the published port of the last node.
fn request_web(cluster: &Cluster) -> CommandOutput {
    let url = format!("{}:8080", cluster.nodes[2].addr);
    cluster.curl(cluster.client_pid, &url)
}

#[test(slow, programs("docker", "nsenter", "curl"))]
fn a_stack_is_deployed_changed_and_removed() {
    let cluster = Cluster::start(User::current(), 2);
    cluster.create_swarm("worker");
    let docker = |line: &str| cluster.docker(0, line);
    let file = cluster.session().home.join("stack.yml");
    let stack = |replicas: u8| {
        format!(
            r#"
version: "3.8"
services:
  web:
    image: huyinghuan/helloworld:latest
    ports: ["8080:8080"]
    networks: [front]
    deploy: {{ replicas: {replicas} }}
  ask:
    image: huyinghuan/helloworld:latest
    entrypoint: ["/bin/sh", "-c", "while true; do curl -s -S -m 2 http://web:8080/; echo; sleep 0.3; done"]
    networks: [front]
networks:
  front:
"#
        )
    };
    let deploy = format!(
        "stack deploy --detach=true --resolve-image never -c {} app",
        file.display()
    );
    fs::write(&file, stack(2)).unwrap();
    let output = docker(&deploy).expect_success();
    assert!(
        output.contains("Creating network app_front")
            && output.contains("Creating service app_web"),
        "{output}"
    );
    let task_count_is = |count: usize| cluster.task_processes().len() == count;
    wait_until("two run", TIMEOUT, || task_count_is(2));
    wait_until(
        "requests by the short service name are answered",
        TIMEOUT,
        || {
            docker("service logs --raw app_ask")
                .stdout
                .contains("app_web.")
        },
    );
    fs::write(&file, stack(3)).unwrap();
    let before = task_ids_of(&cluster, "app_web");
    assert!(
        docker(&deploy)
            .expect_success()
            .contains("Updating service app_web")
    );
    wait_until("three run", TIMEOUT, || task_count_is(3));
    assert!(
        before.is_subset(&task_ids_of(&cluster, "app_web")),
        "unchanged tasks keep running"
    );
    assert!(docker("stack ls").expect_success().contains("app"));
    assert_eq!(
        docker("stack services app --format {{.Name}}")
            .expect_success()
            .lines()
            .count(),
        2
    );
    docker("stack rm app").expect_success();
    wait_until("nothing is left", TIMEOUT, || {
        task_count_is(0) && !docker("network ls").stdout.contains("app_front")
    });
}

#[test(slow, programs("docker", "nsenter", "curl"))]
fn commands_of_swarm_bin_work_and_print_like_docker() {
    let cluster = Cluster::start(User::current(), 2);

    swarm_bin_creates_a_swarm(&cluster);
    swarm_bin_creates_networks_and_a_service(&cluster);
    swarm_bin_prints_like_docker(&cluster);
    swarm_bin_changes_and_removes_everything(&cluster);
}

fn swarm_bin_creates_a_swarm(cluster: &Cluster) {
    let swarm_bin = |node, line: &str| cluster.swarm_bin(node, line);
    let docker = |line: &str| cluster.docker(0, line);
    let not_a_manager = with_own_commands(&docker("node ls").expect_error());
    assert!(
        swarm_bin(0, "node ls")
            .expect_error()
            .contains(&not_a_manager)
    );

    let output = swarm_bin(0, "swarm init --advertise-addr eth1").expect_success();
    assert!(
        output.starts_with("Swarm initialized: current node ("),
        "{output}"
    );
    for role in ["worker", "manager"] {
        let token = swarm_bin(0, &format!("swarm join-token -q {role}")).expect_success();
        assert_eq!(
            token,
            docker(&format!("swarm join-token -q {role}")).expect_success()
        );
    }

    let hint = swarm_bin(0, "swarm join-token worker").expect_success();
    let line = hint
        .lines()
        .find_map(|line| line.trim().strip_prefix("swarm-bin "))
        .expect("a join command");
    assert_eq!(
        swarm_bin(1, line).expect_success().trim(),
        "This node joined a swarm as a worker."
    );
    let twice = with_own_commands(&cluster.docker(1, line).expect_error());
    assert!(swarm_bin(1, line).expect_error().contains(&twice));
}

/// The daemon's messages advise commands of `docker`; `swarm-bin` advises its own.
fn with_own_commands(message: &str) -> String {
    message.replace("\"docker ", "\"swarm-bin ")
}

fn swarm_bin_creates_networks_and_a_service(cluster: &Cluster) {
    let swarm_bin = |node, line: &str| cluster.swarm_bin(node, line);
    let docker = |line: &str| cluster.docker(0, line);
    swarm_bin(
        0,
        "network create -d overlay --subnet 172.19.0.1/24 --gateway 172.19.0.1 helloNew",
    )
    .expect_success();
    let duplicate = docker("network create -d overlay helloNew").expect_error();
    assert!(
        swarm_bin(0, "network create -d overlay helloNew")
            .expect_error()
            .contains(&duplicate)
    );
    assert_eq!(
        swarm_bin(0, "network grow helloNew 172.19.0.0/23")
            .expect_success()
            .trim(),
        "helloNew"
    );
    let grown = docker("network inspect helloNew --format {{.IPAM.Config}}").expect_success();
    assert!(grown.contains("172.19.0.0/23"), "{grown}");

    swarm_bin(0, "network create --opt encrypted enc").expect_success();
    assert_eq!(
        swarm_bin(0, "network rotate-keys --grace 5 enc")
            .expect_success()
            .trim(),
        "enc"
    );
    let plain = swarm_bin(0, "network rotate-keys helloNew").expect_error();
    assert!(
        plain.contains("network helloNew is not encrypted"),
        "{plain}"
    );
    let options = docker("network inspect enc --format {{.Options}}").expect_success();
    assert!(
        options.contains("encrypted: ") || options.contains("encrypted:]"),
        "{options}"
    );
    swarm_bin(0, "network rm enc").expect_success();

    swarm_bin(
        0,
        "service create --name web --replicas 2 --network helloNew -p 8080:8080 huyinghuan/helloworld:latest",
    )
    .expect_success();
    // A task runs before it listens, and only then do the nodes send it connections.
    for node in &cluster.nodes {
        let url = format!("{}:8080", node.addr);
        wait_until("the published port answers", TIMEOUT, || {
            let answer = cluster.curl(cluster.client_pid, &url);
            answer.stdout.contains("web.")
        });
    }
    wait_until("both nodes are peers", TIMEOUT, || {
        docker("network inspect helloNew --format {{.Peers}}")
            .expect_success()
            .matches("192.168.99.")
            .count()
            == 2
    });
}

fn swarm_bin_prints_like_docker(cluster: &Cluster) {
    let swarm_bin = |node, line: &str| cluster.swarm_bin(node, line);
    let docker = |line: &str| cluster.docker(0, line);
    for list in ["node ls", "network ls", "service ls"] {
        assert_eq!(
            cells(&swarm_bin(0, list).expect_success()),
            cells(&docker(list).expect_success()),
            "{list}"
        );
    }
    let ps = |text: String| {
        cells(&text)
            .into_iter()
            .map(|row| row[..5].to_vec())
            .collect::<Vec<_>>()
    };
    assert_eq!(
        ps(swarm_bin(0, "service ps web").expect_success()),
        ps(docker("service ps web").expect_success())
    );

    for object in [
        "node inspect self",
        "network inspect helloNew",
        "network inspect ingress",
        "service inspect web",
    ] {
        let value = |text: &str| serde_json::from_str::<Value>(text).unwrap();
        assert_eq!(
            value(&swarm_bin(0, object).expect_success()),
            value(&docker(object).expect_success()),
            "{object}"
        );
    }
    let nodes: Value =
        serde_json::from_str(&swarm_bin(0, "node ls --json").expect_success()).unwrap();
    assert_eq!(nodes.as_array().unwrap().len(), 2);

    let lines = |output: CommandOutput| {
        output
            .stderr
            .lines()
            .map(str::to_owned)
            .collect::<BTreeSet<_>>()
    };
    for line in [
        "service logs web",
        "service logs --timestamps web",
        "service logs --raw web",
    ] {
        let logs = lines(docker(line));
        assert!(
            logs.iter()
                .any(|line| line.contains("listens on port 8080")),
            "{logs:?}"
        );
        assert_eq!(lines(swarm_bin(0, line)), logs);
    }
    let missing = swarm_bin(0, "service inspect nope").expect_error();
    assert!(missing.contains("no such service: nope"), "{missing}");
}

fn swarm_bin_changes_and_removes_everything(cluster: &Cluster) {
    let swarm_bin = |node, line: &str| cluster.swarm_bin(node, line);
    let docker = |line: &str| cluster.docker(0, line);
    swarm_bin(0, "service scale web=3").expect_success();
    assert_eq!(replicas(cluster), "3/3");
    swarm_bin(0, "service update --replicas 1 --image swarm/hello:2 web").expect_success();
    assert_eq!(replicas(cluster), "1/1");
    assert_eq!(
        docker("service inspect web --format {{.Spec.TaskTemplate.ContainerSpec.Image}}")
            .expect_success()
            .trim(),
        "swarm/hello:2"
    );

    let used = docker("network rm helloNew").expect_error();
    let used = used.lines().next().unwrap();
    assert!(
        swarm_bin(0, "network rm helloNew")
            .expect_error()
            .contains(used.split(" by ").next().unwrap())
    );
    swarm_bin(0, "service rm web").expect_success();
    swarm_bin(0, "network rm helloNew").expect_success();
    wait_until("its tasks are gone", TIMEOUT, || {
        cluster.task_processes().is_empty()
    });
    assert!(!docker("network ls").expect_success().contains("helloNew"));

    assert!(
        swarm_bin(0, "swarm leave")
            .expect_error()
            .contains("Use `--force` to ignore this message")
    );
    swarm_bin(1, "swarm leave").expect_success();
    swarm_bin(0, "swarm leave --force").expect_success();
    assert_eq!(
        docker("info --format {{.Swarm.LocalNodeState}}")
            .expect_success()
            .trim(),
        "inactive"
    );
}

#[test]
fn a_daemon_that_cannot_work_does_not_start() {
    let session = UserSession::start(User::Ordinary);
    let dir = session.home.join("data");
    for (host, expected) in [
        ("tcp://0.0.0.0:2375", "add --tlsverify"),
        ("tcp://0.0.0.0:2376 --tlsverify", "ca.pem for TLS"),
        ("unix:///tmp/no.sock --tlsverify", "add -H tcp://"),
        ("unix:///tmp/no.sock", "needs root"),
    ] {
        let error = session
            .swarm_bin(&format!("daemon -H {host} --data-dir {}", dir.display()))
            .expect_error();
        assert!(error.contains(expected), "{error}");
    }
    assert!(!dir.exists());
}

#[test(slow, root, programs("nsenter", "setpriv"))]
fn root_cannot_start_a_daemon_without_capabilities_or_with_the_directory_of_another() {
    let cluster = Cluster::start(User::Root, 2);
    let (session, data) = (cluster.session(), cluster.data_dir(0));
    let socket = session.home.join("second.sock");
    for (capabilities, expected) in [
        ("-net_admin", "CAP_NET_ADMIN"),
        ("-sys_admin", "CAP_SYS_ADMIN"),
        ("+all", "another node uses the data directory"),
    ] {
        let (program, socket) = (session.program.display(), socket.display());
        let line = format!(
            "setpriv --bounding-set={capabilities} {program} daemon --data-dir {data} -H unix://{socket}"
        );
        let error = session
            .run_on_node(cluster.nodes[0].pid, &["sh", "-c", &line])
            .expect_error();
        assert!(error.contains(expected), "{error}");
    }
    assert!(!socket.exists());
}

/// Returns the name of the task in an answer.
fn task_in(answer: &str) -> String {
    let start = answer.find("web.").unwrap_or_else(|| panic!("{answer}"));
    answer[start..]
        .split(|c: char| !c.is_ascii_alphanumeric() && c != '.')
        .next()
        .unwrap()
        .chars()
        .take(5)
        .collect()
}

/// Running and desired tasks of the only service, such as `2/3`.
fn replicas(cluster: &Cluster) -> String {
    cluster
        .docker(0, "service ls --format {{.Replicas}}")
        .expect_success()
        .trim()
        .to_owned()
}

fn task_ids(cluster: &Cluster) -> BTreeSet<String> {
    task_ids_of(cluster, "web")
}

fn task_ids_of(cluster: &Cluster, service: &str) -> BTreeSet<String> {
    let ids = cluster.docker(
        0,
        &format!("service ps -q --no-trunc --filter desired-state=running {service}"),
    );
    ids.expect_success().lines().map(str::to_owned).collect()
}

/// The rows of a table without its header. Cells are separated by at least two spaces.
fn cells(table: &str) -> Vec<Vec<String>> {
    let row = |line: &str| -> Vec<String> {
        line.split("  ")
            .map(str::trim)
            .filter(|cell| !cell.is_empty())
            .map(str::to_owned)
            .collect()
    };
    table.lines().skip(1).map(row).collect()
}
