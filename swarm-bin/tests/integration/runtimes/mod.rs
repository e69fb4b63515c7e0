//! Containers of real runtimes on two machines, connected by the CNI and netavark plugins.

mod containerd;
mod guide;
mod nomad;
mod podman;
mod week;

use std::collections::BTreeSet;
use std::time::Duration;

use test_harness::wait_until;

use crate::machine::{Machine, Site};

/// A web server that answers with the variable `NAME` and the client's address.
pub const SERVER: &str = "httpd -f -p 0.0.0.0:80 -h /var/lib/www";

/// Two machines with a runtime, and one without.
struct Hosts {
    /// The manager, 192.168.99.1.
    host1: Machine,
    /// A worker, 192.168.99.2.
    host2: Machine,
    /// Outside of the swarm, 192.168.99.3.
    client: Machine,
}

impl Hosts {
    /// Boots the machines. They run no daemon.
    fn boot(runtime: &str) -> Self {
        let site = Site::new();
        Self {
            host1: site.add_machine("host1", &[runtime]),
            host2: site.add_machine("host2", &[runtime]),
            client: site.add_machine("client", &[]),
        }
    }

    /// Boots the machines, and creates a swarm without networks.
    fn with_swarm(runtime: &str) -> Self {
        let hosts = Self::boot(runtime);
        hosts.form_swarm();
        hosts
    }

    fn form_swarm(&self) {
        for node in self.nodes() {
            node.start_daemon();
        }

        self.host1.sh("swarm-bin swarm init --advertise-addr eth1");
        let token = self.host1.sh("swarm-bin swarm join-token -q worker");
        let join = format!("swarm-bin swarm join --token {token} 192.168.99.1:2377");
        self.host2.sh(&join);
    }

    const fn nodes(&self) -> [&Machine; 2] {
        [&self.host1, &self.host2]
    }

    /// Creates an attachable network with these flags, and installs it on both nodes.
    fn add_network(&self, name: &str, flags: &str) {
        let create = format!("swarm-bin network create --attachable {flags} {name}");
        self.host1.sh(&create);
        for node in self.nodes() {
            node.sh(&format!("swarm-bin plugins install {name}"));
        }
    }

    /// Creates a service without tasks in the network `app`, which publishes port 80 as 8080.
    fn add_service(&self, name: &str) {
        self.host1.sh(&format!(
            "swarm-bin service create --name {name} --network app --attachable -p 8080:80"
        ));
    }

    /// Waits until the published port of both nodes leads to exactly these members, which see the
    /// client's address.
    #[track_caller]
    fn expect_published(&self, members: &[&str]) {
        let answers: Vec<String> = members
            .iter()
            .map(|member| format!("{member} answers 192.168.99.3"))
            .collect();
        for node in self.nodes() {
            let url = format!("http://{}:8080", node.addr);
            expect_answers(&self.client, "busybox", &url, &answers);
        }
    }

    /// Returns the VXLAN packets that pass between the nodes during `traffic`, as text.
    fn capture(&self, traffic: impl FnOnce()) -> String {
        let host = &self.host2;
        host.sh("rm -f /var/log/tcpdump.log");
        host.start(
            "tcpdump",
            "tcpdump -Z root -i eth1 --immediate-mode -U -w /run/wire.pcap udp port 4789",
        );
        host.eventually("grep listening /var/log/tcpdump.log");

        traffic();

        // A packet that follows the traffic shows that tcpdump has written all of it.
        let last = "bash -c 'echo end-of-capture > /dev/udp/192.168.99.2/4789'";
        self.client.sh(last);
        host.eventually("grep -a -q end-of-capture /run/wire.pcap");
        host.stop("tcpdump", "TERM");
        host.sh("tcpdump -Z root -n -A -r /run/wire.pcap host 192.168.99.1")
    }

    /// Checks that the swarm and the kernels have forgotten all containers. Removes the networks
    /// and services.
    fn expect_nothing_left(&self) {
        for node in self.nodes() {
            node.eventually("swarm-bin attachment ls --json | grep -F -x '[]'");
        }

        // The manager refuses to remove a network that has attachments.
        let manager = &self.host1;
        manager
            .sh("swarm-bin service ls | awk 'NR > 1 { print $2 }' | xargs -r swarm-bin service rm");
        manager.eventually(
            "swarm-bin network ls | awk '$3 == \"overlay\" && $2 != \"ingress\" { print $2 }' \
             | xargs -r swarm-bin network rm",
        );
        manager.sh("swarm-bin ipam audit");

        // A namespace has an ID here for as long as it exists, if it ever had a link to this host.
        // The switch remains, and the host itself.
        for node in self.nodes() {
            node.sh("ip netns attach host 1");
            node.eventually("ip netns list-id; test $(ip netns list-id | grep -c -v host) = 1");

            // The tunnels of encrypted networks are veth pairs too, and belong to the node.
            node.eventually(
                "! ip -o link show type veth | grep -Ev ': (eth1@|swarm-|ov[0-9a-f]{6})'",
            );
            node.eventually("! nft --stateless list ruleset | grep -w -e 8080 -e 8081");
        }
    }
}

/// Waits until 20 requests in a row succeed and get exactly these answers. `busybox` is the command
/// that runs busybox in the client.
#[track_caller]
pub fn expect_answers(host: &Machine, busybox: &str, url: &str, answers: &[impl AsRef<str>]) {
    let expected: BTreeSet<&str> = answers.iter().map(AsRef::as_ref).collect();
    let script =
        format!("{busybox} sh -ec 'for i in $(seq 20); do timeout 5 wget -qO- {url}; done'");

    let what = format!("{}: {url} answers {expected:?}", host.name);
    wait_until(&what, Duration::from_secs(40), || {
        let output = host.eventually(&script);
        let found: BTreeSet<&str> = output.lines().collect();
        println!("{}: {url}: {found:?}", host.name);
        found == expected
    });
}
