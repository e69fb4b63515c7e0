//! The names of the links in the host's namespace.

use overlay_core::Vni;
use overlay_linux::link::LinkName;

use crate::{
    NetNs, NetworkId,
    model::topology::{LocalInterface, Topology},
};

/// The host's device in the ingress network: a VXLAN device, or one end of a veth pair.
pub const INGRESS_DEVICE: &str = "swarm-ingress";
/// The VXLAN device that returns [echoes](crate::health::echo) if the ingress device is a veth pair.
pub(crate) const ECHO_DEVICE: &str = "swarm-echo";
/// The bridge that connects workloads to networks outside the cluster.
pub const GATEWAY_BRIDGE: &str = "swarm-gateway";
/// An unused link without which the fast path stops. The next data plane finds the maps through it.
pub(crate) const FAST_PATH_ANCHOR: &str = "swarm-fast-path";
/// The lane of the [finisher](crate::kernel::boundary::Finisher) that finishes checksums.
pub(crate) const CHECKSUM_LANE: Lane = Lane {
    entry: "swarm-csum-in",
    exit: "swarm-csum",
};
/// Its lane for packets that are yet to be segmented.
pub(crate) const GSO_LANE: Lane = Lane {
    entry: "swarm-gso-in",
    exit: "swarm-gso",
};
/// Matches all names of [`gateway_link_name`] in nf_tables rules.
pub(crate) const GATEWAY_LINKS: &str = "vg.*";
/// Likewise for [`tunnel_name`] and its [`port_name`].
pub(crate) const TUNNEL_LINKS: &str = "ov*";
/// The link to a virtual machine, in the namespace of its router.
pub(crate) const GUEST_LINK: &str = "guest";

/// A veth pair with both ends in the host's namespace, which carries frames in one direction.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lane {
    pub(crate) entry: &'static str,
    pub(crate) exit: &'static str,
}

/// The device through which the switch reaches the other hosts of a network: a VXLAN device, or one end of a
/// veth pair.
pub(crate) fn tunnel_name(vni: Vni) -> LinkName {
    name(&format!("ov{:06x}", vni.get()))
}

/// The other end of a tunnel device that is a veth pair. Only the user-space data plane uses it.
pub(crate) fn port_name(device: &LinkName) -> LinkName {
    name(&format!("{device}{PORT_SUFFIX}"))
}

pub(crate) fn is_port_of(link: &LinkName, device: &LinkName) -> bool {
    link.as_str().strip_suffix(PORT_SUFFIX) == Some(device.as_str())
}

/// The tunnel device of an overlay network or of the ingress network, if it has one.
pub(crate) fn tunnel_of(topology: &Topology, id: &NetworkId) -> Option<LinkName> {
    match topology.overlays.get(id) {
        Some(network) => network.has_tunnel.then(|| tunnel_name(network.vni)),
        None => topology.ingress_named(id).map(|_| name(INGRESS_DEVICE)),
    }
}

/// The name of the host end of an overlay interface, such as `ve.f0000123.000`. It stays the same
/// as other interfaces in the namespace come and go.
pub(crate) fn overlay_link_name(netns: &NetNs, interface: &LocalInterface) -> LinkName {
    interface_link_name(netns, &interface.name)
}

/// The same, from the interface's name.
pub(crate) fn interface_link_name(netns: &NetNs, interface: &LinkName) -> LinkName {
    let tag = interface_tag(interface);
    name(&format!("ve.{:08x}.{tag}", number(netns)))
}

/// Whether this is the host's end of one of a namespace's interfaces.
pub(crate) fn is_link_of(netns: &NetNs, link: &LinkName) -> bool {
    let namespace = link.as_str().split('.').nth(1);
    is_workload_link(link.as_str()) && namespace == Some(&format!("{:08x}", number(netns)))
}

/// The host's end of a namespace's interface on the gateway bridge.
pub(crate) fn gateway_link_name(netns: &NetNs) -> LinkName {
    name(&format!("vg.{:08x}", number(netns)))
}

/// Whether this is an [`overlay_link_name`] or a [`gateway_link_name`].
pub(crate) fn is_workload_link(name: &str) -> bool {
    name.starts_with("ve.") || name.starts_with("vg.")
}

