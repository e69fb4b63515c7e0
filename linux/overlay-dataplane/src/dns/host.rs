//! Follows the host's DNS servers, which DHCP or a VPN can change at any time.

use std::net::IpAddr;

use tokio::{sync::watch, task::spawn_blocking, time::Interval};

use super::resolv_conf::host_servers;

/// Keeps `servers` up to date while any workload subscribes to it.
///
/// This polls, because inotify would have to cover rewrites, renames, bind mounts and every symbolic link
/// on the way to the file.
pub(super) async fn follow(servers: watch::Sender<Vec<IpAddr>>, mut rounds: Interval) {
    let mut was_empty = false;
    loop {
        rounds.tick().await;
        if servers.is_closed() {
            continue;
        }
        let Ok(Ok(current)) = spawn_blocking(host_servers).await else {
            continue;
        };

        // The file is briefly empty or missing while it is being rewritten, so wait to see that twice.
        let is_empty = current.is_empty();
        if (!is_empty || was_empty) && current != *servers.borrow() {
            tracing::info!(servers = ?current, "the host's DNS servers have changed");
            servers.send_replace(current);
        }
        was_empty = is_empty;
    }
}
