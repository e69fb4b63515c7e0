//! One pass of the data plane: compares the kernel with the desired state and changes what differs.

use std::{
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use overlay_lb::swarm::PortKey;
use overlay_linux::link::{Change, Desired, Interface, LinkError, Netlink, Op};
use swarm_state::TaskId;
use tokio::sync::watch;

use super::{
    desired_state::{DesiredState, MeshSubnets, OverlayEndpoints},
    links,
    node_rules::NodeRules,
    published_ports::{PortChanges, Ports},
    report::{DataPlaneFailure, FailedObject, SyncReport},
    reserved_ports::ReservedPorts,
    user_plane::{UserNetworks, UserPlaneHandle},
    virtual_ips::TaskRules,
};

/// Brings the kernel to the desired state, one pass after the other. Keeps what was applied, and
/// its sockets to the kernel.
#[derive(Debug)]
pub(super) struct Reconciler {
    netlink: Option<Netlink>,
    /// The host's own interfaces; `None` if they have to be read.
    host_interfaces: Option<Vec<Interface>>,
    /// The links and routes of `applied`; `None` if they have to be read.
    links: Option<Desired>,
    rules: NodeRules,
    task_rules: BTreeMap<TaskId, TaskRules>,
    /// The tasks whose routes for answers are known to be those of `applied`.
    prepared_tasks: BTreeSet<TaskId>,
    user_networks: UserNetworks,
    reserved_ports: ReservedPorts,
    /// As [`AppliedState::state`].
    applied: Arc<DesiredState>,
    /// The desired state of the last pass, if everything succeeded.
    last: Option<Arc<DesiredState>>,
    /// The applied state after each change.
    applied_states: watch::Sender<AppliedState>,
}

/// What the kernel contains.
#[derive(Clone, Debug, Default)]
pub(super) struct AppliedState {
    /// The desired state of the last pass that ran to its end, even with failures.
    pub(super) state: Arc<DesiredState>,
    /// The published ports, which may have changed since that pass.
    pub(super) ports: Ports,
}

impl Reconciler {
    pub(super) fn new(
        user_plane: UserPlaneHandle,
        applied_states: watch::Sender<AppliedState>,
    ) -> Self {
        Self {
            netlink: None,
            host_interfaces: None,
            links: None,
            rules: NodeRules::default(),
            task_rules: BTreeMap::new(),
            prepared_tasks: BTreeSet::new(),
            user_networks: UserNetworks::new(user_plane),
            reserved_ports: ReservedPorts::default(),
            applied: Arc::default(),
            last: None,
            applied_states,
        }
    }

    /// The next pass compares all links with the kernel, and the node's rules if another program
    /// has changed any.
    pub(super) fn forget_links(&mut self) {
        (self.host_interfaces, self.links) = (None, None);
    }

    /// The next pass compares everything with the kernel.
    pub(super) fn forget_all(&mut self) {
        self.forget_links();
        self.rules.forget();
        self.prepared_tasks.clear();
        self.task_rules.values_mut().for_each(TaskRules::check);
        self.last = None;
    }

    /// The interfaces that the data plane did not create.
    pub(super) fn host_interfaces(&mut self) -> Result<&[Interface], LinkError> {
        if self.host_interfaces.is_none() {
            let mut interfaces = open_netlink()?.interfaces()?;
            let scope = links::scope();
            interfaces.retain(|interface| !scope.owns_link(interface));
            self.host_interfaces = Some(interfaces);
        }
        Ok(self.host_interfaces.as_deref().unwrap_or_default())
    }

    /// Changes what differs from the desired state. Relies on what it knows from the last pass.
    pub(super) fn sync(&mut self, state: DesiredState) -> SyncReport {
        if self.links.is_some()
            && self
                .last
                .as_ref()
                .is_some_and(|last| last.eq_ignore_backends(&state))
        {
            let desired = &state.published_ports;
            let changed = self.rules.ports().changed_keys(desired).into_iter();
            let changes = PortChanges(
                changed
                    .map(|port| (*port, desired.get(port).cloned()))
                    .collect(),
            );
            let steps = changes.0.len();
            if self.update_ports(changes) {
                let report = SyncReport {
                    steps,
                    ..SyncReport::default()
                };
                if self.last.take_if(|last| last.vips != state.vips).is_none() {
                    return report;
                }
                return self.finish_pass(Arc::new(state), report);
            }
        }
        self.sync_differences(state)
    }

    fn sync_differences(&mut self, state: DesiredState) -> SyncReport {
        let mut report = SyncReport::default();
        let last = self.last.take();
        // The kernel needs long to delete links, so the rules forget tasks that have ended before.
        let rules_first = self.links.is_some()
            && last
                .as_ref()
                .is_some_and(|last| state.needs_no_new_links(last));
        let mut state = Arc::new(state);
        if rules_first {
            state = self.sync_rules(state, &mut report);
        }
        if let Err(error) = self.sync_links(&state, &mut report) {
            self.rules.forget();
            report.failures.push(DataPlaneFailure::of_node(error));
            report.is_aborted = true;
            return report; // new rules would need the links
        }
        if !rules_first {
            state = self.sync_rules(state, &mut report);
        }
        self.finish_pass(state, report)
    }

    /// Changes the namespaces of the tasks, and records the state as applied.
    fn finish_pass(&mut self, state: Arc<DesiredState>, mut report: SyncReport) -> SyncReport {
        self.prepare_tasks(&state, &mut report);
        self.sync_virtual_ips(&state, &mut report);
        if report.failures.is_empty() {
            self.last = Some(Arc::clone(&state));
        }
        let has_changed = report.steps > 0 || self.applied.ingress != state.ingress;
        self.applied = state;
        if has_changed {
            self.send_applied_state();
        }
        report
    }

    /// Reserves the published ports, and applies the rules of the node's namespace. Returns the
    /// state without the ports that other programs use.
    fn sync_rules(
        &mut self,
        state: Arc<DesiredState>,
        report: &mut SyncReport,
    ) -> Arc<DesiredState> {
        let in_use = self.reserved_ports.reserve(&state);
        report
            .failures
            .extend(in_use.iter().map(|PortKey { protocol, port, .. }| {
                let reason = "another program of this node uses it and keeps it";
                DataPlaneFailure::of_others(format!("published port {port}/{protocol}: {reason}"))
            }));
        let state = if in_use.is_empty() {
            state
        } else {
            Arc::new(state.without_ports(&in_use))
        };
        report.ports_in_use = in_use;
        self.rules.sync(&state, report);
        state
    }

    /// Changes some published ports without reading the rules of the others. Returns false if a
    /// pass is necessary instead: after a failure, after changes by other programs, and for new
    /// ports.
    pub(super) fn update_ports(&mut self, changes: PortChanges) -> bool {
        if changes.0.is_empty() {
            return true;
        }
        let (served, removed): (Vec<_>, Vec<_>) = changes
            .0
            .iter()
            .partition(|(_, backends)| backends.is_some());
        if served
            .iter()
            .any(|(port, _)| self.reserved_ports.is_missing(**port))
            || !self.rules.update_ports(&changes)
        {
            return false;
        }
        removed
            .iter()
            .for_each(|(port, _)| self.reserved_ports.release(**port));
        self.send_applied_state();
        true
    }

    /// Changes the forwarding entries and virtual IPs that differ. Returns false if a pass is
    /// necessary because of a failure.
    pub(super) fn update_overlays(&mut self, endpoints: OverlayEndpoints) -> bool {
        let state = DesiredState::clone(&self.applied).with_endpoints(endpoints);
        if (&state.overlays, &state.vips) == (&self.applied.overlays, &self.applied.vips) {
            return true;
        }
        if self.links.is_none() {
            return false;
        }
        let (was_complete, mut report) = (self.last.take().is_some(), SyncReport::default());
        if state.overlays != self.applied.overlays && self.sync_links(&state, &mut report).is_err()
        {
            return false;
        }
        let succeeded = self
            .finish_pass(Arc::new(state), report)
            .failures
            .is_empty();
        self.last.take_if(|_| !was_complete);
        succeeded
    }

    /// Whether no other program has changed rules since the last change.
    pub(super) fn rules_are_unchanged(&mut self) -> bool {
        self.rules.are_unchanged()
    }

    fn send_applied_state(&self) {
        let (state, ports) = (Arc::clone(&self.applied), self.rules.ports().clone());
        self.applied_states
            .send_replace(AppliedState { state, ports });
    }

    fn sync_links(
        &mut self,
        state: &DesiredState,
        report: &mut SyncReport,
    ) -> Result<(), LinkError> {
        let (present, desired) = (self.links.take(), links::desired(state));
        let netlink = self.netlink.take().map_or_else(open_netlink, Ok)?;
        let updated = present.and_then(|present| {
            let from = links::with_remote(present, &self.applied, state);
            netlink.update(
                &links::scope(),
                &from,
                &links::with_remote(desired.clone(), state, &self.applied),
            )
        });
        let outcome = match updated {
            Some(outcome) if outcome.is_ok() => outcome,
            Some(_) | None => {
                let complete = links::with_remote(desired.clone(), state, &DesiredState::default());
                let outcome = netlink.reconcile(&links::scope(), &complete)?;
                if !outcome.is_noop() {
                    // The kernel may have deleted chains and routes together with their links.
                    self.rules.forget();
                    self.prepared_tasks.clear();
                }
                outcome
            }
        };
        self.links = outcome.is_ok().then_some(desired);
        report.steps += outcome.done.len();

        // If the gateway bridge is another program's, so is its route.
        let is_foreign_bridge = outcome.failed.iter().any(|(_, error)| {
            matches!(error, LinkError::NameTaken { name, .. } if name.as_str() == super::link_names::GATEWAY_BRIDGE)
        });
        let deletion = if is_foreign_bridge {
            netlink.apply(&[])
        } else {
            netlink.apply(links::delete_gateway_route(state).as_slice())
        };
        for (op, error) in outcome.failed.into_iter().chain(deletion.failed) {
            report
                .failures
                .push(DataPlaneFailure::new(affected_object(state, &op), error));
        }
        for op in outcome.skipped {
            let reason = format!("{op}: skipped");
            report
                .failures
                .push(DataPlaneFailure::new(affected_object(state, &op), reason));
        }
        self.user_networks.sync(state, report);
        self.netlink = Some(netlink);
        Ok(())
    }

    /// Adds the routes for answers to the namespaces of tasks that may lack them.
    fn prepare_tasks(&mut self, state: &DesiredState, report: &mut SyncReport) {
        let is_current = (&state.underlay, &state.ingress, state.gateway)
            == (
                &self.applied.underlay,
                &self.applied.ingress,
                self.applied.gateway,
            );
        self.prepared_tasks
            .retain(|id| is_current && state.tasks.contains_key(id));
        let subnets = LazyCell::new(|| MeshSubnets::new(state));
        for (id, task) in &state.tasks {
            if self.prepared_tasks.contains(id) {
                continue;
            }
            match links::prepare_task(state, task, &subnets) {
                Ok(steps) => {
                    report.steps += steps;
                    self.prepared_tasks.insert(*id);
                }
                Err(error) => report
                    .failures
                    .push(DataPlaneFailure::new(FailedObject::Task(*id), error)),
            }
        }
    }

    fn sync_virtual_ips(&mut self, state: &DesiredState, report: &mut SyncReport) {
        self.task_rules
            .retain(|id, rules| state.tasks.get(id).is_some_and(|task| rules.is_for(task)));
        for (id, task) in &state.tasks {
            let rules = self
                .task_rules
                .remove(id)
                .map_or_else(|| TaskRules::open(task), Ok);
            match rules.and_then(|mut rules| Ok((rules.sync(state, task)?, rules))) {
                Ok((steps, rules)) => {
                    report.steps += steps;
                    self.task_rules.insert(*id, rules);
                }
                Err(error) => report.failures.push(DataPlaneFailure {
                    reason: format!("virtual IPs: {error}"),
                    ..DataPlaneFailure::new(FailedObject::Task(*id), error)
                }),
            }
        }
    }
}

fn open_netlink() -> Result<Netlink, LinkError> {
    Netlink::open().map_err(|source| LinkError::Io {
        operation: "open netlink".into(),
        source,
    })
}

/// The task or network to which the link of a failed operation belongs.
fn affected_object(state: &DesiredState, op: &Op) -> FailedObject {
    if let Some(netns) = &op.netns
        && let Some((id, _)) = state.tasks.iter().find(|(_, task)| task.netns == *netns)
    {
        return FailedObject::Task(*id);
    }
    let link = if let Change::CreateLink { name, .. } | Change::DeleteLink { name, .. } = &op.change
    {
        Some(name)
    } else {
        op.required_link()
    };
    link.and_then(|link| links::owner(state, link))
        .unwrap_or(FailedObject::Node)
}
