//! A network of the swarm.

use overlay_core::Vni;
use overlay_ipam::Subnet;
use serde::{Deserialize, Serialize};

use super::{Meta, NetworkKeys};
use crate::NetworkId;
use crate::spec::VXLAN_ID_LIST;
use crate::spec::{Labels, NetworkSpec, keywords};

/// An overlay network with its allocated subnets and VNIs.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Network {
    /// The network's id.
    pub id: NetworkId,
    /// Version and timestamps.
    pub meta: Meta,
    /// The network's specification.
    pub spec: NetworkSpec,
    /// The VNI used on the wire, which is the first of `vnis`.
    pub vni: Vni,
    /// One VNI per subnet, as in Docker.
    pub vnis: Vec<Vni>,
    /// The network's subnets.
    pub subnets: Vec<Subnet>,
    /// Tells the user how the creation request was adjusted. Empty if it was not.
    pub warning: String,
    /// The data plane that forwards its frames.
    pub data_plane: DataPlaneMode,
    /// The network's keys, if it is encrypted. The API never returns them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<NetworkKeys>,
}

/// A bridge, macvlan or ipvlan network of swarm scope. The swarm only stores its definition: each node's
/// container engine creates an instance of its own, and allocates the addresses in it.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct EngineNetwork {
    /// The network's id.
    pub id: NetworkId,
    /// Version and timestamps.
    pub meta: Meta,
    /// The network's specification.
    pub spec: NetworkSpec,
}

keywords! {
    /// The data plane that forwards a network's frames on every node: `--opt plane=…`.
    DataPlaneMode {
        /// The kernel where possible, and user space otherwise, as for encrypted networks.
        Auto = "auto",
        /// The kernel's VXLAN device.
        Kernel = "kernel",
        /// The user-space data plane in the node's process.
        User = "user",
    }
}

impl Network {
    /// The driver options of the specification, and the VNIs.
    pub fn driver_options(&self) -> Labels {
        let mut options = self.spec.options.clone();
        let list: Vec<String> = self.vnis.iter().map(|vni| vni.get().to_string()).collect();
        options.insert(VXLAN_ID_LIST.to_owned(), list.join(","));
        options
    }

    /// Whether this is the ingress network.
    pub const fn is_ingress(&self) -> bool {
        self.spec.ingress
    }
}
