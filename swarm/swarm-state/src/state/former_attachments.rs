//! Remembers the addresses of removed attachments, so that a returning owner can have them back.

use std::collections::VecDeque;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::object::AttachmentGrant;
use crate::{NetworkId, NodeId};

/// The last [`MAX_ENTRIES`] removed attachments, oldest first. Their addresses are not reserved.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct FormerAttachments(VecDeque<FormerAttachment>);

#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct FormerAttachment {
    node: NodeId,
    network: NetworkId,
    owner: String,
    pub(crate) addresses: Vec<IpAddr>,
    /// The release sequence of the addresses' quarantine.
    pub(crate) release_seq: u64,
}

impl FormerAttachments {
    pub(crate) fn insert(&mut self, former: FormerAttachment) {
        self.0
            .retain(|known| !known.is_of(former.node, former.network, &former.owner));
        if self.0.len() >= MAX_ENTRIES {
            self.0.pop_front();
        }
        self.0.push_back(former);
    }

    pub(crate) fn find(
        &self,
        node: NodeId,
        network: NetworkId,
        owner: &str,
    ) -> Option<&FormerAttachment> {
        self.0
            .iter()
            .find(|known| known.is_of(node, network, owner))
    }
}

impl FormerAttachment {
    pub(crate) fn new(attachment: &AttachmentGrant, release_seq: u64) -> Self {
        let addresses = attachment.interface.addresses.iter();
        Self {
            node: attachment.node_id,
            network: attachment.interface.network_id,
            owner: attachment.owner.clone(),
            addresses: addresses.map(|address| address.addr()).collect(),
            release_seq,
        }
    }

    pub(crate) fn is_of(&self, node: NodeId, network: NetworkId, owner: &str) -> bool {
        self.node == node && self.network == network && self.owner == owner
    }
}

const MAX_ENTRIES: usize = 1024;
