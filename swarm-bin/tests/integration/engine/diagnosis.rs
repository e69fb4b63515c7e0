//! Findings, `trace` and `enter` with containers.

use super::{Host, IDLE};

with_each_engine!(containers_can_be_traced_and_entered);

fn containers_can_be_traced_and_entered(layer: &str) {
    let host = Host::with_swarm(layer);
    host.sh("docker network create -d overlay --attachable app");
    let server = "-u 1000 -e NAME=web busybox httpd -f -h /var/lib/www";
    host.create("web", &format!("--network app {server} -p 0.0.0.0:80"));
    host.create("local", &format!("-p 8080:80 {server} -p 127.0.0.1:80"));
    host.create("app", &format!("--network app {IDLE}"));
    host.sh(&format!("docker run -d --name tool --network app {IDLE}"));
    host.expect_task("web", "^Running");
    host.expect_task("app", "^Running");

    for source in ["app", "tool"] {
        host.eventually(&format!("swarm-bin enter {source} -- curl -s http://web"));
        host.sh(&format!("swarm-bin trace {source} web:80"));

        let wrong_port = host.sh(&format!("! swarm-bin trace {source} web:81"));
        assert!(wrong_port.contains("FAILED  socket"), "{wrong_port}");

        let answer = host.sh(&format!("swarm-bin enter {source} -- curl -sS http://web"));
        assert!(answer.starts_with("web answers"), "{answer}");
    }

    host.eventually("swarm-bin doctor | grep 'local.*127.0.0.1:80'");
    host.sh("docker service rm local");
    host.eventually("swarm-bin doctor");
}
