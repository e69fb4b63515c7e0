//! Reads from the namespaces of many workloads.

use std::sync::Arc;

use overlay_dataplane::NetNs;
use swarm_io::blocking;

/// Calls `read` in each namespace, and returns the items for which it has a result. One thread
/// enters them all, because starting a thread takes longer than most reads.
pub(crate) async fn visit_each<T: Send + 'static, R: Send + 'static>(
    items: Vec<(Arc<NetNs>, T)>,
    read: fn(&T) -> Option<R>,
) -> Vec<(T, R)> {
    let Some(first) = items.first().map(|(netns, _)| Arc::clone(netns)) else {
        return Vec::new();
    };

    let visited = blocking(move || first.run(move || visit(items, read))).await;
    visited.unwrap_or_default()
}

/// Leaves the calling thread in the last namespace.
fn visit<T, R>(items: Vec<(Arc<NetNs>, T)>, read: fn(&T) -> Option<R>) -> Vec<(T, R)> {
    let mut results = Vec::new();
    for (netns, item) in items {
        if netns.enter().is_ok()
            && let Some(result) = read(&item)
        {
            results.push((item, result));
        }
    }
    results
}
