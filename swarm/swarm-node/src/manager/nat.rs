//! Checks that a joining node behind NAT can be reached at its public address.
//!
//! A session only needs outbound connections, so a node behind masquerading NAT would appear ready and
//! be assigned tasks, even though no tunnel packet can reach it.

use std::time::Duration;

use swarm_io::addresses::DialTarget;
use swarm_state::{RequestError, RequestErrorKind};
use tokio::time::timeout;

pub(super) async fn check_reachable(node: DialTarget) -> Result<(), RequestError> {
    let reason = match timeout(CONNECT_TIMEOUT, node.connect()).await {
        Ok(Ok(_)) => return Ok(()),
        Ok(Err(error)) => error.kind().to_string(),
        Err(_) => "timed out".to_owned(),
    };

    let text = format!(
        "this node is behind NAT, and the manager cannot connect back to it at {} ({reason}). Nodes must \
         be able to reach each other, which masquerading NAT does not allow: connect the hosts with a VPN \
         such as WireGuard (see wireguard.md in the handbook). With 1:1 NAT or port forwarding, check \
         that the gossip and data path ports are forwarded and open",
        node.addr
    );
    Err(RequestError::new(RequestErrorKind::InvalidArgument, text))
}

/// Allows for two lost SYNs, and is well within the time that the node waits for its certificate.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
