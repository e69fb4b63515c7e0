//! Adds the router configuration to a virtual machine's namespace, once the reconciler has set it
//! up as a workload.

use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error,
    mem,
    net::IpAddr,
};

use ipnet::IpNet;
use overlay_linux::{
    link::{Change, LinkName, Netlink, Op},
    netns::visit,
    nft::Nft,
};

use super::{
    Guest, LocalTap, Pins, has_ipv6, jail, pins, routing,
    rules::{self, LinkIndexes, LinkSenders},
};
use crate::{
    DataPlaneFailure, FailedObject, NetworkId, Report, WorkloadId,
    kernel::{host::link_index, workload_sysctls},
    model::{
        link_names::{GUEST_LINK, name},
        topology::{DesiredState, LocalWorkload, OverlayNetwork, Topology},
        touched::Touched,
    },
};

/// Configures the routers and caches what was applied.
#[derive(Debug)]
pub(crate) struct Routers {
    pins: Pins,
    applied: BTreeMap<WorkloadId, AppliedRouter>,
    /// `None` if all routers and the directory of `pins` have to be read.
    last: Option<DesiredState>,
    /// The routers that the next pass configures in any case, for example because they have failed.
    pending: BTreeSet<WorkloadId>,
    /// The routers that list other members of their network, each with that network.
    listing: BTreeMap<WorkloadId, NetworkId>,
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
            last: None,
            pending: BTreeSet::new(),
            listing: BTreeMap::new(),
            has_warned: false,
        }
    }

    /// Makes the next pass compare all routers with the kernel.
    pub(crate) fn forget(&mut self) {
        self.applied.clear();
        self.listing.clear();
        self.last = None;
    }

    /// Makes the next pass compare the routers among these namespaces with the kernel.
    pub(crate) fn forget_in(&mut self, inodes: &BTreeSet<u64>) {
        for (workload, _) in self
            .last
            .iter()
            .flat_map(|last| guests_in(&last.topology, inodes))
        {
            self.applied.remove(&workload.id);
            self.pending.insert(workload.id.clone());
        }
    }

    /// Releases the devices that are no longer described. This must happen before their rules are
    /// removed, because a device that is still up would expose the host to its guest.
    pub(crate) fn release_unused(&mut self, topology: &Topology) {
        let errors = match &self.last {
            Some(last) => {
                let changed = topology.changes_since(&last.topology).namespaces;
                let [before, after] = [&*last.topology, topology].map(|of| pin_keys(of, &changed));
                let unused = before.difference(&after);
                unused
                    .filter_map(|key| self.pins.release(key).err())
                    .collect()
            }
            None => self
                .pins
                .release_except(&pin_keys(topology, topology.namespaces.keys())),
        };
        for error in errors {
            tracing::warn!(%error, "cannot clean up after a virtual machine");
        }
    }

    /// Configures the routers whose links exist, and adds their failures to the report.
    pub(crate) fn sync(&mut self, state: &DesiredState, report: &mut Report) {
        for id in self.take_outdated(state) {
            let known = self.applied.remove(&id);
            self.listing.remove(&id);

            let workload = state.topology.workloads.get(&id);
            let Some((workload, tap)) = workload.and_then(|vm| Some((vm, vm.tap.as_ref()?))) else {
                continue;
            };
            match self.sync_router(state, workload, tap, known, report) {
                Ok(Some(applied)) => {
                    if let Some(network) = applied.listed_network() {
                        self.listing.insert(id.clone(), network.clone());
                    }
                    self.applied.insert(id, applied);
                }
                Ok(None) => {}
                Err(error) => {
                    let failure = DataPlaneFailure::new(FailedObject::Workload(id.clone()), error);
                    let part = format!("TAP device {}", tap.device);
                    report.failures.push(failure.in_part(&part));
                    self.pending.insert(id);
                }
            }
        }
        if !self.pending.is_empty() {
            report.find_incomplete_workloads(&state.topology);
        }
    }

    /// The workloads whose router may differ from the last pass, or be gone.
    fn take_outdated(&mut self, state: &DesiredState) -> BTreeSet<WorkloadId> {
        let last = self.last.replace(state.clone());
        let mut touched = Touched::between(last.as_ref(), state);
        if let Some(DesiredState { tables, .. }) = &last {
            let members = state.tables.members.changed_keys(&tables.members);
            let vips = state.tables.vips.changed_keys(&tables.vips);
            touched
                .networks
                .extend(members.union(&vips).copied().cloned());
        }

        let mut outdated = mem::take(&mut self.pending);
        for version in last.iter().chain([state]) {
            let guests = guests_in(&version.topology, &touched.namespaces);
            outdated.extend(guests.map(|(workload, _)| workload.id.clone()));
        }
        for (id, network) in &self.listing {
            if touched.networks.contains(network) {
                outdated.insert(id.clone());
            }
        }
        outdated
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
            report.changes += visit(&workload.netns, || configure(guest, senders.as_ref()))??;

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

impl AppliedRouter {
    /// Its network, if its rules or its proxy entries depend on the other members.
    fn listed_network(&self) -> Option<&NetworkId> {
        let interface = self.workload.interfaces.first()?;
        (self.senders.is_some() || has_ipv6(&interface.addresses)).then_some(&interface.network)
    }
}

/// The virtual machines whose routers are among these namespaces.
fn guests_in<'a>(
    topology: &'a Topology,
    inodes: impl IntoIterator<Item = &'a u64>,
) -> impl Iterator<Item = (&'a LocalWorkload, &'a LocalTap)> {
    let namespaces = inodes
        .into_iter()
        .filter_map(|inode| topology.namespaces.get(inode));
    let workloads = namespaces.map(|namespace| namespace.first_workload());
    workloads.filter_map(|workload| Some((workload, workload.tap.as_ref()?)))
}

fn pin_keys<'a>(
    topology: &'a Topology,
    inodes: impl IntoIterator<Item = &'a u64>,
) -> BTreeSet<String> {
    guests_in(topology, inodes)
        .map(|(_, tap)| pins::key(tap))
        .collect()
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
