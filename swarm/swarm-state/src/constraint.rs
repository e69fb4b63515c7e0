//! Placement constraints: `node.labels.zone==a`.

use ipnet::IpNet;

use crate::object::Node;

/// A condition that a node must meet to run a service's tasks.
///
/// ```
/// assert!(swarm_state::reconcile::parse_constraint("node.role == manager").is_ok());
/// assert!(swarm_state::reconcile::parse_constraint("node.role").is_err());
/// ```
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Constraint {
    key: String,
    equal: bool,
    value: String,
}

/// Why a constraint cannot be parsed. The messages match Docker's.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum ConstraintError {
    #[error("constraint expected one operator from ==, !=")]
    Operator { text: String },
    #[error("key '{key}' is invalid")]
    Key { key: String },
    #[error("value '{value}' is invalid")]
    Value { value: String },
}

/// Parses `key==value` or `key!=value`.
///
/// # Errors
///
/// The operator is missing, or the key or value is invalid.
pub fn parse_constraint(text: &str) -> Result<Constraint, ConstraintError> {
    // If the text contains both operators, the first one separates key and value.
    let (key, equal, value) = match (text.split_once("=="), text.split_once("!=")) {
        (Some((key, value)), Some((other_key, _))) if key.len() < other_key.len() => {
            (key, true, value)
        }
        (_, Some((key, value))) => (key, false, value),
        (Some((key, value)), None) => (key, true, value),
        (None, None) => {
            return Err(ConstraintError::Operator {
                text: text.to_owned(),
            });
        }
    };

    let key = key.trim();
    let has_valid_characters = key
        .bytes()
        .all(|b| b.is_ascii_alphanumeric() || b"-_./".contains(&b));
    if key.is_empty() || !has_valid_characters {
        return Err(ConstraintError::Key {
            key: key.to_owned(),
        });
    }

    let value = value.trim();
    if value.is_empty() || value.contains("==") || value.contains("!=") {
        return Err(ConstraintError::Value {
            value: value.to_owned(),
        });
    }

    Ok(Constraint {
        key: key.to_owned(),
        equal,
        value: value.to_owned(),
    })
}

impl Constraint {
    /// Whether the node meets the constraint. No node meets one with an unknown key.
    pub fn admits(&self, node: &Node) -> bool {
        let description = &node.description;
        match self.key.to_ascii_lowercase().as_str() {
            "node.id" => self.matches(node.id.as_str()),
            "node.hostname" if self.equal => node.owns_hostname(&self.value),
            "node.hostname" => self.matches(&description.hostname),
            "node.role" => self.matches(node.spec.role.as_str()),
            "node.platform.os" => self.matches(&description.platform.os),
            "node.platform.arch" => self.matches(&description.platform.architecture),
            "node.ip" => self.has_address(node) == Some(self.equal),
            // Pass the key in its original case, because label names are case-sensitive.
            _ => label(node, &self.key).is_some_and(|label| self.matches(label)),
        }
    }

    fn matches(&self, value: &str) -> bool {
        value.eq_ignore_ascii_case(&self.value) == self.equal
    }

    /// Returns `None` if the value is malformed. As in Docker, no node then meets the constraint, even with `!=`.
    fn has_address(&self, node: &Node) -> Option<bool> {
        let net: IpNet = match self.value.parse::<std::net::IpAddr>() {
            Ok(addr) => addr.into(),
            Err(_) => self.value.parse().ok()?,
        };
        Some(node.status.addr.is_some_and(|addr| net.contains(&addr)))
    }
}

/// Looks up `node.labels.x` or `engine.labels.x`. Returns an empty string if the node lacks the label,
/// and `None` for any other key. As in Docker, only the label's name is case-sensitive.
pub(crate) fn label<'a>(node: &'a Node, key: &str) -> Option<&'a str> {
    let (labels, name) = if let Some(name) = strip_prefix_ignore_case(key, "node.labels.") {
        (&node.spec.labels, name)
    } else {
        let name = strip_prefix_ignore_case(key, "engine.labels.")?;
        (&node.description.engine.labels, name)
    };
    Some(labels.get(name).map_or("", String::as_str))
}

fn strip_prefix_ignore_case<'a>(text: &'a str, prefix: &str) -> Option<&'a str> {
    let (start, rest) = text.split_at_checked(prefix.len())?;
    start.eq_ignore_ascii_case(prefix).then_some(rest)
}

/// Whether the node meets all constraints.
pub(crate) fn meets_constraints(node: &Node, constraints: &[String]) -> bool {
    constraints
        .iter()
        .all(|text| parse_constraint(text).is_ok_and(|constraint| constraint.admits(node)))
}
