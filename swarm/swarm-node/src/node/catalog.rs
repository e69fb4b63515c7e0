//! Finds, creates and removes the networks and services that accept attachments. All of these calls can
//! be repeated, and work on a worker as long as nothing has to change.

use std::time::Duration;

use swarm_state::{
    NetworkId, Operation, RequestError, RequestErrorKind, ServiceId, election::LEADER_TIMEOUT,
    spec::NodeRole,
};
use tokio::time::timeout;

use super::RawNode;
use crate::{
    clock,
    errors::{internal, invalid_argument, outcome_unknown, unavailable},
    model::{AttachableObjects, Id, Network, NetworkOptions, Service, ServiceOptions},
    rpc::session::{Request, Response},
};

impl RawNode {
    pub(crate) async fn catalog(&self) -> Result<AttachableObjects, RequestError> {
        let response = self.ask_leader(Request::Catalog).await?;
        let Response::Catalog(catalog) = response else {
            return Err(internal("unexpected response from the leader"));
        };
        Ok(catalog)
    }

    /// Looks up an attachable network by name or id. Works on workers too.
    ///
    /// # Errors
    /// The network is not attachable, or no leader has answered within 10 s.
    async fn find_network(&self, name: &str) -> Result<Option<Network>, RequestError> {
        match self.find(Request::FindNetwork(name.to_owned())).await? {
            Some(Response::Network(network)) => Ok(Some(network)),
            Some(_) | None => Ok(None),
        }
    }

    /// Like [`find_network`](Self::find_network), but falls back to the networks this node is already in if
    /// the leader is unreachable, so that workloads can start without one.
    ///
    /// # Errors
    /// The same as for `find_network`.
    pub(crate) async fn find_network_to_attach(
        &self,
        name: &str,
    ) -> Result<Option<Network>, RequestError> {
        let assignment = self.active().and_then(|node| node.assignment());
        let known = assignment.and_then(|assignment| {
            let found = assignment
                .networks
                .iter()
                .filter(|network| network.attachable && !network.ingress)
                .find(|network| network.name == name || network.id.as_str() == name);
            found.map(Network::of_assigned)
        });
        if known.is_none() {
            return self.find_network(name).await;
        }

        // The leader has the authoritative answer, but since we have a fallback it only gets a short time.
        match timeout(KNOWN_NETWORK_TIMEOUT, self.find_network(name)).await {
            Ok(Err(error)) if error.kind == RequestErrorKind::Unavailable => Ok(known),
            Ok(answer) => answer,
            Err(_) => Ok(known),
        }
    }

    /// Looks up a service that accepts attachments, by name or id. Works on workers too.
    ///
    /// # Errors
    /// The service does not accept attachments, or no leader has answered within 10 s.
    async fn find_service(&self, name: &str) -> Result<Option<Service>, RequestError> {
        match self.find(Request::FindService(name.to_owned())).await? {
            Some(Response::Service(service)) => Ok(Some(*service)),
            Some(_) | None => Ok(None),
        }
    }

    pub(crate) async fn ensure_network(
        &self,
        options: NetworkOptions,
    ) -> Result<Network, RequestError> {
        self.change_in_turn(async move |node| {
            let ask_leader = node.find_or_create_network(&options);
            node.or_last_known(ask_leader, |known| known.network_for(&options))
                .await
        })
        .await
    }

    pub(crate) async fn ensure_service(
        &self,
        options: ServiceOptions,
    ) -> Result<Service, RequestError> {
        self.change_in_turn(async move |node| {
            let ask_leader = node.find_or_change_service(&options);
            node.or_last_known(ask_leader, |known| known.service_for(&options))
                .await
        })
        .await
    }

