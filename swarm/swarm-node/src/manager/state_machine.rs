//! The swarm's state as the state machine of the Raft log.

use std::net::SocketAddr;

use bytes::Bytes;
use lz4_flex::block::DecompressError;
use overlay_raft::{ApplyError, RestoreError, StateMachine};
use serde::{Deserialize, Serialize};
use swarm_state::{
    Change, Command, NodeId, Reply, ReplyValue, RequestError, RequestErrorKind, State, Version,
};
use tokio::sync::broadcast;

use crate::{clock, kind::kind_of};

/// What the Raft group stores about each member.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct MemberContext {
    pub(crate) node: NodeId,
    /// The manager's advertised `address:port`.
    pub(crate) addr: SocketAddr,
}

impl MemberContext {
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }
}

/// Applies committed commands to the state and publishes the changes.
#[derive(Debug)]
pub(crate) struct ReplicatedState {
    state: State,
    changes: broadcast::Sender<Change>,
}

impl ReplicatedState {
    pub(crate) fn new(changes: broadcast::Sender<Change>) -> Self {
        Self {
            state: State::new(),
            changes,
        }
    }

    /// Creates a state whose changes have no subscribers.
    pub(crate) fn detached() -> Self {
        Self::new(broadcast::channel(1).0)
    }

    pub(crate) fn state(&self) -> &State {
        &self.state
    }
}

/// Vets a forwarded command before it enters the log. Returns `None` if we cannot parse it, because a command
/// from a newer version would stop this leader when applied.
pub(super) fn admit(entry: Bytes) -> Option<Bytes> {
    let mut command = Command::from_json(&entry)
        .inspect_err(|error| tracing::warn!(%error, "rejected a command from a newer manager"))
        .ok()?;

    // Restamp it with the leader's clock. A follower whose clock is ahead would otherwise release quarantined
    // addresses early.
    command.at = clock::now();
    command.to_entry().ok().map(Bytes::from)
}

/// Leaves out the command's fields and the error's message, because both can contain secrets.
fn log_outcome(index: u64, command: &Command, result: &Result<Reply, RequestError>) {
    let operation = &command.operation;
    let reply = match result {
        Ok(reply) => reply,
        Err(error) => {
            tracing::debug!(index, command = kind_of(operation), kind = ?error.kind, "rejected a command");
            return;
        }
    };

    tracing::debug!(index, command = kind_of(operation), "applied a command");
    if let ReplyValue::Revisions(revisions) = &reply.value {
        for revision in revisions.iter().flatten() {
            tracing::debug!(index, revision, "the store has changed");
        }
    }
    for change in &reply.changes {
        tracing::debug!(index, kind = ?change.kind, id = %change.id, event = ?change.event, "an object has changed");
    }
}

/// Decodes the result of a command that [`ReplicatedState::apply`] has encoded.
pub(crate) fn decode_reply(bytes: &[u8]) -> Result<Reply, RequestError> {
    serde_json::from_slice(bytes).unwrap_or_else(|error| {
        Err(RequestError::new(
            RequestErrorKind::Internal,
            format!("cannot decode the command's result: {error}"),
        ))
    })
}

/// Encodes a snapshot as the length of the JSON followed by an LZ4 block.
fn compress(json: &[u8]) -> Vec<u8> {
    lz4_flex::block::compress_prepend_size(json)
}

/// The inverse of [`compress`].
fn decompress(snapshot: &[u8]) -> Result<Vec<u8>, RestoreError> {
    let (len, block) = lz4_flex::block::uncompressed_size(snapshot).map_err(damaged)?;

    // A corrupt length prefix must not trigger a huge allocation.
    let max = block.len().saturating_mul(MAX_COMPRESSION_RATIO);
    if len > max {
        return Err(RestoreError::new(format!(
            "it has {len} bytes; the limit is {max} bytes"
        )));
    }

    lz4_flex::block::decompress(block, len).map_err(damaged)
}

fn damaged(error: DecompressError) -> RestoreError {
    RestoreError::new(error.to_string())
}

/// The state in a snapshot.
#[cfg(feature = "unstable")]
pub(crate) fn snapshot_to_json(snapshot: &[u8]) -> Result<serde_json::Value, RestoreError> {
    let json = decompress(snapshot)?;
    serde_json::from_slice(&json).map_err(|error| RestoreError::new(error.to_string()))
}

/// The highest ratio that the LZ4 format can achieve.
const MAX_COMPRESSION_RATIO: usize = 255;

