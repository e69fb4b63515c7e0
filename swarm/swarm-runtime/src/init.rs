//! The first process in a task's namespaces: prepares its mounts, then executes the program.

use std::{
    ffi::OsString,
    fs::{self, File},
    io::{self, Write},
    os::{fd::AsFd, unix::process::CommandExt},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use nix::{
    mount::{MsFlags, mount},
    sys::{
        prctl,
        resource::{Resource, getrlimit, setrlimit},
        signal::{SigSet, Signal},
    },
    unistd::sethostname,
};
use overlay_linux::userns::{Namespaces, unshare};

use crate::{
    catalog::{self, Catalog, Program},
    etc, hello,
    launch::{LaunchSpec, TaskFile},
    memory_files,
    task_dir::TaskDir,
    user::User,
};

/// The usual soft limit on open files. A higher one slows down programs that close every possible descriptor.
const SOFT_FILE_LIMIT: u64 = 1024;
/// As in Docker's containers.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// First argument of the process.
pub(crate) const COMMAND: &str = "task-init";

/// `task-init`, with the arguments of the shim. Standard input is a pipe to the shim for an error message;
/// executing the program closes it.
pub(crate) fn main(args: &[OsString]) -> i32 {
    let Some(dir) = args.first() else { return 2 };
    // The duplicate is close-on-exec, so the shim sees EOF once the program has started.
    let Ok(pipe) = io::stdin().as_fd().try_clone_to_owned() else {
        return 2;
    };

    // This returns only on failure.
    let Err(error) = exec_program(&TaskDir::new(dir), args.get(1));
    let _ = File::from(pipe).write_all(error.to_string().as_bytes());
    127
}

fn exec_program(dir: &TaskDir, files: Option<&OsString>) -> Result<!, io::Error> {
    reset_process()?;
    let launch = dir.launch()?;
    let program = Catalog
        .resolve(&launch)
        .map_err(|error| io::Error::other(error.to_string()))?;

    // Read the files now, because their path is in the host's /proc, which the task's own will hide.
    let files: Vec<TaskFile> = match files {
        Some(path) => memory_files::parse(&fs::read(path)?)?,
        None => Vec::new(),
    };

    sethostname(&launch.hostname)?;
    unshare(Namespaces::MOUNT)?;

    let scratch = dir.path().canonicalize()?.join("files");
    fs::create_dir_all(&scratch)?;
    mount_files(dir, &scratch)?;

    if !launch.host_network {
        // As in Docker's containers, every user may use low ports and ping. This is best effort,
        // because /proc/sys may be read-only.
        let _ = fs::write("/proc/sys/net/ipv4/ip_unprivileged_port_start", "0");
        let _ = fs::write("/proc/sys/net/ipv4/ping_group_range", "0 2147483647");
    }

    let user = User::resolve(&launch.user)?;
    let work_dir = match &launch.dir {
        Some(dir) => PathBuf::from(dir),
        None => dir.create_work_dir(user)?,
    };

    memory_files::install(&files, &scratch)?;

    if program
        .args
        .first()
        .is_some_and(|arg| arg == hello::COMMAND)
    {
        hello::stop_signals().thread_block()?;
    }

    // The task's user may not be allowed to execute the daemon's binary, so the built-in program
    // starts as the daemon's user and drops its privileges itself.
    let exec_user = if catalog::runs_built_in_program(&launch) {
        None
    } else {
        user
    };
    let error = command(&program, &launch, &work_dir, exec_user).exec();
    Err(io::Error::other(format!(
        "cannot run {}: {error}",
        program.path
    )))
}

/// Sets the parent-death signal, and resets the signal mask and file limit inherited from the daemon.
pub(crate) fn reset_process() -> io::Result<()> {
    prctl::set_pdeathsig(Signal::SIGKILL)?;

    // The daemon may have blocked signals and raised its limit of open files.
    SigSet::empty().thread_set_mask()?;
    if let Ok((_, hard)) = getrlimit(Resource::RLIMIT_NOFILE) {
        let _ = setrlimit(Resource::RLIMIT_NOFILE, hard.min(SOFT_FILE_LIMIT), hard);
    }
    Ok(())
}

/// Mounts `/proc` and the task's files in `/etc`.
fn mount_files(dir: &TaskDir, scratch: &Path) -> io::Result<()> {
    let none = None::<&Path>;

    // Make all mounts private first, or the following ones would propagate to the host.
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)?;

    // This fails in containers that mask parts of /proc. The task then sees the host's processes.
    let options = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    let _ = mount(Some("proc"), "/proc", Some("proc"), options, none);

    etc::mount(dir.path(), scratch)
        .map_err(|error| io::Error::other(format!("cannot set up /etc: {error}")))
}

pub(crate) fn command(
    program: &Program,
    launch: &LaunchSpec,
    work_dir: &Path,
    user: Option<User>,
) -> Command {
    let mut command = Command::new(&program.path);
    command
        .args(&program.args)
        .current_dir(work_dir)
        .stdin(Stdio::null());
    if let Some(user) = user {
        command.uid(user.uid).gid(user.gid);
    }

    // The service's variables come last, so that they override the defaults.
    command
        .env_clear()
        .env("PATH", DEFAULT_PATH)
        .env("HOSTNAME", &launch.hostname)
        .env("HOME", work_dir);
    for variable in &launch.env {
        if let Some((key, value)) = variable.split_once('=') {
            command.env(key, value);
        }
    }
    command
}
