//! The wire format of memberlist, protocol 2.
//!
//! ```text
//!   datagram   label │ encryption │ checksum │ compression │ compound │ message     packet.rs, message/
//!   stream     label │ encryption │ compression │ message                           stream.rs
//!   message    type byte │ MessagePack map                                          message/, msgpack.rs
//! ```
//!
//! [`Decoder`] splits datagrams without allocations; [`Message`] borrows from them.
//! [`FrameScanner`](crate::FrameScanner) finds the end of a message in a TCP stream.

mod decoder;
mod keyring;
mod lzw;
pub(crate) mod message;
mod msgpack;
pub(crate) mod packet;
pub(crate) mod stream;
#[cfg(test)]
mod vectors;

pub use self::decoder::{Decoder, MAX_DECOMPRESSED_LEN, MAX_DEPTH, Messages};
pub use self::message::{Ack, Alive, FailureReport, IndirectPing, Message, Ping, Source};
pub use self::msgpack::{Reader, Token};
pub use self::packet::{Envelope, compound};
pub use self::stream::{NodeState, PushPull, StreamMessage};

pub(crate) use self::msgpack::Writer;

/// Why received bytes were rejected.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum WireError {
    /// The message ends too early.
    #[error("truncated")]
    Truncated,
    /// The message violates the format.
    #[error("malformed")]
    Malformed,
    /// The checksum is wrong.
    #[error("wrong checksum")]
    WrongChecksum,
    /// None of the keys decrypts the message, or it is plaintext although keys are configured.
    #[error("not encrypted with any of this cluster's keys")]
    Undecryptable,
    /// The message has the label of another cluster.
    #[error("label of another cluster")]
    WrongLabel,
    /// The decompressed message, or one of its parts, is too long, or compound messages are nested
    /// too deeply.
    #[error("the message or one of its parts is too long, or nested too deeply")]
    Limit,
    /// The type of the message is unknown.
    #[error("unknown message type {0}")]
    UnknownType(u8),
}

/// Decompresses the LZW content of a compress message (type 9).
///
/// # Errors
///
/// [`WireError::Limit`] if the output would exceed `max_len`, or another variant if the input is
/// not valid LZW.
pub fn decompress(compressed: &[u8], max_len: usize) -> Result<Vec<u8>, WireError> {
    lzw::decompress(compressed, max_len)
}

/// The first byte of each message.
pub(crate) mod tag {
    pub(crate) const PING: u8 = 0;
    pub(crate) const INDIRECT_PING: u8 = 1;
    pub(crate) const ACK: u8 = 2;
    pub(crate) const SUSPECT: u8 = 3;
    pub(crate) const ALIVE: u8 = 4;
    pub(crate) const DEAD: u8 = 5;
    pub(crate) const PUSH_PULL: u8 = 6;
    pub(crate) const COMPOUND: u8 = 7;
    pub(crate) const USER: u8 = 8;
    pub(crate) const COMPRESS: u8 = 9;
    pub(crate) const ENCRYPT: u8 = 10;
    pub(crate) const NACK: u8 = 11;
    pub(crate) const CRC: u8 = 12;
    pub(crate) const ERROR: u8 = 13;
    pub(crate) const LABEL: u8 = 244;
}
