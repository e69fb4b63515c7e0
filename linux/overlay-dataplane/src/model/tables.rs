//! The part of the desired state that follows from endpoints. It is large and changes often.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use overlay_lb::swarm::{PortTable, VirtualIp};
use overlay_linux::link::RemoteEndpoint;

use crate::{MacAddr, NetworkId, Peer, PortKey, model::shared_map::SharedMap};

/// The ready members and the slots of each VIP of a network.
pub(crate) type VirtualIps = SharedMap<IpAddr, Arc<VirtualIp>>;
/// The endpoints of a network on other hosts.
pub(crate) type RemoteEndpoints = SharedMap<RemoteEndpoint, ()>;
/// The VTEPs that get a copy of each multicast and broadcast frame of a network: those of the other
/// hosts with an endpoint in it.
pub(crate) type FloodList = SharedMap<IpAddr, ()>;
/// The endpoints of a network on all hosts, by each of their addresses.
pub(crate) type Members = SharedMap<(IpAddr, MacAddr), Arc<Member>>;

/// Who is behind an address.
#[derive(Debug, Eq, PartialEq)]
pub(crate) struct Member {
    pub(crate) peer: Peer,
    /// The name by which policies allow it.
    pub(crate) service_name: Option<String>,
}

/// The backends of each published port.
pub(crate) type Ports = SharedMap<PortKey, Arc<PortTable>>;

/// The tables of all networks. Versions share their memory, so neither a clone nor a comparison
/// reads the entries that have not changed.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct Tables {
    pub(crate) ports: Ports,
    /// Without the ingress network.
    pub(crate) vips: BTreeMap<NetworkId, VirtualIps>,
    pub(crate) remote: BTreeMap<NetworkId, RemoteEndpoints>,
    /// Without the ingress network. They change only together with `remote`.
    pub(crate) flood_lists: BTreeMap<NetworkId, FloodList>,
    /// Without the ingress network.
    pub(crate) members: BTreeMap<NetworkId, Members>,
}

impl Tables {
    pub(crate) fn flood_list_of(&self, network: &NetworkId) -> FloodList {
        self.flood_lists.get(network).cloned().unwrap_or_default()
    }

    /// The endpoints of a network on other hosts.
    pub(crate) fn remote_of(&self, network: &NetworkId) -> RemoteEndpoints {
        self.remote.get(network).cloned().unwrap_or_default()
    }
}

/// The endpoints with an address. There are several while one replaces another.
pub(crate) fn remote_with_ip(
    all: &RemoteEndpoints,
    ip: IpAddr,
) -> impl Iterator<Item = &RemoteEndpoint> {
    // The entries are sorted by their address first, and this is the lowest possible one.
    let lowest = RemoteEndpoint {
        ip,
        mac: MacAddr::ZERO,
        vtep: Ipv4Addr::UNSPECIFIED.into(),
    };
    let entries = all.iter_from(&lowest).map(|(remote, ())| remote);
    entries.take_while(move |remote| remote.ip == ip)
}

/// The members with an address. There are several while one replaces another.
pub(crate) fn members_with_ip(
    all: &Members,
    ip: IpAddr,
) -> impl Iterator<Item = (MacAddr, &Member)> {
    let entries = all.iter_from(&(ip, MacAddr::ZERO));
    let with_ip = entries.take_while(move |((other, _), _)| *other == ip);
    with_ip.map(|((_, mac), member)| (*mac, &**member))
}
