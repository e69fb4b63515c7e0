//! Tasks as containers of dockerd and Podman.

mod current_hosts;
mod diagnosis;
mod failures;
mod images;
mod tasks;
mod tools;

use std::ops::Deref;

use test_harness::require_program;

use crate::machine::{Machine, Site};

/// A machine on which `docker` talks to the daemon, and `engine` to the container engine.
struct Host(Machine);

impl Host {
    /// A machine on which nothing runs yet.
    fn boot(layer: &str) -> Self {
        require_program("docker");
        let machine = Site::new().add_machine("host", &[layer, "registry", "catatonit"]);

        let script = format!("#!/bin/sh\nexec {} \"$@\"\n", machine.engine_command());
        machine.write("/usr/local/bin/engine", &script);
        machine.sh("chmod +x /usr/local/bin/engine
             docker context create swarm --docker host=unix:///run/swarm-bin.sock
             docker context use swarm");
        Self(machine)
    }

    /// The only node of a swarm, with a running engine.
    fn with_swarm(layer: &str) -> Self {
        let host = Self::boot(layer);
        host.start_swarm();
        host
    }

    fn start_swarm(&self) {
        self.start_engine();
        self.start_daemon();
        self.sh("docker swarm init --advertise-addr eth1");
    }

    /// Makes a local image from the files of `busybox` and one instruction of a Dockerfile.
    fn import_image(&self, name: &str, instruction: &str) {
        self.sh(&format!(
            "source=$(engine create busybox true)
             engine export $source | engine import -c 'ENV PATH=/bin' -c '{instruction}' - docker.io/library/{name}
             engine rm $source"
        ));
    }

    /// Creates a service whose tasks are not restarted.
    fn create(&self, name: &str, arguments: &str) {
        self.sh(&format!(
            "docker service create -d --no-resolve-image --restart-condition none \
             --stop-grace-period 1s --name {name} {arguments}"
        ));
    }

    /// Waits until the state and error of a service's task match a regular expression.
    #[track_caller]
    fn expect_task(&self, service: &str, pattern: &str) {
        self.eventually(&format!(
            "docker service ps --no-trunc --format '{{{{.CurrentState}}}} {{{{.Error}}}}' {service} \
             | tee /run/state | grep -E '{pattern}' || ! cat /run/state"
        ));
    }

    /// Waits until a service runs, and returns the id of its container.
    #[track_caller]
    fn container(&self, service: &str) -> String {
        self.expect_task(service, "^Running");
        self.sh(&format!(
            "engine ps -q --filter label=com.docker.swarm.service.name={service}"
        ))
    }

    /// Runs a service until it has completed, and returns its output.
    #[track_caller]
    fn output(&self, name: &str, arguments: &str) -> String {
        self.create(name, arguments);
        self.expect_task(name, "^Complete");
        self.sh(&format!("docker service logs --raw {name} 2>&1"))
    }

    #[track_caller]
    fn expect_nothing_left(&self) {
        self.eventually("! (engine ps -a | tail -n +2; ls /run/swarm-tasks | grep swarm) | grep .");
    }
}

impl Deref for Host {
    type Target = Machine;

    fn deref(&self) -> &Machine {
        &self.0
    }
}

/// A program that ends at SIGTERM, although it is the first process.
const IDLE: &str = "busybox sh -c 'trap exit TERM; while :; do sleep 1 & wait; done'";
