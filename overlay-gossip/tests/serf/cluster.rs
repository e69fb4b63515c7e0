//! Members that speak serf, connected without sockets.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use overlay_gossip::serf::{
    Options, Query, QueryError, QueryId, ReceivedQuery, ResponseError, Tags,
};
use overlay_gossip::{
    Action, Config, DialError, DialId, Event, Input, MemberState, Membership, NodeName, Output,
    Profile, StreamId, serf,
};

pub struct Cluster {
    pub now: Instant,
    pub nodes: Vec<Membership>,
    pub events: Vec<Vec<Event>>,
    /// Direct responses to queries from the first to the second node are lost.
    pub lost_responses: Option<(usize, usize)>,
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
            nodes.push(Membership::with_serf(
                config,
                Options {
                    tags,
                    ..Options::default()
                },
                now,
                i as u64,
            ));
        }
        let events = vec![Vec::new(); nodes.len()];
        let mut cluster = Self {
            now,
            nodes,
            events,
            lost_responses: None,
            stopped: BTreeSet::new(),
        };
        for i in 1..roles.len() {
            cluster.nodes[i].join(now, addr(0));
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

    pub fn query(&mut self, i: usize, query: &Query) -> Result<QueryId, QueryError> {
        let id = self.nodes[i].query(self.now, query);
        self.deliver_all();
        id
    }

    pub fn respond(
        &mut self,
        i: usize,
        query: &ReceivedQuery,
        payload: &str,
    ) -> Result<(), ResponseError> {
        let result = self.nodes[i].respond_to_query(self.now, query, payload.as_bytes());
        self.deliver_all();
        result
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

    /// The queries that a node has received.
    pub fn received_queries(&self, i: usize) -> Vec<ReceivedQuery> {
        let events = self.events[i].iter();
        events
            .filter_map(|event| match event {
                Event::Serf(serf::Event::Query(query)) => Some(query.clone()),
                _ => None,
            })
            .collect()
    }

    /// The names in the acknowledgements that a node has received, sorted.
    pub fn acks(&self, i: usize) -> Vec<String> {
        let events = self.events[i].iter();
        let mut acks: Vec<String> = events
            .filter_map(|event| match event {
                Event::Serf(serf::Event::QueryAck { from, .. }) => Some(from.to_string()),
                _ => None,
            })
            .collect();
        acks.sort();
        acks
    }

    /// The responses that a node has received, each with the name of the sender, sorted.
    pub fn responses(&self, i: usize) -> Vec<String> {
        let events = self.events[i].iter();
        let mut responses: Vec<String> = events
            .filter_map(|event| match event {
                Event::Serf(serf::Event::QueryResponse { from, payload, .. }) => {
                    Some(format!("{from} {}", String::from_utf8_lossy(payload)))
                }
                _ => None,
            })
            .collect();
        responses.sort();
        responses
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
                    // Responses have their own datagram; gossip is in compound messages.
                    let is_response = matches!(*transmit.payload, [8, 5, ..]);
                    let is_lost = is_response && self.lost_responses == Some((i, to));
                    if !is_lost && !self.stopped.contains(&to) {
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
        let mut nodes = self.nodes.iter_mut().enumerate();
        nodes.find_map(|(i, node)| node.poll_output().map(|output| (i, output)))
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
