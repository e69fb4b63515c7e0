//! The messages, gossip payloads, Raft entries and snapshots of released versions must keep their meaning.
//!
//! The types of the gossip payloads are private, so their tests are next to them. A record's sample is
//! filed under the name of its table, which pins that name too.
//!
//! `swarm-bin/tests/fixtures/README.md` says how to record the samples again.

use std::{
    env, fs,
    path::{Path, PathBuf},
};

use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use swarm_io::files;
use swarm_state::{Assignment, Command, Operation, State};

use super::{
    control::{ControlReply, ControlRequest},
    greeting::{Opening, Welcome},
    logs::LogRequest,
    messages::{IssueReply, Location},
    session::{LeaderMessage, Request, Response, ReturnReply, ReturnRequest, WorkerMessage},
};

#[test]
fn the_messages_of_version_0_3_lose_no_field() {
    assert_messages_are_kept("0.3");
}

#[test]
fn the_messages_of_version_0_4_lose_no_field() {
    assert_messages_are_kept("0.4");
}

fn assert_messages_are_kept(version: &str) {
    let path = fixtures(version).join("messages.txt");
    let samples = fs::read_to_string(&path).unwrap();
    assert!(samples.lines().count() > 50);

    let mut recording = String::new();
    for line in samples.lines() {
        let (kind, json) = line.split_once(' ').unwrap();
        let written = match kind {
            "Command" => rewrite::<Command>(json),
            "ControlReply" => rewrite::<ControlReply>(json),
            "ControlRequest" => rewrite::<ControlRequest>(json),
            "IssueReply" => rewrite::<IssueReply>(json),
            "LeaderMessage" => rewrite::<LeaderMessage>(json),
            "Location" => rewrite::<Location>(json),
            "LogRequest" => rewrite::<LogRequest>(json),
            "Opening" => rewrite::<Opening>(json),
            "ReturnReply" => rewrite::<ReturnReply>(json),
            "ReturnRequest" => rewrite::<ReturnRequest>(json),
            "State" => State::from_json(json.as_bytes()).unwrap().to_json(),
            "Welcome" => rewrite::<Welcome>(json),
            "WorkerMessage" => rewrite::<WorkerMessage>(json),
            _ => panic!("unknown kind of sample: {kind}"),
        };

        let written: Value = serde_json::from_slice(&written).unwrap();
        if is_recording(version) {
            recording += &format!("{kind} {written}\n");
        } else {
            assert_contains(kind, &written, &serde_json::from_str(json).unwrap());
        }
    }

    if is_recording(version) {
        fs::write(path, recording).unwrap();
    }
}

