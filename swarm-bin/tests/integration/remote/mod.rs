//! The API over TCP, TLS and SSH, and its clients there.

mod access;
mod hostile;
mod streams;
mod tls_files;

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use overlay_linux::userns::{Namespaces, unshare};
use tempfile::TempDir;
use test_harness::wait_until;

use crate::common::{BackgroundCommand, CommandOutput};

/// A manager in the test's own network namespace. It listens on a unix socket and on [`PORT`].
struct Daemon {
    pid: u32,
    process: Option<BackgroundCommand>,
    /// The working directory and home of all commands, with the certificates.
    dir: TempDir,
}

impl Daemon {
    fn start(options: &str) -> Self {
        unshare(Namespaces::NETWORK).unwrap();
        let mut daemon = Self {
            pid: 0,
            process: None,
            dir: tempfile::tempdir().unwrap(),
        };
        daemon
            .shell("ip link set lo up && ip link add eth0 up type veth peer name eth1")
            .expect_success();
        daemon
            .shell("ip address add 192.0.2.1/24 dev eth0 && ip link set eth1 up")
            .expect_success();
        daemon.shell(&certificate_commands()).expect_success();

        let line = format!(
            "exec swarm-bin daemon --data-dir data --pidfile pid -H unix://$PWD/sock {options}"
        );
        daemon.process = Some(BackgroundCommand::start(&mut daemon.command(&line)));
        wait_until("the daemon listens", TIMEOUT, || {
            daemon.process.as_mut().unwrap().expect_running();
            let text = fs::read_to_string(daemon.dir.path().join("pid")).unwrap_or_default();
            daemon.pid = text.trim().parse().unwrap_or(0);
            daemon.pid != 0
        });

        daemon
            .shell("swarm-bin -H unix://$PWD/sock swarm init --advertise-addr eth0")
            .expect_success();
        daemon
    }

    fn socket(&self) -> PathBuf {
        self.dir.path().join("sock")
    }

    fn shell(&self, line: &str) -> CommandOutput {
        CommandOutput::run(&mut self.command(line))
    }

    /// A shell command that finds `swarm-bin`, and has no settings of the user.
    fn command(&self, line: &str) -> Command {
        let program = PathBuf::from(env!("CARGO_BIN_EXE_swarm-bin"));
        let search_path = std::env::var("PATH").unwrap();

        let mut command = Command::new("sh");
        command
            .args(["-ec", line])
            .current_dir(&self.dir)
            .env_clear();
        command.env("HOME", self.dir.path());
        command.env(
            "PATH",
            format!("{}:{search_path}", program.parent().unwrap().display()),
        );
        command
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        if let Some(mut process) = self.process.take() {
            if !std::thread::panicking() {
                process.expect_running();
            }
            process.kill();
        }
    }
}

/// The commands of the handbook that create certificates.
fn certificate_commands() -> String {
    let handbook = fs::read_to_string(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../docs/handbook/machines.md"
    ));
    let handbook = handbook.unwrap();
    let block = handbook
        .split("```")
        .find(|block| block.contains("openssl req"));
    block.unwrap().strip_prefix("sh").unwrap().to_owned()
}

const PORT: u16 = 2376;
const WITH_TLS: &str =
    "-H tcp://0.0.0.0:2376 --tlsverify --tlscacert ca.pem --tlscert node.pem --tlskey node-key.pem";
const TLS_CLIENT: &str =
    "-H tcp://192.0.2.1:2376 --tlsverify --tlscacert ca.pem --tlscert cert.pem --tlskey key.pem";
const TIMEOUT: Duration = Duration::from_secs(20);
