use alloc::{string::String, vec::Vec};
use core::net::IpAddr;

use super::{Answer, Kind, Question};

/// A parsed DNS query with a single question ([RFC 1035 §4.1]).
///
/// ```
/// use overlay_lb::swarm::{View, dns::{Answer, Query, answer}};
///
/// let packet = b"\x12\x34\x01\x00\x00\x01\x00\x00\x00\x00\x00\x00\x03web\x00\x00\x01\x00\x01";
/// let query = Query::parse(packet)?;
/// assert_eq!(query.question().name, "web");
/// match answer(&[&View::new([])], query.question()) {
///     Answer::Forward => println!("send the packet to an upstream DNS server"),
///     answer => println!("send this to the client: {:?}", query.reply(&answer, query.max_udp_len())),
/// }
/// # Ok::<(), overlay_lb::swarm::dns::QueryError>(())
/// ```
///
/// [RFC 1035 §4.1]: https://www.rfc-editor.org/rfc/rfc1035#section-4.1
#[derive(Clone, Debug)]
pub struct Query {
    header: Header,
    name: String,
    kind: Kind,
    /// The raw question section, which the response echoes.
    section: Vec<u8>,
    /// The client's maximum UDP response size, from its EDNS record ([RFC 6891]).
    ///
    /// [RFC 6891]: https://www.rfc-editor.org/rfc/rfc6891
    edns_len: Option<u16>,
}

/// Why a packet is not a [`Query`].
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum QueryError {
    /// The packet is a response, or too short for a header. Ignore it.
    #[error("the packet is not a DNS query")]
    NotAQuery,
    /// The packet is truncated, does not have exactly one question, or asks for an invalid name.
    #[error("the DNS query is malformed")]
    Malformed {
        /// What to send to the client.
        reply: [u8; 12],
    },
    /// The opcode is not QUERY, as in a dynamic zone update.
    #[error("the DNS query has an operation that is not supported")]
    Unsupported {
        /// What to send to the client.
        reply: [u8; 12],
    },
}

/// The RCODE of a response.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[non_exhaustive]
pub enum ResponseCode {
    /// The name exists.
    NoError,
    /// The query is malformed.
    FormErr,
    /// The server has failed, or no upstream server has answered.
    ServFail,
    /// The name does not exist.
    NxDomain,
    /// The server does not support the operation.
    NotImp,
    /// The server declines to answer this client or question.
    Refused,
    /// Any other result.
    Other(u8),
}

/// The fixed fields of a packet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Header {
    id: [u8; 2],
    flags: [u8; 2],
    pub(super) questions: u16,
    answers: u16,
    authorities: u16,
    additional: u16,
}

/// A response under construction.
struct Reply {
    header: Header,
    /// The packet so far, starting with a placeholder for the header.
    packet: Vec<u8>,
    max_len: usize,
    has_edns: bool,
}

/// The part of a packet that has not been read yet.
pub(super) struct Reader<'p>(pub(super) &'p [u8]);

/// A resource record, without its name and TTL.
pub(super) struct Record<'p> {
    pub(super) record_type: u16,
    class: u16,
    pub(super) data: &'p [u8],
}

/// The UDP response size limit for clients without EDNS.
const MIN_UDP_LEN: u16 = 512;
const MAX_LABEL_LEN: usize = 63;
/// On the wire, with all length bytes (RFC 1035 §3.1). It ensures that the question fits into any UDP response.
const MAX_NAME_LEN: usize = 255;
/// Our EDNS record: the root name, type 41, UDP payloads of up to 4,096 bytes, no options.
const OPT_RECORD: [u8; 11] = [0, 0, 41, 0x10, 0, 0, 0, 0, 0, 0, 0];
pub(super) const OPT: u16 = 41;
/// Length of a record without its data.
const RECORD_HEADER_LEN: usize = 12;
/// A compression pointer to the name in the question.
const NAME_IN_QUESTION: [u8; 2] = [0xc0, 12];
const CLASS_IN: [u8; 2] = [0, 1];
const IS_RESPONSE: u8 = 0x80;
const OPCODE: u8 = 0x78;
const RCODE: u8 = 0x0f;
const IS_TRUNCATED: u8 = 0x02;
const RECURSION_DESIRED: u8 = 0x01;
const RECURSION_AVAILABLE: u8 = 0x80;

