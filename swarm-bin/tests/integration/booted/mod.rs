//! An ordinary week on an ordinary server: our package on a booted Debian 13, with its own Docker or Podman.

mod server;

use self::server::{Hardware, Server};
use crate::machine::{Machine, Site};

#[test(slow, root, programs("ssh", "curl", "ethtool"))]
fn docker_is_restarted_and_the_server_rebooted() {
    Week::begin(Hardware::Container, "docker").live(&[Week::restart_engine, Week::reboot]);
}

#[test(slow, root, programs("ssh", "curl", "ethtool"))]
fn a_server_with_podman_is_reconfigured_and_rebooted() {
    Week::begin(Hardware::Container, "podman").live(&[Week::reconfigure_network, Week::reboot]);
}

#[test(slow, root, programs("ssh", "curl", "ethtool"))]
#[ignore = "the long form: .ci/full runs it"]
fn a_week_with_docker() {
    Week::begin(Hardware::Container, "docker").live(ALL_STEPS);
}

#[test(slow, root, programs("ssh", "curl", "ethtool"))]
#[ignore = "the long form: .ci/full runs it"]
fn a_week_with_podman() {
    Week::begin(Hardware::Container, "podman").live(ALL_STEPS);
}

#[test(slow, root, programs("ssh", "curl", "ethtool", "qemu-system-x86_64"))]
#[ignore = "the long form: .ci/full runs it"]
fn a_week_in_a_virtual_machine_with_apparmor() {
    let week = Week::begin(Hardware::VirtualMachine, "docker");
    week.live(ALL_STEPS);

    let profile = week
        .server
        .sh("docker exec $(docker ps -qf name=week_any) cat /proc/1/attr/current");
    assert_eq!(profile, "docker-default (enforce)");
    assert_eq!(
        week.server
            .sh("journalctl --quiet --grep 'apparmor=.DENIED' || true"),
        ""
    );
}

/// The server is the manager and runs all containers. The peer is a worker without an engine, where clients connect.
///
/// With default settings, one of the two uses the fast path and the other does not.
struct Week {
    hardware: Hardware,
    server: Server,
    peer: Machine,
    engine: &'static str,
}

