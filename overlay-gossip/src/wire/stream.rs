//! TCP streams: one message in each direction.

use bytes::Bytes;
use rand::Rng;

use super::message::Message;
use super::packet::{self, Envelope};
use super::{Reader, WireError, Writer, decoder, decompress, keyring, tag};
use crate::{MemberState, ProtocolVersions};

/// Finds the end of a message in a TCP stream, without decrypting it. Use a new scanner for each
/// stream and direction.
///
/// ```
/// use overlay_gossip::FrameScanner;
///
/// let mut scanner = FrameScanner::new(1 << 20);
/// assert_eq!(scanner.frame_len(&[0x0b, 0x81, 0xa5])?, None); // incomplete
/// assert_eq!(scanner.frame_len(b"\x0b\x81\xa5SeqNo\x07")?, Some(9));
/// # Ok::<(), overlay_gossip::WireError>(())
/// ```
#[derive(Debug)]
pub struct FrameScanner {
    max_len: usize,
    /// Length of the part that was scanned.
    scanned: usize,
    next: Part,
}

#[derive(Debug)]
enum Part {
    Label,
    Header,
    /// MessagePack values, such as the members in a push-pull, followed by `user_len` bytes of
    /// application data. The sender is not authenticated yet, so we scan each byte only once;
    /// otherwise trickling in a long message would cost quadratic time.
    Values {
        left: u64,
        user_len: usize,
    },
    /// Opaque bytes up to this offset.
    End(usize),
}

impl FrameScanner {
    /// Creates a scanner for a message of at most `max_len` bytes.
    #[must_use]
    pub fn new(max_len: usize) -> Self {
        Self {
            max_len,
            scanned: 0,
            next: Part::Label,
        }
    }

    /// Returns the length of the message at the start of `buf`, or `None` if more data is needed.
    /// Each call must pass everything received so far.
    ///
    /// # Errors
    ///
    /// [`WireError::Limit`] as soon as the message is known to be too long; other errors when it is
    /// invalid.
    pub fn frame_len(&mut self, buf: &[u8]) -> Result<Option<usize>, WireError> {
        match self.advance(buf) {
            // A truncated message is not an error while more of it may still arrive.
            Err(WireError::Truncated) if buf.len() <= self.max_len => Ok(None),
            Err(WireError::Truncated) => Err(WireError::Limit),
            other => other,
        }
    }

    fn advance(&mut self, buf: &[u8]) -> Result<Option<usize>, WireError> {
        loop {
            let rest = buf.get(self.scanned..).ok_or(WireError::Truncated)?;
            match self.next {
                Part::Label => {
                    match *rest {
                        [] | [tag::LABEL] => return Err(WireError::Truncated),
                        [tag::LABEL, len, ..] => self.scanned += 2 + usize::from(len),
                        _ => {}
                    }
                    self.next = Part::Header;
                }
                Part::Header => {
                    let result = self.scan_header(rest);
                    // An incomplete header is rescanned on every call, so limit its length to bound that work.
                    if result == Err(WireError::Truncated) && rest.len() > MAX_HEADER_LEN {
                        return Err(WireError::Limit);
                    }
                    result?;
                }
                Part::Values { mut left, user_len } => {
                    // Save our progress before returning an error, so that the next call resumes
                    // from here.
                    let mut reader = Reader(rest);
                    let skipped = reader.skip_values(&mut left);
                    self.scanned += rest.len() - reader.0.len();
                    self.next = Part::Values { left, user_len };
                    skipped?;

                    self.next = Part::End(self.scanned + user_len);
                }
                Part::End(end) if end > self.max_len => return Err(WireError::Limit),
                Part::End(end) if buf.len() >= end => return Ok(Some(end)),
                Part::End(_) => return Ok(None),
            }
        }
    }

    fn scan_header(&mut self, rest: &[u8]) -> Result<(), WireError> {
        let (&tag, body) = rest.split_first().ok_or(WireError::Truncated)?;
        let mut reader = Reader(body);
        let received_len = self.scanned + rest.len();

        self.next = match tag {
            tag::ENCRYPT => {
                // The type and four bytes of length precede the encrypted message.
                let prefix = body.first_chunk::<4>().ok_or(WireError::Truncated)?;
                let len =
                    usize::try_from(u32::from_be_bytes(*prefix)).map_err(|_| WireError::Limit)?;
                Part::End(self.scanned.saturating_add(5).saturating_add(len))
            }
            tag::PUSH_PULL => {
                let header = Header::parse(&mut reader)?;
                self.scanned = received_len - reader.0.len();
                Part::Values {
                    left: header.nodes,
                    user_len: header.user_len,
                }
            }
            tag::USER => {
                let len = user_header(&mut reader)?;
                Part::End((received_len - reader.0.len()).saturating_add(len))
            }
            tag::COMPRESS | tag::PING | tag::ACK | tag::ERROR | tag::NACK => {
                // These messages are the type byte followed by a single MessagePack value.
                self.scanned += 1;
                Part::Values {
                    left: 1,
                    user_len: 0,
                }
            }
            other => return Err(WireError::UnknownType(other)),
        };
        Ok(())
    }
}

