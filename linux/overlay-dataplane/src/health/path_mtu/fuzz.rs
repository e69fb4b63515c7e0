//! The part of the fuzz target `host` that feeds probes and acks to path MTU discovery.

use std::{
    net::IpAddr,
    time::{Duration, Instant},
};

use super::{
    discovery::{Discovery, Output},
    message::{Kind, Message},
    search::MIN_SIZE,
};

/// Runs the discovery against a peer that sends arbitrary messages.
///
/// The input is `m`, followed by steps of five bytes: a kind and two 16-bit arguments.
pub fn run(input: &[u8]) {
    let [b'm', input @ ..] = input else {
        return;
    };
    let peer = IpAddr::from([192, 0, 2, 2]);
    if let Some(message) = Message::parse(input, peer) {
        assert_eq!(Message::parse(&message.emit(peer), peer), Some(message));
    }

    #[expect(clippy::disallowed_methods, reason = "the origin of a virtual clock")]
    let mut now = Instant::now();
    let mut discovery = Discovery::new(None, now, 1);
    discovery.configure(now, 1500, &[peer].into());
    let mut nonce = 0;

    for &[step, a, b, c, d] in input.as_chunks().0.iter().take(MAX_STEPS) {
        let size = u16::from_be_bytes([a, b]);
        let limit = u16::from_be_bytes([c, d]);
        let probe = Message {
            kind: Kind::Probe,
            size,
            limit,
            interface_mtu: limit,
            nonce,
        };

        match step % 8 {
            0 => discovery.configure(now, size, &[peer].into()),
            1 => discovery.handle_input(now, peer, probe),
            2..=4 => discovery.handle_input(
                now,
                peer,
                Message {
                    kind: Kind::Ack,
                    ..probe
                },
            ),
            _ => {
                now += Duration::from_millis(size.into());
                discovery.handle_timeout(now);
                assert!(discovery.poll_timeout().is_none_or(|next| next > now));
            }
        }

        while let Some(output) = discovery.poll_output() {
            match output {
                // A real peer sees our probes, so its acks can carry the current nonce.
                Output::Transmit { message, .. } => nonce = message.nonce,
                Output::PathMtu(mtu) => assert!(mtu.is_none_or(|mtu| mtu >= MIN_SIZE)),
                Output::Measured { .. } | Output::Observed { .. } => {}
            }
        }
    }
}

const MAX_STEPS: usize = 200;

#[cfg(test)]
mod tests {
    #[test]
    fn the_corpus_causes_no_panic() {
        test_harness::replay_corpus("dev/fuzz/corpus/host", super::run);
    }
}