impl Week {
    fn begin(hardware: Hardware, engine: &'static str) -> Self {
        let site = Site::new();
        let peer = site.add_machine("peer", &[]);
        let server = Server::new(&site, hardware, engine);
        server.sh(&format!(
            "DOCKER_HOST= {engine} load --input busybox.tar; useradd --create-home --uid 1000 admin"
        ));
        server.install("1.0");

        server.sh("docker swarm init --advertise-addr eth0");
        let token = server.sh("docker swarm join-token -q worker");
        if hardware == Hardware::Container {
            peer.sh("ethtool -K eth1 tx-udp_tnl-segmentation off");
        }
        peer.start_daemon();
        peer.sh(&format!(
            "swarm-bin swarm join --token {token} {}",
            Server::ADDR
        ));

        server.write("/srv/serve.sh", include_str!("serve.sh"));
        server.write("stack.yml", include_str!("stack.yml"));
        server.sh("echo sesame | docker secret create word -
             docker stack deploy --detach=true --resolve-image never -c stack.yml week
             docker run -d --name standalone --network week_net --restart always --stop-signal KILL busybox sleep 99999");
        Self {
            hardware,
            server,
            peer,
            engine,
        }
    }

    fn live(&self, steps: &[fn(&Self)]) {
        self.expect_everything_to_work();
        for step in steps {
            step(self);
            self.expect_everything_to_work();
        }

        self.server.sh("touch /srv/go");
        self.server
            .eventually("docker service ls | grep 'week_unfinished.*1/1 completed'");
        assert_eq!(self.server.sh("cat /srv/unfinished"), "ran");
    }

    fn expect_everything_to_work(&self) {
        let Self { server, peer, .. } = self;
        server.eventually(&format!(
            "for name in {SERVERS}; do docker exec standalone timeout 9 wget -qO- $name/word | grep sesame; done"
        ));
        peer.consistently(&format!(
            "for port in 8001 8002 8003; do curl -fsS -m 9 {}:$port/word | grep sesame; done",
            peer.addr
        ));

        server.eventually(
            "docker service ls | grep 'week_finished.*1/1 completed'
             docker service ls | grep 'week_unfinished.* 1/1 (0/1 completed'",
        );
        assert_eq!(server.sh("cat /srv/finished"), "ran");

        // A container may not load eBPF programs, so there the peer is the fast one.
        let status = match self.hardware {
            Hardware::Container => "inactive",
            Hardware::VirtualMachine => "active",
        };
        server.eventually(&format!("docker info | grep 'Fast path: {status}'"));
        server.eventually(
            "swarm-bin doctor > report; grep 'fast path is active on 1 of 2 nodes' report",
        );

        // Tasks share a shim with their pause containers, and no shim is left without a container. The exact
        // number is not ours to decide: containerd starts a second shim if connecting to the first takes 100 ms.
        if self.engine == "docker" {
            server.eventually(
                "for shim in $(pgrep -x containerd-shim); do pgrep --parent $shim; done
                 shims=$(pgrep -cx containerd-shim)
                 test $shims -lt $(DOCKER_HOST= docker ps -q | wc -l)",
            );
        }
    }

    /// As an upgrade of the engine's package does.
    fn restart_engine(&self) {
        self.server
            .sh(&format!("systemctl restart {}", self.engine));
    }

    fn stop_engine_for_a_while(&self) {
        let Self { server, engine, .. } = self;
        server.sh(&format!("systemctl stop {engine}.socket {engine}.service"));
        server.eventually(
            "if swarm-bin doctor > report; then false; fi; grep 'systemctl start' report",
        );
        server.sh(&format!("systemctl start {engine}.socket {engine}.service"));
    }

    fn upgrade_package(&self) {
        let containers = self.server.sh(CONTAINERS);
        self.server.install("1.1");
        self.expect_everything_to_work();
        assert_eq!(self.server.sh(CONTAINERS), containers);
    }

    /// The new files are meant for the network cards, but match our links too.
    fn reconfigure_network(&self) {
        let server = &self.server;
        server.write(
            "/etc/systemd/network/20-wired.network",
            "[Match]\nType=ether bridge vxlan\n[Network]\nDHCP=yes\n",
        );
        server.write(
            "/etc/systemd/network/20-wired.link",
            "[Match]\nOriginalName=*\n[Link]\nAlias=wired\n",
        );
        server.sh(
            "netplan set 'ethernets.eth0.addresses=[192.168.98.50/24]'; netplan apply
             systemctl restart systemd-networkd systemd-resolved nftables
             docker service update --quiet --force --no-resolve-image week_any
             cd /sys/class/net; udevadm trigger --settle --action add $PWD/swarm-*",
        );

        // The type 3 is a MAC address that a program has chosen, which udev keeps even without our file.
        server.sh("cd /sys/class/net
             for link in vg.* ve.* swarm-*; do
                 networkctl list $link | grep unmanaged
                 test -z \"$(cat $link/ifalias)\"
                 grep -x 3 $link/addr_assign_type
             done");
    }

    /// logind deletes the shared memory of a user who has logged out, and the secret belongs to this one.
    fn log_out(&self) {
        self.server.log_in_and_out("admin");
        self.server
            .sh("docker cp $(docker ps -qf name=week_any):/etc/hostname copy");
    }

    fn reboot(&self) {
        self.server.sh("rm -f /srv/*.stops");
        self.server.reboot();
        for name in SERVERS.split(' ') {
            assert_eq!(
                self.server.sh(&format!("xargs < /srv/{name}.stops")),
                "signal clean",
                "{name}"
            );
        }
    }

    /// This leaves it to systemd to stop the tasks.
    fn reboot_without_daemon(&self) {
        self.server.sh("systemctl stop swarm-bin");
        self.server.reboot();
    }
}

const ALL_STEPS: &[fn(&Week)] = &[
    Week::restart_engine,
    Week::stop_engine_for_a_while,
    Week::upgrade_package,
    Week::reconfigure_network,
    Week::log_out,
    Week::reboot,
    Week::reboot_without_daemon,
];
/// The services are named after their restart conditions, or their mode.
const SERVERS: &str = "any on-failure global";
const CONTAINERS: &str = "docker inspect -f '{{.Name}} {{.State.Pid}}' $(docker ps -q) | sort";
