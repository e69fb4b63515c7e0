use std::net::IpAddr;

use ipnet::IpNet;
use overlay_core::Vni;

use super::Keyring;

/// An overlay network. Workloads of different networks cannot reach each other.
///
/// ```
/// use overlay_dataplane::{Algorithm, Keyring, Network, Vni};
///
/// let plain = Network::new(Vni::new(4097)?, "10.0.1.0/24".parse()?);
/// let encrypted = plain.with_keys(Keyring::new(Algorithm::Aes128Gcm, 1, &[7; 16])?);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Network {
    /// The VXLAN network identifier, which must be unique among networks.
    pub vni: Vni,
    /// The IPv4 and IPv6 subnets. An interface takes its prefix length from the subnet that
    /// contains its address. A subnet may be enlarged while the network is in use.
    pub subnets: Vec<IpNet>,
    /// The network's DNS suffix, so that `web` also resolves as `web.NAME`. Defaults to the
    /// network's id.
    pub name: Option<String>,
    /// What the network is for.
    #[cfg_attr(feature = "serde", serde(default))]
    pub kind: NetworkKind,
    /// The keys, if the network is encrypted. Encrypted traffic is forwarded by this process, so it
    /// stops while no data plane is running. There is never a fallback to plaintext.
    pub keys: Option<Keyring>,
    /// Where packets are forwarded if the network is not encrypted.
    #[cfg_attr(feature = "serde", serde(default))]
    pub forwarding: Forwarding,
    /// An upper limit, in bytes, on the path MTU between hosts. Rarely needed, because the hosts
    /// discover the path MTU automatically.
    pub path_mtu: Option<u16>,
}

/// What a [`Network`] is for.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "snake_case"))]
#[non_exhaustive]
pub enum NetworkKind {
    /// Workloads can reach each other and, through the gateway bridge, the outside world.
    #[default]
    Normal,
    /// No outside access: a workload that is only in internal networks cannot reach anything beyond
    /// them.
    Internal,
    /// Carries connections to published ports between hosts. There can be at most one.
    ///
    /// Every host needs an [address](super::Host::ingress_addr) in the first IPv4 subnet, which
    /// must be no larger than a /8. So does every workload of a service with published ports,
    /// although workloads have no device in this network.
    Ingress,
}

/// Where a [`Network`]'s packets are forwarded.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "snake_case"))]
#[non_exhaustive]
pub enum Forwarding {
    /// In the kernel if it supports VXLAN, otherwise in user space.
    #[default]
    Auto,
    /// By a kernel VXLAN device, so traffic flows even while no data plane is running.
    Kernel,
    /// By a thread in this process.
    UserSpace,
}

impl Network {
    /// A normal network without encryption.
    #[must_use]
    pub fn new(vni: Vni, subnet: IpNet) -> Self {
        Self {
            vni,
            subnets: vec![subnet],
            name: None,
            kind: NetworkKind::Normal,
            keys: None,
            forwarding: Forwarding::Auto,
            path_mtu: None,
        }
    }

    /// The [ingress network](NetworkKind::Ingress).
    #[must_use]
    pub fn ingress(vni: Vni, subnet: IpNet) -> Self {
        Self {
            kind: NetworkKind::Ingress,
            ..Self::new(vni, subnet)
        }
    }

    /// Encrypts the network with these keys.
    #[must_use]
    pub fn with_keys(mut self, keys: Keyring) -> Self {
        self.keys = Some(keys);
        self
    }

    pub(crate) fn is_ingress(&self) -> bool {
        self.kind == NetworkKind::Ingress
    }

    /// Whether the address is the network or broadcast address of an IPv4 subnet, or the
    /// subnet-router anycast address of an IPv6 one. Subnets with two addresses reserve none
    /// (RFC 3021, RFC 6164).
    pub(crate) fn is_reserved(&self, addr: IpAddr) -> bool {
        self.subnets.iter().any(|subnet| {
            let is_broadcast = addr.is_ipv4() && addr == subnet.broadcast();
            let has_reserved = subnet.max_prefix_len() - subnet.prefix_len() > 1;
            has_reserved && (addr == subnet.network() || is_broadcast)
        })
    }

    /// The address with the prefix length of its subnet; `None` if it is in no subnet.
    pub(crate) fn with_prefix_len(&self, addr: IpAddr) -> Option<IpNet> {
        let subnet = self.subnets.iter().find(|subnet| subnet.contains(&addr))?;
        IpNet::new(addr, subnet.prefix_len()).ok()
    }
}
