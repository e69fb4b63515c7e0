//! Recognises labels that were meant for the swarm, but would be ignored because of their spelling or
//! the object that they are on.

use std::net::IpAddr;

use ipnet::IpNet;

use super::shutdown_delay::{SHUTDOWN_DELAY_LABEL, parse_delay};
use super::{
    AllowList, FixedAddresses, LbPolicy, PolicyDefault, PolicyMode, PublishOn, ServiceSpec,
};

/// What a label is on, which decides whether it has an effect.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum LabelPlace {
    /// A service, where all of our labels work.
    Service,
    /// The containers of a service's tasks.
    Task,
    /// A standalone container, which can have an access policy.
    Container,
    /// An overlay network other than the ingress network, which can be closed.
    Network,
    /// Anything else, such as a node, secret, volume or image, or the swarm.
    Other,
}

/// Why a label would be ignored.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum IgnoredLabelError {
    /// The key resembles one of ours.
    #[error("label {key:?} would have no effect; did you mean {meant}?")]
    Misspelled { key: String, meant: &'static str },
    /// The key asks for a deny rule.
    #[error(
        "label {key:?} would have no effect, because there are no deny rules; list what is allowed in allow-from, allow-to or publish-from"
    )]
    DenyRule { key: String },
    /// The label does not work on this kind of object.
    #[error(
        "label {key:?} would have no effect here; {meant} is a label of services (deploy.labels in a stack file)"
    )]
    Misplaced { key: String, meant: &'static str },
    /// The label that closes a network is on something else.
    #[error(
        "label {key:?} would have no effect here; policy-default is a label of overlay networks other than ingress"
    )]
    NotOnNetwork { key: String },
    /// The label that closes a network has an unknown value.
    #[error("label policy-default must be closed or open")]
    UnknownDefault,
    /// The shutdown delay is malformed or too long.
    #[error("label shutdown-delay must be a duration of at most 1h, such as 20s or 1m30s")]
    InvalidDelay,
}

impl LabelPlace {
    /// Checks that a label either works in this place, or belongs to another program.
    ///
    /// # Errors
    /// The label looks like one of ours, but would be ignored.
    pub fn check(self, key: &str, value: &str) -> Result<(), IgnoredLabelError> {
        let word = letters_of(key);
        let key = key.chars().take(MAX_KEY_LEN).collect::<String>();
        if is_compound(&word, DENY, FROM) || is_compound(&word, DENY, TO) {
            return Err(IgnoredLabelError::DenyRule { key });
        }

        // In `allow:from`, the colon is a typing error and not the start of a value.
        let whole = letters_of(&key.replace([':', '='], "-"));
        let Some(meant) = meant_label(&word, value).or_else(|| meant_label(&whole, value)) else {
            return Ok(());
        };

        let is_for_network = meant == PolicyDefault::LABEL;
        if is_for_network && self != Self::Network {
            return Err(IgnoredLabelError::NotOnNetwork { key });
        }

        let works_here = match self {
            Self::Service => true,
            Self::Container => POLICY_LABELS.contains(&meant),
            Self::Network => is_for_network,
            Self::Task | Self::Other => false,
        };
        if !works_here {
            return Err(IgnoredLabelError::Misplaced { key, meant });
        }
        if key != meant {
            return Err(IgnoredLabelError::Misspelled { key, meant });
        }
        if is_for_network && (value.is_empty() || value.parse::<PolicyDefault>().is_err()) {
            return Err(IgnoredLabelError::UnknownDefault);
        }
        if meant == SHUTDOWN_DELAY_LABEL && parse_delay(value).is_none() {
            return Err(IgnoredLabelError::InvalidDelay);
        }
        Ok(())
    }
}

/// Whether this is exactly the key of one of our labels, which Docker does not know.
pub fn is_own_label(key: &str) -> bool {
    POLICY_LABELS.contains(&key) || OTHER_LABELS.contains(&key)
}

/// Reduces a key to lower-case letters, without any namespace that could stand for the swarm. Other
/// namespaces stay, so that `traefik.allow-from` resembles nothing of ours.
fn letters_of(key: &str) -> String {
    // In `--label "allow-from: api"`, the value ends up in the key.
    let key: String = key
        .chars()
        .take(MAX_KEY_LEN)
        .take_while(|c| !matches!(c, ':' | '='))
        .collect();

    key.to_ascii_lowercase()
        .split(|c: char| !c.is_ascii_alphabetic())
        .skip_while(|part| part.is_empty() || NAMESPACES.contains(part))
        .collect()
}

