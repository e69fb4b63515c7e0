//! What the access policies say about a connection.

use std::{collections::BTreeMap, net::IpAddr};

use ipnet::IpNet;
use overlay_dataplane::{AccessPolicy, AccessRule, Permission, PolicyClient, PortRange, Protocol};
use swarm_state::{NodeId, State, object::Service, spec};

use super::{
    StepKind,
    denial::{Denial, Owner},
    path::{Path, Route},
    probe::Inspection,
    workload::Workload,
};

/// The first allow list on the path that denies the connection, preferring enforced to audited ones.
pub(super) fn denial(
    state: &State,
    path: &Path,
    inspections: &BTreeMap<NodeId, Inspection>,
) -> Option<Denial> {
    denial_by(AccessPolicy::enforced, state, path, inspections)
        .or_else(|| denial_by(AccessPolicy::audited, state, path, inspections))
}

fn denial_by(
    part: fn(&AccessPolicy) -> AccessPolicy,
    state: &State,
    path: &Path,
    inspections: &BTreeMap<NodeId, Inspection>,
) -> Option<Denial> {
    let source = path.source.workload.as_ref();
    let check = Check {
        state,
        path,
        client: source
            .and_then(|source| owner_of(state, source, inspections))
            .map(|owner| owner.limited_to(part)),
        protocol: path.destination.protocol.into(),
    };

    let server = path
        .service
        .as_ref()
        .and_then(|service| state.find_service(&service.name).ok())
        .map(|service| service_owner(state, service))
        .or_else(|| owner_of(state, &path.backends.first()?.workload, inspections))
        .map(|owner| owner.limited_to(part));
    let server = server.as_ref();

    let denials = match path.route {
        Route::Vip { .. } | Route::Direct => {
            vec![server.and_then(|server| check.allow_from(server))]
        }
        Route::HostProgram | Route::Outside => vec![check.allow_to()],
        Route::Mesh { .. } | Route::HostPort => vec![
            check.allow_to(),
            server.and_then(|server| check.workload_at_port(server)),
            server.and_then(|server| check.outside_client(server)),
        ],
    };
    denials.into_iter().flatten().next()
}

/// Returns the policy that applies to a workload. The managers do not store the policy of an attachment outside a
/// service, so that one comes from its node's inspection.
fn owner_of<'a>(
    state: &'a State,
    workload: &'a Workload,
    inspections: &BTreeMap<NodeId, Inspection>,
) -> Option<Owner<'a>> {
    if let Some(service) = workload.service {
        return Some(service_owner(state, state.service(service)?));
    }

    let policy = inspections
        .get(&workload.host.id)?
        .policies
        .get(&workload.id)?;
    let closed_by = state
        .attachments()
        .get(&workload.id)
        .filter(|attachment| !attachment.has_own_allow_from())
        .and_then(|attachment| state.network(attachment.interface.network_id))
        .filter(|network| spec::PolicyDefault::is_closed(&network.spec.labels));
    Some(Owner {
        closed_by,
        name: &workload.name,
        service: None,
        policy: policy.clone(),
    })
}

fn service_owner<'a>(state: &'a State, service: &'a Service) -> Owner<'a> {
    Owner {
        name: &service.spec.name,
        service: Some(service),
        policy: state.access_of(service),
        closed_by: state.closing_network(service),
    }
}

struct Check<'a> {
    state: &'a State,
    path: &'a Path,
    client: Option<Owner<'a>>,
    protocol: Protocol,
}

