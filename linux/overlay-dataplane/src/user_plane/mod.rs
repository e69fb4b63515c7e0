//! Configures the user-space data plane: forwarding tables, keys and ports of the networks that
//! this process forwards.
//!
//! ```text
//!   workload ─ eth0 ═veth═ ve.… ─ AF_PACKET ─▶ UserPlane ─ UDP 4789 ─▶ other hosts
//!                                             ▲
//!   other hosts ─ UDP 4789 ─ tproxy, by VNI ─▶ socket at 4790
//! ```
//!
//! Kernel VXLAN devices occupy port 4789, so `user_plane_rules` steers incoming datagrams for these
//! networks to a second port. That one never appears on the wire, unlike the optional
//! [`GroPort`](crate::GroPort), whose datagrams end at the same socket.

mod gro_port;
pub(crate) mod seal_session;

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use overlay_core::{Network, PortId, Vni, offload::VerifiedChecksum, seal::Session};
use overlay_linux::{
    keeper::SocketKeeper,
    userspace::{UserPlane, UserPlaneConfig, UserPlaneError, UserPlaneNetworks, UserPlaneStats},
};

use self::gro_port::AppliedGroPort;
use crate::{
    DataPlaneFailure, FailedObject, Keyring, MacAddr, Report,
    kernel::{link_indexes::LinkIndexes, multicast},
    model::{
        link_names::{INGRESS_PORT, name, overlay_link_name},
        topology::{DataPlaneKind, DesiredState, IngressNetwork, Topology},
    },
};

/// The user-space data plane, which starts when the first network needs it.
#[derive(Clone, Debug, Default)]
pub(crate) struct UserPlaneHandle {
    lifecycle: Arc<Mutex<Lifecycle>>,
    keeper: SocketKeeper,
}

/// The user-space data plane is never restarted, because a second instance would reuse nonces.
#[derive(Debug, Default)]
enum Lifecycle {
    #[default]
    NotStarted,
    Running(Arc<UserPlane>),
    Stopped,
}

impl UserPlaneHandle {
    pub(crate) fn new(keeper: SocketKeeper) -> Self {
        Self {
            lifecycle: Arc::default(),
            keeper,
        }
    }

    /// Returns `None` unless the data plane is running.
    pub(crate) fn stats(&self) -> Option<UserPlaneStats> {
        let plane = self.lifecycle().plane()?;
        Some(plane.stats())
    }

    /// Stops the data plane permanently.
    pub(crate) fn stop(&self) {
        *self.lifecycle() = Lifecycle::Stopped;
    }

    /// Returns the running data plane, first starting it if it is needed and has never run.
    fn get_or_start(
        &self,
        is_needed: bool,
        start: impl FnOnce() -> Result<UserPlane, UserPlaneError>,
    ) -> Result<Option<Arc<UserPlane>>, UserPlaneError> {
        let mut lifecycle = self.lifecycle();
        if is_needed && matches!(*lifecycle, Lifecycle::NotStarted) {
            *lifecycle = Lifecycle::Running(Arc::new(start()?));
        }
        Ok(lifecycle.plane())
    }

    fn lifecycle(&self) -> MutexGuard<'_, Lifecycle> {
        self.lifecycle
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

impl Lifecycle {
    fn plane(&self) -> Option<Arc<UserPlane>> {
        match self {
            Self::Running(plane) => Some(Arc::clone(plane)),
            Self::NotStarted | Self::Stopped => None,
        }
    }
}

/// The configuration last applied to the user-space data plane.
#[derive(Debug)]
pub(crate) struct UserNetworks {
    handle: UserPlaneHandle,
    networks: UserPlaneNetworks,
    keys: BTreeMap<Vni, Keyring>,
    session: Option<Session>,
    /// The address from which the keys of sent datagrams are derived.
    sender: Option<IpAddr>,
    gro_port: AppliedGroPort,
}

impl UserNetworks {
    pub(crate) fn new(handle: UserPlaneHandle) -> Self {
        Self {
            handle,
            networks: UserPlaneNetworks::default(),
            keys: BTreeMap::new(),
            session: None,
            sender: None,
            gro_port: AppliedGroPort::default(),
        }
    }

