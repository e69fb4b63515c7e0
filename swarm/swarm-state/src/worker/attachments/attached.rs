//! One version of an attachment.

use std::net::IpAddr;

use ipnet::IpNet;
use overlay_core::MacAddr;

use crate::object::{AttachmentReport, Readiness};
use crate::{Assignment, AttachRequest, NetworkId, TaskId};

/// What only the node knows about an attachment, such as its device and its policy.
pub trait AttachmentSettings: Clone + PartialEq {
    /// Whether a connected workload can get the `wanted` settings without losing its interface.
    fn can_become(&self, wanted: &Self) -> bool;

    /// What the managers have to know. The supervisor fills in the readiness.
    fn report(&self) -> AttachmentReport;
}

/// One version of an attachment. A change makes a new version.
#[derive(Clone, Debug, PartialEq)]
pub struct Attached<S> {
    /// What the managers are asked for. Its network is empty if the workload has only a gateway interface.
    pub request: AttachRequest,
    /// Counts an owner's interfaces, which the id cannot do: a workload that restarts gets the same id again.
    pub serial: u64,
    /// The node's part.
    pub settings: S,
    /// Whether its owner wants it to receive connections.
    pub is_ready: bool,
    /// `None` until it has a grant, and if it has no network.
    pub placement: Option<Placement>,
}

/// What the managers have given an attachment.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Placement {
    /// The id of its network.
    pub network_id: NetworkId,
    /// The name of its network.
    pub network: String,
    /// The MAC address of its interface.
    pub mac: MacAddr,
    /// One address for each IP version.
    pub addresses: Vec<IpNet>,
    /// The gateway address in the subnet of each address.
    pub subnet_gateways: Vec<IpAddr>,
}

impl<S> Attached<S> {
    /// The id of its grant.
    pub const fn id(&self) -> TaskId {
        self.request.id
    }

    /// Whether it is in the network with this name or id. The empty name stands for no network.
    pub fn is_in(&self, network: &str) -> bool {
        match &self.placement {
            Some(placed) => placed.network == network || placed.network_id.as_str() == network,
            None => self.request.network == network,
        }
    }

    /// Records the addresses. From then on it asks for exactly these, in case the managers lose them.
    pub fn place(&mut self, placement: Placement) {
        self.request.addresses = placement.addresses.iter().map(IpNet::addr).collect();
        self.request.is_running = true;
        self.placement = Some(placement);
    }

    pub(super) const fn needs_grant(&self) -> bool {
        !self.request.network.is_empty()
    }

    pub(super) fn has_interface_of(&self, other: &Self) -> bool {
        (self.id(), self.serial) == (other.id(), other.serial)
    }

    /// Whether `request` would keep any of its addresses, and so cannot be granted beside it.
    pub(super) fn hands_over_to(&self, request: &AttachRequest) -> bool {
        let Some(placement) = &self.placement else {
            return false;
        };

        let is_kept = |own: &IpNet| {
            let mut requested = request.addresses.iter();
            requested.all(|addr| addr.is_ipv4() != own.addr().is_ipv4() || *addr == own.addr())
        };
        request.mac == Some(placement.mac) || placement.addresses.iter().any(is_kept)
    }
}

impl<S: AttachmentSettings> Attached<S> {
    pub(super) fn report(&self, is_held_back: bool) -> AttachmentReport {
        let readiness = match (self.is_ready, is_held_back) {
            (false, _) => Readiness::NotReady,
            (true, true) => Readiness::NotListening,
            (true, false) => Readiness::Ready,
        };
        AttachmentReport {
            readiness,
            ..self.settings.report()
        }
    }
}

impl Placement {
    pub(super) fn find(assignment: &Assignment, id: TaskId) -> Option<Self> {
        let interface = &assignment.attachment(id)?.interface;
        let mut networks = assignment.networks.iter();
        let network = networks.find(|network| network.id == interface.network_id)?;

        let subnet_gateways = interface.addresses.iter().filter_map(|address| {
            let mut gateways = network.subnets.iter().map(|subnet| subnet.gateway);
            gateways.find(|gateway| address.contains(gateway))
        });
        Some(Self {
            network_id: network.id,
            network: network.name.clone(),
            mac: interface.mac,
            addresses: interface.addresses.clone(),
            subnet_gateways: subnet_gateways.collect(),
        })
    }
}

/// Compares the parts of two reports that come from an attachment's settings.
pub(super) fn has_same_settings(one: &AttachmentReport, other: &AttachmentReport) -> bool {
    one.host_ports == other.host_ports && one.has_allow_from == other.has_allow_from
}
