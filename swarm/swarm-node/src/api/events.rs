//! Events for an embedding program.
//!
//! Events are computed by diffing snapshots of the node, so a slow subscriber never misses a lasting change
//! and the node doesn't have to queue anything for it.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt,
    pin::Pin,
    sync::{Arc, Weak},
    task::{Context, Poll},
};

use futures_util::{
    Stream, StreamExt,
    future::OptionFuture,
    stream::{self, FusedStream},
};
use overlay_dataplane::Phase;
use swarm_diagnosis::findings::{Cause, Finding};
use swarm_io::Subscriber;
use swarm_state::Assignment;

use super::{State, Status};
use crate::{
    model::{CatalogItem, Id, Member, Network, Peer, Service, Workload},
    node::{ActiveNode, Membership, RawNode},
    worker::{
        Worker,
        attachments::{self, AttachmentStatus},
        catalog_copy::CatalogSubscription,
    },
};

/// A [`Stream`] of a node's [`Event`]s, from [`Node::events`](crate::Node::events). It does not keep the
/// node running.
///
/// A change that is undone before you poll again produces no events. You can stop polling for any length of
/// time, as under `select!` or a timeout, without holding up the node or missing a lasting change.
///
/// Members, and the workloads in networks that this node has [exposed](crate::Node::expose) or has workloads
/// in, come from the node's own load balancer. They arrive as soon as it has them, even without a leader, and
/// may be ahead of the events for their network and service. The leader reports those and the remaining
/// workloads within about a second.
///
/// Only the managers declare another host down, so a node that is cut off reports [`Event::LeaderLost`] and
/// keeps its picture of the cluster, apart from [`Workload::is_ready`]. The exception is a cluster's only
/// manager, which cannot tell its own isolation from the failure of all other hosts.
pub struct Events(Pin<Box<dyn FusedStream<Item = Event> + Send + Sync>>);

/// A change that this node has noticed.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Event {
    /// This node has a new state, role or address. It is the first event of each stream.
    ///
    /// When the node has left or was removed, or its id has changed, discard what you know about the cluster.
    /// No events report its objects as gone, because they still exist.
    StatusChanged(Status),
    /// The events so far have described the state in which you subscribed, and the following ones are changes.
    /// Each stream has this event once.
    ///
    /// It does not wait for a leader. Without one, the state lacks the networks and services, and has only the
    /// workloads in this node's own networks; the rest follows [`LeaderFound`](Self::LeaderFound). A cluster
    /// member that [cannot run](State::Failed) knows nothing, so it holds the event back until it runs.
    InitialStateComplete,
    /// This node is in contact with a leader.
    LeaderFound,
    /// This node has lost that contact, because it is cut off or the managers have no leader. What it knows about
    /// the cluster may be out of date until the next [`LeaderFound`](Self::LeaderFound).
    LeaderLost,
    /// A node has joined or come back, or was already up when you subscribed.
    PeerUp(Peer),
    /// A node has a new address, host name, role or labels.
    PeerChanged(Peer),
    /// The managers have declared a node down, now or before you subscribed. It remains a member, and may return.
    PeerDown(Peer),
    /// The managers have removed a node for good. If it was up, there is no [`PeerDown`](Self::PeerDown) for it.
    PeerRemoved(Peer),
    /// A network has been created, or already existed when you subscribed.
    NetworkAdded(Network),
    /// A network has grown by a subnet.
    NetworkChanged(Network),
    /// A network has been removed.
    NetworkRemoved(Network),
    /// A service has been created, or already existed when you subscribed.
    ServiceAdded(Service),
    /// A service's ports, members or other settings have changed.
    ServiceChanged(Service),
    /// A service has been removed.
    ServiceRemoved(Service),
    /// A workload on any node has started to receive its service's connections. Reported for services that
    /// publish ports or share a network with one of this node's workloads.
    MemberReady(Member),
    /// A member no longer receives new connections, because it is not ready, it is gone, or its node is down.
    MemberLeft(Member),
    /// A workload has appeared on any node, or already existed when you subscribed.
    WorkloadAdded(Workload),
    /// A workload's readiness, name or service has changed.
    WorkloadChanged(Workload),
    /// A workload has left its network.
    WorkloadRemoved(Workload),
    /// This node has a new attachment.
    Attached(Box<AttachmentStatus>),
    /// An attachment of this node was detached or replaced, or its device is gone.
    Detached(Box<AttachmentStatus>),
    /// This node has noticed a problem.
    FindingRaised(Finding),
    /// A previously reported problem has been resolved.
    FindingCleared(Finding),
}

