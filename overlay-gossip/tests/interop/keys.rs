//! Encrypted clusters, whose keys serf changes.

use std::time::Duration;

use overlay_gossip::{Event, Key, MemberState, serf};

use crate::serf_agent::SerfAgent;
use crate::{ip, receive_user_events, run_in_parallel, skip, start_agent, state, wait_until};

#[test]
fn serf_changes_the_keys_of_a_mixed_cluster() {
    run_in_parallel(change_keys_of_32_bytes(), change_keys_of_24_bytes());
}

async fn change_keys_of_32_bytes() {
    let (old, new) = (
        Key::new((0..32).collect::<Vec<u8>>()).unwrap(),
        Key::new([7; 32]).unwrap(),
    );
    let (old_text, new_text) = (old.to_base64(), new.to_base64());
    let Some(serf) = SerfAgent::start(&ip(78, 1), "real", &["-encrypt", &old_text]) else {
        return skip();
    };
    let (a, mut events) = start_agent("a", 78, 2, std::slice::from_ref(&old)).await;
    let (b, _b_events) = start_agent("b", 78, 3, &[old]).await;
    a.join(vec![serf.addr]);
    b.join(vec![serf.addr]);
    wait_until("all know each other", 15, || {
        state(&a, "b") == Some(MemberState::Alive)
            && state(&b, "a") == Some(MemberState::Alive)
            && ["a", "b"].iter().all(|name| serf.status(name) == "alive")
    })
    .await;
    keys_command(&serf, &["-install", &new_text]);
    let list = keys_command(&serf, &["-list"]);
    assert_eq!(list.matches("[3/3]").count(), 2, "{list}");
    keys_command(&serf, &["-use", &new_text]);
    a.send_event("encrypted", "with the new key".into(), false)
        .unwrap();
    wait_until("serf receives the event", 5, || {
        serf.log().contains("user-event: encrypted")
    })
    .await;
    keys_command(&serf, &["-remove", &old_text]);
    let list = keys_command(&serf, &["-list"]);
    assert!(
        list.contains(&new_text) && !list.contains(&old_text),
        "{list}"
    );
    tokio::time::sleep(Duration::from_millis(1500)).await;
    for agent in [&a, &b] {
        let stats = agent.stats();
        assert_eq!(
            (stats.malformed, stats.undecryptable, stats.members_up),
            (0, 0, 3)
        );
    }
    let mut changes = Vec::new();
    while let Ok(event) = events.try_recv() {
        match event {
            Event::Serf(serf::Event::KeysChanged { keys }) => changes.push(keys),
            Event::MemberDead { name, .. } => panic!("{name} is alive"),
            _ => {}
        }
    }
    assert_eq!(changes.iter().map(Vec::len).collect::<Vec<_>>(), [2, 2, 1]);
    assert_eq!(changes[2], [new]);
    assert_eq!(serf.errors(), Vec::<String>::new());
    serf.call(&["leave"]);
    wait_until("serf has left", 15, || {
        state(&a, "real") == Some(MemberState::Left)
    })
    .await;
}

async fn change_keys_of_24_bytes() {
    let (old, new) = (
        Key::new((0..24).collect::<Vec<u8>>()).unwrap(),
        Key::new([24; 24]).unwrap(),
    );
    let (old_text, new_text) = (old.to_base64(), new.to_base64());
    let Some(serf) = SerfAgent::start(&ip(82, 1), "real", &["-encrypt", &old_text]) else {
        return skip();
    };
    let (a, _a_events) = start_agent("a", 82, 2, std::slice::from_ref(&old)).await;
    let (b, mut events) = start_agent("b", 82, 3, &[old]).await;
    a.join(vec![serf.addr]);
    wait_until("a knows serf", 15, || {
        state(&a, "real") == Some(MemberState::Alive)
    })
    .await;
    let join = ["join", &b.local_addr().to_string()];
    wait_until("serf joins b", 15, || serf.call(&join).contains("Success")).await;
    wait_until("all know each other", 15, || {
        state(&a, "b") == Some(MemberState::Alive)
            && state(&b, "a") == Some(MemberState::Alive)
            && ["a", "b"].iter().all(|name| serf.status(name) == "alive")
    })
    .await;
    keys_command(&serf, &["-install", &new_text]);
    keys_command(&serf, &["-use", &new_text]);
    keys_command(&serf, &["-remove", &old_text]);
    a.send_event("encrypted", "with 24 bytes".into(), false)
        .unwrap();
    wait_until("serf receives the event", 5, || {
        serf.log().contains("user-event: encrypted")
    })
    .await;
    let mut received = Vec::new();
    wait_until("b receives the event", 5, || {
        receive_user_events(&mut events, &mut received);
        received.iter().any(|(name, _)| name == "encrypted")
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

/// Runs `serf keys`, which must succeed.
fn keys_command(serf: &SerfAgent, args: &[&str]) -> String {
    let output = serf.call(&[&["keys"], args].concat());
    assert!(
        !output.contains("rror") && !output.contains("fail"),
        "{args:?}: {output}"
    );
    output
}
