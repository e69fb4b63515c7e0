//! Runs a health check inside the namespaces of a process task.

use std::{
    ffi::OsString,
    fs::File,
    io::{self, Write},
    os::fd::{AsFd, OwnedFd},
    time::Duration,
};

use nix::{
    sched::{CloneFlags, setns},
    sys::signal::{Signal, killpg},
    unistd::Pid,
};
use overlay_linux::process::inherit_only_stdio;
use tokio::{
    io::{AsyncRead, AsyncReadExt},
    net::unix::pipe,
    process::Command,
    time::timeout,
};

use crate::{
    catalog::{self, Program},
    init,
    shim::exit_code,
    task_dir::TaskDir,
    task_runtime::ExecOutput,
    user::{User, drop_privileges},
};

/// First argument of the process.
pub(crate) const COMMAND: &str = "task-exec";
/// The exit code of the process if it cannot enter the task.
const NOT_ENTERED: i32 = 125;

/// A health check's process group, which is killed on drop.
struct ProcessGroup(Option<Pid>);

/// Runs a check from the daemon. An error means that the check did not run, and says nothing about
/// the task's health.
pub(crate) async fn run(
    dir: &TaskDir,
    command: &[String],
    limit: Duration,
) -> io::Result<ExecOutput> {
    let (reader, writer) = io::pipe()?;
    let (errors, error_writer) = io::pipe()?;

    // Entering the namespaces takes a helper process, because a multithreaded one cannot join a mount namespace.
    let mut helper = Command::new("/proc/self/exe");
    inherit_only_stdio(helper.as_std_mut());
    let mut child = helper
        .arg(COMMAND)
        .arg(dir.path())
        .args(command)
        .stdin(OwnedFd::from(error_writer))
        .stdout(writer.try_clone()?)
        .stderr(writer)
        .process_group(0)
        .spawn()?;

    // `helper` still holds the write ends of the pipes, which would keep us from ever seeing EOF.
    drop(helper);
    let pid = child.id().and_then(|id| i32::try_from(id).ok());
    let _group = ProcessGroup(pid.map(Pid::from_raw));

    // Don't insist on EOF, because a background process may keep the pipe open after the check has
    // exited.
    let mut reader = pipe::Receiver::from_owned_fd(OwnedFd::from(reader))?;
    let mut output = Vec::new();
    let status = timeout(limit, async {
        tokio::select! {
            biased;
            () = read_beginning(&mut reader, &mut output) => child.wait().await,
            status = child.wait() => status,
        }
    })
    .await;

    // The check itself may also exit with `NOT_ENTERED`. Only the helper can write to the error pipe, so a message
    // there tells the two cases apart.
    let code = status.ok().transpose()?.map(exit_code);
    if code == Some(NOT_ENTERED) {
        let mut reason = Vec::new();
        read_beginning(
            &mut pipe::Receiver::from_owned_fd(errors.into())?,
            &mut reason,
        )
        .await;
        if !reason.is_empty() {
            return Err(io::Error::other(String::from_utf8_lossy(&reason)));
        }
    }

    Ok(ExecOutput {
        code,
        output: String::from_utf8_lossy(&output).into_owned(),
    })
}

/// Keeps the start of the output and drains the rest, so that the writer never blocks.
async fn read_beginning(reader: &mut (impl AsyncRead + Unpin), output: &mut Vec<u8>) {
    let mut chunk = [0; 1024];
    while let Ok(len @ 1..) = reader.read(&mut chunk).await {
        let room = ExecOutput::MAX_LEN.saturating_sub(output.len());
        output.extend(chunk.iter().take(len.min(room)));
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            let _ = killpg(group, Signal::SIGKILL); // it may have exited
        }
    }
}

/// `task-exec <task directory> <program> <arguments…>`. Standard input is the write end of a pipe,
/// used to tell the daemon why the task could not be entered.
pub(crate) fn main(args: &[OsString]) -> i32 {
    let [dir, path, args @ ..] = args else {
        return 2;
    };
    let program = Program {
        path: path.to_string_lossy().into_owned(),
        args: args
            .iter()
            .map(|arg| arg.to_string_lossy().into_owned())
            .collect(),
    };

    let mut command = match enter(&TaskDir::new(dir), &program) {
        Ok(command) => command,
        Err(error) => {
            if let Ok(pipe) = io::stdin().as_fd().try_clone_to_owned() {
                let _ = write!(File::from(pipe), "cannot enter the task: {error}");
            }
            return NOT_ENTERED;
        }
    };

    // Spawn rather than exec, because joining a PID namespace only affects children.
    match command.status() {
        Ok(status) => exit_code(status),
        Err(error) => {
            let _ = writeln!(io::stderr(), "cannot run {}: {error}", program.path);

            // These are the shell's codes for "not found" and "not executable".
            if error.kind() == io::ErrorKind::NotFound {
                127
            } else {
                126
            }
        }
    }
}

/// Enters the task's namespaces. Returns the command with the task's user and environment.
fn enter(dir: &TaskDir, program: &Program) -> io::Result<std::process::Command> {
    let launch = dir.launch()?;
    let user = User::resolve(&launch.user)?;
    let processes = dir.running_processes()?.ok_or(io::ErrorKind::NotFound)?;
    init::reset_process()?;

    // Open them all before entering any, because the task's mount namespace has a different /proc.
    let mut namespaces = Vec::new();
    for name in ["net", "uts", "ipc", "pid", "mnt"] {
        namespaces.push(File::open(format!("/proc/{}/ns/{name}", processes.init))?);
    }
    for namespace in namespaces {
        setns(namespace, CloneFlags::empty())?;
    }

    // A health check must not have more privileges than the program it checks.
    if catalog::runs_built_in_program(&launch) {
        drop_privileges(user)?;
    }

    let work_dir = launch
        .dir
        .as_ref()
        .map_or_else(|| dir.work_dir(), Into::into);
    Ok(init::command(program, &launch, &work_dir, user))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn a_health_checks_output_is_drained_but_only_its_beginning_is_kept() {
        let mut written = tokio::io::repeat(b'x').take(1 << 20);
        let mut kept = Vec::new();

        read_beginning(&mut written, &mut kept).await;
        assert_eq!((kept.len(), written.limit()), (ExecOutput::MAX_LEN, 0));
    }
}
