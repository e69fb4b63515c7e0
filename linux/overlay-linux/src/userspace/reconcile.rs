//! Brings the networks and ports of a [`UserPlane`] to a desired state.

use std::collections::BTreeMap;
use std::io;

use overlay_core::{Location, Network, PortId, Vni};

use super::{PacketSocket, UserPlane, UserPlaneError};
use crate::keeper::Kept;
use crate::link::Netlink;

/// Manages a [`UserPlane`]'s networks and ports declaratively, through [`reconcile`](Self::reconcile).
///
/// Each port's id must be the interface index of the host end of its task's veth pair. Virtual IPs
/// need no support here: as with kernel forwarding, they are
/// [rules](crate::nft::Ruleset::virtual_ips) in the client's namespace.
///
/// ```no_run
/// use overlay_core::{MacAddr, Network, PortId, Vni};
/// use overlay_linux::userspace::{UserPlane, UserPlaneConfig, UserPlaneNetworks};
///
/// let plane = UserPlane::start(UserPlaneConfig::default())?;
/// let mut networks = UserPlaneNetworks::default();
///
/// let mut web = Network::default();
/// web.add_local(PortId::new(12), MacAddr::new([2, 0, 0, 0, 0, 5]), [[10, 0, 1, 5].into()]);
/// web.add_remote([192, 0, 2, 2].into(), MacAddr::new([2, 0, 0, 0, 0, 6]), [[10, 0, 1, 6].into()]);
/// let report = networks.reconcile(&plane, [(Vni::new(4097)?, web)].into());
/// assert!(report.failed.is_empty());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Default)]
pub struct UserPlaneNetworks {
    networks: BTreeMap<Vni, Network>,
    /// The attached ports, each with the handle that keeps its socket open across a daemon restart.
    ports: BTreeMap<PortId, Kept>,
}

/// What [`UserPlaneNetworks::reconcile`] did.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct UserPlaneReport {
    /// The number of ports that were attached and of networks that were set.
    pub steps: usize,
    /// Failed steps with their networks. The next call tries them again.
    pub failed: Vec<(Vni, UserPlaneError)>,
}

impl UserPlaneNetworks {
    /// Sets the networks that have changed and attaches their ports. Removes other networks, with
    /// their keys and ports.
    ///
    /// If a change is rejected, the network keeps its old configuration, unless it should now be
    /// encrypted or has lost a port. In those cases it fails closed and forwards nothing.
    ///
    /// Call it in the namespace of the ports' interfaces, always with the same data plane. An
    /// encrypted network also needs [`UserPlane::set_keys`].
    pub fn reconcile(
        &mut self,
        plane: &UserPlane,
        desired: BTreeMap<Vni, Network>,
    ) -> UserPlaneReport {
        let mut desired_ports = BTreeMap::new();
        for (vni, network) in &desired {
            for port in ports(network) {
                desired_ports.insert(port, *vni);
            }
        }

        // Remove first, so that the ports of removed networks are free for other networks.
        for port in self.ports.keys() {
            if !desired_ports.contains_key(port) {
                plane.detach(*port);
            }
        }
        self.ports
            .retain(|port, _| desired_ports.contains_key(port));

        for vni in self.networks.keys() {
            if !desired.contains_key(vni) {
                plane.remove_network(*vni);
            }
        }
        self.networks.retain(|vni, _| desired.contains_key(vni));

        let mut report = UserPlaneReport::default();
        for (port, vni) in desired_ports {
            if self.ports.contains_key(&port) {
                continue;
            }

            match attach(plane, port) {
                Ok(kept) => {
                    self.ports.insert(port, kept);
                    report.steps += 1;
                }
                Err(error) => report.failed.push((vni, error)),
            }
        }

        self.set_networks(plane, desired, &mut report);
        report
    }

    /// Applies the changed networks in rounds. The data plane rejects a port that still belongs to
    /// another network, so rejected networks are retried until a round makes no progress.
    fn set_networks(
        &mut self,
        plane: &UserPlane,
        mut desired: BTreeMap<Vni, Network>,
        report: &mut UserPlaneReport,
    ) {
        desired.retain(|vni, network| self.networks.get(vni) != Some(network));

        while !desired.is_empty() {
            let mut refused = BTreeMap::new();
            let mut errors = Vec::new();
            let steps_before = report.steps;

            for (vni, network) in desired {
                match plane.set_network(vni, network.clone()) {
                    Ok(()) => {
                        self.networks.insert(vni, network);
                        report.steps += 1;
                    }
                    Err(error) => {
                        refused.insert(vni, network);
                        errors.push((vni, error));
                    }
                }
            }

            // Networks that swap ports block each other. Emptying them breaks the deadlock.
            let is_stuck = report.steps == steps_before;
            if is_stuck && !self.clear_unsafe_networks(plane, &refused) {
                report.failed.extend(errors);
                return;
            }

            desired = refused;
        }
    }

