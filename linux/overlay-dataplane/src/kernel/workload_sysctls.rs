//! The sysctls in a workload's namespace.
//!
//! They belong to the workload, like its main routing table. So we write each only once, when the need for
//! it arises, and only if it still has the kernel's default. A user's `--sysctl` thus wins whether the
//! runtime applies it before or after we connect the namespace, unless it came first and merely repeats the default.
//!
//! All functions act on the calling thread's namespace.

use std::{fs, io};

use overlay_linux::link::{IpVersion, LinkName};

/// Restores the kernel's defaults for what a new namespace inherits from the host. The host's values could make
/// the workload route between its networks, or expose its loopback services, so a workload must not be connected
/// if this fails.
pub(crate) fn reset_inherited() -> io::Result<()> {
    for name in [
        "ipv4/ip_forward",
        "ipv4/conf/all/route_localnet",
        "ipv4/conf/default/route_localnet",
        "ipv4/conf/all/arp_announce",
        "ipv6/conf/all/forwarding",
    ] {
        // Some of these writes spin while another thread holds the kernel's lock for links.
        if read(name).is_none_or(|value| value != "0") {
            write(name, "0")?;
        }
    }
    Ok(())
}

/// The settings of every workload.
pub(crate) fn set_common() {
    // At 10,000 connections per second this leaves 100,000 closed ones in the conntrack table, plus at most
    // as many awaiting collection, which fits the default size of 262,144.
    replace_default("netfilter/nf_conntrack_tcp_timeout_time_wait", "120", "10");

    // Otherwise a segment outside the window would miss its NAT, and be answered with a reset.
    replace_default("netfilter/nf_conntrack_tcp_be_liberal", "0", "1");

    // The host drops an ARP request whose sender address belongs to another interface.
    replace_default("ipv4/conf/all/arp_announce", "0", "2");
}

/// The settings by which replies from published ports return the way that the request came.
pub(crate) fn set_for_published_ports(gateway_interface: &LinkName) {
    // An accepted socket inherits the mark of the SYN, so it uses the reply route from the start.
    replace_default("ipv4/tcp_fwmark_accept", "0", "1");

    // Reflect the mark so that ICMP errors update the path MTU in the reply table.
    replace_default("ipv4/fwmark_reflect", "0", "1");
    replace_default("ipv6/fwmark_reflect", "0", "1");

    // Let the reverse-path filter use the mark, because the main table may reach a client through a
    // different interface or not at all.
    let filter_by_mark = format!("ipv4/conf/{gateway_interface}/src_valid_mark");
    replace_default(&filter_by_mark, "0", "1");
}

/// A proxy may soon reuse a source port through a different host, and a socket in TIME_WAIT would ignore
/// that SYN, so this disables TIME_WAIT. As a side effect, a closed socket in FIN_WAIT2 would be reset
/// immediately unless its timeout exceeds 60 s.
pub(crate) fn set_for_routing_mesh() {
    // The default depends on the host's memory.
    if let Some(default) = default_time_wait_buckets() {
        replace_default("ipv4/tcp_max_tw_buckets", &default.to_string(), "0");
    }
    replace_default("ipv4/tcp_fin_timeout", "60", "120");
}

/// Makes address resolution outlast a restart of the user-space data plane, which answers ARP and
/// neighbour discovery. By default the kernel gives up after three probes, a second apart, and fails the
/// waiting connections.
pub(crate) fn set_for_user_space(interface: &LinkName, version: IpVersion) {
    let version = match version {
        IpVersion::V4 => "ipv4",
        IpVersion::V6 => "ipv6",
    };
    replace_default(
        &format!("{version}/neigh/{interface}/mcast_solicit"),
        "3",
        "10",
    );
}

/// Half the size of the kernel's table of connections, which is negative in a namespace that shares the host's.
fn default_time_wait_buckets() -> Option<u64> {
    let size = read("ipv4/tcp_ehash_entries")?;
    Some(size.parse::<i64>().ok()?.unsigned_abs() / 2)
}

/// Only logs a failure, because a workload is safe without these settings.
fn replace_default(name: &str, default: &str, value: &str) {
    if read(name).is_some_and(|current| current == default)
        && let Err(error) = write(name, value)
    {
        tracing::warn!(%error, "a workload lacks a sysctl");
    }
}

fn read(name: &str) -> Option<String> {
    let text = fs::read_to_string(format!("/proc/sys/net/{name}")).ok()?;
    Some(text.trim().to_owned())
}

/// Two errors are expected: the kernel may lack the setting, and `/proc/sys` may be read-only in a container.
fn write(name: &str, value: &str) -> io::Result<()> {
    let Err(error) = fs::write(format!("/proc/sys/net/{name}"), value) else {
        return Ok(());
    };

    if error.kind() == io::ErrorKind::NotFound {
        return Ok(());
    }
    if error.kind() == io::ErrorKind::ReadOnlyFilesystem {
        tracing::warn!(name, %error, "cannot set a sysctl of a workload");
        return Ok(());
    }

    let text = format!("cannot set the sysctl net/{name}: {error}");
    Err(io::Error::new(error.kind(), text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_that_the_kernel_lacks_is_no_error_but_a_failed_write_is() {
        assert!(write("ipv4/no_such_setting", "0").is_ok());

        // Writing to a directory fails for any user, and changes nothing on the host.
        let error = write("ipv4", "0").unwrap_err();
        assert!(error.to_string().contains("net/ipv4"), "{error}");
    }
}
