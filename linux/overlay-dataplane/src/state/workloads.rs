//! The workloads of this host.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    sync::Arc,
};

use overlay_lb::swarm::{
    View,
    dns::{Answer, Question, answer},
};

use super::{State, UpdateError};
use crate::{
    NetworkKind, Service, Workload, WorkloadId, dns::DnsClient, link_names::MAX_INTERFACES,
    namespace,
};

/// A workload with what the data plane has allocated for it.
#[derive(Debug)]
pub(super) struct AttachedWorkload {
    pub(super) workload: Workload,
    /// Its address on the gateway bridge.
    pub(super) bridge_addr: Ipv4Addr,
}

impl State {
    /// Describes a workload of this host. After the next [`sync`](crate::DataPlane::sync) its
    /// network is complete, and its program can start.
    ///
    /// The first call for a namespace sets its loopback device up. If an earlier data plane has
    /// connected the namespace, it keeps its devices, addresses and connections.
    ///
    /// # Errors
    ///
    /// A network is not described or occurs twice; an address is outside of its network's subnets;
    /// the namespace is the host's or another workload's, or cannot be configured; the gateway
    /// bridge has no free address.
    pub fn set_workload(
        &mut self,
        id: impl Into<WorkloadId>,
        workload: Workload,
    ) -> Result<(), UpdateError> {
        let id = id.into();
        let present = self.workloads.get(&id);
        if present.is_some_and(|present| present.workload == workload) {
            return Ok(());
        }
        self.check_workload(&id, &workload)?;

        let bridge_addr = match present {
            Some(present) if present.workload.netns == workload.netns => present.bridge_addr,
            Some(_) | None => self.prepare_namespace(&workload)?,
        };

        let attached = AttachedWorkload {
            workload,
            bridge_addr,
        };
        self.workloads.insert(id, attached);
        self.topology_version += 1;
        Ok(())
    }

    fn check_workload(&self, id: &WorkloadId, workload: &Workload) -> Result<(), UpdateError> {
        if workload.netns == self.host_netns {
            return Err(UpdateError::HostNamespace);
        }
        for (other_id, other) in self.workloads() {
            if other.netns == workload.netns && other_id != id {
                let workload = other_id.clone();
                return Err(UpdateError::NamespaceInUse { workload });
            }
        }

        let count = workload.interfaces.len();
        if count > MAX_INTERFACES {
            return Err(UpdateError::TooManyInterfaces { count });
        }

        let mut networks = BTreeSet::new();
        for interface in &workload.interfaces {
            self.check_interface(interface)?;
            if !networks.insert(&interface.network) {
                let network = interface.network.clone();
                return Err(UpdateError::TwoInterfaces { network });
            }
        }

        Ok(())
    }

    /// Prepares the namespace of a new workload. Returns its address on the gateway bridge.
    fn prepare_namespace(&mut self, workload: &Workload) -> Result<Ipv4Addr, UpdateError> {
        let present = namespace::prepare(&workload.netns)
            .map_err(|source| UpdateError::Namespace { source })?;

        let used = self.workloads.values().map(|it| it.bridge_addr).collect();
        let subnet = self.gateway.subnet();
        self.gateway
            .allocate(&used, &present)
            .ok_or(UpdateError::GatewayExhausted { subnet })
    }

    /// Removes the devices of a workload, and stops its DNS server. Remove its endpoints first, so
    /// that it gets no new connections.
    pub fn remove_workload(&mut self, id: impl Into<WorkloadId>) {
        if self.workloads.remove(&id.into()).is_some() {
            self.topology_version += 1;
        }
    }

    /// The workload with this id.
    #[must_use]
    pub fn workload(&self, id: impl Into<WorkloadId>) -> Option<&Workload> {
        let attached = self.workloads.get(&id.into())?;
        Some(&attached.workload)
    }

    /// The workloads of this host.
    pub fn workloads(&self) -> impl Iterator<Item = (&WorkloadId, &Workload)> {
        self.workloads.iter().map(|(id, it)| (id, &it.workload))
    }

    /// The address of a workload on the gateway bridge. A workload that has only internal networks
    /// and no published port has no device with this address.
    #[must_use]
    pub fn gateway_addr(&self, workload: impl Into<WorkloadId>) -> Option<Ipv4Addr> {
        let attached = self.workloads.get(&workload.into())?;
        Some(attached.bridge_addr)
    }

    /// Whether a workload has networks, and all of them are internal.
    pub(super) fn is_internal(&self, workload: &Workload) -> bool {
        let mut is_internal = false;
        for interface in &workload.interfaces {
            match self
                .networks
                .get(&interface.network)
                .map(|it| it.network.kind)
            {
                Some(NetworkKind::Normal) => return false,
                Some(NetworkKind::Internal) => is_internal = true,
                Some(NetworkKind::Ingress) | None => {}
            }
        }
        is_internal
    }

    fn service_of(&self, workload: &Workload) -> Option<&Service> {
        let state = self.services.get(workload.service.as_ref()?)?;
        Some(&state.service)
    }

    /// What the DNS server of each workload needs to know.
    pub(crate) fn dns_clients(&self) -> BTreeMap<WorkloadId, DnsClient> {
        let mut clients = BTreeMap::new();
        for (id, workload) in self.workloads() {
            let client = DnsClient {
                netns: Arc::clone(&workload.netns),
                upstream_servers: workload.dns_servers.clone(),
                is_internal: self.is_internal(workload),
            };
            clients.insert(id.clone(), client);
        }
        clients
    }

    /// Answers a DNS question of a workload with the endpoints of its networks.
    pub(crate) fn resolve(&self, id: &WorkloadId, question: Question<'_>) -> Answer {
        let Some(workload) = self.workload(id) else {
            return answer(&[], question);
        };

        // The ingress network has no names: its addresses are not reachable for workloads.
        let views: Vec<&View> = workload
            .interfaces
            .iter()
            .filter_map(|interface| self.networks.get(&interface.network))
            .filter(|state| !state.network.is_ingress())
            .map(|state| &state.view)
            .collect();

        let stack = self.service_of(workload).and_then(|it| it.stack.as_deref());
        match stack {
            Some(stack) => answer(&views, question.with_stack(stack)),
            None => answer(&views, question),
        }
    }
}
