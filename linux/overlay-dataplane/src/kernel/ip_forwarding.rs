//! Turns on IP forwarding, and remembers whether the host was a router before.
//!
//! Workloads need forwarding, but a host that did not route between its networks must not begin to.
//! The kernel treats any value other than 0 as "on", so the sysctls themselves record who wants it:
//!
//! | value | meaning |
//! |---|---|
//! | 0 | off |
//! | 1 | on, because the administrator or another program has turned it on |
//! | 2 | on, only for the data plane; the [boundary](crate::kernel::boundary) drops everything else |
//!
//! Unlike a file, this survives a restart of the process but not a reboot. And when Docker, libvirt
//! or a VPN server writes 1 later, the host becomes the router that this program expects.

use std::{collections::BTreeSet, fs, io};

use overlay_linux::link::{Interface, IpVersion, Netlink};

use crate::{
    kernel::host::is_external,
    model::{
        link_names::{GATEWAY_BRIDGE, INGRESS_DEVICE},
        topology::Topology,
        underlay::{IpForwarding, Setting},
    },
};

impl IpForwarding {
    /// Reads the sysctls of the calling thread's namespace.
    pub(crate) fn read(interfaces: &[Interface]) -> Self {
        let mut forwarding = Self {
            ipv4: Setting::read(host_path(IpVersion::V4)),
            ipv6: Setting::read(host_path(IpVersion::V6)),
            interfaces: BTreeSet::new(),
        };

        for version in [IpVersion::V4, IpVersion::V6] {
            // If the whole host is a router, the per-interface settings add nothing.
            if forwarding.setting(version) == Setting::ForEveryone {
                continue;
            }
            for interface in interfaces.iter().filter(|interface| is_external(interface)) {
                let name = interface.name.to_string();
                if Setting::read(&interface_path(version, &name)) == Setting::ForEveryone {
                    forwarding.interfaces.insert((version, name));
                }
            }
        }
        forwarding
    }

    const fn setting(&self, version: IpVersion) -> Setting {
        match version {
            IpVersion::V4 => self.ipv4,
            IpVersion::V6 => self.ipv6,
        }
    }
}

/// Whether the host forwards this IP version only because of the data plane, or is about to.
pub(crate) fn is_only_for_data_plane(topology: &Topology, version: IpVersion) -> bool {
    match topology.underlay.forwarding.setting(version) {
        Setting::Off => version == IpVersion::V4 || topology.gateway.ipv6,
        Setting::ForEveryone => false,
        Setting::ForDataPlane => true,
    }
}

/// Turns forwarding on where it is off, and returns the number of changes. The boundary must be in
/// place.
pub(crate) fn enable(topology: &Topology) -> io::Result<usize> {
    let forwarding = &topology.underlay.forwarding;

    let mut changes = 0;
    for ip in topology.gateway.ip_versions() {
        // Read the sysctl again, so as not to overwrite a 1 that was written since the topology was
        // built.
        if forwarding.setting(ip.version) == Setting::Off
            && Setting::read(host_path(ip.version)) == Setting::Off
        {
            set_all(forwarding, ip.version, "2")?;
            changes += 1;
        }
    }

    // IPv4 forwarding can also be turned off for a single device. Ours need not exist yet.
    for device in [GATEWAY_BRIDGE, INGRESS_DEVICE] {
        let path = interface_path(IpVersion::V4, device);
        if fs::read_to_string(&path).is_ok_and(|value| value.trim() == "0") {
            write(&path, "2")?;
            changes += 1;
        }
    }
    Ok(changes)
}

/// Turns forwarding off again, unless someone else has turned it on.
pub(crate) fn restore() -> io::Result<()> {
    let interfaces = Netlink::open()?.interfaces().map_err(io::Error::other)?;
    let forwarding = IpForwarding::read(&interfaces);

    for version in [IpVersion::V4, IpVersion::V6] {
        if forwarding.setting(version) == Setting::ForDataPlane {
            set_all(&forwarding, version, "0")?;
        }
    }
    Ok(())
}

/// Sets forwarding for the whole host, then undoes the side effects: the kernel also overwrites the
/// per-interface settings and `accept_redirects`.
fn set_all(before: &IpForwarding, version: IpVersion, value: &str) -> io::Result<()> {
    let accept_redirects = fs::read_to_string(ACCEPT_REDIRECTS)?;
    write(host_path(version), value)?;

    write(ACCEPT_REDIRECTS, &accept_redirects)?;
    for (version, interface) in &before.interfaces {
        write(&interface_path(*version, interface), "1")?;
    }
    Ok(())
}

impl Setting {
    /// Reads a sysctl. A missing file (no IPv6, or an older kernel) means off.
    fn read(path: &str) -> Self {
        match fs::read_to_string(path).as_deref().map(str::trim) {
            Ok("0") | Err(_) => Self::Off,
            Ok("2") => Self::ForDataPlane,
            Ok(_) => Self::ForEveryone,
        }
    }
}

fn write(path: &str, value: &str) -> io::Result<()> {
    fs::write(path, value)
        .map_err(|error| io::Error::new(error.kind(), format!("cannot write {path}: {error}")))
}

const fn host_path(version: IpVersion) -> &'static str {
    match version {
        IpVersion::V4 => "/proc/sys/net/ipv4/ip_forward",
        IpVersion::V6 => "/proc/sys/net/ipv6/conf/all/forwarding",
    }
}

/// The path of the per-interface sysctl. For IPv6 it exists only since Linux 6.17.
fn interface_path(version: IpVersion, interface: &str) -> String {
    match version {
        IpVersion::V4 => format!("/proc/sys/net/ipv4/conf/{interface}/forwarding"),
        IpVersion::V6 => format!("/proc/sys/net/ipv6/conf/{interface}/force_forwarding"),
    }
}

const ACCEPT_REDIRECTS: &str = "/proc/sys/net/ipv4/conf/all/accept_redirects";
