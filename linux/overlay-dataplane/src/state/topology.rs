//! Builds the [`Topology`] from the description and from what is known about this host.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use overlay_core::{mtu, seal::Session};

use super::{State, workloads::AttachedWorkload};
use crate::{
    Forwarding, HostProfile, Network, PortKey, Protocol, PublishOn, PublishedPort,
    gateway::GatewayBridge,
    topology::{
        DataPlaneKind, IngressNetwork, IngressPeer, LocalInterface, LocalWorkload, OverlayNetwork,
        Topology,
    },
    underlay::{HostIpv6, MAX_PROFILE_ADDRESSES, Underlay, is_reachable},
};

impl State {
    /// Everything but the tables. Its cost depends on the numbers of hosts, services and local
    /// workloads, not on the number of endpoints.
    pub(crate) fn topology(&self, mut underlay: Underlay, session: Option<Session>) -> Topology {
        // The routing mesh needs a VXLAN device of the kernel.
        let mut ingress = None;
        if underlay.kernel_vxlan {
            ingress = self.ingress_network();
        }

        // The kernel removes IPv6 from a device whose MTU is too small for it.
        let ingress_mtu = underlay.inner_mtu(ingress.as_ref().and_then(|it| it.max_mtu));
        if underlay.ipv6.is_enabled() && ingress_mtu < mtu::MIN_IPV6 {
            underlay.ipv6 = HostIpv6::Disabled;
        }

        let mut overlays = BTreeMap::new();
        for (id, network) in self.networks().filter(|(_, it)| !it.is_ingress()) {
            overlays.insert(id.clone(), self.overlay_network(network, &underlay));
        }

        let mut workloads = BTreeMap::new();
        for (id, attached) in &self.workloads {
            workloads.insert(id.clone(), self.local_workload(attached));
        }

        let mut peers = self.hosts.clone();
        peers.remove(&self.this_host);

        Topology {
            host: self.this_host.clone(),
            gateway: GatewayBridge {
                address: self.gateway.address(),
                ipv6: self.serves_ipv6(&underlay),
            },
            underlay,
            vxlan_port: self.vxlan_port,
            control_ports: self.control_ports.clone(),
            peers,
            ingress,
            overlays,
            workloads,
            publish_on: self.limited_ports(),
            seal_session: session,
        }
    }

    /// `None` if there is no ingress network, or this host has no address in it.
    fn ingress_network(&self) -> Option<IngressNetwork> {
        let (_, network) = self.networks().find(|(_, it)| it.is_ingress())?;
        let own_addr = self.hosts.get(&self.this_host)?.ingress_addr?;

        let mut peers = BTreeMap::new();
        for (id, host) in self.hosts().filter(|(id, _)| **id != self.this_host) {
            let Some(address) = host.ingress_addr else {
                continue;
            };
            let peer = IngressPeer {
                address: address.into(),
                vtep: host.vtep,
                ipv6: host.profile.ipv6,
                addresses: client_addresses(&host.profile).collect(),
                direct_workloads: host.profile.direct_workloads,
                mtu: host.profile.mtu,
                is_down: host.is_down,
            };
            peers.insert(id.clone(), peer);
        }

        Some(IngressNetwork {
            vni: network.vni,
            address: network.with_prefix_len(own_addr.into())?,
            max_mtu: network.path_mtu,
            peers,
        })
    }

    /// Published ports are served over IPv6 if this host has IPv6, and clients can reach any host
    /// over it. Otherwise IPv6 forwarding is not turned on.
    fn serves_ipv6(&self, underlay: &Underlay) -> bool {
        let has_own_address = underlay.reachable().any(|ip| ip.is_ipv6());
        let mut profiles = self.hosts.values().map(|host| &host.profile);
        let has_other_address = profiles.any(|it| it.ipv6 && client_addresses(it).next().is_some());

        underlay.ipv6.is_enabled() && (has_own_address || has_other_address)
    }

    fn overlay_network(&self, network: &Network, underlay: &Underlay) -> OverlayNetwork {
        let uses_kernel = match network.forwarding {
            Forwarding::Kernel => true,
            Forwarding::UserSpace => false,
            Forwarding::Auto => underlay.kernel_vxlan,
        };

        // Only the user-space data plane can encrypt.
        let data_plane = if uses_kernel && network.keys.is_none() {
            DataPlaneKind::Kernel(network.layout)
        } else {
            DataPlaneKind::User(network.keys.clone())
        };

        let has_ipv6_subnet = network.subnets.iter().any(|net| net.addr().is_ipv6());
        OverlayNetwork {
            vni: network.vni,
            data_plane,
            max_mtu: network.path_mtu,
            has_ipv6: has_ipv6_subnet && self.has_ipv6,
        }
    }

    fn local_workload(&self, attached: &AttachedWorkload) -> LocalWorkload {
        let workload = &attached.workload;

        let mut interfaces = Vec::new();
        let mut ingress_addr = None;
        for interface in &workload.interfaces {
            let Some(state) = self.networks.get(&interface.network) else {
                continue;
            };
            let addresses = interface.addresses.iter().copied();

            // A workload needs no device in the ingress network: its host receives those packets.
            if state.network.is_ingress() {
                ingress_addr = addresses.into_iter().find(IpAddr::is_ipv4);
                continue;
            }

            interfaces.push(LocalInterface {
                network: interface.network.clone(),
                addresses: addresses
                    .filter(|addr| addr.is_ipv4() || self.has_ipv6)
                    .filter_map(|addr| state.network.with_prefix_len(addr))
                    .collect(),
                mac: interface.mac,
            });
        }

        // Without a service in its description, its endpoint may still be a member of any.
        let has_non_tcp_ports = match self.service_of(workload) {
            Some(service) => service.ports.iter().any(|it| it.protocol != Protocol::Tcp),
            None => ingress_addr.is_some(),
        };

        let has_default_route = self.has_default_route(workload);
        let has_ports = ingress_addr.is_some() || !workload.host_ports.is_empty();
        LocalWorkload {
            netns: Arc::clone(&workload.netns),
            bridge_addr: attached.bridge_addr,
            ingress_addr,
            has_non_tcp_ports,
            interfaces,
            host_ports: workload.host_ports.clone(),
            has_default_route,
            is_on_gateway_bridge: has_default_route || has_ports,
        }
    }

    /// The published ports that are open at some addresses only.
    fn limited_ports(&self) -> BTreeMap<PortKey, PublishOn> {
        let mut limits = BTreeMap::new();
        for (_, service) in self.services() {
            add_limit(&mut limits, &service.ports, service.publish_on.as_ref());
        }
        for (_, workload) in self.workloads() {
            add_limit(
                &mut limits,
                &workload.host_ports,
                workload.publish_on.as_ref(),
            );
        }
        limits
    }
}

fn add_limit(
    limits: &mut BTreeMap<PortKey, PublishOn>,
    ports: &[PublishedPort],
    limit: Option<&PublishOn>,
) {
    let Some(limit) = limit else {
        return;
    };
    for port in ports {
        limits.insert(PortKey::new(port.protocol, port.published), limit.clone());
    }
}

/// The usable addresses in a profile. It comes from another host, so it is not trusted.
fn client_addresses(profile: &HostProfile) -> impl Iterator<Item = std::net::Ipv6Addr> {
    profile
        .addresses
        .iter()
        .copied()
        .filter(|ip| is_reachable(&IpAddr::V6(*ip)))
        .take(MAX_PROFILE_ADDRESSES)
}
