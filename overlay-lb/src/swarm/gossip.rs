//! Endpoints as records of `overlay-gossip`: the key is the task's id, and the value is the
//! endpoint as JSON.

use alloc::{string::String, vec::Vec};

use overlay_gossip::Record;

use super::{Endpoint, Phase};

/// Why a record is not a usable endpoint.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum RecordError {
    /// Its node has failed or restarted, so the task must get no connections.
    #[error("record {key} is stale")]
    Stale { key: String },
    /// The value is not one of [`Endpoint::to_record_value`].
    #[error("record {key} is not an endpoint: {source}")]
    Value {
        key: String,
        source: serde_json::Error,
    },
}

impl Endpoint {
    /// The value of the endpoint's record. Publish it with the key [`id`](Self::id);
    /// `Endpoint::try_from(&record)` reads it.
    ///
    /// Readers trust the addresses and names in it. If nodes do not trust each other, take these
    /// from an authority instead.
    ///
    /// ```
    /// use overlay_gossip::{Config, Membership, NetworkId, NodeName, Profile, RecordKey};
    /// use overlay_lb::swarm::{Endpoint, Phase};
    ///
    /// let (now, network) = (std::time::Instant::now(), NetworkId::new("web")?);
    /// let mut gossip = Membership::new(Config::new(NodeName::new("node-1")?, Profile::Lan), now, 7);
    /// let task = Endpoint::new("web.1", "node-1", Phase::Ready);
    /// let key = RecordKey { network: &network, table: "endpoints", key: &task.id };
    /// gossip.publish(now, key, Phase::Draining.into(), task.to_record_value().into())?;
    ///
    /// let mut record = gossip.records(&network, "endpoints").remove(0);
    /// assert_eq!(Endpoint::try_from(&record)?.phase, Phase::Draining);
    /// record.stale = true;
    /// assert!(Endpoint::try_from(&record).is_err());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn to_record_value(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("an endpoint contains only text, numbers and lists")
    }
}

/// Id, node and phase are those of the record, whatever its value says.
impl TryFrom<&Record> for Endpoint {
    type Error = RecordError;

    fn try_from(record: &Record) -> Result<Self, RecordError> {
        let key = record.key.clone();
        if record.stale {
            return Err(RecordError::Stale { key });
        }
        match serde_json::from_slice(&record.value) {
            Ok(endpoint) => Ok(Self {
                id: key,
                node: record.owner.as_str().into(),
                phase: record.phase.into(),
                ..endpoint
            }),
            Err(source) => Err(RecordError::Value { key, source }),
        }
    }
}

impl From<overlay_gossip::Phase> for Phase {
    fn from(phase: overlay_gossip::Phase) -> Self {
        match phase {
            overlay_gossip::Phase::Starting => Self::Starting,
            overlay_gossip::Phase::Ready => Self::Ready,
            overlay_gossip::Phase::Draining => Self::Draining,
            overlay_gossip::Phase::Gone => Self::Gone,
        }
    }
}

impl From<Phase> for overlay_gossip::Phase {
    fn from(phase: Phase) -> Self {
        match phase {
            Phase::Starting => Self::Starting,
            Phase::Ready => Self::Ready,
            Phase::Draining => Self::Draining,
            Phase::Gone => Self::Gone,
        }
    }
}
