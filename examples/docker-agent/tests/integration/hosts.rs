//! Two simulated hosts, each with its own Docker Engine.

use std::{env, fs, thread, time::Duration};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use overlay_lab::Lab;
use tempfile::TempDir;
use test_cluster::{Isolation, SubprocessNode};
use test_harness::{runtime_layer, wait_for};

pub(crate) struct Site {
    lab: Lab,
    disks: TempDir,
}

pub(crate) struct Host(SubprocessNode);

impl Site {
    pub(crate) fn new() -> Self {
        // The computer's file system may not support overlays.
        let disks = tempfile::tempdir_in("/tmp").unwrap();
        let tmpfs = Some("tmpfs");
        mount(tmpfs, disks.path(), tmpfs, MsFlags::empty(), None::<&str>).unwrap();
        Self {
            lab: Lab::new().unwrap(),
            disks,
        }
    }

    /// Boots the host 192.168.99.`number`, with a running engine and the image `busybox`.
    pub(crate) fn add_host(&mut self, number: u8) -> Host {
        let engine = env::var("TEST_ENGINE").unwrap_or_else(|_| "docker-stable".to_owned());
        let isolation = Isolation::Files {
            layers: vec![runtime_layer(&engine), runtime_layer("base")],
            swarm_bin: env!("CARGO_BIN_EXE_docker-agent").into(),
        };
        let name = format!("host{number}");
        let addr = [192, 168, 99, number].into();
        let node = SubprocessNode::boot(&mut self.lab, self.disks.path(), &name, addr, isolation);

        let host = Host(node.unwrap());
        host.sh("ln -s swarm-bin /usr/local/bin/docker-agent");
        host.start_engine();
        host.sh("docker load -i /var/lib/busybox.tar");
        host
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        let _ = umount2(self.disks.path(), MntFlags::MNT_DETACH);
    }
}

impl Host {
    /// Runs a script that must succeed, and returns its output.
    #[track_caller]
    pub(crate) fn sh(&self, script: &str) -> String {
        self.run(script).expect(script)
    }

    /// Repeats a script until it succeeds.
    #[track_caller]
    pub(crate) fn eventually(&self, script: &str) -> String {
        wait_for(script, Duration::from_secs(60), || self.run(script).ok())
    }

    /// Starts a command in the background. It writes to `/run/NAME.out` and `/run/NAME.log`.
    pub(crate) fn start(&self, name: &str, command: &str) {
        self.sh(&format!(
            "{command} > /run/{name}.out 2>> /run/{name}.log & echo $! > /run/{name}.started"
        ));
    }

    pub(crate) fn stop(&self, name: &str, signal: &str) {
        self.sh(&format!("kill -{signal} $(cat /run/{name}.started)"));
        self.eventually(&format!("test ! -e /proc/$(cat /run/{name}.started)"));
    }

    pub(crate) fn start_engine(&self) {
        self.start("engine", "dockerd --log-level warn --group nogroup");
        self.eventually("docker info");
    }

    pub(crate) fn set_plan(&self, plan: &str) {
        fs::write(self.0.path("/run/plan.json"), plan).unwrap();
    }

    fn run(&self, script: &str) -> Result<String, String> {
        let output = self.0.shell(script).output().unwrap();
        if !output.status.success() {
            return Err(format!("{output:?}"));
        }
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if thread::panicking() {
            let logs = self.run("tail -n 40 /run/*.log");
            eprintln!("{}: {}", self.0.name, logs.unwrap_or_default());
        }
    }
}
