//! A node whose host gets another address continues with that one: a manager tells the others, a
//! worker the leader.

use std::{
    io::ErrorKind,
    net::IpAddr,
    sync::{Arc, Weak},
    time::Duration,
};

use tokio::{net::UdpSocket, task::spawn_blocking, time::sleep};

use super::{Membership, Node, active::ActiveNode, advertise, state_file::StateFile};
use crate::clock;

/// Pause between two checks. The other nodes declare this one dead after 1.5 to 3 s.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

impl Node {
    /// Restarts the node, but not its tasks, when its host has another address. Ends with the node.
    pub(super) async fn follow_address(self, node: Weak<ActiveNode>) {
        let data_dir = self.inner.config.data_dir.clone();
        let Ok(Some(stored)) = StateFile::load(&data_dir) else {
            return;
        };
        let mut pause = CHECK_INTERVAL;
        while node.strong_count() > 0 {
            sleep(pause).await;
            if !has_lost(stored.addr).await && !has_lost(stored.data_path_addr).await {
                pause = CHECK_INTERVAL;
                continue;
            }
            let start = clock::instant();
            let stored = stored.clone();
            let has_moved =
                spawn_blocking(move || matches!(advertise::replace_lost(&stored), Ok(Some(_))));
            let has_moved = has_moved.await.unwrap_or(false);
            // Reading very many interfaces takes long. It uses at most 10 % of the time.
            pause = CHECK_INTERVAL.max(clock::instant().duration_since(start) * 10);
            let Some(node) = node.upgrade() else { return };
            if has_moved {
                return self.restart(&node).await;
            }
        }
    }

    /// Stops the node and starts it again with its stored membership.
    async fn restart(&self, node: &Arc<ActiveNode>) {
        let Ok(_transition) = self.begin_transition().await else {
            return;
        };
        if matches!(self.membership(), Membership::Active(present) if Arc::ptr_eq(&present, node)) {
            node.stop().await;
            if !self.resume().await {
                tokio::spawn(self.clone().resume_later());
            }
        }
    }
}

/// Whether the host does not have this address any more. Unlike reading the interfaces, this takes
/// microseconds on any host.
async fn has_lost(addr: IpAddr) -> bool {
    let bound = UdpSocket::bind((addr, 0)).await;
    bound.is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
}