fn meant_label(word: &str, value: &str) -> Option<&'static str> {
    POLICY_LABELS.into_iter().chain(OTHER_LABELS).find(|label| {
        let own = label.replace('-', "");
        let is_similar = strsim::osa_distance(word, &own) <= 1 || is_synonym(word, label);
        word == own || (is_similar && suits(value, label))
    })
}

fn is_synonym(word: &str, label: &str) -> bool {
    // People put "audit" anywhere in the key, or write it in place of "allow".
    if let Some(list) = label.strip_prefix("audit-") {
        let rest = word.replacen("audited", "", 1).replacen("audit", "", 1);
        return rest != word
            && (is_synonym(&rest, list) || is_synonym(&format!("allow{rest}"), list));
    }

    let rule = word
        .trim_start_matches("access")
        .trim_start_matches("policy");

    match label {
        "allow-from" => is_compound(rule, ALLOW, FROM),
        "allow-to" => is_compound(rule, ALLOW, TO),
        "publish-from" => is_compound(rule, PUBLISH, FROM),
        PublishOn::LABEL => is_compound(word, PUBLISH, &["on", "interface", "address"]),
        PolicyMode::LABEL => {
            ["policy", "accesspolicy", "accesspolicymode", "accessmode"].contains(&word)
        }
        PolicyDefault::LABEL => {
            is_compound(
                rule,
                &["default"],
                &["policy", "access", "deny", "closed", "allowfrom"],
            ) || is_compound(word, &["deny", "closed"], &["default", "bydefault"])
                || ["policy", "accesspolicy", "accessdefault", "closed"].contains(&word)
        }
        LbPolicy::LABEL => is_compound(
            word,
            &["lb", "loadbalancer", "loadbalancing"],
            &["", "policy", "mode"],
        ),
        FixedAddresses::VIRTUAL_IP_LABEL => {
            ["vip", "virtualaddress", "virtualipaddress"].contains(&word)
        }
        FixedAddresses::TASKS_LABEL => {
            is_compound(word, &["task", "tasks"], &["address", "addrs", "ip", "ips"])
        }
        _ => false,
    }
}

/// Whether the value could be meant for our label. This tells a typing error from another program's
/// `db-policy=daily` or `published-on=2025-01-31`.
fn suits(value: &str, label: &str) -> bool {
    let has_address = value
        .split([',', '-', '/', ' '])
        .any(|part| part.parse::<IpAddr>().is_ok());

    match label {
        PublishOn::LABEL => has_address || !value.starts_with(|c: char| c.is_ascii_digit()),
        "audit-allow-from" => value.is_empty() || value.parse::<AllowList<String>>().is_ok(),
        "audit-allow-to" => value.is_empty() || value.parse::<AllowList<IpNet>>().is_ok(),
        PolicyMode::LABEL => value.eq_ignore_ascii_case("audit"),
        PolicyDefault::LABEL => ["", "closed", "close", "deny", "none", "true"]
            .iter()
            .any(|word| value.eq_ignore_ascii_case(word)),
        LbPolicy::LABEL => !value.is_empty() && value.parse::<LbPolicy>().is_ok(),
        FixedAddresses::VIRTUAL_IP_LABEL | FixedAddresses::TASKS_LABEL => has_address,
        _ => true,
    }
}

fn is_compound(word: &str, starts: &[&str], ends: &[&str]) -> bool {
    starts
        .iter()
        .filter_map(|start| word.strip_prefix(start))
        .any(|end| ends.contains(&end))
}

/// The labels that make up an access policy.
const POLICY_LABELS: [&str; 7] = [
    "allow-from",
    "allow-to",
    "publish-from",
    "audit-allow-from",
    "audit-allow-to",
    "audit-publish-from",
    PolicyMode::LABEL,
];
const OTHER_LABELS: [&str; 8] = [
    SHUTDOWN_DELAY_LABEL,
    PolicyDefault::LABEL,
    PublishOn::LABEL,
    LbPolicy::LABEL,
    FixedAddresses::VIRTUAL_IP_LABEL,
    FixedAddresses::TASKS_LABEL,
    ServiceSpec::ATTACHABLE_LABEL,
    "loopback-only",
];

const NAMESPACES: &[&str] = &[
    "bin", "com", "deploy", "docker", "io", "labels", "network", "overlay", "service", "swarm", "x",
];
const ALLOW: &[&str] = &["allow", "allowed", "allows", "accept", "permit", "only"];
const DENY: &[&str] = &["deny", "denied", "disallow", "block", "blocked", "reject"];
const PUBLISH: &[&str] = &["publish", "published", "publishing", "expose"];
const FROM: &[&str] = &["from", "ingress", "inbound"];
const TO: &[&str] = &["to", "egress", "outbound"];

/// Only this many characters of a key are compared, which bounds the cost.
const MAX_KEY_LEN: usize = 64;
