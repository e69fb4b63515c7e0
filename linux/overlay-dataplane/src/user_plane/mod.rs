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
    DataPlaneFailure, FailedObject, Report,
    kernel::{link_indexes::LinkIndexes, steering},
    model::{
        link_names::{port_name, user_space_tunnels},
        topology::{DataPlaneKind, DesiredState, OverlayNetwork, Topology},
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
    Running(Box<(UserPlane, GroSockets)>),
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
        Some(self.lifecycle().running()?.0.stats())
    }

    /// See [`UserPlane::needs_new_session`].
    pub(crate) fn needs_new_session(&self) -> bool {
        let mut lifecycle = self.lifecycle();
        lifecycle
            .running()
            .is_some_and(|(plane, _)| plane.needs_new_session())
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
        let Some((plane, gro_sockets)) = lifecycle.running() else {
            return;
        };

        // Receivers derive the key from the source address that they see, which behind NAT is the public VTEP.
        plane.set_sender(topology.vtep);
        plane.set_session(session);
        gro_sockets.sync(topology, &self.keeper, report);
        sync_networks(plane, state, indexes, report);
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
            *self = Self::Running(Box::new((plane(), GroSockets::default())));
        }
    }

    fn running(&mut self) -> Option<&mut (UserPlane, GroSockets)> {
        match self {
            Self::Running(running) => Some(running),
            Self::NotStarted | Self::Stopped => None,
        }
    }
}

fn sync_networks(
    plane: &mut UserPlane,
    state: &DesiredState,
    indexes: &LinkIndexes,
    report: &mut Report,
) {
    let topology = &state.topology;
    let mut tables = tables::of_user_space_networks(state);
    let gro_peers = topology.gro_peers();

    let mut running = BTreeSet::new();
    for (id, network, device) in user_space_tunnels(topology) {
        // If the link is missing, the report already says why.
        let (Some(port), Some(table)) = (indexes.of(&port_name(&device)), tables.remove(id)) else {
            continue;
        };

        let vteps = table.forwarding_table.values().filter_map(|to| match to {
            Location::Vtep(vtep) => gro_peers.get(vtep).copied(),
            Location::Port(_) => None,
        });
        let gro_peers = vteps.collect();

        let outcome = keys(network)
            .map_err(UserPlaneError::from)
            .and_then(|keys| {
                let desired = UserNetwork {
                    sockets: sockets(topology, network, port),
                    table,
                    keys,
                    gro_peers,
                };
                plane.set_network(network.vni, desired)
            });
        match outcome {
            Ok(has_changed) => {
                report.changes += usize::from(has_changed);
                running.insert(network.vni);
            }
            Err(error) => {
                let failure = DataPlaneFailure::new(FailedObject::Network(id.clone()), error);
                report.failures.push(failure);
            }
        }
    }
    plane.retain_networks(|vni| running.contains(&vni));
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
