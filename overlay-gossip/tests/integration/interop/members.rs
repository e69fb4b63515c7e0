//! Members leave, fail and rejoin, at the same or another address.

use std::net::SocketAddr;

use overlay_gossip::MemberState;
use overlay_gossip::tokio::Agent;

use super::serf_agent::SerfAgent;
use super::{addr, ip, start_agent, state, wait_until};

#[test(slow, programs("serf"))]
#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn members_rejoin_after_leaving() {
    let real = SerfAgent::start(&ip(84, 1), "real", &[]);
    let mut moving = SerfAgent::start(&ip(84, 2), "moving", &["-tag", "run=1"]);
    let (a, _a_events) = start_agent("a", 84, 3, &[]).await;
    let (b, _b_events) = start_agent("b", 84, 4, &[]).await;
    let (c, _c_events) = start_agent("c", 84, 5, &[]).await;
    for agent in [&a, &b, &c] {
        agent.join(vec![real.addr]);
    }
    let join = ["join", &addr(84, 3).to_string()];
    wait_until("moving joins", 15, || {
        moving.call(&join).contains("Success")
    })
    .await;
    wait_until("all know each other", 15, || {
        ["a", "b", "c", "moving"]
            .iter()
            .all(|name| real.status(name) == "alive")
            && is_alive_at(&a, "moving", addr(84, 2))
            && is_alive_at(&a, "c", addr(84, 5))
            && state(&a, "b") == Some(MemberState::Alive)
    })
    .await;
    c.shutdown().await;
    b.leave().await;
    b.shutdown().await;
    moving.call(&["leave"]);
    wait_until("b and moving have left", 10, || {
        real.status("b") == "left"
            && real.status("moving") == "left"
            && state(&a, "b") == Some(MemberState::Left)
            && state(&a, "moving") == Some(MemberState::Left)
    })
    .await;
    moving.kill();

    // They rejoin at other addresses.
    let (b, _b_events) = start_agent("b", 84, 6, &[]).await;
    b.join(vec![real.addr]);
    let join = format!("-join={}", addr(84, 3));
    let moving = SerfAgent::start(&ip(84, 7), "moving", &["-tag", "run=2", &join]);
    wait_until("serf knows the new address of b", 10, || {
        real.member("b").contains(&addr(84, 6).to_string()) && real.status("b") == "alive"
    })
    .await;
    wait_until("all know the new address of moving", 10, || {
        [&a, &b]
            .iter()
            .all(|agent| is_alive_at(agent, "moving", addr(84, 7)))
            && real.member("moving").contains("run=2")
    })
    .await;

    // An operator removes a failed member.
    wait_until("c has failed", 20, || {
        real.status("c") == "failed" && state(&a, "c") == Some(MemberState::Dead)
    })
    .await;
    real.call(&["force-leave", "c"]);
    wait_until("c has left", 5, || {
        real.status("c") == "left" && state(&a, "c") == Some(MemberState::Left)
    })
    .await;
    real.call(&["force-leave", "-prune", "c"]);
    wait_until("c is removed", 5, || {
        real.status("c") == "absent" && state(&a, "c").is_none()
    })
    .await;

    // A running member refutes that it has left.
    real.call(&["force-leave", "a"]);
    let (c, _c_events) = start_agent("c", 84, 5, &[]).await;

    // Only a member that remembers its death makes it refute that at once; `moving` may never have
    // known it.
    c.join(vec![moving.addr, real.addr]);
    wait_until("c has rejoined", 10, || {
        real.status("c") == "alive" && state(&a, "c") == Some(MemberState::Alive)
    })
    .await;
    wait_until("a is alive", 10, || {
        real.status("a") == "alive" && moving.status("a") == "alive"
    })
    .await;
    for agent in [&real, &moving] {
        assert_eq!(agent.errors(), Vec::<String>::new());
    }
    assert_eq!((a.stats().malformed, b.stats().malformed), (0, 0));
}

#[test(slow, programs("serf"))]
#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn members_rejoin_after_failing() {
    let mut moving = SerfAgent::start(&ip(85, 1), "moving", &[]);
    let (a, _a_events) = start_agent("a", 85, 2, &[]).await;
    let (b, _b_events) = start_agent("b", 85, 3, &[]).await;
    a.join(vec![moving.addr]);
    b.join(vec![moving.addr]);
    wait_until("all know each other", 15, || {
        ["a", "b"].iter().all(|name| moving.status(name) == "alive")
            && state(&a, "b") == Some(MemberState::Alive)
    })
    .await;
    moving.kill();

    // A serf agent exits if it finds its name at another address and no member answers its query
    // about the conflict in its favour. So it restarts only after the failure is known.
    wait_until("a and b know that serf has failed", 25, || {
        [&a, &b]
            .iter()
            .all(|agent| state(agent, "moving") == Some(MemberState::Dead))
    })
    .await;
    let join = format!("-join={}", addr(85, 2));
    let mut moving = SerfAgent::start(&ip(85, 4), "moving", &[&join]);
    wait_until("a and b know the new address of serf", 60, || {
        [&a, &b]
            .iter()
            .all(|agent| is_alive_at(agent, "moving", addr(85, 4)))
    })
    .await;
    // `b` keeps its address: serf accepts a new one only 30 s after the failure.
    b.shutdown().await;
    let (b, _b_events) = start_agent("b", 85, 3, &[]).await;
    b.join(vec![a.local_addr()]);
    wait_until("b has rejoined", 15, || {
        moving.status("b") == "alive" && state(&b, "moving") == Some(MemberState::Alive)
    })
    .await;
    assert!(!moving.has_exited());
    assert_eq!(moving.errors(), Vec::<String>::new());
}

fn is_alive_at(agent: &Agent, name: &str, addr: SocketAddr) -> bool {
    let members = agent.members();
    let member = members.iter().find(|member| member.name.as_str() == name);
    member.is_some_and(|member| member.state == MemberState::Alive && member.addr == addr)
}
