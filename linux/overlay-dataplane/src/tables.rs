//! The part of the desired state that follows from endpoints. It is large and changes often.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use overlay_lb::swarm::PortTable;
use overlay_linux::link::RemoteEndpoint;

use crate::{NetworkId, PortKey, shared_map::SharedMap, topology::LocalWorkload};

/// The addresses of the ready members behind each VIP of a network.
pub(crate) type VirtualIps = SharedMap<IpAddr, Arc<[IpAddr]>>;
/// The endpoints of a network on other hosts.
pub(crate) type RemoteEndpoints = SharedMap<RemoteEndpoint, ()>;
/// The backends of each published port.
pub(crate) type Ports = SharedMap<PortKey, Arc<PortTable>>;

/// The tables of all networks. Versions share their memory, so neither a clone nor a comparison
/// reads the entries that have not changed.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct Tables {
    pub(crate) ports: Ports,
    /// Without the ingress network.
    pub(crate) vips: BTreeMap<NetworkId, VirtualIps>,
    /// Without the ingress network.
    pub(crate) remote: BTreeMap<NetworkId, RemoteEndpoints>,
}

impl Tables {
    /// The VIPs of a workload's networks.
    pub(crate) fn vips_of(&self, workload: &LocalWorkload) -> impl Iterator<Item = &VirtualIps> {
        let interfaces = workload.interfaces.iter();
        interfaces.filter_map(|interface| self.vips.get(&interface.network))
    }

    /// The endpoints of a network on other hosts.
    pub(crate) fn remote_of(&self, network: &NetworkId) -> RemoteEndpoints {
        self.remote.get(network).cloned().unwrap_or_default()
    }
}
