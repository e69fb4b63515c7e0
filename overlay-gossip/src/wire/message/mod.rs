//! Protocol messages, which borrow from the receive buffer.

mod ip;
mod member;
mod ping;

pub(crate) use self::ip::{IpBytes, ip_from_bytes};
pub use self::member::{Alive, FailureReport};
pub use self::ping::{Ack, IndirectPing, Ping, Source};

use super::{Reader, WireError, Writer, tag};

/// A message between members.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Message<'a> {
    /// Asks a member for an [`Ack`].
    Ping(Ping<'a>),
    /// Asks a member to ping another one.
    IndirectPing(IndirectPing<'a>),
    /// The reply to a [`Ping`].
    Ack(Ack<'a>),
    /// The reply to an [`IndirectPing`] whose target did not respond.
    Nack {
        /// The sequence number of the indirect ping.
        seq: u32,
    },
    /// A member did not reply.
    Suspect(FailureReport<'a>),
    /// A member is alive. The message comes from the member itself.
    Alive(Alive<'a>),
    /// A member is dead, or is leaving if it sent the report itself.
    Dead(FailureReport<'a>),
    /// An application-level message.
    User(&'a [u8]),
    /// Why a request over TCP failed.
    Error(&'a [u8]),
}

impl<'a> Message<'a> {
    /// Parses one message. Trailing bytes are ignored, as in memberlist.
    ///
    /// # Errors
    ///
    /// [`WireError`] when the message is invalid or of unknown type.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, WireError> {
        let (&tag, body) = bytes.split_first().ok_or(WireError::Truncated)?;
        let mut r = Reader(body);
        match tag {
            tag::PING => Ping::parse(&mut r).map(Self::Ping),
            tag::INDIRECT_PING => IndirectPing::parse(&mut r).map(Self::IndirectPing),
            tag::ACK => Ack::parse(&mut r).map(Self::Ack),
            // A nack has the same `SeqNo` field as an ack, so reuse that parser.
            tag::NACK => Ack::parse(&mut r).map(|ack| Self::Nack { seq: ack.seq }),
            tag::SUSPECT => FailureReport::parse(&mut r).map(Self::Suspect),
            tag::DEAD => FailureReport::parse(&mut r).map(Self::Dead),
            tag::ALIVE => Alive::parse(&mut r).map(Self::Alive),
            tag::USER => Ok(Self::User(body)),
            tag::ERROR => parse_error(&mut r).map(Self::Error),
            other => Err(WireError::UnknownType(other)),
        }
    }

    /// Appends the encoded message.
    pub fn emit(&self, out: &mut Vec<u8>) {
        match self {
            Self::Ping(ping) => ping.emit(out),
            Self::IndirectPing(ping) => ping.emit(out),
            Self::Ack(ack) => ack.emit(out),
            Self::Nack { seq } => {
                out.push(tag::NACK);
                let mut w = Writer(out);
                w.map(1);
                w.key("SeqNo").uint(u64::from(*seq));
            }
            Self::Suspect(report) => report.emit(tag::SUSPECT, out),
            Self::Dead(report) => report.emit(tag::DEAD, out),
            Self::Alive(alive) => alive.emit(out),
            Self::User(body) => {
                out.push(tag::USER);
                out.extend_from_slice(body);
            }
            Self::Error(text) => {
                out.push(tag::ERROR);
                let mut w = Writer(out);
                w.map(1);
                w.key("Error").raw(text);
            }
        }
    }

    /// The encoded message.
    #[must_use]
    pub fn to_vec(self) -> Vec<u8> {
        let mut out = Vec::with_capacity(96);
        self.emit(&mut out);
        out
    }
}

fn parse_error<'a>(r: &mut Reader<'a>) -> Result<&'a [u8], WireError> {
    let mut text: &[u8] = &[];
    r.map(|key, r| {
        if key != b"Error" {
            return Ok(false);
        }
        text = r.raw()?;
        Ok(true)
    })?;
    Ok(text)
}
