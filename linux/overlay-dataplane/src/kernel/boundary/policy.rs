//! Which source may reach which destination. `docs/handbook/isolation.md` shows the same matrix.

/// Who sent a packet, as determined by the device on which it entered the host.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Source {
    /// A workload of this host, through the gateway bridge.
    Workload,
    /// A local workload whose networks are all internal.
    InternalWorkload,
    /// A workload of another host, through the ingress network.
    RoutingMesh,
    /// A data plane's packet on its way out: from a VXLAN device, or from one of our own sockets.
    DataPlane,
    /// The data plane of another host of the cluster, on its way in.
    Peer,
    /// Any other process of this host.
    HostProcess,
    /// Any other machine, or a container of the host's engine.
    Neighbour,
    /// A packet that entered where its sender cannot be, such as one with a peer's address on a
    /// bridge of containers.
    Impostor,
}

/// What a packet would reach.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Destination {
    /// One of our networks, through the VXLAN port of this host's tunnel address.
    Tunnel,
    /// The sockets behind the tunnel, through any other address or port.
    TunnelSocket,
    /// The VXLAN port with a VNI that is not ours. Other programs may use that port too.
    ForeignVxlan,
    /// The VXLAN port of a peer.
    PeerTunnel,
    /// The VXLAN port, with a [presence probe](crate::health::presence).
    PresenceProbe,
    /// A port of the control plane on any host, or the VXLAN port of any machine.
    ClusterPort,
    /// A loopback address of this host.
    Loopback,
    /// This host's IPv6 neighbour discovery.
    NeighbourDiscovery,
    /// This host, through a broadcast, multicast or anycast address.
    Broadcast,
    /// Any other port of this host.
    Host,
    /// A workload, through a published port.
    PublishedPort,
    /// A published port that is limited to interfaces other than the one on which the packet
    /// arrived.
    LimitedPort,
    /// A published port that is open only on the loopback interface.
    LoopbackPort,
    /// The other end of a connection with DNAT: the client of a published port, or a container
    /// through a port that its engine has published.
    Dnat,
    /// A workload of this host, at its address on the gateway bridge.
    Workload,
    /// An overlay address to which the host has a [route](crate::HostAccess).
    HostRoute,
    /// The address of a workload that is gone.
    RemovedWorkload,
    /// A network or a workload, through any other of our devices.
    Overlay,
    /// A container of the host's engine, at its own address.
    Container,
    /// Anything else that the host has a route to.
    Outside,
}

/// What the boundary does with a packet.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Access {
    Deny,
    /// The packet passes the boundary. The host's own firewall may still drop it.
    Allow,
    /// The packet passes only if its destination opened the connection.
    RepliesOnly,
    /// The packet passes if the host would have routed it without the data plane.
    AsBefore,
}

pub(super) const fn access(source: Source, destination: Destination) -> Access {
    match source {
        Source::Workload => of_workload(destination),
        Source::InternalWorkload | Source::RoutingMesh => of_server(destination),
        Source::DataPlane => Access::Allow,
        Source::Peer => of_peer(destination),
        Source::HostProcess => of_host_process(destination),
        Source::Neighbour => of_neighbour(destination),
        Source::Impostor => Access::Deny,
    }
}

const fn of_workload(destination: Destination) -> Access {
    use Destination::*;

    match destination {
        NeighbourDiscovery | ForeignVxlan => Access::Allow,
        Host | PublishedPort | LimitedPort | Dnat | Outside => Access::Allow,
        Tunnel | TunnelSocket | PeerTunnel | PresenceProbe | ClusterPort => Access::Deny,
        Loopback | LoopbackPort | Broadcast => Access::Deny,
        Workload | HostRoute | RemovedWorkload | Overlay | Container => Access::Deny,
    }
}

/// A source that only serves published ports.
const fn of_server(destination: Destination) -> Access {
    use Destination::*;

    match destination {
        NeighbourDiscovery | ForeignVxlan => Access::Allow,
        Host | PublishedPort | Dnat => Access::RepliesOnly,
        Tunnel | TunnelSocket | PeerTunnel | PresenceProbe | ClusterPort => Access::Deny,
        Loopback | LoopbackPort | LimitedPort | Broadcast => Access::Deny,
        Workload | HostRoute | RemovedWorkload | Overlay | Container | Outside => Access::Deny,
    }
}

/// Apart from the tunnels, a peer is a neighbour like any other.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "`of_neighbour` lists every destination"
)]
const fn of_peer(destination: Destination) -> Access {
    match destination {
        Destination::Tunnel => Access::Allow,
        // This host may be the router between two of its peers.
        Destination::PeerTunnel => Access::AsBefore,
        _ => of_neighbour(destination),
    }
}

const fn of_host_process(destination: Destination) -> Access {
    use Destination::*;

    match destination {
        Host | Loopback | Broadcast | NeighbourDiscovery | ClusterPort => Access::Allow,
        ForeignVxlan | PresenceProbe => Access::Allow,
        PublishedPort | LimitedPort | LoopbackPort | Workload | RemovedWorkload => Access::Allow,
        HostRoute | Dnat | Container | Outside => Access::Allow,
        Tunnel | TunnelSocket | PeerTunnel | Overlay => Access::Deny,
    }
}

const fn of_neighbour(destination: Destination) -> Access {
    use Destination::*;

    match destination {
        // The kernel itself rejects loopback addresses on the interfaces of neighbours.
        Host | Loopback | Broadcast | NeighbourDiscovery => Access::Allow,
        PublishedPort | ForeignVxlan => Access::Allow,
        Workload => Access::RepliesOnly,
        ClusterPort | PresenceProbe | Dnat | Container | Outside => Access::AsBefore,
        Tunnel | TunnelSocket | PeerTunnel => Access::Deny,
        LimitedPort | LoopbackPort | HostRoute | RemovedWorkload | Overlay => Access::Deny,
    }
}
