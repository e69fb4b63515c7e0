//! A swarm with real engines and every kind of workload, in an encrypted network with published ports.
//!
//! | workload on each node | name | port for outside clients |
//! |---|---|---|
//! | a task | `web` | 8080, in the routing mesh |
//! | an attached namespace | `member-NODE`, in the service `members` | 8081, in the routing mesh |
//! | a standalone container | `box-NODE` | 8082, on its own node |

use super::earlier_version;
use crate::machine::{Machine, Site};
use crate::runtimes::{SERVER, expect_answers};

#[test(root)]
#[ignore = "needs an earlier version: dev/scripts/upgrade runs it"]
fn every_workload_keeps_serving_and_the_earlier_backup_is_restored() {
    let swarm = Swarm::start();
    let manager = swarm.manager();
    swarm.expect_whole_mesh();
    let workloads = swarm.workloads();

    manager
        .sh("echo passphrase > passphrase; swarm-bin backup backup --passphrase-file passphrase");
    let list_objects =
        format!("for kind in node service secret; do {DOCKER} $kind ls -q | sort; done");
    let objects = manager.sh(&list_objects);
    assert_eq!(objects.lines().count(), 6, "{objects}");

    swarm.start_load();
    for node in &swarm.nodes {
        node.upgrade_daemon();
        swarm.expect_whole_mesh();
        println!("{} is upgraded", node.name);
    }

    // The mesh is encrypted once the cluster version has risen, which is the last step of the upgrade.
    manager.eventually("swarm-bin network inspect ingress | grep '\"encrypted\"'");
    swarm.expect_whole_mesh();
    swarm.finish_load();

    assert_eq!(swarm.workloads(), workloads);
    manager.sh("swarm-bin ipam audit");

    // The manager loses its state, and with it the attachments of its own containers.
    manager
        .sh("swarm-bin swarm leave --force; swarm-bin restore backup --passphrase-file passphrase");
    manager.expect_output(&list_objects, &objects);
    swarm.expect_mesh(8080, "task", &swarm.nodes);
    swarm.expect_mesh(8081, "member", &swarm.nodes[1..]);

    let [_, first, second] = &swarm.nodes;
    let url = format!("http://box-{}", second.name);
    first.eventually(&format!("{} timeout 5 wget -qO- {url}", in_box(first)));
    manager.sh("swarm-bin ipam audit");
    println!("the backup is restored");
}

struct Swarm {
    /// The first is the only manager.
    nodes: [Machine; 3],
    /// Outside the swarm.
    client: Machine,
}

impl Swarm {
    fn start() -> Self {
        let site = Site::new();
        let swarm = Self {
            nodes: ["host1", "host2", "host3"].map(|name| site.add_machine(name, &["docker"])),
            client: site.add_machine("client", &[]),
        };
        for node in &swarm.nodes {
            node.install_until_upgrade(&earlier_version());
            node.start_engine();
            node.start_daemon();
        }

        let manager = swarm.manager();
        manager.sh("swarm-bin swarm init --advertise-addr eth1");
        let token = manager.sh("swarm-bin swarm join-token -q worker");
        for worker in &swarm.nodes[1..] {
            worker.sh(&format!(
                "swarm-bin swarm join --token {token} {}",
                manager.addr
            ));
        }

        manager.sh(&format!(
            "swarm-bin network create --attachable --opt encrypted app
             echo secret | {DOCKER} secret create password -
             swarm-bin service create --name members --network app --attachable -p 8081:80
             {DOCKER} service create -d --no-resolve-image --name web --mode global --network app -p 8080:80 \
               --secret password -e 'NAME=task-{{{{.Node.Hostname}}}}' busybox {SERVER}"
        ));
        for node in &swarm.nodes {
            start_container_and_member(node);
        }
        swarm
    }

    const fn manager(&self) -> &Machine {
        &self.nodes[0]
    }

    fn expect_whole_mesh(&self) {
        self.expect_mesh(8080, "task", &self.nodes);
        self.expect_mesh(8081, "member", &self.nodes);
    }

    /// Waits until this port of every node leads to exactly the workloads of this kind on `hosts`.
    fn expect_mesh(&self, port: u16, kind: &str, hosts: &[Machine]) {
        let answers: Vec<String> = hosts
            .iter()
            .map(|host| format!("{kind}-{} answers {}", host.name, self.client.addr))
            .collect();
        for node in &self.nodes {
            let url = format!("http://{}:{port}", node.addr);
            expect_answers(&self.client, "busybox", &url, &answers);
        }
    }

    /// What would change if a workload were restarted or connected again.
    fn workloads(&self) -> [String; 3] {
        self.nodes.each_ref().map(|node| {
            let engine = node.engine_command();
            node.sh(&format!(
                "{engine} ps -q | xargs {engine} inspect -f '{{{{.Name}}}} {{{{.State.StartedAt}}}}' | sort
                 {} ip -o -4 address
                 nsenter --net={NETNS} ip -o -4 address",
                in_box(node)
            ))
        })
    }

    /// The client requests all published ports, and each standalone container all names.
    fn start_load(&self) {
        let mut ports = Vec::new();
        let mut names = vec!["http://web".to_owned(), "http://members".to_owned()];
        for node in &self.nodes {
            ports.extend([8080, 8081, 8082].map(|port| format!("http://{}:{port}", node.addr)));
            names.extend(["box", "member"].map(|kind| format!("http://{kind}-{}", node.name)));
        }

        self.client.start_load("busybox", &ports.join(" "));
        for node in &self.nodes {
            node.start_load(&in_box(node), &names.join(" "));
        }
    }

    fn finish_load(&self) {
        for machine in self.nodes.iter().chain([&self.client]) {
            machine.finish_load();
        }
    }
}

fn start_container_and_member(node: &Machine) {
    let host = &node.name;
    node.sh(&format!(
        "{DOCKER} run -d --name box-{host} --network app -p 8082:80 -e NAME=box-{host} busybox {SERVER}
         ip netns add member
         swarm-bin attachment add member-{host} --network app --netns {NETNS} --service members"
    ));
    node.start(
        "member",
        &format!("NAME=member-{host} nsenter --net={NETNS} busybox {SERVER}"),
    );
}

/// The command that runs a program in the node's standalone container. It needs no daemon of ours.
fn in_box(node: &Machine) -> String {
    format!("{} exec box-{}", node.engine_command(), node.name)
}

const DOCKER: &str = "docker -H unix:///run/swarm-bin.sock";
const NETNS: &str = "/run/netns/member";