    /// Applies what has changed since the last call.
    pub(crate) fn sync(
        &mut self,
        state: &DesiredState,
        indexes: &LinkIndexes,
        report: &mut Report,
    ) {
        let topology = &state.topology;
        let plane = match self.plane(topology) {
            Ok(Some(plane)) => plane,
            Ok(None) => return,
            Err(failure) => {
                report.failures.push(failure);
                return;
            }
        };

        // Set keys first, because an encrypted network drops packets until it has them.
        self.sync_keys(&plane, topology, report);
        self.gro_port.sync(&plane, topology, report);

        let outcome = self
            .networks
            .reconcile(&plane, forwarding_tables(state, indexes));
        report.changes += outcome.steps;
        for (vni, error) in outcome.failed {
            let object = match topology.networks().find(|(_, network)| network.vni == vni) {
                Some((id, _)) => FailedObject::Network(id.clone()),
                None => FailedObject::Host,
            };
            report.add_failure(object, error);
        }

        // Only now is it safe to read the packets that queued up in inherited sockets during a restart.
        plane.resume();
    }

    /// The running data plane in the desired session; `None` if none is needed or possible yet.
    fn plane(&mut self, topology: &Topology) -> Result<Option<Arc<UserPlane>>, DataPlaneFailure> {
        let Some(session) = topology.seal_session else {
            return Ok(None);
        };

        let is_needed = topology.user_space_networks().next().is_some();
        let plane = self
            .handle
            .get_or_start(is_needed, || start(topology, session, &self.handle.keeper))
            .map_err(|error| failure("cannot start the user-space data plane", error))?;

        if let Some(plane) = &plane
            && self.session != Some(session)
        {
            begin_session(plane, session).map_err(|error| {
                failure("cannot begin a new session in encrypted networks", error)
            })?;
            self.session = Some(session);
        }

        // Receivers derive the key from the source address that they see, which behind NAT is the
        // public VTEP.
        if let Some(plane) = &plane
            && self.sender != Some(topology.vtep)
        {
            plane
                .set_sender(topology.vtep)
                .map_err(|error| failure("cannot set the address in encrypted networks", error))?;
            self.sender = Some(topology.vtep);
        }

        Ok(plane)
    }

