//! A [`Machine`] that boots the real systemd with the package's unit.

use std::rc::Rc;

use crate::machine::{Machine, Site};

pub struct Server {
    /// Shares `/etc` and `/var` with the booted system, and outlives its shutdown.
    pub machine: Machine,
    cgroup: String,
}

impl Server {
    pub fn new(site: &Rc<Site>, name: &str) -> Self {
        let machine = site.add_machine(name, &[]);
        for unit in ["swarm-bin.service", "swarm-bin-drain.service"] {
            let path = format!("{}/../contrib/debian/{unit}", env!("CARGO_MANIFEST_DIR"));
            let content = std::fs::read_to_string(path).unwrap();
            machine.write(&format!("/root/{unit}"), &content);
        }
        machine.write("/root/power.sh", include_str!("power.sh"));
        machine.run(include_str!("install.sh")).expect_success();

        let cgroup = machine.create_cgroup();
        let server = Self { machine, cgroup };
        server.power_on();
        server
    }

    pub fn power_on(&self) {
        let Self { machine, cgroup } = self;
        machine.eventually(&format!("find {cgroup} -mindepth 1 -type d -delete"));
        machine.start(
            "power",
            &format!("CGROUP={cgroup} sh /root/power.sh on {}", machine.addr),
        );
        self.eventually("systemctl is-active swarm-bin; journalctl --flush");
    }

    /// Starts `poweroff` or `reboot`, and waits until systemd has exited.
    pub fn shut_down(&self, how: &str) {
        // The shutdown can kill `systemctl` before it exits.
        let command =
            format!("systemctl start --no-block --job-mode=replace-irreversibly {how}.target");
        self.machine.run(&inside(&command));
        self.machine
            .eventually("test ! -e /proc/$(cat /run/power.started)");
    }

    pub fn sh(&self, script: &str) -> String {
        self.machine.sh(&inside(script))
    }

    #[track_caller]
    pub fn eventually(&self, script: &str) -> String {
        self.machine.eventually(&inside(script))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The machine checks its logs for panics, and prints them if the test has failed.
        self.machine
            .run("journalctl --directory /var/log/journal > /var/log/journal.log");
        self.machine.remove_cgroup(&self.cgroup);
    }
}

fn inside(script: &str) -> String {
    let quoted = script.replace('\'', r"'\''");
    format!("nsenter -t \"$(cat /root/init.pid)\" -a sh -ec '{quoted}'")
}
