//! The shim: the parent process of a task's program. It creates the PID, host name and IPC
//! namespaces, writes the output to the log, and stores the exit code. It keeps running when the
//! daemon stops.
//!
//! Its standard input is the task's network namespace. Its standard output is a pipe to the daemon
//! for one line, a [`Report`].

use std::{
    ffi::OsString,
    fs::File,
    io::{self, Read, Write},
    os::fd::{AsFd, OwnedFd},
    process::{Child, Command, ExitStatus, Stdio},
};

use nix::{
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sched::{CloneFlags, setns, unshare},
};
use serde::{Deserialize, Serialize};

use crate::{
    init,
    log_file::{LogWriter, MAX_LINE_LEN},
    logs::Stream,
    task_dir::{Processes, TaskDir, start_time},
    task_runtime::TaskExit,
};

/// First argument of the process.
pub(crate) const COMMAND: &str = "task-shim";

/// What the shim reports to the daemon.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) enum Report {
    /// The program runs; `init` is its process id.
    Started { init: u32 },
    /// The program could not be started.
    Failed { reason: String },
}

/// `task-shim <task directory>`
pub(crate) fn main(args: &[OsString]) -> i32 {
    let Some(dir) = args.first() else { return 2 };
    let dir = TaskDir::new(dir);
    match start(&dir) {
        Ok((child, log)) => {
            report(&Report::Started { init: child.id() });
            run_until_exit(&dir, child, log)
        }
        Err(error) => {
            let _ = dir.save_exit(TaskExit { code: 127 });
            report(&Report::Failed {
                reason: error.to_string(),
            });
            127
        }
    }
}

fn start(dir: &TaskDir) -> io::Result<(Child, LogWriter)> {
    let log = LogWriter::open(dir.log())?;
    let _ = nix::unistd::setsid(); // fails if the process leads a group already, which is sufficient
    setns(io::stdin().as_fd(), CloneFlags::CLONE_NEWNET)?;
    // No mount namespace: the shim reads the node's /proc.
    unshare(CloneFlags::CLONE_NEWUTS | CloneFlags::CLONE_NEWIPC | CloneFlags::CLONE_NEWPID)?;
    let (reader, writer) = io::pipe()?;
    let mut child = Command::new("/proc/self/exe")
        .arg(init::COMMAND)
        .arg(dir.path())
        .stdin(Stdio::from(OwnedFd::from(writer)))
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    if let Err(error) = save_processes(dir, child.id()) {
        // Nobody could stop it.
        child.kill()?;
        child.wait()?;
        return Err(error);
    }
    let mut failure = String::new();
    File::from(OwnedFd::from(reader))
        .take(4096)
        .read_to_string(&mut failure)?; // ends when init executes the program
    if failure.is_empty() {
        return Ok((child, log));
    }
    child.wait()?;
    Err(io::Error::other(failure))
}

fn save_processes(dir: &TaskDir, init: u32) -> io::Result<()> {
    let shim = std::process::id();
    dir.save_processes(Processes {
        shim,
        shim_started: start_time(shim)?.unwrap_or_default(),
        init,
        init_started: start_time(init)?.unwrap_or_default(),
    })
}

fn report(report: &Report) {
    let mut line = serde_json::to_vec(report).unwrap_or_default();
    line.push(b'\n');
    let _ = io::stdout().write_all(&line);
    let _ = io::stdout().flush();
}

/// Copies the program's output into the log until the program ends. It uses no threads: after
/// `unshare(CLONE_NEWPID)` a process cannot create any.
fn run_until_exit(dir: &TaskDir, mut child: Child, mut log: LogWriter) -> i32 {
    let out = child
        .stdout
        .take()
        .map(OwnedFd::from)
        .map(|fd| Pipe::new(fd, Stream::Stdout));
    let err = child
        .stderr
        .take()
        .map(OwnedFd::from)
        .map(|fd| Pipe::new(fd, Stream::Stderr));
    let mut pipes: Vec<Pipe> = out.into_iter().chain(err).collect();
    while !pipes.is_empty() {
        let ready: Vec<bool> = {
            let mut fds: Vec<_> = pipes
                .iter()
                .map(|pipe| PollFd::new(pipe.file.as_fd(), PollFlags::POLLIN))
                .collect();
            match poll(&mut fds, PollTimeout::NONE) {
                Ok(_) => fds.iter().map(|fd| fd.any().unwrap_or(true)).collect(),
                Err(nix::Error::EINTR) => continue,
                Err(_) => break,
            }
        };
        let mut ready = ready.into_iter();
        pipes.retain_mut(|pipe| !ready.next().unwrap_or(true) || pipe.copy_lines(&mut log));
    }
    let code = child.wait().map_or(255, exit_code);
    let _ = dir.save_exit(TaskExit { code });
    code // for the daemon, if the disk is full
}

fn exit_code(status: ExitStatus) -> i32 {
    use std::os::unix::process::ExitStatusExt;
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
}

impl Pipe {
    fn new(fd: OwnedFd, stream: Stream) -> Self {
        Self {
            file: File::from(fd),
            stream,
            line: Vec::new(),
        }
    }

    /// Reads once and logs the complete lines. False at the end of the stream.
    fn copy_lines(&mut self, log: &mut LogWriter) -> bool {
        let mut chunk = [0; 8192];
        let n = match self.file.read(&mut chunk) {
            Ok(n) => n,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return true,
            Err(_) => 0,
        };
        if n == 0 {
            if !self.line.is_empty() {
                let _ = log.append(now_ns(), self.stream, &self.line);
            }
            return false;
        }
        for piece in chunk
            .get(..n)
            .unwrap_or_default()
            .split_inclusive(|&byte| byte == b'\n')
        {
            self.line.extend_from_slice(piece);
            if piece.ends_with(b"\n") || self.line.len() >= MAX_LINE_LEN {
                let _ = log.append(now_ns(), self.stream, &self.line); // the program continues if the disk is full
                self.line.clear();
            }
        }
        true
    }
}

#[expect(clippy::disallowed_methods, reason = "the shim is a driver")]
fn now_ns() -> u64 {
    std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .map_or(0, |since| {
            u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
        })
}
