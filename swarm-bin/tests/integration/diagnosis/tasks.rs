//! Tasks whose programs do not listen where clients arrive.

use std::fs;

use test_harness::wait_until;

use super::{
    TIMEOUT, expect_finding, expect_healthy, healthy_swarm, run_remedy, shell, wait_or_explain,
};
use crate::common::{Cluster, User};

#[test(slow, programs("docker", "nsenter", "curl", "busybox"))]
fn tasks_that_do_not_listen_are_named_with_their_sockets() {
    let cluster = healthy_swarm(User::Ordinary, 1, 1);
    let wrong_port = "service create -d --name port --constraint node.role==worker -p 81:80 hello";
    cluster.docker(0, wrong_port).expect_success();
    create_server(&cluster, "protocol", "--publish=82:80/udp", "80");
    create_server(&cluster, "local4", "--publish=83:80", "127.0.0.1:80");
    create_server(
        &cluster,
        "local6",
        "--publish=mode=host,published=84,target=80",
        "[::1]:80",
    );
    create_server(&cluster, "private", "--network=front", "127.0.0.1:5432");
    create_server(&cluster, "idle", "--network=front", "none");

    create_server(&cluster, "closing", "--publish=85:80", "80");
    expect_page(&cluster, 85);
    listen_on(&cluster, "closing", "none");

    let faults = [
        (
            "port",
            "nothing listens on 80/tcp (target port); the task listens on [::]:8080/tcp and",
        ),
        (
            "protocol",
            "nothing listens on 80/udp (target port); the task listens on [::]:80/tcp",
        ),
        (
            "local4",
            "only loopback listens on the target port 80/tcp; the task listens on 127.0.0.1:80/tcp",
        ),
        (
            "local6",
            "only loopback listens on the target port 80/tcp; the task listens on [::1]:80/tcp",
        ),
        (
            "private",
            "only loopback ports are open; the task listens on 127.0.0.1:5432/tcp",
        ),
        (
            "closing",
            "nothing listens on 80/tcp (target port); the task has no listening socket",
        ),
    ];
    let findings = faults.map(|(service, text)| {
        expect_error(&cluster, service, text);
        expect_finding(
            &cluster,
            1,
            &[&format!("service {service} in {service}.1"), text],
        )
    });

    let [port, protocol, _, _, private, _] = findings;
    for finding in [port, protocol, private] {
        run_remedy(&cluster, 0, &finding.remedy);
    }
    for service in ["local4", "local6", "closing"] {
        listen_on(&cluster, service, "80");
    }

    for port in 81..=85 {
        expect_page(&cluster, port);
    }
    expect_healthy(&cluster);
    for (service, _) in faults {
        expect_error(&cluster, service, "");
    }
}

#[test(slow, programs("docker", "nsenter", "curl", "busybox"))]
fn a_port_that_another_program_holds_and_an_update_without_a_node_are_named() {
    let cluster = healthy_swarm(User::current(), 1, 1);
    let server = shell(&cluster, 1, "busybox httpd -f -p 86 & echo $!");
    expect_page(&cluster, 86);

    let create = "service create -d --name taken -p 86:8080 hello";
    cluster.docker(0, create).expect_success();
    expect_finding(&cluster, 1, &["86/tcp", "another program"]);

    shell(&cluster, 1, &format!("kill {server}"));
    expect_healthy(&cluster);
    expect_page(&cluster, 86);

    // The old task keeps serving, so the service is not short of replicas.
    let update =
        "service update -d --update-order start-first --constraint-add node.id==gone taken";
    cluster.docker(0, update).expect_success();
    expect_finding(
        &cluster,
        None,
        &["taken still runs its old version", "no suitable node"],
    );
}

#[test(slow, programs("docker", "nsenter", "curl"))]
fn services_that_do_not_stay_up_are_named_and_the_commands_of_doctor_work() {
    let cluster = healthy_swarm(User::Ordinary, 1, 1);
    let repaired = cluster.session().home.join("repaired");
    let crash = format!(
        "test -e {} && exec sleep 600; sleep 3; exit 3",
        repaired.display()
    );
    let create = "docker service create -d --restart-delay 1s";
    shell(
        &cluster,
        0,
        &format!(
            "{create} --name crash host:///bin/sh -c '{crash}'
            {create} --name quits host:///bin/true
            {create} --name batch host:///bin/sleep 7
            {create} --name nowhere --mode global --constraint node.labels.a==b hello
            docker service update -d --image host:///bin/false web"
        ),
    );

    for text in [
        "service crash runs 1 of 1 replicas: crash.1 keeps failing",
        "quits.1 keeps exiting with status 0",
        "global service nowhere has no task",
        "service web is only partly updated",
    ] {
        expect_finding(&cluster, None, &[text]);
    }

    fs::write(repaired, "").unwrap();

    // `doctor` prints the commands for its own program. One of them rolls `web` back.
    let report = cluster.swarm_bin(0, "doctor").stdout;
    for part in report.split('"') {
        if let Some(arguments) = part.strip_prefix("swarm-bin ") {
            cluster.swarm_bin(0, arguments).expect_success();
        }
    }
    cluster
        .docker(0, "service rm quits nowhere")
        .expect_success();

    // A program that works for a while before it ends is no problem.
    wait_until("batch has ended twice", TIMEOUT, || {
        let states = cluster.docker(0, "service ps batch --format {{.CurrentState}}");
        states.stdout.matches("Complete").count() >= 2
    });
    expect_healthy(&cluster);
}

/// Creates a service on the worker, whose HTTP server follows the address in a file.
fn create_server(cluster: &Cluster, service: &str, option: &str, address: &str) {
    let script = r#"
        trap exit TERM
        while read address < $0; do
            if [ "$address" != "$present" ]; then
                kill $server && wait $server
                busybox httpd -f -p "$address" &
                server=$! present=$address
            fi
            sleep 1
        done"#;
    let file = listen_on(cluster, service, address);

    let create =
        format!("service create -d --name {service} --constraint node.role==worker {option}");
    let mut args: Vec<&str> = create.split(' ').collect();
    args.extend(["host:///bin/sh", "-c", script, &file]);
    cluster.docker_args(0, &args).expect_success();
}

/// With the address `none`, the server fails. Returns the path of the file.
fn listen_on(cluster: &Cluster, service: &str, address: &str) -> String {
    let file = cluster.session().home.join(service);
    let next = file.with_extension("next");
    fs::write(&next, format!("{address}\n")).unwrap();
    fs::rename(next, &file).unwrap();
    file.to_str().unwrap().to_owned()
}

/// Waits until the error of the service's task begins with the text, or is empty like it.
fn expect_error(cluster: &Cluster, service: &str, text: &str) {
    let ps =
        format!("service ps --no-trunc -f desired-state=running --format {{{{.Error}}}} {service}");
    wait_or_explain(&format!("{service} has the error {text:?}"), || {
        let output = cluster.docker(0, &ps).expect_success();
        let error = output.trim().trim_matches('"');
        if error.starts_with(text) && error.is_empty() == text.is_empty() {
            Ok(())
        } else {
            Err(output)
        }
    });
}

fn expect_page(cluster: &Cluster, port: u16) {
    let url = format!("{}:{port}", cluster.nodes[1].addr);
    wait_or_explain(&format!("{url} answers"), || {
        let output = cluster.curl(cluster.client_pid, &url);
        output.succeeded.then_some(()).ok_or(output.stderr)
    });
}
