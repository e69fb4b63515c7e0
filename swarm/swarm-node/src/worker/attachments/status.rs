//! The addresses and settings assigned to an attachment.

use std::net::IpAddr;

use ipnet::IpNet;
use overlay_core::MacAddr;
use overlay_linux::resolv_conf;
use serde::{Deserialize, Serialize};
use swarm_state::{NetworkId, TaskId};

use super::AttachOptions;
use crate::model::Id;

/// An attachment's network settings. The node applies them to a namespace itself, except for `resolv.conf`.
/// For a virtual machine, you have to configure them in the guest.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "PascalCase")]
#[non_exhaustive]
pub struct AttachmentStatus {
    pub(crate) id: TaskId,
    /// The options as they were given.
    pub options: AttachOptions,
    /// The effective owner: `options.owner`, or `options.name` if that is unset.
    pub owner: String,
    /// The name of the network.
    pub network: String,
    pub(crate) network_id: NetworkId,
    /// The name of the interface in the namespace, or of the TAP device.
    pub interface: String,
    /// The interface's MAC address.
    pub mac: MacAddr,
    /// One address for each IP version of the network, with the prefix length of its subnet.
    pub addresses: Vec<IpNet>,
    /// The gateway address that the network reserves in the subnet of each address, as
    /// `network inspect` shows it. Container runtimes report it, but routes use `gateways`.
    pub subnet_gateways: Vec<IpAddr>,
    /// The next hops of the default routes. Empty in an internal network.
    pub gateways: Vec<IpAddr>,
    /// The workload's own addresses on the host's gateway bridge, IPv4 first. The host, and an egress proxy on it,
    /// see its connections come from these. Empty in an internal network. Another workload may get them as soon as
    /// this one is detached.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gateway_addresses: Vec<IpAddr>,
    /// The name of the host's end of the interface, which receives what the workload sends. Read its counters or
    /// give it a qdisc to bill or limit the traffic within the network. Do not redirect what it receives to an `ifb`
    /// device, because those frames would skip the node's rules.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_link: Option<String>,
    /// The same for the traffic that leaves the swarm. The attachments of one namespace share this link.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_gateway_link: Option<String>,
    /// The interface's MTU in bytes. Just after the node restarts, this can briefly be 0, and the four fields
    /// before it empty.
    pub mtu: u16,
    /// The DNS server that resolves the swarm's names.
    pub dns_server: IpAddr,
    /// Whether the workload is [ready](crate::Attachment::set_ready).
    pub is_ready: bool,
    /// Whether the workload is ready but out of rotation, because it
    /// [follows its sockets](AttachOptions::follow_sockets) and is not listening.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_held_back: bool,
}

impl AttachmentStatus {
    /// Returns the attachment's cluster-wide id, which changes if the attachment is replaced.
    #[must_use]
    pub fn id(&self) -> Id {
        Id(self.id.into())
    }

    /// Returns the network's id.
    #[must_use]
    pub fn network_id(&self) -> Id {
        Id(self.network_id.into())
    }

    /// Returns the contents to write to the workload's `/etc/resolv.conf`.
    #[must_use]
    pub fn resolv_conf(&self) -> String {
        resolv_conf::for_workload(&[self.dns_server], &[], &[])
    }

    /// Whether this is the attachment of the owner in the network with this name or id.
    pub(crate) fn is_of(&self, owner: &str, network: &str) -> bool {
        self.owner == owner && [&self.network, self.network_id.as_str()].contains(&network)
    }
}
