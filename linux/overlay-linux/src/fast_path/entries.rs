//! The keys and values of the maps, encoded as the structs of `bpf/maps.h`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use overlay_core::{MacAddr, Vni};

use crate::link::{IpVersion, Vxlan};

/// What the programs know about their host.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Settings {
    /// The source address of the tunnels.
    pub vtep: IpAddr,
    /// The VXLAN port.
    pub port: u16,
    /// The network of the routing mesh, and this host's MAC address in it.
    pub mesh: Option<(Vni, MacAddr)>,
    /// The /96 that holds the IPv6 mesh addresses.
    pub mesh_prefix: Ipv6Addr,
    /// The index of the link that delivers the workloads' frames with finished checksums. From others, only
    /// GSO packets are taken.
    pub finished_link: Option<u32>,
}

/// Identifies a network by its way to the other hosts.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Tunnel {
    /// Plain VXLAN, which the programs may send and receive themselves.
    Vxlan(Vni),
    /// A process that reads the link with this index. The programs do not know the VNI of such a network,
    /// so they can neither put its frames on the wire nor accept any from there.
    UserSpace(u32),
    /// None, because the network with this VNI has no [remote](Destination::Remote) destinations. The programs
    /// treat it like one in user space, behind a link that cannot exist.
    Missing(Vni),
}

/// The addresses by which a [`Source`] or a [`Destination`] is found.
///
/// The routing mesh switches by MAC address, so its keys have the unspecified address of an IP version.
/// The exceptions are the hosts to which replies return, whose keys have their ingress address.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Key {
    scope: [u8; 4],
    is_behind_port: bool,
    mac: MacAddr,
    ip: Option<IpAddr>,
}

/// Permits a link to send with the addresses of a [`Key`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Source {
    /// The network that the frames enter.
    pub tunnel: Tunnel,
    /// Its MTU.
    pub mtu: u16,
    /// For replies of the routing mesh: the workload's ingress address, and the source MAC address.
    pub mesh: Option<(Ipv4Addr, MacAddr)>,
}

/// Where frames for the addresses of a [`Key`] go.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Destination {
    /// Through the network's tunnel, to the host with this VTEP.
    Remote(IpAddr),
    /// Into a workload.
    Workload(Receiver),
    /// Into a workload as requests of the routing mesh, with this destination MAC address.
    MeshWorkload(Receiver, MacAddr),
    /// Into the host's stack, as replies of the routing mesh.
    MeshHost(Receiver),
}

/// A local [`Destination`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Receiver {
    /// The index of its link in the host's namespace.
    pub link: u32,
    /// The MTU of its network.
    pub mtu: u16,
    /// Whether it usually passes its packets on.
    pub is_router: bool,
}

/// Another host.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Peer {
    /// Selects its counters. Each peer needs its own, out of [`SLOTS`](Self::SLOTS).
    pub slot: u32,
    /// Whether traffic may take the fast path. Probes always may.
    pub is_enabled: bool,
}

/// What the programs have exchanged with a peer. A packet counts once, even if it is segmented later.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Traffic {
    /// The packets sent.
    pub sent_packets: u64,
    /// The bytes of their UDP payloads.
    pub sent_bytes: u64,
    /// The packets received.
    pub received_packets: u64,
    /// The bytes of their UDP payloads.
    pub received_bytes: u64,
}

impl Settings {
    pub(super) fn encode(&self) -> Vec<u8> {
        let ports = Vxlan::SOURCE_PORTS;
        let [prefix @ .., _, _, _, _] = self.mesh_prefix.octets();

        let is_active = 1_u32;
        let mut bytes = is_active.to_ne_bytes().to_vec();
        bytes.extend(encode_address(&self.vtep));
        bytes.extend(self.port.to_be_bytes());
        bytes.extend(ports.start.to_ne_bytes());
        bytes.extend((ports.end - ports.start).to_ne_bytes());
        bytes.extend(u16::from(version(self.vtep)).to_ne_bytes());
        bytes.extend(self.mesh.map_or(NO_VNI, |(vni, _)| on_wire(vni)));
        bytes.extend(prefix);
        bytes.extend(self.mesh.map_or(MacAddr::ZERO, |(_, mac)| mac).octets());
        bytes.extend([0; 2]); // padding
        bytes.extend(self.finished_link.unwrap_or(0).to_ne_bytes());
        bytes
    }
}

