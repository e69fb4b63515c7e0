//! `docker stats`. The engine only counts traffic on interfaces that it created, so we read the counters from
//! the kernel.

use std::fs;

use axum::body::Body;
use axum::http::header;
use axum::response::Response;
use futures_util::StreamExt as _;
use serde_json::{Map, Value, json};
use swarm_api::ContainerDetails;
use swarm_io::blocking;
use swarm_state::api_objects;

use crate::engine::events::objects;
use crate::engine::kind::read_proc;

api_objects! {
    /// A line of the response.
    struct Sample {
        networks: Map<String, Value> = "networks",
    }
}

/// Replaces `networks` in each sample of the engine's response. `details` is the result of `inspect`.
pub(super) fn with_interfaces(mut response: Response, details: &ContainerDetails) -> Response {
    if !response.status().is_success() {
        return response;
    }

    // `interfaces` identifies the process by its mounts, and a sidecar's /etc files come from the container
    // whose network it shares, so accept either ID.
    let mode = &details.host_config.network_mode;
    let mut ids = vec![details.id.to_owned()];
    ids.extend(mode.strip_prefix("container:").map(str::to_owned));
    let pid = details.state.pid;

    response.headers_mut().remove(header::CONTENT_LENGTH);
    response.map(|body| {
        Body::from_stream(objects(body).then(move |mut sample: Sample| {
            let ids = ids.clone();
            async move {
                if let Some(networks) = blocking(move || interfaces(pid, &ids)).await {
                    sample.networks = networks;
                }
                Ok::<_, !>(format!("{}\n", json!(sample)))
            }
        }))
    })
}

/// Reads a process's interface counters. Returns `None` if we cannot see it or, as in Docker, if it uses host
/// networking.
fn interfaces(pid: u32, ids: &[String]) -> Option<Map<String, Value>> {
    // The engine may be in another PID namespace, so make sure that this PID really is the container.
    let mounts = read_proc(format!("/proc/{pid}/mountinfo"));
    if !ids.iter().any(|id| mounts.contains(id)) {
        return None;
    }

    let namespace = fs::read_link(format!("/proc/{pid}/ns/net")).ok()?;
    if namespace == fs::read_link("/proc/thread-self/ns/net").ok()? {
        return None;
    }
    let table = read_proc(format!("/proc/{pid}/net/dev"));
    (!table.is_empty()).then(|| parse(&table))
}

/// Parses `/proc/net/dev`, skipping `lo` and the kernel's fallback tunnel devices.
fn parse(table: &str) -> Map<String, Value> {
    let mut interfaces = Map::new();
    for (name, numbers) in table.lines().filter_map(|line| line.split_once(':')) {
        let name = name.trim();
        if !name.starts_with("eth") {
            continue;
        }

        // Each line has eight counters for received traffic, followed by eight for transmitted traffic.
        let numbers: Vec<u64> = numbers
            .split_ascii_whitespace()
            .filter_map(|number| number.parse().ok())
            .collect();
        let counters = json!({
            "rx_bytes": numbers.first(),
            "rx_packets": numbers.get(1),
            "rx_errors": numbers.get(2),
            "rx_dropped": numbers.get(3),
            "tx_bytes": numbers.get(8),
            "tx_packets": numbers.get(9),
            "tx_errors": numbers.get(10),
            "tx_dropped": numbers.get(11),
        });
        interfaces.insert(name.to_owned(), counters);
    }
    interfaces
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_columns_of_the_kernel_become_the_counters_of_docker() {
        let table = "Inter-|   Receive   |  Transmit\n face |bytes packets\n\
            lo: 1 1 0 0 0 0 0 0 1 1 0 0 0 0 0 0\n  eth0:10 11 12 13 0 0 0 0 20 21 22 23 0 0 0 0\n";

        let expected = json!({"eth0": {
            "rx_bytes": 10, "rx_packets": 11, "rx_errors": 12, "rx_dropped": 13,
            "tx_bytes": 20, "tx_packets": 21, "tx_errors": 22, "tx_dropped": 23,
        }});
        assert_eq!(Value::from(parse(table)), expected);
    }
}
