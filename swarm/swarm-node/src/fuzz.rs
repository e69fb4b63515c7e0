//! The fuzz target `node`: everything that a node parses from its peers, its users and its tasks.

use std::fmt::Display;
use std::io::Cursor;
use std::str::FromStr;
use std::sync::LazyLock;
use std::time::{Duration, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::FutureExt as _;
use serde::{Serialize, de::DeserializeOwned};
use swarm_state::{ClusterId, Command, NodeId, State};

use crate::rpc::Frames;
use crate::rpc::control::{ControlReply, ControlRequest};
use crate::rpc::greeting::{Opening, Welcome};
use crate::rpc::logs::{LogBatch, LogRequest};
use crate::rpc::messages::{IssueReply, Location};
use crate::rpc::session::{LeaderMessage, ReturnReply, ReturnRequest, WorkerMessage};
use crate::security::{
    CertRole, JoinToken, NodeCertificate, PeerIdentity, RootCa, UnlockKey, Validity, tls_info,
};

/// The first byte of the input selects the parser.
pub fn run(input: &[u8]) {
    match input {
        [b'b', rest @ ..] => crate::manager::backup::fuzz(rest),
        [b'c', der @ ..] => certificate(der),
        [b'd', rest @ ..] => swarm_diagnosis::trace::runner::fuzz_dns(rest),
        [b'e', json @ ..] => log_entry(json),
        [b'f', stream @ ..] => frames(stream),
        [b'k', text @ ..] => {
            round_trip_text::<JoinToken>(text);
            round_trip_text::<UnlockKey>(text);
        }
        [b'm', json @ ..] => message(json),
        [b'p', packet @ ..] => swarm_diagnosis::trace::runner::fuzz_packet(packet),
        [b'r', der @ ..] => signing_request(der),
        [b's', json @ ..] => snapshot(json),
        _ => {}
    }
}

fn certificate(der: &[u8]) {
    let _ = tls_info("", &pem("CERTIFICATE", der));
    if let Ok(peer) = PeerIdentity::from_der(der) {
        let _ = peer.remaining(peer.renewal_time(u32::MAX));
    }
}

fn signing_request(der: &[u8]) {
    static CA: LazyLock<RootCa> = LazyLock::new(|| RootCa::generate().expect("a valid time"));

    let node = NodeCertificate {
        node_id: NodeId::from_random([1; 16]),
        role: CertRole::Worker,
        cluster_id: ClusterId::from_random([2; 16]),
        generation: 0,
    };
    let validity = Validity::for_node(UNIX_EPOCH + YEAR);
    let _ = CA.sign_csr(&pem("CERTIFICATE REQUEST", der), &node, validity);
}

fn pem(label: &str, der: &[u8]) -> String {
    let base64 = STANDARD.encode(der);
    format!("-----BEGIN {label}-----\n{base64}\n-----END {label}-----\n")
}

fn log_entry(json: &[u8]) {
    if let Ok(command) = Command::from_json(json) {
        let _ = command.to_entry();
    }
}

fn snapshot(json: &[u8]) {
    if let Ok(state) = State::from_json(json) {
        State::from_json(&state.to_json()).expect("a manager can read the snapshots it writes");
    }
}

fn frames(stream: &[u8]) {
    let mut frames = Frames::new(Cursor::new(stream.to_vec()));
    while let Some(Ok(frame)) = frames.reader.recv_bytes(None).now_or_never() {
        assert!(frame.len() <= Frames::MAX_UNAUTHENTICATED_LEN);
        message(&frame);
    }
}

fn message(json: &[u8]) {
    round_trip_json::<Opening>(json);
    round_trip_json::<Welcome>(json);
    round_trip_json::<Location>(json);
    round_trip_json::<IssueReply>(json);
    round_trip_json::<ControlRequest>(json);
    round_trip_json::<ControlReply>(json);
    round_trip_json::<LogRequest>(json);
    round_trip_json::<LogBatch>(json);
    round_trip_json::<LeaderMessage>(json);
    round_trip_json::<ReturnRequest>(json);
    round_trip_json::<ReturnReply>(json);

    if let Some(WorkerMessage::Answer { mut answer, .. }) = round_trip_json(json) {
        answer.sanitize(3);
    }
}

/// Managers relay messages, so whatever one of them accepts, the next one must accept too.
fn round_trip_json<T: DeserializeOwned + Serialize>(json: &[u8]) -> Option<T> {
    let message: T = serde_json::from_slice(json).ok()?;
    let relayed = serde_json::to_vec(&message).expect("a parsed message can be encoded");
    Some(serde_json::from_slice(&relayed).expect("an encoded message can be parsed"))
}

fn round_trip_text<T: Display + FromStr>(text: &[u8]) {
    if let Ok(value) = String::from_utf8_lossy(text).parse::<T>() {
        let printed = value.to_string();
        let reprinted = printed.parse::<T>().ok().map(|value| value.to_string());
        assert_eq!(reprinted, Some(printed));
    }
}

const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

#[cfg(test)]
mod tests {
    #[test]
    fn the_corpus_causes_no_panic() {
        test_harness::replay_corpus("dev/fuzz/corpus/node", super::run);
    }
}
