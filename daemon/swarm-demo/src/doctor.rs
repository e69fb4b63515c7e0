//! `swarm-bin doctor`: checks the daemon's swarm or, if there is none, whether this machine can run one.

use std::io;
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use nix::unistd::geteuid;
use overlay_linux::userns::{self, Namespaces, unshare};
use overlay_linux::{mount, process};
use serde::{Deserialize, Serialize};
use swarm_api::SystemInfo;
use swarm_client::api::{ApiError, Client, with_own_commands};
use swarm_client::cli::{SwarmCheck, describe_engine};
use swarm_client::daemon_address::DaemonAddress;
use swarm_client::out;
use swarm_client::table::Table;
use swarm_diagnosis::wording::explain_kernel_failures;
use swarm_node::unstable::check_docker_bridge_rules;
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;

/// Checks the swarm, or this machine, and suggests fixes
///
/// If the daemon is in a swarm, this asks every node about blocked ports, MTU problems, and faults on its host or
/// in its tasks. It works from any node, and exits with 1 if it finds a problem or the daemon has stopped.
///
/// Otherwise it tests this machine's kernel in temporary namespaces, and exits with 0 if the demo can run.
#[derive(Clone, Copy, Debug, clap::Args)]
#[command(after_long_help = "Examples:
  swarm-bin doctor
  swarm-bin doctor --json | jq -r '.findings[].problem'
  swarm-bin doctor --computer")]
pub struct DoctorArgs {
    /// Checks this machine, even if it is in a swarm
    #[arg(long)]
    computer: bool,
    /// Prints JSON: an object for a swarm, a list for this machine
    #[arg(long)]
    json: bool,
}

/// Runs the checks that change the namespaces of their process (internal)
///
/// Prints each result as a line of JSON.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct ProbeArgs {
    /// Only mounts /proc; the exit code is 0 if that succeeds
    #[arg(long)]
    mount_proc: bool,
}

/// The result of a check.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
struct CheckResult {
    name: String,
    passed: bool,
    /// Whether the demo needs it.
    required: bool,
    /// After a failure, the reason and the remedy.
    note: String,
}

impl CheckResult {
    /// The result of a check that the demo does not need.
    const fn optional(name: String, passed: bool, note: String) -> Self {
        Self {
            name,
            passed,
            required: false,
            note,
        }
    }
}

impl DoctorArgs {
    /// Runs all checks and prints their results.
    pub fn run(self, daemon: DaemonAddress) -> ExitCode {
        let swarm = if self.computer {
            None
        } else {
            check_swarm(daemon.clone())
        };
        let is_healthy = match swarm {
            Some(swarm) => self.print_swarm(&swarm),
            None => self.check_computer(daemon),
        };

        if is_healthy {
            ExitCode::SUCCESS
        } else {
            ExitCode::FAILURE
        }
    }

    /// Returns whether the swarm is healthy.
    fn print_swarm(self, swarm: &SwarmCheck) -> bool {
        if self.json {
            out::line(swarm.to_json());
        } else {
            out::line(swarm);
        }
        swarm.is_healthy()
    }

    /// Returns whether the demo can run.
    fn check_computer(self, daemon: DaemonAddress) -> bool {
        let mut results = vec![check_root()];
        results.extend(run_probe());
        results.extend(check_firewall());
        results.extend(check_daemon(daemon).unwrap_or_default());

        if self.json {
            out::line(serde_json::to_string(&results).unwrap_or_default());
        } else {
            out::line(format_results(&results));
        }

        can_run_demo(&results)
    }
}

impl ProbeArgs {
    /// Runs the checks. Call this while the process is still single-threaded, or it cannot enter a user namespace.
    pub fn run(self) -> ExitCode {
        if self.mount_proc {
            return if mount_proc().is_ok() {
                ExitCode::SUCCESS
            } else {
                ExitCode::FAILURE
            };
        }

        // Neither root's demo nor its daemon is in a user namespace, where the kernel allows less.
        if swarm_node::check_privileges().is_err() {
            let entered = userns::enter_as_root().map(|()| "the demo needs no root".to_owned());
            print_result(
                "user namespaces",
                true,
                entered.map_err(|error| error.to_string()),
            );
        }

        let created = unshare(
            Namespaces::NETWORK | Namespaces::MOUNT | Namespaces::HOSTNAME | Namespaces::IPC,
        );
        let in_namespaces = created.is_ok();
        print_result(
            "namespaces for network, mounts, host name, IPC",
            true,
            explain_namespaces(created),
        );

        // The remaining checks need namespaces too, so they would only repeat this failure.
        if !in_namespaces {
            return ExitCode::SUCCESS;
        }

        print_result(
            "links, firewall rules and sockets of a node",
            true,
            check_kernel(),
        );

        // This check comes last, because a process whose children are in another PID namespace cannot start threads.
        let created = unshare(Namespaces::PID);
        let has_pid_namespace = created.is_ok();
        print_result("PID namespace", true, explain_namespaces(created));
        if has_pid_namespace {
            print_result("/proc in a PID namespace", true, check_proc());
        }
        ExitCode::SUCCESS
    }
}

fn check_root() -> CheckResult {
    let passed = geteuid().is_root();
    let note = if passed {
        "this machine can be a swarm node"
    } else {
        "needed only for `swarm-bin daemon` outside the demo: run it with sudo"
    };
    CheckResult::optional("root".to_owned(), passed, note.to_owned())
}

/// `None` if the firewall cannot be read, as without root.
fn check_firewall() -> Option<CheckResult> {
    let finding = check_docker_bridge_rules().ok()?;
    let note = finding
        .as_ref()
        .map(ToString::to_string)
        .unwrap_or_default();

    let name = "firewall rules for Docker's bridge".to_owned();
    Some(CheckResult::optional(name, finding.is_none(), note))
}

