//! The announced probes, and the addresses by which each namespace recognises them.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::{Duration, Instant},
};

use overlay_linux::link::IpVersion;

use super::State;
use crate::{
    ProbeFlows, Protocol, WorkloadId,
    model::{gateway::GatewayBridge, topology::LocalProbes},
};

#[derive(Clone, Debug, Default)]
pub(super) struct Announcements {
    by_id: BTreeMap<u64, Announcement>,
    last_id: u64,
}

#[derive(Clone, Debug)]
struct Announcement {
    flows: Arc<ProbeFlows>,
    ended: Option<Instant>,
}

impl Announcements {
    pub(super) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }
}

impl State {
    /// Returns the id of the announcement.
    pub(crate) fn announce_probes(&mut self, flows: ProbeFlows) -> u64 {
        if can_be_counted(&flows) {
            self.versions.change_host();
        }

        let announcement = Announcement {
            flows: Arc::new(flows),
            ended: None,
        };
        self.probes.last_id += 1;
        self.probes.by_id.insert(self.probes.last_id, announcement);
        self.probes.last_id
    }

    pub(crate) fn end_probes(&mut self, now: Instant, id: u64) {
        if let Some(mut announcement) = self.probes.by_id.remove(&id)
            && can_be_counted(&announcement.flows)
        {
            announcement.ended = Some(now);
            self.probes.by_id.insert(id, announcement);
            self.versions.change_host();
            self.expire_probes(now);
        }
    }

    /// Forgets the probes whose connections can have no more packets, and the oldest if there are too many.
    pub(crate) fn expire_probes(&mut self, now: Instant) {
        let all = &mut self.probes.by_id;
        let count = all.len();

        let mut surplus = count.saturating_sub(MAX_ANNOUNCEMENTS);
        all.retain(|_, announcement| {
            let is_over = announcement
                .ended
                .is_some_and(|ended| surplus > 0 || now >= ended + LAST_PACKETS);
            surplus = surplus.saturating_sub(is_over.into());
            !is_over
        });
        if all.len() < count {
            self.versions.change_host();
        }
    }

    /// The workload from whose namespace a probe has sent a datagram with this source, if any has.
    pub(crate) fn sender_of_probe(
        &self,
        namespace: u64,
        source: SocketAddr,
    ) -> Option<&WorkloadId> {
        let mut running = self
            .probes
            .by_id
            .values()
            .filter(|probes| probes.ended.is_none());
        running.find_map(|Announcement { flows, .. }| {
            let has_source = flows.protocol == Protocol::Udp
                && flows.client_ports.contains(&source.port())
                && flows.client_addresses.contains(&source.ip());
            flows
                .sender
                .as_ref()
                .filter(|_| has_source && self.namespace_of_sender(flows) == Some(namespace))
        })
    }

    pub(super) fn probes_at_host(&self) -> Vec<LocalProbes> {
        self.local_probes(|flows| {
            let server = flows.server.ip();
            let clients = match self.namespace_of_sender(flows) {
                Some(namespace) => self.sources_on_bridge(namespace, server),
                None if self.is_in_overlay(server) => BTreeSet::new(),
                None => {
                    let clients = flows.client_addresses.iter().copied();
                    clients.filter(|addr| !self.is_in_overlay(*addr)).collect()
                }
            };
            (clients, [server].into())
        })
    }

    /// The addresses from which the host sees a namespace connect to `server`. The caller cannot list them,
    /// because other hosts give the same addresses to other workloads.
    fn sources_on_bridge(&self, namespace: u64, server: IpAddr) -> BTreeSet<IpAddr> {
        let bridge = GatewayBridge {
            address: self.gateway.address(),
            ipv6: true,
        };
        let shared = self
            .namespaces
            .get(&namespace)
            .map(|shared| shared.bridge_addr);
        let of_members = self
            .members(namespace)
            .filter_map(|(id, _)| self.gateway_addr(id.clone()));

        of_members
            .chain(shared)
            .map(|addr| bridge.interface(addr, IpVersion::of(server)).addr())
            .collect()
    }

    pub(super) fn probes_in(&self, namespace: u64) -> Vec<LocalProbes> {
        self.local_probes(|flows| {
            let mut servers = BTreeSet::new();
            for (id, attached) in self.members(namespace) {
                if flows.sender.as_ref() == Some(id) {
                    servers.insert(flows.server.ip());
                }
                if flows.receivers.contains(id) {
                    let interfaces = attached.workload.interfaces.iter();
                    servers.extend(interfaces.flat_map(|interface| &interface.addresses));
                }
            }

            // A namespace counts only the traffic of its overlay interfaces.
            let clients = flows.client_addresses.iter().copied();
            (
                clients.filter(|addr| self.is_in_overlay(*addr)).collect(),
                servers,
            )
        })
    }

    /// `addresses` returns the clients and the servers that some flows have in the namespace.
    fn local_probes(
        &self,
        addresses: impl Fn(&ProbeFlows) -> (BTreeSet<IpAddr>, BTreeSet<IpAddr>),
    ) -> Vec<LocalProbes> {
        let mut local = Vec::new();
        for Announcement { flows, ended } in self.probes.by_id.values() {
            let (mut clients, mut servers) = addresses(flows);
            for addresses in [&mut clients, &mut servers] {
                addresses.retain(|addr| addr.is_ipv4() == flows.server.is_ipv4());
            }

            if can_be_counted(flows) && !clients.is_empty() && !servers.is_empty() {
                local.push(LocalProbes {
                    flows: Arc::clone(flows),
                    clients,
                    servers,
                    have_ended: ended.is_some(),
                });
            }
        }
        local
    }

    fn namespace_of_sender(&self, flows: &ProbeFlows) -> Option<u64> {
        Some(self.workloads.get(flows.sender.as_ref()?)?.netns.inode())
    }
}

/// No rule counts what stays on a workload's loopback device, so such flows need no pass.
fn can_be_counted(flows: &ProbeFlows) -> bool {
    flows.sender.is_none() || !flows.server.ip().is_loopback()
}

/// How long a server may take to close a probe's connection or to answer its datagram. The kernel waits as long
/// for a FIN.
const LAST_PACKETS: Duration = Duration::from_secs(60);
/// Beyond this, announcements are forgotten as soon as they end.
const MAX_ANNOUNCEMENTS: usize = 32;
