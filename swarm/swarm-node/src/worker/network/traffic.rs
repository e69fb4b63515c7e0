//! Adds up the traffic of this node's workloads by service.
//!
//! The kernel's counters are per namespace and disappear with the workload, so we add each namespace's
//! increase to its service's total, and take a final reading before it goes away. Nothing is read unless
//! someone is requesting the totals.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    sync::Arc,
    time::{Duration, Instant},
};

use overlay_dataplane::{NetNs, Traffic};
use swarm_io::{Lock, LockGuard};
use swarm_state::{Assignment, TaskId};

use crate::clock;

/// The traffic of the services on this node.
#[derive(Debug, Default)]
pub(crate) struct TrafficMeter(Lock<Accounts>);

#[derive(Debug, Default)]
struct Accounts {
    /// Keyed by inode, so that a namespace with several attachments is counted only once.
    namespaces: BTreeMap<u64, Namespace>,
    /// The key in `namespaces` of each workload.
    inodes: BTreeMap<TaskId, u64>,
    /// Keyed by service name.
    totals: BTreeMap<String, Traffic>,
    last_request: Option<Instant>,
}

#[derive(Debug)]
struct Namespace {
    netns: Arc<NetNs>,
    workloads: BTreeSet<TaskId>,
    service: Option<String>,
    /// The previous reading, or `None` if the next one only sets the baseline.
    counted: Option<Traffic>,
}

impl TrafficMeter {
    /// Starts counting a workload's traffic. `is_adopted` means that a previous daemon started it.
    pub(super) fn add(
        &self,
        id: TaskId,
        netns: &Arc<NetNs>,
        assignment: Option<&Assignment>,
        is_adopted: bool,
    ) {
        // A workload that moves to another namespace must not keep the first one alive.
        let former = self.accounts().inodes.get(&id).copied();
        if former.is_some_and(|inode| inode != netns.inode()) {
            self.remove(id);
        }

        let mut accounts = self.accounts();
        accounts.inodes.insert(id, netns.inode());
        let entry = accounts.namespaces.entry(netns.inode());
        let namespace = entry.or_insert_with(|| Namespace {
            netns: Arc::clone(netns),
            workloads: BTreeSet::new(),
            service: None,
            // The previous daemon has already reported the traffic so far, and repeating it would look like a
            // burst.
            counted: (!is_adopted).then(Traffic::default),
        });

        namespace.workloads.insert(id);
        namespace.find_service(assignment);
    }

    /// Takes a workload's final reading. Call this before its interfaces are removed.
    pub(super) fn remove(&self, id: TaskId) {
        let accounts = &mut *self.accounts();
        let is_watched = accounts
            .last_request
            .is_some_and(|time| clock::instant().duration_since(time) < WATCH_TIME);

        let Some(inode) = accounts.inodes.remove(&id) else {
            return;
        };
        let Entry::Occupied(mut entry) = accounts.namespaces.entry(inode) else {
            return;
        };
        entry.get_mut().workloads.remove(&id);
        if !entry.get().workloads.is_empty() {
            return;
        }

        let mut namespace = entry.remove();
        if is_watched && let Ok(Some(reading)) = namespace.netns.run(Traffic::read) {
            namespace.count(reading, &mut accounts.totals);
        }
    }

    /// Reads every namespace and returns the totals by service name. Does blocking I/O.
    #[cfg(feature = "unstable")]
    pub(crate) fn totals(&self, assignment: &Assignment) -> BTreeMap<String, Traffic> {
        self.read_namespaces(assignment);

        let accounts = &mut *self.accounts();
        accounts.last_request = Some(clock::instant());
        let totals = accounts.totals.clone();

        // Prune only after copying, so that a service that has left this node is reported one last time.
        let assigned = assignment.services.iter().map(|service| &service.name);
        let running = accounts
            .namespaces
            .values()
            .flat_map(|namespace| &namespace.service);
        let known: BTreeSet<&String> = assigned.chain(running).collect();
        accounts.totals.retain(|name, _| known.contains(name));

        totals
    }

    #[cfg(feature = "unstable")]
    fn read_namespaces(&self, assignment: &Assignment) {
        let inodes: Vec<u64> = self.accounts().namespaces.keys().copied().collect();

        // A single throwaway thread visits all the namespaces. It relocks for each one, so that tasks can
        // start and stop in between.
        let read_all = || {
            for inode in inodes {
                let accounts = &mut *self.accounts();
                let Some(namespace) = accounts.namespaces.get_mut(&inode) else {
                    continue;
                };

                namespace.find_service(Some(assignment));
                if namespace.service.is_some()
                    && namespace.netns.enter().is_ok()
                    && let Some(reading) = Traffic::read()
                {
                    namespace.count(reading, &mut accounts.totals);
                }
            }
        };

        if let Err(error) = NetNs::current().and_then(|host| host.run(read_all)) {
            tracing::debug!(%error, "cannot read the traffic of the tasks");
        }
    }

    fn accounts(&self) -> LockGuard<'_, Accounts> {
        self.0.lock()
    }
}

impl Namespace {
    /// Looks up and caches the service name, because a service can be removed before its tasks stop.
    fn find_service(&mut self, assignment: Option<&Assignment>) {
        if self.service.is_none()
            && let Some(assignment) = assignment
        {
            self.service = self
                .workloads
                .iter()
                .find_map(|id| service_name(assignment, *id));
        }
    }

    fn count(&mut self, reading: Traffic, totals: &mut BTreeMap<String, Traffic>) {
        let counted = self.counted.replace(reading).unwrap_or(reading);
        if let Some(service) = &self.service {
            let total = totals.entry(service.clone()).or_default();
            total.add_increase(&counted, &reading);
        }
    }
}

fn service_name(assignment: &Assignment, workload: TaskId) -> Option<String> {
    match assignment.task(workload) {
        Some(task) => Some(task.service_name.clone()).filter(|name| !name.is_empty()),
        None => assignment.attachment(workload)?.service_name.clone(),
    }
}

/// Final readings are taken only if the totals were requested this recently. It matches Prometheus's 5-minute
/// staleness period.
const WATCH_TIME: Duration = Duration::from_secs(300);
