//! Adds the router configuration to a virtual machine's namespace, once the reconciler has set it
//! up as a workload.

use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error,
    net::IpAddr,
};

use ipnet::IpNet;
use overlay_linux::{
    link::{Change, LinkName, Netlink, Op},
    nft::Nft,
};

use super::{
    Guest, LocalTap, Pins, jail, pins, routing,
    rules::{self, LinkIndexes, LinkSenders},
};
use crate::{
    DataPlaneFailure, FailedObject, Report, WorkloadId,
    kernel::{host::link_index, workload_sysctls},
    model::{
        link_names::{GUEST_LINK, name},
        topology::{DesiredState, LocalWorkload, OverlayNetwork, Topology},
    },
};

/// Configures the routers and caches what was applied.
#[derive(Debug)]
pub(crate) struct Routers {
    pins: Pins,
    applied: BTreeMap<WorkloadId, AppliedRouter>,
    /// The devices that may have files in `pins`. `None` if the directory has to be read.
    pinned: Option<BTreeSet<String>>,
    /// Whether a failed mount was logged.
    has_warned: bool,
}

#[derive(Debug)]
struct AppliedRouter {
    workload: LocalWorkload,
    network: OverlayNetwork,
    ipv6_neighbours: BTreeSet<IpAddr>,
    senders: Option<LinkSenders>,
}

impl Routers {
    pub(crate) fn new(pins: Pins) -> Self {
        Self {
            pins,
            applied: BTreeMap::new(),
            pinned: None,
            has_warned: false,
        }
    }

    /// Makes the next pass compare all routers with the kernel.
    pub(crate) fn forget(&mut self) {
        self.applied.clear();
        self.pinned = None;
    }

    /// Releases the devices that are no longer described. This must happen before their rules are
    /// removed, because a device that is still up would expose the host to its guest.
    pub(crate) fn release_unused(&mut self, topology: &Topology) {
        let devices: BTreeSet<String> = topology
            .workloads
            .values()
            .filter_map(|workload| workload.tap.as_ref().map(pins::key))
            .collect();

        if !self
            .pinned
            .as_ref()
            .is_some_and(|pinned| pinned.is_subset(&devices))
        {
            for error in self.pins.release_except(&devices) {
                tracing::warn!(%error, "cannot clean up after a virtual machine");
            }
        }
        self.pinned = Some(devices);
    }

    /// Configures the routers whose links exist, and adds their failures to the report.
    pub(crate) fn sync(&mut self, state: &DesiredState, report: &mut Report) {
        let mut known = std::mem::take(&mut self.applied);

        for (id, workload) in &state.topology.workloads {
            let Some(tap) = &workload.tap else {
                continue;
            };

            match self.sync_router(state, workload, tap, known.remove(id), report) {
                Ok(Some(applied)) => drop(self.applied.insert(id.clone(), applied)),
                Ok(None) => {}
                Err(error) => {
                    let failure = DataPlaneFailure::new(FailedObject::Workload(id.clone()), error);
                    let part = format!("TAP device {}", tap.device);
                    report.failures.push(failure.in_part(&part));
                }
            }
        }
        report.find_incomplete_workloads(&state.topology);
    }

    /// Returns `None` if the guest's network was removed.
    fn sync_router(
        &mut self,
        state: &DesiredState,
        workload: &LocalWorkload,
        tap: &LocalTap,
        known: Option<AppliedRouter>,
        report: &mut Report,
    ) -> Result<Option<AppliedRouter>, Box<dyn Error + Send + Sync>> {
        let Some(link) = state.topology.interfaces(workload).next() else {
            return Ok(None);
        };
        let namespace = state.topology.namespaces.get(&workload.netns.inode());
        let guest = Guest {
            addresses: &link.interface.addresses,
            overlay_link: &link.interface.name,
            gateway_link: namespace
                .filter(|namespace| namespace.is_on_gateway_bridge())
                .map(|namespace| &namespace.gateway_interface),
            dns_addr: workload.dns_addr,
            is_audited: workload.audited_access.allow_from.is_some(),
        };
        let members = state.tables.members.get(&link.interface.network);
        let senders = LinkSenders::new(&workload.access, members);

        // If any input has changed, forget the cached router and configure it from the start.
        let known = known.filter(|known| {
            known.workload == *workload
                && known.network == *link.network
                && known.senders == senders
        });

        if known.is_none() {
            // The pins come first, because they are how the jail is found and cleaned up later.
            self.pin(tap, workload);
            report.changes += restore_mtu(tap, workload)?;
            if let Some(netns) = tap.jail_netns() {
                report.changes += jail::connect(netns, &tap.device, workload)?;
            }
        }

        let ipv6_neighbours = routing::ipv6_neighbours(state, &link.interface.network, guest);
        if known.as_ref().map(|known| &known.ipv6_neighbours) != Some(&ipv6_neighbours) {
            let netlink = Netlink::open_in(&workload.netns)?;
            report.changes += netlink.set_proxied_addresses(&name(GUEST_LINK), &ipv6_neighbours)?;
        }

        if known.is_none() {
            report.changes += workload
                .netns
                .run(|| configure(guest, senders.as_ref()))??;

            // A host-wide failure may mean that the boundary is missing, so do not let the guest in
            // yet.
            let may_expose_host = tap.jail.is_none() && report.host_failure().is_some();
            if may_expose_host && !Netlink::open()?.is_up(&tap.device)? {
                return Err("left down until the rules that protect the host are in place".into());
            }
            self.pins.set_up(tap)?;
        }

        Ok(Some(AppliedRouter {
            workload: workload.clone(),
            network: link.network.clone(),
            ipv6_neighbours,
            senders,
        }))
    }

