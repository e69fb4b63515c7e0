//! A node under test, and the messages that other members send to it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use overlay_gossip::wire::{Alive, Message};
use overlay_gossip::{
    Action, Config, Input, Membership, NetworkId, NodeName, Output, Profile, ProtocolVersions,
    StreamId, TableSnapshot, Transmit,
};

use crate::allocator::heap_size;

/// A member that keeps a snapshot of each table, as the tokio driver does. Nobody answers it, except in
/// [`run_with`](Self::run_with).
pub struct Node {
    pub membership: Membership,
    pub now: Instant,
    /// The payload length of each dial.
    pub dials: Vec<usize>,
    pub datagrams: usize,
    snapshots: BTreeMap<(NetworkId, String), TableSnapshot>,
    heap_at_start: isize,
}

/// A record on the wire. It is withdrawn if it has no value.
pub struct Update<'a> {
    pub table: &'a str,
    pub key: &'a str,
    pub version: u64,
    pub value: Option<&'a [u8]>,
}

impl Node {
    /// Starts the node "me" in the network "net".
    pub fn new(configure: impl FnOnce(&mut Config)) -> Self {
        let heap_at_start = heap_size();
        let now = Instant::now();
        let mut config = Config::new(NodeName::new("me").unwrap(), Profile::Fast);
        config.generation = GENERATION;
        configure(&mut config);

        let mut membership = Membership::new(config, now, 1);
        membership.join_network(now, &network("net"));
        Self {
            membership,
            now,
            dials: Vec::new(),
            datagrams: 0,
            snapshots: BTreeMap::new(),
            heap_at_start,
        }
    }

    /// The memory that the node and its snapshots really occupy.
    pub fn heap_size(&self) -> usize {
        (heap_size() - self.heap_at_start).cast_unsigned()
    }

    pub fn receive(&mut self, payload: &[u8]) {
        let from = SocketAddr::from(([10, 0, 0, 1], 7946));
        let input = Input::Datagram { from, payload };
        self.membership.handle_input(self.now, input).unwrap();
        self.drain();
    }

    pub fn advance(&mut self, time: Duration) {
        self.now += time;
        self.membership.handle_timeout(self.now);
        self.drain();
    }

    /// Runs both nodes for some seconds, with a perfect link between them.
    pub fn run_with(&mut self, peer: &mut Self, seconds: u32) {
        for _ in 0..seconds * 5 {
            for node in [&mut *self, &mut *peer] {
                node.now += Duration::from_millis(200);
                node.membership.handle_timeout(node.now);
            }
            while self.send_to(peer, 1) + peer.send_to(self, 2) > 0 {}
        }
    }

    /// Delivers the datagrams and table messages of the node at `host`, and returns the number of outputs.
    fn send_to(&mut self, peer: &mut Self, host: u8) -> usize {
        let from = SocketAddr::from(([10, 0, 0, host], 7946));
        let mut outputs = 0;

        while let Some(output) = self.membership.poll_output() {
            outputs += 1;
            match &output {
                Output::Transmit(Transmit { payload, .. }) => {
                    let input = Input::Datagram { from, payload };
                    peer.membership.handle_input(peer.now, input).unwrap();
                }
                Output::Action(Action::Dial {
                    id,
                    payload,
                    reply: false,
                    ..
                }) => {
                    let request = Input::Request {
                        id: StreamId(0),
                        from,
                        payload,
                    };
                    peer.membership.handle_input(peer.now, request).unwrap();

                    let closed = Input::Replied {
                        id: *id,
                        payload: &[],
                    };
                    self.membership.handle_input(self.now, closed).unwrap();
                }
                _ => {}
            }
        }
        outputs
    }

    /// The value of a record in the table "t" of the network "net".
    pub fn value(&self, key: &str) -> Option<Vec<u8>> {
        let records = self.membership.records(&network("net"), "t");
        let record = records.iter().find(|record| record.key == key)?;
        Some(record.value.to_vec())
    }

    fn drain(&mut self) {
        while let Some(output) = self.membership.poll_output() {
            match output {
                Output::Action(Action::Dial { payload, .. }) => self.dials.push(payload.len()),
                Output::Transmit(_) => self.datagrams += 1,
                _ => {}
            }
        }

        let changes = self.membership.take_changes();
        for name @ (network, table) in &changes.tables {
            let mut snapshot = self.snapshots.remove(name).unwrap_or_default();
            self.membership
                .update_snapshot(&mut snapshot, network, table, &changes);
            if !snapshot.is_empty() {
                self.snapshots.insert(name.clone(), snapshot);
            }
        }
    }
}

impl<'a> Update<'a> {
    /// The first version of a record in the table "t".
    pub fn new(key: &'a str, value: &'a [u8]) -> Self {
        Self {
            table: "t",
            key,
            version: 1,
            value: Some(value),
        }
    }
}

pub fn network(name: &str) -> NetworkId {
    NetworkId::new(name).unwrap()
}

/// Announces a member whose address is derived from `number`.
pub fn alive(name: &str, number: usize, metadata: &[u8]) -> Vec<u8> {
    let alive = Alive {
        incarnation: 1,
        node: name,
        addr: &(0x0a00_0001 + number as u32).to_be_bytes(),
        port: 7946,
        metadata: Some(metadata),
        versions: Some(ProtocolVersions::MEMBERLIST),
    };
    Message::Alive(alive).to_vec()
}

/// A table message with these batches.
pub fn records(batches: &[u8]) -> Vec<u8> {
    table_message(1, "peer", batches)
}

/// Claims that the sender's records of the network "net" differ from the receiver's.
pub fn summary(from: &str) -> Vec<u8> {
    table_message(2, from, &[text(b"net"), vec![7; 8]].concat())
}

/// Asks for all records of the network "net".
pub fn empty_digest(from: &str) -> Vec<u8> {
    table_message(3, from, &[vec![1], text(b"net"), vec![0]].concat())
}

pub fn table_message(kind: u8, from: &str, body: &[u8]) -> Vec<u8> {
    [b"\x08\xc7og\x01", &[kind][..], &text(from.as_bytes()), body].concat()
}

/// Records of one owner. The empty network is the one that all nodes are in.
pub fn batch(network: &str, owner: &str, updates: &[Update<'_>]) -> Vec<u8> {
    let mut out = [text(network.as_bytes()), text(owner.as_bytes())].concat();
    out.extend(number(GENERATION));
    out.extend(number(updates.len() as u64));

    for update in updates {
        out.extend(text(update.table.as_bytes()));
        out.extend(text(update.key.as_bytes()));
        out.extend(number((GENERATION << 20) + update.version));
        out.push(if update.value.is_some() { 1 } else { 3 });
        out.extend(text(update.value.unwrap_or_default()));
    }
    out
}

pub fn text(bytes: &[u8]) -> Vec<u8> {
    [&number(bytes.len() as u64), bytes].concat()
}

pub fn number(mut value: u64) -> Vec<u8> {
    let mut out = Vec::new();
    while value > 127 {
        out.push(value as u8 | 128);
        value >>= 7;
    }
    out.push(value as u8);
    out
}

const GENERATION: u64 = 1_800_000_000_000;
