//! Drives two nodes by hand, without sockets. One publishes a record and the other receives it.
#![allow(
    clippy::print_stdout,
    clippy::disallowed_methods,
    reason = "an example"
)]

use std::collections::BTreeMap;
use std::error::Error;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use overlay_gossip::{
    Action, Config, DialId, Input, InputError, Membership, NetworkId, NodeName, Output, Phase,
    Profile, RecordKey, StreamId,
};

fn main() -> Result<(), Box<dyn Error>> {
    let mut now = Instant::now();
    let mut a = Node::new("a", "10.0.0.1:7946", now)?;
    let mut b = Node::new("b", "10.0.0.2:7946", now)?;
    b.membership.join(now, a.addr);

    let web = NetworkId::new("web")?;
    let key = RecordKey {
        network: &web,
        table: "endpoints",
        key: "task-1",
    };
    a.membership.join_network(now, &web);
    b.membership
        .publish(now, key, Phase::Ready, "10.0.9.2".into())?;

    // One second of virtual time. A real driver sleeps until `poll_timeout` instead.
    for _ in 0..200 {
        a.send_outputs(now, &mut b)?;
        b.send_outputs(now, &mut a)?;

        now += Duration::from_millis(5);
        a.membership.handle_timeout(now);
        b.membership.handle_timeout(now);
    }

    for record in a.membership.records(&web, "endpoints") {
        println!(
            "a has {} of {}: {:?}",
            record.key, record.owner, record.value
        );
    }
    Ok(())
}

struct Node {
    membership: Membership,
    addr: SocketAddr,
    /// TCP connections that this node has accepted, with the peer's id for each.
    streams: BTreeMap<StreamId, DialId>,
    last_stream: u64,
}

impl Node {
    fn new(name: &str, addr: &str, now: Instant) -> Result<Self, Box<dyn Error>> {
        let mut config = Config::new(NodeName::new(name)?, Profile::Fast);
        config.advertise = addr.parse()?;
        Ok(Self {
            addr: config.advertise,
            membership: Membership::new(config, now, 42),
            streams: BTreeMap::new(),
            last_stream: 0,
        })
    }

    /// Stands in for the network by feeding this node's outputs to its peer as inputs.
    fn send_outputs(&mut self, now: Instant, peer: &mut Self) -> Result<(), InputError> {
        let from = self.addr;
        while let Some(output) = self.membership.poll_output() {
            match output {
                Output::Event(event) => println!("{from}: {event:?}"),
                Output::Transmit(transmit) => {
                    let payload = &transmit.payload;
                    peer.membership
                        .handle_input(now, Input::Datagram { from, payload })?;
                }
                Output::Action(Action::Dial {
                    id: dial,
                    ref payload,
                    ..
                }) => {
                    peer.last_stream += 1;
                    let id = StreamId(peer.last_stream);
                    peer.streams.insert(id, dial);
                    peer.membership
                        .handle_input(now, Input::Request { id, from, payload })?;
                }
                Output::Action(Action::Reply { id, ref payload }) => {
                    if let Some(id) = self.streams.remove(&id) {
                        peer.membership
                            .handle_input(now, Input::Replied { id, payload })?;
                    }
                }
            }
        }
        Ok(())
    }
}
