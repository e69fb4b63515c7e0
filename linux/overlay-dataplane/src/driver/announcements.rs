//! Starts and ends the announcements of probes, and makes the other changes that the DNS servers ask for.

use std::{
    net::SocketAddr,
    sync::{Arc, Weak},
    time::Duration,
};

use futures_util::future::BoxFuture;
use tokio::{
    sync::oneshot,
    time::{Instant, timeout},
};

use super::{Request, Shared};
use crate::{ProbeFlows, Protocol, dns};

/// Keeps [`ProbeFlows`] out of the counts until it is dropped.
#[derive(Debug)]
#[must_use = "dropping it ends the announcement"]
pub struct ProbeAnnouncement {
    shared: Weak<Shared>,
    id: u64,
}

impl ProbeAnnouncement {
    pub(crate) fn start(shared: &Arc<Shared>, flows: ProbeFlows) -> Self {
        let id = shared.write_state().announce_probes(flows);
        shared.changed.notify_one();
        Self {
            shared: Arc::downgrade(shared),
            id,
        }
    }
}

impl Drop for ProbeAnnouncement {
    fn drop(&mut self) {
        if let Some(shared) = self.shared.upgrade() {
            shared
                .write_state()
                .end_probes(Instant::now().into_std(), self.id);
            shared.changed.notify_one();
        }
    }
}

impl dns::Probes for Shared {
    fn is_probe(&self, namespace: u64, client: SocketAddr) -> bool {
        self.read_state()
            .sender_of_probe(namespace, client)
            .is_some()
    }

    fn announce(self: Arc<Self>, query: dns::ForwardedProbe) -> BoxFuture<'static, Box<dyn Send>> {
        let mut flows = ProbeFlows::new(Protocol::Udp, query.to);
        flows.client_addresses.insert(query.from.ip());
        flows.client_ports.insert(query.from.port());
        flows.sender = self
            .read_state()
            .sender_of_probe(query.namespace, query.client)
            .cloned();

        let announcement = ProbeAnnouncement::start(&self, flows);
        let pass = self.next_pass();
        Box::pin(async move {
            pass.await;
            Box::new(announcement) as Box<dyn Send>
        })
    }
}

impl dns::Driver for Shared {
    fn keep_address_order(&self, namespace: u64) -> Option<BoxFuture<'static, ()>> {
        if !self.read_state().may_sort_addresses(namespace) {
            return None;
        }

        self.write_state().keep_address_order(namespace);
        self.changed.notify_one();
        Some(self.next_pass())
    }
}

impl Shared {
    /// Asks for a pass. The future ends when the kernel has the current description.
    fn next_pass(&self) -> BoxFuture<'static, ()> {
        let (reply, applied) = oneshot::channel();
        if let Some(requests) = self.requests.upgrade() {
            let _ = requests.send(Request::Sync(reply)); // a failure drops `reply`, which ends the wait
        }

        Box::pin(async move {
            let _ = timeout(PASS_TIMEOUT, applied).await;
        })
    }
}

/// A paused data plane runs no passes, but its DNS servers still have to answer.
const PASS_TIMEOUT: Duration = Duration::from_secs(2);
