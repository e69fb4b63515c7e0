//! Collects what this node has observed during a trace.

use std::sync::Arc;

use overlay_dataplane::Phase;
use overlay_linux::{
    firewall::{Firewall, Tool},
    nft::Hook,
};
use swarm_io::blocking;
use swarm_state::spec::Protocol;

use super::{run_in, watch::Watches};
use crate::{
    Diagnostics,
    checks::listening::program_sockets,
    findings::Cause,
    trace::probe::{Filter, InspectRequest, Inspection, Namespace},
};

pub(super) async fn run(
    diagnostics: &Diagnostics,
    watches: Arc<Watches>,
    request: InspectRequest,
) -> Inspection {
    let node = &diagnostics.node;
    let InspectRequest {
        id, target_port, ..
    } = request;
    let mut inspection = Inspection {
        recordings: blocking(move || watches.finish(id)).await,
        ..Inspection::default()
    };

    // Headers are only needed to explain losses, so drop the others to keep the response small.
    for (_, recording) in &mut inspection.recordings {
        for ((packet, _), sighting) in &mut recording.sightings {
            if !request.suspects.contains(&packet.port) {
                sighting.header = None;
            }
        }
    }

    for &id in &request.workloads {
        if let Ok(namespace) = run_in(node, Some(id), move || read_namespace(target_port)).await {
            inspection.namespaces.insert(id, namespace);
        }
        if let Some(policy) = node
            .data_plane
            .read(|state| state.workload(id.as_str())?.access.clone())
        {
            inspection.policies.insert(id, policy);
        }
    }

    inspection.ready = node.data_plane.read(|state| {
        let ready = request.endpoints.iter().filter(|(id, network)| {
            let endpoint = state.endpoint(id.as_str(), network.as_str());
            endpoint.is_some_and(|endpoint| endpoint.phase == Phase::Ready)
        });
        ready.map(|(id, _)| *id).collect()
    });

    let findings = diagnostics.findings.get();
    let relevant = findings
        .iter()
        .filter(|finding| CAUSES_OF_LOSS.contains(&finding.cause));
    inspection.findings = relevant.map(|finding| finding.problem.clone()).collect();
    inspection
}

/// Reads the namespace of the calling thread.
fn read_namespace(target_port: u16) -> Namespace {
    let mut sockets = Vec::new();
    for protocol in [Protocol::Tcp, Protocol::Udp] {
        let addresses = program_sockets(protocol).unwrap_or_default();
        sockets.extend(addresses.into_iter().map(|addr| (protocol, addr)));
    }

    // Sort first, so that truncating never removes the sockets on the traced port.
    sockets.sort_by_key(|&(protocol, addr)| (addr.port() != target_port, protocol, addr));
    sockets.truncate(MAX_ITEMS);

    let mut filters = filters();
    filters.truncate(MAX_ITEMS);

    Namespace { sockets, filters }
}

fn filters() -> Vec<Filter> {
    let Ok(firewall) = Firewall::read_chains() else {
        return Vec::new();
    };

    let mut filters = Vec::new();
    for (is_inbound, hook) in [
        (true, Hook::Prerouting),
        (true, Hook::Input),
        (false, Hook::Output),
        (false, Hook::Postrouting),
    ] {
        for chain in firewall.chains_at(&hook) {
            // An iptables-legacy table always has all its built-in chains, even if they are unused.
            let is_legacy = matches!(chain.tool, Tool::IptablesLegacy(_));
            if is_legacy && chain.table.name != "filter" {
                continue;
            }

            filters.push(Filter {
                is_inbound,
                family: chain.table.family.to_string(),
                table: chain.table.name.clone(),
                chain: chain.name.to_owned(),
                is_legacy,
            });
        }
    }
    filters
}

/// Limits the size of an answer.
const MAX_ITEMS: usize = 32;
const CAUSES_OF_LOSS: &[Cause] = &[
    Cause::FullConntrack,
    Cause::FullNeighbourTable,
    Cause::DataPlaneFailure,
];