    fn sync_keys(&mut self, plane: &UserPlane, topology: &Topology, report: &mut Report) {
        let mut former = std::mem::take(&mut self.keys);

        for (id, network) in topology.user_space_networks() {
            let present = former.remove(&network.vni);
            let DataPlaneKind::User(Some(keys)) = &network.data_plane else {
                continue;
            };

            if present.as_ref() != Some(keys) {
                if let Err(error) = set_keys(plane, network.vni, keys) {
                    let reason = format!("cannot set the keys: {error}");
                    report.add_failure(FailedObject::Network(id.clone()), reason);

                    // The old keys are still in use, so the next pass will retry.
                    self.keys.extend(present.map(|keys| (network.vni, keys)));
                    continue;
                }
                report.changes += 1;
            }
            self.keys.insert(network.vni, keys.clone());
        }

        // Remove the networks that are gone. `reconcile` would miss one that has keys but never had a forwarding table.
        for vni in former.into_keys() {
            plane.remove_network(vni);
        }
    }
}

fn failure(part: &str, error: UserPlaneError) -> DataPlaneFailure {
    DataPlaneFailure::of_host(error).in_part(part)
}

fn start(
    topology: &Topology,
    session: Session,
    keeper: &SocketKeeper,
) -> Result<UserPlane, UserPlaneError> {
    let kernel_vxlan = topology.underlay.kernel_vxlan;
    let verify = if kernel_vxlan {
        VerifiedChecksum::Outer
    } else {
        VerifiedChecksum::Inner
    };

    let config = UserPlaneConfig {
        local: topology.user_plane_addr(),
        transparent: true,
        remote_port: topology.vxlan_port,
        gro_port: topology.valid_gro_port(),
        verify,
        session,
    };
    UserPlane::start_paused(config, keeper.clone())
}

/// Begins a session, unless it is the one in which the data plane started.
fn begin_session(plane: &UserPlane, session: Session) -> Result<(), UserPlaneError> {
    match plane.set_session(session) {
        Err(UserPlaneError::Session(error)) if error.current == session => Ok(()),
        result => result,
    }
}

fn set_keys(plane: &UserPlane, vni: Vni, keys: &Keyring) -> Result<(), UserPlaneError> {
    plane.set_keys(vni, keys.active(), keys.seal_keys()?)
}

fn forwarding_tables(state: &DesiredState, indexes: &LinkIndexes) -> BTreeMap<Vni, Network> {
    let topology = &state.topology;

    let mut tables = BTreeMap::new();
    for (id, network) in topology.user_space_networks() {
        let mut table = Network::default();
        table.mtu = Some(topology.mtu_of(network));
        table.flood = true;
        table.encrypted = network.is_encrypted();
        for remote in state.tables.remote_of(id).keys() {
            table.add_remote(remote.vtep, remote.mac, [remote.ip]);
        }
        tables.insert(network.vni, table);
    }

    add_local_workloads(&mut tables, topology, indexes);

    if let Some(ingress) = &topology.ingress
        && let Some(table) = tables.get_mut(&ingress.network.vni)
    {
        table.flood = false;
        add_hosts_of_mesh(table, topology, ingress, indexes);
    }

    tables
}

/// Gives each interface of a local workload a port in the table of its network.
fn add_local_workloads(
    tables: &mut BTreeMap<Vni, Network>,
    topology: &Topology,
    indexes: &LinkIndexes,
) {
    for workload in topology.workloads.values() {
        for link in topology.interfaces(workload) {
            // Networks that the kernel forwards have no table.
            let Some(table) = tables.get_mut(&link.network.vni) else {
                continue;
            };

            // If the link is missing, the report already says why.
            let name = overlay_link_name(&workload.netns, link.interface);
            let Some(index) = indexes.of(&name) else {
                continue;
            };

            let port = PortId::new(index);
            let mac = link.interface.mac;
            let addresses = multicast::with_link_local(link.interface.ips(), mac);
            table.add_local(port, mac, addresses);

            if workload.may_route() {
                table.routers.insert(port);
            }
            if workload.is_confined() {
                table.confined.insert(port);
            }
        }
    }
}

/// Adds the hosts to the ingress network's table, where they are endpoints too. A single port receives the frames for
/// this host and for all its workloads.
fn add_hosts_of_mesh(
    table: &mut Network,
    topology: &Topology,
    ingress: &IngressNetwork,
    indexes: &LinkIndexes,
) {
    // Hosts have permanent neighbour entries for each other. If ARP also found workloads, one of
    // them could address a "reply" to any other, because its source address selects the next hop.
    table.neighbours.clear();

    for peer in topology.peers.values() {
        if let Some(address) = peer.ingress_addr {
            table.add_remote(peer.vtep, MacAddr::from_ipv4(address), []);
        }
    }

    let Some(port) = indexes.of(&name(INGRESS_PORT)).map(PortId::new) else {
        return;
    };
    table.add_local(port, MacAddr::from_ipv4(ingress.address), []);
    for endpoint in topology
        .workloads
        .values()
        .filter_map(|workload| workload.ingress)
    {
        table.add_local(port, endpoint.request_mac, []);
    }

    // Skip the source check: only the host sends through this port, and its packets carry client
    // addresses.
    table.allowed_sources.remove(&port);
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use std::net::SocketAddr;

    use super::*;

    #[test]
    fn the_data_plane_starts_only_once() {
        let handle = UserPlaneHandle::default();
        assert!(
            handle
                .get_or_start(false, must_not_start)
                .unwrap()
                .is_none()
        );
        assert!(handle.get_or_start(true, plane).unwrap().is_some());
        assert!(handle.get_or_start(true, must_not_start).unwrap().is_some());
        handle.stop();
        assert!(
            handle.get_or_start(true, must_not_start).unwrap().is_none(),
            "nonces would be used twice"
        );
    }

    fn must_not_start() -> Result<UserPlane, UserPlaneError> {
        panic!("started")
    }

    fn plane() -> Result<UserPlane, UserPlaneError> {
        UserPlane::start(UserPlaneConfig {
            local: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
            ..UserPlaneConfig::default()
        })
    }
}
