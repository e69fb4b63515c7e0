use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

use overlay_core::{MacAddr, Vni};

use super::device::Link;
use super::name::LinkName;
use super::route::{Route, Rule};

/// The desired state of a network namespace.
///
/// Anything that is [owned](super::Ownership) but not listed here is deleted.
///
/// ```
/// use overlay_core::Vni;
/// use overlay_linux::link::{Desired, Link, LinkName, Vxlan};
///
/// let bridge = LinkName::new("ob001001")?;
/// let vxlan = Vxlan::new(Vni::new(4097)?, "192.0.2.1".parse()?).with_proxy();
///
/// let tunnel = Link::vxlan(vxlan).with_mtu(1450_u16).with_master(bridge.clone());
///
/// let mut desired = Desired::default();
/// desired.links.insert(LinkName::new("ov001001")?, tunnel);
/// desired.links.insert(bridge, Link::bridge().with_mtu(1450_u16));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Desired {
    /// Links by name.
    pub links: BTreeMap<LinkName, Link>,
    /// Permanent entries of the ARP and ND tables.
    pub neighbours: BTreeMap<NeighbourKey, MacAddr>,
    /// Permanent FDB entries of VXLAN devices.
    pub fdb: BTreeSet<FdbEntry>,
    /// Routes, at most one per table and destination, since a second would replace the first.
    pub routes: BTreeSet<Route>,
    /// Policy rules.
    pub rules: BTreeSet<Rule>,
    /// Values under `/proc/sys`, with name components separated by dots or slashes:
    /// `net.ipv4.ip_forward`, `net/ipv4/conf/eth0.7/rp_filter`.
    ///
    /// Use slashes if an interface name may contain a dot. Settings under `all` are written last.
    pub sysctls: BTreeMap<String, String>,
}

/// A neighbour on a link.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct NeighbourKey {
    /// The interface.
    pub dev: LinkName,
    /// The neighbour's address.
    pub ip: IpAddr,
}

/// An FDB entry of a VXLAN device: frames to `mac` are sent to the VTEP `dst`.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct FdbEntry {
    /// The VXLAN device.
    pub dev: LinkName,
    /// The destination MAC address. [`MacAddr::ZERO`] is the flood entry for unknown and broadcast
    /// destinations, and may appear with several values of `dst`.
    pub mac: MacAddr,
    /// The tunnel endpoint.
    pub dst: IpAddr,
    /// The VNI to send with, or `None` to use the device's.
    pub vni: Option<Vni>,
}

/// An address on an overlay network whose interface is on another host.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct RemoteEndpoint {
    /// The address.
    pub ip: IpAddr,
    /// The interface's MAC address.
    pub mac: MacAddr,
    /// The tunnel endpoint of its host.
    pub vtep: IpAddr,
}

impl Desired {
    /// Adds the neighbour and FDB entries that a VXLAN device needs to reach a remote endpoint.
    pub fn add_remote(&mut self, dev: &LinkName, remote: RemoteEndpoint) {
        let key = NeighbourKey {
            dev: dev.clone(),
            ip: remote.ip,
        };
        self.neighbours.insert(key, remote.mac);

        self.fdb.insert(FdbEntry {
            dev: dev.clone(),
            mac: remote.mac,
            dst: remote.vtep,
            vni: None,
        });
    }
}

impl fmt::Display for FdbEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "fdb {} to {} on {:?}", self.mac, self.dst, self.dev)
    }
}
