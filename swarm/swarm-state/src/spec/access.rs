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
    /// A key looks like a misspelled policy label. Ignoring it would leave the service open.
    #[error("label {key:?} would have no effect; did you mean {}?", rule.label())]
    Misspelled { key: String, rule: AccessRule },
    /// A policy label is on the containers, as happens when a stack file has it under `labels` instead
    /// of `deploy.labels`.
    #[error(
        "{key} must be a label of the service, not of its containers; use --label, or deploy.labels in a stack file"
    )]
    OnContainers { key: String },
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
/// A label's value is malformed, or its key looks like a typo.
pub fn parse_access(labels: &Labels) -> Result<AccessPolicy, AccessLabelError> {
    Ok(parse_without_audit(labels)?.with_audit(parse_audit(labels)?))
}

fn parse_audit(labels: &Labels) -> Result<AccessPolicy, AccessLabelError> {
    let mut lists = AccessPolicy::default();
    lists.allow_from = audit_list(labels, AccessRule::AllowFrom).transpose()?;
    lists.allow_to = audit_list(labels, AccessRule::AllowTo).transpose()?;
    lists.publish_from = audit_list(labels, AccessRule::PublishFrom).transpose()?;
    check_relative_names(labels, &lists)?;
    Ok(lists)
}

/// Parses the labels that managers of all versions know, which alone may decide whether a log entry is applied.
fn parse_without_audit(labels: &Labels) -> Result<AccessPolicy, AccessLabelError> {
    for key in labels.keys() {
        if let Some(rule) = meant_rule(key).filter(|rule| rule.label() != key) {
            let key = key.clone();
            return Err(AccessLabelError::Misspelled { key, rule });
        }
    }

    let mut policy = AccessPolicy::default();
    policy.allow_from = list(labels, AccessRule::AllowFrom).transpose()?;
    policy.allow_to = list(labels, AccessRule::AllowTo).transpose()?;
    policy.publish_from = list(labels, AccessRule::PublishFrom).transpose()?;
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
    /// An older manager may have stored a label without validating it, so a malformed list allows
    /// nothing.
    pub fn access(&self) -> AccessPolicy {
        let labels = &self.labels;

        let mut policy = AccessPolicy::default();
        policy.allow_from = list(labels, AccessRule::AllowFrom).map(Result::unwrap_or_default);
        policy.allow_to = list(labels, AccessRule::AllowTo).map(Result::unwrap_or_default);
        policy.publish_from = list(labels, AccessRule::PublishFrom).map(Result::unwrap_or_default);
        policy.audit_allow_from =
            audit_list(labels, AccessRule::AllowFrom).map(Result::unwrap_or_default);
        policy.audit_allow_to =
            audit_list(labels, AccessRule::AllowTo).map(Result::unwrap_or_default);
        policy.audit_publish_from =
            audit_list(labels, AccessRule::PublishFrom).map(Result::unwrap_or_default);
        policy.is_audit = mode(labels) == Ok(PolicyMode::Audit);
        policy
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

    /// The full name of the service `name` in this service's stack, or `None` outside a stack.
    pub(crate) fn name_in_stack(&self, name: &str) -> Option<String> {
        Some(format!("{}_{name}", self.stack()?))
    }

    /// Returns the name to use for `client` in this service's `allow-from`. A client in the same stack is named without
    /// the prefix, so that the stack file can be deployed under any name.
    pub(crate) fn name_for_policy<'n>(&self, client: &'n str) -> &'n str {
        let short = self
            .name_in_stack("")
            .and_then(|prefix| client.strip_prefix(&prefix));

        // Without its prefix, the name might no longer parse as a single entry. Keep the full name in that case.
        let is_name = |text: &&str| {
            text.parse::<AllowList<String>>()
                .is_ok_and(|list| list.entries().len() == 1)
        };
        short.filter(is_name).unwrap_or(client)
    }

    /// Checks the `audit-` labels, before the proposal.
    pub(crate) fn check_audit(&self) -> Result<(), AccessLabelError> {
        let lists = parse_audit(&self.labels)?;
        if !lists.is_open() && self.uses_host_network() {
            return Err(AccessLabelError::HostNetwork);
        }
        Ok(())
    }

    pub(crate) fn check_access(&self) -> Result<(), AccessLabelError> {
        let policy = parse_without_audit(&self.labels)?;
        if !policy.is_open() && self.uses_host_network() {
            return Err(AccessLabelError::HostNetwork);
        }

        // Policy labels have no effect on containers, so reject them there unless the service has them too.
        match self
            .task_template
            .container_spec
            .iter()
            .flat_map(|container| container.labels.keys())
            .find(|key| meant_rule(key).is_some() && !self.labels.contains_key(*key))
        {
            Some(key) => Err(AccessLabelError::OnContainers { key: key.clone() }),
            None => Ok(()),
        }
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

/// Returns the rule whose label is at most one typo away from this key, ignoring case.
///
/// This decides whether a log entry is applied, so it must stay as older managers have it. Further
/// spellings belong in [`LabelPlace::check`](super::LabelPlace::check).
fn meant_rule(key: &str) -> Option<AccessRule> {
    let key = key.trim().to_ascii_lowercase();

    // Compare the lengths first, which avoids computing the edit distance for very long keys.
    AccessRule::ALL.into_iter().find(|rule| {
        key.len().abs_diff(rule.label().len()) <= MAX_CHARACTER_LEN
            && strsim::osa_distance(&key, rule.label()) <= 1
    })
}

/// The longest UTF-8 character. A single typo can add several bytes, as when a word processor turns a
/// hyphen into a dash.
const MAX_CHARACTER_LEN: usize = 4;
