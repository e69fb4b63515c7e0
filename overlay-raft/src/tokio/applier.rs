use std::collections::BTreeMap;
use std::iter;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, MutexGuard, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use ::tokio::sync::{mpsc as async_mpsc, watch};
use bytes::Bytes;

use super::request::{Applied, FatalError, Reply, Shared, catch_panic};
use super::spans::spawn_thread;
use crate::output::{Input, Status};
use crate::{MemberId, Snapshot, StateMachine};

/// Runs the state machine on its own thread, so that slow readers and large snapshots cannot delay
/// heartbeats.
pub(super) struct Applier {
    queue: Option<mpsc::Sender<Job>>,
    /// Completed snapshots, or the error that stopped the thread.
    pub(super) results: async_mpsc::UnboundedReceiver<Result<Input, FatalError>>,
    thread: Option<JoinHandle<()>>,
    status: watch::Sender<Status>,
    /// Counts the jobs that the thread has finished.
    finished: Arc<AtomicU64>,
    /// The memory held by unfinished jobs, in bytes.
    backlog_len: Arc<AtomicUsize>,
    pushed: u64,
    last_check: JobCounts,
}

#[derive(Clone, Copy, Default)]
struct JobCounts {
    pushed: u64,
    finished: u64,
}

/// Work for the thread, which handles it in order.
pub(super) enum Job {
    Apply {
        index: u64,
        command: Bytes,
        reply: Option<Reply<Applied>>,
    },
    UpdateMembers {
        index: u64,
        members: BTreeMap<MemberId, Vec<u8>>,
        reply: Option<Reply<Applied>>,
    },
    Restore(Snapshot),
    /// Serialise the state on a separate thread, for log compaction.
    TakeSnapshot {
        index: u64,
    },
    /// Fill in the data of a snapshot that a caller has requested.
    CompleteSnapshot {
        snapshot: Snapshot,
        reply: Reply<Snapshot>,
    },
    /// Release a read, now that all entries up to `index` have been applied.
    ConfirmRead {
        index: u64,
        reply: Reply<u64>,
    },
    /// Publish the status, now that the jobs it reflects have been applied.
    Publish(Status),
}

/// The channels through which handles observe the member.
pub(super) struct Publisher {
    pub(super) status: watch::Sender<Status>,
    pub(super) applied: watch::Sender<u64>,
}

struct Worker<S> {
    shared: Arc<Shared<S>>,
    publisher: Publisher,
    finished: Arc<AtomicU64>,
    backlog_len: Arc<AtomicUsize>,
    results: async_mpsc::UnboundedSender<Result<Input, FatalError>>,
}

impl Applier {
    pub(super) fn spawn<S: StateMachine>(shared: Arc<Shared<S>>, publisher: Publisher) -> Self {
        let (queue, jobs) = mpsc::channel();
        let (result_sender, results) = async_mpsc::unbounded_channel();
        let status = publisher.status.clone();
        let finished = Arc::<AtomicU64>::default();
        let backlog_len = Arc::<AtomicUsize>::default();

        let worker = Worker {
            shared,
            publisher,
            finished: Arc::clone(&finished),
            backlog_len: Arc::clone(&backlog_len),
            results: result_sender,
        };
        let thread = spawn_thread(move || {
            if let Err(error) = worker.run(&jobs) {
                // Store the error before reporting it, so that anyone who notices the stop can already see why.
                let _ = worker.shared.fatal_error.set(error.clone());
                let _ = worker.results.send(Err(error));
            }
        });

        Self {
            queue: Some(queue),
            results,
            thread: Some(thread),
            status,
            finished,
            backlog_len,
            pushed: 0,
            last_check: JobCounts::default(),
        }
    }

    pub(super) fn push(&mut self, job: Job) {
        if let Some(queue) = &self.queue {
            self.pushed += 1;
            self.backlog_len.fetch_add(job.memory(), Ordering::Relaxed);
            let _ = queue.send(job); // fails only after an error, which is in `results`
        }
    }

    /// Whether the member should take no more entries.
    pub(super) fn is_backlog_full(&self) -> bool {
        self.backlog_len.load(Ordering::Relaxed) > MAX_BACKLOG_LEN
    }

    /// Whether the thread had pending work at the previous check and has completed nothing since.
    pub(super) fn check_is_stuck(&mut self) -> bool {
        let now = JobCounts {
            pushed: self.pushed,
            finished: self.finished.load(Ordering::Relaxed),
        };
        let before = std::mem::replace(&mut self.last_check, now);
        before.pushed > before.finished && now.finished == before.finished
    }

    /// Publishes a status while the thread is stuck or dead, leaving the applied index unchanged.
    #[expect(clippy::disallowed_methods, reason = "the closure takes no lock")]
    pub(super) fn publish_directly(&self, status: Status) {
        self.status.send_modify(|published| {
            *published = Status {
                applied: published.applied,
                ..status
            };
        });
    }

