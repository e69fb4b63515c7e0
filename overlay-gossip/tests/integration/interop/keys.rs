//! Encrypted clusters.

use overlay_gossip::{Key, MemberState};

use super::serf_agent::SerfAgent;
use super::{ip, receive_user_events, start_agent, state, wait_until};

#[test(slow, programs("serf"))]
#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn a_mixed_cluster_works_with_a_key_of_32_bytes() {
    exchange_encrypted_events(78, Key::new([7; 32]).unwrap()).await;
}

#[test(slow, programs("serf"))]
#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn a_mixed_cluster_works_with_a_key_of_24_bytes() {
    exchange_encrypted_events(82, Key::new([24; 24]).unwrap()).await;
}

async fn exchange_encrypted_events(net: u8, key: Key) {
    let serf = SerfAgent::start(&ip(net, 1), "real", &["-encrypt", &key.to_base64()]);
    let keys = [key];
    let (a, _a_events) = start_agent("a", net, 2, &keys).await;
    let (b, mut events) = start_agent("b", net, 3, &keys).await;

    // One join in each direction.
    a.join(vec![serf.addr]);
    let join = ["join", &b.local_addr().to_string()];
    wait_until("serf joins b", 15, || serf.call(&join).contains("Success")).await;
    wait_until("all know each other", 15, || {
        state(&a, "b") == Some(MemberState::Alive)
            && state(&b, "a") == Some(MemberState::Alive)
            && ["a", "b"].iter().all(|name| serf.status(name) == "alive")
    })
    .await;

    a.send_event("ours", "x".into(), false).await.unwrap();
    serf.call(&["event", "-coalesce=false", "theirs", "x"]);
    wait_until("serf receives the event", 5, || {
        serf.log().contains("user-event: ours")
    })
    .await;
    let mut received = Vec::new();
    wait_until("b receives both events", 5, || {
        receive_user_events(&mut events, &mut received);
        received.len() == 2
    })
    .await;

    for agent in [&a, &b] {
        let stats = agent.stats();
        assert_eq!(
            (stats.malformed, stats.undecryptable, stats.members_up),
            (0, 0, 3)
        );
    }
    assert_eq!(serf.errors(), Vec::<String>::new());
}
