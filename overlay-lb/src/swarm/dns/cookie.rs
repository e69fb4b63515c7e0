use alloc::{borrow::Cow, vec::Vec};

use super::query::{Header, OPT, Reader};

/// Removes the DNS cookie ([RFC 7873]) from a query or a response. Apply it to both when you forward a query.
///
/// A client that has seen a cookie from its server discards later responses without one, and
/// [`Query::reply`](super::Query::reply) adds none. So one forwarded cookie would make the swarm's names time out.
///
/// The packet stays as it is if it is malformed, or if another record follows the EDNS record. That is normally a
/// signature, which a change would invalidate.
///
/// [RFC 7873]: https://www.rfc-editor.org/rfc/rfc7873#section-5.3
#[must_use]
pub fn without_cookie(packet: &[u8]) -> Cow<'_, [u8]> {
    rewrite(packet).map_or(Cow::Borrowed(packet), Cow::Owned)
}

fn rewrite(packet: &[u8]) -> Option<Vec<u8>> {
    let (header, body) = Header::parse(packet)?;
    let mut reader = Reader(body);
    for _ in 0..header.questions {
        reader.skip_name()?;
        let _type_and_class = reader.take(4)?;
    }

    let mut last = None;
    for _ in 0..header.records() {
        last = Some(reader.record()?);
    }
    let edns = last.filter(|record| record.record_type == OPT && !record.data.is_empty())?;

    let options = other_options(edns.data)?;
    let len = u16::try_from(options.len()).ok()?.to_be_bytes();
    let after = reader.0;
    let before = packet.get(..packet.len() - after.len() - edns.data.len() - len.len())?;
    Some([before, &len, &options, after].concat())
}

/// The options of an EDNS record that are not cookies (RFC 6891 §6.1.2).
fn other_options(data: &[u8]) -> Option<Vec<u8>> {
    let mut others = Vec::new();
    let mut reader = Reader(data);
    while !reader.0.is_empty() {
        let code = reader.number()?;
        let len = reader.number()?;
        let value = reader.take(len.into())?;

        if code != COOKIE {
            others.extend(code.to_be_bytes());
            others.extend(len.to_be_bytes());
            others.extend(value);
        }
    }
    Some(others)
}

const COOKIE: u16 = 10;
