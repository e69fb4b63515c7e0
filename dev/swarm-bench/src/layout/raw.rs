//! No overlay: a veth pair between client and server.

use crate::error::BenchError;
use crate::testbed::{Node, Testbed, TestbedConfig};

/// Builds the testbed.
///
/// # Errors
///
/// The kernel refused.
pub(super) fn build(_: &TestbedConfig) -> Result<Testbed, BenchError> {
    let [client, server] = Node::create_pair([3, 4].map(|host| [10, 0, 9, host].into()))?;
    Ok(Testbed::new(client.netns, server.netns, server.addr))
}
