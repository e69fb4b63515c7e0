//! An update behind Traefik, which by default reads the addresses of tasks only every 15 seconds.

use super::{STARTS_TIMEOUT, add_machines, create_swarm, wait_for_services};
use crate::machine::Site;

#[test(slow, root)]
fn traefik_loses_no_request_in_an_update_with_a_shutdown_delay() {
    let nodes = add_machines(&Site::new(), 1, "docker");
    create_swarm(&nodes);
    let node = &nodes[0];
    node.load_image("traefik", "traefik:v3");
    node.write("/root/stack.yml", STACK);
    node.sh("docker stack deploy --resolve-image never -c stack.yml site");
    wait_for_services(node);
    node.eventually_within(STARTS_TIMEOUT, &format!("sleep 0.5; {REQUEST}"));

    let invalid = node.run("docker service update -d --label-add shutdown-delay=20 site_app");
    assert!(invalid.stderr.contains("such as 20s"), "{}", invalid.stderr);

    let client = format!("for _ in $(seq 1000); do {REQUEST}; sleep 0.3; done");
    node.write("/root/client.sh", &client);
    node.start("client", "sh client.sh");
    node.eventually("grep -q ^old /var/log/client.log");
    let old = node.sh("docker service ps -q site_app");
    node.sh("docker service update -d --no-resolve-image --env-add NAME=new site_app");

    let state = format!("docker inspect --type task -f '{{{{.Status.State}}}}' {old}");
    node.eventually_within(STARTS_TIMEOUT, &format!("sleep 1; {state} | grep shutdown"));
    node.eventually("grep -q ^new /var/log/client.log");
    node.stop("client", "TERM");
    assert_eq!(
        node.sh("cut -d ' ' -f 1 /var/log/client.log | sort -u"),
        "new\nold"
    );
}

const REQUEST: &str = "curl -fsS -m 10 http://192.168.99.1:8000";

const STACK: &str = r#"
version: "3.8"
services:
  proxy:
    image: traefik:v3
    command: [--providers.swarm]
    ports: ["8000:80"]
    volumes: ["/var/run/docker.sock:/var/run/docker.sock:ro"]
  app:
    image: busybox
    command: busybox httpd -f -p 0.0.0.0:80 -h /var/lib/www
    environment: [NAME=old]
    stop_signal: SIGKILL
    deploy:
      update_config: { order: start-first }
      labels:
        shutdown-delay: 20s
        traefik.http.routers.app.rule: PathPrefix(`/`)
        traefik.http.services.app.loadbalancer.server.port: 80
"#;
