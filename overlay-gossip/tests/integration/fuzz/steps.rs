//! Runs a membership with inputs that a sequence of bytes encodes: messages, failures, calls and
//! clock changes.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use overlay_gossip::serf::Options;
use overlay_gossip::{
    Action, Config, DialError, DialId, Input, Membership, NetworkId, NodeName, Output, Phase,
    Profile, RecordKey, StreamId,
};

/// Each step has one byte for its kind, two for the length of its content, and the content. Returns
/// the largest number of outputs after one step.
pub fn run(mut bytes: &[u8]) -> usize {
    let mut now = Instant::now();
    let mut config = Config::new(NodeName::new("me").unwrap(), Profile::Fast);
    config.max_members = 1000;
    config.max_table_bytes = 512 << 10;
    let mut node = Membership::with_serf(config, Options::default(), now, 1);
    node.join_network(now, &network());

    let mut dials: Vec<DialId> = Vec::new();
    let mut max_outputs = 0;

    while let Some((&kind, rest)) = bytes.split_first() {
        let (len, rest) = match rest {
            [a, b, rest @ ..] => (usize::from(u16::from_be_bytes([*a, *b])), rest),
            _ => (0, rest),
        };
        let (content, rest) = rest.split_at(len.min(rest.len()));
        bytes = rest;
        step(&mut node, &mut now, &mut dials, kind, content);

        let mut outputs = 0;
        while let Some(output) = node.poll_output() {
            outputs += 1;
            if let Output::Action(Action::Dial { id, .. }) = output {
                dials.push(id);
            }
        }
        dials.truncate(64);
        max_outputs = max_outputs.max(outputs);
        assert!(node.members().count() <= 1001);
    }

    max_outputs
}

/// Errors are expected.
fn step(
    node: &mut Membership,
    clock: &mut Instant,
    dials: &mut Vec<DialId>,
    kind: u8,
    content: &[u8],
) {
    let now = *clock;
    let len = content.len();
    let from = SocketAddr::from(([127, 0, 0, kind >> 4], 7946));

    match kind & 15 {
        0..=5 => {
            let _ = node.handle_input(
                now,
                Input::Datagram {
                    from,
                    payload: content,
                },
            );
        }
        6 | 7 => {
            let input = Input::Request {
                id: StreamId(len as u64),
                from,
                payload: content,
            };
            let _ = node.handle_input(now, input);
        }
        8 | 9 => {
            if let Some(id) = dials.pop() {
                let _ = node.handle_input(
                    now,
                    Input::Replied {
                        id,
                        payload: content,
                    },
                );
            }
        }
        10 => {
            if let Some(id) = dials.pop() {
                let error = if len.is_multiple_of(2) {
                    DialError::Refused
                } else {
                    DialError::TimedOut
                };
                let _ = node.handle_input(now, Input::DialFailed { id, error });
            }
        }
        11 => {
            let key = RecordKey {
                network: &network(),
                table: "t",
                key: "k",
            };
            let phase = if len.is_multiple_of(2) {
                Phase::Ready
            } else {
                Phase::Gone
            };
            let _ = node.publish(now, key, phase, content.to_vec().into());
        }
        12 => {
            node.join(now, from);
            let _ = node.send_event(now, "event", content, kind > 127);
        }
        13 if kind == 0xfd => node.leave(now),
        // The clock advances by up to a day.
        kind => {
            let ms = u64::from(len as u16) << (u32::from(kind) * 2 % 12);
            *clock += Duration::from_millis(ms.min(86_400_000));
            node.handle_timeout(*clock);
        }
    }
}

fn network() -> NetworkId {
    NetworkId::new("net").unwrap()
}
