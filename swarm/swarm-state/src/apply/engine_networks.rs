//! Creates and removes [`EngineNetwork`]s, and keeps services in them from relying on policies that they bypass.

use std::sync::Arc;

use super::network::subnet_request;
use super::{failed_precondition, invalid_argument, not_found};
use crate::object::{EngineNetwork, Meta, Service};
use crate::spec::{BuiltInImage, NetworkSpec, ServiceSpec};
use crate::table::Key;
use crate::{Change, NetworkId, ObjectKind, ReplyValue, RequestError, ServiceId, State};

impl State {
    /// Builds a reply that also warns about those of `services` whose policy can be bypassed.
    pub(super) fn with_bypass_warnings(
        &self,
        warning: Option<String>,
        services: &[ServiceId],
    ) -> ReplyValue {
        let bypasses = services
            .iter()
            .filter_map(|id| self.policy_bypass(self.service(*id)?));
        let warnings: Vec<String> = warning.into_iter().chain(bypasses).collect();
        if warnings.is_empty() {
            return ReplyValue::Done;
        }
        ReplyValue::Warning(warnings.join("; "))
    }

    /// Explains why a service that seems to be protected is not, if it is also in an engine network.
    fn policy_bypass(&self, service: &Service) -> Option<String> {
        let network = &self
            .engine_network_among(service.spec.task_networks())?
            .spec;
        (!self.access_of(service).is_open()).then(|| format!(
            "service {} is open to everything in the {} network {}, because access policies cover only overlay networks",
            service.spec.name, network.driver, network.name
        ))
    }

    pub(super) fn create_engine_network(
        &mut self,
        changes: &mut Vec<Change>,
        id: NetworkId,
        spec: &NetworkSpec,
    ) -> Result<ReplyValue, RequestError> {
        for config in spec.subnets() {
            subnet_request(config)?;
        }
        let has_settings = !spec.subnets().is_empty()
            || !spec.options.is_empty()
            || spec.enable_ipv6 == Some(true);
        if let Some(source) = spec.config_from()
            && has_settings
        {
            return Err(invalid_argument(format!(
                "subnets, IPv6 and driver options come from the network {source:.80}; set them there"
            )));
        }
        if spec.options.contains_key("encrypted") {
            return Err(invalid_argument("only overlay networks can be encrypted"));
        }

        self.engine_networks.push(Arc::new(EngineNetwork {
            id,
            meta: Meta::new(self.index, self.now, self.leader_clock),
            spec: spec.clone(),
        }));
        changes.push(Change::created(ObjectKind::Network, id, &spec.name));

        if spec.driver == "bridge" || spec.config_from().is_some() {
            return Ok(ReplyValue::Done);
        }
        Ok(ReplyValue::Warning(
            "each node allocates addresses on its own, so tasks on different nodes can get the same one; \
             to prevent that, give each node its range in a configuration-only network".to_owned(),
        ))
    }

    /// Tasks that are still running keep their node's instance of the network until they end.
    pub(super) fn remove_engine_network(
        &mut self,
        changes: &mut Vec<Change>,
        id: NetworkId,
    ) -> Result<ReplyValue, RequestError> {
        let network = self
            .engine_network(id.as_str())
            .ok_or_else(|| not_found(ObjectKind::Network, id))?;
        if let Some(service) = self.services.find(&Key::Network(id)).next() {
            let text = format!("network {id} is in use by service {}", service.id);
            return Err(failed_precondition(text));
        }

        changes.push(Change::removed(ObjectKind::Network, id, &network.spec.name));
        self.engine_networks.retain(|network| network.id != id);
        Ok(ReplyValue::Done)
    }

    pub(super) fn check_engine_networks(&self, spec: &ServiceSpec) -> Result<(), RequestError> {
        let targets = spec.task_networks();
        let Some(network) = self.engine_network_among(targets) else {
            return Ok(());
        };
        let NetworkSpec { name, driver, .. } = &network.spec;

        let container = spec.task_template.container_spec.as_ref();
        if container.is_some_and(|container| BuiltInImage::parse(&container.image).is_some()) {
            return Err(invalid_argument(format!(
                "only containers can be in the {driver} network {name}; use an image that is not built in"
            )));
        }

        // `allow-from` still has a purpose beside an overlay network, where it may even be required.
        let mut bypassed = vec!["allow-to", "publish-from"];
        if targets
            .iter()
            .all(|network| self.engine_network(&network.target).is_some())
        {
            bypassed.push("allow-from");
        }
        match spec
            .labels
            .keys()
            .find(|key| bypassed.contains(&key.trim_start_matches("audit-")))
        {
            Some(label) => Err(invalid_argument(format!(
                "the {driver} network {name} would bypass the label {label}, because access policies \
                 cover only overlay networks; remove the network or the label"
            ))),
            None => Ok(()),
        }
    }
}
