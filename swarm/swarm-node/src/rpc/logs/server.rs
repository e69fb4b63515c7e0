//! The sending side of the log protocol.

use std::{collections::BTreeMap, pin::pin, sync::Arc, time::Duration};

use futures_util::{FutureExt, Stream, StreamExt, stream::FuturesUnordered};
use swarm_state::TaskId;
use tokio::{
    sync::{Semaphore, mpsc},
    time::sleep,
};
use tokio_util::sync::CancellationToken;

use super::{BATCH_LEN, LogBatch, LogItem, LogOptions, LogRequest, WINDOW};

/// Serves the requests of one connection until `requests` is closed. `open` returns the output that
/// a request asks for; it is read only as fast as the peer grants credits.
pub(crate) async fn serve<S, M>(
    mut requests: mpsc::Receiver<LogRequest>,
    messages: mpsc::Sender<M>,
    open: impl Fn(Vec<TaskId>, LogOptions) -> S,
) where
    S: Stream<Item = LogItem>,
    M: From<LogBatch>,
{
    // Each entry holds a drop guard, so removing it cancels the request's sender.
    let mut open_requests = BTreeMap::new();
    let mut senders = FuturesUnordered::new();

    loop {
        let request = tokio::select! {
            request = requests.recv() => request,
            Some(finished) = senders.next() => {
                open_requests.remove(&finished);
                continue;
            }
        };

        match request {
            Some(LogRequest::Start {
                request,
                tasks,
                options,
            }) => {
                let credits = Arc::new(Semaphore::new(WINDOW));
                let items = open(tasks, options);
                let sender = send_batches(request, items, Arc::clone(&credits), &messages);

                let stop = CancellationToken::new();
                open_requests.insert(request, (credits, stop.clone().drop_guard()));
                senders.push(stop.run_until_cancelled_owned(sender).map(move |_| request));
            }
            Some(LogRequest::Credit { request }) => {
                if let Some((credits, _guard)) = open_requests.get(&request) {
                    credits.add_permits(1);
                }
            }
            Some(LogRequest::Stop { request }) => drop(open_requests.remove(&request)),
            None => return,
        }
    }
}

async fn send_batches<M: From<LogBatch>>(
    request: u64,
    items: impl Stream<Item = LogItem>,
    credits: Arc<Semaphore>,
    messages: &mpsc::Sender<M>,
) {
    let mut items = pin!(items);
    while let Ok(credit) = credits.acquire().await {
        credit.forget();

        let batch = next_batch(request, &mut items).await;
        let is_last = batch.is_last;
        if messages.send(batch.into()).await.is_err() || is_last {
            return;
        }
    }
}

/// Waits for one item, and adds those that follow within [`BATCH_TIME`].
async fn next_batch(request: u64, items: &mut (impl Stream<Item = LogItem> + Unpin)) -> LogBatch {
    let mut batch = LogBatch {
        request,
        items: Vec::new(),
        is_last: false,
    };
    let mut len = 0;

    let mut next = items.next().await;
    let mut deadline = pin!(sleep(BATCH_TIME));
    while let Some(item) = next {
        len += item.approximate_len();
        batch.items.push(item);
        if len >= BATCH_LEN {
            return batch;
        }

        next = tokio::select! {
            biased;
            next = items.next() => next,
            () = &mut deadline => return batch,
        };
    }

    batch.is_last = true;
    batch
}

/// An engine hands over one line at a time, and a message for each would cost far more than reading it. Nobody who
/// follows a log notices this delay.
const BATCH_TIME: Duration = Duration::from_millis(10);

#[cfg(test)]
mod tests {
    use futures_util::stream;

    use super::*;

    #[test]
    #[tokio::main(flavor = "current_thread", start_paused = true)]
    async fn items_in_quick_succession_share_a_batch_and_a_lone_one_is_not_held_back() {
        let delays = [0, 1, 1, 1, 5000].map(Duration::from_millis);
        let items = stream::iter(delays).then(|delay| async move {
            sleep(delay).await;
            LogItem::Gap {
                tasks: Vec::new(),
                reason: String::new(),
            }
        });
        let mut items = pin!(items.chain(stream::pending()));

        assert_eq!(next_batch(0, &mut items).await.items.len(), 4);
        assert_eq!(next_batch(0, &mut items).await.items.len(), 1);
    }
}
