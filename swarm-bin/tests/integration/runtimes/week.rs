//! A week of operation in a few minutes, on three nodes that each run Podman and Nomad.
//!
//! `host1` is Nomad's server, and `host3` the only manager of the swarm. Every node has one Podman
//! container in the service `web` and one allocation in the service `shop`.
//!
//! ```text
//! SWARM_BIN_BEFORE=$PWD/target/upgrade/COMMIT/swarm-bin cargo test -p swarm-bin -- runtimes::week --ignored
//! ```
//!
//! The week starts with that version, which `dev/scripts/upgrade` builds. Without the variable, the
//! upgrade only restarts the daemons.

use std::time::Duration;

use super::nomad::configure_agent;
use super::{SERVER, expect_answers};
use crate::machine::{Machine, Site};

#[test(root)]
#[ignore = "takes several minutes: run it before a release, see CONTRIBUTING.md"]
fn no_container_stays_down_and_no_request_to_a_surviving_member_fails() {
    let mut week = Week::start();
    week.expect_all_members();

    println!("== an upgrade of the daemons");
    week.under_balanced_load(Week::upgrade);

    println!("== rolling deployments");
    week.under_balanced_load(|week| week.deploy("v2"));

    println!("== containers restart and a worker reboots while the manager is off");
    let addresses = week.podman_addresses();
    week.under_load(&[0, 1], |week| week.power_off(MANAGER));
    week.under_load(&[0], |week| {
        week.nodes[1].sh("podman restart -t 0 web-host2");
        week.power_off(1);
        week.start_services(1);
    });
    let request = "timeout 5 wget -qO- http://web-host2";
    week.nodes[0].eventually(&format!("podman exec web-host1 {request}"));
    week.nodes[0].eventually(&format!("podman run --rm --network app busybox {request}"));
    week.expect_members(&[0, 1]);
    week.under_load(&[0, 1], |week| week.start_services(MANAGER));
    week.expect_all_members();

    for order in [[1, 0, MANAGER], [MANAGER, 1, 0], [0, MANAGER, 1]] {
        println!("== a power cut, after which the nodes boot in the order {order:?}");
        for node in order {
            week.power_off(node);
        }
        for node in order {
            week.start_services(node);
        }
        week.expect_all_members();
        assert_eq!(week.podman_addresses(), addresses);
    }

    println!("== the manager reboots alone, and a last deployment follows");
    week.under_load(&[0, 1], |week| {
        week.power_off(MANAGER);
        week.start_services(MANAGER);
    });
    week.expect_all_members();
    week.under_balanced_load(|week| week.deploy("v3"));
}

struct Week {
    nodes: [Machine; 3],
    /// Outside the swarm.
    client: Machine,
    /// The version of the application, which is part of every response.
    version: &'static str,
}

