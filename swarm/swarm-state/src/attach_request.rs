//! A node's request to attach a workload to a network.

use std::net::IpAddr;

use overlay_core::MacAddr;
use serde::{Deserialize, Serialize};

use crate::object::AttachmentGrant;
use crate::spec::PolicyClient;
use crate::{RequestError, RequestErrorKind, TaskId};

/// A request for one attachment, sent in
/// [`Operation::UpdateAttachments`](crate::Operation::UpdateAttachments).
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct AttachRequest {
    /// A new id, or the id of one of the node's reservations, whose addresses the workload then takes
    /// over. Repeating the request for an existing attachment has no effect unless `is_running` is set.
    pub id: TaskId,
    /// Name or id of an attachable network.
    pub network: String,
    /// Identifies the workload on its node, in at most 256 bytes. An owner that attaches to the same
    /// network again receives its previous addresses, unless they have been reassigned in the meantime.
    pub owner: String,
    /// The workload's DNS name.
    pub name: String,
    /// Up to 64 additional DNS names.
    pub aliases: Vec<String>,
    /// Skips aliases that belong to a service instead of rejecting the request.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub aliases_are_optional: bool,
    /// Requested addresses, at most one of each IP version.
    pub addresses: Vec<IpAddr>,
    /// The requested MAC address.
    pub mac: Option<MacAddr>,
    /// Name or id of the service that it joins.
    pub service: Option<String>,
    /// An attachment of the node that is removed if this request succeeds.
    pub replaces: Option<TaskId>,
    /// Set if the node has already started the workload on the addresses of `id` because there was no
    /// leader. It is too late to reject the request, so only conflicting names and memberships are
    /// dropped.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_running: bool,
}

impl AttachmentGrant {
    /// Whether the attachment exposes its network to its node's host.
    pub fn is_for_host(&self) -> bool {
        self.owner == AttachRequest::HOST_OWNER
    }
}

impl AttachRequest {
    /// The maximum number of requests, and of ids to detach, in one operation.
    pub const MAX_PER_OPERATION: usize = 32;

    /// The owner of the attachments through which a node's host reaches networks.
    pub const HOST_OWNER: &str = "swarm:host";
    /// The name of those attachments. No service can have it.
    pub const HOST_NAME: &str = PolicyClient::Host.name();

    /// Whether the request is on behalf of the node's host and asks only for addresses.
    #[must_use]
    pub fn is_for_host(&self) -> bool {
        self.owner == Self::HOST_OWNER
            && self.name == Self::HOST_NAME
            && self.aliases.is_empty()
            && self.service.is_none()
    }

    /// A request without options. The owner is the name.
    pub fn new(id: TaskId, name: &str, network: impl Into<String>) -> Self {
        Self {
            id,
            network: network.into(),
            owner: name.to_owned(),
            name: name.to_owned(),
            aliases: Vec::new(),
            aliases_are_optional: false,
            addresses: Vec::new(),
            mac: None,
            service: None,
            replaces: None,
            is_running: false,
        }
    }

    /// Checks everything that does not depend on the state. This also limits the request's size.
    ///
    /// # Errors
    ///
    /// A field is too long or malformed.
    pub fn check(&self) -> Result<(), RequestError> {
        if self.aliases.len() > MAX_ALIASES {
            let count = self.aliases.len();
            return Err(invalid(format!(
                "{count} aliases are too many; the limit is {MAX_ALIASES}"
            )));
        }
        for name in self.names() {
            check_dns_name(name)?;
        }

        check_text("owner", &self.owner)?;
        check_text("network", &self.network)?;
        if let Some(service) = &self.service {
            check_text("service", service)?;
        }

        let ipv4_count = self
            .addresses
            .iter()
            .filter(|address| address.is_ipv4())
            .count();
        if ipv4_count > 1 || self.addresses.len() - ipv4_count > 1 {
            return Err(invalid(
                "an attachment has at most one IPv4 and one IPv6 address".to_owned(),
            ));
        }
        if let Some(mac) = self.mac
            && (mac.is_multicast() || mac == MacAddr::ZERO)
        {
            return Err(invalid(format!("{mac} is not a unicast MAC address")));
        }

        Ok(())
    }

    /// Whether the managers have recorded this request in `attachment`.
    pub fn is_confirmed_by(&self, attachment: &AttachmentGrant) -> bool {
        attachment.is_active()
            && attachment.owner == self.owner
            && self.names().eq(&attachment.requested_names)
    }

    /// Whether `attachment` has all addresses that this request specifies, including the MAC address.
    pub(crate) fn fits_addresses_of(&self, attachment: &AttachmentGrant) -> bool {
        let interface = &attachment.interface;
        let has_addresses = self.addresses.iter().all(|addr| {
            interface
                .addresses
                .iter()
                .any(|address| address.addr() == *addr)
        });
        has_addresses && self.mac.is_none_or(|mac| mac == interface.mac)
    }

    /// The name and the aliases.
    pub(crate) fn names(&self) -> impl Iterator<Item = &String> {
        std::iter::once(&self.name).chain(&self.aliases)
    }
}

/// Accepts any valid container name, even though a label of more than 63 bytes cannot be looked up in
/// DNS.
fn check_dns_name(name: &str) -> Result<(), RequestError> {
    let has_valid_bytes = name
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    let has_valid_start = name.starts_with(|first: char| first.is_ascii_alphanumeric());
    if has_valid_bytes && has_valid_start && name.len() <= MAX_NAME_LEN {
        return Ok(());
    }

    Err(invalid(format!(
        "{name:?} is not a valid name: use 1 to {MAX_NAME_LEN} letters, digits, '-', '_' and '.', \
         and begin with a letter or digit",
        name = name.chars().take(64).collect::<String>()
    )))
}

/// Rejects control characters, because these strings end up in terminals.
fn check_text(field: &str, text: &str) -> Result<(), RequestError> {
    if (1..=MAX_TEXT_LEN).contains(&text.len()) && !text.contains(char::is_control) {
        return Ok(());
    }

    Err(invalid(format!(
        "the {field} of an attachment must have 1 to {MAX_TEXT_LEN} bytes and no control characters"
    )))
}

fn invalid(text: String) -> RequestError {
    RequestError::new(RequestErrorKind::InvalidArgument, text)
}

const MAX_ALIASES: usize = 64;
/// The maximum length of a DNS name.
const MAX_NAME_LEN: usize = 253;
const MAX_TEXT_LEN: usize = 256;
