//! Requests that the engine answers, and how tasks appear in its answers.

use super::{SERVER, add_manager, expect_error};
use crate::machine::{Machine, Site};

#[test(slow, root)]
fn the_docker_command_reaches_dockerd_through_our_socket() {
    let node = add_manager(&Site::new(), "docker");
    streams(&node);
    images_and_volumes(&node);
    networks_and_events(&node);
    compose(&node);

    // The engine refuses this while the client is still sending.
    for _ in 0..10 {
        let import = "head -c 20000000 /dev/zero | docker import -c 'WRONG word' -";
        expect_error(&node, import, "is not a valid change command");
    }

    node.sh("mkdir kit; echo from-buildkit > kit/file");
    node.sh("printf 'FROM scratch\\nCOPY file /\\n' | docker buildx build -o out -f - kit");
    assert_eq!(node.sh("cat out/file"), "from-buildkit");
}

#[test(variant, root)]
fn the_docker_command_reaches_podman_through_our_socket() {
    let node = add_manager(&Site::new(), "podman5");
    streams(&node);
    images_and_volumes(&node);
    networks_and_events(&node);
    compose(&node);
}

#[test(slow, root)]
fn tasks_are_containers_of_dockerd_with_their_networks_and_health() {
    tasks(&add_manager(&Site::new(), "docker"));
}

#[test(slow, root)]
#[ignore = "a repetition on another engine: dev/scripts/engines runs it"]
fn tasks_are_containers_of_podman_with_their_networks_and_health() {
    tasks(&add_manager(&Site::new(), "podman5"));
}

#[test(slow, root)]
fn an_engine_that_hangs_or_is_down_does_not_affect_the_swarm() {
    let node = add_manager(&Site::new(), "docker");
    let error = "cannot use the container engine at";
    node.write("/root/stack.yml", "services:\n  web:\n    image: hello\n");
    node.start("events", "docker events --format '{{.Type}} {{.Action}}'");

    // A short stall only delays a request for one of the engine's networks.
    node.sh(
        "docker network create lan; engine=$(cat /run/engine.started)
         kill -STOP $engine; (sleep 4; kill -CONT $engine) &
         docker network inspect lan",
    );

    node.sh("kill -STOP $(cat /run/engine.started)");
    node.sh("timeout 30 docker stack deploy -d -c stack.yml shop");
    node.sh("timeout 30 docker network ls | grep shop_default");
    expect_error(&node, "timeout 30 docker images", error);
    expect_error(&node, "timeout 30 docker ps", error);
    node.sh("kill -CONT $(cat /run/engine.started)");

    node.stop("engine", "TERM");
    expect_error(&node, "docker run busybox true", error);
    expect_error(&node, "docker load -i /var/lib/busybox.tar", error);
    expect_error(&node, "docker network rm lan", error);
    expect_error(&node, "docker network inspect lan", error);

    // A short prefix could be the name of a bridge, unlike the ID that `network ls` prints.
    let id = node.sh("docker network create -d overlay spare");
    expect_error(&node, &format!("docker network rm {}", &id[..4]), error);
    node.sh(&format!("docker network rm {}", &id[..12]));
    node.sh("docker network create -d overlay other; docker network rm other");
    node.eventually("grep 'network remove' /var/log/events.log");

    node.start_engine();
    node.sh("docker network ls | grep -w lan; docker network rm lan");
    node.sh("docker volume create data");
    node.eventually("grep 'volume create' /var/log/events.log");

    node.sh("docker create --name box --network app busybox true");
    node.stop("engine", "TERM");
    node.stop("daemon", "TERM");
    node.start_daemon();
    expect_error(&node, "docker rm box", "container engine");
}

fn streams(node: &Machine) {
    // The output comes after the end of the input.
    let sum = node.sh("head -c 20000000 /dev/urandom > big; md5sum < big");
    assert_eq!(node.sh("docker run --rm -i busybox md5sum < big"), sum);
    assert_eq!(
        node.sh("docker run --rm busybox sh -c 'exit 3' || echo $?"),
        "3"
    );

    node.sh("docker run -d --name box busybox sh -c 'echo started; sleep 600'");
    assert_eq!(node.sh("docker exec -i box cat < big | md5sum"), sum);
    assert_eq!(
        node.sh("docker exec -i box echo early < big || true"),
        "early"
    );
    node.sh("script -qec 'docker exec -it box tty' /dev/null < /dev/null | grep /dev/pts/");

    node.sh("docker cp big box:/tmp/big; docker cp box:/tmp/big copy; cmp big copy");
    node.start("follow", "docker logs -f box");
    node.eventually("grep started /var/log/follow.log");

    node.sh("docker commit box committed; docker rm -f box");
    node.eventually("test ! -e /proc/$(cat /run/follow.started)");
    expect_error(node, "docker logs box", "No such container: box");
}

