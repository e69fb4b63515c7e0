//! Problems of the whole swarm, which a manager finds in the cluster state.

mod certificate_authority;
mod nodes;
mod policies;
mod services;
mod versions;
mod volumes;

use std::collections::BTreeSet;

use overlay_dataplane::health::list_names;
use swarm_state::{NodeId, State, Timestamp};

use super::{Cause, Finding};
use crate::wording::wording;

pub use nodes::{absence_severity, nodes_with_findings, silent_nodes};
pub use services::is_in_restart_loop;

/// Checks the cluster state. `running` lists the nodes that gossip considers alive. `public_key` extracts
/// the key of a PEM certificate, in the form in which nodes report their issuer.
pub fn examine(
    state: &State,
    clock: Timestamp,
    running: &BTreeSet<NodeId>,
    public_key: fn(&str) -> String,
) -> Vec<Finding> {
    let mut findings = nodes::examine(state, running);
    findings.extend(services::examine(state, state.time_at(clock)));
    findings.extend(volumes::examine(state));
    findings.extend(full_networks(state, clock));
    findings.extend(route_conflicts(state));
    findings.extend(policies::unknown_clients(state));
    findings.extend(certificate_authority::examine(state, public_key));
    findings.extend(versions::examine(state, clock));
    findings
}

fn full_networks(state: &State, clock: Timestamp) -> Vec<Finding> {
    let mut findings = Vec::new();
    for network in state.networks().values() {
        let usage = state.network_usage_at(network.id, clock);

        // A task needs an address of each family. Quarantined addresses will be free soon, so they count as
        // room.
        for is_ipv4 in [true, false] {
            let subnets = usage
                .iter()
                .filter(|usage| usage.subnet.addr().is_ipv4() == is_ipv4);
            let has_room = subnets
                .clone()
                .any(|usage| usage.available > 0 || usage.quarantined > 0);
            let subnets: Vec<String> = subnets.map(|usage| usage.subnet.to_string()).collect();
            if has_room || subnets.is_empty() {
                continue;
            }

            let name = &network.spec.name;
            let finding = Finding::new(
                Cause::FullNetwork,
                format!(
                    "network {name} has no free address in {}, so further tasks cannot start in it",
                    list_names(subnets)
                ),
                wording().grow_network(name),
            );
            findings.push(finding.about(name));
        }
    }
    findings
}

fn route_conflicts(state: &State) -> impl Iterator<Item = Finding> {
    state.route_conflicts().into_iter().map(|conflict| {
        let remedy = wording().change_subnet();
        Finding::new(Cause::RouteConflict, conflict.to_string(), remedy).about(conflict.to_string())
    })
}
