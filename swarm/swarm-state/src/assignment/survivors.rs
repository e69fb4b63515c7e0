//! Describes a node's running workloads to the managers of another epoch.

use std::collections::BTreeMap;

use ipnet::IpNet;

use super::types::{AssignedNetwork, Assignment};
use crate::object::NetworkAttachment;
use crate::spec::{IpamConfig, IpamSpec, NetworkSpec};
use crate::survivor::{SurvivingService, SurvivingWorkload};
use crate::{AttachRequest, NetworkId, Survivor, TaskId};

impl Assignment {
    /// Describes the attachment that `request` has made. Returns `None` if it has no addresses.
    pub fn surviving_attachment(&self, request: AttachRequest) -> Option<Survivor> {
        let grant = self.attachment(request.id)?;
        let service = grant.service_id.and_then(|id| self.service(id));
        let access = service.map(|service| &service.access);

        Some(Survivor {
            workload: SurvivingWorkload::Attachment(AttachRequest {
                addresses: grant.interface.addresses.iter().map(IpNet::addr).collect(),
                mac: Some(grant.interface.mac),
                replaces: None,
                ..request
            }),
            created_at: grant.meta.created_at,
            networks: self.specs_of(std::slice::from_ref(&grant.interface)),
            access: access
                .or(grant.former_access.as_deref())
                .cloned()
                .unwrap_or_default(),
        })
    }

    /// Describes a task. Returns `None` if it is not meant to keep running.
    pub fn surviving_task(&self, id: TaskId) -> Option<Survivor> {
        let assigned = self
            .task(id)
            .filter(|assigned| assigned.task.should_run())?;
        let task = &assigned.task;
        let service = SurvivingService {
            name: assigned.service_name.clone(),
            labels: assigned.service_labels.clone(),
            mode: task.endpoint_spec.mode(),
            virtual_ips: self
                .service(task.service_id)
                .map(|service| service.virtual_ips.clone())
                .unwrap_or_default(),
        };

        Some(Survivor {
            workload: SurvivingWorkload::Task(Box::new(task.clone()), service),
            created_at: task.meta.created_at,
            networks: self.specs_of(&task.networks),
            access: assigned.access.clone(),
        })
    }

    fn specs_of(&self, interfaces: &[NetworkAttachment]) -> BTreeMap<NetworkId, NetworkSpec> {
        self.networks
            .iter()
            .filter(|network| !network.ingress)
            .filter(|network| {
                interfaces
                    .iter()
                    .any(|interface| interface.network_id == network.id)
            })
            .map(|network| (network.id, spec_of(network)))
            .collect()
    }
}

fn spec_of(network: &AssignedNetwork) -> NetworkSpec {
    let subnets = &network.subnets;
    let config = subnets.iter().map(|subnet| IpamConfig {
        subnet: subnet.net.to_string(),
        gateway: subnet.gateway.to_string(),
        ip_range: subnet
            .range
            .map(|range| range.to_string())
            .unwrap_or_default(),
        ..IpamConfig::default()
    });

    NetworkSpec {
        name: network.name.clone(),
        driver: "overlay".to_owned(),
        enable_ipv4: Some(subnets.iter().any(|subnet| subnet.gateway.is_ipv4())),
        enable_ipv6: Some(subnets.iter().any(|subnet| subnet.gateway.is_ipv6())),
        internal: network.internal,
        attachable: network.attachable,
        ipam: Some(IpamSpec {
            config: config.collect(),
            ..IpamSpec::default()
        }),
        options: network.options.clone(),
        labels: network.labels.clone(),
        ..NetworkSpec::default()
    }
}