struct Subscription {
    node: RawNode,
    /// The state that the returned and the pending events describe.
    reported: Snapshot,
    status: Option<Status>,
    pending: VecDeque<Event>,
    /// The leader's last answer, which stays valid while there is no leader.
    catalog: Option<Arc<Vec<CatalogItem>>>,
    /// The source of `catalog`, and the worker to which it belongs.
    feed: Option<(Weak<Worker>, CatalogSubscription)>,
    findings: Subscriber<Vec<Finding>>,
    has_initial_state: bool,
}

#[derive(Clone, Debug, Default)]
struct Snapshot {
    /// The id that this node had in the cluster that the snapshot describes.
    own_id: Option<Id>,
    has_leader: bool,
    workloads: BTreeMap<(Id, String), Workload>,
    peers: BTreeMap<Id, Peer>,
    networks: BTreeMap<Id, Network>,
    services: BTreeMap<Id, Service>,
    members: BTreeMap<(Id, String), Member>,
    attachments: BTreeMap<Id, Box<AttachmentStatus>>,
    findings: BTreeMap<(Cause, String), Finding>,
}

impl Events {
    pub(super) fn of(node: &RawNode) -> Self {
        let subscription = Subscription {
            node: node.unowned(),
            reported: Snapshot::default(),
            status: None,
            pending: VecDeque::new(),
            catalog: None,
            feed: None,
            findings: node.subscribe_to_findings(),
            has_initial_state: false,
        };

        let events = stream::unfold(subscription, |mut subscription| async move {
            Some((subscription.next().await?, subscription))
        });
        Self(Box::pin(events.fuse()))
    }

    /// Waits for the next event; `None` once the node has stopped. No event is lost if the future is
    /// dropped.
    pub async fn next(&mut self) -> Option<Event> {
        self.0.next().await
    }
}

impl Stream for Events {
    type Item = Event;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Event>> {
        self.0.poll_next_unpin(cx)
    }
}

impl FusedStream for Events {
    fn is_terminated(&self) -> bool {
        self.0.is_terminated()
    }
}

impl fmt::Debug for Events {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Events").finish_non_exhaustive()
    }
}

impl Subscription {
    /// The subscriber may stop polling at any `await` here, for any length of time. So nothing may be
    /// held across one that the node needs, such as a lock, a place in its queue, or the worker.
    async fn next(&mut self) -> Option<Event> {
        loop {
            if let Some(event) = self.pending.pop_front() {
                return Some(event);
            }

            let mut membership = self.node.watch_membership();
            let changed = match self.node.membership() {
                closed @ Membership::Closed(_) => {
                    // The end of the stream says that the node has stopped, but not that it has failed.
                    let status = Status::of(closed);
                    if status.state != State::Closed {
                        self.report_status(status);
                    }
                    return self.pending.pop_front();
                }
                Membership::Active(node) => {
                    let changed = self.follow(&node);
                    self.look_at(&node);
                    Some(changed)
                }
                // The node cannot see the cluster, which says nothing about its peers and services.
                stopped @ (Membership::Locked | Membership::Failed(_)) => {
                    self.report_status(Status::of(stopped));
                    self.report(Snapshot {
                        has_leader: false,
                        ..self.reported.clone()
                    });
                    None
                }
                outside @ (Membership::Inactive
                | Membership::Removed
                | Membership::Pending(_)
                | Membership::Rejected(_)) => {
                    self.report_status(Status::of(outside));
                    self.forget_cluster();
                    self.complete_initial_state();
                    None
                }
            };

            if self.pending.is_empty() {
                tokio::select! {
                    () = membership.changed() => {}
                    () = self.findings.changed() => {}
                    Some(()) = OptionFuture::from(changed) => {}
                }
            }
        }
    }

    /// Catches up with the node's identity and catalog. The result waits until anything else in a [`Snapshot`]
    /// may have changed after this call.
    fn follow(&mut self, node: &Arc<ActiveNode>) -> impl Future<Output = ()> + use<> {
        let status = Status::of(Membership::Active(Arc::clone(node)));
        let own_id = status.id;
        self.report_status(status);

        // The node may have left and joined again since the last poll.
        if self.reported.own_id.is_some() && self.reported.own_id != own_id {
            self.forget_cluster();
        }
        self.reported.own_id = own_id;

        // A new role or address comes with a new worker.
        let worker = Arc::downgrade(&node.worker);
        self.feed.take_if(|(former, _)| !former.ptr_eq(&worker));
        let (_, feed) = self
            .feed
            .get_or_insert_with(|| (worker, node.worker.catalog().subscribe()));
        if let Some(catalog) = feed.items() {
            self.catalog = Some(catalog);
        }

        changed(&node.worker, feed)
    }

