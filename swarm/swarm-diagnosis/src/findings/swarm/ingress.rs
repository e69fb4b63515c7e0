//! Services that use encrypted networks, but whose published ports are not encrypted between nodes.

use overlay_dataplane::health::list_names;
use swarm_state::{State, spec::ServiceSpec};

use crate::{
    findings::{Cause, Finding},
    wording::wording,
};

/// One note for all of these services that publish a port through an unencrypted ingress network
/// although they are attached to an encrypted one.
pub fn unencrypted_ingress<'a>(
    state: &State,
    services: impl IntoIterator<Item = &'a ServiceSpec>,
) -> Option<Finding> {
    let ingress = state.ingress().filter(|network| network.keys.is_none())?;

    let affected = services
        .into_iter()
        .filter(|service| has_ingress_ports(service) && has_encrypted_network(state, service));
    let affected = Vec::from_iter(affected.map(|service| &service.name));
    if affected.is_empty() {
        return None;
    }

    let name = &ingress.spec.name;
    let problem = format!(
        "traffic to the published ports of {} travels between nodes in plain text, because it uses \
         the ingress network instead of the service's encrypted network",
        list_names(affected)
    );

    let remedy = wording().encrypt_ingress(name);
    Some(Finding::new(Cause::UnencryptedIngress, problem, remedy).into_note())
}

fn has_ingress_ports(service: &ServiceSpec) -> bool {
    let endpoint = service.endpoint_spec.as_ref();
    endpoint.is_some_and(|endpoint| endpoint.ingress_ports().next().is_some())
}

fn has_encrypted_network(state: &State, service: &ServiceSpec) -> bool {
    service.task_networks().iter().any(|attached| {
        let network = state.find_network(&attached.target);
        network.is_ok_and(|network| network.keys.is_some())
    })
}
