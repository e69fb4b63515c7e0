//! Reads what this node knows about the connections of a trace.

use std::{collections::BTreeMap, fs, sync::Arc};

use futures_util::future::join_all;
use overlay_dataplane::{Phase, dns};
use overlay_linux::{
    conntrack::{Conntrack, Entry},
    nft::{Hook, Nft},
};
use swarm_state::spec::Protocol;

use super::run_in;
use crate::{
    diagnosis::trace::probe::{Direction, Filter, InspectRequest, Inspection, Namespace},
    worker::{listening::listening_socket, shared::Worker},
};

pub(super) async fn run(worker: &Worker, request: InspectRequest) -> Inspection {
    let request = Arc::new(request);
    let data_plane = &worker.network.data_plane;

    let echoes = request.peers.iter().map(|&peer| async move {
        let has_returned = data_plane.echo(peer.as_str()).await?;
        Some((peer, has_returned))
    });
    let namespaces = request.workloads.iter().map(|&id| {
        let request = Arc::clone(&request);
        async move {
            let namespace = run_in(worker, Some(id), move || read_namespace(&request)).await;
            Some((id, namespace.ok()?))
        }
    });
    let (echoes, namespaces) = tokio::join!(join_all(echoes), join_all(namespaces));

    let ready = data_plane.read(|state| {
        let ready = request.endpoints.iter().filter(|(id, network)| {
            let endpoint = state.endpoint(id.as_str(), network.as_str());
            endpoint.is_some_and(|it| it.phase == Phase::Ready)
        });
        ready.map(|(id, _)| *id).collect()
    });

    Inspection {
        report: worker.report(),
        namespaces: namespaces.into_iter().flatten().collect(),
        echoes: echoes.into_iter().flatten().collect(),
        ready,
    }
}

/// Some entries of the calling thread's namespace; none if they cannot be read.
pub(super) fn conntrack_entries(
    protocol: Protocol,
    is_wanted: impl Fn(&Entry) -> bool,
) -> Vec<Entry> {
    let number = crate::worker::network::protocol(protocol).number();
    let is_wanted = |entry: &Entry| entry.protocol == number && is_wanted(entry);

    let entries = Conntrack::open().and_then(|conntrack| conntrack.matching(is_wanted));
    entries.unwrap_or_default()
}

/// Reads the namespace of the calling thread.
fn read_namespace(request: &InspectRequest) -> Namespace {
    let mut sockets = Vec::new();
    for (file, protocol) in SOCKET_LISTS {
        let list = read_proc(file);
        let found = list.lines().filter_map(|it| listening_socket(it, protocol));
        let of_programs =
            found.filter(|it| !it.ip().is_loopback() || it.port() != dns::SERVER_PORT);
        sockets.extend(of_programs.map(|addr| (protocol, addr)));
    }

    // Of very many sockets, those of the port in question must remain.
    sockets.sort_by_key(|&(protocol, addr)| (addr.port() != request.target_port, protocol, addr));
    sockets.dedup();
    sockets.truncate(MAX_ITEMS);

    let mut filters = filters();
    filters.truncate(MAX_ITEMS);

    Namespace {
        sockets,
        arrivals: arrivals(request),
        filters,
    }
}

fn arrivals(request: &InspectRequest) -> BTreeMap<u16, bool> {
    let entries = conntrack_entries(request.protocol, |entry| {
        request.client_ports.contains(&entry.original.source_port)
            && entry.reply.source_port == request.target_port
    });

    let entries = entries.iter();
    entries
        .map(|it| (it.original.source_port, it.status & SEEN_REPLY != 0))
        .collect()
}

fn filters() -> Vec<Filter> {
    let mut filters = Vec::new();

    for (direction, hook, legacy_chain) in [
        (Direction::Input, Hook::Input, "INPUT"),
        (Direction::Output, Hook::Output, "OUTPUT"),
    ] {
        let chains = Nft::open().and_then(|mut nft| nft.foreign_filters(&hook));
        filters.extend(chains.into_iter().flatten().map(|(table, chain)| Filter {
            direction,
            family: table.family.to_string(),
            table: table.name,
            chain,
            is_legacy: false,
        }));

        // iptables-legacy creates its table in a namespace when a program first uses it there.
        for family in ["ip", "ip6"] {
            let tables = read_proc(&format!("{family}_tables_names"));
            if tables.lines().any(|table| table == "filter") {
                filters.push(Filter {
                    direction,
                    family: family.to_owned(),
                    table: "filter".to_owned(),
                    chain: legacy_chain.to_owned(),
                    is_legacy: true,
                });
            }
        }
    }
    filters
}

/// A file about the calling thread's namespace; empty if the kernel lacks it.
fn read_proc(name: &str) -> String {
    fs::read_to_string(format!("/proc/thread-self/net/{name}")).unwrap_or_default()
}

const SOCKET_LISTS: [(&str, Protocol); 4] = [
    ("tcp", Protocol::Tcp),
    ("tcp6", Protocol::Tcp),
    ("udp", Protocol::Udp),
    ("udp6", Protocol::Udp),
];
/// Limits the size of an answer.
const MAX_ITEMS: usize = 32;
/// `IPS_SEEN_REPLY` in the status of a conntrack entry.
const SEEN_REPLY: u32 = 1 << 1;