    fn look_at(&mut self, node: &ActiveNode) {
        let is_enabled = node.worker.network().is_enabled();
        let mut new = Snapshot::of(
            &node.worker,
            self.catalog.as_deref().map_or(&[], Vec::as_slice),
        );

        // While the role changes, the old worker has stopped, and the new one needs a moment to learn
        // the other nodes' endpoints. The snapshot would then report that all members have left.
        if node.has_stopped() || !is_enabled {
            return self.report(self.reported.clone());
        }

        new.own_id = self.reported.own_id;
        self.report(new);

        if self.catalog.is_some() || !self.reported.has_leader {
            self.complete_initial_state();
        }
    }

    fn complete_initial_state(&mut self) {
        if !self.has_initial_state {
            self.has_initial_state = true;
            self.pending.push_back(Event::InitialStateComplete);
        }
    }

    /// Reports the end of this node's own workloads, and drops the rest of the cluster without events.
    fn forget_cluster(&mut self) {
        let known = &mut self.reported;
        known.peers.clear();
        known.networks.clear();
        known.services.clear();
        known
            .members
            .retain(|_, member| Some(member.node) == known.own_id);
        known
            .workloads
            .retain(|_, workload| Some(workload.node) == known.own_id);

        self.catalog = None;
        self.report(Snapshot::default());
    }

    fn report_status(&mut self, status: Status) {
        if self.status.as_ref() != Some(&status) {
            self.status = Some(status.clone());
            self.pending.push_back(Event::StatusChanged(status));
        }
    }

    fn report(&mut self, mut new: Snapshot) {
        new.findings.clear();
        for finding in self.findings.latest() {
            let key = (finding.cause, finding.object.clone());
            new.findings.insert(key, finding);
        }

        let old = std::mem::replace(&mut self.reported, new);
        let new = &self.reported;
        let events = &mut self.pending;

        match (old.has_leader, new.has_leader) {
            (false, true) => events.push_back(Event::LeaderFound),
            (true, false) => events.push_back(Event::LeaderLost),
            _ => {}
        }

        // Order events by dependency: a member is removed before its service, and added after it.
        events.extend(only_in(&old.members, &new.members).map(Event::MemberLeft));
        events.extend(only_in(&old.workloads, &new.workloads).map(Event::WorkloadRemoved));
        events.extend(only_in(&old.attachments, &new.attachments).map(Event::Detached));
        events.extend(only_in(&old.services, &new.services).map(Event::ServiceRemoved));
        events.extend(only_in(&old.networks, &new.networks).map(Event::NetworkRemoved));
        events.extend(only_in(&old.peers, &new.peers).map(Event::PeerRemoved));
        events.extend(only_in(&old.findings, &new.findings).map(Event::FindingCleared));

        for (id, peer) in &new.peers {
            events.extend(peer_event(old.peers.get(id), peer));
        }
        events.extend(changed_in(&old.networks, &new.networks).map(Event::NetworkChanged));
        events.extend(changed_in(&old.services, &new.services).map(Event::ServiceChanged));

        events.extend(only_in(&new.networks, &old.networks).map(Event::NetworkAdded));
        events.extend(only_in(&new.services, &old.services).map(Event::ServiceAdded));
        events.extend(only_in(&new.attachments, &old.attachments).map(Event::Attached));
        events.extend(only_in(&new.workloads, &old.workloads).map(Event::WorkloadAdded));
        events.extend(changed_in(&old.workloads, &new.workloads).map(Event::WorkloadChanged));
        events.extend(only_in(&new.members, &old.members).map(Event::MemberReady));
        events.extend(only_in(&new.findings, &old.findings).map(Event::FindingRaised));
    }
}

