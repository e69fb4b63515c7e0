//! Decodes the layers of a packet (label, encryption, checksum, compression, compound) and its
//! messages.

use overlay_gossip::wire::{Envelope, Reader, Token, decompress};
use serde_json::{Map, Value, json};

use super::value::{Result, address, bytes, map, value};

pub(crate) struct Decoder<'e> {
    pub(crate) envelope: &'e Envelope,
    /// Packets may be encrypted.
    pub(crate) has_keys: bool,
}

impl Decoder<'_> {
    /// Decodes a UDP datagram, encrypted or not.
    pub(crate) fn datagram(&self, payload: &[u8]) -> Result<Value> {
        let mut wrap: Vec<Value> = Vec::new();
        let (label, body) = label(payload)?;
        if !label.is_empty() {
            wrap.push(format!("label={}", String::from_utf8_lossy(label)).into());
        }

        if !self.has_keys {
            return decode_plain(body, wrap);
        }
        match self.envelope.open(body, label) {
            Ok(plain) => {
                wrap.push("aes-gcm".into());
                decode_plain(&plain, wrap)
            }
            Err(error) => decode_plain(body, wrap).map_err(|_| error.into()),
        }
    }

    /// Decodes one direction of a TCP stream.
    pub(crate) fn stream(&self, payload: &[u8]) -> Result<Value> {
        let mut wrap: Vec<Value> = Vec::new();
        let (label, body) = label(payload)?;
        if !label.is_empty() {
            wrap.push("label".into());
        }

        let mut body = body.to_vec();
        let mut rest = 0;
        if let [ENCRYPT, a, b, c, d, content @ ..] = &*body {
            let len = usize::try_from(u32::from_be_bytes([*a, *b, *c, *d]))?;
            let header = [&[ENCRYPT, *a, *b, *c, *d], label].concat();
            let (encrypted, after) = content.split_at_checked(len).ok_or("truncated")?;
            rest = after.len();
            body = self.envelope.open(encrypted, &header)?;
            wrap.push(format!("encrypt len={len}").into());
        }

        if let [COMPRESS, content @ ..] = &*body {
            let mut r = Reader(content);
            let compressed = field(&mut r, "Buf")?;
            let plain = decompress(compressed, MAX_STREAM_LEN)?;
            rest = r.0.len();
            wrap.push(format!("compress {}->{}", compressed.len(), plain.len()).into());
            body = plain;
        }

        let (&kind, content) = body.split_first().ok_or("empty")?;
        let mut r = Reader(content);
        match kind {
            PUSH_PULL => Ok(json!({ "wrap": wrap, "pushPull": push_pull(&mut r)?, "rest": rest })),
            USER => {
                let header = map(&mut r, |_, _| None)?;
                let len = count(&header, "UserMsgLen")?;
                Ok(json!({ "userStream": user_message(r.0.get(..len).ok_or("truncated")?)? }))
            }
            _ => {
                let mut fields = Map::new();
                fields.insert("wrap".into(), wrap.into());
                fields.insert(type_name(kind)?.into(), value(&mut r)?);
                fields.insert("rest".into(), (rest + r.0.len()).into());
                Ok(fields.into())
            }
        }
    }
}

/// Decodes a datagram after decryption. The checksum is optional.
fn decode_plain(mut body: &[u8], mut wrap: Vec<Value>) -> Result<Value> {
    if let [CRC, a, b, c, d, rest @ ..] = body {
        if crc32fast::hash(rest) != u32::from_be_bytes([*a, *b, *c, *d]) {
            return Err("wrong checksum".into());
        }
        body = rest;
        wrap.push("crc32".into());
    }
    Ok(json!({ "wrap": wrap, "msg": message(body, 0)? }))
}

fn push_pull(r: &mut Reader<'_>) -> Result<Value> {
    let header = map(r, |_, _| None)?;
    let mut nodes = Vec::new();
    for _ in 0..count(&header, "Nodes")? {
        nodes.push(message_fields(r, PUSH_PULL)?);
    }
    let state =
        r.0.get(..count(&header, "UserStateLen")?)
            .ok_or("truncated")?;
    let user = if state.is_empty() {
        Value::Null
    } else {
        user_message(state)?
    };
    Ok(json!({ "header": header, "nodes": nodes, "user": user }))
}

