//! Configures the user-space data plane: forwarding tables, keys and ports of the networks that this process forwards.
//!
//! ```text
//!   task ─ eth0 ═veth═ ve.… ─ AF_PACKET ─▶ UserPlane ─ UDP 4789 ─▶ other nodes
//!                                             ▲
//!   other nodes ─ UDP 4789 ─ tproxy, by VNI ─▶ socket at 4790
//! ```
//!
//! The kernel's VXLAN devices occupy port 4789 of the host. Arriving datagrams of these networks are passed to a second port
//! (`user_plane_rules`); between nodes only 4789 is used.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use nix::net::if_::if_nametoindex;
use overlay_core::{
    Location, Network, PortId, Vni,
    offload::VerifiedChecksum,
    seal::{Algorithm, KeyError, KeyId, SealKey, Session},
};
use overlay_linux::{
    link::Netlink,
    userspace::{PacketSocket, PortDevice, UserPlane, UserPlaneConfig, UserPlaneError, UserPlaneStats},
};
use swarm_state::{
    NetworkId,
    object::{Cipher, Keyring},
};

use super::{
    desired_state::{DataPlaneKind, DesiredState, Underlay},
    link_names::overlay_link_name,
    report::{DataPlaneFailure, FailedObject, SyncReport},
};

/// The user-space data plane, which starts when the first network needs it.
#[derive(Clone, Debug, Default)]
pub(super) struct UserPlaneHandle(Arc<Mutex<Lifecycle>>);

/// It starts only once per run of the daemon: a second one would use the nonces of encrypted networks again.
#[derive(Debug, Default)]
enum Lifecycle {
    #[default]
    NotStarted,
    Running(Arc<UserPlane>),
    Stopped,
}

impl UserPlaneHandle {
    /// Counters since the start; `None` if it does not run.
    pub(super) fn stats(&self) -> Option<UserPlaneStats> {
        let plane = self.lifecycle().plane()?;
        Some(plane.stats())
    }

    /// Stops it for good.
    pub(super) fn stop(&self) {
        *self.lifecycle() = Lifecycle::Stopped;
    }

    /// The data plane, started if it is needed; `None` if it is not, or has stopped.
    fn get_or_start(
        &self,
        needed: bool,
        start: impl FnOnce() -> Result<UserPlane, UserPlaneError>,
    ) -> Result<Option<Arc<UserPlane>>, UserPlaneError> {
        let mut lifecycle = self.lifecycle();
        if needed && matches!(*lifecycle, Lifecycle::NotStarted) {
            *lifecycle = Lifecycle::Running(Arc::new(start()?));
        }
        Ok(lifecycle.plane())
    }

    fn lifecycle(&self) -> MutexGuard<'_, Lifecycle> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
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

/// The networks of the user-space data plane.
#[derive(Debug)]
pub(super) struct UserNetworks {
    handle: UserPlaneHandle,
    current: UserPlaneState,
    session: Option<Session>,
}

/// Configuration of the user-space data plane.
#[derive(Debug, Default, Eq, PartialEq)]
struct UserPlaneState {
    networks: BTreeMap<Vni, Network>,
    keys: BTreeMap<Vni, Keyring>,
    /// The network of each port.
    ports: BTreeMap<PortId, Vni>,
}

impl UserNetworks {
    pub(super) fn new(handle: UserPlaneHandle) -> Self {
        Self { handle, current: UserPlaneState::default(), session: None }
    }

