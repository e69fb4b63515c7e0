//! Brings the networks and ports of a [`UserPlane`] to a desired state.

use std::collections::BTreeMap;

use overlay_core::{Location, Network, PortId, Vni};

use super::{PacketSocket, PortDevice, UserPlane, UserPlaneError};
use crate::link::Netlink;

/// The networks of a [`UserPlane`], as [`reconcile`](Self::reconcile) has set them.
///
/// The number of each port is the index of the interface that leads to its task: one end of a veth
/// pair. Virtual IPs need nothing here. As with the kernel's data plane, they are
/// [rules](crate::nft::Ruleset::virtual_ips) in the client's namespace.
///
/// ```no_run
/// use overlay_core::{MacAddr, Network, PortId, Vni};
/// use overlay_linux::userspace::{UserPlane, UserPlaneConfig, UserPlaneNetworks};
///
/// let (plane, mut networks) = (UserPlane::start(UserPlaneConfig::default())?, UserPlaneNetworks::default());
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
    /// The network of each attached port.
    ports: BTreeMap<PortId, Vni>,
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
    /// If a change is refused, the network stays as it is. But it forwards nothing if it should now
    /// be encrypted or has lost a port.
    ///
    /// Call it in the namespace of the ports' interfaces, always with the same data plane. An
    /// encrypted network also needs [`UserPlane::set_keys`].
    pub fn reconcile(
        &mut self,
        plane: &UserPlane,
        desired: BTreeMap<Vni, Network>,
    ) -> UserPlaneReport {
        let ports = desired
            .iter()
            .flat_map(|(vni, network)| ports(network).map(|port| (port, *vni)));
        let ports: BTreeMap<PortId, Vni> = ports.collect();
        self.ports
            .keys()
            .filter(|port| !ports.contains_key(port))
            .for_each(|port| plane.detach(*port));
        self.ports.retain(|port, _| ports.contains_key(port));
        self.networks
            .keys()
            .filter(|vni| !desired.contains_key(vni))
            .for_each(|vni| plane.remove_network(*vni));
        self.networks.retain(|vni, _| desired.contains_key(vni));
        let mut report = UserPlaneReport::default();
        for (port, vni) in ports {
            if self.ports.contains_key(&port) || report.add(vni, attach(plane, port)) {
                self.ports.insert(port, vni);
            }
        }
        self.set_networks(plane, desired, &mut report);
        report
    }

    /// The plane refuses a port that another network still has. So refused networks are tried again
    /// after the others, until a round has no success.
    fn set_networks(
        &mut self,
        plane: &UserPlane,
        mut desired: BTreeMap<Vni, Network>,
        report: &mut UserPlaneReport,
    ) {
        desired.retain(|vni, network| self.networks.get(vni) != Some(network));
        while !desired.is_empty() {
            let mut round = UserPlaneReport::default();
            desired.retain(|vni, network| {
                let is_set = round.add(*vni, plane.set_network(*vni, network.clone()));
                if is_set {
                    self.networks.insert(*vni, network.clone());
                }
                !is_set
            });
            report.steps += round.steps;
            if round.steps == 0 && !self.clear_unsafe_networks(plane, &desired) {
                return report.failed.extend(round.failed);
            }
        }
    }

    /// Empties the refused networks that should now be encrypted or have lost a port. Returns
    /// whether there was one.
    fn clear_unsafe_networks(
        &mut self,
        plane: &UserPlane,
        refused: &BTreeMap<Vni, Network>,
    ) -> bool {
        let mut has_cleared = false;
        for (vni, present) in self
            .networks
            .iter_mut()
            .filter(|(_, present)| **present != Network::default())
        {
            let Some(desired) = refused.get(vni) else {
                continue;
            };
            let has_lost_port =
                ports(present).any(|port| !ports(desired).any(|other| other == port));
            if (has_lost_port || desired.encrypted && !present.encrypted)
                && plane.set_network(*vni, Network::default()).is_ok()
            {
                (*present, has_cleared) = (Network::default(), true);
            }
        }
        has_cleared
    }
}

impl UserPlaneReport {
    /// Counts a step; returns whether it succeeded.
    fn add(&mut self, vni: Vni, result: Result<(), UserPlaneError>) -> bool {
        let succeeded = result.is_ok();
        self.steps += usize::from(succeeded);
        self.failed.extend(result.err().map(|error| (vni, error)));
        succeeded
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

fn attach(plane: &UserPlane, port: PortId) -> Result<(), UserPlaneError> {
    let socket = PacketSocket::open(port.get())
        .and_then(|socket| Ok(socket.with_big_tcp(&Netlink::open()?)));
    let socket = socket.map_err(|source| UserPlaneError::Attach { port, source })?;
    plane.attach(port, PortDevice::Packet(socket))
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddr};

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
        invalid
            .values_mut()
            .for_each(|network| network.encrypted = true);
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
        let ports = [0, 1, 2].map(|port| (PortId::new(port), Vni::MAX)).into();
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
            let mut network = Network {
                mtu: Some(mtu),
                ..Network::default()
            };
            network.add_local(PortId::new(port), [2, 0, 0, 0, 0, 1].into(), []);
            (Vni::new(vni).unwrap(), network)
        });
        networks.into()
    }
}
