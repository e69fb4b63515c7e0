//! The part of the desired state that is derived from endpoints. It is large and changes often.

use std::{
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
/// The VTEPs that receive a copy of every multicast and broadcast frame in a network, which are the
/// other hosts with an endpoint in it.
pub(crate) type FloodList = SharedMap<IpAddr, ()>;
/// The endpoints of a network on all hosts, by each of their addresses.
pub(crate) type Members = SharedMap<(IpAddr, MacAddr), Arc<Member>>;

/// The owner of an address.
#[derive(Debug, Eq, PartialEq)]
pub(crate) struct Member {
    pub(crate) peer: Peer,
    /// The name that access policies refer to.
    pub(crate) service_name: Option<String>,
}

/// The backends of each published port.
pub(crate) type Ports = SharedMap<PortKey, Arc<PortTable>>;

/// The tables of all networks. Versions share their memory, so neither a clone nor a comparison
/// reads the entries that have not changed.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct Tables {
    pub(crate) ports: Ports,
    /// Excludes the ingress network.
    pub(crate) vips: SharedMap<NetworkId, VirtualIps>,
    pub(crate) remote: SharedMap<NetworkId, RemoteEndpoints>,
    /// Excludes the ingress network. Changes only when `remote` does.
    pub(crate) flood_lists: SharedMap<NetworkId, FloodList>,
    /// Excludes the ingress network.
    pub(crate) members: SharedMap<NetworkId, Members>,
}

impl Tables {
    /// Whether a workload takes the connections to this port of the routing mesh.
    pub(crate) fn is_served(&self, port: PortKey) -> bool {
        self.ports
            .get(&port)
            .is_some_and(|table| !table.serving.is_empty())
    }

    pub(crate) fn flood_list_of(&self, network: &NetworkId) -> FloodList {
        self.flood_lists.get(network).cloned().unwrap_or_default()
    }

    /// The endpoints of a network on other hosts.
    pub(crate) fn remote_of(&self, network: &NetworkId) -> RemoteEndpoints {
        self.remote.get(network).cloned().unwrap_or_default()
    }
}

/// The endpoints that have this address. There can be several while one is replacing another.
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

/// The members that have this address. There can be several while one is replacing another.
pub(crate) fn members_with_ip(
    all: &Members,
    ip: IpAddr,
) -> impl Iterator<Item = (MacAddr, &Member)> {
    let entries = all.iter_from(&(ip, MacAddr::ZERO));
    let with_ip = entries.take_while(move |((other, _), _)| *other == ip);
    with_ip.map(|((_, mac), member)| (*mac, &**member))
}