/// A message in a TCP stream.
#[derive(Debug)]
pub enum StreamMessage<'a> {
    /// The complete state of a node.
    PushPull(PushPull<'a>),
    /// A [`Ping`](Message::Ping), [`Ack`](Message::Ack) or [`Error`](Message::Error).
    Message(Message<'a>),
    /// An application-level message.
    User(&'a [u8]),
}

/// A node's full state, as exchanged when joining or resynchronising.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct PushPull<'a> {
    /// Whether the sender is joining the cluster.
    pub join: bool,
    /// The sender's member list.
    pub nodes: Vec<NodeState<'a>>,
    /// Application-level state.
    pub user: &'a [u8],
}

/// A member in a [`PushPull`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeState<'a> {
    /// Its name.
    pub name: &'a str,
    /// Its IP address, 4 or 16 bytes.
    pub addr: &'a [u8],
    /// Its port.
    pub port: u16,
    /// Its metadata.
    pub metadata: Option<&'a [u8]>,
    /// Its incarnation.
    pub incarnation: u32,
    /// Its state.
    pub state: MemberState,
    /// Its protocol versions.
    pub versions: Option<ProtocolVersions>,
}

impl Envelope {
    /// Wraps a message for a stream. Only requests carry the label; replies authenticate it.
    pub(crate) fn wrap_stream(
        &self,
        message: &[u8],
        is_request: bool,
        rng: &mut impl Rng,
    ) -> Bytes {
        let compressed = self.compressed(message);
        let message = compressed.as_deref().unwrap_or(message);

        let mut out = if is_request {
            packet::label_header(&self.label)
        } else {
            Vec::new()
        };

        let Some(keyring) = self.outgoing_keyring() else {
            out.extend_from_slice(message);
            return out.into();
        };

        // The header and the label are sent in plaintext, but authenticated as associated data.
        let len = u32::try_from(message.len() + keyring::OVERHEAD).unwrap_or(u32::MAX);
        let mut header = vec![tag::ENCRYPT];
        header.extend_from_slice(&len.to_be_bytes());
        let aad = [&*header, &*self.label].concat();

        out.append(&mut header);
        out.append(&mut keyring.seal(message, &aad, rng));
        out.into()
    }

    /// Removes the layers of a complete stream message.
    ///
    /// # Errors
    ///
    /// [`WireError`] when a layer is invalid, or the decompressed message is longer than `max_len`.
    pub fn unwrap_stream(
        &self,
        bytes: &[u8],
        is_request: bool,
        max_len: usize,
    ) -> Result<Vec<u8>, WireError> {
        // A request must carry our label. A reply normally has none, but it has to match if present.
        let body = if is_request || bytes.first() == Some(&tag::LABEL) {
            packet::strip_label(bytes, &self.label)?
        } else {
            bytes
        };

        let mut plain = match body {
            [tag::ENCRYPT, a, b, c, d, sealed @ ..] => {
                let header = [tag::ENCRYPT, *a, *b, *c, *d];
                let aad = [&header, &*self.label].concat();
                self.open(sealed, &aad)?
            }
            _ if self.keyring.is_some() && self.verify_incoming => {
                return Err(WireError::Undecryptable);
            }
            _ => body.to_vec(),
        };

        if let Some((&tag::COMPRESS, body)) = plain.split_first() {
            plain = decompress(decoder::compressed_content(body)?, max_len)?;
        }

        Ok(plain)
    }
}

impl<'a> StreamMessage<'a> {
    /// Parses a message whose envelope has already been removed.
    ///
    /// # Errors
    ///
    /// [`WireError`] when it is invalid or has more than `max_nodes` members.
    pub fn parse(plain: &'a [u8], max_nodes: usize) -> Result<Self, WireError> {
        let (&tag, body) = plain.split_first().ok_or(WireError::Truncated)?;
        let mut reader = Reader(body);
        match tag {
            tag::PUSH_PULL => PushPull::parse(&mut reader, max_nodes).map(Self::PushPull),
            tag::USER => {
                let len = user_header(&mut reader)?;
                let body = reader.0.get(..len).ok_or(WireError::Truncated)?;
                Ok(Self::User(body))
            }
            tag::PING | tag::ACK | tag::ERROR => Message::parse(plain).map(Self::Message),
            other => Err(WireError::UnknownType(other)),
        }
    }
}

