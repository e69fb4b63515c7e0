//! Machines with container runtimes, for tests that need root.
//!
//! A machine has its own network, processes and files, so all programs use their default paths,
//! and nothing changes this computer.
//!
//! ```text
//!   /usr, /etc                     this computer's files, the layers of dev/scripts/runtimes, swarm-bin
//!   /opt, /root, /var/lib, …       empty at first
//!   /run                           empty after each boot
//!   /var/lib/busybox.tar           the image `busybox`; Podman has loaded it
//!   /var/lib/www                   for `httpd`, also in the image: "$NAME answers CLIENT-ADDRESS"
//!   /var/log/NAME.log              the output of `Machine::start`; a failed test prints it
//! ```
//!
//! Control groups are read-only, so containers have no limits. Only the machines of one [`Site`]
//! reach each other.

mod engine;
mod load;

use std::cell::{Cell, RefCell};
use std::fs;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use overlay_lab::Lab;
use tempfile::TempDir;
use test_cluster::{Isolation, SubprocessNode};
use test_harness::{assert_no_panic, require_program, runtime_layer, wait_for, wait_until_stable};

pub use self::engine::{docker_layer, engine_api_version};
use crate::common::{CommandOutput, assert_no_panics_in_demos, entries};

/// A switch for machines, and the memory that holds their disks.
pub struct Site {
    lab: RefCell<Lab>,
    disks: TempDir,
    machines: Cell<u8>,
}

/// A running machine with the interface `eth1`. Dropping it ends all its processes.
pub struct Machine {
    pub name: String,
    pub addr: String,
    layers: Vec<String>,
    node: SubprocessNode,
    site: Rc<Site>,
}

impl Site {
    /// Needs `#[test(root)]`, which gives the test its own mounts.
    pub fn new() -> Rc<Self> {
        require_program("nsenter");

        // Machines hide most other folders. The computer's file system may not support overlays.
        let disks = tempfile::tempdir_in("/tmp").unwrap();
        let tmpfs = Some("tmpfs");
        mount(tmpfs, disks.path(), tmpfs, MsFlags::empty(), None::<&str>).unwrap();

        Rc::new(Self {
            lab: RefCell::new(Lab::new().unwrap()),
            disks,
            machines: Cell::new(0),
        })
    }

    /// Boots a machine with these layers of `dev/scripts/runtimes`, besides `base`. The first
    /// machine has the address 192.168.99.1.
    pub fn add_machine(self: &Rc<Self>, name: &str, layers: &[&str]) -> Machine {
        self.machines.set(self.machines.get() + 1);
        let addr = [192, 168, 99, self.machines.get()].into();
        let layers: Vec<String> = layers
            .iter()
            .map(|&layer| match layer {
                "docker" => docker_layer(),
                "docker20" => "docker".to_owned(),
                _ => layer.to_owned(),
            })
            .collect();
        let isolation = Isolation::Files {
            layers: layers
                .iter()
                .map(String::as_str)
                .chain(["base"])
                .map(runtime_layer)
                .collect(),
            swarm_bin: env!("CARGO_BIN_EXE_swarm-bin").into(),
        };

        let mut lab = self.lab.borrow_mut();
        Machine {
            node: SubprocessNode::boot(&mut lab, self.disks.path(), name, addr, isolation).unwrap(),
            name: name.to_owned(),
            addr: addr.to_string(),
            layers,
            site: Rc::clone(self),
        }
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        let _ = umount2(self.disks.path(), MntFlags::MNT_DETACH);
    }
}

impl Machine {
    /// The machine's first process, through which `nsenter` finds its namespaces.
    pub fn init_pid(&self) -> u32 {
        self.node.init_pid()
    }

    /// Runs a shell script in `/root`. It ends at the first command that fails.
    pub fn run(&self, script: &str) -> CommandOutput {
        CommandOutput::run(&mut self.node.shell(&format!("cd; {script}")))
    }

    /// Runs a script that must succeed. Returns its output without the last line break.
    pub fn sh(&self, script: &str) -> String {
        println!("{}$ {script}", self.name);
        self.run(script).expect_success().trim_end().to_owned()
    }

    /// Waits until a script that checks a result succeeds several times in a row.
    #[track_caller]
    pub fn consistently(&self, script: &str) {
        wait_until_stable(&format!("{}$ {script}", self.name), TIMEOUT, 3, || {
            let output = self.run(script);
            output
                .succeeded
                .then_some(())
                .ok_or(output.stdout + &output.stderr)
        });
    }

    /// Waits until a script [consistently](Self::consistently) prints this text.
    #[track_caller]
    pub fn expect_output(&self, script: &str, text: &str) {
        self.consistently(&format!(
            "output=$({script}); echo \"$output\"; test \"$output\" = '{text}'"
        ));
    }

    /// Waits for a precondition: repeats a script until it succeeds once, and returns its output.
    #[track_caller]
    pub fn eventually(&self, script: &str) -> String {
        self.eventually_within(TIMEOUT, script)
    }

    /// Like [`eventually`](Self::eventually), with another timeout.
    #[track_caller]
    pub fn eventually_within(&self, timeout: Duration, script: &str) -> String {
        let mut last_error = String::new();
        wait_for(&format!("{}$ {script}", self.name), timeout, || {
            let output = self.run(script);
            if output.succeeded {
                return Some(output.stdout.trim_end().to_owned());
            }

            let error = output.stdout + &output.stderr;
            if error != last_error {
                println!("{}$ {script}\n  not yet: {}", self.name, error.trim_end());
                last_error = error;
            }
            None
        })
    }

