//! Published ports.

use std::collections::{BTreeMap, BTreeSet};

use overlay_ipam::IdPool;

use super::invalid_argument;
use crate::object::{AttachmentGrant, Service, ServiceEndpoint};
use crate::spec::{
    EndpointMode, EndpointSpec, PortConfig, Protocol, PublishMode, ServiceMode, ServiceSpec,
};
use crate::table::Key;
use crate::{RequestError, RequestErrorKind, ServiceId, State};

impl State {
    /// Checks the published ports of a service for conflicts with each other and with other
    /// services.
    pub(super) fn check_ports(
        &self,
        id: ServiceId,
        spec: &EndpointSpec,
    ) -> Result<(), RequestError> {
        let mut seen = BTreeSet::new();
        for port in &spec.ports {
            if port.target_port == 0 {
                return Err(invalid_argument(
                    "EndpointSpec: target port must be between 1 and 65535",
                ));
            }
            if port.mode() == PublishMode::Ingress && spec.mode() == EndpointMode::Dnsrr {
                return Err(invalid_argument(
                    "EndpointSpec: port published with ingress mode can't be used with dnsrr mode",
                ));
            }
            if let Some(purpose) = self.reserved_for(port) {
                return Err(invalid_argument(format!(
                    "port '{}' is needed by the swarm itself for {purpose}; publish another one",
                    port.published_port
                )));
            }
            if port.published_port != 0 && !seen.insert((port.protocol(), port.published_port)) {
                return Err(invalid_argument(
                    "EndpointSpec: duplicate published ports provided",
                ));
            }
        }

        // Port 0 asks for a free port, so it cannot conflict.
        for port in spec.ports.iter().filter(|port| port.published_port != 0) {
            if let Some((service, taken)) = self.port_user(id, port) {
                let how = if taken == PublishMode::Ingress {
                    "an ingress port"
                } else {
                    "a host-published port"
                };
                return Err(invalid_argument(format!(
                    "port '{}' is already in use by service '{}' ({}) as {how}",
                    port.published_port, service.spec.name, service.id
                )));
            }
        }

        Ok(())
    }

    /// Checks that a service does not take an attachment's host port. Ports that the service had
    /// `before` remain its own, whatever a node reports.
    pub(super) fn check_host_ports(
        &self,
        spec: &ServiceSpec,
        before: &ServiceEndpoint,
    ) -> Result<(), RequestError> {
        // Host-mode ports only conflict for certain if the service runs on every node.
        let placement = spec.task_template.placement.as_ref();
        let runs_everywhere = matches!(spec.mode, ServiceMode::Global { .. })
            && placement.is_none_or(|placement| placement.constraints.is_empty());

        let own_ports: BTreeSet<_> = before
            .ports
            .iter()
            .map(|own| (own.mode(), own.protocol(), own.published_port))
            .collect();

        for port in &spec.endpoint().ports {
            let protocol = port.protocol();
            let number = port.published_port;
            if number == 0 || (port.mode() == PublishMode::Host && !runs_everywhere) {
                continue;
            }

            let is_own = own_ports.contains(&(port.mode(), protocol, number));
            if !is_own && let Some(holder) = self.host_port_user(protocol, number) {
                return Err(invalid_argument(format!(
                    "port '{number}' is already in use by {} as a host port; publish another one, or stop that workload first",
                    self.describe_holder(holder)
                )));
            }
        }
        Ok(())
    }

    fn host_port_user(&self, protocol: Protocol, port: u16) -> Option<&AttachmentGrant> {
        self.attachments
            .values()
            .find(|attachment| attachment.report.has_host_port(protocol, port))
    }

