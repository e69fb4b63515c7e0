//! A daemon that cannot load the files of its tasks.

use std::{fs, path::Path, thread::sleep, time::Duration};

use serde_json::Value;
use test_harness::{wait_for, wait_until};

use crate::common::{Cluster, User, is_running, terminate_process};

#[test(slow, programs("docker", "nsenter", "curl"))]
fn tasks_with_damaged_records_keep_running_and_can_be_stopped() {
    let cluster = Cluster::start(User::current(), 2);
    let init = "swarm init --advertise-addr eth1";
    cluster.docker(0, init).expect_success();
    cluster
        .docker(0, "network create -d overlay app")
        .expect_success();

    let damages = [
        ("launch.json", corrupt as fn(&Path)),
        ("launch.json", make_unreadable),
        ("processes.json", corrupt),
        ("processes.json", make_unreadable),
        ("exit.json", corrupt),
    ];
    let names = ["a", "b", "c", "d", "e"];
    for name in names {
        let check =
            "--health-cmd true --health-interval 300ms --health-timeout 20s --health-retries 1";
        let create = format!("service create -d --name {name} --network app {check} hello");
        cluster.docker(0, &create).expect_success();
    }
    let tasks =
        names.map(|name| wait_for("the task runs", TIMEOUT, || running_task(&cluster, name)));

    let processes = cluster.task_processes();
    assert_eq!(processes.len(), names.len());

    // The health checks read the files too, so they are damaged while the daemon still runs.
    for (id, (file, damage)) in tasks.iter().zip(damages) {
        damage(
            &Path::new(&cluster.data_dir(0))
                .join("tasks")
                .join(id)
                .join(file),
        );
    }
    wait_until("a health check has met a damaged file", TIMEOUT, || {
        cluster.daemon_log(0).contains("cannot enter the task")
    });
    sleep(Duration::from_secs(1));

    terminate_process(cluster.nodes[0].daemon_pid);
    wait_until("the daemon has stopped", TIMEOUT, || {
        !is_running(cluster.nodes[0].daemon_pid)
    });
    let _daemon = cluster.start_daemon(0);
    wait_until("the new daemon has reported the damage", TIMEOUT, || {
        task(&cluster, "a").is_some_and(|task| {
            task["Status"]["Message"]
                .to_string()
                .contains("launch.json")
        })
    });

    assert_eq!(cluster.task_processes(), processes);
    let client = *processes.first().unwrap();
    for (name, before) in names.into_iter().zip(&tasks) {
        assert_eq!(
            running_task(&cluster, name).as_ref(),
            Some(before),
            "{name}"
        );

        let format = "{{range.Endpoint.VirtualIPs}}{{.Addr}}{{end}}";
        let vip = cluster.docker(0, &format!("service inspect --format {format} {name}"));
        let url = format!("http://{}:8080/", vip.stdout.split('/').next().unwrap());
        wait_until(&url, TIMEOUT, || {
            cluster
                .curl(client, &url)
                .stdout
                .contains(&format!("{name}.1"))
        });
    }

    cluster.docker(0, "service rm a b c d e").expect_success();
    wait_until("the processes have ended", TIMEOUT, || {
        cluster.task_processes().is_empty()
    });
}

fn corrupt(file: &Path) {
    fs::write(file, "{").unwrap();
}

/// Permissions would not stop root.
fn make_unreadable(file: &Path) {
    fs::remove_file(file).unwrap();
    fs::create_dir(file).unwrap();
}

/// The id of the service's only task.
fn running_task(cluster: &Cluster, service: &str) -> Option<String> {
    let task = task(cluster, service).filter(|task| task["Status"]["State"] == "running")?;
    Some(task["ID"].as_str()?.to_owned())
}

fn task(cluster: &Cluster, service: &str) -> Option<Value> {
    let output = cluster.swarm_bin(0, &format!("service ps --json {service}"));
    let [task]: [Value; 1] = serde_json::from_str(&output.stdout).ok()?;
    Some(task)
}

const TIMEOUT: Duration = Duration::from_secs(30);
