//! How attachments relate to services. An attachment may join a service that allows it, but never take
//! the DNS name of a service in its network; nor may a service take a name that an attachment had there
//! first. This is checked when attaching, and again whenever a service changes.

use std::sync::Arc;

use overlay_ipam::{AddressRequest, Lease};

use super::address::{network_attachment, request, task_owner};
use crate::object::{AttachmentGrant, Network, Node, Service};
use crate::spec::ServiceSpec;
use crate::table::Key;
use crate::{
    AttachRequest, ClusterVersion, NetworkId, RequestError, RequestErrorKind, ServiceId, State,
    TaskId,
};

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

    /// The DNS names of a new attachment. Names of its own service are dropped as redundant, and names
    /// of other services are rejected unless they are optional aliases.
    pub(super) fn dns_names(
        &self,
        request: &AttachRequest,
        network: &Network,
        own_service: Option<ServiceId>,
    ) -> Result<Vec<String>, RequestError> {
        let required_aliases: &[String] = if request.aliases_are_optional {
            &[]
        } else {
            &request.aliases
        };
        for name in std::iter::once(&request.name).chain(required_aliases) {
            if let Some(service) = self
                .services_named(network.id, name)
                .find(|service| Some(service.id) != own_service)
            {
                let text = format!(
                    "the name {name} belongs to service {}; use another name, or join the service",
                    service.spec.name
                );
                return Err(RequestError::new(RequestErrorKind::AlreadyExists, text));
            }
        }

        Ok(self.free_names(network.id, request.names()))
    }

    /// Checks that a new or changed service takes no name from an attachment. Its own members may
    /// have its names, because those still lead to them.
    pub(super) fn check_names_are_free(&self, service: &Service) -> Result<(), RequestError> {
        for attachment in self.attachments.values() {
            let network = attachment.interface.network_id;
            if attachment.service_name.as_ref() == Some(&service.spec.name)
                && accepts_members_in(&service.spec, network)
            {
                continue;
            }

            if let Some(name) = attachment
                .interface
                .aliases
                .iter()
                .find(|name| self.is_name_of(service, network, name))
            {
                let text = format!(
                    "the name {name} is already in use by {}; use another name, or stop that workload first",
                    self.describe_holder(attachment)
                );
                return Err(RequestError::rpc(RequestErrorKind::AlreadyExists, text));
            }
        }
        Ok(())
    }

    /// Tells the user where to find an attachment that is in the way.
    pub(super) fn describe_holder(&self, attachment: &AttachmentGrant) -> String {
        let node = self.node(attachment.node_id).map_or("", Node::display_name);
        let network = self
            .network(attachment.interface.network_id)
            .map_or("", |network| network.spec.name.as_str());
        format!("{} (network {network}, node {node})", attachment.name)
    }

    /// Requests for the ingress addresses of the members that a new or changed service will have.
    pub(super) fn member_requests(&self, service: &Service) -> Vec<AddressRequest> {
        let Some(ingress) = self.ingress_of_members(service) else {
            return Vec::new();
        };

        self.attachments_naming(service)
            .filter(|attachment| accepts_members_in(&service.spec, attachment.interface.network_id))
            .map(|member| request(ingress, &task_owner(member.id)))
            .collect()
    }

    /// Updates the attachments for a new or changed service. `leases` answer the
    /// [`member_requests`](Self::member_requests).
    pub(super) fn update_members(&mut self, service: &Service, leases: &[Lease]) {
        let ingress = self.ingress_of_members(service);
        let candidates: Vec<AttachmentGrant> = self.attachments_naming(service).cloned().collect();

        for mut attachment in candidates {
            let is_member = accepts_members_in(&service.spec, attachment.interface.network_id);
            self.set_service_of(&mut attachment, service, is_member);
            attachment.ingress =
                ingress.and_then(|ingress| network_attachment(attachment.id, ingress, leases));
            self.store_membership(attachment);
        }
    }

    /// The members of a removed service stay in their networks.
    pub(super) fn release_members(&mut self, service: &Service) {
        let members: Vec<AttachmentGrant> = self.attachments_naming(service).cloned().collect();
        for mut member in members {
            self.set_service_of(&mut member, service, false);
            member.ingress = None;
            self.store_membership(member);
        }
    }

    fn set_service_of(&self, attachment: &mut AttachmentGrant, service: &Service, is_member: bool) {
        if is_member {
            attachment.former_access = None;
        } else if attachment.service_id.is_some() {
            // A workload that loses its membership keeps the service's policy, rather than becoming open to
            // everyone.
            let policy = self.access_of(service);
            attachment.former_access = (!policy.is_open()).then(|| Box::new(policy));
        }
        attachment.service_id = is_member.then_some(service.id);
    }

    fn attachments_naming(&self, service: &Service) -> impl Iterator<Item = &AttachmentGrant> {
        self.attachments.find(&Key::Name(service.spec.name.clone()))
    }

    fn store_membership(&mut self, mut attachment: AttachmentGrant) {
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
        attachment
            .meta
            .update(self.index, self.now, self.leader_clock);
        self.attachments.insert(attachment.id, attachment);
    }

    /// Takes the names that a service now has away from attachments. `versions` holds the service
    /// before and after the change.
    ///
    /// Names that the service gives up are not handed to attachments. Otherwise a bystander would
    /// receive the traffic of a service that is being redeployed, and would then block its name.
    pub(super) fn update_attachment_names(&mut self, versions: &[Arc<Service>]) {
        let mut changed: Vec<(TaskId, Vec<String>)> = Vec::new();
        for attachment in self.attachments.values() {
            let network = attachment.interface.network_id;
            let requested = attachment.interface.aliases.iter();
            let is_concerned = requested.clone().any(|name| {
                versions
                    .iter()
                    .any(|service| self.is_name_of(service, network, name))
            });

            if !is_concerned {
                continue;
            }

            let names = self.free_names(network, requested);
            if names != attachment.interface.aliases {
                changed.push((attachment.id, names));
            }
        }

        for (id, names) in changed {
            if let Some(attachment) = self.attachments.get_mut(&id) {
                attachment.interface.aliases = names;
            }
        }
    }

    /// Filters out duplicates and the names that belong to a service.
    pub(super) fn free_names<'n>(
        &self,
        network: NetworkId,
        names: impl Iterator<Item = &'n String>,
    ) -> Vec<String> {
        let mut free = Vec::new();
        for name in names {
            if !free.contains(name) && self.services_named(network, name).next().is_none() {
                free.push(name.clone());
            }
        }
        free
    }

    fn services_named(&self, network: NetworkId, name: &str) -> impl Iterator<Item = &Service> {
        self.services
            .values()
            .filter(move |service| self.is_name_of(service, network, name))
    }

    /// Whether an attachment of `network` with this name could get the traffic of the service.
    ///
    /// The service's name is reserved in its own networks. Its aliases can be shared, because many stacks and
    /// Compose projects have a `db`. Only the names that DNS derives from them are reserved, such as `tasks.db`
    /// and `db.NETWORK`.
    pub(super) fn is_name_of(&self, service: &Service, network: NetworkId, name: &str) -> bool {
        let name = name.trim_end_matches('.').to_ascii_lowercase();

        // DNS prefers the service for a client that is in both networks. A node of 0.3 takes the first answer instead.
        let is_reserved_here =
            service.spec.is_in_network(network) || !self.has_reached(ClusterVersion::V0_4);
        if is_reserved_here && is_form_of(&service.spec.name, &name) {
            return true;
        }

        service.spec.task_networks().iter().any(|target| {
            let Some(own) = target.target.parse().ok().and_then(|id| self.network(id)) else {
                return false;
            };
            let qualified = name
                .rsplit_once('.')
                .filter(|(_, suffix)| suffix.eq_ignore_ascii_case(&own.spec.name));

            std::iter::once(&service.spec.name)
                .chain(&target.aliases)
                .any(|own_name| {
                    let is_derived =
                        is_form_of(own_name, &name) && !own_name.eq_ignore_ascii_case(&name);
                    (own.id == network && is_derived)
                        || qualified.is_some_and(|(short, _)| is_form_of(own_name, short))
                })
        })
    }
}

fn accepts_members_in(spec: &ServiceSpec, network: NetworkId) -> bool {
    spec.is_attachable() && spec.is_in_network(network)
}

/// Whether a lower-case DNS name refers to this service or one of its tasks, as `web`, `tasks.web`,
/// `1.web` and `web.1.ID` do.
fn is_form_of(service: &str, name: &str) -> bool {
    let service = service.to_ascii_lowercase();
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
        .strip_prefix(&service)
        .and_then(|rest| rest.strip_prefix('.'));
    after_service
        .and_then(|rest| rest.split_once('.'))
        .is_some_and(|(slot, id)| is_number(slot) || id.parse::<TaskId>().is_ok())
}

fn is_number(label: &str) -> bool {
    label.parse::<u64>().is_ok()
}
