//! A workload's own policy changes without a moment in which the workload has neither the old nor the new one.

use std::{
    net::UdpSocket,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

use overlay_dataplane::{AccessPolicy, Endpoint, Interface, NetNs, Workload};

use super::{
    SINK_PORT, Sink, allow_from,
    swarm::{Swarm, lan_addr, serve_all},
};
use crate::{
    cluster::Kind,
    programs::{answer_timeout, ask_again, ask_udp, connect, ip, shell, udp_socket},
};

#[test(namespaces, programs("ip"))]
fn a_new_policy_keeps_the_interfaces_and_whatever_both_policies_agree_on() {
    let swarm = Swarm::new(Kind::Kernel);
    let sandbox = Arc::new(NetNs::create().unwrap());
    let [friend, guest, stranger] = [0, 2, 4].map(|index| &*swarm.members[index].netns);
    let (inside, outside) = (ip("10.0.1.60"), lan_addr(99, false));

    let wide = allow_from("a, b").allow_to(
        "192.0.2.99:80, 192.0.2.99:80/udp, 192.0.2.99:81"
            .parse()
            .unwrap(),
    );
    let narrow =
        allow_from("a:80, a:80/udp").allow_to("192.0.2.99:80, 192.0.2.99:80/udp".parse().unwrap());
    set_policy(&swarm, &sandbox, &wide);
    serve_all(&sandbox);

    let links = shell(&sandbox, "ip -o link");
    let kept = [connect(&sandbox, outside, 80), connect(friend, inside, 80)].map(Result::unwrap);
    let revoked = [connect(&sandbox, outside, 81), connect(guest, inside, 80)].map(Result::unwrap);
    let allowed = [
        udp_socket(&sandbox, outside, 80),
        udp_socket(friend, inside, 80),
    ];
    let denied = [
        udp_socket(&sandbox, outside, SINK_PORT),
        udp_socket(stranger, inside, SINK_PORT),
    ];
    let sinks = [Sink::new(&swarm.cluster.client), Sink::new(&sandbox)];

    let is_changing = AtomicBool::new(true);
    thread::scope(|scope| {
        scope.spawn(|| keep_sending(&allowed, &denied, &is_changing));
        for policy in [&narrow, &wide].repeat(10).into_iter().chain([&narrow]) {
            set_policy(&swarm, &sandbox, policy);
        }
        is_changing.store(false, Ordering::Relaxed);
    });

    for Sink(socket) in sinks {
        socket.set_nonblocking(true).unwrap();
        assert!(socket.recv(&mut [0; 8]).is_err());
    }
    assert!(kept.iter().all(|stream| ask_again(stream).is_some()));
    assert!(revoked.iter().all(|stream| ask_again(stream).is_none()));
    assert_eq!(shell(&sandbox, "ip -o link"), links);
}

/// Each allowed datagram is sent only once, so a single lost one fails the test.
fn keep_sending(allowed: &[UdpSocket], denied: &[UdpSocket], is_changing: &AtomicBool) {
    for round in (0..1_000_000).take_while(|_| is_changing.load(Ordering::Relaxed)) {
        for socket in allowed {
            socket.set_read_timeout(Some(answer_timeout())).unwrap();
            assert!(ask_udp(socket).is_some(), "round {round}: {socket:?}");
        }
        for socket in denied {
            let _ = socket.send(b"!"); // fails after each refusal
        }
    }
}

fn set_policy(swarm: &Swarm, sandbox: &Arc<NetNs>, policy: &AccessPolicy) {
    let interface = Interface::new("1", ip("10.0.1.60"));
    let mut workload = Workload::new(Arc::clone(sandbox), [interface.clone()]);
    workload.access = Some(policy.clone());

    swarm.cluster.planes[0].update(|state| {
        state
            .set_endpoint("sandbox", Endpoint::new("0", interface))
            .unwrap();
        state.set_workload("sandbox", workload).unwrap();
    });
    swarm.cluster.sync(0).check().unwrap();
}
