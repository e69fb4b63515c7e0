//! `gossip-tools decode` prints the known content of all captured messages.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

#[test]
fn captured_messages_are_decoded() {
    let files = captured_messages();
    assert_eq!(files.len(), 36);

    for file in files {
        let name = file.file_name().unwrap().to_str().unwrap();
        let mut expected =
            serde_json::from_slice(&fs::read(file.with_extension("json")).unwrap()).unwrap();
        round_floats(&mut expected);

        let own_key: &[&str] = if name.starts_with("enc-") {
            &[KEY_32]
        } else if name.contains("enc") {
            &[KEY_16]
        } else {
            &[]
        };
        assert_eq!(decode(&file, own_key).as_ref(), Some(&expected), "{name}");
        assert_eq!(decode(&file, &[KEY_16, KEY_32]), Some(expected), "{name}");
        assert_eq!(
            decode(&file, &[WRONG_KEY]).is_some(),
            own_key.is_empty(),
            "{name}"
        );
    }
}

fn captured_messages() -> Vec<PathBuf> {
    let directory =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../overlay-gossip/tests/vectors");
    fs::read_dir(directory)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|file| file.extension() == Some("hex".as_ref()))
        .collect()
}

/// What the program prints; `None` if it cannot decode the file.
fn decode(file: &Path, keys: &[&str]) -> Option<Value> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_gossip-tools"));
    command.arg("decode").arg(file);
    for key in keys {
        command.args(["--key", key]);
    }

    let output = command.output().unwrap();
    if output.status.code() == Some(1) {
        return None;
    }

    let mut value = serde_json::from_slice(&output.stdout).unwrap();
    round_floats(&mut value);
    Some(value)
}

/// Coordinates are floating point numbers with different last digits.
fn round_floats(value: &mut Value) {
    match value {
        Value::Number(n) if n.is_f64() => *value = format!("{:.12e}", n.as_f64().unwrap()).into(),
        Value::Array(values) => {
            for value in values {
                round_floats(value);
            }
        }
        Value::Object(fields) => {
            for value in fields.values_mut() {
                round_floats(value);
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// The bytes 0 to 15.
const KEY_16: &str = "AAECAwQFBgcICQoLDA0ODw==";
/// The bytes 0 to 31.
const KEY_32: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";
const WRONG_KEY: &str = "CQkJCQkJCQkJCQkJCQkJCQ==";
