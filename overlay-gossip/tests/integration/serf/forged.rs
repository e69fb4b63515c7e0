//! Messages that no correct member sends.

use overlay_gossip::{Event, MemberState, serf};

use super::cluster::Cluster;

/// Lamport times after which there are few or no greater ones.
const LARGE_TIMES: [u64; 4] = [(1 << 63) - 1, 1 << 63, (1 << 63) + (1 << 32), u64::MAX];

#[test]
fn events_and_intents_work_after_messages_with_large_times() {
    for time in LARGE_TIMES {
        let mut cluster = Cluster::new(&["x"; 3]);
        let ltime = [b"\xa5LTime\xcf".as_slice(), &time.to_be_bytes()].concat();
        for message in [
            [
                b"\x08\x03\x83\xa4Name\xa1e\xa7Payload\xa1x".as_slice(),
                &ltime,
            ]
            .concat(),
            [b"\x08\x00\x82\xa4Node\xa2n1".as_slice(), &ltime].concat(),
            [b"\x08\x01\x82\xa4Node\xa2n7".as_slice(), &ltime].concat(),
        ] {
            cluster.receive(2, &message);
        }
        cluster.run(2000);
        for events in &mut cluster.events {
            events.clear();
        }

        for i in 0..100 {
            cluster.nodes[0]
                .send_event(cluster.now, "after", &[i], false)
                .unwrap();
            cluster.run(20);
        }
        cluster.run(2000);
        for events in &cluster.events {
            let received = events.iter().filter(
                |event| matches!(event, Event::Serf(serf::Event::User(event)) if event.name == "after"),
            );
            assert_eq!(received.count(), 100, "{time:x?}");
        }
        // The forged message about leaving does not count: a killed node has failed, not left.
        cluster.kill(1);
        cluster.run(20_000);
        assert_eq!(cluster.state(0, 1), MemberState::Dead, "{time:x?}");
    }
}
