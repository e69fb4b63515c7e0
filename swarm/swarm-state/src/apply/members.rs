//! What an attachment may take from services: the membership of one that allows it, and none of
//! their names. This is decided when it is attached, and again whenever a service changes.

use overlay_ipam::{AddressRequest, Lease};

use super::address::{network_attachment, request, task_owner};
use crate::object::{Attachment, Network, Service};
use crate::spec::ServiceSpec;
use crate::table::Key;
use crate::{AttachRequest, NetworkId, RequestError, RequestErrorKind, ServiceId, State, TaskId};

impl State {
    /// The service with this name or id, if attachments of the network may join it.
    pub(super) fn service_to_join(
        &self,
        term: &str,
        network: &Network,
    ) -> Result<&Service, RequestError> {
        let service = self.attachable_service(term)?;
        if accepts_members_in(&service.spec, network.id) {
            return Ok(service);
        }

        let text = format!(
            "service {} is not in network {}, so an attachment to that network cannot join it",
            service.spec.name, network.spec.name
        );
        Err(RequestError::new(
            RequestErrorKind::FailedPrecondition,
            text,
        ))
    }

    /// The ingress network, if the members of the service need addresses in it.
    pub(super) fn ingress_of_members(&self, service: &Service) -> Option<NetworkId> {
        if !service.spec.endpoint().has_ingress_ports() {
            return None;
        }
        self.ingress().map(|ingress| ingress.id)
    }

    /// The DNS names of a new attachment. Those of its own service are left out, because they lead
    /// to it through the service. Those of other services are refused.
    pub(super) fn dns_names(
        &self,
        request: &AttachRequest,
        network: &Network,
        own_service: Option<ServiceId>,
    ) -> Result<Vec<String>, RequestError> {
        let mut names = Vec::new();
        for name in request.names() {
            let mut services = self.services.find(&Key::Network(network.id));
            match services.find(|service| is_name_of(service, network, name)) {
                Some(service) if Some(service.id) == own_service => {}
                Some(service) => {
                    let text = format!(
                        "the name {name} belongs to service {} in network {}; \
                         use another name, or join the service",
                        service.spec.name, network.spec.name
                    );
                    return Err(RequestError::new(RequestErrorKind::AlreadyExists, text));
                }
                None if names.contains(name) => {}
                None => names.push(name.clone()),
            }
        }
        Ok(names)
    }

    /// Requests for the ingress addresses of the members that a new or changed service will have.
    pub(super) fn member_requests(&self, service: &Service) -> Vec<AddressRequest> {
        let Some(ingress) = self.ingress_of_members(service) else {
            return Vec::new();
        };

        self.attachments_naming(service)
            .filter(|it| accepts_members_in(&service.spec, it.interface.network_id))
            .map(|member| request(ingress, &task_owner(member.id)))
            .collect()
    }

    /// Updates the attachments for a new or changed service. `leases` answer the
    /// [`member_requests`](Self::member_requests).
    pub(super) fn update_members(&mut self, service: &Service, leases: &[Lease]) {
        let ingress = self.ingress_of_members(service);
        let candidates: Vec<Attachment> = self.attachments_naming(service).cloned().collect();

        for mut attachment in candidates {
            let is_member = accepts_members_in(&service.spec, attachment.interface.network_id);
            attachment.service_id = is_member.then_some(service.id);
            attachment.ingress =
                ingress.and_then(|ingress| network_attachment(attachment.id, ingress, leases));
            self.store_membership(attachment);
        }

        self.take_names_for(service);
    }

    /// The members of a removed service stay in their networks.
    pub(super) fn release_members(&mut self, service: &Service) {
        let members: Vec<Attachment> = self.attachments_naming(service).cloned().collect();
        for mut member in members {
            member.service_id = None;
            member.ingress = None;
            self.store_membership(member);
        }
    }

    fn attachments_naming(&self, service: &Service) -> impl Iterator<Item = &Attachment> {
        self.attachments.find(&Key::Name(service.spec.name.clone()))
    }

    fn store_membership(&mut self, mut attachment: Attachment) {
        let Some(before) = self.attachments.get(&attachment.id) else {
            return;
        };
        if *before == attachment {
            return;
        }

        if let Some(ingress) = &before.ingress
            && attachment.ingress.is_none()
        {
            self.release(ingress.network_id, task_owner(attachment.id));
        }
        attachment.meta.update(self.index, self.now);
        self.attachments.insert(attachment.id, attachment);
    }

    /// Attachments lose the names that the service has got.
    fn take_names_for(&mut self, service: &Service) {
        let mut taken: Vec<(TaskId, String)> = Vec::new();
        for target in service.spec.task_networks() {
            let Some(network) = target.target.parse().ok().and_then(|id| self.network(id)) else {
                continue;
            };

            for attachment in self.attachments.find(&Key::Network(network.id)) {
                let names = attachment.interface.aliases.iter();
                let lost = names.filter(|name| is_name_of(service, network, name));
                taken.extend(lost.map(|name| (attachment.id, name.clone())));
            }
        }

        for (id, name) in taken {
            if let Some(attachment) = self.attachments.get_mut(&id) {
                attachment.interface.aliases.retain(|it| *it != name);
            }
        }
    }
}

fn accepts_members_in(spec: &ServiceSpec, network: NetworkId) -> bool {
    let mut targets = spec.task_networks().iter();
    spec.is_attachable() && targets.any(|it| it.target == network.as_str())
}

/// Whether DNS answers the name for this service or one of its tasks: `web`, `tasks.web`, `1.web`,
/// `web.1.ID`, the same with an alias, and each of them followed by the network's name.
fn is_name_of(service: &Service, network: &Network, name: &str) -> bool {
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    let suffix = format!(".{}", network.spec.name.to_ascii_lowercase());
    let short_name = name.strip_suffix(&suffix).unwrap_or(&name);

    let targets = service.spec.task_networks().iter();
    let aliases = targets
        .filter(|target| target.target == network.id.as_str())
        .flat_map(|target| &target.aliases);

    let mut own_names = std::iter::once(&service.spec.name).chain(aliases);
    own_names.any(|own| {
        let own = own.to_ascii_lowercase();
        is_form_of(&own, &name) || is_form_of(&own, short_name)
    })
}

fn is_form_of(service: &str, name: &str) -> bool {
    if name == service {
        return true;
    }
    if let Some((first, rest)) = name.split_once('.')
        && rest == service
    {
        return ["tasks", "all-tasks"].contains(&first) || is_number(first);
    }

    // The name of a task has its slot or its node after the name of the service, and then its id.
    let after_service = name
        .strip_prefix(service)
        .and_then(|it| it.strip_prefix('.'));
    after_service
        .and_then(|rest| rest.split_once('.'))
        .is_some_and(|(slot, id)| is_number(slot) || id.parse::<TaskId>().is_ok())
}

fn is_number(label: &str) -> bool {
    label.parse::<u64>().is_ok()
}
