//! The facts about an attachment that only its node can observe.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::spec::{Protocol, is_default};

/// A node's report on one of its attachments. The managers use it to prevent host port conflicts, to
/// protect the attachment's policy and to show the status of members. It has no influence on load balancing.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub struct AttachmentReport {
    /// The node's ports that are forwarded to the attachment, in at most [`Self::MAX_PORT_RANGES`]
    /// ranges.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub host_ports: Vec<PortRange>,
    /// Whether it receives the connections of its service.
    #[serde(default, skip_serializing_if = "is_default")]
    pub readiness: Readiness,
    /// Whether it was attached with an `allow-from` list of its own.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_allow_from: bool,
}

/// Whether a member receives connections, as far as its node is concerned.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub enum Readiness {
    /// The member receives connections. This is assumed until the node reports otherwise.
    #[default]
    Ready,
    /// The owner has drained the member, or has not marked it as ready yet.
    NotReady,
    /// The member is not listening on its service's ports, while other members are.
    NotListening,
}

/// Consecutive ports of one protocol.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct PortRange {
    /// The transport protocol.
    pub protocol: Protocol,
    /// The lowest port.
    pub first: u16,
    /// The highest port.
    pub last: u16,
}

impl AttachmentReport {
    /// Every node of a network receives the reports, so their size is limited.
    pub const MAX_PORT_RANGES: usize = 128;

    /// Merges the host ports into ranges, and leaves out the ranges beyond the limit.
    pub fn new(host_ports: BTreeSet<(Protocol, u16)>, readiness: Readiness) -> Self {
        let mut ranges: Vec<PortRange> = Vec::new();
        for (protocol, port) in host_ports {
            match ranges.last_mut() {
                Some(range) if range.protocol == protocol && range.last + 1 == port => {
                    range.last = port;
                }
                Some(_) | None => ranges.push(PortRange {
                    protocol,
                    first: port,
                    last: port,
                }),
            }
        }

        ranges.truncate(Self::MAX_PORT_RANGES);
        Self {
            host_ports: ranges,
            readiness,
            has_allow_from: false,
        }
    }

    pub(crate) fn has_host_port(&self, protocol: Protocol, port: u16) -> bool {
        self.host_ports
            .iter()
            .any(|range| range.protocol == protocol && (range.first..=range.last).contains(&port))
    }
}
