//! Keeps nodes that predate closed networks, groups of clients and `internet` apart from policies that use them.
//!
//! Such a node would leave a closed network open, or fail to parse its assignment. These features are as
//! old as the store, so the same flag tells whether a node has them.

use crate::spec::{AccessRule, NodeState, PolicyDefault, ServiceSpec, listed_clients};
use crate::table::Key;
use crate::{Operation, RequestError, RequestErrorKind, State};

impl State {
    /// Checks that a node without [`supports_store`](crate::spec::NodeDescription::supports_store) can
    /// enforce all policies.
    ///
    /// # Errors
    /// `FailedPrecondition` with the name of a network or service that needs a newer node.
    pub fn check_older_node(&self) -> Result<(), RequestError> {
        // Such a node would start tasks without these networks.
        if let Some(network) = self.engine_networks.first() {
            let text = format!(
                "the node is too old for the network {}; upgrade it",
                network.spec.name
            );
            return Err(RequestError::rpc(
                RequestErrorKind::FailedPrecondition,
                text,
            ));
        }

        let networks = self
            .networks
            .find(&Key::Closed)
            .map(|network| &network.spec.name);
        let services = self
            .services
            .values()
            .flat_map(|service| service.previous_spec.iter().chain([&service.spec]))
            .filter(|spec| has_newer_syntax(spec))
            .map(|spec| &spec.name);
        let Some(name) = networks.chain(services).next() else {
            return Ok(());
        };

        let text =
            format!("the node is too old to enforce the access policy of {name}; upgrade it");
        Err(RequestError::rpc(
            RequestErrorKind::FailedPrecondition,
            text,
        ))
    }

    /// Checks that all nodes can enforce the policy that an operation sets.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "few operations set a policy"
    )]
    pub(crate) fn check_policy_support(&self, operation: &Operation) -> Result<(), RequestError> {
        let is_newer = match operation {
            Operation::CreateService { spec, .. } | Operation::UpdateService { spec, .. } => {
                has_newer_syntax(spec)
            }
            Operation::CreateNetwork { spec, .. } => PolicyDefault::is_closed(&spec.labels),
            Operation::SetPolicyDefault { .. } => true,
            _ => false,
        };
        if !is_newer {
            return Ok(());
        }

        self.check_all_nodes_can("enforce this access policy")
    }

    /// Checks that no node is too old to `action`.
    pub(crate) fn check_all_nodes_can(&self, action: &str) -> Result<(), RequestError> {
        // A worker that has not described itself yet is checked when it does.
        let outdated = self.nodes.values().find(|node| {
            let is_described =
                node.description.installed.is_some() || node.status.state == NodeState::Ready;
            is_described && !node.description.supports_store
        });
        let Some(node) = outdated else {
            return self.check_store_support();
        };

        let text = format!(
            "node {} is too old to {action}; upgrade or remove it first",
            node.display_name()
        );
        Err(RequestError::rpc(
            RequestErrorKind::FailedPrecondition,
            text,
        ))
    }
}

fn has_newer_syntax(spec: &ServiceSpec) -> bool {
    let names_internet = [AccessRule::AllowTo, AccessRule::PublishFrom]
        .iter()
        .filter_map(|rule| spec.labels.get(rule.label()))
        .any(|list| list.contains("internet"));

    // Older nodes never read the lists to audit.
    let (policy, _) = spec.access().split_audit();
    names_internet || listed_clients(&policy).any(|name| name.contains(['.', '/', '*']))
}
