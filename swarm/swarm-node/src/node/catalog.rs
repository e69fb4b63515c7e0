//! Finds, creates and removes the networks and services that accept attachments. All of these calls can
//! be repeated, and work on a worker as long as nothing has to change.

use std::time::Duration;

use swarm_state::{
    NetworkId, Operation, RequestError, RequestErrorKind, ServiceId, State,
    election::LEADER_TIMEOUT, spec::NodeRole,
};
use tokio::time::timeout;

use super::{RawNode, Subject, order::Name};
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
        if self.is_confirmed_leader().await {
            return self.read(|state| network_in(state, name))?;
        }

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
            found.map(|network| Network::of_assigned(network))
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
        let name = self
            .network_name(&options.name)
            .unwrap_or_else(|| options.name.clone());
        self.in_turn(Subject::Network(Name::Known(name)), async move |node| {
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
        let name = self
            .service_name(&options.name)
            .unwrap_or_else(|| options.name.clone());
        let subject = Subject::Service {
            name: Name::Known(name),
            networks: options
                .networks
                .iter()
                .map(|term| self.network_name(term).into())
                .collect(),
        };

        self.in_turn(subject, async move |node| {
            let ask_leader = node.find_or_change_service(&options);
            node.or_last_known(ask_leader, |known| known.service_for(&options))
                .await
        })
        .await
    }

    pub(crate) async fn remove_network(&self, name: &str) -> Result<(), RequestError> {
        let name = name.to_owned();
        let subject = Subject::Network(self.network_name(&name).into());
        self.in_turn(subject, async move |node| {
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
        let subject = Subject::Service {
            name: self.service_name(&name).into(),
            networks: self.networks_of_service(&name),
        };

        self.in_turn(subject, async move |node| {
            let Some(service) = node.refresh_service(&name).await? else {
                return Ok(());
            };

            let id = ServiceId::new(service.id.0);
            let reason = format!("service {name} exists");
            ignore_not_found(node.change(&reason, Operation::RemoveService { id }).await)
        })
        .await
    }

    /// The name of the network that `term` means, without asking the leader. Returns `None` if it may be the id
    /// of a network that this node has not heard of.
    fn network_name(&self, term: &str) -> Option<String> {
        let Ok(id) = term.parse::<NetworkId>() else {
            return Some(term.to_owned());
        };

        match self.read(|state| network_in(state, term)) {
            Ok(found) => Some(found.ok()??.name),
            Err(_) => Some(self.active()?.assignment()?.network(id)?.name.clone()),
        }
    }

    /// Like [`network_name`](Self::network_name).
    fn service_name(&self, term: &str) -> Option<String> {
        if term.parse::<ServiceId>().is_err() {
            return Some(term.to_owned());
        }

        self.read(|state| Some(state.attachable_service(term).ok()?.spec.name.clone()))
            .ok()?
    }

    fn networks_of_service(&self, term: &str) -> Vec<Name> {
        let known = self.read(|state| {
            let service = state.attachable_service(term).ok()?;
            let names = service.spec.task_networks().iter().map(|network| {
                let network = state.network(network.target.parse().ok()?)?;
                Some(network.spec.name.clone())
            });
            Some(names.map(Name::from).collect())
        });

        // An earlier call may be about to create the service.
        known.ok().flatten().unwrap_or_else(|| vec![Name::Unknown])
    }

    /// Whether this node is the leader, and its state is current. A lookup then need not go through the session,
    /// where it would wait for the requests of attachments and their fsyncs.
    async fn is_confirmed_leader(&self) -> bool {
        let Ok(manager) = self.manager() else {
            return false;
        };

        manager.is_leader()
            && matches!(
                timeout(BARRIER_TIMEOUT, manager.catch_up()).await,
                Ok(Ok(()))
            )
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
            // Our own change is in our state already.
            let lookup = async {
                match created {
                    Ok(()) => self.read(|state| network_in(state, name))?,
                    Err(_) => self.find_network(name).await,
                }
            };
            found = look_again(&created, lookup).await?;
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
        if let Some(worker) = self.worker_without_manager() {
            worker.declarations().set_network(name, found.clone()).await;
        }
        Ok(found)
    }

    /// Looks up a service, and remembers the answer for times without a leader.
    async fn refresh_service(&self, name: &str) -> Result<Option<Service>, RequestError> {
        let found = self.find_service(name).await?;
        if let Some(worker) = self.worker_without_manager() {
            worker.declarations().set_service(name, found.clone()).await;
        }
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

/// Looks up an attachable network by name or id.
fn network_in(state: &State, term: &str) -> Result<Option<Network>, RequestError> {
    match state.attachable_network(term) {
        Err(error) if error.kind == RequestErrorKind::NotFound => Ok(None),
        found => Ok(Some(Network::new(found?))),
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
/// A leader that needs longer to confirm its office may be about to lose it.
const BARRIER_TIMEOUT: Duration = Duration::from_millis(250);

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;

    use super::*;
    use crate::{ClusterOptions, Node};

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn a_call_waits_only_for_those_about_its_own_network_by_name_or_id() {
        let dir = tempfile::tempdir().unwrap();
        let node = Node::test_builder(dir.path()).start().await.unwrap();
        node.init(ClusterOptions::default()).await.unwrap();
        let ensure = |name| node.ensure_network(NetworkOptions::new(name));
        let first = ensure("slow").await.unwrap().id.to_string();

        let slow = Subject::Network(Name::Known("slow".to_owned()));
        let earlier = node.raw().inner.calls.enqueue(slow);
        assert!(ensure("slow").now_or_never().is_none());
        let mut removal = pin!(node.remove_network(&first));
        assert!((&mut removal).now_or_never().is_none());

        let other = ensure("other").await.unwrap();
        node.remove_network(other.id.as_str()).await.unwrap();
        assert_eq!(node.networks().await.unwrap().len(), 1);

        drop(earlier);
        removal.await.unwrap();
        assert_eq!(node.networks().await.unwrap(), []);
    }
}
