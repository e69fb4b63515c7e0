//! Lets requests for the same list or object take turns, if we build the response from one of the engine.
//!
//! Such a handler holds its data while it waits for the engine, before the response can count against the
//! listener's memory. A hundred clients would otherwise make us hold a hundred copies.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use swarm_io::{Lock, Progress};
use tokio::sync::Semaphore;

/// The queues of the paths that are being requested.
#[derive(Default)]
pub(super) struct Turns(Lock<BTreeMap<String, Weak<Queue>>>);

struct Queue {
    permits: Semaphore,
    progress: Progress,
}

/// Runs the request once it is its turn.
pub(super) async fn take_turn(
    State(turns): State<Arc<Turns>>,
    request: Request,
    next: Next,
) -> Response {
    let path = request.uri().path();
    let is_list_or_object = path.ends_with("/json") || !path.starts_with("/containers/");
    if !request.method().is_safe() || !is_list_or_object {
        return next.run(request).await;
    }

    // If those ahead are stuck, for example without a quorum, our own timeout must not start only after theirs.
    let queue = turns.queue(path);
    let _permit = queue
        .progress
        .timeout(STUCK_TIMEOUT, queue.permits.acquire())
        .await;

    let response = next.run(request).await;
    queue.progress.note();
    response
}

impl Turns {
    fn queue(&self, path: &str) -> Arc<Queue> {
        let mut queues = self.0.lock();
        if let Some(queue) = queues.get(path).and_then(Weak::upgrade) {
            return queue;
        }

        let queue = Arc::new(Queue {
            permits: Semaphore::new(MAX_CONCURRENT),
            progress: Progress::default(),
        });
        queues.retain(|_, other| other.strong_count() > 0);
        queues.insert(path.to_owned(), Arc::downgrade(&queue));
        queue
    }
}

/// Requests for one path that run at the same time.
const MAX_CONCURRENT: usize = 4;
const STUCK_TIMEOUT: Duration = Duration::from_secs(3);

#[cfg(test)]
mod tests {
    use std::future::pending;

    use axum::Router;
    use axum::body::Body;
    use axum::middleware::from_fn_with_state;
    use futures_util::future::join_all;
    use hyper::service::Service as _;
    use hyper_util::service::TowerToHyperService;
    use tokio::sync::mpsc;
    use tokio::time::timeout;

    use super::*;

    #[test]
    #[tokio::main(flavor = "current_thread", start_paused = true)]
    async fn few_requests_for_one_path_run_at_once_unless_they_are_stuck() {
        for (path, time, expected) in [
            ("/containers/json", STUCK_TIMEOUT / 2, MAX_CONCURRENT),
            ("/containers/json", STUCK_TIMEOUT * 2, 10),
            ("/containers/web/stats", STUCK_TIMEOUT / 2, 10),
        ] {
            let (sender, started) = mpsc::unbounded_channel();
            let handler = move || async move {
                sender.send(()).unwrap();
                pending::<()>().await;
            };
            let layer = from_fn_with_state(Arc::default(), take_turn);
            let service = TowerToHyperService::new(Router::new().fallback(handler).layer(layer));

            let requests =
                (0..10).map(|_| service.call(Request::get(path).body(Body::empty()).unwrap()));
            timeout(time, join_all(requests)).await.unwrap_err();
            assert_eq!(started.len(), expected, "{path} after {time:?}");
        }
    }
}
