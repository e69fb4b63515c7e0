//! Checks whether a member with this node's name is running at an address, without joining.

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::Config;
use crate::wire::Decoder;
use crate::wire::message::{IpBytes, Message, Ping, Source};
use crate::wire::packet::Envelope;

/// A ping that is only answered by a member with our own name.
///
/// A node that starts up with a new address can send this to its old one to learn whether it has
/// moved or is a clone. The probe changes no member list, but the member that answers it emits
/// [`Event::NameProbed`](crate::Event::NameProbed).
///
/// ```
/// use std::time::Instant;
/// use overlay_gossip::{Config, Input, Membership, NameProbe, NodeName, Output, Profile};
///
/// let from = "10.0.0.2:40000".parse()?;
/// let probe = NameProbe::new(&Config::new(NodeName::new("a")?, Profile::Fast), 1);
///
/// for (name, replies) in [("a", true), ("b", false)] {
///     let now = Instant::now();
///     let mut member = Membership::new(Config::new(NodeName::new(name)?, Profile::Fast), now, 2);
///     member.handle_input(now, Input::Datagram { from, payload: probe.datagram() })?;
///
///     let mut outputs = std::iter::from_fn(|| member.poll_output());
///     let has_replied = outputs.any(|output| matches!(output, Output::Transmit(output) if probe.is_reply(&output.payload)));
///     assert_eq!(has_replied, replies);
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct NameProbe {
    envelope: Envelope,
    seq: u32,
    datagram: Bytes,
}

impl NameProbe {
    /// Creates a probe from the name, keys and label in `config`. Use a fresh seed each time,
    /// so that an old reply cannot pass for a new one.
    pub fn new(config: &Config, seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let envelope = Envelope::of(config);
        let seq = rng.random();

        // Use a return address that belongs to no member, so that the receiver falls back to the
        // datagram's real source.
        let nowhere = IpBytes::new([0, 0, 0, 0].into());
        let source = Source {
            addr: nowhere.as_slice(),
            port: 1,
            node: config.name.as_str(),
        };
        let ping = Message::Ping(Ping::new(seq, config.name.as_str(), source));

        Self {
            datagram: envelope.wrap(&ping.to_vec(), false, &mut rng),
            envelope,
            seq,
        }
    }

    /// The datagram to send. It is safe to retransmit.
    pub fn datagram(&self) -> &[u8] {
        &self.datagram
    }

    /// Whether a received datagram is the reply.
    pub fn is_reply(&self, payload: &[u8]) -> bool {
        let mut decoder = Decoder::default();
        let Ok(messages) = decoder.datagram(&self.envelope, payload) else {
            return false;
        };

        messages.flatten().any(
            |bytes| matches!(Message::parse(bytes), Ok(Message::Ack(ack)) if ack.seq == self.seq),
        )
    }
}
