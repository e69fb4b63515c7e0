//! Checks in scratch namespaces that the kernel accepts everything that a data plane programs.

use std::{
    error::Error,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::Arc,
    time::Duration,
};

use ipnet::IpNet;
use overlay_core::seal::Session;
use overlay_linux::link::{Desired, Link, Netlink, NetnsLink, Ownership};

use crate::{
    DataPlaneFailure, Endpoint, Forwarding, Host, HostProfile, Interface, NetNs, Network, Protocol,
    PublishOn, PublishedPort, Service, State, UpdateError, Vni, Workload,
    driver::reconciler::Reconciler,
    kernel::{host::routes::RouteCache, port_history::PortHistory, underlay},
    model::{
        gateway::{GatewayAddresses, GatewayBridge},
        link_names::name,
        topology::DesiredState,
        underlay::Underlay,
    },
    user_plane::UserPlaneHandle,
};

/// Tests whether the kernel supports everything that a data plane needs.
///
/// The test configures a sample host, with workloads, published ports, VIPs and several kinds of
/// network, in scratch namespaces that are deleted afterwards.
///
/// Requires the same [capabilities](crate::check_privileges) as a data plane.
///
/// # Errors
///
/// Returns the links, sysctls and nf_tables rules that the kernel rejected.
pub fn check_kernel() -> Result<(), Vec<DataPlaneFailure>> {
    match program_example() {
        Ok(failures) if failures.is_empty() => Ok(()),
        Ok(failures) => Err(failures),
        Err(failure) => Err(vec![failure]),
    }
}

fn program_example() -> Result<Vec<DataPlaneFailure>, DataPlaneFailure> {
    let host = create_netns()?;
    let workload = create_netns()?;
    let neighbour = create_netns()?;
    create_uplink(&host, &neighbour).map_err(|error| failure("veth", error))?;

    // The example has a user-space network. Stop its thread, whose sockets would keep the scratch namespace alive.
    let programmed = host.run(|| {
        let user_plane = UserPlaneHandle::default();
        let failures = program_host(workload, &user_plane);
        user_plane.stop();
        failures
    });
    programmed.map_err(|error| failure("network namespace", error))?
}

/// Programs the namespace of the calling thread.
fn program_host(
    workload: Arc<NetNs>,
    user_plane: &UserPlaneHandle,
) -> Result<Vec<DataPlaneFailure>, DataPlaneFailure> {
    let mut state = example_state(Arc::clone(&workload)).map_err(example_failure)?;
    let underlay = Underlay::read(
        host_addr(1),
        underlay::KernelFeatures::probe(),
        &mut RouteCache::default(),
    )
    .map_err(DataPlaneFailure::of_host)?;
    let mut reconciler =
        Reconciler::new(user_plane.clone(), Arc::default(), PortHistory::default());

    // Two workloads that publish ports from one namespace need extra rules, so cover those too.
    let mut second = Workload::new(workload, []);
    second
        .host_ports
        .push(PublishedPort::new(Protocol::Udp, 9002, 53));
    state
        .set_workload("second", second)
        .map_err(|error| example_failure(error.into()))?;

    Ok(reconciler.sync(desired_state(&state, &underlay)).failures)
}

fn desired_state(state: &State, underlay: &Underlay) -> DesiredState {
    let session = Session::at(Duration::from_secs(1), 1);
    DesiredState {
        topology: Arc::new(state.topology(underlay.clone(), Some(session))),
        tables: state.tables(),
    }
}

/// Unwraps the error of a namespace, because the remedy depends on whether a permission is missing.
fn example_failure(error: Box<dyn Error + Send + Sync>) -> DataPlaneFailure {
    match error.downcast().map(|error| *error) {
        Ok(UpdateError::Namespace { error }) => failure("network namespace", error),
        Ok(error) => failure("example", error),
        Err(error) => failure("example", error),
    }
}

fn failure(part: &str, error: impl Into<Box<dyn Error + Send + Sync>>) -> DataPlaneFailure {
    DataPlaneFailure::of_host(error).in_part(part)
}

