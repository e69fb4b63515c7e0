//! The periodic checks of a node, which collect the facts that become findings.

pub mod certificate_check;
pub mod listening;
mod namespaces;
pub mod port_probes;
pub mod socket_checks;
mod turns;
