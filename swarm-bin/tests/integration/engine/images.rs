//! Pulls from a registry with a password.

use std::sync::Mutex;
use std::time::Duration;

use swarm_node::runtime::{EngineChoice, EngineConfig, EngineRuntime, LaunchSpec, TaskRuntime};
use test_harness::wait_until;

use super::{Host, IDLE};

with_each_engine!(
    images_are_pulled_with_the_credentials_of_service_or_node,
    an_own_image_named_hello_wins_over_the_built_in_server,
    only_pulled_images_are_removed,
    only_images_from_the_registry_follow_their_tag
);

fn images_are_pulled_with_the_credentials_of_service_or_node(layer: &str) {
    let host = Host::boot(layer);
    start_registry(&host);
    host.start_swarm();
    let digest = push(&host, IMAGE);

    host.create("denied", &format!("{IMAGE} true"));
    let reason = "(auth|denied|401)";
    host.expect_task("denied", &format!("No such image: {IMAGE}: .*{reason}"));

    // The token of the service has expired, but the node has logged in.
    write_login(&host, "/root/.docker", VALID);
    write_login(&host, "/root/client", EXPIRED);
    let create = "docker --config /root/client -H unix:///run/swarm-bin.sock service create -d \
                  --no-resolve-image --with-registry-auth --restart-condition none";
    host.sh(&format!("{create} --name of-node {IMAGE} true"));
    host.expect_task("of-node", "^Complete");
    host.sh("docker service rm of-node denied");
    host.expect_nothing_left();
    host.sh(&format!("engine rmi {IMAGE} || true"));

    write_login(&host, "/root/.docker", EXPIRED);
    write_login(&host, "/root/client", VALID);
    host.sh(&format!(
        "{create} --name pinned --replicas 3 {IMAGE}@{digest} true
         {create} --name tagged {IMAGE} true"
    ));
    host.expect_task("pinned", "^Complete");
    host.expect_task("tagged", "^Complete");

    // A registry that accepts connections and says nothing.
    host.sh("kill -STOP $(cat /run/registry.started)");
    assert_eq!(host.output("local", &format!("{IMAGE} echo old")), "old");
}

fn only_pulled_images_are_removed(layer: &str) {
    let host = Host::boot(layer);
    start_registry(&host);
    host.start_engine();
    let pinned = format!("{IMAGE}@{}", push(&host, IMAGE));

    let data_dir = tempfile::tempdir().unwrap();
    let mut config = EngineConfig::new(data_dir.path());
    config.engine = EngineChoice::Socket(host.path(host.engine_socket()));
    let tokio = tokio::runtime::Runtime::new().unwrap();
    let _context = tokio.enter();
    let runtime = tokio.block_on(EngineRuntime::connect(config));

    for image in [IMAGE, &pinned] {
        let texts = Mutex::new(Vec::new());
        for (task, image) in [("loaded", "busybox"), ("pulled", image)] {
            let mut launch = LaunchSpec::default();
            launch.task = task.to_owned();
            launch.image = image.to_owned();
            launch.registry_auth = serde_json::from_value(REGISTRY_AUTH.into()).unwrap();
            tokio
                .block_on(runtime.prepare(&launch, &|text| texts.lock().unwrap().push(text)))
                .unwrap();
        }
        let texts = texts.into_inner().unwrap();
        assert!(
            texts.contains(&"pulling 127.0.0.1:5000/app".to_owned()),
            "{texts:?}"
        );
        assert!(tokio.block_on(runtime.unused_images()).is_empty());

        tokio.block_on(runtime.remove("loaded"));
        tokio.block_on(runtime.remove("pulled"));
        assert_eq!(tokio.block_on(runtime.unused_images()), [image]);

        tokio.block_on(runtime.remove_image(image));
        tokio.block_on(runtime.remove_image("busybox"));
        assert!(tokio.block_on(runtime.unused_images()).is_empty());
        host.sh("engine image inspect busybox; ! engine images | grep 5000/app");
    }
}

fn only_images_from_the_registry_follow_their_tag(layer: &str) {
    let host = Host::boot(layer);
    start_registry(&host);
    host.start_engine();
    let first = format!("127.0.0.1:5000/app@{}", push(&host, IMAGE));
    push(&host, IMAGE);

    let data_dir = tempfile::tempdir().unwrap();
    let mut config = EngineConfig::new(data_dir.path());
    config.engine = EngineChoice::Socket(host.path(host.engine_socket()));
    let tokio = tokio::runtime::Runtime::new().unwrap();
    let _context = tokio.enter();
    let mut launch = LaunchSpec::default();
    launch.image = IMAGE.to_owned();
    launch.registry_auth = serde_json::from_value(REGISTRY_AUTH.into()).unwrap();
    let restarted = || tokio.block_on(EngineRuntime::connect(config.clone()));
    let tagged_id = || host.sh(&format!("engine image inspect -f '{{{{.Id}}}}' {IMAGE}"));
    let prepared_id = || {
        tokio
            .block_on(restarted().prepare(&launch, &|_| {}))
            .unwrap();
        tagged_id()
    };
    let newest = prepared_id();

    // A build under the tag that the node has pulled is neither replaced nor cleaned up.
    host.sh(&format!(
        "engine create --name fix busybox; engine commit fix {IMAGE}"
    ));
    let built = tagged_id();
    assert_eq!(prepared_id(), built);
    tokio.block_on(restarted().remove_image(IMAGE));
    assert_eq!(tagged_id(), built);

    // An older version that the user has pulled is updated.
    host.sh(&format!(
        "engine login -u alice -p secret 127.0.0.1:5000
         engine pull {first}; engine tag {first} {IMAGE}"
    ));
    assert_ne!(tagged_id(), newest);
    wait_until(
        "the tag follows the registry",
        Duration::from_secs(40),
        || prepared_id() == newest,
    );
}

