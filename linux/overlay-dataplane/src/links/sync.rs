//! Applies the desired links, and remembers them.

use overlay_linux::link::{self, Change, Desired, LinkError, LinkName, Netlink, Op};

use super::{gateway, open_netlink, overlays::add_remote_endpoints, ownership};
use crate::{
    FailedObject, Report,
    link_names::{GATEWAY_BRIDGE, bridge_name, gateway_link_name, overlay_link_name, vxlan_name},
    topology::{DesiredState, Topology},
};

/// The links of the host's namespace. They are read only if their state is not known.
#[derive(Debug, Default)]
pub(crate) struct HostLinks {
    netlink: Option<Netlink>,
    /// `None` if the kernel has to be read.
    applied: Option<AppliedLinks>,
}

#[derive(Debug)]
struct AppliedLinks {
    state: DesiredState,
    /// The links of `state`, without the entries for remote endpoints.
    links: Desired,
}

/// How the links were brought up to date.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum LinkSync {
    /// Only the expected changes were necessary.
    Updated,
    /// The kernel was read, and differed. Links may have been created again.
    Repaired,
}

impl HostLinks {
    /// Makes the next [`sync`](Self::sync) compare all links with the kernel.
    pub(crate) fn forget(&mut self) {
        self.applied = None;
    }

    /// Applies the links of a state. Single operations that fail are added to the report.
    ///
    /// # Errors
    ///
    /// The kernel's links cannot be read.
    pub(crate) fn sync(
        &mut self,
        state: &DesiredState,
        report: &mut Report,
    ) -> Result<LinkSync, LinkError> {
        let applied = self.applied.take();
        let netlink = match self.netlink.take() {
            Some(netlink) => netlink,
            None => open_netlink()?,
        };
        let links = super::desired(&state.topology);

        let mut sync = LinkSync::Updated;
        let updated = applied.and_then(|applied| update(&netlink, applied, state, &links));
        let mut outcome = match updated {
            Some(outcome) => outcome,
            None => {
                let mut complete = links.clone();
                add_remote_endpoints(&mut complete, state, None);

                let outcome = netlink.reconcile(&ownership(), &complete)?;
                if !outcome.is_noop() {
                    sync = LinkSync::Repaired;
                }
                outcome
            }
        };

        if outcome.is_ok() {
            let state = state.clone();
            self.applied = Some(AppliedLinks { state, links });
        }

        // If the gateway bridge is another program's, so is its route.
        if !is_gateway_name_taken(&outcome) {
            let deletion = netlink.apply(&[gateway::delete_subnet_route(&state.topology)]);
            outcome.failed.extend(deletion.failed);
        }

        add_to_report(outcome, &state.topology, report);
        self.netlink = Some(netlink);
        Ok(sync)
    }
}

/// Applies the differences to the known links. `None` if that has failed or is not possible.
fn update(
    netlink: &Netlink,
    applied: AppliedLinks,
    state: &DesiredState,
    links: &Desired,
) -> Option<link::Report> {
    let mut from = applied.links;
    add_remote_endpoints(&mut from, &applied.state, Some(state));

    let mut to = links.clone();
    add_remote_endpoints(&mut to, state, Some(&applied.state));

    netlink
        .update(&ownership(), &from, &to)
        .filter(link::Report::is_ok)
}

fn is_gateway_name_taken(outcome: &link::Report) -> bool {
    outcome.failed.iter().any(|(_, error)| {
        matches!(error, LinkError::NameTaken { name, .. } if name.as_str() == GATEWAY_BRIDGE)
    })
}

fn add_to_report(outcome: link::Report, topology: &Topology, report: &mut Report) {
    report.changes += outcome.done.len();

    for (op, error) in outcome.failed {
        report.add_failure(affected_object(topology, &op), error);
    }
    for op in outcome.skipped {
        report.add_failure(affected_object(topology, &op), format!("{op}: skipped"));
    }
}

/// The workload or network to which a failed operation belongs.
fn affected_object(topology: &Topology, op: &Op) -> FailedObject {
    if let Some(netns) = &op.netns
        && let Some((id, _)) = topology.workloads.iter().find(|(_, it)| it.netns == *netns)
    {
        return FailedObject::Workload(id.clone());
    }

    let mut link = op.required_link();
    if let Change::CreateLink { name, .. } | Change::DeleteLink { name, .. } = &op.change {
        link = Some(name);
    }

    link.and_then(|link| owner_of_link(topology, link))
        .unwrap_or(FailedObject::Host)
}

fn owner_of_link(topology: &Topology, link: &LinkName) -> Option<FailedObject> {
    for (id, workload) in &topology.workloads {
        let mut indexes = 0..workload.interfaces.len();
        let is_overlay_link = indexes.any(|index| overlay_link_name(index, workload) == *link);
        if is_overlay_link || gateway_link_name(workload) == *link {
            return Some(FailedObject::Workload(id.clone()));
        }
    }

    for (id, network) in &topology.overlays {
        if vxlan_name(network.vni) == *link || bridge_name(network.vni) == *link {
            return Some(FailedObject::Network(id.clone()));
        }
    }

    None
}
