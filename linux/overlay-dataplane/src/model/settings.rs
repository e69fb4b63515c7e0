//! What the caller learns about a connected workload.

use crate::{
    WorkloadId, WorkloadSettings,
    model::{
        link_names::{gateway_link_name, overlay_link_name},
        topology::Topology,
    },
};

impl Topology {
    /// A workload's settings, or `None` if it does not exist.
    pub(crate) fn settings(&self, id: &WorkloadId) -> Option<WorkloadSettings> {
        let workload = self.workloads.get(id)?;
        let namespace = self.namespaces.get(&workload.netns.inode())?;
        let first = self.interfaces(workload).next();

        let mut settings = WorkloadSettings {
            mtu: first.map_or(self.underlay.mtu, |link| self.mtu_of(link.network)),
            gateways: Vec::new(),
            dns_server: workload.dns_addr.into(),
            gateway_addresses: Vec::new(),
            host_link: first.map(|link| overlay_link_name(&workload.netns, link.interface)),
            host_gateway_link: None,
        };
        if namespace.is_on_gateway_bridge() {
            settings.host_gateway_link = Some(gateway_link_name(&workload.netns));
            for ip in namespace.ip_versions() {
                let addresses = [namespace.bridge_addr, workload.bridge_addr]
                    .map(|addr| self.gateway.interface(addr, ip.version).addr());
                settings.gateway_addresses.extend(addresses);
                settings.gateway_addresses.dedup();

                if !workload.is_internal && namespace.has_default_route(ip.version) {
                    settings.gateways.push(self.gateway.own(ip.version).addr());
                }
            }
        }

        match &workload.tap {
            Some(tap) => first.map(|link| tap.settings(link.interface, settings)),
            None => Some(settings),
        }
    }
}