#[test(slow, root)]
fn the_image_of_the_tutorial_has_a_stand_in() {
    let host = Host::with_swarm("docker");
    host.create("stand-in", "huyinghuan/helloworld");
    assert_eq!(host.container("stand-in"), "");
    host.sh("docker inspect $(docker service ps -q stand-in) | grep 'built-in stand-in'");

    host.sh("engine tag busybox huyinghuan/helloworld");
    host.create("real", &IDLE.replace("busybox", "huyinghuan/helloworld"));
    assert_ne!(host.container("real"), "");
}

fn an_own_image_named_hello_wins_over_the_built_in_server(layer: &str) {
    let host = Host::with_swarm(layer);
    let image_of = |service| {
        host.sh(&format!(
            "docker service inspect -f '{{{{.Spec.TaskTemplate.ContainerSpec.Image}}}}' {service}"
        ))
    };
    host.create("ours", "hello:2");
    assert_eq!(host.container("ours"), "");

    // For a service that is older than the image, the decision is left to the node.
    host.sh("engine tag busybox hello:2");
    host.create(
        "later",
        &format!("--replicas 0 {}", IDLE.replace("busybox", "hello:3")),
    );
    host.sh("engine tag busybox hello:3; docker service scale -d later=1");
    assert_ne!(host.container("later"), "");
    assert_eq!(image_of("later"), "hello:3");

    // Otherwise the manager makes sure that no other node runs the built-in server instead.
    host.create(
        "own",
        &format!("--read-only {}", IDLE.replace("busybox", "hello:2")),
    );
    assert_ne!(host.container("own"), "");
    assert!(image_of("own").ends_with("/hello:2"));

    host.create(
        "pinned",
        &format!("--replicas 0 hello@sha256:{}", "1".repeat(64)),
    );
    assert!(image_of("pinned").starts_with("docker.io/library/hello"));
}

#[test(slow, root)]
fn the_stop_signal_is_that_of_the_image() {
    let host = Host::with_swarm("docker");
    host.sh("engine create --name base --stop-signal SIGUSR1 busybox; engine commit base custom");
    let script = "trap \"touch /out/stopped; exit\" USR1; touch /out/ready; sleep 600 & wait";
    let mount = "--mount type=bind,source=/var/tmp,target=/out";
    host.create("app", &format!("{mount} custom sh -c '{script}'"));
    host.eventually("test -e /var/tmp/ready");

    host.sh("docker service rm app");
    host.eventually("test -e /var/tmp/stopped");
}

fn start_registry(host: &Host) {
    if host.engine_command() == "podman" {
        let insecure = "[[registry]]\nlocation = '127.0.0.1:5000'\ninsecure = true";
        host.write("/etc/containers/registries.conf", insecure);
    }
    host.write("/etc/registry/htpasswd", HTPASSWD);
    host.write(
        "/etc/registry/config.yml",
        "version: 0.1
log: {level: error, accesslog: {disabled: true}}
storage: {filesystem: {rootdirectory: /var/lib/registry}}
http: {addr: 127.0.0.1:5000}
auth: {htpasswd: {realm: test, path: /etc/registry/htpasswd}}",
    );
    host.start("registry", "docker-registry serve /etc/registry/config.yml");
    host.eventually("curl -fsS -u alice:secret http://127.0.0.1:5000/v2/");
}

/// Pushes an image that the engine does not keep. Returns its digest.
fn push(host: &Host, image: &str) -> String {
    host.sh(&format!(
        "engine create --name base busybox; engine commit base {image}; engine rm base
         engine login -u alice -p secret 127.0.0.1:5000
         engine push {image}
         engine logout 127.0.0.1:5000; engine rmi {image}"
    ));
    host.sh(
        "cat /var/lib/registry/docker/registry/v2/repositories/app/_manifests/tags/1/current/link",
    )
}

fn write_login(host: &Host, dir: &str, auth: &str) {
    let config = format!(
        r#"{{"currentContext": "swarm", "auths": {{"127.0.0.1:5000": {{"auth": "{auth}"}}}}}}"#
    );
    host.write(&format!("{dir}/config.json"), &config);
}

const IMAGE: &str = "127.0.0.1:5000/app:1";
/// `alice:secret` in the formats of the registry, of `docker login` and of the API.
const HTPASSWD: &str = "alice:$2b$04$nJZ9/KMWYVmVQozfik9t5OjIccu.L7YIsYSM8e.k4dEjuaGTVSELu";
const VALID: &str = "YWxpY2U6c2VjcmV0";
const REGISTRY_AUTH: &str = "eyJ1c2VybmFtZSI6ImFsaWNlIiwicGFzc3dvcmQiOiJzZWNyZXQifQ==";
/// `alice:old`.
const EXPIRED: &str = "YWxpY2U6b2xk";