    /// Finishes all jobs and stops the thread.
    pub(super) async fn close(&mut self) {
        // Dropping the sender makes the thread exit once it has drained the queue.
        self.queue = None;
        if let Some(thread) = self.thread.take() {
            // Poll instead of joining in a blocking task, which would keep the runtime from ever
            // shutting down if the state machine is hung.
            while !thread.is_finished() {
                ::tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }
    }
}

impl Job {
    /// The approximate memory held by this job, in bytes.
    fn memory(&self) -> usize {
        let data_len = match self {
            Self::Apply { command, .. } => command.len(),
            Self::Restore(snapshot) => snapshot.data.len(),
            Self::UpdateMembers { .. }
            | Self::TakeSnapshot { .. }
            | Self::CompleteSnapshot { .. }
            | Self::ConfirmRead { .. }
            | Self::Publish(_) => 0,
        };
        size_of::<Self>() + data_len
    }
}

impl<S: StateMachine> Worker<S> {
    fn run(&self, jobs: &mpsc::Receiver<Job>) -> Result<(), FatalError> {
        // Hold replies until the next status is published, so that callers see their own entry in
        // it. One always follows, because applying an entry changes the status.
        let mut replies = Vec::new();

        while let Ok(first) = jobs.recv() {
            let mut done = Vec::new();
            let mut state_machine = self.shared.state_machine();
            for job in iter::once(first).chain(jobs.try_iter().take(MAX_BATCH)) {
                let memory = job.memory();

                // The outer error is a panic, and the inner one an error from the state machine.
                done.extend(catch_panic(|| self.handle(&mut state_machine, job))??);
                self.finished.fetch_add(1, Ordering::Relaxed);
                self.backlog_len.fetch_sub(memory, Ordering::Relaxed);
            }
            drop(state_machine);

            // Notify callers only after unlocking, since they are likely to read the state straight away.
            for result in done {
                match result {
                    Done::Applied(..) => replies.push(result),
                    Done::Read(..) => self.report(result),
                    Done::Status(_) => {
                        self.report(result);
                        for reply in replies.drain(..) {
                            self.report(reply);
                        }
                    }
                }
            }
        }
        Ok(())
    }

    /// Runs a job and returns what to report after the state machine has been unlocked.
    fn handle(
        &self,
        state_machine: &mut MutexGuard<'_, S>,
        job: Job,
    ) -> Result<Option<Done>, FatalError> {
        match job {
            Job::Apply {
                index,
                command,
                reply,
            } => {
                let result = catch_panic(|| state_machine.apply(index, &command));
                let output = match result.and_then(|output| Ok(output?)) {
                    Ok(output) => output,
                    Err(error) => {
                        // Store the error first, because the caller wakes up and looks for it as
                        // soon as `reply` is dropped.
                        let _ = self.shared.fatal_error.set(error.clone());
                        return Err(error);
                    }
                };

                let applied = Applied {
                    index,
                    reply: output,
                };
                Ok(reply.map(|reply| Done::Applied(reply, applied)))
            }
            Job::UpdateMembers {
                index,
                members,
                reply,
            } => {
                state_machine.members_changed(index, &members);

                let applied = Applied {
                    index,
                    reply: Vec::new(),
                };
                Ok(reply.map(|reply| Done::Applied(reply, applied)))
            }
            Job::Restore(snapshot) => {
                state_machine.restore(&snapshot.data)?;
                state_machine.members_changed(snapshot.index, &snapshot.membership.members);
                Ok(None)
            }
            Job::TakeSnapshot { index } => {
                let serialise = state_machine.start_snapshot();
                let results = self.results.clone();
                spawn_thread(move || {
                    let taken = catch_panic(serialise).map(|data| Input::SnapshotTaken {
                        index,
                        data: data.into(),
                    });
                    let _ = results.send(taken); // fails if the member has stopped
                });
                Ok(None)
            }
            Job::CompleteSnapshot { snapshot, reply } => {
                let serialise = state_machine.start_snapshot();
                spawn_thread(move || {
                    let data = serialise().into();
                    // The caller may have stopped waiting.
                    let _ = reply.send(Ok(Snapshot { data, ..snapshot }));
                });
                Ok(None)
            }
            Job::ConfirmRead { index, reply } => Ok(Some(Done::Read(reply, index))),
            Job::Publish(status) => Ok(Some(Done::Status(status))),
        }
    }

    #[expect(clippy::disallowed_methods, reason = "the closure takes no lock")]
    fn report(&self, done: Done) {
        match done {
            Done::Applied(reply, applied) => {
                let _ = reply.send(Ok(applied));
            }
            Done::Read(reply, index) => {
                let _ = reply.send(Ok(index));
            }
            Done::Status(status) => {
                self.publisher.applied.send_replace(status.applied);

                // Do not overwrite a newer status from `publish_directly`.
                self.publisher.status.send_modify(|published| {
                    if status.term >= published.term {
                        *published = status;
                    }
                });
            }
        }
    }
}

/// A finished job.
enum Done {
    Applied(Reply<Applied>, Applied),
    Read(Reply<u64>, u64),
    Status(Status),
}

/// Release the state machine's lock after this many jobs, so that readers are not starved.
const MAX_BATCH: usize = 256;
/// The backlog size at which a follower stops accepting entries. This is a soft limit, since
/// entries that it has already accepted are still queued.
const MAX_BACKLOG_LEN: usize = 16 << 20;
