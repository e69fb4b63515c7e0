//! Detects ports on which this node cannot reach other nodes.
//!
//! | port | probe | sent by |
//! |---|---|---|
//! | 4789/udp | the probes for the path MTU | the data plane |
//! | 7946/udp | a message of the gossip, and its reply; never through a third node | `checks::port_probes` |
//! | 7946/tcp, and 2377/tcp of managers | a connection, which is closed at once | `checks::port_probes` |
//!
//! A failed node does not answer probes either, so a lost probe only counts if there is other [`LinkEvidence`]
//! that the peer is running. `monitor` makes that decision and `explain` words the findings, except for
//! tunnels, which the [data plane](super::data_plane) reports.

mod explain;
mod monitor;
#[cfg(test)]
mod tests;

pub(crate) use explain::{ControlPort, Endpoint, Fault, explain};
pub(crate) use monitor::{LinkEvidence, LinkMonitor, Port};
