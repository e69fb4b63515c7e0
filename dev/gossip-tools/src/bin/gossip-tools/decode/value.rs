//! Converts `MessagePack` to JSON.

use std::error::Error;
use std::net::{Ipv4Addr, Ipv6Addr};

use overlay_gossip::wire::{Reader, Token};
use serde_json::{Map, Value, json};

pub(crate) type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// Reads a value.
pub(crate) fn value(r: &mut Reader<'_>) -> Result<Value> {
    nested_value(r, 0)
}

/// Reads a map. If `convert` returns a value for a field, that replaces the default conversion.
pub(crate) fn map(
    r: &mut Reader<'_>,
    mut convert: impl FnMut(&str, Reader<'_>) -> Option<Value>,
) -> Result<Map<String, Value>> {
    let Token::Map(len) = r.token()? else {
        return Err("not a map".into());
    };
    let mut fields = Map::new();
    for _ in 0..len {
        let key = key(r)?;
        let converted = convert(&key, r.clone());
        let default = value(r)?;
        fields.insert(key, converted.unwrap_or(default));
    }
    Ok(fields)
}

/// Text, or hexadecimal digits if the bytes are not text.
pub(crate) fn bytes(bytes: &[u8]) -> Value {
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.chars().any(char::is_control) => text.into(),
        _ => format!("hex:{}", hex::encode(bytes)).into(),
    }
}

/// An IP address with its length in bytes.
pub(crate) fn address(bytes: &[u8]) -> Value {
    let text = if let Ok(octets) = <[u8; 4]>::try_from(bytes) {
        Ipv4Addr::from(octets).to_string()
    } else if let Ok(octets) = <[u8; 16]>::try_from(bytes) {
        Ipv6Addr::from(octets).to_canonical().to_string()
    } else {
        hex::encode(bytes)
    };
    format!("{text} ({} bytes)", bytes.len()).into()
}

fn nested_value(r: &mut Reader<'_>, depth: usize) -> Result<Value> {
    if depth > MAX_DEPTH {
        return Err("nested too deep".into());
    }
    Ok(match r.token()? {
        Token::Nil => Value::Null,
        Token::Bool(value) => value.into(),
        Token::Uint(value) => value.into(),
        Token::Int(value) => value.into(),
        Token::Float(value) => json!(value),
        Token::Raw(raw) => bytes(raw),
        Token::Ext(kind, raw) => json!({ "ext": kind, "bytes": bytes(raw) }),
        Token::Array(len) => {
            let mut values = Vec::new();
            for _ in 0..len {
                values.push(nested_value(r, depth + 1)?);
            }
            values.into()
        }
        Token::Map(len) => {
            let mut fields = Map::new();
            for _ in 0..len {
                let key = key(r)?;
                fields.insert(key, nested_value(r, depth + 1)?);
            }
            fields.into()
        }
    })
}

fn key(r: &mut Reader<'_>) -> Result<String> {
    let token = r.token()?;
    let Token::Raw(key) = token else {
        return Err(format!("{token:?} is not the name of a field").into());
    };
    Ok(String::from_utf8_lossy(key).into_owned())
}

const MAX_DEPTH: usize = 32;
