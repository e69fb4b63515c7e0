//! Sends the output of local tasks to the leader, on request.

use futures_util::{StreamExt, stream};
use swarm_state::NodeId;
use tokio::sync::mpsc;

use crate::{
    config::NodeConfig,
    rpc::{
        LogOptions,
        logs::{self, LogRequest},
        session::WorkerMessage,
    },
    worker::tasks::output,
};

/// Serves the requests of one session. `messages` are sent to the leader.
pub(super) async fn serve(
    config: NodeConfig,
    node: NodeId,
    requests: mpsc::Receiver<LogRequest>,
    messages: mpsc::Sender<WorkerMessage>,
) {
    logs::serve(requests, messages, |tasks, options: LogOptions| {
        let lines = stream::once(output(&config, node, tasks, options)).flatten();

        // In follow mode, keep the stream open until the client stops it, even after the tasks have exited.
        lines.chain(stream::pending().take(usize::from(options.follow)))
    })
    .await;
}
