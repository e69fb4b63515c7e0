//! Invalid and manipulated messages. No member panics.

use bytes::Bytes;
use overlay_raft::{Config, Consensus, Input, InputError, PersistentState, Role};
use proptest::prelude::*;

use crate::pair::{Pair, id};

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    #[test]
    fn random_bytes_are_rejected(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        let mut pair = Pair::new(1);
        let result = pair.members[0].handle_input(pair.now, Input::Message(bytes.into()));
        prop_assert!(result.is_err());
    }

    /// Real messages with one changed byte arrive at both members, in any order and repeatedly.
    #[test]
    fn manipulated_messages_do_not_cause_a_panic(
        seed in any::<u64>(),
        edits in proptest::collection::vec((any::<usize>(), any::<usize>(), any::<u8>(), any::<bool>()), 1..60),
    ) {
        let mut pair = Pair::new(seed);
        pair.run(40);
        for (which, position, value, to) in edits {
            let Some(original) = pair.messages.get(which % pair.messages.len().max(1)).cloned() else { continue };
            let mut bytes = original.to_vec();
            let len = bytes.len();
            let range = if position % 2 == 0 { len } else { len.min(64) }; // the header more often
            bytes[position / 2 % range] = value;
            let now = pair.now;
            let _ = pair.members[usize::from(to)].handle_input(now, Input::Message(bytes.into()));
            pair.run(1);
        }
        pair.run(20);
    }
}

#[test]
fn the_fuzz_corpus_causes_no_panic() {
    test_harness::replay_corpus("dev/fuzz/corpus/raft", crate::fuzz::run);
}

#[test]
fn truncated_messages_are_rejected() {
    let mut pair = Pair::new(3);
    pair.run(30);
    assert!(pair.messages.len() > 20);
    for message in pair.messages.clone() {
        for len in 0..message.len() {
            let result =
                pair.members[1].handle_input(pair.now, Input::Message(message.slice(..len)));
            assert!(
                matches!(result, Err(InputError::Malformed(_))),
                "{len} of {}: {result:?}",
                message.len()
            );
        }
    }
}

#[test]
fn a_message_for_another_member_is_rejected() {
    let mut pair = Pair::new(4);
    pair.run(30);
    let for_second = pair
        .messages
        .iter()
        .find(|message| message[9] == 2)
        .cloned()
        .unwrap();
    let result = pair.members[0].handle_input(pair.now, Input::Message(for_second));
    assert_eq!(result, Err(InputError::WrongReceiver { to: id(2) }));
    assert_eq!(pair.members[0].stats().rejected, 1);
}

/// The connection's peer has lost its rights, but the message names a member as its sender.
#[test]
fn a_former_member_cannot_send_messages_as_a_member() {
    let mut pair = Pair::new(4);
    pair.run(30);
    let message = pair
        .messages
        .iter()
        .rev()
        .find(|message| message[9] == 2)
        .cloned()
        .unwrap();
    let result = pair.members[1].handle_input(pair.now, Input::FormerMemberMessage(message));
    assert_eq!(result, Err(InputError::UnknownSender { from: id(1) }));
}

/// Member 2 has lost its directory and has created a cluster of its own.
#[test]
fn messages_of_another_cluster_are_rejected() {
    let mut pair = Pair::new(6);
    pair.run(30);
    let state = PersistentState::bootstrap(id(2), vec![2], Bytes::new(), 2);
    let mut other = Consensus::new(Config::new(id(2)), state, pair.now, 7).unwrap();
    let status = other.status();
    for message in pair.messages.iter().filter(|message| message[9] == 2) {
        let result = other.handle_input(pair.now, Input::Message(message.clone()));
        assert_eq!(result, Err(InputError::OtherCluster { from: id(1) }));
    }
    assert_eq!(other.status(), status);
}

#[test]
fn a_commit_index_after_the_end_of_the_log_means_that_entries_were_lost() {
    let mut pair = Pair::new(5);
    pair.run(30);
    let heartbeat = pair
        .messages
        .iter()
        .rev()
        .find(|m| m[1] == 6 && m[9] == 2)
        .cloned()
        .unwrap();
    let mut bytes = heartbeat.to_vec();
    bytes[50..58].copy_from_slice(&1_000_000u64.to_be_bytes());
    let result = pair.members[1].handle_input(pair.now, Input::Message(bytes.into()));
    assert_eq!(result, Err(InputError::LogLost));
    assert_eq!(pair.members[1].status().role, Role::LogLost);
}

#[test]
fn an_append_after_a_missing_entry_of_term_zero_is_rejected() {
    let mut pair = Pair::new(5);
    pair.run(30);

    // A heartbeat has no entries and a log term of 0. Make it an append far beyond the log.
    let heartbeat = pair
        .messages
        .iter()
        .rfind(|message| message[1] == 6 && message[9] == 2);
    let mut bytes = heartbeat.unwrap().to_vec();
    bytes[1] = 1;
    bytes[42..50].copy_from_slice(&1_000u64.to_be_bytes()); // the previous index
    bytes[50..58].copy_from_slice(&1_000u64.to_be_bytes()); // the commit index

    let result = pair.members[1].handle_input(pair.now, Input::Message(bytes.into()));
    assert_eq!(result, Err(InputError::Implausible { from: id(1) }));
}