    /// Starts a command in the background, under a name for [`stop`](Self::stop) and for its log.
    pub fn start(&self, name: &str, command: &str) {
        self.sh(&format!(
            "{command} >> /var/log/{name}.log 2>&1 & echo $! > /run/{name}.started"
        ));
    }

    /// Sends a signal, such as `TERM`, to a command of [`start`](Self::start) and waits for its end.
    pub fn stop(&self, name: &str, signal: &str) {
        self.sh(&format!("kill -{signal} $(cat /run/{name}.started)"));
        self.eventually(&format!("test ! -e /proc/$(cat /run/{name}.started)"));
        self.sh(&format!("rm /run/{name}.started"));
    }

    /// Starts `swarm-bin daemon` under the name `daemon`, and waits until it answers.
    pub fn start_daemon(&self) {
        self.start("daemon", "swarm-bin daemon");
        self.eventually("swarm-bin info");
    }

    /// Hides the current `swarm-bin` behind another build, until [`upgrade_daemon`](Self::upgrade_daemon).
    pub fn install_until_upgrade(&self, program: &Path) {
        fs::copy(program, self.path("/run/before")).unwrap();
        self.sh("mount --bind /run/before /usr/local/bin/swarm-bin");
    }

    /// Restarts the daemon with the current `swarm-bin`.
    pub fn upgrade_daemon(&self) {
        self.sh("test ! -e /run/before || umount --lazy /usr/local/bin/swarm-bin");
        self.stop("daemon", "TERM");
        self.start_daemon();
    }

    /// Creates or replaces a file of the machine, and its folders.
    pub fn write(&self, path: &str, content: &str) {
        let path = self.path(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    /// The path at which the test finds a file of the machine.
    pub fn path(&self, path: &str) -> PathBuf {
        self.node.path(path)
    }

    /// Cuts the power and boots again: processes, `/run`, the kernel's network configuration and
    /// the boot ID are lost. Starts no daemon.
    pub fn reboot(&mut self) {
        println!("{}: reboot", self.name);
        self.node.reboot(&mut self.site.lab.borrow_mut()).unwrap();
    }

    /// Creates a writable control group for a nested systemd, and returns its path. It is below the test's own, so the
    /// test's resource limits still apply.
    pub fn create_cgroup(&self) -> String {
        self.sh(
            "mkdir /run/cgroup; unshare --cgroup mount -t cgroup2 cgroup2 /run/cgroup
             group=$(mktemp -d /run/cgroup/systemd-test.XXXXXX); chmod 755 $group; echo $group",
        )
    }

    /// Kills the processes of such a group and removes it, because it would outlive the machine.
    pub fn remove_cgroup(&self, path: &str) {
        self.run(&format!(
            "echo 1 > {path}/cgroup.kill
             for attempt in $(seq 100); do find {path} -type d -delete && break; sleep 0.1; done"
        ));
    }

    /// The name and the content of each file in `/var/log`.
    fn logs(&self) -> impl Iterator<Item = (String, String)> {
        entries(&self.node.dir.join("own/var/log")).map(|file| {
            let name = format!("{}: {}", self.name, file.file_name().unwrap().display());
            let bytes = fs::read(&file).unwrap_or_default();
            (name, String::from_utf8_lossy(&bytes).into_owned())
        })
    }
}

impl Drop for Machine {
    /// Checks at the end of every test that no daemon has panicked or exited unexpectedly.
    fn drop(&mut self) {
        if std::thread::panicking() {
            for (name, log) in self.logs() {
                println!("== {name}\n{log}");
            }
            return;
        }

        for (name, log) in self.logs() {
            assert_no_panic(&name, &log);
        }
        assert_no_panics_in_demos(&self.node.dir.join("own/var/tmp/user"));

        let is_running =
            "test ! -e /run/daemon.started || test -e /proc/$(cat /run/daemon.started)";
        assert!(
            self.run(is_running).succeeded,
            "the daemon of {} has exited",
            self.name
        );
    }
}

const TIMEOUT: Duration = Duration::from_secs(40);

#[test(slow, root)]
fn a_machine_keeps_only_its_disk_in_a_reboot_and_shares_no_files() {
    let site = Site::new();
    let mut first = site.add_machine("first", &["podman4"]);
    let second = site.add_machine("second", &[]);
    let files = "/etc/marker /usr/bin/marker /opt/marker /var/lib/marker";
    let boot_id = first.sh("cat /proc/sys/kernel/random/boot_id");
    first.sh(&format!("touch {files} /run/marker"));
    first.sh("podman run -d --name web -p 80:80 busybox httpd -f -h /bin");
    second.eventually("timeout 2 busybox wget -q -O /dev/null http://192.168.99.1/sh");

    first.reboot();

    first.sh(&format!("ls {files}; test ! -e /run/marker"));
    assert_ne!(first.sh("cat /proc/sys/kernel/random/boot_id"), boot_id);
    assert_eq!(first.sh("podman ps -q; ls /sys/class/net"), "eth1\nlo");
    for file in files.split(' ') {
        assert!(!second.path(file).exists() && !Path::new(file).exists());
    }
}
