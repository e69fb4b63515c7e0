//! Queries of `serf keys`: install, use, remove and list keys.

use super::wire::{KEY_REQUEST, KEY_RESPONSE};
use crate::wire::{Reader, WireError, Writer};
use crate::{Key, KeyError};

/// The result of a query about keys.
#[derive(Debug)]
pub(crate) struct KeyResponse {
    pub(crate) payload: Vec<u8>,
    pub(crate) has_changed_keys: bool,
}

/// Handles a query about keys; `None` if the query has another name.
pub(crate) fn handle_key_query(
    name: &str,
    payload: &[u8],
    keys: &mut Vec<Key>,
) -> Option<KeyResponse> {
    let operation = match name {
        "install-key" => Operation::Install,
        "use-key" => Operation::Use,
        "remove-key" => Operation::Remove,
        "list-keys" => Operation::List,
        _ => return None,
    };
    let old_keys = keys.clone();
    let result = if keys.is_empty() {
        Err("no keys are configured, or plain text is accepted")
    } else {
        change_keys(operation, payload, keys)
    };
    let listed: &[Key] = if operation == Operation::List {
        keys
    } else {
        &[]
    };
    let mut out = vec![KEY_RESPONSE];
    let mut w = Writer(&mut out);
    w.map(4);
    if listed.is_empty() {
        w.key("Keys").optional(None);
    } else {
        w.key("Keys").array(listed.len());
        listed
            .iter()
            .for_each(|key| w.raw(key.to_base64().as_bytes()));
    }
    w.key("Message")
        .raw(result.err().unwrap_or_default().as_bytes());
    w.key("PrimaryKey").raw(
        listed
            .first()
            .map(Key::to_base64)
            .unwrap_or_default()
            .as_bytes(),
    );
    w.key("Result").bool(result.is_ok());
    Some(KeyResponse {
        payload: out,
        has_changed_keys: old_keys != *keys,
    })
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Operation {
    Install,
    Use,
    Remove,
    List,
}

fn change_keys(
    operation: Operation,
    payload: &[u8],
    keys: &mut Vec<Key>,
) -> Result<(), &'static str> {
    if operation == Operation::List {
        return Ok(());
    }
    let key = parse_request(payload).map_err(|_| "malformed request")?;
    let key = Key::new(key).map_err(|error| match error {
        KeyError::NoAes192 => "keys of 24 bytes are not supported by this node",
        KeyError::Length { .. } | KeyError::Base64 => "a key has 16, 24 or 32 bytes",
    })?;
    let position = keys.iter().position(|installed| *installed == key);
    match (operation, position) {
        (Operation::Install, None) if keys.len() >= MAX_KEYS => return Err("too many keys"),
        (Operation::Install, None) => keys.push(key),
        (Operation::Use, Some(position)) => {
            let key = keys.remove(position);
            keys.insert(0, key);
        }
        (Operation::Use, None) => return Err("the key is not installed"),
        (Operation::Remove, Some(0)) => return Err("the key is in use"),
        (Operation::Remove, Some(position)) => drop(keys.remove(position)),
        (Operation::Install, Some(_)) | (Operation::Remove, None) | (Operation::List, _) => {}
    }
    Ok(())
}

fn parse_request(payload: &[u8]) -> Result<&[u8], WireError> {
    let Some((&KEY_REQUEST, map)) = payload.split_first() else {
        return Err(WireError::Malformed);
    };
    let mut requested: &[u8] = &[];
    Reader(map).map(|key, r| {
        if key != b"Key" {
            return Ok(false);
        }
        requested = r.raw()?;
        Ok(true)
    })?;
    Ok(requested)
}

const MAX_KEYS: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_installed_before_it_is_used_and_replaced_before_it_is_removed() {
        let (old, new) = (Key::new([1; 32]).unwrap(), Key::new([2; 32]).unwrap());
        let mut keys = vec![old.clone()];
        for (name, key, succeeds, changes) in [
            ("use-key", &new, false, false),
            ("install-key", &new, true, true),
            ("install-key", &new, true, false),
            ("remove-key", &old, false, false),
            ("use-key", &new, true, true),
            ("list-keys", &new, true, false),
            ("remove-key", &old, true, true),
        ] {
            let request = [b"\x07\x81\xa3Key\xda\x00\x20".as_slice(), key.as_bytes()].concat();
            let response = handle_key_query(name, &request, &mut keys).unwrap();
            assert_eq!(response.payload.ends_with(&[0xc3]), succeeds, "{name}");
            assert_eq!(response.has_changed_keys, changes, "{name}");
        }
        assert_eq!(keys, [new]);
        assert!(handle_key_query("ping", &[], &mut keys).is_none());
    }
}
