//! Our kernel data plane, as `overlay-dataplane` sets it up on a node: with the source guard, the
//! rest of the isolation boundary, and the NAT rules in the container's namespace.

use std::{fmt::Display, net::Ipv4Addr, sync::Arc};

use ipnet::{IpNet, Ipv4Net};
use overlay_dataplane::{
    AccessPolicy, AllowList, Config, DataPlane, Endpoint, Host, Interface, Network, Permission,
    PortRange, Protocol, Service, State, UpdateError, Vni, Workload,
};
use swarm_client::system_error::Context as _;

use crate::error::BenchError;
use crate::load::server_address;
use crate::process::NFT;
use crate::testbed::{Side, Testbed, TestbedConfig, UnusedEntries, vni};

/// Builds the testbed.
///
/// # Errors
///
/// The kernel refused.
pub(super) fn plain(config: &TestbedConfig) -> Result<Testbed, BenchError> {
    build(config, UnusedEntries::default(), 0)
}

/// Builds the testbed without the table that holds access policies and counts connections for the
/// map. Comparing with it shows what these features cost a service that has no policy.
///
/// # Errors
///
/// `nft` is not installed, or the kernel rejected a change.
pub(super) fn without_access_table(config: &TestbedConfig) -> Result<Testbed, BenchError> {
    let testbed = plain(config)?;
    let containers = [&testbed.client, &testbed.server];
    for netns in testbed.namespaces.iter().chain(containers) {
        NFT.run(netns, &["delete table inet swarm-access"])?;
    }
    Ok(testbed)
}

/// Builds the testbed with 10 000 unused endpoints on the other node.
///
/// # Errors
///
/// The kernel refused.
pub(super) fn many_forwarding_entries(config: &TestbedConfig) -> Result<Testbed, BenchError> {
    let unused = UnusedEntries {
        forwarding_entries: 10_000,
        networks: 0,
    };
    build(config, unused, 0)
}

/// Builds the testbed with 255 unused networks.
///
/// # Errors
///
/// The kernel refused.
pub(super) fn many_networks(config: &TestbedConfig) -> Result<Testbed, BenchError> {
    let unused = UnusedEntries {
        forwarding_entries: 0,
        networks: 255,
    };
    build(config, unused, 0)
}

/// Builds the testbed with a policy that allows the client's service on the port of the tests.
///
/// # Errors
///
/// The kernel refused.
pub(super) fn one_allowed_client(config: &TestbedConfig) -> Result<Testbed, BenchError> {
    build(config, UnusedEntries::default(), 1)
}

/// The same with 999 further allowed services, which have one endpoint each.
///
/// # Errors
///
/// The kernel refused.
pub(super) fn many_allowed_clients(config: &TestbedConfig) -> Result<Testbed, BenchError> {
    build(config, UnusedEntries::default(), 1000)
}

/// Without `allowed_clients` there is no policy.
fn build(
    config: &TestbedConfig,
    unused: UnusedEntries,
    allowed_clients: u16,
) -> Result<Testbed, BenchError> {
    let sides = config.create_sides()?;
    let vnis = (0..=unused.networks)
        .map(vni)
        .collect::<Result<Vec<_>, _>>()?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .context("start a runtime")?;

    let [a, b] = &sides;
    for (local, remote) in [(a, b), (b, a)] {
        let name = local.node.addr.to_string();
        let settings = Config::new(
            name.as_str(),
            local.node.addr.into(),
            config.dir.join(&name),
        );
        let started = local.node.netns.run(|| DataPlane::start(settings));
        let plane = started.context("enter a node")?.map_err(failure)?;

        plane
            .update(|state| describe(state, [local, remote], &vnis, unused.forwarding_entries))
            .map_err(failure)?;
        if allowed_clients > 0 {
            plane
                .update(|state| add_policy(state, [a, b], allowed_clients))
                .map_err(failure)?;
        }
        runtime.block_on(plane.sync()).check().map_err(failure)?;

        // The kernel keeps forwarding without it.
        runtime.block_on(plane.stop());
    }
    Ok(Testbed::between_containers(sides))
}

/// The containers are in the first network.
fn describe(
    state: &mut State,
    sides: [&Side; 2],
    vnis: &[Vni],
    unused_endpoints: u16,
) -> Result<(), UpdateError> {
    for (index, vni) in vnis.iter().enumerate() {
        state.set_network(index.to_string(), Network::new(*vni, SUBNET))?;
    }

    for Side { node, container } in sides {
        let host = node.addr.to_string();
        state.set_host(host.as_str(), Host::new(node.addr.into()));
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
    let host = client.node.addr.to_string();
    let ports = Some(PortRange::single(
        Protocol::Tcp,
        server_address(server.container.addr).port(),
    ));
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
        clients.push(Permission { peer: name, ports });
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
const FIRST_UNUSED: Ipv4Addr = Ipv4Addr::new(10, 0, 128, 1);