impl Query {
    /// Parses a query.
    ///
    /// # Errors
    /// The packet is not a query with one question.
    pub fn parse(packet: &[u8]) -> Result<Self, QueryError> {
        let (header, rest) = Header::parse(packet).ok_or(QueryError::NotAQuery)?;
        let [flags, _] = header.flags;

        if flags & IS_RESPONSE != 0 {
            return Err(QueryError::NotAQuery);
        }

        if flags & OPCODE != 0 {
            return Err(QueryError::Unsupported {
                reply: header.reply(ResponseCode::NotImp).to_bytes(),
            });
        }

        let reply = header.reply(ResponseCode::FormErr).to_bytes();
        Self::read(header, rest).ok_or(QueryError::Malformed { reply })
    }

    fn read(header: Header, body: &[u8]) -> Option<Self> {
        if header.questions != 1 {
            return None;
        }

        let mut reader = Reader(body);
        let name = reader.name()?;
        let kind = Kind::from_number(reader.number()?);
        let _class = reader.number()?;
        let section = body.get(..body.len() - reader.0.len())?.to_vec();

        // The EDNS record may follow other records, so walk through all of them.
        let mut edns_len = None;
        for _ in 0..header.records() {
            let record = reader.record()?;

            // The class of an OPT record is the client's UDP payload size (RFC 6891 §6.1.2).
            if record.record_type == OPT {
                edns_len = Some(record.class);
            }
        }

        Some(Self {
            header,
            name,
            kind,
            section,
            edns_len,
        })
    }

    /// Returns the question, with no stack set. Bytes that cannot occur in a swarm name are
    /// replaced with U+FFFD.
    #[must_use]
    pub fn question(&self) -> Question<'_> {
        Question::new(&self.name, self.kind)
    }

    /// The largest response that the client accepts over UDP.
    #[must_use]
    pub fn max_udp_len(&self) -> u16 {
        self.edns_len.unwrap_or(0).max(MIN_UDP_LEN)
    }

    /// Builds the response. If it would exceed `max_len`, records are dropped and the TC flag tells
    /// the client to retry over TCP.
    ///
    /// [`Answer::Forward`] becomes [`ResponseCode::Refused`].
    #[must_use]
    pub fn reply(&self, answer: &Answer, max_len: u16) -> Vec<u8> {
        let code = match answer {
            Answer::NxDomain => ResponseCode::NxDomain,
            Answer::Forward => ResponseCode::Refused,
            Answer::Addresses { .. }
            | Answer::Name { .. }
            | Answer::Ports { .. }
            | Answer::NoData => ResponseCode::NoError,
        };

        let mut reply = Reply::new(self, code, max_len);
        match answer {
            Answer::Addresses { addrs, ttl_s } => {
                for addr in addrs {
                    match addr {
                        IpAddr::V4(addr) => reply.push(Kind::A, *ttl_s, &[&addr.octets()]),
                        IpAddr::V6(addr) => reply.push(Kind::Aaaa, *ttl_s, &[&addr.octets()]),
                    }
                }
            }
            Answer::Name { name, ttl_s } => {
                if let Some(name) = encode(name) {
                    reply.push(Kind::Ptr, *ttl_s, &[&name]);
                }
            }
            Answer::Ports { targets, ttl_s } => {
                for (name, port) in targets {
                    let Some(name) = encode(name) else { continue };
                    // An SRV record starts with a priority and a weight, which are zero for every target.
                    reply.push(Kind::Srv, *ttl_s, &[&[0; 4], &port.to_be_bytes(), &name]);
                }
            }
            Answer::NoData | Answer::NxDomain | Answer::Forward => {}
        }

        reply.into_packet()
    }

    /// Builds a response with no records.
    #[must_use]
    pub fn empty_reply(&self, code: ResponseCode) -> Vec<u8> {
        Reply::new(self, code, u16::MAX).into_packet()
    }

    /// Returns the RCODE of an upstream response, or `None` if the packet does not match this
    /// query.
    #[must_use]
    pub fn code_in(&self, packet: &[u8]) -> Option<ResponseCode> {
        let (header, body) = Header::parse(packet)?;
        let [flags, code] = header.flags;
        let is_response = flags & IS_RESPONSE != 0;
        if !is_response || header.id != self.header.id || header.questions != 1 {
            return None;
        }

        // Servers may change the name's case. Case folding cannot corrupt the label lengths, which
        // are at most 63 and so are never letters.
        let section = body.get(..self.section.len())?;
        if !section.eq_ignore_ascii_case(&self.section) {
            return None;
        }

        Some(ResponseCode::from_number(code & RCODE))
    }
}