    pub(crate) async fn remove_network(&self, name: &str) -> Result<(), RequestError> {
        let name = name.to_owned();
        self.change_in_turn(async move |node| {
            let Some(network) = node.refresh_network(&name).await? else {
                return Ok(());
            };

            let id = NetworkId::new(network.id.0);
            let reason = format!("network {name} exists");
            ignore_not_found(node.change(&reason, Operation::RemoveNetwork { id }).await)
        })
        .await
    }

    pub(crate) async fn remove_service(&self, name: &str) -> Result<(), RequestError> {
        let name = name.to_owned();
        self.change_in_turn(async move |node| {
            let Some(service) = node.refresh_service(&name).await? else {
                return Ok(());
            };

            let id = ServiceId::new(service.id.0);
            let reason = format!("service {name} exists");
            ignore_not_found(node.change(&reason, Operation::RemoveService { id }).await)
        })
        .await
    }

    async fn find_or_create_network(
        &self,
        options: &NetworkOptions,
    ) -> Result<Network, RequestError> {
        let name = &options.name;
        let mut found = self.refresh_network(name).await?;
        if found.is_none() {
            let id = NetworkId::from_random(clock::random());
            let spec = Box::new(options.to_spec());
            let what = format!("network {name} does not exist");
            let created = self
                .change(&what, Operation::CreateNetwork { id, spec })
                .await;

            // Look again before reporting an error, because another manager may have just created the network.
            found = look_again(&created, self.find_network(name)).await?;
            if found.is_none() {
                created?;
            }
        }

        let network = found.ok_or_else(|| changed_meanwhile(name))?;
        match options.missing_in(&network) {
            Some(missing) => Err(differs(format!("network {name} exists, but {missing}"))),
            None => Ok(network),
        }
    }

    async fn find_or_change_service(
        &self,
        options: &ServiceOptions,
    ) -> Result<Service, RequestError> {
        let name = &options.name;
        let networks = self.network_names(options).await?;

        let present = self.refresh_service(name).await?;
        let changed = match present {
            // Tenants that choose the same name must not end up with one service, nor take it from each other.
            Some(service) if !service.has_networks(&networks) => {
                return Err(differs(format!(
                    "service {name} exists, but its networks are [{}], not [{}]",
                    service.networks.join(", "),
                    networks.join(", ")
                )));
            }
            Some(service) if options.are_met_by(&service) => return Ok(service),
            Some(service) => self.update_service(service.id, options).await,
            None => {
                let id = ServiceId::from_random(clock::random());
                let spec = Box::new(options.to_spec());
                let what = format!("service {name} does not exist");
                self.change(&what, Operation::CreateService { id, spec })
                    .await
            }
        };

        // Look again before reporting an error, because another manager may have just made the same change.
        match look_again(&changed, self.find_service(name)).await? {
            Some(service) if service.has_networks(&networks) && options.are_met_by(&service) => {
                Ok(service)
            }
            Some(_) | None => Err(changed.err().unwrap_or_else(|| changed_meanwhile(name))),
        }
    }

    /// Looks up the networks that the options give by name or id, and returns their names.
    async fn network_names(&self, options: &ServiceOptions) -> Result<Vec<String>, RequestError> {
        let service = &options.name;
        if options.networks.is_empty() {
            let text = format!("service {service} needs at least one network");
            return Err(invalid_argument(text));
        }

        let mut names = Vec::new();
        for term in &options.networks {
            let Some(Network { name, .. }) = self.refresh_network(term).await? else {
                let text = format!("network {term} not found");
                return Err(RequestError::new(RequestErrorKind::NotFound, text));
            };
            if names.contains(&name) {
                let text = format!("service {service} names network {name} twice");
                return Err(invalid_argument(text));
            }
            names.push(name);
        }
        Ok(names)
    }

    /// Looks up a network, and remembers the answer for times without a leader.
    async fn refresh_network(&self, name: &str) -> Result<Option<Network>, RequestError> {
        let found = self.find_network(name).await?;
        self.edit_declarations(|known| known.set_network(name, found.clone()))
            .await;
        Ok(found)
    }

