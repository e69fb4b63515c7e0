//! Which addresses a node keeps for its attachments, and which ones it may use without a leader.
//!
//! A grant is one of the node's own attachments or reservations in its assignment. A grant without a
//! workload is idle, and a workload may start on it because the managers never take one away.
//!
//! The danger lies in an outdated assignment. A node could release a grant, crash or miss the
//! confirmation, and then start a workload on an address that has been given to another node. To
//! prevent that, it marks a grant as void on disk before sending any request that frees or repurposes
//! it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::object::{AttachmentGrant, Reservation};
use crate::{Assignment, AttachRequest, NetworkId, TaskId};

/// A node's decisions about its grants.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Grants {
    void: VoidGrants,
    /// Who has used a spare since the leader was lost, so that a restart keeps its address.
    spare_users: BTreeMap<TaskId, String>,
    /// When we first saw each version of an idle grant. Its own timestamp is from another host's clock.
    idle_since: BTreeMap<(TaskId, u64), Instant>,
    is_leaving: bool,
}

/// The grants that must not be used, each with the last version that is void. Oldest entry first.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub struct VoidGrants(Vec<(TaskId, u64)>);

/// A request that the node needs to send to the leader.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum GrantChange {
    /// Free the addresses of an idle grant.
    Release(TaskId),
    /// Keep a stopped workload's attachment as a dormant reservation.
    Keep(TaskId),
    /// Create an attachment, or activate a grant.
    Attach(Box<AttachRequest>),
    /// Add this many spares in a network.
    Spares(NetworkId, usize),
}

impl Grants {
    /// Continues with what the previous daemon has saved.
    pub fn new(void: VoidGrants) -> Self {
        Self {
            void,
            ..Self::default()
        }
    }

    /// Treats all saved grants as void. Use this if the [`VoidGrants`] cannot be loaded, since any
    /// grant may then have been released.
    pub fn distrusting(saved: &Assignment) -> Self {
        let grants = saved.own_attachments();
        Self::new(VoidGrants(
            grants.map(|grant| (grant.id, grant.meta.version)).collect(),
        ))
    }

    /// The data to persist before sending a change for which [`needs_saving`](Self::needs_saving) is
    /// true.
    pub const fn void(&self) -> &VoidGrants {
        &self.void
    }

    /// Whether the change makes a grant unusable.
    pub fn needs_saving(&self, change: &GrantChange) -> bool {
        match change {
            GrantChange::Release(_) => true,
            GrantChange::Attach(request) => {
                request.replaces.is_some() || self.void.version_of(request.id).is_some()
            }
            GrantChange::Keep(_) | GrantChange::Spares(..) => false,
        }
    }

    /// Releases all idle grants from now on, in preparation for leaving the swarm.
    pub const fn leave(&mut self) {
        self.is_leaving = true;
    }

    /// The idle grant that the same owner had for the same request.
    pub fn previous(
        &self,
        assignment: &Assignment,
        request: &AttachRequest,
        is_in_use: impl Fn(TaskId) -> bool,
    ) -> Option<TaskId> {
        self.usable(assignment, request, is_in_use)
            .filter(|grant| is_for_same_request(grant, request))
            .max_by_key(|grant| grant.meta.version)
            .map(|grant| grant.id)
    }

    /// The best idle grant for a workload that starts without a leader: its previous one, then that
    /// of a predecessor with the same name and service, then a spare. Quadlet and Compose create a
    /// new container, and so a new owner, at each start.
    pub fn substitute(
        &self,
        assignment: &Assignment,
        request: &AttachRequest,
        is_in_use: impl Fn(TaskId) -> bool,
    ) -> Option<TaskId> {
        self.usable(assignment, request, is_in_use)
            .filter(|grant| is_spare(grant) || has_same_role(grant, request))
            .max_by_key(|grant| {
                // The criteria, in order of importance. Preferring an unused spare keeps the others free for
                // the workloads that last ran on them.
                let user = self.spare_users.get(&grant.id);
                (
                    is_for_same_request(grant, request),
                    !is_spare(grant),
                    grant.owner == request.owner || user == Some(&request.name),
                    user.is_none(),
                    grant.meta.version,
                )
            })
            .map(|grant| grant.id)
    }

    /// Notes that the workload `name` has started on a [`substitute`](Self::substitute).
    pub fn note_use(&mut self, id: TaskId, name: &str) {
        self.spare_users.insert(id, name.to_owned());
    }