    /// Applies what has changed since the last call.
    pub(super) fn sync(&mut self, state: &DesiredState, report: &mut SyncReport) {
        let (Some(underlay), Some(session)) = (&state.underlay, state.seal_session) else { return };
        let needed = state.overlays.values().any(|network| network.is_in_user_space());
        let plane = match self.handle.get_or_start(needed, || start(underlay, session)) {
            Ok(Some(plane)) => plane,
            Ok(None) => return,
            Err(error) => {
                let reason = format!("cannot start the user-space data plane: {error}");
                return report.failures.push(DataPlaneFailure::of_node(reason));
            }
        };
        if self.session != Some(session) {
            if let Err(error) = begin_session(&plane, session) {
                let reason = format!("cannot begin a new session in encrypted networks: {error}");
                return report.failures.push(DataPlaneFailure::of_node(reason));
            }
            self.session = Some(session);
        }
        let changes = apply(&plane, &mut self.current, desired(state, underlay));
        report.steps += changes.steps;
        report.failures.extend(changes.failures.into_iter().map(|failure| {
            let network = state.overlays.iter().find(|(_, network)| network.vni == failure.vni);
            let object = network.map_or(FailedObject::Node, |(id, _)| FailedObject::Network(*id));
            DataPlaneFailure::new(object, failure.reason)
        }));
    }
}

/// Counters of the user-space data plane by name: packets by outcome, and dropped ones by reason.
pub(super) fn counters(stats: &UserPlaneStats) -> impl Iterator<Item = (String, u64)> {
    let ports = stats.ports.values();
    let kernel_drops: u64 = ports.clone().map(|port| port.kernel_drops).sum();
    let queue_full: u64 = ports.map(|port| port.queue_full).sum();
    let passed = [
        ("sent", stats.vtep.sent + stats.vtep.flooded),
        ("delivered", stats.vtep.delivered),
        ("answered", stats.vtep.replied),
        ("sealed", stats.seal.sealed),
        ("opened", stats.seal.opened),
        ("kernel_drops", stats.underlay.kernel_drops + kernel_drops),
        ("full", stats.underlay.queue_full + queue_full),
    ];
    let passed = passed.map(|(name, count)| (format!("user_plane_{name}"), count));
    let dropped =
        stats.vtep.drops().map(|(reason, count)| (counter_name("dropped", &reason.to_string()), count));
    let rejected = stats
        .seal
        .drops()
        .map(|(reason, count)| (counter_name("refused_seal", &format!("{reason:?}")), count));
    passed.into_iter().chain(dropped).chain(rejected)
}

fn counter_name(kind: &str, reason: &str) -> String {
    format!("user_plane_{kind}_{}", reason.to_lowercase().replace(' ', "_"))
}

/// The address of its socket: the port after that of VXLAN if the kernel's devices occupy the latter.
pub(super) const fn local_addr(underlay: &Underlay) -> SocketAddr {
    let port = if underlay.kernel_vxlan { underlay.port.wrapping_add(1) } else { underlay.port };
    SocketAddr::new(underlay.addr, port)
}

fn start(underlay: &Underlay, session: Session) -> Result<UserPlane, UserPlaneError> {
    let verify = if underlay.kernel_vxlan { VerifiedChecksum::Outer } else { VerifiedChecksum::Inner };
    UserPlane::start(UserPlaneConfig {
        local: local_addr(underlay),
        transparent: underlay.kernel_vxlan,
        remote_port: underlay.port,
        verify,
        session,
        ..UserPlaneConfig::default()
    })
}

/// Begins a session, unless it is the one in which the data plane started.
fn begin_session(plane: &UserPlane, session: Session) -> Result<(), UserPlaneError> {
    match plane.set_session(session) {
        Err(UserPlaneError::Session(error)) if error.current == session => Ok(()),
        result => result,
    }
}

fn desired(state: &DesiredState, underlay: &Underlay) -> UserPlaneState {
    let mut desired = UserPlaneState::default();
    for (id, network) in state.overlays.iter().filter(|(_, network)| network.is_in_user_space()) {
        let mut table = Network { mtu: Some(underlay.mtu_of(network)), ..Network::default() };
        for remote in network.remote.iter() {
            table.forwarding_table.insert(remote.mac, Location::Vtep(remote.vtep));
            table.neighbours.insert(remote.ip, remote.mac);
        }
        let ports = add_local_endpoints(&mut table, state, *id);
        desired.ports.extend(ports.into_iter().map(|port| (port, network.vni)));
        if let DataPlaneKind::User(Some(keys)) = &network.data_plane {
            table.encrypted = true;
            desired.keys.insert(network.vni, keys.clone());
        }
        desired.networks.insert(network.vni, table);
    }
    desired
}

/// Adds the local tasks of a network, each with a port that may only send from the task's own addresses.
fn add_local_endpoints(table: &mut Network, state: &DesiredState, network: NetworkId) -> BTreeSet<PortId> {
    let mut ports = BTreeSet::new();
    for (id, task) in &state.tasks {
        for link in state.interfaces(task).filter(|link| link.interface.network == network) {
            let device = overlay_link_name(link.index, *id);
            let Ok(index) = if_nametoindex(device.as_str()) else { continue };
            let port = PortId::new(index);
            let mac = link.interface.mac;
            let addresses = link.interface.addresses.iter().map(ipnet::IpNet::addr);
            table.forwarding_table.insert(mac, Location::Port(port));
            table.neighbours.extend(addresses.clone().map(|address| (address, mac)));
            table.allowed_sources.insert(port, addresses.collect());
            ports.insert(port);
        }
    }
    ports
}

/// Outcome of [`apply`].
#[derive(Debug, Default)]
struct Changes {
    steps: usize,
    failures: Vec<NetworkFailure>,
}

#[derive(Debug, Eq, PartialEq)]
struct NetworkFailure {
    vni: Vni,
    reason: String,
}

impl Changes {
    /// Counts a step; returns whether it succeeded.
    fn add<E: fmt::Display>(&mut self, vni: Vni, step: &str, result: Result<(), E>) -> bool {
        match result {
            Ok(()) => self.steps += 1,
            Err(ref error) => self.failures.push(NetworkFailure { vni, reason: format!("{step}: {error}") }),
        }
        result.is_ok()
    }
}

/// Changes the data plane from `current` to `desired`. Failed steps stay as they are in `current`.
fn apply(plane: &UserPlane, current: &mut UserPlaneState, desired: UserPlaneState) -> Changes {
    let mut changes = Changes::default();
    for port in current.ports.keys().filter(|port| !desired.ports.contains_key(port)) {
        plane.detach(*port);
    }
    let known: BTreeSet<&Vni> = current.networks.keys().chain(current.keys.keys()).collect();
    for vni in known.into_iter().filter(|vni| !desired.networks.contains_key(vni)) {
        plane.remove_network(*vni);
    }
    current.ports.retain(|port, _| desired.ports.contains_key(port));
    current.keys.retain(|vni, _| desired.keys.contains_key(vni));
    current.networks.retain(|vni, _| desired.networks.contains_key(vni));
    for (port, vni) in desired.ports {
        if current.ports.contains_key(&port) || changes.add(vni, "attach a port", attach(plane, port)) {
            current.ports.insert(port, vni);
        }
    }
    for (vni, keys) in desired.keys {
        if current.keys.get(&vni) != Some(&keys)
            && changes.add(vni, "set the keys", set_keys(plane, vni, &keys))
        {
            current.keys.insert(vni, keys);
        }
    }
    set_networks(plane, &mut current.networks, desired.networks, &mut changes);
    changes
}

fn attach(plane: &UserPlane, port: PortId) -> Result<(), String> {
    let socket = PacketSocket::open(port.get()).map_err(|error| error.to_string())?;
    let socket = socket.with_big_tcp(&Netlink::open().map_err(|error| error.to_string())?);
    plane.attach(port, PortDevice::Packet(socket)).map_err(|error| error.to_string())
}

fn set_keys(plane: &UserPlane, vni: Vni, seal: &Keyring) -> Result<(), String> {
    let keys = seal_keys(seal).map_err(|error| error.to_string())?;
    plane.set_keys(vni, KeyId::new(seal.active), keys).map_err(|error| error.to_string())
}

/// Sets the networks that have changed. The plane refuses a port that another network still has, so refused networks are
/// tried again after the others, until a round has no success.
fn set_networks(
    plane: &UserPlane,
    current: &mut BTreeMap<Vni, Network>,
    mut desired: BTreeMap<Vni, Network>,
    changes: &mut Changes,
) {
    desired.retain(|vni, network| current.get(vni) != Some(network));
    while !desired.is_empty() {
        let mut round = Changes::default();
        desired.retain(|vni, network| {
            let done = round.add(*vni, "set the forwarding table", plane.set_network(*vni, network.clone()));
            if done {
                current.insert(*vni, network.clone());
            }
            !done
        });
        changes.steps += round.steps;
        if round.steps == 0 {
            return changes.failures.extend(round.failures);
        }
    }
}

fn seal_keys(seal: &Keyring) -> Result<BTreeMap<KeyId, SealKey>, KeyError> {
    let algorithm = match seal.cipher {
        Cipher::Aes128Gcm => Algorithm::Aes128Gcm,
        Cipher::Aes256Gcm => Algorithm::Aes256Gcm,
        Cipher::ChaCha20Poly1305 => Algorithm::ChaCha20Poly1305,
    };
    let keys = seal.keys.iter();
    keys.map(|(id, secret)| Ok((KeyId::new(*id), SealKey::new(algorithm, &secret.0)?))).collect()
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn the_data_plane_starts_only_once() {
        let handle = UserPlaneHandle::default();
        assert!(handle.get_or_start(false, must_not_start).unwrap().is_none());
        assert!(handle.get_or_start(true, plane).unwrap().is_some());
        assert!(handle.get_or_start(true, must_not_start).unwrap().is_some());
        handle.stop();
        assert!(handle.get_or_start(true, must_not_start).unwrap().is_none(), "nonces would be used twice");
    }

    #[test]
    fn a_network_whose_update_was_refused_can_be_removed() {
        let (plane, mut current) = (plane().unwrap(), state([]));
        assert_eq!(apply(&plane, &mut current, state([(1, 0, 1450)])).steps, 1);
        let changes = apply(&plane, &mut current, state([(1, 0, 60)]));
        assert_eq!(changes.steps, 0);
        assert!(changes.failures[0].reason.contains("an MTU of 60 is below"), "{:?}", changes.failures);
        let changes = apply(&plane, &mut current, state([(2, 0, 1450)]));
        assert_eq!((changes.steps, changes.failures), (1, Vec::new()));
    }

    #[test]
    fn ports_move_between_networks_in_one_step() {
        let (plane, mut current) = (plane().unwrap(), state([]));
        apply(&plane, &mut current, state([(2, 0, 1450), (3, 1, 1450)]));
        let networks = [(1, 0, 1450), (2, 1, 1450), (3, 2, 1450)];
        assert_eq!(apply(&plane, &mut current, state(networks)).failures, []);
        assert_eq!(current, state(networks));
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

    /// Networks with one local task each: VNI, port and MTU. All ports exist already, so none is opened.
    fn state<const N: usize>(networks: [(u32, u32, u16); N]) -> UserPlaneState {
        let networks = networks.map(|(vni, port, mtu)| {
            let port = Location::Port(PortId::new(port));
            let forwarding_table = [([2, 0, 0, 0, 0, 1].into(), port)].into();
            (Vni::new(vni).unwrap(), Network { forwarding_table, mtu: Some(mtu), ..Network::default() })
        });
        let ports = [0, 1, 2].map(|port| (PortId::new(port), Vni::MAX)).into();
        UserPlaneState { networks: networks.into(), ports, ..UserPlaneState::default() }
    }
}
