//! User events.

use overlay_gossip::{Event, serf};

use super::cluster::Cluster;

/// In clusters of this size, memberlist sends each message eight times, and one message of thirty
/// does not reach all members. With real timers, the next push/pull repairs that; this test ends
/// before.
#[test]
fn events_soon_reach_all_nodes() {
    let mut cluster = Cluster::new(&["web"; 98]);
    for i in 0..60 {
        let now = cluster.now;
        cluster.nodes[i]
            .send_event(now, "deploy", i.to_string().as_bytes(), false)
            .unwrap();
    }
    cluster.run(3000);
    for (i, events) in cluster.events.iter().enumerate() {
        let received = events
            .iter()
            .filter(|event| matches!(event, Event::Serf(serf::Event::User(_))));
        assert_eq!(received.count(), 60, "n{i}");
    }
}
