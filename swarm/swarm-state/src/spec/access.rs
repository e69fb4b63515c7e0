//! The labels that hold an [`AccessPolicy`].

use std::str::FromStr;

use overlay_lb::swarm::{AccessPolicy, AccessRule, AllowList, AllowListError, PolicyClient};

use super::{KeywordError, Labels, NetworkTarget, ServiceSpec, keywords};

keywords! {
    /// The value of the label `policy-mode`.
    PolicyMode {
        /// Connections that the policy does not allow are denied.
        Enforce = "enforce",
        /// Such connections are counted, but allowed.
        Audit = "audit",
    }

    /// The value of a network's label `policy-default`, which applies to members without `allow-from`.
    PolicyDefault {
        /// They admit everyone in their networks, as in Docker.
        Open = "open",
        /// They admit nobody, as with `allow-from=none`.
        Closed = "closed",
    }
}

/// Why a policy's labels were rejected.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum AccessLabelError {
    /// A list has a syntax error.
    #[error("label {}: {source}", rule.label())]
    List {
        rule: AccessRule,
        source: AllowListError,
    },
    /// A list to audit has a syntax error.
    #[error("label {}: {source}", rule.audit_label())]
    AuditList {
        rule: AccessRule,
        source: AllowListError,
    },
    /// The mode is unknown.
    #[error("label policy-mode: {0}")]
    Mode(KeywordError),
    /// The tasks use the host's network, where policies cannot tell them from other processes.
    #[error("a service on the host network cannot have an access policy; use the host's firewall")]
    HostNetwork,
    /// A name that depends on the server's stack is used outside a stack.
    #[error(
        "label allow-from: {name:?} works only for a service in a stack; write the client's full name, or STACK/*"
    )]
    NoStack { name: String },
}

impl PolicyMode {
    /// `docker service create --label allow-from=api --label policy-mode=audit …`
    pub const LABEL: &str = "policy-mode";
}

impl PolicyDefault {
    /// `docker network create -d overlay --label policy-default=closed …`
    pub const LABEL: &str = "policy-default";

    /// Whether a network with these labels is closed.
    pub fn is_closed(labels: &Labels) -> bool {
        labels
            .get(Self::LABEL)
            .is_some_and(|value| value == Self::Closed.as_str())
    }
}

/// Parses the policy in these labels.
///
/// # Errors
/// A label's value is malformed. [`LabelPlace::check`](super::LabelPlace::check) finds misspelled keys.
pub fn parse_access(labels: &Labels) -> Result<AccessPolicy, AccessLabelError> {
    let mut policy = AccessPolicy::default();
    policy.allow_from = list(labels, AccessRule::AllowFrom).transpose()?;
    policy.allow_to = list(labels, AccessRule::AllowTo).transpose()?;
    policy.publish_from = list(labels, AccessRule::PublishFrom).transpose()?;
    policy.audit_allow_from = audit_list(labels, AccessRule::AllowFrom).transpose()?;
    policy.audit_allow_to = audit_list(labels, AccessRule::AllowTo).transpose()?;
    policy.audit_publish_from = audit_list(labels, AccessRule::PublishFrom).transpose()?;
    policy.is_audit = mode(labels).map_err(AccessLabelError::Mode)? == PolicyMode::Audit;

    check_relative_names(labels, &policy)?;
    Ok(policy)
}

fn check_relative_names(labels: &Labels, policy: &AccessPolicy) -> Result<(), AccessLabelError> {
    if !labels.contains_key(ServiceSpec::STACK_LABEL)
        && let Some(name) = listed_clients(policy).find(|name| name.starts_with(['.', '/']))
    {
        let name = name.to_owned();
        return Err(AccessLabelError::NoStack { name });
    }
    Ok(())
}

/// The names of the clients in a policy.
pub(crate) fn listed_clients(policy: &AccessPolicy) -> impl Iterator<Item = &str> {
    policy
        .allow_from
        .iter()
        .chain(&policy.audit_allow_from)
        .flat_map(AllowList::entries)
        .map(|entry| entry.peer.as_str())
}

