//! The container engines of a machine.

use std::time::Duration;
use std::{env, fs};

use test_harness::runtime_layer;

use super::Machine;

/// The layer that a test gets when it asks for `docker`. `dev/scripts/engines` selects others.
pub fn docker_layer() -> String {
    env::var("TEST_ENGINE").unwrap_or_else(|_| "docker-stable".to_owned())
}

/// An API version that the engine of [`docker_layer`] accepts.
pub fn engine_api_version() -> &'static str {
    if docker_layer() == "docker" {
        "1.41"
    } else {
        "1.44"
    }
}

impl Machine {
    /// Starts the engine of the machine's layer under the name `engine`: dockerd for `docker`,
    /// `podman system service` for `podman4` and `podman5`. Waits until it answers and has the image
    /// `busybox`. After [`stop`](Self::stop) it can be started again.
    pub fn start_engine(&self) {
        if self.has_podman() {
            self.sh("mkdir -p /run/podman");
            let service = format!("podman system service -t 0 unix://{PODMAN_SOCKET}");
            self.start("engine", &service);
        } else if self.has_current_docker() {
            self.start(
                "engine",
                &format!("{LIKE_DOCKER_29} dockerd --log-level warn"),
            );
        } else {
            self.start("engine", "dockerd --log-level warn");
        }

        let socket = self.engine_socket();
        self.eventually(&format!(
            "curl -fsS -m 5 --unix-socket {socket} http://engine/_ping"
        ));
        let engine = self.engine_command();
        self.sh(&format!(
            "{engine} image inspect busybox > /dev/null || {engine} load -i /var/lib/busybox.tar"
        ));
        if self.has_current_docker() {
            self.sh(&format!("{engine} info | grep io.containerd.snapshotter"));
        }
    }

    /// Gives the engine an image of `dev/scripts/images`, such as `nginx`, under a name of Docker Hub.
    pub fn load_image(&self, image: &str, name: &str) {
        let archive = runtime_layer("images").join(format!("{image}.tar"));
        fs::copy(archive, self.path("/var/tmp/image.tar")).unwrap();

        // In the background, because a large image can take longer than a command may.
        let engine = self.engine_command();
        self.start("load", &format!("{engine} load -i /var/tmp/image.tar"));
        self.eventually_within(
            LOAD_TIMEOUT,
            "sleep 0.2; test ! -e /proc/$(cat /run/load.started)",
        );
        self.sh(&format!(
            "rm /var/tmp/image.tar; {engine} tag {image}:test docker.io/library/{name}"
        ));
    }

    /// The socket of the engine, where a daemon finds it.
    pub fn engine_socket(&self) -> &'static str {
        if self.has_podman() {
            PODMAN_SOCKET
        } else {
            "/run/docker.sock"
        }
    }

    /// The client that talks to the engine itself, also if `DOCKER_HOST` is set.
    pub fn engine_command(&self) -> &'static str {
        if self.has_podman() {
            "podman"
        } else {
            "/usr/bin/docker -H unix:///run/docker.sock"
        }
    }

    fn has_current_docker(&self) -> bool {
        self.layers.iter().any(|layer| layer.starts_with("docker-"))
    }

    fn has_podman(&self) -> bool {
        self.path("/etc/containers/containers.conf").exists()
    }
}

/// The defaults of Docker 29. They are variables because tests write their own `daemon.json`.
const LIKE_DOCKER_29: &str = "TEST_INTEGRATION_USE_SNAPSHOTTER=1 DOCKER_MIN_API_VERSION=1.44";
const LOAD_TIMEOUT: Duration = Duration::from_secs(240);
const PODMAN_SOCKET: &str = "/run/podman/podman.sock";

#[test(slow, root)]
fn the_engines_run_containers() {
    let site = super::Site::new();
    for layer in ["docker", "podman4"] {
        let machine = site.add_machine(layer, &[layer]);
        machine.start_engine();

        let run = "run --rm --network none busybox echo hello";
        let output = machine.sh(&format!("{} {run}", machine.engine_command()));
        assert_eq!(output, "hello");
    }
}
