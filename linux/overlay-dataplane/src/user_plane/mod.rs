//! Configures the user-space data plane, which runs the tunnels of some networks in this process.
//!
//! ```text
//!   switch ─ ov… ═veth═ ov…-u ─ AF_PACKET ─▶ the network's thread ─ UDP 4789 ─▶ other hosts
//!                                            ▲
//!   other hosts ─ UDP 4789 ─ tproxy, by VNI ─▶ the network's socket
//! ```
//!
//! Kernel VXLAN devices occupy port 4789, so rules [steer](crate::kernel::steering) incoming datagrams for these
//! networks to their sockets. They do the same at the optional [`GroPort`](crate::GroPort).

mod gro_port;
pub(crate) mod seal_session;
mod tables;

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use overlay_core::{Location, offload::VerifiedChecksum, seal::KeyError};
use overlay_linux::{
    keeper::SocketKeeper,
    userspace::{Keys, TunnelSockets, UserNetwork, UserPlane, UserPlaneError, UserPlaneStats},
};

use self::gro_port::GroSockets;
use crate::{
    FailedObject, NetworkId, Report, Vni,
    kernel::{link_indexes::LinkIndexes, steering},
    model::{
        link_names::{port_name, tunnel_of},
        topology::{DataPlaneKind, DesiredState, OverlayNetwork, Topology},
        touched::Touched,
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
    Running(Box<Running>),
    Stopped,
}

#[derive(Debug)]
struct Running {
    plane: UserPlane,
    gro_sockets: GroSockets,
    /// What the last sync has applied, apart from the `failed` networks.
    applied: Option<(DesiredState, LinkIndexes)>,
    /// The networks that could not be started, which every sync tries again.
    failed: BTreeSet<NetworkId>,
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
        Some(self.lifecycle().running()?.plane.stats())
    }

    /// See [`UserPlane::needs_new_session`].
    pub(crate) fn needs_new_session(&self) -> bool {
        let mut lifecycle = self.lifecycle();
        lifecycle
            .running()
            .is_some_and(|running| running.plane.needs_new_session())
    }

    /// Stops the data plane permanently.
    pub(crate) fn stop(&self) {
        *self.lifecycle() = Lifecycle::Stopped;
    }

    /// Applies what has changed since the last call.
    pub(crate) fn sync(&self, state: &DesiredState, indexes: &LinkIndexes, report: &mut Report) {
        let topology = &state.topology;
        let Some(session) = topology.seal_session else {
            return;
        };

        let mut lifecycle = self.lifecycle();
        if topology.user_space_networks().next().is_some() {
            lifecycle.start(|| UserPlane::new(topology.vtep, session, self.keeper.clone()));
        }
        let Some(running) = lifecycle.running() else {
            return;
        };

        // Receivers derive the key from the source address that they see, which behind NAT is the public VTEP.
        running.plane.set_sender(topology.vtep);
        running.plane.set_session(session);
        running.gro_sockets.sync(topology, &self.keeper, report);
        running.sync_networks(state, indexes, report);
    }

    fn lifecycle(&self) -> MutexGuard<'_, Lifecycle> {
        self.lifecycle
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

impl Lifecycle {
    fn start(&mut self, plane: impl FnOnce() -> UserPlane) {
        if matches!(self, Self::NotStarted) {
            *self = Self::Running(Box::new(Running::new(plane())));
        }
    }

    fn running(&mut self) -> Option<&mut Running> {
        match self {
            Self::Running(running) => Some(running),
            Self::NotStarted | Self::Stopped => None,
        }
    }
}

impl Running {
    fn new(plane: UserPlane) -> Self {
        Self {
            plane,
            gro_sockets: GroSockets::default(),
            applied: None,
            failed: BTreeSet::new(),
        }
    }

    fn sync_networks(&mut self, state: &DesiredState, indexes: &LinkIndexes, report: &mut Report) {
        let earlier = self.applied.replace((state.clone(), indexes.clone()));
        let before = earlier.as_ref().map(|(before, _)| before);
        let mut touched = match self.plane.failed_networks().next() {
            Some(_) => Touched::everything_between(before, state),
            None => indexes.touched_since(earlier.as_ref(), state),
        };
        touched.networks.append(&mut self.failed);

        let former = touched
            .networks
            .iter()
            .filter_map(|id| before?.topology.network(id));
        let mut unwanted: BTreeSet<Vni> = former.map(|network| network.vni).collect();

        for id in touched.networks {
            let topology = &state.topology;
            let network = topology
                .network(&id)
                .filter(|network| network.is_in_user_space());
            let Some((network, device)) = network.zip(tunnel_of(topology, &id)) else {
                continue;
            };

            // If the link is missing, the report already says why.
            let Some(port) = indexes.of(&port_name(&device)) else {
                continue;
            };
            match self.set_network(state, &id, network, port) {
                Ok(has_changed) => {
                    report.changes += usize::from(has_changed);
                    unwanted.remove(&network.vni);
                }
                Err(error) => {
                    report.add_failure(FailedObject::Network(id.clone()), error);
                    self.failed.insert(id);
                }
            }
        }
        self.plane.retain_networks(|vni| !unwanted.contains(&vni));
    }

    /// Returns whether anything has changed.
    fn set_network(
        &mut self,
        state: &DesiredState,
        id: &NetworkId,
        network: &OverlayNetwork,
        port: u32,
    ) -> Result<bool, UserPlaneError> {
        let table = tables::of_network(state, id, network);
        let gro_peers = state.topology.gro_peers();
        let vteps = table.forwarding_table.values().filter_map(|to| match to {
            Location::Vtep(vtep) => gro_peers.get(vtep).copied(),
            Location::Port(_) => None,
        });

        let desired = UserNetwork {
            sockets: sockets(&state.topology, network, port),
            gro_peers: vteps.collect(),
            table,
            keys: keys(network)?,
        };
        self.plane.set_network(network.vni, desired)
    }
}

fn sockets(topology: &Topology, network: &OverlayNetwork, port: u32) -> TunnelSockets {
    // Without the kernel's VXLAN, plain networks of other hosts end here, and those may omit the outer checksum.
    let verify = if topology.underlay.kernel_vxlan {
        VerifiedChecksum::Outer
    } else {
        VerifiedChecksum::Inner
    };

    TunnelSockets {
        port,
        listen: steering::socket_of(topology, network.vni),
        source: topology.underlay.addr,
        vxlan_port: topology.vxlan_port,
        gro_port: topology.valid_gro_port(),
        verify,
    }
}

fn keys(network: &OverlayNetwork) -> Result<Option<Keys>, KeyError> {
    let DataPlaneKind::User(Some(keyring)) = &network.data_plane else {
        return Ok(None);
    };
    Ok(Some(Keys {
        active: keyring.active(),
        accepted: keyring.seal_keys()?,
    }))
}

#[cfg(test)]
mod tests {
    use overlay_core::seal::Session;

    use super::*;

    #[test]
    fn the_data_plane_starts_only_once() {
        let plane = || {
            UserPlane::new(
                [192, 0, 2, 1].into(),
                Session::new(1),
                SocketKeeper::default(),
            )
        };
        let handle = UserPlaneHandle::default();
        handle.lifecycle().start(plane);
        assert!(handle.stats().is_some());

        handle.stop();
        handle.lifecycle().start(plane);
        assert!(handle.stats().is_none(), "nonces would be used twice");
    }
}
