//! A task's state directory.
//!
//! Each file is replaced atomically, but without fsync, because the task that it describes does not
//! survive a power cut either. The methods block, so async code calls them through
//! [`TaskDir::access`].

use std::{
    fs, io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    time::SystemTime,
};

use overlay_linux::hosts_file;
use serde::{Serialize, de::DeserializeOwned};
use swarm_io::files::{self, LoadError};

use crate::{
    launch::LaunchSpec,
    procfs::{self, is_running, start_time},
    task_runtime::TaskExit,
    user::User,
};

/// First argument of a task's shim. The second one is the task's directory.
pub(crate) const SHIM_COMMAND: &str = "task-shim";

/// `<data dir>/tasks/<task id>`.
#[derive(Clone, Debug)]
pub(crate) struct TaskDir(PathBuf);

/// A task's processes, with their start times to guard against PID reuse.
#[derive(Clone, Copy, Debug, serde::Deserialize, Eq, PartialEq, serde::Serialize)]
pub(crate) struct Processes {
    pub(crate) shim: u32,
    pub(crate) shim_started: u64,
    pub(crate) init: u32,
    pub(crate) init_started: u64,
}

impl TaskDir {
    pub(crate) fn new(path: impl Into<PathBuf>) -> Self {
        Self(path.into())
    }

    /// The directories of all tasks below `root`.
    pub(crate) fn list(root: &Path) -> io::Result<Vec<Self>> {
        let paths = files::sync::list(root).map_err(io::Error::other)?;
        Ok(paths
            .into_iter()
            .filter(|path| !path.is_file())
            .map(Self)
            .collect())
    }

    /// Runs `work` on a blocking thread, after all earlier work on this directory.
    pub(crate) async fn access<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> T {
        files::with(&self.0, |path| work(&Self::new(path))).await
    }

    /// The task's id.
    pub(crate) fn task(&self) -> String {
        self.0
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned()
    }

    /// When the task exited. Its exit record is the last thing written, so this is the directory's mtime.
    pub(crate) fn ended_at(&self) -> Option<SystemTime> {
        fs::metadata(&self.0)
            .and_then(|metadata| metadata.modified())
            .ok()
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    pub(crate) fn create(&self, launch: &LaunchSpec) -> io::Result<()> {
        fs::create_dir_all(&self.0)?;

        write(&self.0.join("resolv.conf"), launch.resolv_conf.as_bytes())?;
        let hostname = format!("{}\n", launch.hostname);
        write(&self.0.join("hostname"), hostname.as_bytes())?;

        let mut hosts = String::from(hosts_file::STANDARD_LINES);
        for line in &launch.hosts {
            hosts.push_str(line);
            hosts.push('\n');
        }
        write(&self.0.join("hosts"), hosts.as_bytes())?;

        self.save("launch.json", launch)
    }

    pub(crate) fn launch(&self) -> io::Result<LaunchSpec> {
        self.load("launch.json")
            .map_err(io::Error::other)?
            .ok_or_else(|| {
                let text = format!("{} has no launch.json", self.0.display());
                io::Error::new(io::ErrorKind::NotFound, text)
            })
    }

    /// The task's processes, which may have exited, or `None` if it has none.
    ///
    /// If the record is unreadable we search /proc, and fail only if that does too.
    pub(crate) fn processes(&self) -> io::Result<Option<Processes>> {
        let error = match self.load("processes.json") {
            Ok(processes) => return Ok(processes),
            Err(error) => error,
        };

        let found = self.find_processes()?;
        if found.is_some() {
            tracing::warn!(%error, "cannot load the record of a task; found its processes in /proc");
        }
        Ok(found)
    }

    /// Looks for the shim that has this directory in its arguments. Its only child is init.
    fn find_processes(&self) -> io::Result<Option<Processes>> {
        for (init, shim) in procfs::parents()? {
            let arguments = procfs::own_arguments(shim)?;
            if let [command, dir, ..] = arguments.as_slice()
                && command == SHIM_COMMAND
                && Path::new(dir).file_name() == self.0.file_name()
                && let (Some(shim_started), Some(init_started)) =
                    (start_time(shim)?, start_time(init)?)
            {
                return Ok(Some(Processes {
                    shim,
                    shim_started,
                    init,
                    init_started,
                }));
            }
        }
        Ok(None)
    }

    /// Returns the task's processes, or `None` if its program is no longer running.
    pub(crate) fn running_processes(&self) -> io::Result<Option<Processes>> {
        if matches!(self.exit(), Ok(Some(_))) {
            return Ok(None);
        }
        Ok(self
            .processes()?
            .filter(|process| is_running(process.shim, process.shim_started)))
    }

    pub(crate) fn save_processes(&self, processes: Processes) -> io::Result<()> {
        self.save("processes.json", &processes)
    }

    pub(crate) fn exit(&self) -> Result<Option<TaskExit>, LoadError> {
        self.load("exit.json")
    }

    /// Records how the program ended and removes its working directory.
    pub(crate) fn save_exit(&self, exit: TaskExit) -> io::Result<()> {
        self.remove_work_dir();
        self.save("exit.json", &exit)
    }

    /// Records that the stop signal is about to be sent. Returns `false` if this or an earlier daemon has
    /// already done so, because many programs abandon their clean shutdown at a second signal.
    pub(crate) fn claim_stop_signal(&self) -> bool {
        let created = fs::File::create_new(self.0.join("signalled"));
        !created.is_err_and(|error| error.kind() == io::ErrorKind::AlreadyExists)
    }

    pub(crate) fn log(&self) -> PathBuf {
        self.0.join("log")
    }

    /// Creates an empty working directory outside the data directory, which only root can enter.
    pub(crate) fn create_work_dir(&self, owner: Option<User>) -> io::Result<PathBuf> {
        let path = self.work_dir();
        create_private_dir(&path, owner)
            .map_err(|error| io::Error::other(format!("create {}: {error}", path.display())))?;
        Ok(path)
    }

    pub(crate) fn work_dir(&self) -> PathBuf {
        // Ignore TMPDIR, because the task's user may not be allowed to enter it.
        Path::new("/tmp").join(format!("swarm-task-{}", self.task()))
    }

    pub(crate) fn remove_work_dir(&self) {
        // Ignore errors: there is nothing to remove if the service specifies its own working directory.
        let _ = fs::remove_dir_all(self.work_dir());
    }

    pub(crate) fn remove(&self) -> io::Result<()> {
        self.remove_work_dir(); // the shim may have been killed
        files::sync::remove(&self.0)
    }

    pub(crate) fn save<T: Serialize>(&self, name: &str, value: &T) -> io::Result<()> {
        let json = serde_json::to_vec(value).map_err(io::Error::other)?;
        write(&self.0.join(name), &json)
    }

    pub(crate) fn load<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, LoadError> {
        files::sync::load(&self.0.join(name))
    }
}

fn create_private_dir(path: &Path, owner: Option<User>) -> io::Result<()> {
    // Anyone can write to the parent, so fail if the path already exists rather than reuse it.
    fs::DirBuilder::new().mode(0o700).create(path)?;
    if let Some(User { uid, gid }) = owner {
        std::os::unix::fs::lchown(path, Some(uid), Some(gid))?;
    }
    Ok(())
}

fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let draft = path.with_extension("draft");
    fs::write(&draft, bytes)?;
    fs::rename(draft, path)
}
