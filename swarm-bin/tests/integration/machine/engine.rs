//! The container engines of a machine.

use std::fs;
use std::time::Duration;

use test_harness::runtime_layer;

use super::Machine;

impl Machine {
    /// Starts the engine of the machine's layer under the name `engine`: dockerd for `docker`,
    /// `podman system service` for `podman4` and `podman5`. Waits until it answers and has the image
    /// `busybox`. After [`stop`](Self::stop) it can be started again.
    pub fn start_engine(&self) {
        if self.has_podman() {
            self.sh("mkdir -p /run/podman");
            let service = format!("podman system service -t 0 unix://{PODMAN_SOCKET}");
            self.start("engine", &service);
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

    fn has_podman(&self) -> bool {
        self.path("/etc/containers/containers.conf").exists()
    }
}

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