/// Replaces the labels of a policy.
pub fn set_access(labels: &mut Labels, policy: &AccessPolicy) {
    let values = [
        (
            AccessRule::AllowFrom.label(),
            policy.allow_from.as_ref().map(ToString::to_string),
        ),
        (
            AccessRule::AllowTo.label(),
            policy.allow_to.as_ref().map(ToString::to_string),
        ),
        (
            AccessRule::PublishFrom.label(),
            policy.publish_from.as_ref().map(ToString::to_string),
        ),
        (
            AccessRule::AllowFrom.audit_label(),
            policy.audit_allow_from.as_ref().map(ToString::to_string),
        ),
        (
            AccessRule::AllowTo.audit_label(),
            policy.audit_allow_to.as_ref().map(ToString::to_string),
        ),
        (
            AccessRule::PublishFrom.audit_label(),
            policy.audit_publish_from.as_ref().map(ToString::to_string),
        ),
        (
            PolicyMode::LABEL,
            policy.is_audit.then(|| PolicyMode::Audit.to_string()),
        ),
    ];

    for (key, value) in values {
        match value {
            Some(value) => labels.insert(key.to_owned(), value),
            None => labels.remove(key),
        };
    }
}

impl ServiceSpec {
    /// The policy in the service's labels, with client names as written there.
    ///
    /// Malformed labels, which no stored service has, allow nothing.
    pub fn access(&self) -> AccessPolicy {
        parse_access(&self.labels).unwrap_or_else(|_| AccessPolicy::closed())
    }

    /// The name of the stack that the service belongs to.
    pub fn stack(&self) -> Option<&String> {
        self.labels.get(Self::STACK_LABEL)
    }

    /// Whether the tasks run in their hosts' network, where they cannot have a policy.
    pub fn uses_host_network(&self) -> bool {
        self.task_networks().iter().any(NetworkTarget::is_host)
    }

    /// How the policies of other services see this one.
    pub fn as_client(&self) -> PolicyClient<'_> {
        PolicyClient::Service {
            name: &self.name,
            stack: self.stack().map(String::as_str),
        }
    }

    /// The label in which `docker stack deploy` stores the name of the stack.
    pub const STACK_LABEL: &str = "com.docker.stack.namespace";

    /// The full name that an entry of this service's `allow-from` stands for.
    pub(crate) fn client_name(&self, entry: &str) -> String {
        if let Some(stack) = self.stack()
            && entry == "./*"
        {
            return format!("{stack}/*");
        }

        self.client_in_stack(entry)
            .unwrap_or_else(|| entry.trim_start_matches('/').to_owned())
    }

    /// Like [`client_name`](Self::client_name), but `None` unless the entry is one service of this service's stack.
    pub(crate) fn client_in_stack(&self, entry: &str) -> Option<String> {
        if entry.starts_with('/')
            || PolicyClient::is_group(entry)
            || PolicyClient::Host.matches(entry)
        {
            return None;
        }

        let name = entry.trim_start_matches("./");
        Some(format!("{}_{name}", self.stack()?))
    }

    pub(crate) fn check_access(&self) -> Result<(), AccessLabelError> {
        if !parse_access(&self.labels)?.is_open() && self.uses_host_network() {
            return Err(AccessLabelError::HostNetwork);
        }
        Ok(())
    }
}

fn list<P>(labels: &Labels, rule: AccessRule) -> Option<Result<AllowList<P>, AccessLabelError>>
where
    AllowList<P>: FromStr<Err = AllowListError>,
{
    let parsed = labels.get(rule.label())?.parse();
    Some(parsed.map_err(|source| AccessLabelError::List { rule, source }))
}

fn audit_list<P>(
    labels: &Labels,
    rule: AccessRule,
) -> Option<Result<AllowList<P>, AccessLabelError>>
where
    AllowList<P>: FromStr<Err = AllowListError>,
{
    let parsed = labels.get(rule.audit_label())?.parse();
    Some(parsed.map_err(|source| AccessLabelError::AuditList { rule, source }))
}

fn mode(labels: &Labels) -> Result<PolicyMode, KeywordError> {
    labels
        .get(PolicyMode::LABEL)
        .map_or("", String::as_str)
        .parse()
}
