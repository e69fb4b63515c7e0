//! The [fast path](overlay_linux::fast_path), an accelerator in front of the rules.
//!
//! A pass updates the maps right after the rules, so both agree when it is reported. Whatever is slow, such as
//! attaching programs and reading the firewall, happens in the background while traffic takes the ordinary
//! path. For the same reason, no failure here fails a pass.
//!
//! | module | concern |
//! |---|---|
//! | `layout`, `remotes` | the entries that follow from the desired state |
//! | `inspection` | attaching the programs, and what they must not bypass |
//! | `peers` | which hosts are enabled, and their counters |
//! | `maps` | applying all of that |

mod inspection;
mod layout;
mod maps;
mod peers;
mod remotes;
mod shared_entries;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard, Once, OnceLock, PoisonError},
};

use nix::net::if_::{if_nameindex, if_nametoindex};
use overlay_linux::{
    fast_path::{Programs, Traffic, TrafficControl},
    link::{IpVersion, Netlink},
};
use tokio::sync::{Notify, watch};

pub(crate) use self::inspection::Inspector;
use self::maps::Maps;
use crate::{
    FastPath, FastPathObstacle as Obstacle, FastPathStatus,
    kernel::{host::is_own_link, link_indexes::LinkIndexes},
    model::{link_names::FAST_PATH_ANCHOR, topology::DesiredState, underlay::Underlay},
};

/// The programs of this data plane.
#[derive(Debug)]
pub(crate) struct Accelerator {
    /// Signals that the last inspection may be outdated.
    pub(crate) changed: Notify,
    /// The VTEPs to probe.
    pub(crate) candidates: watch::Sender<BTreeSet<IpAddr>>,
    setting: FastPath,
    takeover: Once,
    /// Empty until the host has had an uplink that suits the setting.
    programs: OnceLock<Result<Programs, Obstacle>>,
    maps: Mutex<Maps>,
}

impl Accelerator {
    pub(crate) fn new(setting: FastPath) -> Self {
        Self {
            changed: Notify::new(),
            candidates: watch::Sender::default(),
            setting,
            takeover: Once::new(),
            programs: OnceLock::new(),
            maps: Mutex::default(),
        }
    }

    /// Loads the programs as soon as the uplink suits the setting, and returns whether they are loaded. The
    /// first call also takes over from the previous data plane.
    pub(crate) fn start(&self, underlay: &Underlay) -> bool {
        self.takeover.call_once_force(|_| {
            // Suspend the old programs before the rules change, because nobody updates their maps.
            let inherited = retire_predecessor(IpVersion::of(underlay.addr));
            if let Ok(counters) = &inherited {
                self.lock().peers.inherited.clone_from(counters);
            }

            if (!self.load_if_wanted(underlay) || inherited.is_err())
                && let Err(error) = detach_all()
            {
                tracing::warn!(%error, "cannot remove the previous programs of the fast path");
            }
        });
        self.load_if_wanted(underlay)
    }

    /// A host on which the fast path never applies gets no programs, links or qdiscs, and no inspections.
    fn load_if_wanted(&self, underlay: &Underlay) -> bool {
        if let Some(programs) = self.programs.get() {
            return programs.is_ok();
        }

        if let Err(obstacle) = inspection::check_uplink(self.setting, underlay) {
            let former = std::mem::replace(&mut self.lock().host, Err(obstacle.clone()));
            if former.as_ref() != Err(&obstacle) {
                tracing::info!(reason = %obstacle, "the fast path is inactive");
            }
            return false;
        }

        if let Ok(links) = if_nameindex() {
            self.lock().last_inherited_link = links.iter().map(|link| link.index()).max();
        }
        self.lock().host = Err(Obstacle::Starting);

        let programs = self.programs.get_or_init(|| load(self.setting));
        if let Err(obstacle) = programs {
            tracing::info!(reason = %obstacle, "the fast path is inactive");
        }
        programs.is_ok()
    }

    /// Updates the maps, after the links.
    pub(crate) fn sync(&self, desired: &DesiredState, indexes: &LinkIndexes) {
        self.change(|maps, programs| {
            let needs_inspection = maps.sync(programs, desired, indexes);
            if !matches!(needs_inspection, Ok(false)) {
                self.changed.notify_one();
            }
            needs_inspection.map(drop)
        });

        // This briefly drops a link's packets, so it cannot wait until the workload has started. If it
        // fails, the programs are attached in another way.
        let unused_links = self.lock().take_unused_links();
        if !unused_links.is_empty()
            && let Ok(mut control) = TrafficControl::read()
        {
            for link in unused_links {
                if let Err(error) = control.prepare(link) {
                    tracing::debug!(%error, "cannot prepare a link for the fast path");
                }
            }
        }
    }

    /// Asks for an inspection, because another program may have changed the host's links, routes or firewall.
    pub(crate) fn distrust_host(&self) {
        if self.programs().is_some() {
            self.changed.notify_one();
        }
    }

    /// Attaches the programs and checks the host. This blocks, but does not hold up passes.
    pub(crate) fn inspect(&self, inspector: &mut Inspector) {
        let maps = self.lock();
        let (Some(programs), Some(desired)) = (self.programs(), &maps.desired) else {
            return;
        };
        let topology = Arc::clone(&desired.topology);
        let needs = maps.needs();
        drop(maps);

        // A list can be interrupted by a change, which is no reason to suspend anything yet.
        let outcome = inspector
            .run(programs, self.setting, &topology, &needs)
            .or_else(|_| inspector.run(programs, self.setting, &topology, &needs))
            .unwrap_or_else(|error| Err(Obstacle::failed(error)));
        self.change(|maps, programs| maps.record(programs, outcome));
        self.publish_candidates();
    }

