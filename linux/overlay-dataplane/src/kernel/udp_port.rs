//! A match for UDP ports that costs other packets next to nothing.
//!
//! The kernel compares short header fields inline, but calls a function for metadata such as the
//! transport protocol. So the rules that every packet passes begin with the header field that rules out
//! most packets, and check the protocol afterwards.

use overlay_linux::nft::{Field, Rule};

use crate::Protocol;

/// Narrows a rule to the UDP datagrams for this port.
pub(crate) fn to_udp_port(rule: Rule, port: u16) -> Rule {
    rule.when(Field::TransportDestination, port)
        .when(Field::L4Protocol, Protocol::Udp.number())
}
