//! Reads from the namespaces of many workloads.

use std::sync::Arc;

use overlay_dataplane::NetNs;
use tokio::task::spawn_blocking;

/// Calls `read` in each namespace, and returns the items for which it has a result. One thread
/// enters them all, because starting a thread takes longer than most reads.
pub(super) async fn visit_each<T: Send + 'static, R: Send + 'static>(
    items: Vec<(Arc<NetNs>, T)>,
    read: fn(&T) -> Option<R>,
) -> Vec<(T, R)> {
    let Some(first) = items.first().map(|(netns, _)| Arc::clone(netns)) else {
        return Vec::new();
    };

    let visit = move || {
        let results = items.into_iter().filter_map(|(netns, item)| {
            netns.enter().ok()?;
            read(&item).map(|result| (item, result))
        });
        results.collect()
    };
    match spawn_blocking(move || first.run(visit)).await {
        Ok(Ok(results)) => results,
        Ok(Err(_)) | Err(_) => Vec::new(),
    }
}
