//! Nodes without a container engine: tasks are shown as containers, and built-in images are resolved.

use test_harness::wait_until;

use crate::nodes::{Node, TIMEOUT, start_nodes};

#[test(namespaces, programs("docker"))]
fn tasks_that_are_processes_are_containers_of_their_node() {
    let [master, worker, _] = &start_nodes();
    master.output_of("swarm init --advertise-addr eth1");
    let token = master.output_of("swarm join-token -q worker");
    worker.output_of(&format!("swarm join --token {token} 192.168.99.100:2377"));
    master.output_of("network create -d overlay --subnet 10.7.0.0/24 app");
    master.output_of(
        "service create -d --name web --mode global --network app --container-label a=b \
         --restart-condition none host:///bin/sh -c echo~out;echo~err~>&2;exec~sleep~600",
    );

    for node in [master, worker] {
        node.wait_for("ps --format {{.Networks}}:{{.State}}", "app:running");
        let name = node.output_of("ps --format {{.Names}}");
        assert!(name.starts_with("web."), "{name}");

        let labels = r#"{{index~.Config.Labels~"com.docker.swarm.service.name"}}"#;
        let format = format!("{labels}:{{{{.NetworkSettings.Networks.app.IPAddress}}}}");
        let details = node.output_of(&format!("inspect {name} --format {format}"));
        assert!(details.starts_with("web:10.7.0."), "{details}");

        filters_select_the_task(node);
        let id = node.output_of("ps -q");
        node.wait_for(&format!("logs {id}"), "out");
        wait_until("stderr is logged", TIMEOUT, || {
            node.run(&format!("logs {id}")).stderr == "err"
        });
        let refusal = node.error_of(&format!("exec {id} true"));
        assert!(
            refusal.contains("runs as a process of the host"),
            "{refusal}"
        );
    }

    let id = master.output_of("ps -q");
    let unknown = worker.error_of(&format!("logs {id}"));
    assert_eq!(unknown, format!("No such container: {id}"));

    master.output_of(&format!("kill {id}"));
    master.wait_for("ps -q", "");
    master.wait_for("ps -aq --filter exited=137", &id);
    assert_eq!(master.output_of(&format!("logs -f {id}")), "out");

    worker.output_of(&format!("stop -t 0 {}", worker.output_of("ps -q")));
    worker.wait_for("ps -q", "");
}

#[test(slow, namespaces, programs("docker"))]
fn built_in_images_are_resolved_without_a_warning_and_restart_nothing() {
    let [master, ..] = &start_nodes();
    master.output_of("swarm init --advertise-addr eth1");

    for (name, image, stored) in [
        ("a", "hello", "hello:latest"),
        ("b", "huyinghuan/helloworld", "huyinghuan/helloworld:latest"),
        ("c", "host:///bin/sleep 600", "host:///bin/sleep"),
        ("d", "host/bin/sleep 600", "host/bin/sleep:latest"),
    ] {
        let created = master.run(&format!("service create -d --name {name} {image}"));
        assert_eq!((created.code, created.stderr.as_str()), (0, ""), "{image}");
        let format = "{{.Spec.TaskTemplate.ContainerSpec.Image}}";
        let image = master.output_of(&format!("service inspect {name} --format {format}"));
        assert_eq!(image, stored);
    }

    let file = "services:\n  web:\n    image: hello\n";
    let mut templates = Vec::new();
    for resolve in ["always", "always", "never"] {
        let line = format!("stack deploy -d --resolve-image {resolve} -c - shop");
        let deployed = master.run_with(&line, file);
        assert_eq!(deployed.code, 0, "{deployed:?}");
        assert!(!deployed.stderr.contains("registry"), "{deployed:?}");
        let format = "{{json~.Spec.TaskTemplate}}";
        templates.push(master.output_of(&format!("service inspect shop_web --format {format}")));
    }
    master.output_of("service update -d --image hello shop_web");

    templates.dedup();
    assert_eq!(templates.len(), 1, "{templates:#?}");
    master.wait_for("service ps shop_web --format {{.DesiredState}}", "Running");
}

fn filters_select_the_task(node: &Node) {
    for (filter, count) in [
        ("name=^web", 1),
        ("name=^db", 0),
        ("label=a=b", 1),
        ("label=a=c", 0),
        ("status=running", 1),
        ("status=exited", 0),
        ("network=app", 1),
        ("network=other", 0),
        ("is-task=false", 0),
        ("volume=data", 0),
    ] {
        let ids = node.output_of(&format!("ps -q --filter {filter}"));
        assert_eq!(ids.lines().count(), count, "{filter}");
    }
}