/// Decodes a message that starts with its type.
fn message(message: &[u8], depth: usize) -> Result<Value> {
    let (&kind, body) = message.split_first().ok_or("empty")?;
    if depth > 4 {
        return Err("nested too deep".into());
    }

    let mut r = Reader(body);
    let content = match kind {
        COMPOUND => {
            let (&count, rest) = body.split_first().ok_or("truncated")?;
            let (lens, mut bodies) = rest
                .split_at_checked(usize::from(count) * 2)
                .ok_or("truncated")?;
            let mut parts = Vec::new();
            for len in lens.as_chunks().0 {
                let len = usize::from(u16::from_be_bytes(*len));
                let (part, after) = bodies.split_at_checked(len).ok_or("truncated")?;
                bodies = after;
                parts.push(self::message(part, depth + 1)?);
            }
            parts.into()
        }
        USER => user_message(body)?,
        COMPRESS => {
            let compressed = field(&mut r, "Buf")?;
            let plain = decompress(compressed, MAX_DATAGRAM_LEN)?;
            json!({ "in": compressed.len(), "inner": self::message(&plain, depth + 1)? })
        }
        _ => message_fields(&mut r, kind)?,
    };
    Ok(json!({ type_name(kind)?: content }))
}

/// The fields of a message. Addresses, metadata and coordinates are decoded, too.
fn message_fields(r: &mut Reader<'_>, kind: u8) -> Result<Value> {
    let fields = map(r, |key, mut r| {
        let Ok(Token::Raw(raw)) = r.token() else {
            return (key == "Meta" && kind == PUSH_PULL).then(|| "".into());
        };
        match key {
            "Meta" => Some(metadata(raw)),
            "Addr" | "SourceAddr" if !raw.is_empty() => Some(address(raw)),
            "Vsn" => Some(raw.to_vec().into()),
            "Payload" if kind == ACK => {
                let (version, coordinate) = raw.split_first()?;
                Some(
                    json!({ "pingVersion": version, "coordinate": value(&mut Reader(coordinate)).ok()? }),
                )
            }
            _ => None,
        }
    })?;
    Ok(fields.into())
}

fn metadata(raw: &[u8]) -> Value {
    let tags = raw
        .strip_prefix(&[0xff])
        .and_then(|tags| value(&mut Reader(tags)).ok());
    tags.map_or_else(|| bytes(raw), |tags| json!({ "serf_tags": tags }))
}

/// A user message: serf's, or a table message of this crate.
fn user_message(body: &[u8]) -> Result<Value> {
    let (&kind, rest) = body.split_first().ok_or("empty")?;
    if kind == 0xc7 {
        return Ok(json!({ "tables": hex::encode(rest) }));
    }
    let mut r = Reader(rest);
    let body = value(&mut r)?;
    let kind = SERF_MESSAGE_TYPES
        .get(usize::from(kind))
        .map_or(Value::from(kind), |name| Value::from(*name));
    Ok(json!({ "serf": kind, "body": body, "trailing": r.0.len() }))
}

fn label(payload: &[u8]) -> Result<(&[u8], &[u8])> {
    match payload {
        [LABEL, len, rest @ ..] => Ok(rest
            .split_at_checked(usize::from(*len))
            .ok_or("truncated")?),
        _ => Ok((&[], payload)),
    }
}

/// The bytes of one field of a map. The reader is after the map then.
fn field<'a>(r: &mut Reader<'a>, wanted: &str) -> Result<&'a [u8]> {
    let mut found = None;
    r.map(|key, r| {
        if key != wanted.as_bytes() {
            return Ok(false);
        }
        found = Some(r.raw()?);
        Ok(true)
    })?;
    found.ok_or_else(|| format!("no {wanted}").into())
}

fn count(header: &Map<String, Value>, key: &str) -> Result<usize> {
    let count = header
        .get(key)
        .and_then(Value::as_u64)
        .ok_or_else(|| format!("no {key}"))?;
    Ok(usize::try_from(count)?)
}

fn type_name(kind: u8) -> Result<&'static str> {
    MESSAGE_TYPES
        .get(usize::from(kind))
        .copied()
        .ok_or_else(|| format!("unknown message type {kind}").into())
}

const ACK: u8 = 2;
const PUSH_PULL: u8 = 6;
const COMPOUND: u8 = 7;
const USER: u8 = 8;
const COMPRESS: u8 = 9;
const ENCRYPT: u8 = 10;
const CRC: u8 = 12;
const LABEL: u8 = 244;

const MESSAGE_TYPES: [&str; 14] = [
    "ping",
    "indirectPing",
    "ackResp",
    "suspect",
    "alive",
    "dead",
    "pushPull",
    "compound",
    "user",
    "compress",
    "encrypt",
    "nackResp",
    "hasCrc",
    "err",
];
const SERF_MESSAGE_TYPES: [&str; 10] = [
    "leave",
    "join",
    "pushPull",
    "userEvent",
    "query",
    "queryResponse",
    "conflictResponse",
    "keyRequest",
    "keyResponse",
    "relay",
];
const MAX_DATAGRAM_LEN: usize = 1 << 20;
const MAX_STREAM_LEN: usize = 64 << 20;
