//! The shim, which is the parent of a task's process and outlives the daemon. It creates the PID,
//! UTS and IPC namespaces, logs the task's output and records its exit code.
//!
//! Standard input is the task's network namespace, and standard output is a pipe on which the shim
//! sends the daemon a one-line [`Report`].

use std::{
    ffi::OsString,
    fs::File,
    io::{self, Read, Write},
    os::{
        fd::{AsFd, OwnedFd},
        unix::process::ExitStatusExt,
    },
    process::{Child, Command, ExitStatus, Stdio},
    time::{SystemTime, UNIX_EPOCH},
};

use nix::{
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sched::{CloneFlags, setns},
};
use overlay_linux::userns::{Namespaces, unshare};
use serde::{Deserialize, Serialize};

use crate::{
    init,
    log_file::{LogWriter, MAX_LINE_LEN},
    logs::Stream,
    procfs::start_time,
    task_dir::{Processes, TaskDir},
    task_runtime::TaskExit,
};

/// What the shim reports to the daemon.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) enum Report {
    /// The task is running.
    Started(Processes),
    /// The program could not be started.
    Failed { reason: String },
}

/// `task-shim <task directory> [<file with the secrets and configs>]`
pub(crate) fn main(args: &[OsString]) -> i32 {
    let Some(dir) = args.first() else { return 2 };
    let dir = TaskDir::new(dir);

    match start(&dir, args) {
        Ok((child, processes, log)) => {
            report(&Report::Started(processes));
            run_until_exit(&dir, child, log)
        }
        Err(error) => {
            // 127 is what a shell returns for a command that it cannot find.
            let _ = dir.save_exit(TaskExit::new(127));
            report(&Report::Failed {
                reason: error.to_string(),
            });
            127
        }
    }
}

fn start(dir: &TaskDir, args: &[OsString]) -> io::Result<(Child, Processes, LogWriter)> {
    let log = LogWriter::open(dir.log())?;

    // Leave the daemon's session, so that signals to its process group do not reach the task. This
    // fails if we are already a process group leader, which is good enough.
    let _ = nix::unistd::setsid();
    setns(io::stdin().as_fd(), CloneFlags::CLONE_NEWNET)?;

    // Leave the mount namespace to init, because the shim needs the node's /proc.
    unshare(Namespaces::HOSTNAME | Namespaces::IPC | Namespaces::PID)?;

    let (reader, writer) = io::pipe()?;
    let mut child = Command::new("/proc/self/exe")
        .arg(init::COMMAND)
        .args(args)
        .stdin(Stdio::from(OwnedFd::from(writer)))
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;

    let processes = match save_processes(dir, child.id()) {
        Ok(processes) => processes,
        Err(error) => {
            // Without the stored process id, the next daemon could not stop the program.
            child.kill()?;
            child.wait()?;
            return Err(error);
        }
    };

    // Init writes any error to the pipe, while a successful exec just closes it.
    let mut failure = String::new();
    reader.take(4096).read_to_string(&mut failure)?;
    if failure.is_empty() {
        return Ok((child, processes, log));
    }

    child.wait()?;
    Err(io::Error::other(failure))
}

fn save_processes(dir: &TaskDir, init: u32) -> io::Result<Processes> {
    let shim = std::process::id();
    let processes = Processes {
        shim,
        shim_started: start_time(shim)?.unwrap_or_default(),
        init,
        init_started: start_time(init)?.unwrap_or_default(),
    };

    dir.save_processes(processes)?;
    Ok(processes)
}

fn report(report: &Report) {
    let mut line = serde_json::to_vec(report).unwrap_or_default();
    line.push(b'\n');
    let _ = io::stdout().write_all(&line);
    let _ = io::stdout().flush();
}

/// Copies the task's output to the log until it exits. This uses `poll` because a process cannot
/// create threads after `unshare(CLONE_NEWPID)`.
fn run_until_exit(dir: &TaskDir, mut child: Child, mut log: LogWriter) -> i32 {
    let mut pipes = Vec::new();
    if let Some(stdout) = child.stdout.take() {
        pipes.push(Pipe::new(stdout.into(), Stream::Stdout));
    }
    if let Some(stderr) = child.stderr.take() {
        pipes.push(Pipe::new(stderr.into(), Stream::Stderr));
    }

    while !pipes.is_empty() {
        let readable = match wait_until_readable(&pipes) {
            Ok(readable) => readable,
            Err(nix::Error::EINTR) => continue,
            Err(_) => break,
        };
        for (pipe, is_readable) in pipes.iter_mut().zip(readable) {
            if is_readable {
                pipe.copy_lines(&mut log);
            }
        }
        pipes.retain(|pipe| !pipe.is_closed);
    }

    // If the disk is full, the daemon still learns the code from the shim's own exit status.
    let code = child.wait().map_or(255, exit_code);
    let _ = dir.save_exit(TaskExit::new(code));
    code
}

/// Waits until at least one pipe is readable or closed, and returns which ones are.
fn wait_until_readable(pipes: &[Pipe]) -> nix::Result<Vec<bool>> {
    let mut fds: Vec<_> = pipes
        .iter()
        .map(|pipe| PollFd::new(pipe.file.as_fd(), PollFlags::POLLIN))
        .collect();
    poll(&mut fds, PollTimeout::NONE)?;
    Ok(fds.iter().map(|fd| fd.any().unwrap_or(true)).collect())
}

pub(crate) fn exit_code(status: ExitStatus) -> i32 {
    status
        .code()
        .or_else(|| status.signal().map(|signal| 128 + signal))
        .unwrap_or(255)
}

/// One output stream of the program, with its incomplete last line.
#[derive(Debug)]
struct Pipe {
    file: File,
    stream: Stream,
    line: Vec<u8>,
    is_closed: bool,
}

impl Pipe {
    fn new(fd: OwnedFd, stream: Stream) -> Self {
        Self {
            file: File::from(fd),
            stream,
            line: Vec::new(),
            is_closed: false,
        }
    }

    /// Reads once and logs the complete lines.
    #[expect(
        clippy::indexing_slicing,
        reason = "a read returns at most the length of its buffer"
    )]
    fn copy_lines(&mut self, log: &mut LogWriter) {
        let mut chunk = [0; 8192];
        let len = match self.file.read(&mut chunk) {
            Ok(len) => len,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return,
            Err(_) => 0,
        };
        if len == 0 {
            self.flush_line(log);
            self.is_closed = true;
            return;
        }

        let received = &chunk[..len];
        for piece in received.split_inclusive(|&byte| byte == b'\n') {
            self.line.extend_from_slice(piece);
            if piece.ends_with(b"\n") || self.line.len() >= MAX_LINE_LEN {
                self.flush_line(log);
            }
        }
    }

    fn flush_line(&mut self, log: &mut LogWriter) {
        // If the disk is full, the line is lost and the program continues.
        let _ = log.append(now_ns(), self.stream, &self.line);
        self.line.clear();
    }
}

#[expect(clippy::disallowed_methods, reason = "the shim is a driver")]
fn now_ns() -> u64 {
    let since_1970 = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    u64::try_from(since_1970.as_nanos()).unwrap_or(u64::MAX)
}
