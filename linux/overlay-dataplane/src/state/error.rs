use std::{
    fmt, io,
    net::{IpAddr, Ipv4Addr},
};

use ipnet::Ipv4Net;
use overlay_core::Vni;
use overlay_linux::shell;

use crate::{
    HostId, LinkName, MacAddr, NetworkId, ObjectId, PortKey, ServiceId, WorkloadId,
    model::open_files::OpenFileLimit,
};

/// Why [`State`](super::State) rejected an object. The failed call has no effect.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum UpdateError {
    /// Describe hosts before their endpoints.
    #[error("host {host} is not described; call set_host first")]
    UnknownHost { host: HostId },
    /// Describe networks before their endpoints and workloads.
    #[error("network {network} is not described; call set_network first")]
    UnknownNetwork { network: NetworkId },
    /// Describe services before their members.
    #[error("service {service} is not described; call set_service first")]
    UnknownService { service: ServiceId },
    /// An address does not belong to the interface's network.
    #[error("{addr} is outside the subnets of network {network}")]
    OutsideOfSubnets { addr: IpAddr, network: NetworkId },
    /// The first address of a subnet, and the last one of an IPv4 subnet, cannot be assigned.
    #[error("{addr} is the network or broadcast address of a subnet of network {network}")]
    ReservedAddress { addr: IpAddr, network: NetworkId },
    /// An interface needs a unicast MAC address.
    #[error("{mac} is not a unicast MAC address")]
    InvalidMac { mac: MacAddr },
    /// Two objects have a value that must be unique. Only [`replace`](crate::DataPlane::replace)
    /// rejects this; after an [`update`](crate::DataPlane::update) it appears in the report.
    #[error("{resource} also belongs to {other}")]
    InUse { resource: Resource, other: ObjectId },
    /// A workload contradicts its own endpoint. It is rejected or reported like [`InUse`](Self::InUse).
    #[error("its endpoint in network {network} has a different host, IP address or MAC address")]
    EndpointMismatch { network: NetworkId },
    /// Only a workload's endpoint names a service that has a policy. It is rejected or reported like [`InUse`](Self::InUse).
    #[error(
        "its endpoint is a member of service {service}, whose policy applies only if you set Workload::service too"
    )]
    ServiceMismatch { service: ServiceId },
    /// Each network needs its own VNI.
    #[error("VNI {vni} already belongs to network {network}")]
    VniInUse { vni: Vni, network: NetworkId },
    /// There is at most one ingress network.
    #[error("network {network} is already the ingress network")]
    SecondIngress { network: NetworkId },
    /// The routing mesh can only encode the low 24 bits of an ingress address.
    #[error("the ingress network needs exactly one IPv4 subnet, no larger than a /8")]
    IngressSubnet,
    /// A workload has at most one interface in each network.
    #[error("the workload has two interfaces in network {network}")]
    TwoInterfaces { network: NetworkId },
    /// The device naming scheme allows at most 4,095 interfaces.
    #[error("the workload has {count} interfaces; the limit is 4095")]
    TooManyInterfaces { count: usize },
    /// A namespace has at most one interface in each network.
    #[error("the network namespace is already in network {network}, as workload {workload}")]
    NetworkInUse {
        network: NetworkId,
        workload: WorkloadId,
    },
    /// The name is already used by this workload or by another in its namespace.
    #[error("the interface name {name} is taken by workload {workload}; choose another name")]
    InterfaceNameInUse {
        name: LinkName,
        workload: WorkloadId,
    },
    /// The namespace contains a foreign device with this name.
    #[error("the network namespace already has an interface {name}; choose another name")]
    InterfaceExists { name: LinkName },
    /// Another workload already publishes this host port.
    #[error("host port {}/{} is taken by workload {workload}", port.port, port.protocol)]
    HostPortInUse { port: PortKey, workload: WorkloadId },
    /// The DNS server listens on the loopback device.
    #[error("the address {addr} of the DNS server is not in 127.0.0.0/8")]
    DnsAddress { addr: Ipv4Addr },
    /// See [`check_policy`](crate::check_policy).
    #[error(
        "allow-to and publish-from cannot be enforced, because the default route through {device} \
         belongs to another network, such as a container engine's bridge"
    )]
    PolicyBypassed { device: LinkName },
    /// The host itself cannot be a workload.
    #[error("a workload cannot use the host's network namespace")]
    HostNamespace,
    /// The namespace could not be inspected or configured, typically for lack of privileges.
    #[error("cannot configure the network namespace: {error}")]
    Namespace { error: io::Error },
    /// The process has too few descriptors left for another namespace.
    #[error(transparent)]
    OpenFileLimit(OpenFileLimit),
    /// The TAP device must already exist, in the host's namespace or the one that the workload
    /// specifies.
    #[error(
        "the namespace has no device {device}; create it with `{}`",
        shell!("ip tuntap add {device} mode tap", device)
    )]
    UnknownDevice { device: LinkName },
    /// The device is of another kind, such as a TUN device or a macvtap.
    #[error("{device} is not a TAP device")]
    NotATap { device: LinkName },
    /// A TAP device can belong to only one workload.
    #[error("the TAP device {device} already belongs to workload {workload}")]
    TapInUse {
        device: LinkName,
        workload: WorkloadId,
    },
    /// The device is a port of a bridge or bond, which would consume its frames.
    #[error("the TAP device {device} is a port of {master}; remove it from there")]
    TapHasMaster { device: LinkName, master: LinkName },
    /// The host itself uses the device.
    #[error("the host has the address {addr} on the TAP device {device}; delete the address")]
    TapHasAddress { device: LinkName, addr: IpAddr },
    /// Firewall rules treat a trailing `*` as a wildcard, so the name would match other devices too.
    #[error("the name of the TAP device {device} ends with '*'; rename it")]
    TapName { device: LinkName },
    /// A virtual machine needs one TAP device and one workload for each network.
    #[error("a TAP device needs exactly one network besides the ingress network, with IPv4")]
    TapInterfaces,
    /// The host would send packets to the guest's router that the guest never sees.
    #[error(
        "the host cannot have routes through a virtual machine; leave host_access at its default"
    )]
    TapHostAccess,
    /// Remove workloads, or start with a larger [`Config::gateway`](crate::Config::gateway).
    #[error("the gateway bridge has no free address in {subnet}")]
    GatewayExhausted { subnet: Ipv4Net },
    /// A Linux bridge has a fixed number of ports. Each namespace and virtual machine takes one, unless it has
    /// only internal networks and publishes no port.
    #[error(
        "the host is full: its gateway bridge has ports for {limit} network namespaces and virtual machines"
    )]
    HostFull { limit: usize },
}