impl Key {
    /// The key of a source on the link with this index.
    #[must_use]
    pub const fn on_link(link: u32, mac: MacAddr, ip: IpAddr) -> Self {
        Self {
            scope: link.to_ne_bytes(),
            is_behind_port: false,
            mac,
            ip: Some(ip),
        }
    }

    /// The key of the source that names the network of a tunnel device.
    #[must_use]
    pub const fn of_tunnel(link: u32) -> Self {
        Self {
            scope: link.to_ne_bytes(),
            is_behind_port: false,
            mac: MacAddr::ZERO,
            ip: None,
        }
    }

    /// The key of a destination.
    #[must_use]
    pub fn in_network(tunnel: Tunnel, mac: MacAddr, ip: IpAddr) -> Self {
        let (scope, is_behind_port) = match tunnel {
            Tunnel::Vxlan(vni) => (on_wire(vni), false),
            Tunnel::UserSpace(port) => (port.to_ne_bytes(), true),
            Tunnel::Missing(vni) => (missing_port(vni).to_ne_bytes(), true),
        };
        Self {
            scope,
            is_behind_port,
            mac,
            ip: Some(ip),
        }
    }

    /// Whether this is the key of a destination in a network whose tunnel is in user space.
    #[must_use]
    pub const fn is_in_user_space(&self) -> bool {
        self.is_behind_port
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = self.scope.to_vec();
        bytes.extend(self.mac.octets());
        bytes.extend([self.ip.map_or(0, version), self.is_behind_port.into()]);
        bytes.extend(encode_address(&self.ip.unwrap_or(NO_ADDRESS)));
        bytes
    }
}

impl Source {
    pub(super) fn encode(&self) -> Vec<u8> {
        let (address, mac) = self.mesh.unwrap_or((Ipv4Addr::UNSPECIFIED, MacAddr::ZERO));

        let (vni, port) = match self.tunnel {
            Tunnel::Vxlan(vni) => (on_wire(vni), 0),
            Tunnel::UserSpace(port) => (NO_VNI, port),
            Tunnel::Missing(vni) => (NO_VNI, missing_port(vni)),
        };

        let mut bytes = [vni, port.to_ne_bytes()].concat();
        bytes.extend(address.octets());
        bytes.extend(mac.octets());
        bytes.extend(self.mtu.to_ne_bytes());
        bytes
    }
}

/// The indexes of real links are positive as signed numbers.
const fn missing_port(vni: Vni) -> u32 {
    1 << 31 | vni.get()
}

impl Destination {
    pub(super) fn encode(&self) -> Vec<u8> {
        let (kind, receiver, mac) = match *self {
            // The kind `REMOTE` is 0, and the fields of a receiver are unused.
            Self::Remote(vtep) => return [vec![0; 16], encode_address(&vtep)].concat(),
            Self::Workload(to) if to.is_router => (ROUTER, to, MacAddr::ZERO),
            Self::Workload(to) => (WORKLOAD, to, MacAddr::ZERO),
            Self::MeshWorkload(to, mac) if to.is_router => (MESH_ROUTER, to, mac),
            Self::MeshWorkload(to, mac) => (MESH_WORKLOAD, to, mac),
            Self::MeshHost(to) => (MESH_HOST, to, MacAddr::ZERO),
        };

        let mut bytes = kind.to_ne_bytes().to_vec();
        bytes.extend(receiver.link.to_ne_bytes());
        bytes.extend(mac.octets());
        bytes.extend(receiver.mtu.to_ne_bytes());
        bytes.extend(encode_address(&NO_ADDRESS));
        bytes
    }
}

impl Peer {
    /// The slots that peers can have.
    pub const SLOTS: std::ops::Range<u32> = 1..2048;

    /// The length of the leases, which follow the encoded fields and are written by the programs.
    pub(super) const LEASES_LEN: usize = 72;

