//! The kernel's data plane, exactly as `overlay-dataplane` sets it up on a node: with the source guard,
//! the rest of the isolation boundary, and the NAT rules in the container's namespace.

use std::{fmt::Display, net::Ipv4Addr, sync::Arc};

use ipnet::{IpNet, Ipv4Net};
use overlay_dataplane::{
    AccessPolicy, AllowList, Config, DataPlane, Endpoint, FastPath, Host, Interface, Network,
    Permission, PortRange, Protocol, Service, State, UpdateError, Workload,
};
use swarm_client::system_error::Context as _;

use crate::error::BenchError;
use crate::process::NFT;
use crate::testbed::{PORT, Side, Testbed, TestbedConfig, vni};

/// The network between the two containers, and what else the nodes know about.
#[derive(Clone, Copy, Debug)]
pub(super) struct Setup {
    /// Endpoints on the other node that receive no traffic. They show what large tables cost.
    unused_endpoints: u16,
    /// Networks without endpoints, for the same purpose.
    unused_networks: u16,
    /// The number of services in the server's `allow-from`, of which the client's is one. Zero
    /// means that there is no policy.
    allowed_clients: u16,
}

impl Setup {
    pub(super) const KERNEL: Self = Self {
        unused_endpoints: 0,
        unused_networks: 0,
        allowed_clients: 0,
    };

    pub(super) const fn with_unused_endpoints(mut self, count: u16) -> Self {
        self.unused_endpoints = count;
        self
    }

    pub(super) const fn with_unused_networks(mut self, count: u16) -> Self {
        self.unused_networks = count;
        self
    }

    pub(super) const fn with_allowed_clients(mut self, count: u16) -> Self {
        self.allowed_clients = count;
        self
    }

    /// Builds the testbed.
    ///
    /// # Errors
    ///
    /// Fails if the kernel rejects a change.
    pub(super) fn build(self, config: &TestbedConfig) -> Result<Testbed, BenchError> {
        let sides = config.create_sides()?;
        let networks = self.networks()?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .context("start a runtime")?;

        let [client, server] = &sides;
        for (local, remote) in [(client, server), (server, client)] {
            let plane = start(config, local)?;
            plane
                .update(|state| {
                    describe(state, [local, remote], &networks, self.unused_endpoints)?;
                    add_policy(state, [client, server], self.allowed_clients)
                })
                .map_err(failure)?;
            runtime.block_on(plane.sync()).check().map_err(failure)?;

            // The kernel forwards without us. Stopping lets `without_access_table` remove rules
            // that would otherwise be repaired.
            runtime.block_on(plane.stop());
        }

        Ok(Testbed::between_containers(sides))
    }

    /// The containers' network comes first.
    fn networks(self) -> Result<Vec<Network>, BenchError> {
        let mut networks = Vec::new();
        for number in 0..=self.unused_networks {
            networks.push(Network::new(vni(number)?, SUBNET));
        }

        // Every swarm has an ingress network, and leaving out its rules would flatter the results.
        let unused_vni = vni(self.unused_networks + 1)?;
        networks.push(Network::ingress(unused_vni, INGRESS_SUBNET));
        Ok(networks)
    }
}

/// Builds the kernel's testbed without the table that holds access policies and counts connections
/// for the map. Comparing with it shows what these features cost a service that has no policy.
///
/// # Errors
///
/// Fails if `nft` is not installed, or the kernel rejects a change.
pub(super) fn without_access_table(config: &TestbedConfig) -> Result<Testbed, BenchError> {
    let testbed = Setup::KERNEL.build(config)?;
    let containers = [&testbed.client, &testbed.server];
    for netns in testbed.namespaces.iter().chain(containers) {
        NFT.run(netns, &["delete table inet swarm-access"])?;
    }
    Ok(testbed)
}

fn start(config: &TestbedConfig, side: &Side) -> Result<DataPlane, BenchError> {
    let name = side.node.addr.to_string();
    let mut settings = Config::new(name.as_str(), side.node.addr.into(), config.dir.join(&name));

    // These layouts compare rules and tables with each other, which the fast path would bypass.
    settings.fast_path = FastPath::Off;

    let started = side.node.netns.run(|| DataPlane::start(settings));
    started.context("enter a node")?.map_err(failure)
}

fn describe(
    state: &mut State,
    sides: [&Side; 2],
    networks: &[Network],
    unused_endpoints: u16,
) -> Result<(), UpdateError> {
    for (index, network) in networks.iter().enumerate() {
        state.set_network(index.to_string(), network.clone())?;
    }

    for Side { node, container } in sides {
        let host = node.addr.to_string();
        let [.., number] = node.addr.octets();
        let ingress_addr = Ipv4Addr::new(10, 255, 0, number);
        let description = Host::new(node.addr.into()).with_ingress_addr(ingress_addr);
        state.set_host(host.as_str(), description);
        let endpoint = Endpoint::new(host.as_str(), Interface::new("0", container.addr.into()));
        state.set_endpoint(host.as_str(), endpoint)?;
    }

    let [local, remote] = sides;
    for number in 0..unused_endpoints {
        let addr = Ipv4Addr::from_bits(FIRST_UNUSED.to_bits() + u32::from(number));
        let endpoint = Endpoint::new(
            remote.node.addr.to_string(),
            Interface::new("0", addr.into()),
        );
        state.set_endpoint(addr.to_string(), endpoint)?;
    }

    let interface = Interface::new("0", local.container.addr.into());
    let workload = Workload::new(Arc::clone(&local.container.netns), [interface]);
    state.set_workload(local.node.addr.to_string(), workload)
}

fn add_policy(
    state: &mut State,
    [client, server]: [&Side; 2],
    count: u16,
) -> Result<(), UpdateError> {
    if count == 0 {
        return Ok(());
    }

    let host = client.node.addr.to_string();
    let mut clients = AllowList::default();

    for number in 0..count {
        let name = format!("client{number}");
        let (id, addr) = match number {
            0 => (&host, client.container.addr),
            _ => (
                &name,
                Ipv4Addr::from_bits(FIRST_UNUSED.to_bits() + u32::from(number)),
            ),
        };

        state.set_service(name.as_str(), Service::new(&name));
        let endpoint = Endpoint::new(host.as_str(), Interface::new("0", addr.into()));
        state.set_endpoint(id.as_str(), endpoint.member_of(name.as_str()))?;
        for protocol in [Protocol::Tcp, Protocol::Udp] {
            let ports = Some(PortRange::single(protocol, PORT));
            clients.push(Permission {
                peer: name.clone(),
                ports,
            });
        }
    }

    // Only the server's node has this workload.
    let id = server.node.addr.to_string();
    let Some(mut workload) = state.workload(id.as_str()).cloned() else {
        return Ok(());
    };
    workload.access = Some(AccessPolicy::default().allow_from(clients));
    state.set_workload(id, workload)
}

fn failure(error: impl Display) -> BenchError {
    BenchError::Testbed {
        report: error.to_string(),
    }
}

const SUBNET: IpNet = IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(10, 0, 0, 0), 16));
const INGRESS_SUBNET: IpNet = IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(10, 255, 0, 0), 24));
const FIRST_UNUSED: Ipv4Addr = Ipv4Addr::new(10, 0, 128, 1);
