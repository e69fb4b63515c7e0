//! Reads the runtime's input: JSON on standard input, and environment variables.

use std::env;
use std::io::{self, Read as _};

use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::error::PluginError;

/// Reads the JSON object on standard input.
pub(crate) fn read_input() -> Result<Value, PluginError> {
    let mut input = Vec::new();
    let mut stdin = io::stdin().lock().take(MAX_INPUT_LEN + 1);
    stdin.read_to_end(&mut input).map_err(PluginError::Io)?;
    if stdin.limit() == 0 {
        return Err(PluginError::TooLong {
            limit: MAX_INPUT_LEN,
        });
    }

    let object = serde_json::from_slice(&input).map_err(PluginError::Decode)?;
    Ok(Value::Object(object))
}

/// Deserialises part of the input. `null` fields are treated as absent, because that is how Go
/// encodes nil slices and maps.
pub(crate) fn decode<T: DeserializeOwned>(input: &Value) -> Result<T, PluginError> {
    let mut input = input.clone();
    remove_nulls(&mut input);
    serde_json::from_value(input).map_err(PluginError::Decode)
}

fn remove_nulls(value: &mut Value) {
    if let Value::Object(fields) = value {
        fields.retain(|_, field| !field.is_null());
        for field in fields.values_mut() {
            remove_nulls(field);
        }
    }
}

/// Detects a rootless runtime from the variables that Podman and nerdctl pass to plugins.
pub(crate) fn is_rootless() -> bool {
    let podman_user = env::var_os("_CONTAINERS_ROOTLESS_UID");
    podman_user.is_some_and(|user| !user.is_empty() && user != "0")
        || env::var_os("ROOTLESSKIT_STATE_DIR").is_some()
}

/// The input size limit in bytes, which is enough for 10,000 port mappings.
const MAX_INPUT_LEN: u64 = 1 << 20;
