//! Per-task container state.

use std::sync::Mutex;

use nix::{
    errno::Errno,
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use overlay_linux::netns::NetNs;
use serde::{Deserialize, Serialize};
use swarm_io::Publisher;
use tokio::sync::Notify;

use super::{
    lifecycle::{Facts, LOST},
    memory_dir::MemoryDir,
};
use crate::{
    ExitCause,
    launch::LaunchSpec,
    procfs::{boot_id, is_running, start_time},
    task_dir::TaskDir,
    task_runtime::{RunningTask, TaskExit},
};

/// A task from its start until it is removed.
#[derive(Debug)]
pub(super) struct Task {
    pub(super) id: String,
    /// The name of its container.
    pub(super) name: String,
    /// The images that the task needs, under the names that its service uses.
    pub(super) images: Vec<String>,
    pub(super) dir: TaskDir,
    pub(super) memory: MemoryDir,
    state: Publisher<State>,
    pub(super) wakeups: Notify,
    /// The exec id of a health check that timed out and could not be killed.
    pub(super) stuck_exec: Mutex<Option<String>>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct State {
    /// `None` until the container has started.
    pub(super) container: Option<Container>,
    pub(super) exit: Option<TaskExit>,
    /// Set with `exit`, or without it if the containers were discarded before the program ran.
    pub(super) is_over: bool,
    /// The stop signal that the node has asked for, if any.
    pub(super) signal: String,
    pub(super) facts: Facts,
}

/// A container that has started. It is stored in the task's directory.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct Container {
    pub(super) id: String,
    /// The PID of the container's main process, in the engine's PID namespace.
    pub(super) pid: u32,
    /// The same process, if the daemon shares that namespace.
    pub(super) process: Option<Process>,
    /// The service's or the image's stop signal, or empty if neither has one.
    pub(super) stop_signal: String,
    pub(super) has_tty: bool,
}

/// Identifies a process in a way that is safe against PID reuse and reboots.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct Process {
    pub(super) pid: u32,
    started: u64,
    boot_id: String,
}

impl Task {
    /// If the task's launch record is unavailable, the caller passes a default `launch`.
    pub(super) fn new(dir: TaskDir, memory: MemoryDir, launch: &LaunchSpec, state: State) -> Self {
        let id = dir.task();
        Self {
            name: format!("{}.{id}", launch.name),
            id,
            images: super::options::images(launch),
            dir,
            memory,
            state: Publisher::new(state),
            wakeups: Notify::new(),
            stuck_exec: Mutex::default(),
        }
    }

    pub(super) fn container(&self) -> Option<Container> {
        self.state.get().container.clone()
    }

    pub(super) fn process(&self) -> Option<Process> {
        self.container()?.process
    }

    pub(super) fn exit(&self) -> Option<TaskExit> {
        self.state.get().exit
    }

    /// The path of a request about the container, such as `/containers/ID/json` for `/json`.
    pub(super) fn path(&self, suffix: &str) -> String {
        let id = self.container().map(|container| container.id);
        format!("/containers/{}{suffix}", id.as_ref().unwrap_or(&self.name))
    }

    pub(super) fn facts(&self) -> Facts {
        self.state.get().facts
    }

    pub(super) fn is_over(&self) -> bool {
        self.state.get().is_over
    }

    pub(super) fn running_task(&self) -> Option<RunningTask> {
        self.state.get().running_task()
    }

    pub(super) fn note_started(&self, container: Container) {
        self.state.update(|state| state.set_container(container));
    }

    /// Records that the container cannot start any more, whatever requests the engine still has.
    pub(super) fn note_fenced(&self) {
        self.state.update(|state| state.facts.is_fenced = true);
    }

    pub(super) fn note_fence_lifted(&self) {
        self.state.update(|state| state.facts.is_fenced = false);
    }

    /// An empty `signal` stands for the container's own stop signal.
    pub(super) fn request_stop(&self, signal: &str) {
        self.state.update(|state| {
            state.facts.must_stop = true;
            signal.clone_into(&mut state.signal);
        });
        self.wake();
    }

    pub(super) fn note_signalled(&self) {
        self.state.update(|state| state.facts.is_signalled = true);
    }

    pub(super) fn note_kill(&self, cause: ExitCause) {
        self.state.update(|state| state.facts.kill = Some(cause));
    }

    pub(super) fn note_process_ended(&self) {
        self.state
            .update(|state| state.facts.has_process_ended = true);
        self.wake();
    }

    /// `exit` is `None` if the containers were discarded before the program ran.
    pub(super) fn note_over(&self, exit: Option<TaskExit>) {
        self.state.update(|state| {
            state.exit = exit;
            state.is_over = true;
        });
    }