fn images_and_volumes(node: &Machine) {
    node.sh("docker save committed > image.tar; docker rmi committed; docker load < image.tar");
    node.sh(
        "mkdir context; mv big context; printf 'FROM busybox\\nCOPY big /\\n' > context/Dockerfile",
    );
    node.sh("DOCKER_BUILDKIT=0 docker build -t built context && rm context/big");
    node.sh("docker run --name ended -v data:/data built cp /big /data");
    assert_eq!(node.sh("docker volume ls -q"), "data");

    for command in [
        "docker volume create --label allow-from=api",
        "docker network create --label policy-default=closed local",
        "DOCKER_BUILDKIT=0 docker build --label allow_to=none context",
        "docker commit --change 'LABEL team=\"a b\" allow-to=none' ended",
        "docker create --label allowed-from=api busybox",
        "docker create --mount dst=/data,volume-label=allow-to=none busybox",
        "docker service create -d --mount dst=/data,volume-label=allow-to=none busybox",
    ] {
        expect_error(node, command, "would have no effect");
    }
    expect_error(
        node,
        "docker run --label allow-to=none busybox true",
        "only in overlay networks",
    );
    node.sh("docker volume create --label team=shop other; docker volume rm other");

    node.sh("docker system df");
    node.sh("docker container prune -f --filter label=other; docker inspect ended");
    node.sh("docker container prune -f; docker volume rm data; docker image prune -f");
    assert_eq!(node.sh("docker ps -aq"), "");
}

fn networks_and_events(node: &Machine) {
    node.start(
        "events",
        "docker events --format '{{.Type}} {{.Action}} {{.Actor.Attributes.name}}'",
    );
    node.sh("docker network create local; docker network create -d overlay wide");
    node.expect_output(
        "docker network ls --format '{{.Name}}' | sort | xargs",
        "app bridge docker_gwbridge host ingress local none wide",
    );
    assert_eq!(
        node.sh("docker network inspect local wide --format '{{.Driver}}' | xargs"),
        "bridge overlay"
    );
    expect_error(node, "docker network create wide", "already exists");
    let namesake = node.sh("docker network create -d overlay --opt dsr local");
    expect_error(node, "docker network rm local", "is ambiguous");
    node.sh(&format!("docker network rm {namesake}"));

    node.eventually(
        "docker run --rm --name once busybox true; grep 'container start once' /var/log/events.log",
    );
    node.eventually("docker network rm wide; docker network create -d overlay wide; grep 'network create wide' /var/log/events.log");
    node.sh("timeout 20 docker events --since 1 --until $(($(date +%s) + 5)) > all");
    node.sh("grep 'container start' all; grep 'network create.*wide' all");

    assert_eq!(
        node.sh("docker network prune -f | sed 1d | sort | xargs"),
        "app local wide"
    );
}

fn compose(node: &Machine) {
    node.write(
        "/root/shop/compose.yml",
        &format!(
            "services:
               web:
                 image: busybox
                 entrypoint: {SERVER}
                 environment: [NAME=web]
                 networks: [front, back]
                 stop_signal: SIGKILL
               client: {{image: busybox, command: 'wget -qO- web', networks: [back], profiles: [x]}}
             \nnetworks: {{front: {{}}, back: {{}}}}"
        ),
    );
    node.sh("cd shop; docker compose up -d");
    node.eventually("cd shop; docker compose run --rm -T client | grep 'web answers'");
    node.sh("cd shop; docker compose down");
    assert_eq!(node.sh("docker ps -aq"), "");
}

fn tasks(node: &Machine) {
    // As another node on the same engine would create them.
    let engine = node.engine_command();
    for (name, label) in [
        ("swarm-pause.foreign", "overlay.role=pause"),
        (
            "foreign.1.vdwu3kq0c1x5m8z2b7n4t6y9e",
            "task.id=vdwu3kq0c1x5m8z2b7n4t6y9e",
        ),
    ] {
        node.sh(&format!(
            "{engine} create --name {name} -l com.docker.swarm.{label} busybox"
        ));
        expect_error(
            node,
            &format!("docker container inspect {name}"),
            "No such container",
        );
    }

    node.sh("docker service create -d --name greeter --network app hello");
    node.sh(&format!(
        "docker service create -d --no-resolve-image --name web --network app \
         --health-cmd true --health-interval 1s -p published=8081,target=80,mode=host \
         busybox {SERVER}"
    ));
    let ps = "docker ps --format '{{.Label \"com.docker.swarm.service.name\"}}:{{.Networks}}'";
    node.expect_output(&format!("{ps} -a | sort | xargs"), "greeter:app web:app");
    node.expect_output(&format!("{ps} --filter health=healthy"), "web:app");
    assert_eq!(
        node.sh(&format!("{ps} --filter name=greeter")),
        "greeter:app"
    );

    let task = node.sh("docker ps --filter 'name=web[.]1' --format '{{.Names}}'");
    assert_eq!(
        node.sh(&format!("docker port {task}")),
        "80/tcp -> 0.0.0.0:8081"
    );
    let format = "{{.State.Health.Status}} {{.NetworkSettings.Networks.app.IPAddress}}";
    let details = node.sh(&format!("docker inspect {task} --format '{format}'"));
    let address = details.strip_prefix("healthy ").unwrap();
    node.sh(&format!(
        "docker exec {task} ip -o address | grep ' {address}/24'"
    ));

    assert!(!node.sh("docker network inspect host").contains("pause"));
    node.sh("docker container prune -f");
    node.sh(&format!(
        "{engine} inspect swarm-pause.foreign foreign.1.vdwu3kq0c1x5m8z2b7n4t6y9e > /dev/null"
    ));
    node.sh("timeout 20 docker events --since 1 --until $(($(date +%s) + 5)) > all");
    node.sh("grep 'container start.*web.1' all; if grep -e role=pause -e foreign -e name=host all; then false; fi");
}