impl QueryError {
    /// The error response to send, or `None` if the packet should be ignored.
    #[must_use]
    pub fn reply(&self) -> Option<&[u8]> {
        match self {
            Self::NotAQuery => None,
            Self::Malformed { reply } | Self::Unsupported { reply } => Some(reply),
        }
    }
}

impl ResponseCode {
    const fn number(self) -> u8 {
        match self {
            Self::NoError => 0,
            Self::FormErr => 1,
            Self::ServFail => 2,
            Self::NxDomain => 3,
            Self::NotImp => 4,
            Self::Refused => 5,
            Self::Other(number) => number & RCODE,
        }
    }

    const fn from_number(number: u8) -> Self {
        match number {
            0 => Self::NoError,
            1 => Self::FormErr,
            2 => Self::ServFail,
            3 => Self::NxDomain,
            4 => Self::NotImp,
            5 => Self::Refused,
            other => Self::Other(other),
        }
    }
}

impl Kind {
    const fn number(self) -> u16 {
        match self {
            Self::A => 1,
            Self::Ptr => 12,
            Self::Aaaa => 28,
            Self::Srv => 33,
            Self::Other => 0,
        }
    }

    const fn from_number(number: u16) -> Self {
        match number {
            1 => Self::A,
            12 => Self::Ptr,
            28 => Self::Aaaa,
            33 => Self::Srv,
            _ => Self::Other,
        }
    }
}

impl Header {
    const LEN: usize = 12;

    pub(super) fn parse(packet: &[u8]) -> Option<(Self, &[u8])> {
        let (fields, body) = packet.split_first_chunk::<{ Self::LEN }>()?;
        let [id, flags, questions, answers, authorities, additional] = *fields.as_chunks().0 else {
            return None;
        };

        let header = Self {
            id,
            flags,
            questions: u16::from_be_bytes(questions),
            answers: u16::from_be_bytes(answers),
            authorities: u16::from_be_bytes(authorities),
            additional: u16::from_be_bytes(additional),
        };
        Some((header, body))
    }

    /// The number of records in all sections after the question.
    pub(super) fn records(self) -> u32 {
        u32::from(self.answers) + u32::from(self.authorities) + u32::from(self.additional)
    }

    fn to_bytes(self) -> [u8; Self::LEN] {
        let fields = [
            self.id,
            self.flags,
            self.questions.to_be_bytes(),
            self.answers.to_be_bytes(),
            self.authorities.to_be_bytes(),
            self.additional.to_be_bytes(),
        ];

        let mut bytes = [0; Self::LEN];
        bytes.copy_from_slice(fields.as_flattened());
        bytes
    }

    /// The header of an empty response to this query.
    const fn reply(self, code: ResponseCode) -> Self {
        let [query_flags, _] = self.flags;
        let copied_flags = query_flags & (OPCODE | RECURSION_DESIRED);

        Self {
            id: self.id,
            flags: [
                IS_RESPONSE | copied_flags,
                RECURSION_AVAILABLE | code.number(),
            ],
            questions: 0,
            answers: 0,
            authorities: 0,
            additional: 0,
        }
    }
}

impl Reply {
    fn new(query: &Query, code: ResponseCode, max_len: u16) -> Self {
        let mut packet = Vec::with_capacity(MIN_UDP_LEN.into());
        packet.extend_from_slice(&[0; Header::LEN]);
        packet.extend_from_slice(&query.section);

        let has_edns = query.edns_len.is_some();
        let header = Header {
            questions: 1,
            additional: has_edns.into(),
            ..query.header.reply(code)
        };

        // Reserve space for the trailing OPT record, which must fit even in a truncated response.
        let reserved = if has_edns { OPT_RECORD.len() } else { 0 };
        Self {
            header,
            packet,
            max_len: usize::from(max_len).saturating_sub(reserved),
            has_edns,
        }
    }

