//! Secrets, configs, health checks and host ports of tasks that are programs of the host.

use std::{fs, net::SocketAddr, path::Path};

use serde_json::{Value, json};
use swarm_node::unstable::HealthStatus;
use swarm_state::{
    ConfigId, Operation, SecretId, ServiceId,
    object::{Task, TaskState},
};
use test_harness::{wait_for, wait_until};

use crate::{
    client::{get, resolve, wait_for_answer},
    cluster::{Cluster, TIMEOUT, unique},
    specs::{internal_service, published_service, script_service},
};

#[test(root)]
fn secrets_and_configs_are_files_that_only_the_task_has() {
    let cluster = Cluster::with_workers(1);
    let secret = SecretId::from_random(unique());
    let spec = from(json!({"Name": "password", "Data": "czNjcjN0LXZhbHVl"})); // s3cr3t-value
    cluster
        .propose(0, Operation::CreateSecret { id: secret, spec })
        .unwrap();

    // {{.Service.Name}} {{env "A"}} {{secret "pw"}}
    let data = "e3suU2VydmljZS5OYW1lfX0ge3tlbnYgIkEifX0ge3tzZWNyZXQgInB3In19";
    let config = ConfigId::from_random(unique());
    let spec = from(json!({"Name": "conf", "Data": data, "Templating": {"Name": "golang"}}));
    cluster
        .propose(0, Operation::CreateConfig { id: config, spec })
        .unwrap();

    let targets = ["swarm-test.conf", "/etc/swarm-test/a.conf", "/etc/issue"];
    let configs =
        targets.map(|name| json!({"ConfigID": config, "File": {"Name": name, "Mode": 0o444}}));
    let file = json!({"Name": "pw", "UID": "1000", "GID": "50", "Mode": 0o440});
    let script = "stat -c '%u %g %a' /run/secrets/pw; stat -f -c %T /run/secrets/pw; \
        for f in /run/secrets/pw /swarm-test.conf /etc/swarm-test/a.conf /etc/issue; do cat $f; echo; done; \
        cat /etc/hostname; (echo x > /etc/issue) 2> /dev/null || echo read-only; sleep 60";
    let mut service = script_service(
        "app",
        json!({
            "Args": ["-c", script], "Env": ["A=a"], "User": "root", "Hostname": "own",
            "Secrets": [{"SecretID": secret, "File": file}], "Configs": configs,
            "Healthcheck": {"Test": ["CMD", "test", "-s", "/swarm-test.conf"], "Interval": 50_000_000},
        }),
    );
    service["TaskTemplate"]["Placement"] = json!({"Constraints": ["node.role==worker"]});
    let issue = fs::read("/etc/issue").ok();
    let service = cluster.create_service(service);
    cluster.wait_for_tasks(0, service, 1);

    let conf = "app a s3cr3t-value\n".repeat(3);
    let expected = format!("1000 50 440\ntmpfs\ns3cr3t-value\n{conf}own\nread-only\n");
    let task = tasks(&cluster, service)[0].id;
    wait_until("the task has printed all", TIMEOUT, || {
        cluster.logs(0, task).0.ends_with("only\n")
    });
    assert_eq!(cluster.logs(0, task).0, expected);

    assert_eq!(fs::read("/etc/issue").ok(), issue);
    for path in ["/run/secrets/pw", "/swarm-test.conf", "/etc/swarm-test"] {
        assert!(!Path::new(path).exists(), "{path}");
    }
    let dir = cluster.nodes[1].dir.path();
    for file in [
        "assignment.json".to_owned(),
        format!("tasks/{task}/launch.json"),
    ] {
        let text = fs::read_to_string(dir.join(&file)).unwrap();
        assert!(
            !text.contains("czNjcjN0") && !text.contains("s3cr3t"),
            "{file}"
        );
    }
}

#[test(namespaces)]
fn the_error_for_a_secret_with_an_invalid_template_does_not_quote_it() {
    let cluster = Cluster::with_workers(0);
    let id = SecretId::from_random(unique());
    let data = "e3tzM2NyM3R9fQ=="; // {{s3cr3t}}
    let spec = from(json!({"Name": "pw", "Data": data, "Templating": {"Name": "golang"}}));
    cluster
        .propose(0, Operation::CreateSecret { id, spec })
        .unwrap();

    let container =
        json!({"Args": ["-c", "true"], "Secrets": [{"SecretID": id, "File": {"Name": "pw"}}]});
    let service = cluster.create_service(script_service("app", container));
    let task = wait_for("a rejection", TIMEOUT, || {
        tasks(&cluster, service).into_iter().find(Task::has_ended)
    });
    let error = task.status.err;
    assert!(
        error.contains("template") && !error.contains("s3cr3t"),
        "{error}"
    );
}

