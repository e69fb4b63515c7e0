//! Configures the user-space data plane: forwarding tables, keys and ports of the networks that
//! this process forwards.
//!
//! ```text
//!   task ─ eth0 ═veth═ ve.… ─ AF_PACKET ─▶ UserPlane ─ UDP 4789 ─▶ other nodes
//!                                             ▲
//!   other nodes ─ UDP 4789 ─ tproxy, by VNI ─▶ socket at 4790
//! ```
//!
//! The kernel's VXLAN devices occupy port 4789 of the host. Arriving datagrams of these networks
//! are passed to a second port (`user_plane_rules`); between nodes only 4789 is used.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use nix::net::if_::if_nametoindex;
use overlay_core::{
    Network, PortId, Vni,
    offload::VerifiedChecksum,
    seal::{Algorithm, KeyError, KeyId, SealKey, Session},
};
use overlay_linux::userspace::{
    UserPlane, UserPlaneConfig, UserPlaneError, UserPlaneNetworks, UserPlaneStats,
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

/// It starts only once per run of the daemon: a second one would use the nonces of encrypted
/// networks again.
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
    networks: UserPlaneNetworks,
    keys: BTreeMap<Vni, Keyring>,
    session: Option<Session>,
}

impl UserNetworks {
    pub(super) fn new(handle: UserPlaneHandle) -> Self {
        Self {
            handle,
            networks: UserPlaneNetworks::default(),
            keys: BTreeMap::new(),
            session: None,
        }
    }

    /// Applies what has changed since the last call.
    pub(super) fn sync(&mut self, state: &DesiredState, report: &mut SyncReport) {
        let (Some(underlay), Some(session)) = (&state.underlay, state.seal_session) else {
            return;
        };
        let needed = state
            .overlays
            .values()
            .any(|network| network.is_in_user_space());
        let plane = match self
            .handle
            .get_or_start(needed, || start(underlay, session))
        {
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
        self.sync_keys(&plane, state, report);
        let changes = self.networks.reconcile(&plane, desired(state, underlay));
        report.steps += changes.steps;
        report
            .failures
            .extend(changes.failed.into_iter().map(|(vni, error)| {
                let network = state
                    .overlays
                    .iter()
                    .find(|(_, network)| network.vni == vni);
                let object =
                    network.map_or(FailedObject::Node, |(id, _)| FailedObject::Network(*id));
                DataPlaneFailure::new(object, error)
            }));
    }

    fn sync_keys(&mut self, plane: &UserPlane, state: &DesiredState, report: &mut SyncReport) {
        let mut former = std::mem::take(&mut self.keys);
        for (id, network) in state
            .overlays
            .iter()
            .filter(|(_, network)| network.is_in_user_space())
        {
            let present = former.remove(&network.vni);
            let DataPlaneKind::User(Some(keys)) = &network.data_plane else {
                continue;
            };
            if present.as_ref() != Some(keys) {
                if let Err(error) = set_keys(plane, network.vni, keys) {
                    let reason = format!("cannot set the keys: {error}");
                    report
                        .failures
                        .push(DataPlaneFailure::new(FailedObject::Network(*id), reason));
                    self.keys.extend(present.map(|keys| (network.vni, keys)));
                    continue;
                }
                report.steps += 1;
            }
            self.keys.insert(network.vni, keys.clone());
        }
        // Removes the keys of former networks, including those that were never set.
        former.into_keys().for_each(|vni| plane.remove_network(vni));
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
    let dropped = stats
        .vtep
        .drops()
        .map(|(reason, count)| (counter_name("dropped", &reason.to_string()), count));
    let rejected = stats
        .seal
        .drops()
        .map(|(reason, count)| (counter_name("refused_seal", &format!("{reason:?}")), count));
    passed.into_iter().chain(dropped).chain(rejected)
}

fn counter_name(kind: &str, reason: &str) -> String {
    format!(
        "user_plane_{kind}_{}",
        reason.to_lowercase().replace(' ', "_")
    )
}

/// The address of its socket: the port after that of VXLAN if the kernel's devices occupy the
/// latter.
pub(super) const fn local_addr(underlay: &Underlay) -> SocketAddr {
    let port = if underlay.kernel_vxlan {
        underlay.port.wrapping_add(1)
    } else {
        underlay.port
    };
    SocketAddr::new(underlay.addr, port)
}

fn start(underlay: &Underlay, session: Session) -> Result<UserPlane, UserPlaneError> {
    let verify = if underlay.kernel_vxlan {
        VerifiedChecksum::Outer
    } else {
        VerifiedChecksum::Inner
    };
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

fn desired(state: &DesiredState, underlay: &Underlay) -> BTreeMap<Vni, Network> {
    let networks = state
        .overlays
        .iter()
        .filter(|(_, network)| network.is_in_user_space());
    let networks = networks.map(|(id, network)| {
        let encrypted = matches!(network.data_plane, DataPlaneKind::User(Some(_)));
        let mut table = Network {
            mtu: Some(underlay.mtu_of(network)),
            encrypted,
            ..Network::default()
        };
        network
            .remote
            .keys()
            .for_each(|remote| table.add_remote(remote.vtep, remote.mac, [remote.ip]));
        add_local_endpoints(&mut table, state, *id);
        (network.vni, table)
    });
    networks.collect()
}

fn add_local_endpoints(table: &mut Network, state: &DesiredState, network: NetworkId) {
    for (id, task) in &state.tasks {
        for link in state
            .interfaces(task)
            .filter(|link| link.interface.network == network)
        {
            let Ok(index) = if_nametoindex(overlay_link_name(link.index, *id).as_str()) else {
                continue;
            };
            let addresses = link.interface.addresses.iter().map(ipnet::IpNet::addr);
            table.add_local(PortId::new(index), link.interface.mac, addresses);
        }
    }
}

fn set_keys(plane: &UserPlane, vni: Vni, keys: &Keyring) -> Result<(), UserPlaneError> {
    plane.set_keys(vni, KeyId::new(keys.active), seal_keys(keys)?)
}

fn seal_keys(seal: &Keyring) -> Result<BTreeMap<KeyId, SealKey>, KeyError> {
    let algorithm = match seal.cipher {
        Cipher::Aes128Gcm => Algorithm::Aes128Gcm,
        Cipher::Aes256Gcm => Algorithm::Aes256Gcm,
        Cipher::ChaCha20Poly1305 => Algorithm::ChaCha20Poly1305,
    };
    let keys = seal.keys.iter();
    keys.map(|(id, secret)| Ok((KeyId::new(*id), SealKey::new(algorithm, &secret.0)?)))
        .collect()
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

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
