//! Reads the host's `/etc/resolv.conf` and generates one for workloads.

use std::{io, net::IpAddr};

use overlay_linux::resolv_conf::{DnsServer, ResolvConf, for_workload};

use super::SERVER_ADDR;

/// Generates the contents of a workload's `/etc/resolv.conf`.
///
/// If `search` is empty, the host's search domains are used; pass `.` for none at all. Unless
/// `options` has a valid `ndots`, `ndots:0` is added so that cluster names are tried before the search
/// domains.
///
/// ```
/// use overlay_dataplane::dns::resolv_conf;
///
/// let text = resolv_conf(&["example".to_owned()], &["timeout:3".to_owned()])?;
/// assert_eq!(text, "nameserver 127.0.0.11\nsearch example\noptions timeout:3 ndots:0\n");
///
/// assert!(!resolv_conf(&[".".to_owned()], &[])?.contains("search"));
/// # Ok::<(), std::io::Error>(())
/// ```
///
/// # Errors
///
/// The host's file exists but cannot be read.
pub fn resolv_conf(search: &[String], options: &[String]) -> io::Result<String> {
    let mut search = search.to_vec();
    if search.is_empty() {
        search = ResolvConf::of_host()?.search;
    }
    Ok(for_workload(&[SERVER_ADDR.into()], &search, options))
}

/// The DNS servers in the host's `/etc/resolv.conf`. Like the C library, it uses the first three. Link-local
/// servers such as `fe80::1%eth0` are left out, because an [`IpAddr`] cannot name their interface.
///
/// # Errors
///
/// The host's file exists but cannot be read.
pub fn host_servers() -> io::Result<Vec<IpAddr>> {
    let servers = ResolvConf::of_host()?.servers;
    Ok(servers
        .iter()
        .filter_map(DnsServer::unscoped_addr)
        .collect())
}
