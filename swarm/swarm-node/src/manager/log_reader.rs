//! Reads the output of tasks for this manager's own program.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt, stream};
use swarm_io::Progress;
use swarm_state::TaskId;

use super::{
    logs::{ANSWER_TIMEOUT, Source, send_all},
    raft_member::ManagerCore,
};
use crate::rpc::{
    FrameError, FrameReader, LogOptions, TaskLogs,
    logs::{LogClient, LogInbox, LogOutbox, LogRequest},
    messages::Hello,
};

impl ManagerCore {
    /// Streams the output of `tasks` from all nodes. Followers go through the leader, which holds the sessions.
    pub(crate) fn logs(self: &Arc<Self>, tasks: Vec<TaskId>, options: LogOptions) -> TaskLogs {
        if self.is_leader() {
            return TaskLogs::new(self.collect_logs(tasks, options));
        }

        // The leader reports the nodes that do not answer, so this needs no timeout.
        let remote = self.leader_logs().start(tasks.clone(), options);
        let source = Source {
            name: "the leader".to_owned(),
            tasks,
            progress: Progress::default(),
            timeout: Duration::MAX,
        };
        TaskLogs::new(source.read(Some(remote)))
    }

    /// Returns the connection to the leader, which is shared by all requests and closes after the last one.
    fn leader_logs(self: &Arc<Self>) -> LogClient {
        let mut shared = self.leader_logs.lock();
        if let Some(client) = shared.as_ref().and_then(|client| client.upgrade()) {
            return client;
        }

        let (client, outbox, inbox) = LogClient::new();
        *shared = Some(client.downgrade());
        let connection = connect_to_leader(Arc::clone(self), outbox, inbox);
        self.tasks.spawn("logs from the leader", connection);
        client
    }
}

/// Carries a follower's requests until none is left, the connection fails or the leader changes.
async fn connect_to_leader(manager: Arc<ManagerCore>, outbox: LogOutbox, inbox: LogInbox) {
    let Some(leader) = manager.leader() else {
        return;
    };

    let exchange = async {
        let Some(connection) = manager.dial(&leader, &Hello::Logs).await else {
            return;
        };
        let (reader, writer) = connection.split();
        tokio::select! {
            Err(error) = receive_batches(reader, inbox) => {
                tracing::debug!(%error, "lost the leader's connection for logs");
            }
            () = send_all(writer, stream::unfold(outbox, next_request).boxed()) => {}
        }
    };
    tokio::select! {
        () = exchange => {}
        () = manager.leader_replaced(leader.node) => {}
    }
}

async fn next_request(mut outbox: LogOutbox) -> Option<(LogRequest, LogOutbox)> {
    Some((outbox.next().await?, outbox))
}

async fn receive_batches(mut reader: FrameReader, inbox: LogInbox) -> Result<!, FrameError> {
    loop {
        if let Some(batch) = reader.recv(ANSWER_TIMEOUT).await? {
            inbox.deliver(batch);
        }
    }
}