impl Snapshot {
    fn of(worker: &Worker, catalog: &[CatalogItem]) -> Self {
        let mut snapshot = Self {
            has_leader: worker.leader().has_session(),
            ..Self::default()
        };
        for status in attachments::statuses(&worker.attachments()) {
            if !status.options.is_for_host() {
                snapshot.attachments.insert(status.id(), Box::new(status));
            }
        }

        if let Some(assignment) = worker.assignment() {
            // A node that has never connected is neither up nor down.
            let peers = Peer::all_in(&assignment)
                .into_iter()
                .filter(|peer| !peer.hostname.is_empty());
            snapshot.peers.extend(peers.map(|peer| (peer.id, peer)));
            snapshot.add_members(worker, &assignment);
        }

        // In its own networks, the node knows more than the leader, and knows it sooner. Read them after
        // the members, so that no member is reported before its workload.
        let mut own_networks = BTreeSet::new();
        if let Some((workloads, assignment)) = worker.network().known_workloads() {
            own_networks.extend(
                assignment
                    .networks
                    .iter()
                    .map(|network| Id(network.id.into())),
            );
            for workload in workloads {
                snapshot.add_workload(workload);
            }
        }
        snapshot.add_catalog(catalog, &own_networks);

        snapshot
    }

    fn add_catalog(&mut self, catalog: &[CatalogItem], own_networks: &BTreeSet<Id>) {
        for item in catalog {
            match item {
                CatalogItem::Network(network) => {
                    self.networks.insert(network.id, network.clone());
                }
                CatalogItem::Service(service) => {
                    self.services.insert(service.id, Service::clone(service));
                }
                CatalogItem::Member { service, member } => {
                    if let Some(service) = self.services.get_mut(service) {
                        service.members.push(member.clone());
                    }
                }
                CatalogItem::Workload { network, .. } if own_networks.contains(network) => {}
                CatalogItem::Workload { workload, .. } => self.add_workload(workload.clone()),
            }
        }
    }

    fn add_workload(&mut self, workload: Workload) {
        let key = (workload.id, workload.network.clone());
        self.workloads.insert(key, workload);
    }

    fn add_members(&mut self, worker: &Worker, assignment: &Assignment) {
        worker.data_plane().read(|state| {
            for (id, endpoint) in state.endpoints() {
                if endpoint.phase == Phase::Ready
                    && let Some(service) = &endpoint.service
                    && let Ok(service) = service.as_str().parse()
                    && let Some(service) = assignment.service(service)
                    && let Ok(id) = id.as_str().parse()
                    && let Ok(node) = endpoint.host.as_str().parse()
                {
                    let attachment = assignment
                        .attachment(id)
                        .map(|attachment| attachment.name.clone());
                    let member = Member {
                        service: service.name.clone(),
                        id: Id(id.into()),
                        name: attachment.or(endpoint.name.clone()).unwrap_or_default(),
                        node,
                        obstacle: None,
                    };
                    self.members
                        .insert((member.id, service.name.clone()), member);
                }
            }
        });
    }
}

/// Waits until something in a [`Snapshot`] may have changed after this call.
fn changed(worker: &Worker, feed: &CatalogSubscription) -> impl Future<Output = ()> + use<> {
    let mut assignments = worker.watch_assignment();
    let mut endpoints = worker.network().changes();
    let mut is_enabled = worker.network().watch_enabled();
    let attachments = worker.attachments().changed();
    let session = worker.leader().changed();
    let catalog = feed.changed();

    async move {
        tokio::select! {
            () = assignments.changed() => {}
            () = endpoints.changed() => {}
            () = is_enabled.changed() => {}
            () = attachments => {}
            () = session => {}
            () = catalog => {}
        }
    }
}

fn peer_event(old: Option<&Peer>, new: &Peer) -> Option<Event> {
    match old {
        Some(old) if old == new => None,
        Some(old) if old.is_up == new.is_up => Some(Event::PeerChanged(new.clone())),
        Some(_) | None if new.is_up => Some(Event::PeerUp(new.clone())),
        Some(_) | None => Some(Event::PeerDown(new.clone())),
    }
}

fn only_in<'a, K: Ord, V: Clone>(
    one: &'a BTreeMap<K, V>,
    other: &'a BTreeMap<K, V>,
) -> impl Iterator<Item = V> {
    one.iter()
        .filter(|(key, _)| !other.contains_key(key))
        .map(|(_, value)| value.clone())
}

fn changed_in<'a, K: Ord, V: Clone + PartialEq>(
    old: &'a BTreeMap<K, V>,
    new: &'a BTreeMap<K, V>,
) -> impl Iterator<Item = V> {
    new.iter()
        .filter(|(key, value)| old.get(key).is_some_and(|old| old != *value))
        .map(|(_, value)| value.clone())
}