/// The key of a router's [`GUEST_LINK`] among the host's desired links.
pub(crate) fn guest_link_name(router: &NetNs) -> LinkName {
    name(&format!("vt.{:08x}", number(router)))
}

/// The default name of a workload's interface at this position.
pub(crate) fn interface_name(index: usize) -> LinkName {
    name(&format!("eth{index}"))
}

/// Abbreviates an interface name to three characters, to fit the 15-character limit on link names.
///
/// `ethN` becomes N in hexadecimal, so that links are created in that order. Other names become a
/// hash that starts with a non-hex letter; two of them collide with a probability of 1 in 176,824.
pub(crate) fn interface_tag(interface: &LinkName) -> String {
    // The round trip through `interface_name` rejects spellings such as `eth01`, which would collide with `eth1`.
    let suffix = interface.as_str().strip_prefix("eth");
    if let Some(index) = suffix.and_then(|suffix| suffix.parse().ok())
        && index <= MAX_INTERFACES
        && interface_name(index) == *interface
    {
        return format!("{index:03x}");
    }

    // FNV-1a. This must never change, because a newer version has to find the existing links.
    let mut hash: u32 = 0x811c_9dc5;
    for byte in interface.as_str().bytes() {
        hash = (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    }

    let mut rest = hash as usize;
    let mut tag = String::new();
    for digits in [DIGITS.trim_start_matches(|c| c != 'g'), DIGITS, DIGITS] {
        tag.extend(digits.chars().nth(rest % digits.len()));
        rest /= digits.len();
    }
    tag
}

/// Identifies a namespace by its 32-bit inode, which unlike a truncated workload id is always unique.
const fn number(netns: &NetNs) -> u64 {
    netns.inode() & 0xffff_ffff
}

pub(crate) fn name(text: &str) -> LinkName {
    LinkName::new(text)
        .expect("with at most `MAX_INTERFACES`, all names have at most 15 characters")
}

/// The highest interface position that fits in a three-digit tag.
pub(crate) const MAX_INTERFACES: usize = 0xfff;
const PORT_SUFFIX: &str = "-u";
const DIGITS: &str = "0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";

#[cfg(test)]
mod tests {
    use std::{fs, process::Command};

    use super::*;

    #[test]
    fn the_package_keeps_networkd_and_udev_away_from_exactly_our_links() {
        let netns = NetNs::current().unwrap();
        let tunnels = [Vni::new(4097).unwrap(), Vni::MAX].map(tunnel_name);
        let mut ours = vec![
            name(GATEWAY_BRIDGE),
            name(ECHO_DEVICE),
            name(FAST_PATH_ANCHOR),
            gateway_link_name(&netns),
            interface_link_name(&netns, &interface_name(0)),
            interface_link_name(&netns, &name("backend")),
        ];
        for lane in [CHECKSUM_LANE, GSO_LANE] {
            ours.extend([name(lane.entry), name(lane.exit)]);
        }
        for device in tunnels.into_iter().chain([name(INGRESS_DEVICE)]) {
            ours.extend([port_name(&device), device]);
        }

        for (file, key) in [("link", "OriginalName="), ("network", "Name=")] {
            let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../../contrib/debian");
            let text = fs::read_to_string(format!("{folder}/00-swarm-bin.{file}")).unwrap();
            let patterns: Vec<_> = text
                .lines()
                .filter_map(|line| line.strip_prefix(key))
                .flat_map(str::split_whitespace)
                .collect();

            for link in &ours {
                assert!(matches_any(link.as_str(), &patterns), "{link} in .{file}");
            }
            for link in ["eth0", "overlay0", "ovfabric", "ovs-system", "veth0"] {
                assert!(!matches_any(link, &patterns), "{link} in .{file}");
            }
        }
    }

    /// systemd's patterns are those of the shell.
    fn matches_any(link: &str, patterns: &[&str]) -> bool {
        let script = format!("case $0 in {}) exit 0;; esac; exit 1", patterns.join("|"));
        let status = Command::new("sh").args(["-c", &script, link]).status();
        status.unwrap().success()
    }
}