impl Week {
    fn start() -> Self {
        let site = Site::new();
        let week = Self {
            nodes: ["host1", "host2", "host3"]
                .map(|name| site.add_machine(name, &["podman5", "nomad"])),
            client: site.add_machine("client", &[]),
            version: "v1",
        };

        for node in &week.nodes {
            if let Some(before) = std::env::var_os("SWARM_BIN_BEFORE") {
                node.install_until_upgrade(before.as_ref());
            }
            node.start_daemon();
        }

        let manager = &week.nodes[MANAGER];
        manager.sh("swarm-bin swarm init --advertise-addr eth1
             swarm-bin network create --attachable --opt encrypted app
             swarm-bin service create --name web --network app --attachable -p 8080:80
             swarm-bin service create --name shop --network app --attachable -p 8081:80");
        let token = manager.sh("swarm-bin swarm join-token -q worker");
        for worker in &week.nodes[..MANAGER] {
            worker.sh(&format!(
                "swarm-bin swarm join --token {token} {}:2377",
                manager.addr
            ));
        }

        for node in &week.nodes {
            node.sh("swarm-bin plugins install app");
            configure_agent(node);
            start_nomad(node);
            week.run_container(node);
        }
        week.nodes[0]
            .eventually_within(TIMEOUT, "test $(nomad node status | grep -c -w ready) = 3");
        week.run_job();
        week
    }

    fn upgrade(&mut self) {
        for node in &self.nodes {
            node.upgrade_daemon();
        }
    }

    /// Runs `action` while clients use the VIPs and the published ports.
    fn under_balanced_load(&mut self, action: impl FnOnce(&mut Self)) {
        // The client listens as well, so we would notice if it became a member.
        let host1 = &self.nodes[0];
        host1.sh(&format!(
            "podman run -d --name user --network app -e NAME=user busybox {SERVER}"
        ));
        host1.start_load("podman exec user", "http://web http://shop");
        let ports = format!("http://{0}:8080 http://{0}:8081", host1.addr);
        self.client.start_load("busybox", &ports);

        action(self);
        self.expect_all_members();

        self.nodes[0].finish_load();
        self.client.finish_load();
        self.nodes[0].sh("podman rm -f -t 0 user");
    }

    /// Replaces all members one at a time.
    fn deploy(&mut self, version: &'static str) {
        let addr = self.nodes[0].addr.clone();
        self.version = version;
        self.run_job();
        for node in &self.nodes {
            // The pause lets requests finish that the member has already accepted.
            let name = format!("web-{}", node.name);
            node.sh(&format!(
                "swarm-bin attachment drain {name}; sleep 1; podman rm -f -t 0 {name}"
            ));
            self.run_container(node);
            self.client.eventually(&format!(
                "curl -sS -m 5 http://{addr}:8080 | grep {}-{version}",
                node.name
            ));
        }
    }

    /// Runs `action` while the container on `host1` requests those on the surviving nodes by name.
    fn under_load(&mut self, survivors: &[usize], action: impl FnOnce(&mut Self)) {
        let urls = survivors
            .iter()
            .map(|&node| format!("http://web-{}", self.nodes[node].name));
        let urls = urls.collect::<Vec<_>>().join(" ");

        self.nodes[0].start_load("podman exec web-host1", &urls);
        action(self);
        self.nodes[0].finish_load();
    }

    /// Afterwards nothing runs on the node until [`start_services`](Self::start_services).
    fn power_off(&mut self, node: usize) {
        self.nodes[node].reboot();

        // Unlike a real machine, this one has another MAC address after a reboot.
        for machine in self.nodes.iter().chain([&self.client]) {
            machine.sh("busybox ip neigh flush dev eth1");
        }
    }

    /// Does what systemd does at boot. Like `podman-restart.service`, it tries only once.
    fn start_services(&self, node: usize) {
        let node = &self.nodes[node];
        node.start_daemon();
        node.sh("podman start --all --filter restart-policy=always");
        start_nomad(node);
    }

    /// Waits until the members on all nodes answer, and audits the addresses.
    fn expect_all_members(&self) {
        self.expect_members(&[0, 1, 2]);

        let manager = &self.nodes[MANAGER];
        manager
            .eventually("swarm-bin service ls; test $(swarm-bin service ls | grep -c ' 3/3 ') = 2");
        manager.sh("swarm-bin ipam audit");
    }

    /// Waits until exactly the current members on these nodes answer, at each of these nodes.
    fn expect_members(&self, nodes: &[usize]) {
        let version = self.version;
        let nodes: Vec<_> = nodes.iter().map(|&node| &self.nodes[node]).collect();
        let answers: Vec<_> = nodes
            .iter()
            .map(|node| format!("{}-{version} answers {}", node.name, self.client.addr))
            .collect();

        for port in [8080, 8081] {
            // Nomad may need longer than `expect_answers` waits.
            for answer in &answers {
                let request = format!(
                    "curl -sS -m 5 http://{}:{port} | grep '{answer}'",
                    self.nodes[0].addr
                );
                self.client.eventually_within(TIMEOUT, &request);
            }
            for node in &nodes {
                let url = format!("http://{}:{port}", node.addr);
                expect_answers(&self.client, "busybox", &url, &answers);
            }
        }
    }

    fn podman_addresses(&self) -> [String; 3] {
        let inspect = "podman inspect -f '{{.NetworkSettings.Networks.app.IPAddress}}'";
        self.nodes
            .each_ref()
            .map(|node| node.sh(&format!("{inspect} web-{}", node.name)))
    }

    fn run_container(&self, node: &Machine) {
        let (host, version) = (&node.name, self.version);
        node.sh(&format!(
            "podman run -d --name web-{host} --restart always --network app:service=web \
             -e NAME={host}-{version} busybox {SERVER}"
        ));
    }

    /// The server listens only after a second, and is drained before it stops.
    fn run_job(&self) {
        let version = self.version;
        let job = format!(
            r#"
job "shop" {{
  type = "system"

  update {{
    max_parallel     = 1
    health_check     = "task_states"
    min_healthy_time = "5s"
  }}

  group "front" {{
    restart {{
      delay = "1s"
    }}

    network {{
      mode = "cni/app"

      cni {{
        args = {{ SERVICE = "shop" }}
      }}
    }}

    task "httpd" {{
      driver       = "raw_exec"
      kill_timeout = "30s"

      config {{
        command = "sh"
        args = ["-c", <<-END
          sleep 1
          NAME=$(hostname)-{version} busybox {SERVER} &
          trap 'swarm-bin attachment drain shop-front-$NOMAD_SHORT_ALLOC_ID; sleep 1; kill $!' INT TERM
          wait
        END
        ]
      }}
    }}
  }}
}}"#
        );
        self.nodes[0].write("/root/shop.hcl", &job);
        self.nodes[0].sh("nomad job run -detach shop.hcl");
    }
}

/// Nomad fails with read-only control groups and Podman needs them, so only Nomad's mount namespace
/// lacks them. Its other mounts still propagate to the daemon.
fn start_nomad(node: &Machine) {
    node.start(
        "nomad",
        "unshare --mount --propagation unchanged sh -ec \
         'mount --make-rprivate /sys; umount /sys/fs/cgroup; exec nomad agent -config /etc/nomad.d'",
    );
}

const MANAGER: usize = 2;
const TIMEOUT: Duration = Duration::from_secs(180);
