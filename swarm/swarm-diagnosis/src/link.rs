//! The tunnel from one node to another.

use overlay_dataplane::{Tunnel, TunnelState};
use serde::{Deserialize, Serialize};
use swarm_state::NodeId;

/// The tunnel to another node, as the probes of this node see it.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct LinkReport {
    /// The node at the other end.
    pub peer: NodeId,
    /// Whether packets pass.
    pub state: LinkState,
    /// The round-trip time of the last probe that was answered, in microseconds.
    pub round_trip_us: Option<u64>,
    /// The largest IP packet that arrives at the peer, with the headers of the tunnel.
    pub mtu: Option<u16>,
    /// Bytes that this node has sent through the tunnel, with its headers and without the probes.
    /// The counter outlives a restart of the daemon. `None` until the kernel has it.
    pub sent_bytes: Option<u64>,
    /// Whether the latest test packets that look like real traffic all arrived. `None` if the tunnel
    /// has not been tested that way yet.
    pub passes_traffic: Option<bool>,
}

/// Whether packets pass through a tunnel.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum LinkState {
    /// No probe has completed yet.
    Unknown,
    /// Probes are answered.
    Up,
    /// The peer's packets arrive, but this node's do not reach the peer.
    ReceiveOnly,
    /// Nothing arrives from the peer.
    Silent,
}

impl LinkReport {
    pub(crate) fn new(peer: NodeId, tunnel: &Tunnel, sent_bytes: Option<u64>) -> Self {
        let round_trip = tunnel.round_trip;
        Self {
            peer,
            state: match tunnel.state {
                TunnelState::Up => LinkState::Up,
                TunnelState::ReceiveOnly => LinkState::ReceiveOnly,
                TunnelState::Silent => LinkState::Silent,
                TunnelState::Unknown | _ => LinkState::Unknown,
            },
            round_trip_us: round_trip.and_then(|time| time.as_micros().try_into().ok()),
            mtu: tunnel.mtu,
            sent_bytes,
            passes_traffic: tunnel.passes_traffic,
        }
    }
}
