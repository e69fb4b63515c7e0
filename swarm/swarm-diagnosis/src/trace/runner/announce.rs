//! Keeps the flows of a trace out of the map of connections, audits and suggested policies.
//!
//! A probe has to look like a real client, and a workload could copy any mark. So the source's node binds the
//! client ports first, and then each node on the path tells its data plane exactly which connections are ours. The
//! ports stay bound for longer than that, so that no program gets to use them.

use std::{
    collections::BTreeSet,
    io,
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak, mpsc},
    thread::{self, JoinHandle},
    time::Duration,
};

use overlay_dataplane::{HostAccess, ProbeFlows};
use overlay_linux::link::Netlink;
use swarm_io::blocking;
use swarm_state::{TaskId, spec::Protocol};

use super::{
    connect::{self, ClientSockets},
    run_as, run_in,
};
use crate::{
    LocalNode,
    trace::probe::{Clients, Flows},
};

/// The reserved ports and the announcements of the running traces.
#[derive(Debug, Default)]
pub(super) struct Announcements(Mutex<Vec<Held>>);

/// Something that a thread holds for a trace, so that it is released even if the manager never comes back.
#[derive(Debug)]
struct Held {
    trace: u64,
    /// Dangling for an announcement.
    sockets: Weak<ClientSockets>,
    /// The thread wakes up when this is dropped.
    _interest: mpsc::Sender<()>,
    thread: JoinHandle<()>,
}

impl Announcements {
    pub(super) async fn reserve(
        &self,
        node: &LocalNode,
        flows: Flows,
        namespace: Option<TaskId>,
        workload: Option<TaskId>,
        count: usize,
    ) -> io::Result<Clients> {
        let (trace, to) = (flows.id, flows.to.ip());
        let delay = match flows.protocol {
            Protocol::Udp => UDP_RELEASE_DELAY,
            Protocol::Tcp | Protocol::Sctp => Duration::ZERO,
        };

        let sockets = run_as(node, namespace, workload, move || {
            connect::reserve(&flows, count)
        });
        let sockets = Arc::new(sockets.await??);
        let ports = sockets.iter().map(|(port, _)| *port).collect();
        self.hold(trace, Arc::downgrade(&sockets), sockets, delay)?;

        // Whatever leaves through the host's stack gets the address that the host itself would use.
        let mut addresses = overlay_addresses(node, namespace);
        let route = run_in(node, None, move || {
            Netlink::open().ok()?.route_to(to).ok()?
        });
        addresses.extend(route.await?.and_then(|route| route.src));
        addresses.retain(|addr| addr.is_ipv4() == to.is_ipv4());
        Ok(Clients { addresses, ports })
    }

    /// The sockets that were reserved for a trace.
    pub(super) fn sockets(&self, trace: u64) -> Option<Arc<ClientSockets>> {
        let all = self.lock();
        let mut of_trace = all.iter().filter(|held| held.trace == trace);
        of_trace.find_map(|held| held.sockets.upgrade())
    }

    pub(super) async fn announce(
        &self,
        node: &LocalNode,
        flows: &Flows,
        clients: Clients,
        sender: Option<TaskId>,
        receivers: &BTreeSet<TaskId>,
    ) -> io::Result<()> {
        let mut probes = ProbeFlows::new(flows.protocol.into(), flows.to);
        probes.client_addresses = clients.addresses;
        probes.client_ports = clients.ports;
        probes.sender = sender.map(|id| id.as_str().into());
        probes.receivers = receivers.iter().map(|id| id.as_str().into()).collect();

        let announcement = node.announce_probes(probes).await;
        self.hold(flows.id, Weak::new(), announcement, Duration::ZERO)
    }

    /// Ends the announcement, and releases the ports once the rules count their connections again.
    pub(super) async fn withdraw(&self, node: &LocalNode, trace: u64) {
        let (reserved, announced): (Vec<_>, Vec<_>) = self
            .lock()
            .extract_if(.., |held| held.trace == trace)
            .partition(|held| held.sockets.strong_count() > 0);

        let threads: Vec<_> = announced.into_iter().map(|held| held.thread).collect();
        blocking(move || {
            for thread in threads {
                let _ = thread.join(); // it only waits and drops
            }
        })
        .await;
        node.wait_for_rules().await;
        drop(reserved);
    }

    /// Drops `value` when `delay` has passed after the end of the trace.
    fn hold(
        &self,
        trace: u64,
        sockets: Weak<ClientSockets>,
        value: impl Send + 'static,
        delay: Duration,
    ) -> io::Result<()> {
        let (interest, ended) = mpsc::channel();
        let thread = thread::Builder::new().spawn(move || {
            let _ = ended.recv_timeout(MAX_DURATION);
            thread::sleep(delay);
            drop(value);
        })?;

        let mut all = self.lock();
        all.retain(|held| !held.thread.is_finished());
        all.push(Held {
            trace,
            sockets,
            _interest: interest,
            thread,
        });
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Held>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The overlay addresses of a namespace. Those of the host belong to the routers of exposed networks.
fn overlay_addresses(node: &LocalNode, namespace: Option<TaskId>) -> BTreeSet<IpAddr> {
    let netns = namespace.and_then(|id| node.netns(id));
    node.data_plane.read(|state| {
        let workloads = state.workloads().map(|(_, workload)| workload);
        workloads
            .filter(|workload| match &netns {
                Some(netns) => workload.netns() == Some(netns),
                None => workload.host_access == HostAccess::Networks,
            })
            .flat_map(|workload| &workload.interfaces)
            .flat_map(|interface| interface.addresses.clone())
            .collect()
    })
}

/// Covers the rounds from the reservation to the last flow, even if each of them times out.
const MAX_DURATION: Duration = Duration::from_secs(20);
/// Conntrack remembers a UDP flow for 30 s, and a program that continued it would open no connection.
const UDP_RELEASE_DELAY: Duration = Duration::from_secs(35);

#[cfg(test)]
mod tests {
    use std::sync::mpsc::RecvTimeoutError;

    use super::*;

    #[test]
    fn a_value_is_held_for_its_delay_after_the_trace_has_ended() {
        let announcements = Announcements::default();
        let [prompt, delayed] = [Duration::ZERO, UDP_RELEASE_DELAY].map(|delay| {
            // The receiver is disconnected when the sender is dropped.
            let (sender, receiver) = mpsc::channel::<()>();
            announcements.hold(1, Weak::new(), sender, delay).unwrap();
            receiver
        });

        drop(announcements);

        assert_eq!(
            prompt.recv_timeout(MAX_DURATION / 2),
            Err(RecvTimeoutError::Disconnected)
        );
        assert_eq!(
            delayed.recv_timeout(Duration::from_millis(200)),
            Err(RecvTimeoutError::Timeout)
        );
    }
}