    /// The changes that bring the assignment in line with some of the node's workloads and `idle` grants. An owner's
    /// workloads and idle grants must come together. Call it only while there is a leader to send the changes to,
    /// because it declares grants void.
    pub fn plan<'a>(
        &mut self,
        now: Instant,
        assignment: &Assignment,
        workloads: &[&AttachRequest],
        idle: impl Iterator<Item = &'a AttachmentGrant>,
    ) -> Vec<GrantChange> {
        let idle = idle.filter(|grant| !is_spare(grant)).collect();
        let mut changes = self.plan_idle(now, assignment, workloads, idle);
        let replaced: BTreeSet<TaskId> = workloads
            .iter()
            .filter_map(|workload| workload.replaces)
            .collect();

        for request in workloads
            .iter()
            .filter(|workload| !replaced.contains(&workload.id))
        {
            let grant = assignment.attachment(request.id);
            if grant.is_some_and(|grant| request.is_confirmed_by(grant)) {
                continue;
            }

            // Once the request is sent, these grants may no longer be what the assignment says.
            let repurposed = grant.filter(|grant| !is_for_same_request(grant, request));
            let replaced = request.replaces.and_then(|id| assignment.attachment(id));
            for grant in repurposed.into_iter().chain(replaced) {
                self.void.insert(grant.id, grant.meta.version);
            }

            changes.push(GrantChange::Attach(Box::new(AttachRequest {
                is_running: request.is_running && grant.is_some(),
                ..AttachRequest::clone(request)
            })));
        }
        changes
    }

    fn plan_idle(
        &mut self,
        now: Instant,
        assignment: &Assignment,
        workloads: &[&AttachRequest],
        mut idle: Vec<&AttachmentGrant>,
    ) -> Vec<GrantChange> {
        // Sort by what is most worth keeping: recently stopped workloads first.
        idle.sort_by_key(|grant| (!grant.is_active(), Reverse(grant.meta.version)));

        let owners: BTreeSet<&str> = idle.iter().map(|grant| grant.owner.as_str()).collect();
        let running: BTreeSet<(NetworkId, &str)> = workloads
            .iter()
            .filter(|workload| owners.contains(workload.owner.as_str()))
            .filter_map(|workload| {
                Some((network_of(assignment, workload)?, workload.owner.as_str()))
            })
            .collect();

        let mut dormant = 0;
        let mut namesakes: BTreeMap<(NetworkId, &str), usize> = BTreeMap::new();
        let mut changes = Vec::new();
        for grant in idle {
            let network = grant.interface.network_id;
            let key = (grant.id, grant.meta.version);
            let since = *self.idle_since.entry(key).or_insert(now);

            let is_recalled = grant.reservation == Some(Reservation::Recalled);
            let namesakes = namesakes.entry((network, &grant.name)).or_default();
            *namesakes += usize::from(!is_recalled);

            let is_wanted = !is_recalled
                && dormant < MAX_DORMANT
                && *namesakes <= MAX_DORMANT_PER_NAME
                && (grant.is_active() || now < since + DORMANT_TIME)
                && !running.contains(&(network, grant.owner.as_str()));
            if !is_wanted || self.is_leaving || self.void.contains(grant) {
                changes.push(self.release(grant.id));
                continue;
            }

            dormant += 1;
            if grant.is_active() {
                changes.push(GrantChange::Keep(grant.id));
            }
        }
        changes
    }

    /// Keeps the spares complete in each network in which the node has a workload, running or dormant, and
    /// releases the others. This looks at all grants, so it also forgets what concerns none of them.
    pub fn plan_spares(
        &mut self,
        assignment: &Assignment,
        is_in_use: impl Fn(TaskId) -> bool,
    ) -> Vec<GrantChange> {
        self.forget_former(assignment);
        let (spares, others): (Vec<_>, Vec<_>) = assignment
            .own_attachments()
            .partition(|grant| is_spare(grant) && !is_in_use(grant.id));

        let void: BTreeMap<TaskId, u64> = self.void.0.iter().copied().collect();
        let is_void = |grant: &AttachmentGrant| void.get(&grant.id) >= Some(&grant.meta.version);
        let mut missing: BTreeMap<NetworkId, usize> = others
            .iter()
            .filter(|grant| !self.is_leaving && (!is_void(grant) || is_in_use(grant.id)))
            .map(|grant| (grant.interface.network_id, Reservation::SPARES_PER_NETWORK))
            .collect();

        let mut changes = Vec::new();
        for spare in spares {
            match missing.get_mut(&spare.interface.network_id) {
                Some(count) if !is_void(spare) => *count = count.saturating_sub(1),
                Some(_) | None => changes.push(self.release(spare.id)),
            }
        }

        missing.retain(|_, count| *count > 0);
        let missing = missing.into_iter();
        changes.extend(missing.map(|(network, count)| GrantChange::Spares(network, count)));
        changes
    }

    fn forget_former(&mut self, assignment: &Assignment) {
        let grant = |id: &TaskId| assignment.attachment(*id);
        self.void.forget_oldest(assignment);
        self.spare_users
            .retain(|id, _| grant(id).is_some_and(|held| is_spare(held)));
        self.idle_since
            .retain(|(id, version), _| grant(id).is_some_and(|held| held.meta.version == *version));
    }

    fn release(&mut self, id: TaskId) -> GrantChange {
        // A released grant can never be used again, so every future version of it is void too.
        self.void.insert(id, u64::MAX);
        GrantChange::Release(id)
    }

    /// The idle grants whose addresses the request could use.
    fn usable<'a>(
        &'a self,
        assignment: &'a Assignment,
        request: &'a AttachRequest,
        is_in_use: impl Fn(TaskId) -> bool,
    ) -> impl Iterator<Item = &'a AttachmentGrant> {
        let network = network_of(assignment, request);
        let own = assignment.own_attachments().map(|attachment| &**attachment);
        own.filter(move |grant| {
            Some(grant.interface.network_id) == network
                && grant.reservation != Some(Reservation::Recalled)
                && request.fits_addresses_of(grant)
                && !is_in_use(grant.id)
                && !self.void.contains(grant)
        })
    }
}

