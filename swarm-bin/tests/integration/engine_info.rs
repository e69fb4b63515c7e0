//! What clients learn about the engine through our socket.

use crate::machine::Site;

#[test(slow, root)]
fn info_describes_the_engine_and_counts_the_containers_of_docker_ps() {
    let node = Site::new().add_machine("node", &["docker"]);
    node.start_engine();
    node.start_daemon();
    let engine_driver = node.sh("docker info -f {{.Driver}}");
    node.sh(
        "docker context create swarm --docker host=unix:///run/swarm-bin.sock
        docker context use swarm
        docker swarm init --advertise-addr eth1
        docker service create -d --name process hello
        docker service create -d --name container --no-resolve-image busybox sleep 1000
        docker create busybox",
    );
    node.eventually("test $(docker ps -q | wc -l) = 2");

    let counts = "docker info -f '{{.Containers}} {{.ContainersRunning}} {{.ContainersStopped}}'";
    node.expect_output(counts, "3 2 1");
    node.expect_output("docker info -f {{.Driver}}", &engine_driver);
    node.sh("swarm-bin doctor --computer | grep 'container engine of the daemon  *ok'");

    // Names are escaped in the paths of both connections.
    node.sh("docker network create 'a b+c'; docker network rm 'a b+c'");

    node.stop("engine", "TERM");
    node.eventually("docker info 2>&1 | grep 'WARNING: the container engine does not work'");
    node.start_engine();
    node.eventually("! docker info 2>&1 | grep 'WARNING.*engine'");
}
