//! Netlink messages: a header, then a body whose layout depends on the subsystem.

use netlink_packet_core::NLM_F_REQUEST;
use nix::errno::Errno;

use super::attributes::find_str;
use super::fields::{Fields, Malformed};

/// The [kind](Message::kind) of an [`ErrorReply`].
pub(crate) const NLMSG_ERROR: u16 = 2;
/// The kind of the message that ends a dump.
pub(super) const NLMSG_DONE: u16 = 3;

/// A message from the kernel.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Message<'a> {
    pub(crate) kind: u16,
    pub(crate) flags: u16,
    /// The sequence number of the request that it answers; 0 in notifications.
    pub(crate) sequence: u32,
    /// In a notification, the port id of the socket whose request caused it, if the kernel tells.
    pub(crate) port: u32,
    /// What follows the netlink header.
    pub(crate) body: &'a [u8],
}

impl<'a> Message<'a> {
    /// The protocol family and the attributes of a netfilter message.
    pub(crate) fn netfilter(&self) -> Result<(u8, &'a [u8]), Malformed> {
        let ([family, _, _, _], fields) = Fields::after_header(self.body)?;
        Ok((family, fields.bytes()))
    }
}

/// Splits a datagram into messages. If it was cut off, the last item is an error.
pub(crate) fn messages(
    mut datagram: &[u8],
) -> impl Iterator<Item = Result<Message<'_>, Malformed>> {
    std::iter::from_fn(move || {
        if datagram.is_empty() {
            return None;
        }

        let Some((message, rest)) = split_message(datagram) else {
            datagram = &[];
            return Some(Err(Malformed));
        };
        datagram = rest;
        Some(Ok(message))
    })
}

fn split_message(datagram: &[u8]) -> Option<(Message<'_>, &[u8])> {
    let header = datagram.first_chunk::<HEADER_LEN>()?;
    let [l0, l1, l2, l3, k0, k1, f0, f1, s0, s1, s2, s3, port @ ..] = *header;
    let len = usize::try_from(u32::from_ne_bytes([l0, l1, l2, l3])).ok()?;
    let message = Message {
        kind: u16::from_ne_bytes([k0, k1]),
        flags: u16::from_ne_bytes([f0, f1]),
        sequence: u32::from_ne_bytes([s0, s1, s2, s3]),
        port: u32::from_ne_bytes(port),
        body: datagram.get(HEADER_LEN..len)?,
    };

    // The length does not include the padding, which the last message may lack.
    let (_, rest) = datagram.split_at(len.next_multiple_of(4).min(datagram.len()));
    Some((message, rest))
}

/// Appends a request whose body is given in parts. Returns `None` if it exceeds 4 GiB.
pub(crate) fn put_request(
    out: &mut Vec<u8>,
    kind: u16,
    flags: u16,
    sequence: u32,
    body: &[&[u8]],
) -> Option<()> {
    let len = HEADER_LEN + body.iter().map(|part| part.len()).sum::<usize>();

    out.extend(u32::try_from(len).ok()?.to_ne_bytes());
    out.extend(kind.to_ne_bytes());
    out.extend((flags | NLM_F_REQUEST).to_ne_bytes());
    out.extend(sequence.to_ne_bytes());
    out.extend([0; 4]); // the sender's port id, which the kernel knows

    for part in body {
        out.extend(*part);
    }
    out.resize(out.len().next_multiple_of(4), 0);
    Some(())
}

/// The `nfgenmsg` header that precedes the attributes in every netfilter message.
pub(crate) fn netfilter_header(family: u8, resource: u16) -> [u8; 4] {
    let [high, low] = resource.to_be_bytes();

    // The second byte is the version, `NFNETLINK_V0`.
    [family, 0, high, low]
}

/// An `NLMSG_ERROR`: the result of a request.
#[derive(Clone, Debug)]
pub(crate) struct ErrorReply {
    /// `None` if the request succeeded.
    pub(crate) errno: Option<Errno>,
    /// The kernel's own explanation, often empty.
    pub(crate) reason: String,
}

impl ErrorReply {
    pub(crate) fn parse(message: Message<'_>) -> Option<Self> {
        let (code, rest) = message.body.split_first_chunk::<4>()?;
        let errno = match i32::from_ne_bytes(*code) {
            0 => None,
            negative => Some(Errno::from_raw(negative.saturating_neg())),
        };

        // The header of the request follows, then the attributes of the extended acknowledgement.
        let reason = rest
            .get(HEADER_LEN..)
            .and_then(|attributes| find_str(attributes, NLMSGERR_ATTR_MSG));

        Some(Self {
            errno,
            reason: reason.unwrap_or_default(),
        })
    }
}

const HEADER_LEN: usize = 16;
const NLMSGERR_ATTR_MSG: u16 = 1;