    /// Appends a record for the queried name, or marks the response as truncated if it does not
    /// fit.
    fn push(&mut self, kind: Kind, ttl_s: u32, data: &[&[u8]]) {
        let len: usize = data.iter().map(|part| part.len()).sum();
        let fits = self.packet.len() + RECORD_HEADER_LEN + len <= self.max_len;
        let [flags, _] = &mut self.header.flags;

        // Once one record has been left out, omit the rest too, even if a shorter one would fit.
        if !fits || *flags & IS_TRUNCATED != 0 {
            *flags |= IS_TRUNCATED;
            return;
        }

        self.header.answers += 1;
        self.packet.extend_from_slice(&NAME_IN_QUESTION);
        self.packet.extend_from_slice(&kind.number().to_be_bytes());
        self.packet.extend_from_slice(&CLASS_IN);
        self.packet.extend_from_slice(&ttl_s.to_be_bytes());

        let data_len = u16::try_from(len).unwrap_or(u16::MAX);
        self.packet.extend_from_slice(&data_len.to_be_bytes());
        for part in data {
            self.packet.extend_from_slice(part);
        }
    }

    fn into_packet(mut self) -> Vec<u8> {
        if self.has_edns {
            self.packet.extend_from_slice(&OPT_RECORD);
        }

        if let Some(header) = self.packet.first_chunk_mut() {
            *header = self.header.to_bytes();
        }
        self.packet
    }
}

impl<'p> Reader<'p> {
    pub(super) fn take(&mut self, len: usize) -> Option<&'p [u8]> {
        let (taken, rest) = self.0.split_at_checked(len)?;
        self.0 = rest;
        Some(taken)
    }

    fn byte(&mut self) -> Option<u8> {
        self.take(1)?.first().copied()
    }

    pub(super) fn number(&mut self) -> Option<u16> {
        let bytes = self.take(2)?.first_chunk()?;
        Some(u16::from_be_bytes(*bytes))
    }

    /// Reads an uncompressed name, without its trailing dot.
    fn name(&mut self) -> Option<String> {
        let mut name = String::new();
        let mut room = MAX_NAME_LEN;
        loop {
            let len = usize::from(self.byte()?);
            room = room.checked_sub(1 + len)?;
            if len == 0 {
                return Some(name);
            }

            // This also rejects compression pointers, whose first byte is 0xc0 or higher.
            if len > MAX_LABEL_LEN {
                return None;
            }

            if !name.is_empty() {
                name.push('.');
            }
            for &byte in self.take(len)? {
                // A dot within a label would turn it into two labels.
                if byte.is_ascii_graphic() && byte != b'.' {
                    name.push(char::from(byte));
                } else {
                    name.push(char::REPLACEMENT_CHARACTER);
                }
            }
        }
    }

    pub(super) fn record(&mut self) -> Option<Record<'p>> {
        self.skip_name()?;
        let record_type = self.number()?;
        let class = self.number()?;
        let _ttl = self.take(4)?;
        let data_len = self.number()?;

        Some(Record {
            record_type,
            class,
            data: self.take(data_len.into())?,
        })
    }

    pub(super) fn skip_name(&mut self) -> Option<()> {
        loop {
            match self.byte()? {
                0 => return Some(()),
                // A compression pointer has two bytes and ends the name (RFC 1035 §4.1.4).
                0xc0.. => {
                    self.byte()?;
                    return Some(());
                }
                len => self.take(len.into())?,
            };
        }
    }
}

/// Encodes a name without compression. Returns `None` if it is too long or has an empty label.
fn encode(name: &str) -> Option<Vec<u8>> {
    let mut encoded = Vec::with_capacity(name.len() + 2);
    for label in name.split('.') {
        if label.is_empty() || label.len() > MAX_LABEL_LEN {
            return None;
        }
        encoded.push(u8::try_from(label.len()).ok()?);
        encoded.extend_from_slice(label.as_bytes());
    }
    encoded.push(0);

    (encoded.len() <= MAX_NAME_LEN).then_some(encoded)
}
