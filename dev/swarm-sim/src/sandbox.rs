//! The workloads that users attach.

use std::net::IpAddr;

use swarm_state::object::AttachmentReport;
use swarm_state::worker::attachments::AttachmentSettings;

/// A network namespace, and how its owner wants it attached.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Sandbox {
    /// Tells the namespaces of one owner apart.
    pub device: u8,
    /// Can change in place. Odd numbers stand for an `allow-from`, which the managers are told about.
    pub policy: u8,
    /// A static address.
    pub address: Option<IpAddr>,
    /// Makes the attempt fail.
    pub flaw: Option<Flaw>,
}

/// Who rejects a [`Sandbox`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Flaw {
    /// Its own node, before anything is allocated.
    Invalid,
    /// The managers, because it joins a service that does not exist.
    Refused,
    /// The kernel, at the last step.
    Unconnectable,
}

impl AttachmentSettings for Sandbox {
    fn can_become(&self, wanted: &Self) -> bool {
        (self.device, self.address) == (wanted.device, wanted.address)
            && wanted.flaw != Some(Flaw::Refused)
    }

    fn report(&self) -> AttachmentReport {
        AttachmentReport {
            has_allow_from: self.policy % 2 == 1,
            ..AttachmentReport::default()
        }
    }
}
