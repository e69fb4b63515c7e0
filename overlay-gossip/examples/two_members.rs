//! Two nodes without sockets: one publishes a record, the other one receives it.
#![allow(
    clippy::print_stdout,
    clippy::disallowed_methods,
    reason = "an example"
)]

use std::error::Error;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use overlay_gossip::{
    Action, Config, Input, Membership, NetworkId, NodeName, Output, Phase, Profile, RecordKey,
    StreamId,
};

fn main() -> Result<(), Box<dyn Error>> {
    let mut now = Instant::now();
    let addr_a: SocketAddr = "10.0.0.1:7946".parse()?;
    let addr_b: SocketAddr = "10.0.0.2:7946".parse()?;
    let mut a = start_node("a", addr_a, now)?;
    let mut b = start_node("b", addr_b, now)?;

    b.join(now, addr_a);
    let network = NetworkId::new("web")?;
    a.join_network(now, &network);
    let key = RecordKey {
        network: &network,
        table: "endpoints",
        key: "task-1",
    };
    b.publish(now, key, Phase::Ready, "10.0.9.2".into())?;

    // Each step delivers the messages of both nodes and advances the clock by 5 ms.
    for _ in 0..200 {
        let mut to_a = Vec::new();
        let mut to_b = Vec::new();
        while let Some(output) = b.poll_output() {
            match output {
                Output::Transmit(transmit) => to_a.push(transmit.payload),
                Output::Event(event) => println!("b: {event:?}"),
                Output::Action(Action::Dial { id, payload, .. }) => {
                    let request = Input::Request {
                        id: StreamId(1),
                        from: addr_b,
                        payload: &payload,
                    };
                    a.handle_input(now, request)?;
                    let reply = handle_outputs(&mut a, &mut to_b);
                    b.handle_input(
                        now,
                        Input::Replied {
                            id,
                            payload: &reply,
                        },
                    )?;
                }
                Output::Action(Action::Reply { .. }) => {}
            }
        }
        handle_outputs(&mut a, &mut to_b);
        for payload in to_a {
            a.handle_input(
                now,
                Input::Datagram {
                    from: addr_b,
                    payload: &payload,
                },
            )?;
        }
        for payload in to_b {
            b.handle_input(
                now,
                Input::Datagram {
                    from: addr_a,
                    payload: &payload,
                },
            )?;
        }
        now += Duration::from_millis(5);
        a.handle_timeout(now);
        b.handle_timeout(now);
    }
    for record in a.records(&network, "endpoints") {
        println!(
            "a has {} of {}: {} ({:?})",
            record.key, record.owner, record.phase, record.value
        );
    }
    Ok(())
}

fn start_node(name: &str, addr: SocketAddr, now: Instant) -> Result<Membership, Box<dyn Error>> {
    let config = Config {
        advertise: addr,
        ..Config::new(NodeName::new(name)?, Profile::Fast)
    };
    Ok(Membership::new(config, now, 42))
}

/// Collects the datagrams of `a` and returns its reply to a request.
fn handle_outputs(a: &mut Membership, datagrams: &mut Vec<Bytes>) -> Bytes {
    let mut reply = Bytes::new();
    while let Some(output) = a.poll_output() {
        match output {
            Output::Transmit(transmit) => datagrams.push(transmit.payload),
            Output::Event(event) => println!("a: {event:?}"),
            Output::Action(Action::Reply { payload, .. }) => reply = payload,
            Output::Action(Action::Dial { .. }) => {}
        }
    }
    reply
}
