//! Answers a workload's queries for its own names, whether or not the others can find it yet.
//!
//! Many servers look up their hostname before they listen, and so could otherwise never become ready.

use std::net::IpAddr;

use overlay_lb::swarm::dns::{Answer, Kind, Question, TASK_TTL_S};

use super::State;
use crate::{Interface, Workload, WorkloadId};

impl State {
    /// Returns the answer to give instead of `found`, which is what any other client would get.
    pub(super) fn answer_own_name(
        &self,
        namespace: u64,
        question: Question<'_>,
        found: &Answer,
    ) -> Option<Answer> {
        if !matches!(question.kind, Kind::A | Kind::Aaaa) {
            return None;
        }
        let found: &[IpAddr] = if let Answer::Addresses { addrs, .. } = found {
            addrs
        } else {
            &[]
        };

        let name = question.name.trim_end_matches('.');
        let interface = self.members(namespace).find_map(|(id, attached)| {
            self.interface_named(id, &attached.workload, name, !found.is_empty())
        })?;

        // Workloads may share a name with each other or with their service. That answer stands if it includes this one.
        if self
            .own_addresses(namespace)
            .iter()
            .any(|addr| found.contains(addr))
        {
            return None;
        }

        let mut addrs = interface.addresses.clone();
        addrs.retain(|addr| addr.is_ipv4() == (question.kind == Kind::A));
        if addrs.is_empty() {
            return Some(Answer::NoData);
        }
        Some(Answer::Addresses {
            addrs,
            ttl_s: TASK_TTL_S,
        })
    }

    /// The first interface in whose network the workload has this name. If the name `is_taken` by someone who is
    /// ready, hostnames and aliases do not count, because they must not hide a service.
    fn interface_named<'w>(
        &self,
        id: &WorkloadId,
        workload: &'w Workload,
        name: &str,
        is_taken: bool,
    ) -> Option<&'w Interface> {
        workload.interfaces.iter().find(|interface| {
            let Some(state) = self.networks.get(&interface.network) else {
                return false;
            };

            let mut names = Vec::from_iter(workload.name.as_deref());
            if let Some(endpoint) = state.endpoints.get(id) {
                names.push(endpoint.name.as_deref().unwrap_or(id.as_str()));
                if !is_taken {
                    names.extend(endpoint.hostnames.iter().map(String::as_str));
                }
                // The aliases of a member are names of its service.
                if !is_taken && endpoint.service.is_none() {
                    names.extend(endpoint.aliases.iter().map(String::as_str));
                }
            }

            !state.network.is_ingress()
                && names
                    .iter()
                    .any(|own| is_same_name(name, own, state.view.network()))
        })
    }
}

/// Whether `asked` is `NAME` or `NAME.NETWORK`.
fn is_same_name(asked: &str, name: &str, network: Option<&str>) -> bool {
    let Some((start, rest)) = asked.split_at_checked(name.len()) else {
        return false;
    };
    let has_network = rest
        .strip_prefix('.')
        .zip(network)
        .is_some_and(|(domain, network)| domain.eq_ignore_ascii_case(network));
    start.eq_ignore_ascii_case(name) && (rest.is_empty() || has_network)
}