#[test(namespaces)]
fn a_task_serves_only_while_it_is_healthy_also_across_a_restart() {
    let mut cluster = Cluster::with_workers(0);
    cluster.create_network(json!({"Name": "app", "Driver": "overlay"}));
    let client = cluster.create_service(internal_service("client", "app", 1));
    let flags = tempfile::tempdir().unwrap();
    let flag = flags.path().join("healthy");

    let mut spec = published_service(1);
    let test = format!(
        "test -e {} || {{ echo the flag; echo is missing; exit 1; }}",
        flag.display()
    );
    spec["TaskTemplate"]["Networks"] = json!([{"Target": "app"}]);
    spec["TaskTemplate"]["ContainerSpec"]["Healthcheck"] = json!({
        "Test": ["CMD-SHELL", test], "Interval": 50_000_000, "Retries": 2, "StartPeriod": 60_000_000_000_u64,
    });
    let service = cluster.create_service(spec);
    cluster.wait_for_tasks(0, client, 1);
    let client = cluster.task_namespace(0, client);
    let id = wait_for("a task", TIMEOUT, || tasks(&cluster, service).pop()).id;
    let port = SocketAddr::new(cluster.nodes[0].addr, 8080);

    for _ in 0..2 {
        wait_until("checks have failed", TIMEOUT, || {
            let health = cluster.nodes[0].handle.task_health(id);
            health.is_some_and(|health| {
                health.log.len() > 2 && health.status == HealthStatus::Starting
            })
        });
        wait_until("peers find the starting task", TIMEOUT, || {
            resolve(&client, "all-tasks.helloworld", false).1.len() == 1
        });
        assert_eq!(
            tasks(&cluster, service)[0].status.state,
            TaskState::Starting
        );
        assert!(resolve(&client, "tasks.helloworld", false).1.is_empty());
        assert!(get(&cluster.client, port).is_err());

        cluster.stop_daemon(0);
        cluster.restart_daemon(0);
    }

    fs::write(&flag, "").unwrap();
    wait_for_answer(&cluster.client, port);

    fs::remove_file(&flag).unwrap();
    let error = wait_for("the task has failed", TIMEOUT, || {
        let failed = tasks(&cluster, service)
            .into_iter()
            .find(|task| task.id == id)?;
        (failed.status.state == TaskState::Failed).then_some(failed.status.err)
    });
    assert_eq!(
        error,
        "task: unhealthy container: its health check failed 2 times: the flag is missing"
    );
    wait_until("it is replaced", TIMEOUT, || {
        tasks(&cluster, service).len() == 2
    });
}

#[test(slow, namespaces)]
fn the_error_of_a_task_names_a_timeout_of_its_check_or_of_its_stop() {
    let cluster = Cluster::with_workers(0);
    let check = json!({"Test": ["CMD", "sleep", "60"], "Interval": 1_000_000, "Timeout": 50_000_000, "Retries": 1});
    let stubborn =
        json!({"Args": ["-c", "trap '' TERM; sleep 60"], "StopGracePeriod": 100_000_000});
    let mut hanging = stubborn.clone();
    hanging["Healthcheck"] = check;

    let hanging = cluster.create_service(script_service("hanging", hanging));
    let stubborn = cluster.create_service(script_service("stubborn", stubborn));
    cluster.wait_for_tasks(0, stubborn, 1);
    cluster.update_service(stubborn, |spec| {
        spec["TaskTemplate"]["ForceUpdate"] = 1.into()
    });

    for (service, cause) in [
        (hanging, "exceeded timeout (50ms)"),
        (stubborn, "grace period"),
    ] {
        wait_until(cause, TIMEOUT, || {
            tasks(&cluster, service)
                .iter()
                .any(|task| task.status.err.contains(cause))
        });
    }
}

#[test(slow, namespaces)]
fn host_ports_without_a_number_get_one_and_keep_it_across_a_restart() {
    let mut cluster = Cluster::with_workers(0);
    let mut spec = published_service(2);
    spec["EndpointSpec"] = json!({"Ports": [{"TargetPort": 8080, "PublishMode": "host"}]});
    let service = cluster.create_service(spec);
    cluster.wait_for_tasks(0, service, 2);

    let ports = tasks(&cluster, service)
        .into_iter()
        .map(|task| task.status.port_status[0].published_port);
    let ports: Vec<u16> = ports.collect();
    assert_ne!(ports[0], ports[1]);

    cluster.stop_daemon(0);
    cluster.restart_daemon(0);
    cluster.scale(0, service, 3);
    cluster.wait_for_tasks(0, service, 3);
    for port in ports {
        wait_for_answer(
            &cluster.client,
            SocketAddr::new(cluster.nodes[0].addr, port),
        );
    }
}

fn tasks(cluster: &Cluster, service: ServiceId) -> Vec<Task> {
    cluster.read(0, |state| state.tasks_of(service).cloned().collect())
}

fn from<T: serde::de::DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}
