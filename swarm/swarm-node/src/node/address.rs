//! Detects that the host's address has changed, so that the node can restart with the new one. A manager then
//! announces it to the other managers, and a worker to the leader.

use std::{io::ErrorKind, net::IpAddr, time::Duration};

use overlay_linux::notifications::Notifications;
use swarm_io::DutyCycle;
use tokio::{io::unix::AsyncFd, net::UdpSocket, time::sleep};

use super::advertise;
use crate::{clock, state_file::StateFile};

/// Delay before each check, which gives a new address time to appear after the old one is removed. It must
/// stay well below the 1.5 to 3 s after which peers declare this node dead.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Listing interfaces is slow on a host that has many, so it takes only about 10% of the time.
const SEARCHES: DutyCycle = DutyCycle {
    factor: 10,
    min_pause: CHECK_INTERVAL,
    max_pause: Duration::from_secs(2),
};

/// Returns when the host has a new address in place of a stored one.
pub(super) async fn wait_for_new_address(stored: &StateFile) {
    // Check the local addresses, since a host behind NAT never has the advertised ones.
    let control = stored.addresses.control.local;
    let data_path = stored.addresses.data_path.local;

    #[expect(
        deprecated,
        reason = "`register` is unsafe; the descriptor stays open as long as the `Notifications`"
    )]
    let changes = Notifications::of_addresses().and_then(AsyncFd::new).ok();

    let mut pause = CHECK_INTERVAL;
    loop {
        sleep(pause).await;
        if !has_lost(control).await && !has_lost(data_path).await {
            wait_for_change(changes.as_ref()).await;
            pause = CHECK_INTERVAL;
            continue;
        }

        let start = clock::instant();
        if let Ok(Some(_)) = advertise::replace_lost(stored).await {
            return;
        }
        pause = SEARCHES.pause_after(clock::instant() - start);
    }
}

/// Waits for a netlink address notification. Without a subscription it returns immediately, so the caller polls.
async fn wait_for_change(changes: Option<&AsyncFd<Notifications>>) {
    if let Some(changes) = changes
        && let Ok(mut ready) = changes.readable().await
    {
        ready.clear_ready();
        let _ = changes.get_ref().drain(); // only the wake-up matters
    }
}

/// Whether the host no longer has this address. Unlike reading the interfaces, this takes
/// microseconds on any host.
async fn has_lost(addr: IpAddr) -> bool {
    let bound = UdpSocket::bind((addr, 0)).await;
    bound.is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
}