impl Check<'_> {
    fn allow_from(&self, server: &Owner<'_>) -> Option<Denial> {
        server.policy.allow_from.as_ref()?;
        self.unlisted_client(server)
    }

    /// Checks a workload that connects to a published port. If the server has either `allow-from` or `publish-from`,
    /// only the workloads listed in `allow-from` may do that.
    fn workload_at_port(&self, server: &Owner<'_>) -> Option<Denial> {
        self.path.source.namespace()?;
        if !server.policy.restricts_published_ports() || self.is_remote_host_port() {
            return None;
        }
        self.unlisted_client(server)
    }

    fn unlisted_client(&self, server: &Owner<'_>) -> Option<Denial> {
        let ports = PortRange::single(self.protocol, self.path.target_port);
        let source = self.path.source.workload.as_ref();
        let is_host = source
            .and_then(|source| self.state.attachments().get(&source.id))
            .is_some_and(|attachment| attachment.is_for_host());
        let client = match self.client.as_ref().and_then(|client| client.service) {
            Some(own) if server.service.is_some_and(|service| service.id == own.id) => return None,
            Some(service) => service.spec.as_client(),
            None if is_host => PolicyClient::Host,
            None => PolicyClient::Standalone,
        };

        let clients = server.policy.allow_from.clone().unwrap_or_default();
        if clients.allows_client(client, ports.protocol, ports.first) {
            return None;
        }
        if client == PolicyClient::Standalone {
            let subject = format!("{}, which belongs to no service", self.path.source.name());
            return Some(Denial::new(server, AccessRule::AllowFrom, subject, None));
        }

        let name = client.name();
        let peer = match server.service {
            Some(service) => self.state.name_for_policy(service, name),
            None => name.to_owned(),
        };
        let entry = Some(format!("{peer}:{ports}"));
        let subject = format!("{name} on port {ports}");
        Some(Denial::new(server, AccessRule::AllowFrom, subject, entry))
    }

    /// Checks the client's address against `publish-from`. This also applies to workloads and processes on other nodes,
    /// which arrive with their node's address.
    fn outside_client(&self, server: &Owner<'_>) -> Option<Denial> {
        let source = &self.path.source;
        let policy = server.policy.clone();

        if self.is_remote_host_port()
            && source.client.is_none()
            && policy.restricts_published_ports()
        {
            let rule = if policy.allow_from.is_some() {
                AccessRule::AllowFrom
            } else {
                AccessRule::PublishFrom
            };
            let subject = "other nodes on its mode=host ports".to_owned();
            return Some(Denial::new(server, rule, subject, None));
        }

        let is_remote = source.host.id != self.path.entry.id;
        let has_local_server = self
            .path
            .backends
            .iter()
            .any(|backend| backend.workload.host.id == source.host.id);
        let is_outsider = is_remote || (source.namespace().is_none() && !has_local_server);
        let node_addr = if is_outsider { source.host.addr } else { None };
        let addr = source.client.or(node_addr)?;

        let allowed = policy.publish_from?;
        if allowed.allows_address(addr, self.protocol, self.path.addr.port()) {
            return None;
        }
        Some(self.unlisted_address(server, AccessRule::PublishFrom, addr))
    }

    fn allow_to(&self) -> Option<Denial> {
        let client = self.client.as_ref()?;
        let to = self.path.addr;

        let allowed = client.policy.allow_to.as_ref()?;
        if allowed.allows_address(to.ip(), self.protocol, to.port()) {
            return None;
        }

        // `allow-to` is enforced at the gateway. Of the restrictions, only a closed port lets packets get that far.
        let restriction = self.path.restriction.as_ref();
        let uses_gateway = !to.ip().is_loopback()
            && restriction.is_none_or(|restriction| restriction.kind == StepKind::Port);
        uses_gateway.then(|| self.unlisted_address(client, AccessRule::AllowTo, to.ip()))
    }

    fn unlisted_address(&self, owner: &Owner<'_>, rule: AccessRule, addr: IpAddr) -> Denial {
        let ports = PortRange::single(self.protocol, self.path.addr.port());
        let entry = Permission {
            peer: IpNet::from(addr),
            ports: Some(ports),
        };
        Denial::new(
            owner,
            rule,
            format!("{addr} on port {ports}"),
            Some(entry.to_string()),
        )
    }

    fn is_remote_host_port(&self) -> bool {
        matches!(self.path.route, Route::HostPort) && self.path.source.host.id != self.path.entry.id
    }
}