pub(crate) fn create_netns() -> Result<Arc<NetNs>, DataPlaneFailure> {
    let netns = NetNs::create().map_err(|error| failure("network namespace", error))?;
    Ok(Arc::new(netns))
}

/// Creates the host's uplink, a veth pair that lasts as long as the neighbour's namespace.
pub(crate) fn create_uplink(
    host: &NetNs,
    neighbour: &Arc<NetNs>,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let peer = NetnsLink::new(Arc::clone(neighbour), name("eth0"));
    let link = Link::veth(peer).with_address(IpNet::new(host_addr(1), 24)?);
    let mut desired = Desired::default();
    desired.links.insert(name("eth1"), link);

    let report = Netlink::open_in(host)?.reconcile(&Ownership::new("uplink"), &desired)?;
    match report.failed.into_iter().next() {
        Some((_, error)) => Err(error.into()),
        None => Ok(()),
    }
}

/// Describes two hosts, each running one member of a service that spans three overlay networks.
pub(crate) fn example_state(netns: Arc<NetNs>) -> Result<State, Box<dyn Error + Send + Sync>> {
    let gateway = GatewayAddresses::new(GatewayBridge::DEFAULT_ADDRESS, &[]);
    let own_netns = NetNs::current()?;
    let mut state = State::new("1".into(), own_netns, underlay::supports_ipv6(), gateway);

    let mut service = Service::new("web")
        .with_port(Protocol::Tcp, 8080, 80)
        .with_port(Protocol::Udp, 53, 53);
    service.publish_on = Some(PublishOn {
        interfaces: ["eth1".to_owned()].into(),
        networks: ["192.0.2.0/24".parse()?, "fd99::/64".parse()?].into(),
    });
    for number in 0..=3 {
        state.set_network(number.to_string(), example_network(number)?)?;
        service
            .vips
            .insert(number.to_string().into(), addresses(number, 100));
    }
    state.set_service("web", service);

    for number in [1, 2] {
        let mut host = Host::new(host_addr(number)).with_ingress_addr([10, 0, 0, number].into());
        host.profile = HostProfile {
            ipv6: true,
            has_ipv6_address: true,
            ..HostProfile::default()
        };
        state.set_host(number.to_string(), host);

        for interface in example_interfaces(number) {
            let endpoint = Endpoint::new(number.to_string(), interface).member_of("web");
            state.set_endpoint(format!("web-{number}"), endpoint)?;
        }
    }

    let mut workload = Workload::new(netns, example_interfaces(1));
    workload
        .host_ports
        .push(PublishedPort::new(Protocol::Tcp, 9001, 80));
    state.set_workload("web-1", workload)?;

    state.finish_update();
    Ok(state)
}

/// Network 0 is the ingress network. The others are forwarded in different ways.
fn example_network(number: u8) -> Result<Network, Box<dyn Error + Send + Sync>> {
    let vni = Vni::new(4096 + u32::from(number))?;
    let ipv4 = format!("10.0.{number}.0/24").parse()?;

    let mut network = match number {
        0 => Network::ingress(vni, ipv4),
        _ => Network::new(vni, ipv4),
    };
    network.subnets.push(format!("fd00:{number}::/64").parse()?);
    if number == 3 {
        network.forwarding = Forwarding::UserSpace;
    }
    Ok(network)
}

/// The interfaces of the workload on a host.
pub(crate) fn example_interfaces(host: u8) -> Vec<Interface> {
    let mut interfaces = Vec::new();
    for network in 0..=3 {
        let ipv4 = Ipv4Addr::new(10, 0, network, 10 + host);
        let mut interface = Interface::new(network.to_string(), ipv4.into());
        interface.addresses = addresses(network, 10 + host);
        interfaces.push(interface);
    }
    interfaces
}

fn addresses(network: u8, last: u8) -> Vec<IpAddr> {
    let ipv4 = Ipv4Addr::new(10, 0, network, last);
    let ipv6 = Ipv6Addr::new(0xfd00, network.into(), 0, 0, 0, 0, 0, last.into());
    vec![ipv4.into(), ipv6.into()]
}

pub(crate) fn host_addr(host: u8) -> IpAddr {
    IpAddr::from([192, 0, 2, host])
}
