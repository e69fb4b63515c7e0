//! Members that speak serf, connected without sockets.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use overlay_gossip::serf::{Options, Tags};
use overlay_gossip::{
    Action, Config, DialError, DialId, Event, Input, MemberState, Membership, NodeName, Output,
    Profile, StreamId,
};

pub struct Cluster {
    pub now: Instant,
    pub nodes: Vec<Membership>,
    pub events: Vec<Vec<Event>>,
    stopped: BTreeSet<usize>,
}

impl Cluster {
    /// Starts a node for each value of the tag `role`. They join the first one.
    pub fn new(roles: &[&str]) -> Self {
        let now = Instant::now();
        let mut nodes = Vec::new();
        for (i, role) in roles.iter().enumerate() {
            let mut config = Config::new(name(i), Profile::Fast);
            config.advertise = addr(i);
            let mut tags = Tags::new();
            tags.insert("role", *role).unwrap();
            config.metadata = tags.to_metadata();
            nodes.push(Membership::with_serf(
                config,
                Options::default(),
                now,
                i as u64,
            ));
        }
        let events = vec![Vec::new(); nodes.len()];
        let mut cluster = Self {
            now,
            nodes,
            events,
            stopped: BTreeSet::new(),
        };
        for node in &mut cluster.nodes[1..] {
            node.join(now, addr(0));
        }
        cluster.run(3000);
        for node in &cluster.nodes {
            let alive = node
                .members()
                .filter(|member| member.state == MemberState::Alive);
            assert_eq!(alive.count(), roles.len());
        }
        cluster
    }

    /// Delivers a datagram from an unknown address.
    pub fn receive(&mut self, i: usize, payload: &[u8]) {
        let _ = self.nodes[i].handle_input(
            self.now,
            Input::Datagram {
                from: addr(9),
                payload,
            },
        );
        self.deliver_all();
    }

    /// Stops a node without leaving.
    pub fn kill(&mut self, i: usize) {
        self.stopped.insert(i);
    }

    pub fn state(&self, observer: usize, subject: usize) -> MemberState {
        self.nodes[observer].member(&name(subject)).unwrap().state
    }

    pub fn run(&mut self, ms: u64) {
        let end = self.now + Duration::from_millis(ms);
        while self.now < end {
            self.now += Duration::from_millis(5);
            for (i, node) in self.nodes.iter_mut().enumerate() {
                if !self.stopped.contains(&i) {
                    node.handle_timeout(self.now);
                }
            }
            self.deliver_all();
        }
    }

    /// Handles outputs until there are no more.
    fn deliver_all(&mut self) {
        while let Some((i, output)) = self.next_output() {
            match output {
                Output::Transmit(transmit) => {
                    let to = index(transmit.to);
                    if !self.stopped.contains(&to) {
                        let input = Input::Datagram {
                            from: addr(i),
                            payload: &transmit.payload,
                        };
                        let _ = self.nodes[to].handle_input(self.now, input);
                    }
                }
                Output::Event(event) => self.events[i].push(event),
                Output::Action(Action::Dial {
                    id, to, payload, ..
                }) => {
                    self.dial(i, id, index(to), &payload);
                }
                Output::Action(Action::Reply { .. }) => {}
            }
        }
    }

    fn next_output(&mut self) -> Option<(usize, Output)> {
        self.nodes
            .iter_mut()
            .enumerate()
            .find_map(|(i, node)| node.poll_output().map(|output| (i, output)))
    }

    fn dial(&mut self, i: usize, id: DialId, to: usize, payload: &[u8]) {
        if self.stopped.contains(&to) {
            let refused = Input::DialFailed {
                id,
                error: DialError::Refused,
            };
            let _ = self.nodes[i].handle_input(self.now, refused);
            return;
        }
        let request = Input::Request {
            id: StreamId(0),
            from: addr(i),
            payload,
        };
        let _ = self.nodes[to].handle_input(self.now, request);
        let mut transmits = Vec::new();
        while let Some(output) = self.nodes[to].poll_output() {
            match output {
                Output::Action(Action::Reply { payload, .. }) => {
                    let _ = self.nodes[i].handle_input(
                        self.now,
                        Input::Replied {
                            id,
                            payload: &payload,
                        },
                    );
                }
                Output::Event(event) => self.events[to].push(event),
                Output::Transmit(transmit) => transmits.push(transmit),
                Output::Action(Action::Dial { .. }) => {}
            }
        }
        for transmit in transmits {
            let input = Input::Datagram {
                from: addr(to),
                payload: &transmit.payload,
            };
            let _ = self.nodes[index(transmit.to)].handle_input(self.now, input);
        }
    }
}

pub fn name(i: usize) -> NodeName {
    NodeName::new(format!("n{i}")).unwrap()
}

pub fn addr(i: usize) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, u8::try_from(i + 1).unwrap()], 7946))
}

fn index(addr: SocketAddr) -> usize {
    let SocketAddr::V4(addr) = addr else {
        panic!("{addr} is not an address of the cluster")
    };
    usize::from(addr.ip().octets()[3]) - 1
}