    /// Pins the router if possible. Without permission to mount, guests still work while this
    /// process runs.
    fn pin(&mut self, tap: &LocalTap, workload: &LocalWorkload) {
        if let Err(error) = self.pins.pin(tap, &workload.netns)
            && !self.has_warned
        {
            tracing::warn!(device = %tap.device, %error, "cannot mount the router of a virtual machine; its traffic stops while this process restarts");
            self.has_warned = true;
        }
    }
}

/// Raises the MTU of the link to the guest if it was lowered, and returns the number of changes.
///
/// This is not part of the desired link, because the VMM may lower the TAP device's MTU at any time,
/// and the kernel rejects a larger one for the macvlan.
fn restore_mtu(
    tap: &LocalTap,
    workload: &LocalWorkload,
) -> Result<usize, Box<dyn Error + Send + Sync>> {
    let router = Netlink::open_in(&workload.netns)?;
    let link = router.interface(GUEST_LINK)?;
    let Some(link) = link.filter(|link| link.mtu < u32::from(tap.mtu)) else {
        return Ok(0);
    };

    let outside = match tap.jail_netns() {
        Some(jail) => Netlink::open_in(jail)?,
        None => Netlink::open()?,
    };
    let device = outside.interface(tap.device.as_str())?;
    let Some(device) = device.filter(|device| device.mtu > link.mtu) else {
        return Ok(0);
    };

    let change = Change::SetMtu {
        name: link.name,
        mtu: device.mtu,
    };
    match router.apply(&[Op::new(change)]).failed.pop() {
        Some((_, error)) => Err(error.into()),
        None => Ok(1),
    }
}

/// Configures the calling thread's namespace as a router, and returns the number of changes.
fn configure(
    guest: Guest<'_>,
    senders: Option<&LinkSenders>,
) -> Result<usize, Box<dyn Error + Send + Sync>> {
    let guest_link = name(GUEST_LINK);
    let indexes = LinkIndexes {
        guest: index_of(&guest_link)?,
        overlay: index_of(guest.overlay_link)?,
    };

    // The rules come first, so that the router never forwards for others.
    let mut nft = Nft::open()?.with_owner(rules::TABLE);
    let mut changes = nft
        .reconcile(&rules::ruleset(guest, indexes, senders))?
        .ops
        .len();
    workload_sysctls::set_common();

    let netlink = Netlink::open()?;
    let outcome = netlink.reconcile(&routing::ownership(), &routing::desired(guest))?;
    if let Some((_, error)) = outcome.failed.into_iter().next() {
        return Err(error.into());
    }
    changes += outcome.done.len();

    // The policy rule makes the guest's addresses non-local, so answering ARP and neighbour
    // discovery for them takes proxy entries.
    let addresses = guest.addresses.iter().map(IpNet::addr).collect();
    changes += netlink.set_proxied_addresses(guest.overlay_link, &addresses)?;

    // The router relays multicast without joining any group itself.
    netlink.receive_all_multicast(&guest_link)?;
    netlink.receive_all_multicast(guest.overlay_link)?;
    Ok(changes)
}

fn index_of(link: &LinkName) -> Result<u32, Box<dyn Error + Send + Sync>> {
    link_index(link)?.ok_or_else(|| format!("its router has no link {link}").into())
}
