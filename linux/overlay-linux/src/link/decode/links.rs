//! Decodes links. Only the options of the kinds that we create are read.

use nix::libc::{ARPHRD_LOOPBACK, IFF_LOWER_UP, IFF_UP};
use overlay_core::{MacAddr, Vni};

use super::uapi::*;
use super::{link_name, mac_addr};
use crate::link::group::LinkGroup;
use crate::link::name::LinkName;
use crate::link::observed::{Ipv6State, ObservedKind, ObservedVxlan};
use crate::netlink::{Fields, Malformed, text};

/// A link, with indexes of other links instead of their names.
#[derive(Clone, Debug)]
pub(crate) struct RawLink {
    pub(crate) index: u32,
    pub(crate) name: LinkName,
    pub(crate) group: LinkGroup,
    /// The link type. A veth's peer is not filled in yet.
    pub(crate) kind: ObservedKind,
    pub(crate) kind_name: String,
    pub(crate) mac: Option<MacAddr>,
    pub(crate) mtu: u32,
    pub(crate) gso_max_size: u32,
    pub(crate) up: bool,
    pub(crate) has_carrier: bool,
    /// In a notification, the flags that have changed. For a new link, these are all of them.
    pub(crate) changed_flags: u32,
    pub(crate) ipv6: Ipv6State,
    pub(crate) master: Option<u32>,
    pub(crate) is_bridge_port: bool,
    pub(crate) isolated: bool,
    /// The index of the other end of a veth pair, or of the lower device of a macvlan, in its
    /// namespace.
    pub(crate) other_end: Option<u32>,
    /// The nsid of that namespace, if it is not the link's own.
    pub(crate) other_nsid: Option<i32>,
    /// Whether it is a macvlan in bridge mode.
    pub(crate) bridge_mode: bool,
}

impl RawLink {
    /// Whether this is the notification about its creation.
    pub(crate) const fn is_new(&self) -> bool {
        self.changed_flags == u32::MAX
    }

    /// Whether this is the notification that it was taken down.
    pub(crate) const fn has_gone_down(&self) -> bool {
        !self.up && !self.is_new() && self.changed_flags & IFF_UP.cast_unsigned() != 0
    }
}

pub(crate) fn link(body: &[u8]) -> Result<RawLink, Malformed> {
    let (header, fields) = Fields::after_header::<16>(body)?;
    let words = header
        .as_chunks::<4>()
        .0
        .first_chunk::<4>()
        .ok_or(Malformed)?;
    let [[_, _, layer @ ..], index, flags, changed_flags] = *words;
    let index = u32::from_ne_bytes(index);
    let flags = i32::from_ne_bytes(flags);

    let info = fields.nested(IFLA_LINKINFO)?;
    let kind_name = match info.get(IFLA_INFO_KIND) {
        Some(kind) => text(kind),
        None if u16::from_ne_bytes(layer) == ARPHRD_LOOPBACK => "loopback".to_owned(),
        None => "device".to_owned(),
    };
    let options = || info.nested(IFLA_INFO_DATA);
    let kind = match kind_name.as_str() {
        "bridge" => ObservedKind::Bridge {
            plain: is_plain(options()?)?,
        },
        "vxlan" => ObservedKind::Vxlan(vxlan(options()?)?),
        "veth" => ObservedKind::Veth { other_end: None },
        _ => ObservedKind::Other(kind_name.clone()),
    };
    let bridge_mode =
        kind_name == "macvlan" && options()?.u32(IFLA_MACVLAN_MODE)? == Some(MACVLAN_MODE_BRIDGE);

    let is_bridge_port = info.get(IFLA_INFO_SLAVE_KIND) == Some(b"bridge\0");
    let port_options = || info.nested(IFLA_INFO_SLAVE_DATA);
    let isolated = is_bridge_port && port_options()?.is_on(IFLA_BRPORT_ISOLATED)?;

    Ok(RawLink {
        index,
        name: link_name(fields.get(IFLA_IFNAME).ok_or(Malformed)?, index),
        group: LinkGroup::new(fields.u32(IFLA_GROUP)?.unwrap_or_default()),
        kind,
        kind_name,
        mac: fields.get(IFLA_ADDRESS).and_then(mac_addr),
        mtu: fields.u32(IFLA_MTU)?.unwrap_or_default(),
        gso_max_size: fields.u32(IFLA_GSO_MAX_SIZE)?.unwrap_or_default(),
        up: flags & IFF_UP != 0,
        has_carrier: flags & IFF_LOWER_UP != 0,
        changed_flags: u32::from_ne_bytes(changed_flags),
        ipv6: ipv6_state(fields)?,
        master: fields.u32(IFLA_MASTER)?,
        is_bridge_port,
        isolated,
        other_end: fields.u32(IFLA_LINK)?,
        other_nsid: fields.i32(IFLA_LINK_NETNSID)?,
        bridge_mode,
    })
}

/// Whether a bridge has STP, multicast snooping and the `br_netfilter` calls all turned off.
fn is_plain(options: Fields<'_>) -> Result<bool, Malformed> {
    for option in [
        IFLA_BR_MCAST_SNOOPING,
        IFLA_BR_NF_CALL_IPTABLES,
        IFLA_BR_NF_CALL_IP6TABLES,
        IFLA_BR_NF_CALL_ARPTABLES,
    ] {
        if options.is_on(option)? {
            return Ok(false);
        }
    }
    Ok(options.u32(IFLA_BR_STP_STATE)?.unwrap_or_default() == 0)
}

fn vxlan(options: Fields<'_>) -> Result<ObservedVxlan, Malformed> {
    // A device that takes the VNI from the metadata of each packet has none of its own.
    let mut vni = options.u32(IFLA_VXLAN_ID)?;
    if options.is_on(IFLA_VXLAN_COLLECT_METADATA)? {
        vni = None;
    }
    let local_v4 = options.ip(IFLA_VXLAN_LOCAL)?;
    let local_v6 = options.ip(IFLA_VXLAN_LOCAL6)?;

    Ok(ObservedVxlan {
        vni: vni.and_then(|vni| Vni::new(vni).ok()),
        local: local_v4.or(local_v6),
        port: options
            .array(IFLA_VXLAN_PORT)?
            .map_or(0, u16::from_be_bytes),
        learning: options.is_on(IFLA_VXLAN_LEARNING)?,
        proxy: options.is_on(IFLA_VXLAN_PROXY)?,
        checksums: options.is_on(IFLA_VXLAN_UDP_CSUM)?,
    })
}

fn ipv6_state(link: Fields<'_>) -> Result<Ipv6State, Malformed> {
    let ipv6 = link.nested(IFLA_AF_SPEC)?.nested(AF_SPEC_INET6)?;
    let Some(sysctls) = ipv6.get(IFLA_INET6_CONF) else {
        return Ok(Ipv6State::On);
    };

    // The array grows with each sysctl that the kernel gains.
    let (sysctls, _) = sysctls.as_chunks();
    let disable_ipv6 = sysctls.get(DEVCONF_DISABLE_IPV6).ok_or(Malformed)?;
    Ok(Ipv6State::from_disable_ipv6(i32::from_ne_bytes(
        *disable_ipv6,
    )))
}
