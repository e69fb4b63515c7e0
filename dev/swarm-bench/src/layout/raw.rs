//! No overlay: client and server run on the nodes, which have no rules.

use crate::error::BenchError;
use crate::testbed::{Testbed, TestbedConfig};

/// Builds the testbed.
///
/// # Errors
///
/// The kernel refused.
pub(super) fn build(config: &TestbedConfig) -> Result<Testbed, BenchError> {
    let [client, server] = config.create_nodes()?;
    Ok(Testbed::new(client.netns, server.netns, server.addr))
}