impl StateMachine for ReplicatedState {
    fn apply(&mut self, index: u64, command: &[u8]) -> Result<Vec<u8>, ApplyError> {
        // A command that we cannot parse stops this manager, because skipping it would make our state
        // diverge. A command that is merely rejected is rejected by every manager, so its error is an
        // ordinary reply.
        let command = Command::from_json(command).map_err(|error| {
            ApplyError::new(
                index,
                format!("{error}; a newer manager has written it: update this daemon"),
            )
        })?;

        // The other managers may follow rules that this version does not have.
        self.state
            .check_cluster_version(Version::current())
            .map_err(|error| ApplyError::new(index, error.to_string()))?;

        let result: Result<Reply, RequestError> = self.state.apply(index, &command);
        log_outcome(index, &command, &result);
        if let Ok(reply) = &result {
            for change in &reply.changes {
                let _ = self.changes.send(change.clone()); // fails if there is no subscriber
            }
        }
        Ok(serde_json::to_vec(&result).unwrap_or_default())
    }

    fn snapshot(&self) -> Vec<u8> {
        compress(&self.state.to_json())
    }

    fn start_snapshot(&self) -> Box<dyn FnOnce() -> Vec<u8> + Send> {
        let state = self.state.to_snapshot();
        Box::new(move || compress(&state.to_json()))
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        let json = decompress(snapshot)?;
        let state =
            State::from_json(&json).map_err(|error| RestoreError::new(error.to_string()))?;
        state
            .check_cluster_version(Version::current())
            .map_err(|error| RestoreError::new(error.to_string()))?;

        self.state = state;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshots_are_restored() {
        let state = ReplicatedState::detached();
        for snapshot in [state.snapshot(), state.start_snapshot()()] {
            let mut restored = ReplicatedState::detached();
            restored.restore(&snapshot).unwrap();
            assert_eq!(restored.state, state.state);
        }
    }

    #[test]
    fn a_manager_behind_the_cluster_version_takes_no_entry_and_no_snapshot() {
        let cluster =
            swarm_state::object::Cluster::new(swarm_state::ClusterId::from_random([1; 16]));
        let mut json = serde_json::json!(State::new());
        json["cluster"] = serde_json::json!(cluster);
        json["cluster"]["version"] = serde_json::json!([99, 1]);

        let mut ahead = ReplicatedState::detached();
        ahead.state = State::from_json(json.to_string().as_bytes()).unwrap();
        let tick = swarm_state::Operation::Tick {}.at(clock::now());
        let error = ahead.apply(1, &tick.to_entry().unwrap()).unwrap_err();
        assert!(error.to_string().contains("this node to 99.1"), "{error}");

        let mut behind = ReplicatedState::detached();
        let error = behind.restore(&ahead.snapshot()).unwrap_err();
        assert!(error.to_string().contains("this node to 99.1"), "{error}");
        assert_eq!(behind.state, State::new());
    }

    #[test]
    fn a_command_of_a_newer_version_stops_the_manager_and_changes_nothing() {
        let known = swarm_state::Operation::Plan { steps: Vec::new() }
            .at(swarm_state::Timestamp::default());
        let known = serde_json::to_string(&known).unwrap();
        assert!(
            ReplicatedState::detached()
                .apply(1, known.as_bytes())
                .is_ok()
        );

        let mut state = ReplicatedState::detached();
        let newer = known.replace("Plan", "Newer").replace("plan", "newer");
        let error = state.apply(1, newer.as_bytes()).unwrap_err();
        assert!(error.to_string().contains("update this daemon"), "{error}");
        assert_eq!(state.state, ReplicatedState::detached().state);
    }

    #[test]
    fn the_leader_admits_only_known_commands_and_with_its_own_time() {
        let command = swarm_state::Operation::Tick {}.at(swarm_state::Timestamp::default());
        let admitted = admit(command.to_entry().unwrap().into()).unwrap();
        assert!(Command::from_json(&admitted).unwrap().at > command.at);

        let mut newer = serde_json::to_value(command).unwrap();
        newer["operation"]["Tick"]["colour"] = "blue".into();
        assert_eq!(admit(newer.to_string().into()), None);
    }

    #[test]
    fn damaged_snapshots_are_rejected() {
        let snapshot = ReplicatedState::detached().snapshot();
        let too_long = [&[0xff; 4], snapshot.as_slice()].concat();
        for damaged in [
            &snapshot[..snapshot.len() - 1],
            &snapshot[..6],
            &too_long,
            b"",
        ] {
            assert!(ReplicatedState::detached().restore(damaged).is_err());
        }
    }
}