#[test]
fn every_operation_and_message_has_a_sample() {
    let samples = fs::read_to_string(fixtures(CURRENT_VERSION).join("messages.txt")).unwrap();
    for (context, names) in [
        (r#""operation":"#, variants::<Operation>()),
        (r#""request":"#, variants::<Request>()),
        (r#""Ok":"#, variants::<Response>()),
        ("ControlReply ", variants::<ControlReply>()),
        ("ControlRequest ", variants::<ControlRequest>()),
        ("LeaderMessage ", variants::<LeaderMessage>()),
        ("ReturnReply ", variants::<ReturnReply>()),
        ("WorkerMessage ", variants::<WorkerMessage>()),
    ] {
        assert!(!names.is_empty(), "{context}");
        for name in names {
            let forms = [format!("{context}{name:?}"), format!("{context}{{{name:?}")];
            assert!(
                forms.iter().any(|form| samples.contains(form)),
                "{context}{name}"
            );
        }
    }
}

/// Serde lists the variants of an enum when it meets an unknown one.
fn variants<T: DeserializeOwned>() -> Vec<String> {
    let error = serde_json::from_str::<T>(r#""?""#)
        .err()
        .unwrap()
        .to_string();
    error
        .split('`')
        .skip(3)
        .step_by(2)
        .map(str::to_owned)
        .collect()
}

#[test]
fn the_assignment_of_version_0_3_loses_no_field() {
    assert_file_is_kept::<Assignment>("0.3", "assignment.json");
}

#[test]
fn the_assignment_of_version_0_4_loses_no_field() {
    assert_file_is_kept::<Assignment>("0.4", "assignment.json");
}

#[test]
fn the_declarations_of_version_0_3_lose_no_field() {
    assert_file_is_kept::<crate::model::AttachableObjects>("0.3", "declarations.json");
}

/// The folder with the samples of a minor version, which is laid out like a data directory.
pub(crate) fn fixtures(version: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/fixtures")
        .join(version)
}

/// Checks that `T` reads this file of a data directory, and loses none of its fields.
pub(crate) fn assert_file_is_kept<T: DeserializeOwned + Serialize>(version: &str, name: &str) {
    let path = fixtures(version).join(name);
    let json = fs::read_to_string(&path).unwrap();
    let written: Value = serde_json::from_slice(&rewrite::<T>(&json)).unwrap();

    if is_recording(version) {
        // Other tests may be reading the file.
        let draft = path.with_extension("draft");
        fs::write(&draft, format!("{written}\n")).unwrap();
        files::sync::rename(&draft, &path).unwrap();
    } else {
        assert_contains(name, &written, &serde_json::from_str(&json).unwrap());
    }
}

/// The samples of earlier versions are never written.
fn is_recording(version: &str) -> bool {
    version == CURRENT_VERSION && env::var_os("RECORD_FIXTURES").is_some()
}

/// Checks that `T` reads the JSON samples of this kind of gossip payload, and loses none of their fields.
pub(crate) fn assert_gossip_is_kept<T: DeserializeOwned + Serialize>(version: &str, kind: &str) {
    for json in &gossip_samples(version, kind) {
        let written = serde_json::from_slice(&rewrite::<T>(json)).unwrap();
        assert_contains(kind, &written, &serde_json::from_str(json).unwrap());
    }
}

/// The values of a gossip table whose samples are in hex.
pub(crate) fn binary_gossip(version: &str, table: &str) -> Vec<Vec<u8>> {
    let parse = |hex: String| {
        let pairs = (0..hex.len()).step_by(2).map(|at| &hex[at..at + 2]);
        pairs
            .map(|pair| u8::from_str_radix(pair, 16).unwrap())
            .collect()
    };
    gossip_samples(version, table)
        .into_iter()
        .map(parse)
        .collect()
}

fn gossip_samples(version: &str, kind: &str) -> Vec<String> {
    let text = fs::read_to_string(fixtures(version).join("gossip.txt")).unwrap();
    let samples: Vec<_> = text
        .lines()
        .map(|line| line.split_once(' ').unwrap_or((line, "")))
        .filter(|(name, _)| *name == kind)
        .map(|(_, sample)| sample.to_owned())
        .collect();
    assert!(!samples.is_empty(), "no samples of {kind}");
    samples
}

fn rewrite<T: DeserializeOwned + Serialize>(json: &str) -> Vec<u8> {
    let message: T = serde_json::from_str(json).unwrap_or_else(|error| panic!("{error}: {json}"));
    serde_json::to_vec(&message).unwrap()
}

/// New fields are fine, but an older node must still find every field that it would have written.
fn assert_contains(path: &str, written: &Value, sample: &Value) {
    match (written, sample) {
        (Value::Object(_), Value::Object(fields)) => {
            for (name, field) in fields {
                assert_contains(&format!("{path}.{name}"), &written[name], field);
            }
        }
        (Value::Array(written), Value::Array(items)) if written.len() == items.len() => {
            for (written, item) in written.iter().zip(items) {
                assert_contains(path, written, item);
            }
        }
        _ => assert_eq!(written, sample, "{path}"),
    }
}

const CURRENT_VERSION: &str = concat!("0.", env!("CARGO_PKG_VERSION_MINOR"));
