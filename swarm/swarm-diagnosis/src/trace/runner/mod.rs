//! Runs the probes of a trace on a node, using blocking sockets on threads inside the namespaces.
//!
//! Every probe finishes before the manager stops waiting for its result.

mod announce;
mod connect;
mod decrypt;
mod examine;
mod inspect;
pub(crate) mod packet;
mod process;
mod proxy;
pub(crate) mod resolve;
pub mod watch;

#[cfg(any(feature = "fuzz", fuzzing))]
pub use {packet::fuzz as fuzz_packet, resolve::fuzz as fuzz_dns};

use std::{io, sync::Arc};

use overlay_dataplane::NetNs;
use overlay_linux::{firewall::Transport, link::Netlink};
use swarm_io::blocking;
use swarm_state::{TaskId, spec::Protocol};

use self::{decrypt::TunnelKeys, process::Process, watch::Watches};
use super::probe::{Probe, ProbeResult};
use crate::{Diagnostics, LocalNode};

/// The files that a workload's processes use to resolve names.
#[derive(Debug)]
pub struct NameFiles {
    /// The content of `/etc/resolv.conf`.
    pub resolv_conf: String,
    /// The content of `/etc/hosts`.
    pub hosts: String,
}

/// Runs a probe. `name_files` may block.
pub async fn run(
    diagnostics: &Diagnostics,
    watches: Arc<Watches>,
    name_files: impl FnOnce(TaskId) -> NameFiles + Send + 'static,
    probe: Probe,
) -> ProbeResult {
    let node = &diagnostics.node;
    let announcements = &watches.announcements;
    let result = match probe {
        Probe::Resolve(request) => resolve::run(node, name_files, request).await,
        Probe::HasAddress(addr) => {
            run_in(node, None, move || {
                ProbeResult::HasAddress(examine::addresses(Netlink::open()).contains(&addr))
            })
            .await
        }
        Probe::Reserve {
            flows,
            namespace,
            workload,
            count,
        } => {
            let clients = announcements.reserve(node, flows, namespace, workload, count);
            clients.await.map(ProbeResult::Reserved)
        }
        Probe::Announce {
            flows,
            clients,
            sender,
            receivers,
        } => {
            let announced = announcements.announce(node, &flows, clients, sender, &receivers);
            announced.await.map(|()| ProbeResult::Done)
        }
        Probe::Withdraw(trace) => {
            announcements.withdraw(node, trace).await;
            Ok(ProbeResult::Done)
        }
        Probe::Watch { flows, namespaces } => {
            for namespace in namespaces {
                // A namespace that cannot be watched has no recording, and is reported as unobserved.
                let watches = Arc::clone(&watches);
                let flows = flows.clone();
                let sees_encrypted = flows.is_encrypted && namespace.is_none();
                let keys = sees_encrypted.then(|| TunnelKeys::of(node)).flatten();
                let _ = run_in(node, namespace, move || {
                    watches.start(flows, namespace, keys)
                })
                .await;
            }
            Ok(ProbeResult::Watching)
        }
        Probe::Connect {
            flows,
            namespace,
            workload,
            targets,
        } => {
            let reserved = announcements.sockets(flows.id);
            let attempts = run_as(node, namespace, workload, move || {
                let sockets = match reserved {
                    Some(sockets) => sockets,
                    None => Arc::new(connect::reserve(&flows, targets.len())?),
                };
                connect::run(&flows, &sockets, &targets)
            });
            attempts.await.flatten().map(ProbeResult::Attempts)
        }
        Probe::Inspect(request) => Ok(ProbeResult::Inspection(
            inspect::run(diagnostics, watches, request).await,
        )),
        Probe::Examine(packet) => {
            let examination = run_in(node, None, move || examine::run(packet).unwrap_or_default());
            examination.await.map(ProbeResult::Examination)
        }
    };
    result.unwrap_or_else(|error| ProbeResult::Impossible(error.to_string()))
}

/// Runs `work` in a workload's network namespace, or in the host's.
async fn run_in<R: Send + 'static>(
    node: &LocalNode,
    workload: Option<TaskId>,
    work: impl FnOnce() -> R + Send + 'static,
) -> io::Result<R> {
    let netns = match workload {
        None => Arc::new(NetNs::current()?),
        Some(id) => node.netns(id).ok_or_else(|| {
            io::Error::other(
                "the workload has stopped, or is a virtual machine and cannot be entered",
            )
        })?,
    };
    blocking(move || netns.run(work)).await
}

/// Like [`run_in`], but the sockets of `work` belong to the user of `workload`.
async fn run_as<R: Send + 'static>(
    node: &LocalNode,
    namespace: Option<TaskId>,
    workload: Option<TaskId>,
    work: impl FnOnce() -> R + Send + 'static,
) -> io::Result<R> {
    let local = node.clone();
    run_in(node, namespace, move || {
        workload.and_then(|id| Process::of_workload(&local, id)?.adopt_user());
        work()
    })
    .await
}

const fn transport(protocol: Protocol) -> Transport {
    match protocol {
        Protocol::Udp => Transport::Udp,
        Protocol::Tcp | Protocol::Sctp => Transport::Tcp,
    }
}
