//! What the access policies say about a connection.

use std::net::IpAddr;

use ipnet::IpNet;
use overlay_dataplane::{AccessRule, Permission, PortRange, Protocol};
use swarm_state::{State, object::Service, spec};

use super::{
    StepKind,
    denial::Denial,
    path::{Path, Route},
};

/// The first list on the path that denies the connection. An enforced one goes before an audited one.
pub(super) fn denial(state: &State, path: &Path) -> Option<Denial> {
    let check = Check {
        state,
        path,
        client: path
            .source
            .workload
            .as_ref()
            .and_then(|it| state.service(it.service?)),
        protocol: match path.destination.protocol {
            spec::Protocol::Tcp => Protocol::Tcp,
            spec::Protocol::Udp => Protocol::Udp,
            spec::Protocol::Sctp => Protocol::Sctp,
        },
    };
    let server = path
        .service
        .as_ref()
        .and_then(|it| state.find_service(&it.name).ok());

    let denials = match path.route {
        Route::Vip { .. } | Route::Direct => vec![server.and_then(|it| check.allow_from(it))],
        Route::HostProgram | Route::Outside => vec![check.allow_to()],
        Route::Mesh { .. } | Route::HostPort => vec![
            check.allow_to(),
            server.and_then(|it| check.workload_at_port(it)),
            server.and_then(|it| check.outside_client(it)),
        ],
    };
    denials.into_iter().flatten().min_by_key(|it| it.is_audit)
}

struct Check<'a> {
    state: &'a State,
    path: &'a Path,
    client: Option<&'a Service>,
    protocol: Protocol,
}

impl Check<'_> {
    fn allow_from(&self, server: &Service) -> Option<Denial> {
        self.state.access_of(server).allow_from?;
        self.unlisted_client(server)
    }

    /// Either list closes a published port for the workloads that `allow-from` does not name.
    fn workload_at_port(&self, server: &Service) -> Option<Denial> {
        self.path.source.namespace()?;
        if !server.spec.access().restricts_published_ports() || self.is_remote_host_port() {
            return None;
        }
        self.unlisted_client(server)
    }

    fn unlisted_client(&self, server: &Service) -> Option<Denial> {
        let ports = PortRange::single(self.protocol, self.path.target_port);
        let Some(client) = self.client else {
            let subject = format!("{}, which belongs to no service", self.path.source.name());
            return Some(Denial::new(server, AccessRule::AllowFrom, subject, None));
        };

        let name = &client.spec.name;
        let clients = self.state.access_of(server).allow_from.unwrap_or_default();
        if client.id == server.id || clients.allows_service(name, ports.protocol, ports.first) {
            return None;
        }

        let peer = self.state.name_for_policy(&server.spec, name);
        let entry = peer.map(|peer| {
            Permission {
                peer: peer.to_owned(),
                ports: Some(ports),
            }
            .to_string()
        });
        let subject = format!("{name} on port {ports}");
        Some(Denial::new(server, AccessRule::AllowFrom, subject, entry))
    }

    /// At another node, a workload or a program arrives with the address of its own node.
    fn outside_client(&self, server: &Service) -> Option<Denial> {
        let source = &self.path.source;
        let policy = server.spec.access();

        if self.is_remote_host_port() && source.client.is_none() && policy.allow_from.is_some() {
            let subject = "other nodes at its ports in the mode host".to_owned();
            return Some(Denial::new(server, AccessRule::AllowFrom, subject, None));
        }

        let of_node = source
            .host
            .addr
            .filter(|_| source.host.id != self.path.entry.id);
        let addr = source.client.or(of_node)?;
        let is_allowed =
            policy
                .publish_from?
                .allows_address(addr, self.protocol, self.path.addr.port());
        (!is_allowed).then(|| self.unlisted_address(server, AccessRule::PublishFrom, addr))
    }

    fn allow_to(&self) -> Option<Denial> {
        let client = self.client?;
        let to = self.path.addr;

        let is_allowed =
            client
                .spec
                .access()
                .allow_to?
                .allows_address(to.ip(), self.protocol, to.port());
        let uses_gateway = !to.ip().is_loopback()
            && self
                .path
                .restriction
                .as_ref()
                .is_none_or(|it| it.kind == StepKind::Port);
        (uses_gateway && !is_allowed)
            .then(|| self.unlisted_address(client, AccessRule::AllowTo, to.ip()))
    }

    fn unlisted_address(&self, owner: &Service, rule: AccessRule, addr: IpAddr) -> Denial {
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
