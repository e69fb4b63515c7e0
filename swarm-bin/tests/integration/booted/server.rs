//! A booted Debian 13 that is administered over SSH.

use std::rc::Rc;
use std::time::Duration;

use nix::mount::{MsFlags, mount};
use test_harness::runtime_layer;

use crate::machine::{Machine, Site};
use crate::package;

#[derive(Clone, Copy, Eq, PartialEq)]
pub enum Hardware {
    /// Fast, but with this computer's kernel and without AppArmor.
    Container,
    VirtualMachine,
}

pub struct Server {
    /// Runs the container or the emulator, and the SSH client.
    host: Machine,
    cgroup: String,
}

impl Server {
    pub const ADDR: &str = "192.168.99.50";

    /// Boots a fresh installation on which only this engine runs.
    pub fn new(site: &Rc<Site>, hardware: Hardware, engine: &str) -> Self {
        let (layer, power) = match hardware {
            Hardware::Container => ("debian", include_str!("container.sh")),
            Hardware::VirtualMachine => ("debian-vm", include_str!("virtual_machine.sh")),
        };

        // A machine may hide the folder of the layers. The test has its own mounts, so it can borrow another one.
        let none = None::<&str>;
        mount(
            Some(&runtime_layer(layer)),
            "/mnt",
            none,
            MsFlags::MS_BIND,
            none,
        )
        .unwrap();

        let host = site.add_machine("host", &[]);
        host.write("/run/provision.sh", include_str!("provision.sh"));
        host.write("/run/power.sh", power);
        host.sh(&format!("LAYER=/mnt ENGINE={engine} sh /run/provision.sh"));

        let cgroup = host.create_cgroup();
        let server = Self { host, cgroup };
        server.power_on();
        server
    }

    /// Installs the program under test as this version of the package.
    pub fn install(&self, version: &str) {
        let directory = tempfile::tempdir_in("/tmp").unwrap();
        let package = package::build(version, directory.path());
        self.host
            .sh(&format!("ssh server 'cat > package.deb' < {package}"));
        self.sh("dpkg --install package.deb; rm package.deb");
    }

    pub fn reboot(&self) {
        // The shutdown can end the session before `systemctl` has returned.
        self.host
            .run("ssh server systemctl reboot || true; ssh -O exit server");
        self.host.eventually_within(
            TIMEOUT,
            "sleep 0.5; test ! -e /proc/$(cat /run/power.started)",
        );
        self.power_on();
    }

    pub fn log_in_and_out(&self, user: &str) {
        self.host
            .sh(&format!("ssh {user}@server loginctl show-user {user}"));
        self.eventually(&format!("! loginctl show-user {user}"));
    }

    pub fn write(&self, path: &str, content: &str) {
        self.host.write("/run/upload", content);
        self.host
            .sh(&format!("ssh server 'cat > {path}' < /run/upload"));
    }

    /// Runs a script as root. Its `docker` command talks to our daemon.
    pub fn sh(&self, script: &str) -> String {
        self.host.sh(&over_ssh(script))
    }

    #[track_caller]
    pub fn eventually(&self, script: &str) -> String {
        // The pause leaves the CPU to the server.
        let script = format!("{} || {{ sleep 1; false; }}", over_ssh(script));
        self.host.eventually_within(TIMEOUT, &script)
    }

    fn power_on(&self) {
        let power = format!("CGROUP={} sh /run/power.sh", self.cgroup);
        self.host.start("power", &power);
        self.eventually("systemctl is-active multi-user.target");
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The machine checks its logs for panics, and prints them if the test has failed.
        self.host
            .run("timeout 30 ssh server journalctl -t swarm-bin -t systemd -t dockerd > /var/log/journal.log");
        self.host.remove_cgroup(&self.cgroup);
    }
}

fn over_ssh(script: &str) -> String {
    let quoted = script.replace('\'', r"'\''");
    format!("ssh server 'set -e; export DOCKER_HOST=unix:///run/swarm-bin.sock; {quoted}'")
}

const TIMEOUT: Duration = Duration::from_secs(60);
