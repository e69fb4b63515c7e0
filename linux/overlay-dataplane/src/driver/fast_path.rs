//! Decides when the [fast path](crate::kernel::fast_path) inspects the host.
#![expect(
    deprecated,
    reason = "`AsyncFd::register` is unsafe; each descriptor stays open as long as its owner"
)]

use std::{future::pending, io, sync::Arc, time::Duration};

use futures_util::FutureExt;
use nix::errno::Errno;
use overlay_linux::{
    ipsec,
    notifications::{IpsecChanges, Notifications},
};
use tokio::{
    io::unix::AsyncFd,
    time::{Instant, sleep, sleep_until},
};

use super::{Shared, health_checks::run_blocking};
use crate::{FastPathObstacle as Obstacle, kernel::fast_path::Inspector};

/// Runs until the data plane stops.
pub(super) async fn run(shared: Arc<Shared>) {
    // The first signal means that the programs are loaded.
    shared.fast_path.changed.notified().await;
    tokio::join!(watch_ipsec(&shared), inspect(&shared));
}

/// This has its own loop, so that nothing delays it while plaintext is leaving.
async fn watch_ipsec(shared: &Shared) {
    loop {
        match follow_policies(shared).await {
            Ok(()) => return,
            Err(error) if error.raw_os_error() == Some(Errno::EPROTONOSUPPORT as i32) => {
                return shared.fast_path.record_ipsec(Ok(()));
            }
            Err(error) => {
                let obstacle = Obstacle::failed(format!("read the IPsec policies: {error}"));
                shared.fast_path.record_ipsec(Err(obstacle));
            }
        }
        sleep(shared.config.check_interval).await;
    }
}

async fn follow_policies(shared: &Shared) -> io::Result<()> {
    let changes = AsyncFd::new(IpsecChanges::open()?)?;
    while let Some(has_policies) = run_blocking(ipsec::has_policies).await {
        if has_policies? {
            shared.fast_path.record_ipsec(Err(Obstacle::Ipsec));

            // A VPN gateway changes its policies all the time, and resuming is not urgent.
            sleep(MIN_PAUSE).await;
        } else {
            shared.fast_path.record_ipsec(Ok(()));
        }

        changes.readable().await?.clear_ready();
        changes.get_ref().drain();
    }
    Ok(())
}

async fn inspect(shared: &Arc<Shared>) -> Option<()> {
    // The driver watches everything else, and tells our own changes from those of other programs.
    let notifications = Notifications::of_traffic_control()
        .and_then(AsyncFd::new)
        .ok();
    let interval = shared.config.check_interval;
    let mut inspector = Inspector::default();
    let mut next_repair = Instant::now() + interval;

    loop {
        let start = Instant::now();
        let accelerator = Arc::clone(&shared.fast_path);
        inspector = run_blocking(move || {
            accelerator.inspect(&mut inspector);
            inspector
        })
        .await?;
        sleep((start.elapsed() * PAUSE_FACTOR).clamp(MIN_PAUSE, MAX_PAUSE)).await;

        // The timer covers what the kernel does not announce: iptables-legacy, tcx and the maps.
        tokio::select! {
            biased;
            () = sleep_until(next_repair) => {
                let accelerator = Arc::clone(&shared.fast_path);
                let entries = run_blocking(move || accelerator.repair()).await?;
                let intervals = u32::try_from(entries / ENTRIES_PER_INTERVAL).unwrap_or(u32::MAX);
                next_repair = Instant::now() + interval * intervals.clamp(1, MAX_INTERVALS);
            }
            () = shared.fast_path.changed.notified() => {}
            () = notified(notifications.as_ref()) => {}
        }

        // Let the pass that caused this finish first, because both need the kernel's lock for links.
        sleep(DEBOUNCE).await;
        let _ = notified(notifications.as_ref()).now_or_never();
        let _ = shared.fast_path.changed.notified().now_or_never();
    }
}

/// Waits for notifications, and discards them.
async fn notified(notifications: Option<&AsyncFd<Notifications>>) {
    if let Some(notifications) = notifications
        && let Ok(mut ready) = notifications.readable().await
    {
        ready.clear_ready();
        let _ = notifications.get_ref().drain(); // only the wake-up matters
    } else {
        pending::<()>().await;
    }
}

const DEBOUNCE: Duration = Duration::from_millis(50);
/// Limits inspections to 2 % of the time while the host keeps changing.
const PAUSE_FACTOR: u32 = 50;
const MIN_PAUSE: Duration = Duration::from_millis(250);
const MAX_PAUSE: Duration = Duration::from_secs(2);
/// Larger maps are read less often, down to once in this many check intervals.
const MAX_INTERVALS: u32 = 24;
const ENTRIES_PER_INTERVAL: usize = 16;
