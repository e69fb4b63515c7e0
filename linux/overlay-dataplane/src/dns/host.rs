//! Follows the host's DNS servers, which DHCP or a VPN can change at any time.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use overlay_linux::resolv_conf::{DnsServer, ResolvConf};
use tokio::{sync::watch, task::spawn_blocking, time::Interval};

/// Subscribes to the servers after reading them, so that a new workload need not wait for the next poll.
pub(super) fn subscribe(
    servers: &watch::Sender<Vec<DnsServer>>,
) -> watch::Receiver<Vec<DnsServer>> {
    // After an error the known servers stay, and so they do while the file may be in the middle of a rewrite.
    if let Ok(conf) = ResolvConf::of_host()
        && (!conf.servers.is_empty() || servers.is_closed())
    {
        servers.send_replace(servers_of(conf));
    }
    servers.subscribe()
}

/// Keeps `servers` up to date while any workload subscribes to it.
///
/// This polls, because inotify would have to cover rewrites, renames, bind mounts and every symbolic link
/// on the way to the file.
pub(super) async fn follow(servers: watch::Sender<Vec<DnsServer>>, mut rounds: Interval) {
    let mut was_empty = false;
    loop {
        rounds.tick().await;
        if servers.is_closed() {
            continue;
        }
        let Ok(Ok(conf)) = spawn_blocking(ResolvConf::of_host).await else {
            continue;
        };

        // The file is briefly empty or missing while it is being rewritten, so wait to see that twice.
        let is_empty = conf.servers.is_empty();
        let current = servers_of(conf);
        if (!is_empty || was_empty) && current != *servers.borrow() {
            let addresses = Vec::from_iter(current.iter().map(DnsServer::to_string));
            tracing::info!(
                servers = addresses.join(" "),
                "the host's DNS servers have changed"
            );
            servers.send_replace(current);
        }
        was_empty = is_empty;
    }
}

/// Without a `nameserver` line, the host's own programs ask a server on its loopback device.
fn servers_of(conf: ResolvConf) -> Vec<DnsServer> {
    if conf.servers.is_empty() {
        return LOOPBACK.map(DnsServer::from).into();
    }
    conf.servers
}

const LOOPBACK: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::LOCALHOST),
    IpAddr::V6(Ipv6Addr::LOCALHOST),
];