    pub(super) fn stop_signal(&self) -> String {
        let state = self.state.get();
        match &state.container {
            _ if !state.signal.is_empty() => state.signal.clone(),
            Some(container) if !container.stop_signal.is_empty() => container.stop_signal.clone(),
            Some(_) | None => "SIGTERM".to_owned(),
        }
    }

    pub(super) async fn until(&self, condition: impl FnMut(&State) -> bool) {
        self.state.wait_until(condition).await;
    }

    pub(super) async fn wait(&self) -> TaskExit {
        self.until(|state| state.is_over).await;
        self.exit().unwrap_or(LOST)
    }

    /// Makes the supervisor take another look.
    pub(super) fn wake(&self) {
        self.wakeups.notify_one();
    }

    /// Has the supervisor kill the container. Also signals the process, because the engine may not be responding.
    pub(super) fn kill(&self, cause: ExitCause) {
        self.state
            .update(|state| state.facts.kill = state.facts.kill.or(Some(cause)));
        if let Some(process) = self.process() {
            process.signal(Signal::SIGKILL);
        }
        self.wake();
    }

    /// Kills a container that the node does not want or cannot use.
    pub(super) fn abandon(&self) {
        self.kill(ExitCause::Engine);
    }
}

impl State {
    pub(super) fn set_container(&mut self, container: Container) {
        self.facts.pid = Some(container.pid);
        self.facts.is_watched = container.process.is_some();
        self.container = Some(container);
    }

    /// The container, if it is known to have started and is fit to receive traffic.
    pub(super) fn running_task(&self) -> Option<RunningTask> {
        let container = self.container.as_ref()?;
        let has_ended =
            container.pid == 0 || container.process.as_ref().is_some_and(Process::has_ended);
        (!has_ended && !self.is_over && self.facts.kill.is_none()).then(|| container.running_task())
    }
}

impl Container {
    pub(super) fn running_task(&self) -> RunningTask {
        RunningTask {
            pid: self.pid,
            container_id: self.id.clone(),
        }
    }
}

impl Process {
    pub(super) fn find(pid: u32) -> Option<Self> {
        Some(Self {
            pid,
            started: start_time(pid).ok()??,
            boot_id: boot_id()?,
        })
    }

    /// Finds the process with this PID, provided that it is in `netns`. If it is not, the engine
    /// uses a different PID namespace and the PID refers to an unrelated process here.
    pub(super) fn find_in(netns: &NetNs, pid: u32) -> Option<Self> {
        let process = Self::find(pid)?;
        let is_in_task = netns.is_at(format!("/proc/{pid}/ns/net")).ok()?;
        is_in_task.then_some(process)
    }

    /// Whether the process has definitely exited.
    pub(super) fn has_ended(&self) -> bool {
        !is_running(self.pid, self.started) || boot_id().is_some_and(|id| id != self.boot_id)
    }

    /// Waits for the process to exit. May return early, so check [`has_ended`](Self::has_ended)
    /// afterwards.
    pub(super) async fn wait_for_end(&self) {
        crate::procfs::wait_for_end(self.pid, self.started).await;
    }

    /// Whether the process is definitely running.
    pub(super) fn runs(&self) -> bool {
        Self::find(self.pid)
            .is_some_and(|now| now.started == self.started && now.boot_id == self.boot_id)
    }

    /// Returns `false` if this daemon lacks the permission.
    pub(super) fn may_signal(&self) -> bool {
        kill(Pid::from_raw(self.pid.cast_signed()), None) != Err(Errno::EPERM)
    }

    pub(super) fn signal(&self, signal: Signal) {
        // Check the process's identity first, since its PID may have been reused.
        if self.runs()
            && let Ok(pid) = i32::try_from(self.pid)
        {
            let _ = kill(Pid::from_raw(pid), signal); // it may have exited
        }
    }
}

pub(super) const CONTAINER_FILE: &str = "container.json";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_of_version_0_3_is_loaded() {
        assert_sample_is_loaded("0.3");
    }

    #[test]
    fn the_record_of_version_0_4_is_loaded() {
        assert_sample_is_loaded("0.4");
    }

    fn assert_sample_is_loaded(version: &str) {
        let dir = TaskDir::new(format!(
            "{}/tests/fixtures/{version}",
            env!("CARGO_MANIFEST_DIR")
        ));
        let container: Container = dir.load(CONTAINER_FILE).unwrap().unwrap();

        assert_eq!(container.stop_signal, "SIGQUIT");
        assert_eq!(container.process.unwrap().pid, 4711);
    }
}