    /// Compares the kernel's maps with ours. Returns the number of entries.
    pub(crate) fn repair(&self) -> usize {
        self.change(Maps::repair);
        self.lock().entry_count()
    }

    pub(crate) fn record_ipsec(&self, result: Result<(), Obstacle>) {
        self.change(|maps, _| {
            maps.ipsec = result;
            Ok(())
        });
        self.publish_candidates();
    }

    pub(crate) fn record_probe(&self, vtep: IpAddr, result: Result<(), Obstacle>) {
        self.change(|maps, programs| {
            let former = maps.peers.probed.insert(vtep, result.clone());
            if former.as_ref() != Some(&result)
                && let Err(reason) = result
            {
                tracing::info!(peer = %vtep, %reason, "the fast path is not used for a peer");
            }
            maps.peers.apply_verdict(programs, vtep)
        });
    }

    /// Returns whether the programs knew a way to the peer.
    pub(crate) fn send_probe(&self, vtep: IpAddr, payload: &[u8]) -> bool {
        self.programs()
            .is_some_and(|programs| programs.send_probe(vtep, payload).unwrap_or(false))
    }

    /// The traffic that the counters of the rules have missed.
    pub(crate) fn traffic(&self, vtep: IpAddr) -> Traffic {
        let maps = self.lock();
        match (self.programs(), maps.peers.entries.get(&vtep)) {
            (Some(programs), Some(peer)) => programs.traffic(peer.slot).unwrap_or_default(),
            _ => maps.peers.inherited.get(&vtep).copied().unwrap_or_default(),
        }
    }

    #[cfg_attr(
        not(feature = "fast-path"),
        allow(dead_code, reason = "the feature exports it")
    )]
    pub(crate) fn status(&self) -> FastPathStatus {
        let maps = self.lock();
        let programs = match self.programs.get() {
            Some(Ok(programs)) => programs,
            Some(Err(obstacle)) => return self.inactive(obstacle.clone()),
            None => return self.inactive(maps.host.clone().err().unwrap_or(Obstacle::Starting)),
        };

        let traffic = maps.peers.total_traffic(programs);
        let mut status = FastPathStatus {
            setting: self.setting,
            obstacle: maps.obstacle(),
            excluded_links: maps.excluded_links.len(),
            sent_packets: traffic.sent_packets,
            received_packets: traffic.received_packets,
            local_packets: programs.local_packets().unwrap_or(0),
            ..FastPathStatus::default()
        };
        if status.is_active()
            && let Some(desired) = &maps.desired
        {
            maps.peers.add_verdicts(&mut status, &desired.topology);
        }
        status
    }

    fn inactive(&self, obstacle: Obstacle) -> FastPathStatus {
        FastPathStatus {
            setting: self.setting,
            obstacle: Some(obstacle),
            ..FastPathStatus::default()
        }
    }

    /// Changes the maps if the programs are loaded, and suspends those if that fails.
    fn change(&self, change: impl FnOnce(&mut Maps, &Programs) -> io::Result<()>) {
        let Some(programs) = self.programs() else {
            return;
        };
        let mut maps = self.lock();
        let before = maps.obstacle();

        if let Err(error) = change(&mut maps, programs) {
            maps.last_change = Err(Obstacle::failed(error));
        }
        if let Err(error) = maps.configure(programs) {
            maps.last_change = Err(Obstacle::failed(error));
        }

        match maps.obstacle() {
            unchanged if unchanged == before => {}
            Some(reason) => tracing::info!(%reason, "the fast path is inactive"),
            None => tracing::info!("the fast path is active"),
        }
    }

    fn publish_candidates(&self) {
        let maps = self.lock();
        let candidates = match maps.obstacle() {
            Some(_) => BTreeSet::new(),
            None => maps.peers.candidates(),
        };
        self.candidates.send_replace(candidates);
    }

    fn programs(&self) -> Option<&Programs> {
        self.programs.get()?.as_ref().ok()
    }

    fn lock(&self) -> MutexGuard<'_, Maps> {
        self.maps.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Removes the programs of any data plane from the calling thread's namespace.
pub(crate) fn detach_all() -> io::Result<()> {
    let mut control = TrafficControl::read()?;
    let was_on = if_nametoindex(FAST_PATH_ANCHOR).is_ok();

    let mut outcome = Ok(());
    for interface in Netlink::open()?.interfaces().map_err(io::Error::other)? {
        let was_prepared = was_on && is_own_link(&interface);

        // A workload's links can vanish at any time, together with its namespace.
        if let Err(error) = control.detach(interface.index, was_prepared)
            && if_nametoindex(interface.name.as_str()).is_ok()
        {
            outcome = Err(error);
        }
    }
    outcome
}

fn retire_predecessor(version: IpVersion) -> io::Result<BTreeMap<IpAddr, Traffic>> {
    match if_nametoindex(FAST_PATH_ANCHOR) {
        Ok(anchor) => TrafficControl::read()?.retire(anchor, version),
        Err(_) => Ok(BTreeMap::new()),
    }
}

fn load(setting: FastPath) -> Result<Programs, Obstacle> {
    let to_obstacle = |error: io::Error| {
        if error.kind() == io::ErrorKind::PermissionDenied {
            Obstacle::NotPermitted
        } else {
            Obstacle::failed(error)
        }
    };

    // Without tcx we would add a qdisc to the uplink, and the administrator could no longer add `ingress`.
    if setting == FastPath::Auto && !TrafficControl::has_tcx().map_err(to_obstacle)? {
        return Err(Obstacle::NoTcx);
    }
    Programs::load().map_err(to_obstacle)
}