    pub(super) fn encode(&self) -> Vec<u8> {
        [self.slot, self.is_enabled.into()]
            .map(u32::to_ne_bytes)
            .concat()
    }
}

impl Traffic {
    pub(super) fn encode(self) -> Vec<u8> {
        let counters = [
            self.sent_packets,
            self.sent_bytes,
            self.received_packets,
            self.received_bytes,
        ];
        counters.map(u64::to_ne_bytes).concat()
    }

    /// Adds up the counters of all CPUs.
    pub(super) fn decode(bytes: &[u8]) -> Self {
        let mut total = Self::default();
        for of_cpu in bytes.as_chunks::<8>().0.as_chunks::<4>().0 {
            let [sent_packets, sent_bytes, received_packets, received_bytes] =
                of_cpu.map(u64::from_ne_bytes);
            total += Self {
                sent_packets,
                sent_bytes,
                received_packets,
                received_bytes,
            };
        }
        total
    }
}

impl std::ops::AddAssign for Traffic {
    fn add_assign(&mut self, other: Self) {
        self.sent_packets = self.sent_packets.wrapping_add(other.sent_packets);
        self.sent_bytes = self.sent_bytes.wrapping_add(other.sent_bytes);
        self.received_packets = self.received_packets.wrapping_add(other.received_packets);
        self.received_bytes = self.received_bytes.wrapping_add(other.received_bytes);
    }
}

pub(super) fn encode_address(ip: &IpAddr) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => [ip.octets(), [0; 4], [0; 4], [0; 4]].concat(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    }
}

pub(super) fn decode_address(bytes: &[u8], version: IpVersion) -> Option<IpAddr> {
    Some(match version {
        IpVersion::V4 => IpAddr::from(*bytes.first_chunk::<4>()?),
        IpVersion::V6 => IpAddr::from(*bytes.first_chunk::<16>()?),
    })
}

const fn version(ip: IpAddr) -> u8 {
    if ip.is_ipv4() { 4 } else { 6 }
}

fn on_wire(vni: Vni) -> [u8; 4] {
    (vni.get() << 8).to_be_bytes()
}

/// No network has this, because the last byte is reserved.
const NO_VNI: [u8; 4] = [0xff; 4];
const NO_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

// `enum kind`
const WORKLOAD: u32 = 1;
const ROUTER: u32 = 2;
const MESH_WORKLOAD: u32 = 3;
const MESH_ROUTER: u32 = 4;
const MESH_HOST: u32 = 5;

#[cfg(test)]
#[cfg(feature = "fast-path")]
mod tests {
    use super::*;
    use crate::fast_path::object::parse_bytecode;

    #[test]
    fn every_entry_has_the_size_that_the_bytecode_declares() {
        let settings = Settings {
            vtep: NO_ADDRESS,
            port: 0,
            mesh: None,
            mesh_prefix: Ipv6Addr::UNSPECIFIED,
            finished_link: None,
        };
        let source = Source {
            tunnel: Tunnel::UserSpace(1),
            mtu: 0,
            mesh: None,
        };
        let local = Destination::Workload(Receiver {
            link: 0,
            mtu: 0,
            is_router: false,
        });
        let remote = Destination::Remote(NO_ADDRESS);
        let peer = Peer {
            slot: 0,
            is_enabled: false,
        };
        let key_len = Key::of_tunnel(0).encode().len();
        let address_len = encode_address(&NO_ADDRESS).len();

        let object = parse_bytecode().unwrap();
        for (name, key_len, value_len) in [
            ("settings", 4, settings.encode().len()),
            ("sources", key_len, source.encode().len()),
            ("destinations", key_len, local.encode().len()),
            ("destinations", key_len, remote.encode().len()),
            ("peers", address_len, peer.encode().len() + Peer::LEASES_LEN),
            ("traffic", 4, Traffic::default().encode().len()),
        ] {
            let map = object.maps.get(name).unwrap();
            assert_eq!(map.key_size() as usize, key_len, "{name}");
            assert_eq!(map.value_size() as usize, value_len, "{name}");
        }
    }
}
