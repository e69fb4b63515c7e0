//! Gives the [surveys](crate::health::samples) their sockets, and real traffic to imitate.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

use overlay_linux::{nft::Counter, proc_net::DropCounters, userspace::ProbeSocket};
use rand::seq::IteratorRandom;

use super::Shared;
use crate::{
    NetworkId, Vni,
    health::samples::{Environment, ReceiveErrors, Template},
    kernel::probe_rules::socket_addr,
    model::topology::Topology,
};

pub(super) struct HostEnvironment<'a> {
    pub(super) shared: &'a Shared,
    pub(super) topology: &'a Topology,
    pub(super) socket: &'a ProbeSocket,
}

impl HostEnvironment<'_> {
    /// Imitates a connection from a local workload to one on the peer, since a device on the path may
    /// filter by the inner addresses or port.
    fn template(&self, peer: IpAddr, id: &NetworkId) -> Option<Template> {
        let (_, network) = self.topology.networks().find(|(other, _)| *other == id)?;
        let server = self
            .shared
            .read_state()
            .servers_at(id, peer)
            .into_iter()
            .choose(&mut rand::rng());

        // Pick a local client of the server's IP version. In the ingress network, the host itself is one.
        let interfaces = self
            .topology
            .workloads
            .values()
            .flat_map(|workload| &workload.interfaces);
        let ingress = self
            .topology
            .ingress
            .iter()
            .filter(|ingress| ingress.id == *id);
        let client = interfaces
            .filter(|interface| interface.network == *id)
            .flat_map(|interface| interface.ips())
            .chain(ingress.map(|ingress| IpAddr::V4(ingress.address)))
            .filter(|addr| server.is_some_and(|(server, _)| server.is_ipv4() == addr.is_ipv4()))
            .choose(&mut rand::rng());

        let (client, (addr, port)) = client
            .zip(server)
            .unwrap_or((ANY_CLIENT, (ANY_SERVER, None)));
        Some(Template {
            vni: network.vni,
            is_encrypted: network.is_encrypted(),
            client,
            server: SocketAddr::new(addr, port.unwrap_or(ANY_PORT)),
            reply_port: None,
            port_offset: rand::random(),
        })
    }
}

impl Environment for HostEnvironment<'_> {
    fn choose_template(&self, peer: IpAddr) -> Option<Template> {
        let state = self.shared.read_state();
        let overlays = self
            .topology
            .overlays
            .keys()
            .filter(|id| state.has_endpoint_at(id, peer));
        let ingress = self.topology.ingress.iter().map(|ingress| &ingress.id);
        let id = overlays.chain(ingress).choose(&mut rand::rng())?;
        let local_servers = state.servers_at(id, self.topology.vtep);

        // `template` takes the lock again, which could deadlock behind a waiting writer.
        drop(state);

        // Half of the surveys imitate the replies of a local server, if there is one.
        let ports = local_servers.into_iter().filter_map(|(_, port)| port);
        let reply_port = if rand::random() {
            ports.choose(&mut rand::rng())
        } else {
            None
        };
        Some(Template {
            reply_port,
            ..self.template(peer, id)?
        })
    }

    fn mtu(&self, vni: Vni) -> Option<u16> {
        let (_, network) = self
            .topology
            .networks()
            .find(|(_, network)| network.vni == vni)?;
        Some(network.tunnel_mtu(&self.topology.underlay))
    }

    fn receive_errors(&self) -> ReceiveErrors {
        let counters = DropCounters::read();
        ReceiveErrors {
            socket_drops: self.socket.drops().unwrap_or(0),
            overflows: counters.count("UdpRcvbufErrors"),
            bad_checksums: counters.count("UdpInCsumErrors"),
        }
    }

    fn sent_bytes(&self) -> BTreeMap<IpAddr, u64> {
        // Without counts, no tunnel is sampled for its traffic in this round.
        self.shared
            .tunnel_traffic
            .sent_by_vtep(self.topology)
            .unwrap_or_default()
    }

    fn sent_to(&self, peer: IpAddr) -> Option<Counter> {
        self.shared.tunnel_traffic.sent_to(peer)
    }

    fn received_from(&self, peer: IpAddr) -> Option<u64> {
        self.shared.tunnel_traffic.received_from(peer)
    }

    fn send(&self, source_port: Option<u16>, peer: IpAddr, payload: &[u8]) -> bool {
        // A raw socket could use any source port, but routing rules would not see its ports. A
        // short-lived UDP socket is routed like a real tunnel packet, and keeps no port from the host.
        let temporary = source_port.map(|port| {
            let local = SocketAddr::new(socket_addr(self.topology).ip(), port);
            ProbeSocket::open_sender(local, self.topology.underlay.addr)
        });
        let Ok(temporary) = temporary.transpose() else {
            return false;
        };

        // If a route or the firewall rejects the datagram, real traffic is lost in the same way.
        let socket = temporary.as_ref().unwrap_or(self.socket);
        let _ = socket.send_to(payload, SocketAddr::new(peer, self.topology.vxlan_port));
        true
    }
}

// Stand-ins for unknown workloads, from the range that RFC 2544 reserves for tests.
const ANY_CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(198, 18, 0, 1));
const ANY_SERVER: IpAddr = IpAddr::V4(Ipv4Addr::new(198, 18, 0, 2));
const ANY_PORT: u16 = 80;
