//! What an application experiences: which replicas it reaches, which names it finds, the source address
//! that servers see, and the address that it picks for itself. `application.py` plays the application.

use std::collections::BTreeSet;

use super::observations::Observations;
use super::swarm::{CREATE, Swarm};
use crate::machine::Machine;

/// What our swarm must show. The comparison alone would pass if a step failed in both swarms, or if a
/// listed difference changed for the worse.
pub const EXPECTED: &str = "\
    first-address.glibc 2 replicas
    first-address.musl 2 replicas
    forwarded.without-dot 192.0.2.9
    forwarded.alias.a overlay
    forwarded.alias.txt 1 record
    forwarded.alias.soa 1 record
    source.peer own
    source.outgoing host
    source.host-port.outside own
    source.host-port.loopback gateway
    source.host-port.task gateway
    own-address.java.local-host overlay
    own-address.java.lowest-index overlay
    own-address.java.first-private overlay
    own-address.hostname-i overlay
    own-address.udp-to-peer overlay
    own-address.udp-to-outside overlay";

/// The same for VIPs and the routing mesh.
pub const EXPECTED_WITH_IPVS: &str = "\
    ipvs.first-connections.vip 3 replicas
    ipvs.connections.mesh 3 replicas
    ipvs.source.vip own
    ipvs.source.mesh.outside own
    ipvs.source.mesh.loopback gateway
    ipvs.ip_forward.default 0
    ipvs.ip_forward.net-admin 1";

impl Swarm {
    /// Starts two services that Docker can run without IPVS.
    ///
    /// Each is in one network only. With a second one, such as `ingress`, the order of Docker's interfaces
    /// is a matter of chance, and so is the address that an application picks.
    pub fn start_applications(&self) {
        self.outside
            .start("httpd", "busybox httpd -f -p 0.0.0.0:8080 -h /var/lib/www");

        self.create_application(
            "pair",
            "--endpoint-mode dnsrr --network name=front,alias=public.example",
        );
        self.wait_for_tasks("pair");

        self.create_application(
            "single",
            "--endpoint-mode dnsrr --network front --publish mode=host,published=12000,target=8080",
        );
        self.wait_for_tasks("single");

        // The address of `single` is now between those of the replicas, so it shares a longer prefix with one
        // of them, which always comes first if glibc sorts them. An even number of replicas also reveals a
        // rotation that falls in step with musl's pairs of queries.
        self.sh("docker service update -d --no-resolve-image --replicas 2 pair");
        self.wait_for_tasks("pair");
    }

    pub fn observe_applications(&mut self) -> Observations {
        let replica = &self.containers("pair")[0];
        let single = &self.containers("single")[0];

        let mut seen = Observations::default();
        for (prefix, container, arguments) in [
            ("first-address.", single, "first-addresses pair"),
            ("forwarded.", single, "forwarded-names"),
            ("own-address.", replica, "own-address single"),
            ("own-address.", single, "own-address pair"),
        ] {
            seen.add_lines(prefix, &self.run_in_task(container, arguments));
        }

        let outgoing = format!("connect {} 8080 1", self.outside.addr);
        let host_port = format!("connect {} 12000 1", self.machine.addr);
        let loopback = "connect 127.0.0.1 12000 1";
        for (path, output) in [
            ("peer", self.run_in_task(replica, "connect single 8080 1")),
            ("outgoing", self.run_in_task(replica, &outgoing)),
            ("host-port.outside", run_on(&self.outside, &host_port)),
            ("host-port.loopback", run_on(&self.machine, loopback)),
            ("host-port.task", self.run_in_task(replica, &host_port)),
        ] {
            add_sources(&mut seen, &format!("source.{path}"), &output);
        }
        seen
    }

    /// Starts a service with a VIP and a port in the routing mesh, and then its clients.
    pub fn start_load_balancing(&self) {
        self.create_application(
            "servers",
            "--replicas 3 --network front --publish 12001:8080 --cap-add NET_ADMIN",
        );
        self.wait_for_tasks("servers");

        // The clients have only one first connection, so all replicas must be in service before it.
        let mesh = format!("connect {} 12001 20", self.machine.addr);
        self.outside.eventually(&format!(
            "test $({APPLICATION} {mesh} | grep replica | sort -u | wc -l) = 3"
        ));

        // Chance plays no part here. Docker counts the connections of the whole node, and we spread the
        // starting points so that any five tasks that start in a row cover three replicas.
        self.create_application("clients", "--replicas 6 --network front");
        self.wait_for_tasks("clients");
    }

    pub fn observe_load_balancing(&mut self) -> Observations {
        let clients = self.containers("clients");
        let server = &self.containers("servers")[0];
        let mut seen = Observations::default();

        let by_vip: String = clients
            .iter()
            .map(|client| self.run_in_task(client, "connect servers 8080 1"))
            .collect();
        seen.add("ipvs.first-connections.vip", &count_replicas(&by_vip));
        add_sources(&mut seen, "ipvs.source.vip", &by_vip);

        // Our mesh picks at random, and misses a replica in 60 connections with a probability below 10^-10.
        let mesh = format!("connect {} 12001 60", self.machine.addr);
        let by_mesh = run_on(&self.outside, &mesh);
        seen.add("ipvs.connections.mesh", &count_replicas(&by_mesh));
        add_sources(&mut seen, "ipvs.source.mesh.outside", &by_mesh);

        let by_loopback = run_on(&self.machine, "connect 127.0.0.1 12001 1");
        add_sources(&mut seen, "ipvs.source.mesh.loopback", &by_loopback);

        // Docker's tasks inherit this from the kernel's first namespace, which only this test controls.
        for (key, container) in [("default", &clients[0]), ("net-admin", server)] {
            let command = format!("docker exec {container} cat /proc/sys/net/ipv4/ip_forward");
            let value = self.run(&command).unwrap_or_default();
            seen.add(&format!("ipvs.ip_forward.{key}"), &value);
        }
        seen
    }

    /// The tasks borrow Python and glibc from the machine, and name their slot in each HTTP response.
    fn create_application(&self, name: &str, options: &str) {
        self.sh(&format!(
            "{CREATE} --name {name} {options} --env 'NAME={{{{.Task.Slot}}}}' \
             --mount type=bind,source=/usr,target=/usr,readonly \
             --mount type=bind,source=/root/application.py,target=/root/application.py,readonly probe"
        ));
    }

    fn run_in_task(&self, container: &str, arguments: &str) -> String {
        let command = format!("docker exec {container} {APPLICATION} {arguments}");
        output_of(&self.machine, &self.with_client(&command))
    }
}

fn run_on(machine: &Machine, arguments: &str) -> String {
    output_of(machine, &format!("{APPLICATION} {arguments}"))
}

/// A failure only leaves observations out, because the swarm may not have settled yet.
fn output_of(machine: &Machine, script: &str) -> String {
    let output = machine.run(script);
    if !output.succeeded {
        println!("{}$ {script}\n{}", machine.name, output.stderr);
    }
    output.stdout
}

/// Adds the source addresses in the output of `connect`.
fn add_sources(seen: &mut Observations, key: &str, output: &str) {
    for line in output.lines() {
        if let Some(source) = line.strip_prefix("source ") {
            seen.add(key, source);
        }
    }
}

/// Describes how many replicas have answered in the output of `connect`.
fn count_replicas(output: &str) -> String {
    let replicas: BTreeSet<&str> = output
        .lines()
        .filter(|line| line.starts_with("replica "))
        .collect();
    format!("{} replicas", replicas.len())
}

const APPLICATION: &str = "/usr/bin/python3 -S /root/application.py";
