//! The requesting side of the log protocol.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use swarm_io::{Lock, LockGuard};
use swarm_state::TaskId;
use tokio::sync::mpsc;

use super::{LogBatch, LogOptions, LogRequest, WINDOW};

/// Starts requests on one connection.
#[derive(Clone, Debug)]
pub(crate) struct LogClient(mpsc::UnboundedSender<Queued>);

/// A [`LogClient`] that does not keep its connection open.
#[derive(Debug)]
#[cfg(feature = "unstable")]
pub(crate) struct WeakLogClient(mpsc::WeakUnboundedSender<Queued>);

/// Requests waiting to be sent. The queue is unbounded, but holds at most one window of credits per request.
#[derive(Debug)]
pub(crate) struct LogOutbox {
    queue: mpsc::UnboundedReceiver<Queued>,
    inbox: LogInbox,
}

/// Routes received batches to their readers. Dropping both this and the [`LogOutbox`] cancels all requests.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogInbox(Arc<Lock<BTreeMap<u64, Reader>>>);

/// The batches of one request. Dropping this cancels the request.
#[derive(Debug)]
pub(crate) struct RemoteLogs {
    request: u64,
    batches: mpsc::Receiver<LogBatch>,
    client: LogClient,
}

#[derive(Debug)]
struct Reader {
    batches: mpsc::Sender<LogBatch>,
    /// The credits that have left the outbox and are not used yet.
    credits: usize,
}

#[derive(Debug)]
struct Queued {
    request: LogRequest,
    /// The reader's channel. Set only for `Start`.
    batches: Option<mpsc::Sender<LogBatch>>,
}

impl LogClient {
    pub(crate) fn new() -> (Self, LogOutbox, LogInbox) {
        let (sender, queue) = mpsc::unbounded_channel();
        let inbox = LogInbox::default();
        let outbox = LogOutbox {
            queue,
            inbox: inbox.clone(),
        };
        (Self(sender), outbox, inbox)
    }

    pub(crate) fn start(&self, tasks: Vec<TaskId>, options: LogOptions) -> RemoteLogs {
        static NEXT_REQUEST: AtomicU64 = AtomicU64::new(0);
        let request = NEXT_REQUEST.fetch_add(1, Ordering::Relaxed);

        let (sender, batches) = mpsc::channel(WINDOW);
        let start = LogRequest::Start {
            request,
            tasks,
            options,
        };
        self.queue(start, Some(sender));

        RemoteLogs {
            request,
            batches,
            client: self.clone(),
        }
    }

    #[cfg(feature = "unstable")]
    pub(crate) fn downgrade(&self) -> WeakLogClient {
        WeakLogClient(self.0.downgrade())
    }

    fn queue(&self, request: LogRequest, batches: Option<mpsc::Sender<LogBatch>>) {
        // If the connection is gone, the request's reader notices that its channel is closed.
        let _ = self.0.send(Queued { request, batches });
    }
}

#[cfg(feature = "unstable")]
impl WeakLogClient {
    /// Returns the client if its connection is still open.
    pub(crate) fn upgrade(&self) -> Option<LogClient> {
        let sender = self.0.upgrade()?;
        (!sender.is_closed()).then_some(LogClient(sender))
    }
}

impl LogOutbox {
    /// The next message to send; `None` when no client and no request is left. Cancel-safe.
    pub(crate) async fn next(&mut self) -> Option<LogRequest> {
        let Queued { request, batches } = self.queue.recv().await?;

        // Register the reader before `Start` goes out, so that the first batch cannot arrive without one.
        match (&request, batches) {
            (LogRequest::Start { request, .. }, Some(batches)) => {
                let credits = WINDOW;
                self.inbox
                    .readers()
                    .insert(*request, Reader { batches, credits });
            }
            (LogRequest::Credit { request }, _) => {
                if let Some(reader) = self.inbox.readers().get_mut(request) {
                    reader.credits += 1;
                }
            }
            (LogRequest::Stop { request }, _) => drop(self.inbox.readers().remove(request)),
            (LogRequest::Start { .. }, None) => {}
        }
        Some(request)
    }
}

impl LogInbox {
    /// Passes a batch to its reader. This never waits, so a slow reader cannot delay heartbeats.
    pub(crate) fn deliver(&self, batch: LogBatch) {
        let request = batch.request;
        let mut readers = self.readers();
        let Some(reader) = readers.get_mut(&request) else {
            return;
        };

        // Room in the channel is not enough: a peer that sends without reading would fill the outbox with credits.
        if reader.credits > 0 && reader.batches.try_send(batch).is_ok() {
            reader.credits -= 1;
        } else {
            readers.remove(&request);
        }
    }

    fn readers(&self) -> LockGuard<'_, BTreeMap<u64, Reader>> {
        self.0.lock()
    }
}

impl RemoteLogs {
    /// Takes the next batch and lets the peer send another one; `None` if the connection is lost.
    pub(crate) async fn next(&mut self) -> Option<LogBatch> {
        let batch = self.batches.recv().await?;
        let request = self.request;
        self.client.queue(LogRequest::Credit { request }, None);
        Some(batch)
    }
}

impl Drop for RemoteLogs {
    fn drop(&mut self) {
        let request = self.request;
        self.client.queue(LogRequest::Stop { request }, None);
    }
}
