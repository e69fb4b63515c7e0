//! The virtual machines of this host.

use std::{io, net::IpAddr, sync::Arc};

use overlay_linux::link::{Interface, LinkError, LinkName, Netlink};

use super::{State, UpdateError};
use crate::{
    HostAccess, NetNs, Workload, WorkloadId,
    model::{
        topology::{Jail, LocalTap},
        underlay::is_reachable,
    },
};

impl State {
    /// Checks a virtual machine, and returns its router and its device.
    pub(super) fn router_of(
        &self,
        id: &WorkloadId,
        workload: &Workload,
        device: &LinkName,
        netns: Option<&Arc<NetNs>>,
    ) -> Result<(Arc<NetNs>, LocalTap), UpdateError> {
        let jail = netns.filter(|netns| **netns != self.host_netns);

        for (other_id, other) in &self.workloads {
            if other_id != id
                && let Some(tap) = &other.tap
                && is_same_device(tap, device, jail)
            {
                return Err(UpdateError::TapInUse {
                    device: device.clone(),
                    workload: other_id.clone(),
                });
            }
        }
        self.check_tap_interfaces(workload)?;
        if workload.host_access != HostAccess::GatewayOnly {
            return Err(UpdateError::TapHostAccess);
        }

        // A guest that stays on its device keeps its router, and with it its connections.
        if let Some(present) = self.workloads.get(id)
            && let Some(tap) = &present.tap
            && is_same_device(tap, device, jail)
        {
            return Ok((Arc::clone(&present.netns), tap.clone()));
        }

        let tap = self.find_tap(device, jail)?;
        Ok((self.open_router(workload, &tap)?, tap))
    }

    fn check_tap_interfaces(&self, workload: &Workload) -> Result<(), UpdateError> {
        let addresses: Vec<&[IpAddr]> = self.overlay_addresses(workload).collect();
        match addresses[..] {
            [only] if only.iter().any(IpAddr::is_ipv4) => Ok(()),
            _ => Err(UpdateError::TapInterfaces),
        }
    }

    /// The device of a new virtual machine, if it is usable.
    fn find_tap(
        &self,
        device: &LinkName,
        jail: Option<&Arc<NetNs>>,
    ) -> Result<LocalTap, UpdateError> {
        let device = device.clone();
        let netns = jail.unwrap_or(&self.host_netns);
        let Some(tap) = read(netns, |netlink| netlink.interface(device.as_str()))? else {
            return Err(UpdateError::UnknownDevice { device });
        };
        check_device(&tap)?;

        let mtu = u16::try_from(tap.mtu).unwrap_or(u16::MAX);
        let jail = jail
            .map(Jail::new)
            .transpose()
            .map_err(UpdateError::namespace)?;
        Ok(LocalTap { device, jail, mtu })
    }

    /// Reuses the router that a previous data plane left for this virtual machine, or creates one.
    fn open_router(&self, workload: &Workload, tap: &LocalTap) -> Result<Arc<NetNs>, UpdateError> {
        // A router holds its guest's connection state, so adopt it only if the addresses show the
        // same guest.
        if let Some(router) = self.pins.as_ref().and_then(|pins| pins.router(tap)) {
            let interfaces = read(&router, Netlink::interfaces)?;
            let mut present = interfaces.iter().flat_map(|interface| &interface.addresses);
            let own: Vec<&IpAddr> = self.overlay_addresses(workload).flatten().collect();
            if present.any(|net| own.contains(&&net.addr())) {
                return Ok(Arc::new(router));
            }
        }

        let router = NetNs::create().map_err(UpdateError::namespace)?;
        Ok(Arc::new(router))
    }

    /// The addresses of each interface that is not in the ingress network.
    fn overlay_addresses<'a>(&self, workload: &'a Workload) -> impl Iterator<Item = &'a [IpAddr]> {
        let overlays = workload.interfaces.iter().filter(|interface| {
            let state = self.networks.get(&interface.network);
            state.is_some_and(|state| !state.network.is_ingress())
        });
        overlays.map(|interface| interface.addresses.as_slice())
    }
}

/// Names are unique only within a namespace, so the namespace has to match too.
fn is_same_device(tap: &LocalTap, device: &LinkName, jail: Option<&Arc<NetNs>>) -> bool {
    tap.device == *device && tap.jail_netns() == jail
}

fn check_device(tap: &Interface) -> Result<(), UpdateError> {
    let device = tap.name.clone();

    // A TUN device is of the same kind, but has no MAC address.
    if tap.kind != "tun" || tap.mac.is_none() {
        return Err(UpdateError::NotATap { device });
    }

    // In an nftables rule, a trailing `*` would also match other devices.
    if device.as_str().ends_with('*') {
        return Err(UpdateError::TapName { device });
    }

    if let Some(master) = tap.master.clone() {
        return Err(UpdateError::TapHasMaster { device, master });
    }

    // Attaching a device cuts the host off from it, and one with an address may be the host's uplink.
    match tap
        .addresses
        .iter()
        .map(|address| address.addr())
        .find(is_reachable)
    {
        Some(addr) => Err(UpdateError::TapHasAddress { device, addr }),
        None => Ok(()),
    }
}

fn read<T>(
    netns: &NetNs,
    query: impl FnOnce(&Netlink) -> Result<T, LinkError>,
) -> Result<T, UpdateError> {
    Netlink::open_in(netns)
        .and_then(|netlink| query(&netlink).map_err(io::Error::other))
        .map_err(UpdateError::namespace)
}