impl VoidGrants {
    fn contains(&self, grant: &AttachmentGrant) -> bool {
        self.version_of(grant.id)
            .is_some_and(|version| grant.meta.version <= version)
    }

    fn version_of(&self, id: TaskId) -> Option<u64> {
        self.0
            .iter()
            .find(|entry| entry.0 == id)
            .map(|(_, version)| *version)
    }

    fn insert(&mut self, id: TaskId, version: u64) {
        if self.version_of(id).is_none_or(|known| known < version) {
            self.0.retain(|entry| entry.0 != id);
            self.0.push((id, version));
        }
    }

    /// Limits the entries for grants that no longer exist. They cannot be dropped right away, because the
    /// assignment on disk lags behind and may still list them.
    fn forget_oldest(&mut self, assignment: &Assignment) {
        let gone = self
            .0
            .iter()
            .filter(|(id, _)| assignment.attachment(*id).is_none())
            .count();

        let mut excess = gone.saturating_sub(REMEMBERED_RELEASES);
        self.0.retain(|(id, _)| {
            let is_forgotten = excess > 0 && assignment.attachment(*id).is_none();
            excess -= usize::from(is_forgotten);
            !is_forgotten
        });
    }
}

fn network_of(assignment: &Assignment, request: &AttachRequest) -> Option<NetworkId> {
    let found = assignment
        .networks
        .iter()
        .find(|network| network.name == request.network || network.id.as_str() == request.network);
    found.map(|network| network.id)
}

fn is_spare(grant: &AttachmentGrant) -> bool {
    grant.reservation == Some(Reservation::Spare)
}

fn is_for_same_request(grant: &AttachmentGrant, request: &AttachRequest) -> bool {
    has_same_role(grant, request)
        && grant.owner == request.owner
        && request.names().eq(&grant.requested_names)
}

/// Whether clients that reach the grant by its name or its service mean this workload.
fn has_same_role(grant: &AttachmentGrant, request: &AttachRequest) -> bool {
    let service_id = grant.service_id.map(|id| id.to_string());
    let has_same_service = request.service == grant.service_name
        || (request.service.is_some() && request.service == service_id);
    has_same_service && grant.name == request.name
}

/// How long a node keeps the grant of a stopped workload while there is a leader.
const DORMANT_TIME: Duration = Duration::from_secs(24 * 3600);
/// All nodes of a network receive its dormant grants, so one-off containers must not pile up.
const MAX_DORMANT: usize = 128;
/// A container that is created anew after each crash must not displace all the others.
const MAX_DORMANT_PER_NAME: usize = 16;
const REMEMBERED_RELEASES: usize = 512;