    /// Looks up a service, and remembers the answer for times without a leader.
    async fn refresh_service(&self, name: &str) -> Result<Option<Service>, RequestError> {
        let found = self.find_service(name).await?;
        self.edit_declarations(|known| known.set_service(name, found.clone()))
            .await;
        Ok(found)
    }

    async fn update_service(&self, id: Id, options: &ServiceOptions) -> Result<(), RequestError> {
        let id = ServiceId::new(id.0);
        let what = format!("service {} has other ports or settings", options.name);
        self.require_manager(&what).await?;

        // Read the latest version, or the update could be rejected as out of sequence.
        self.read_barrier().await?;
        let Some(mut service) = self.read(|state| state.service(id).cloned())? else {
            return Err(changed_meanwhile(&options.name));
        };
        options.apply_to(&mut service.spec);

        let update = Operation::UpdateService {
            id,
            version: service.meta.version,
            spec: Box::new(service.spec),
            rollback: false,
        };
        self.change(&what, update).await
    }

    /// Proposes `operation`. On a worker it fails with `reason`, which says why a change was needed.
    async fn change(&self, reason: &str, operation: Operation) -> Result<(), RequestError> {
        self.require_manager(reason).await?;
        self.propose(operation).await.map(drop)
    }

    async fn require_manager(&self, reason: &str) -> Result<(), RequestError> {
        self.wait_for_role(NodeRole::Manager).await;
        if self.require_active()?.manager.is_some() {
            return Ok(());
        }

        let text = format!(
            "{reason}, and this node is a worker; only a manager can create or change networks \
             and services"
        );
        Err(RequestError::new(RequestErrorKind::NotManager, text))
    }

    /// Asks the leader for an object; `None` if it does not exist.
    async fn find(&self, request: Request) -> Result<Option<Response>, RequestError> {
        match self.ask_leader(request).await {
            Err(error) if error.kind == RequestErrorKind::NotFound => Ok(None),
            result => result.map(Some),
        }
    }

    /// Sends a read-only request, retrying in each new session until it is answered or times out.
    async fn ask_leader(&self, request: Request) -> Result<Response, RequestError> {
        let answer = self.on_worker(move |worker| {
            let leader = worker.leader();
            let request = request.clone();
            async move {
                leader
                    .progress
                    .timeout(LEADER_TIMEOUT, leader.read(request))
                    .await
            }
        });

        answer.await?.unwrap_or_else(|_| {
            let text =
                format!("no leader of the swarm has answered within {LEADER_TIMEOUT:?}; try again");
            Err(unavailable(text))
        })
    }
}

/// Runs the lookup that follows a change. Its failure must not suggest that nothing has changed.
async fn look_again<T>(
    changed: &Result<(), RequestError>,
    lookup: impl Future<Output = Result<T, RequestError>>,
) -> Result<T, RequestError> {
    match changed {
        Ok(()) => lookup
            .await
            .map_err(|_| outcome_unknown("the leader did not return the result")),
        Err(error) if error.kind == RequestErrorKind::OutcomeUnknown => Err(error.clone()),
        Err(_) => lookup.await,
    }
}

/// Another manager may have removed the object between our lookup and our proposal.
fn ignore_not_found(result: Result<(), RequestError>) -> Result<(), RequestError> {
    match result {
        Err(error) if error.kind == RequestErrorKind::NotFound => Ok(()),
        result => result,
    }
}

fn differs(difference: String) -> RequestError {
    let text = format!("{difference}; use a different name, or match its options");
    RequestError::new(RequestErrorKind::AlreadyExists, text)
}

fn changed_meanwhile(name: &str) -> RequestError {
    unavailable(format!("{name} was modified concurrently; try again"))
}

/// How long the leader is given to confirm a network that the node already knows.
const KNOWN_NETWORK_TIMEOUT: Duration = Duration::from_secs(1);
