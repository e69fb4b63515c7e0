//! `demo --keep` on a computer whose container engine runs as root.

use std::rc::Rc;

use serde_json::Value;

use super::{add_machine, expect_no_containers, wait_for_services};
use crate::machine::{Machine, Site};

/// A demo on a machine, and the user who has started it.
struct Demo<'a> {
    machine: &'a Machine,
    /// The beginning of a command line of that user.
    user: &'static str,
    description: Value,
}

#[test(slow, root)]
fn an_ordinary_user_runs_nginx_in_the_demo_with_dockerd() {
    let machine = start_machine(&Site::new(), "docker");
    let demo = Demo::start(&machine, MEMBER, "");
    assert_eq!(demo.description["engine"]["name"], "Docker");

    // The user may not open port 80.
    demo.docker("service create -d --name web --replicas 3 -p 8081:80 -p 80:80 nginx");
    wait_for_services(&machine);
    for port in [8081, 20080] {
        machine.eventually(&format!("curl -fsS -m 5 localhost:{port} | grep nginx"));
    }
    machine.sh("curl -fsS -m 5 localhost:8080 | grep 'hello from'");
    let ports = format!("cat {}", demo.description["ports_file"]);
    let list = "80/tcp -> localhost:20080\n8080/tcp -> localhost:8080\n8081/tcp -> localhost:8081";
    machine.expect_output(&ports, list);

    let containers_of_node = format!(
        "{} ps -a -q -f label=com.docker.swarm.overlay.node=$(echo /var/tmp/user/swarm-demo.*)/node01/data",
        machine.engine_command()
    );
    assert_ne!(machine.sh(&containers_of_node), "");
    demo.swarm_bin("demo-kill node01");
    assert_eq!(machine.sh(&containers_of_node), "");
    machine.eventually("curl -fsS -m 5 localhost:8081 | grep nginx");

    demo.swarm_bin("demo-stop");
    let containers = format!("{} ps -a -q", machine.engine_command());
    assert_eq!(machine.sh(&containers), "");
    demo.expect_nothing_left();
}

#[test(slow, root)]
fn a_killed_demo_leaves_no_container_in_podman() {
    let machine = start_machine(&Site::new(), "podman4");
    let demo = Demo::start(&machine, ROOT, "--bare --nodes 2");
    assert_eq!(demo.description["engine"]["name"], "Podman");

    demo.docker("swarm init --advertise-addr eth1");
    demo.docker("secret create key /etc/hosts");
    demo.docker("service create -d --name web --secret key -p 8081:80 nginx");
    machine.eventually("curl -fsS -m 5 localhost:8081 | grep nginx");

    machine.sh("kill -KILL $(cut -d ' ' -f 1 /var/tmp/user/swarm-demo.*/process)");
    demo.expect_nothing_left();
}

#[test(slow, root)]
fn local_ports_follow_the_published_ones() {
    let machine = Site::new().add_machine("computer", &["clients"]);
    prepare_for_users(&machine);
    let demo = Demo::start(&machine, STRANGER, "");
    assert_eq!(demo.description["engine"], Value::Null);

    demo.docker("service create -d --name both -p 9000:8080 -p 9000:8080/udp hello");
    demo.docker(
        "service create -d --name host --constraint node.hostname==node02 \
         -p mode=host,target=8080 -p mode=host,target=8080,published=9001,protocol=udp hello",
    );

    machine.eventually("curl -fsS -m 5 localhost:9000 | grep both.1");
    for (port, task) in [(9000, "both.1"), (9001, "host.1")] {
        machine.eventually(&format!(
            "bash -c 'exec 3<> /dev/udp/127.0.0.1/{port}; echo >&3; timeout 1 dd count=1 <&3' | grep {task}"
        ));
    }
    let ports = &demo.description["ports_file"];
    let selected = format!("$(grep /tcp {ports} | tail -n 1 | cut -d ' ' -f 3)");
    machine.eventually(&format!("curl -fsS -m 5 {selected} | grep host.1"));

    demo.docker("service rm both host");

    // The other port is that of the web page.
    let listening = "ss -Hlntu | awk '{ print $5 }' | sort | xargs";
    machine.expect_output(listening, "127.0.0.1:7380 127.0.0.1:8080");
}

#[test(slow, root)]
fn the_demo_says_whether_it_uses_the_engine() {
    let machine = start_machine(&Site::new(), "docker");

    for (user, options, text) in [
        (
            MEMBER,
            "",
            "share one engine, including its images and volumes",
        ),
        (MEMBER, "--engine none", "you have chosen --engine none"),
        (STRANGER, "", "as a member of the socket's group"),
    ] {
        let output = machine.sh(&format!("{user} swarm-bin demo --keep --bare {options}"));
        assert!(output.contains(text), "{output}");
        machine.sh(&format!("{user} swarm-bin demo-stop"));
    }

    let named = machine.run("swarm-bin demo --keep --engine /run/other.sock");
    let error = named.expect_error();
    assert!(error.contains("/run/other.sock"), "{error}");
}

impl<'a> Demo<'a> {
    /// The `docker` command of root uses the demo's first node afterwards.
    fn start(machine: &'a Machine, user: &'static str, options: &str) -> Self {
        let output = machine.sh(&format!(
            "{user} swarm-bin demo --keep --json --timeout 180 {options}"
        ));
        let description: Value = serde_json::from_str(&output).unwrap();

        let host = &description["nodes"][0]["docker_host"];
        machine.sh(&format!("docker context create demo --docker host={host}"));
        machine.sh("docker context use demo");
        Self {
            machine,
            user,
            description,
        }
    }

    fn docker(&self, line: &str) {
        let host = &self.description["nodes"][0]["docker_host"];
        self.machine
            .sh(&format!("{} docker -H {host} {line}", self.user));
    }

    fn swarm_bin(&self, line: &str) {
        self.machine.sh(&format!("{} swarm-bin {line}", self.user));
    }

    fn expect_nothing_left(&self) {
        expect_no_containers(self.machine);
        self.machine
            .eventually("! ls /var/tmp/user | grep swarm-demo");
        self.machine
            .eventually("! grep -l -a 'demo-[gsn]' /proc/[0-9]*/cmdline 2> /dev/null | grep .");
    }
}

/// A machine whose engine has the image `nginx`, and admits the group 4000.
fn start_machine(site: &Rc<Site>, engine: &str) -> Machine {
    let machine = add_machine(site, "computer", engine);
    prepare_for_users(&machine);
    machine.start_engine();
    machine.load_image("nginx", "nginx:latest");
    machine.sh(&format!("chgrp 4000 {}", machine.engine_socket()));
    machine
}

fn prepare_for_users(machine: &Machine) {
    // Not in `/tmp`, which machines share with this computer.
    machine.sh("mkdir -m 1777 /var/tmp/user");

    // A user namespace may mount `/proc` only if no part of it is hidden.
    machine.sh("umount /proc/sys/kernel/random/boot_id");
}

const ROOT: &str = "env TMPDIR=/var/tmp/user";
const MEMBER: &str = "setpriv --reuid 1000 --regid 1000 --groups 4000 env -C / HOME=/var/tmp/user TMPDIR=/var/tmp/user";
const STRANGER: &str = "setpriv --reuid 1000 --regid 1000 --clear-groups env -C / HOME=/var/tmp/user TMPDIR=/var/tmp/user";