    /// Empties the rejected networks that should now be encrypted or have lost a port, and returns
    /// whether there were any.
    fn clear_unsafe_networks(
        &mut self,
        plane: &UserPlane,
        refused: &BTreeMap<Vni, Network>,
    ) -> bool {
        let mut has_cleared = false;
        for (vni, present) in &mut self.networks {
            let Some(desired) = refused.get(vni) else {
                continue;
            };

            // Already empty. Reporting that as progress would make `set_networks` loop forever.
            if *present == Network::default() {
                continue;
            }

            let has_lost_port =
                ports(present).any(|port| !ports(desired).any(|other| other == port));
            let lacks_encryption = desired.encrypted && !present.encrypted;
            let is_unsafe = has_lost_port || lacks_encryption;
            if is_unsafe && plane.set_network(*vni, Network::default()).is_ok() {
                *present = Network::default();
                has_cleared = true;
            }
        }

        has_cleared
    }
}

fn ports(network: &Network) -> impl Iterator<Item = PortId> {
    network
        .forwarding_table
        .values()
        .filter_map(|location| match location {
            Location::Port(port) => Some(*port),
            Location::Vtep(_) => None,
        })
}

fn attach(plane: &UserPlane, port: PortId) -> Result<Kept, UserPlaneError> {
    let (socket, kept) =
        open_socket(plane, port).map_err(|source| UserPlaneError::Attach { port, source })?;
    plane.attach(port, socket)?;
    Ok(kept)
}

/// Opens a port's socket, or takes over a kept one. The kernel does not reuse interface indexes, so
/// a kept socket is still bound to the right interface.
fn open_socket(plane: &UserPlane, port: PortId) -> io::Result<(PacketSocket, Kept)> {
    let interface_index = port.get();
    let (fd, kept) = plane.keeper.open(&format!("port {interface_index}"), || {
        Ok(PacketSocket::open(interface_index)?.fd)
    })?;

    let socket = PacketSocket {
        fd,
        interface_index,
        big_tcp: false,
    };
    Ok((socket.with_big_tcp(&Netlink::open()?), kept))
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddr};
    use std::os::fd::AsFd as _;

    use super::*;
    use crate::userspace::UserPlaneConfig;

    #[test]
    fn a_network_whose_update_was_refused_can_be_removed() {
        let (plane, mut current) = start();
        assert_eq!(current.reconcile(&plane, networks([(1, 0, 1450)])).steps, 1);
        let report = current.reconcile(&plane, networks([(1, 0, 60)]));
        assert!(
            matches!(report.failed[..], [(_, UserPlaneError::Network(_))]),
            "{report:?}"
        );
        let report = current.reconcile(&plane, networks([(2, 0, 1450)]));
        assert!(report.steps == 1 && report.failed.is_empty(), "{report:?}");
    }

    #[test]
    fn ports_move_between_networks_in_one_call() {
        let (plane, mut current) = start();
        current.reconcile(&plane, networks([(2, 0, 1450), (3, 1, 1450), (4, 2, 1450)]));
        for [a, b, c] in [[0, 1, 2], [1, 0, 2]] {
            let desired = networks([(1, a, 1450), (2, b, 1450), (3, c, 1450)]);
            assert!(current.reconcile(&plane, desired.clone()).failed.is_empty());
            assert_eq!(current.networks, desired);
        }
    }

    #[test]
    fn a_network_that_cannot_be_encrypted_forwards_nothing() {
        let (plane, mut current) = start();
        current.reconcile(&plane, networks([(1, 0, 1450)]));
        let mut invalid = networks([(1, 0, 60)]);
        for network in invalid.values_mut() {
            network.encrypted = true;
        }
        assert_eq!(current.reconcile(&plane, invalid).failed.len(), 1);
        assert!(current.networks.values().eq([&Network::default()]));
    }

    /// Three ports count as attached, so that no socket is opened.
    fn start() -> (UserPlane, UserPlaneNetworks) {
        let local = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let plane = UserPlane::start(UserPlaneConfig {
            local,
            ..UserPlaneConfig::default()
        })
        .unwrap();

        let ports = [0, 1, 2]
            .map(|port| {
                let kept = plane.keeper.keep("port", io::stdin().as_fd());
                (PortId::new(port), kept)
            })
            .into();
        (
            plane,
            UserPlaneNetworks {
                ports,
                ..UserPlaneNetworks::default()
            },
        )
    }

    /// Networks with one local task each: VNI, port and MTU.
    fn networks<const N: usize>(networks: [(u32, u32, u16); N]) -> BTreeMap<Vni, Network> {
        let networks = networks.map(|(vni, port, mtu)| {
            let mut network = Network::default();
            network.mtu = Some(mtu);
            network.add_local(PortId::new(port), [2, 0, 0, 0, 0, 1].into(), []);
            (Vni::new(vni).unwrap(), network)
        });
        networks.into()
    }
}