/// A value that only one object may have.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum Resource {
    /// The address of an interface, a VIP, or a host's address in the ingress network.
    Address(NetworkId, IpAddr),
    /// The MAC address of an interface.
    Mac(NetworkId, MacAddr),
    /// The VTEP of a host that is not down.
    Vtep(IpAddr),
    /// The VNI of a network.
    Vni(Vni),
    /// A published port of a service, or a host port of a workload.
    Port(PortKey),
}

/// Why [`DataPlane::replace`](crate::DataPlane::replace) rejected a description. Nothing was changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub struct ReplaceError {
    /// The problems that were found; there is at least one.
    pub refusals: Vec<Refusal>,
}

/// What is wrong with one object of a description.
#[derive(Debug, thiserror::Error)]
#[error("{object}: {error}")]
#[non_exhaustive]
pub struct Refusal {
    /// The object.
    pub object: ObjectId,
    /// The problem, including the other object if two are in conflict.
    pub error: UpdateError,
}

impl UpdateError {
    pub(super) fn namespace(error: io::Error) -> Self {
        match OpenFileLimit::cause_of(&error) {
            Some(limit) => Self::OpenFileLimit(limit),
            None => Self::Namespace { error },
        }
    }
}

impl Refusal {
    pub(super) const fn new(object: ObjectId, error: UpdateError) -> Self {
        Self { object, error }
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(network, addr) => write!(f, "address {addr} in network {network}"),
            Self::Mac(network, mac) => write!(f, "MAC address {mac} in network {network}"),
            Self::Vtep(addr) => write!(f, "VTEP {addr}"),
            Self::Vni(vni) => write!(f, "VNI {vni}"),
            Self::Port(key) => write!(f, "port {}/{}", key.port, key.protocol),
        }
    }
}

impl fmt::Display for ReplaceError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the description is invalid")?;
        if let Some(first) = self.refusals.first() {
            write!(f, ": {first}")?;
        }
        if self.refusals.len() > 1 {
            write!(f, " (and {} more)", self.refusals.len() - 1)?;
        }
        Ok(())
    }
}