impl<'a> PushPull<'a> {
    fn parse(r: &mut Reader<'a>, max_nodes: usize) -> Result<Self, WireError> {
        let header = Header::parse(r)?;
        let count = usize::try_from(header.nodes).map_err(|_| WireError::Limit)?;
        if count > max_nodes {
            return Err(WireError::Limit);
        }

        // The count is untrusted, so do not use it to preallocate.
        let mut nodes = Vec::new();
        for _ in 0..count {
            nodes.push(NodeState::parse(r)?);
        }

        let user = r.0.get(..header.user_len).ok_or(WireError::Truncated)?;
        Ok(Self {
            join: header.join,
            nodes,
            user,
        })
    }

    /// Encodes the message, without its envelope.
    #[must_use]
    pub fn to_vec(&self) -> Vec<u8> {
        let mut out = vec![tag::PUSH_PULL];
        let mut w = Writer(&mut out);
        w.map(3);
        w.key("Join").bool(self.join);
        w.key("Nodes")
            .uint(u64::try_from(self.nodes.len()).unwrap_or(u64::MAX));
        w.key("UserStateLen")
            .uint(u64::try_from(self.user.len()).unwrap_or(u64::MAX));

        for node in &self.nodes {
            node.emit(&mut w);
        }
        out.extend_from_slice(self.user);
        out
    }
}

impl<'a> NodeState<'a> {
    fn parse(r: &mut Reader<'a>) -> Result<Self, WireError> {
        let mut node = Self {
            name: "",
            addr: &[],
            port: 0,
            metadata: None,
            incarnation: 0,
            state: MemberState::Dead,
            versions: None,
        };

        r.map(|key, r| {
            match key {
                b"Name" => node.name = r.text()?,
                b"Addr" => node.addr = r.optional()?.unwrap_or_default(),
                b"Port" => node.port = r.u16()?,
                b"Meta" => node.metadata = r.optional()?,
                b"Incarnation" => node.incarnation = r.u32()?,
                b"State" => {
                    node.state = MemberState::from_wire(r.uint()?).ok_or(WireError::Malformed)?
                }
                b"Vsn" => node.versions = r.optional()?.and_then(ProtocolVersions::from_bytes),
                _ => return Ok(false),
            }
            Ok(true)
        })?;

        // Reject empty entries, which cost one byte on the wire but a whole `NodeState` in memory.
        if node.name.is_empty() || node.addr.is_empty() {
            return Err(WireError::Malformed);
        }
        Ok(node)
    }

    fn emit(&self, w: &mut Writer<'_>) {
        w.map(7);
        w.key("Addr").raw(self.addr);
        w.key("Incarnation").uint(u64::from(self.incarnation));
        w.key("Meta").optional(self.metadata);
        w.key("Name").raw(self.name.as_bytes());
        w.key("Port").uint(u64::from(self.port));
        w.key("State").uint(u64::from(self.state.to_wire()));
        w.versions(self.versions);
    }
}

/// Frames an application message for a stream.
pub(crate) fn user_message(body: &[u8]) -> Vec<u8> {
    let mut out = vec![tag::USER];
    let mut w = Writer(&mut out);
    w.map(1);
    w.key("UserMsgLen")
        .uint(u64::try_from(body.len()).unwrap_or(u64::MAX));
    out.extend_from_slice(body);
    out
}

/// The header of a push-pull.
struct Header {
    join: bool,
    nodes: u64,
    user_len: usize,
}

impl Header {
    fn parse(r: &mut Reader<'_>) -> Result<Self, WireError> {
        let mut header = Self {
            join: false,
            nodes: 0,
            user_len: 0,
        };

        r.map(|key, r| {
            match key {
                b"Join" => header.join = r.bool()?,
                b"Nodes" => header.nodes = r.uint()?,
                b"UserStateLen" => header.user_len = length(r)?,
                _ => return Ok(false),
            }
            Ok(true)
        })?;
        Ok(header)
    }
}

fn user_header(r: &mut Reader<'_>) -> Result<usize, WireError> {
    let mut len = 0;
    r.map(|key, r| {
        if key != b"UserMsgLen" {
            return Ok(false);
        }
        len = length(r)?;
        Ok(true)
    })?;
    Ok(len)
}

fn length(r: &mut Reader<'_>) -> Result<usize, WireError> {
    match usize::try_from(r.uint()?) {
        Ok(len) if len <= MAX_STREAM_LEN => Ok(len),
        _ => Err(WireError::Limit),
    }
}

/// Far longer than any valid header.
const MAX_HEADER_LEN: usize = 1024;
/// memberlist's limit on the size of a push-pull.
const MAX_STREAM_LEN: usize = 20 << 20;
