//! Network and process namespaces: the addresses and the traffic belong to the benchmark alone, and
//! no process remains.

use std::error::Error;
use std::io;
use std::process::{Command, ExitCode, Stdio};

/// Runs this program again with `--inside`, in new namespaces.
pub(crate) fn run_inside() -> Result<ExitCode, Box<dyn Error>> {
    let Some(options) = working_options()? else {
        eprintln!("gossip-tools: cannot create namespaces: run as root, or allow user namespaces");
        eprintln!("  (Debian: sysctl kernel.unprivileged_userns_clone=1;");
        eprintln!("   Ubuntu: sysctl kernel.apparmor_restrict_unprivileged_userns=0)");
        return Ok(ExitCode::from(NO_NAMESPACES));
    };
    let mut child = Command::new("unshare")
        .args(options)
        .arg(std::env::current_exe()?)
        .args(std::env::args_os().skip(1))
        .arg("--inside")
        // The pipe closes when this process ends for any reason. That ends the child.
        .stdin(Stdio::piped())
        .spawn()?;
    let stdin = child.stdin.take();
    let status = child.wait()?;
    drop(stdin);
    Ok(status
        .code()
        .and_then(|code| u8::try_from(code).ok())
        .map_or(ExitCode::FAILURE, ExitCode::from))
}

/// In a new network namespace, the loopback interface is down.
pub(crate) fn enable_loopback() -> Result<(), Box<dyn Error>> {
    match Command::new("ip")
        .args(["link", "set", "lo", "up"])
        .status()
    {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(format!("ip link set lo up: {status}").into()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Err("ip not found: install iproute2".into())
        }
        Err(error) => Err(format!("ip: {error}").into()),
    }
}

/// Options of `unshare` that work here: as root without, otherwise with a user namespace.
fn working_options() -> Result<Option<&'static [&'static str]>, Box<dyn Error>> {
    for options in [ROOT_OPTIONS, USER_OPTIONS] {
        match Command::new("unshare")
            .args(options)
            .arg("true")
            .stderr(Stdio::null())
            .status()
        {
            Ok(status) if status.success() => return Ok(Some(options)),
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err("unshare not found: install util-linux".into());
            }
            Err(error) => return Err(format!("unshare: {error}").into()),
        }
    }
    Ok(None)
}

const ROOT_OPTIONS: &[&str] = &["--net", "--pid", "--fork", "--mount-proc", "--kill-child"];
const USER_OPTIONS: &[&str] = &[
    "--map-root-user",
    "--net",
    "--pid",
    "--fork",
    "--mount-proc",
    "--kill-child",
];
/// Exit code if there are no namespaces.
const NO_NAMESPACES: u8 = 3;