    /// The purpose of a port that nodes use among each other. No service can publish it.
    fn reserved_for(&self, port: &PortConfig) -> Option<&'static str> {
        let data_path = self
            .cluster
            .as_ref()
            .map_or(4789, |cluster| cluster.data_path_port);
        match (port.protocol(), port.published_port) {
            (Protocol::Tcp, 2377) => Some("managers"),
            (Protocol::Tcp | Protocol::Udp, 7946) => Some("gossip"),
            (Protocol::Udp, port) if port == data_path => Some("VXLAN"),
            _ => None,
        }
    }

    /// Another service that has published the port. Several services can publish the same port in
    /// host mode.
    fn port_user(&self, id: ServiceId, port: &PortConfig) -> Option<(&Service, PublishMode)> {
        let key = Key::Port(port.protocol(), port.published_port);
        for service in self.services.find(&key).filter(|service| service.id != id) {
            for other in &service.endpoint.ports {
                let is_same_port = other.published_port == port.published_port
                    && other.protocol() == port.protocol();
                // The routing mesh opens a port on every node.
                let is_exclusive =
                    other.mode() == PublishMode::Ingress || port.mode() == PublishMode::Ingress;
                if is_same_port && is_exclusive {
                    return Some((service, other.mode()));
                }
            }
        }
        None
    }

    /// Selects numbers for published ports without one. Returns the ports, and the port pools
    /// afterwards; the state does not change.
    pub(super) fn resolve_ports(
        &self,
        spec: &EndpointSpec,
        before: &ServiceEndpoint,
    ) -> Result<(Vec<PortConfig>, BTreeMap<Protocol, IdPool>), RequestError> {
        let mut pools = self.ports.clone();
        release(&mut pools, before);

        // Claim explicit ports first, so that they aren't picked dynamically below. `check_ports` has
        // ruled out conflicts, so an error just means that the port lies outside the pool.
        for port in spec.ingress_ports().filter(|port| port.published_port != 0) {
            let number = port.published_port.into();
            let claimed = port_pool(&mut pools, port.protocol()).claim(number);
            debug_assert_eq!(claimed.is_ok(), DYNAMIC_PORTS.contains(&number));
        }

        let mut ports = spec.ports.clone();
        for port in &mut ports {
            if needs_dynamic_port(port) {
                let pool = port_pool(&mut pools, port.protocol());
                let protocol = port.protocol();
                port.published_port = select_port(pool, port, before, |number| {
                    self.host_port_user(protocol, number).is_some()
                })?;
            }
        }

        Ok((ports, pools))
    }

    /// Releases the ports of a removed service.
    pub(super) fn release_ports(&mut self, endpoint: &ServiceEndpoint) {
        release(&mut self.ports, endpoint);
    }
}

fn needs_dynamic_port(port: &PortConfig) -> bool {
    port.mode() == PublishMode::Ingress && port.published_port == 0
}

/// Takes a number for `port` from the pool.
fn select_port(
    pool: &mut IdPool,
    port: &PortConfig,
    before: &ServiceEndpoint,
    is_host_port: impl Fn(u16) -> bool,
) -> Result<u16, RequestError> {
    // An update keeps the number that was selected before, because clients use it.
    for (allocated, requested) in before.ports.iter().zip(&before.spec.ports) {
        let is_same_request = needs_dynamic_port(requested)
            && requested.target_port == port.target_port
            && requested.protocol() == port.protocol();
        if is_same_request && pool.claim(allocated.published_port.into()).is_ok() {
            return Ok(allocated.published_port);
        }
    }

    // Runtimes such as Nomad select host ports from an overlapping range. Those are held until the
    // search is over, so that the pool does not offer them again.
    let mut skipped = Vec::new();
    let number = loop {
        let candidate = pool
            .allocate()
            .and_then(|number| u16::try_from(number).ok());
        match candidate {
            Some(number) if is_host_port(number) => skipped.push(number),
            Some(_) | None => break candidate,
        }
    };
    for number in skipped {
        pool.release(number.into());
    }

    number.ok_or_else(|| {
        let text = "no port between 30000 and 32767 is free: choose a published port";
        RequestError::rpc(RequestErrorKind::ResourceExhausted, text)
    })
}

fn release(pools: &mut BTreeMap<Protocol, IdPool>, endpoint: &ServiceEndpoint) {
    for port in &endpoint.ports {
        if port.mode() == PublishMode::Ingress
            && let Some(pool) = pools.get_mut(&port.protocol())
        {
            let number = port.published_port.into();
            let was_held = pool.release(number);
            debug_assert!(
                was_held || !DYNAMIC_PORTS.contains(&number),
                "port {number} was published without being allocated"
            );
        }
    }
}

fn port_pool(pools: &mut BTreeMap<Protocol, IdPool>, protocol: Protocol) -> &mut IdPool {
    pools
        .entry(protocol)
        .or_insert_with(|| IdPool::new(DYNAMIC_PORTS))
}

/// The range for dynamically published ports. The same as in Docker.
pub(crate) const DYNAMIC_PORTS: std::ops::RangeInclusive<u32> = 30_000..=32_767;