/// `None` if no daemon runs there, or if it is not in a swarm.
fn check_swarm(address: DaemonAddress) -> Option<SwarmCheck> {
    runtime()?.block_on(SwarmCheck::run(&Client::verified(address)))
}

fn runtime() -> Option<Runtime> {
    Builder::new_current_thread().enable_all().build().ok()
}

/// Checks the daemon at `address` and its container engine. A daemon that is not running is reported as such, and
/// `None` means that we could not start the runtime to ask it.
fn check_daemon(address: DaemonAddress) -> Option<Vec<CheckResult>> {
    let name = format!("daemon at {address}");
    let client = Client::verified(address);

    let answer = runtime()?
        .block_on(async { timeout(DAEMON_TIMEOUT, client.get_as::<SystemInfo>("/info")).await });
    let Ok(info) = answer else {
        let note = format!("no answer within {DAEMON_TIMEOUT:?}; see its log");
        return Some(vec![CheckResult::optional(name, false, note)]);
    };
    if let Err(error @ ApiError::ForeignEngine { .. }) = &info {
        return Some(vec![CheckResult::optional(name, false, error.to_string())]);
    }

    let Ok(info) = info else {
        let note = "not running, so no swarm was checked; the demo does not need it".to_owned();
        return Some(vec![CheckResult::optional(name, false, note)]);
    };

    let warnings = info.warnings.iter().map(String::as_str);
    let problems: Vec<&str> = warnings
        .chain([info.swarm.error.as_str()])
        .filter(|text| !text.is_empty())
        .collect();
    let has_engine = info
        .container_engine
        .as_ref()
        .is_some_and(|engine| engine.error.is_empty());

    Some(vec![
        CheckResult::optional(
            name,
            problems.is_empty(),
            with_own_commands(&problems.join("\n")),
        ),
        CheckResult::optional(
            "container engine of the daemon".to_owned(),
            has_engine,
            describe_engine(&info),
        ),
    ])
}

const DAEMON_TIMEOUT: Duration = Duration::from_secs(15);

/// Runs `swarm-bin doctor-probe` and returns its results. It is a separate process because the checks move it into new
/// namespaces, and only a single-threaded process can enter a user namespace.
fn run_probe() -> Vec<CheckResult> {
    let stdout = Command::new("/proc/self/exe")
        .arg("doctor-probe")
        .stdin(Stdio::null())
        .output()
        .map(|output| output.stdout)
        .unwrap_or_default();
    let lines = stdout.split(|byte| *byte == b'\n');
    let results: Vec<CheckResult> = lines
        .filter_map(|line| serde_json::from_slice(line).ok())
        .collect();

    if results.is_empty() {
        let note = "swarm-bin cannot re-execute itself: mount /proc".to_owned();
        return vec![CheckResult {
            name: "/proc".to_owned(),
            passed: false,
            required: true,
            note,
        }];
    }
    results
}

fn print_result(name: &str, required: bool, result: Result<String, String>) {
    let passed = result.is_ok();
    let note = result.unwrap_or_else(|reason| reason);
    let result = CheckResult {
        name: name.to_owned(),
        passed,
        required,
        note,
    };
    out::line(serde_json::to_string(&result).unwrap_or_default());
}

fn explain_namespaces(created: io::Result<()>) -> Result<String, String> {
    created
        .map(|()| String::new())
        .map_err(|error| error.to_string())
}

/// Configures the kernel like a node does. After a failure, the note lists everything that the
/// kernel refused.
fn check_kernel() -> Result<String, String> {
    let Err(failures) = swarm_node::check_kernel() else {
        return Ok(String::new());
    };

    Err(explain_kernel_failures(&failures))
}

/// Tries to mount `/proc` from a child process, because `unshare` only puts children into the new PID namespace.
fn check_proc() -> Result<String, String> {
    match Command::new("/proc/self/exe")
        .args(["doctor-probe", "--mount-proc"])
        .status()
    {
        Ok(status) if status.success() => Ok(String::new()),
        Ok(_) => Err("parts of /proc are masked: run outside a container".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

fn mount_proc() -> io::Result<()> {
    unshare(Namespaces::MOUNT)?;
    mount::make_private()?;
    mount::proc(Path::new("/proc"))?;

    // The mount is only useful if processes can be read from it.
    process::ProcessId::of(1)?;
    Ok(())
}

fn can_run_demo(results: &[CheckResult]) -> bool {
    results
        .iter()
        .all(|result| result.passed || !result.required)
}

fn format_results(results: &[CheckResult]) -> String {
    let mut table = Table::new(["CHECK", "", "NOTE"]);
    for result in results {
        let status = match (result.passed, result.required) {
            (true, _) => "ok",
            (false, true) => "MISSING",
            (false, false) => "no",
        };
        table.row([
            result.name.clone(),
            status.to_owned(),
            result.note.replace('\n', "; "),
        ]);
    }

    let conclusion = if can_run_demo(results) {
        "The demo can run on this machine: swarm-bin demo"
    } else {
        "The demo cannot run on this machine yet."
    };
    format!("{}\n\n{conclusion}", table.render())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failed(name: &str, required: bool) -> CheckResult {
        CheckResult {
            name: name.into(),
            passed: false,
            required,
            note: "reason".into(),
        }
    }

    #[test]
    fn only_required_checks_prevent_the_demo() {
        let text = format_results(&[failed("root", false)]);
        assert!(
            text.contains("no ") && text.ends_with("swarm-bin demo"),
            "{text}"
        );
        let text = format_results(&[failed("root", false), failed("VXLAN", true)]);
        assert!(text.contains("MISSING") && text.ends_with("yet."), "{text}");
    }
}
