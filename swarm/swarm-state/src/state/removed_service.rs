//! What remains of a removed service until its last task has exited.

use serde::{Deserialize, Serialize};

use crate::object::VirtualIp;
use crate::spec::{AccessPolicy, EndpointMode, Labels, NetworkTarget};

/// The parts of a service that its stopping tasks and their clients still depend on.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct RemovedService {
    pub(crate) name: String,
    pub(crate) labels: Labels,
    /// The policy as it was resolved at the time of the removal.
    pub(crate) access: AccessPolicy,
    pub(crate) mode: EndpointMode,
    pub(crate) networks: Vec<NetworkTarget>,
    /// The VIPs at the time of the removal. `State::remaining_vips` returns those that it still holds.
    pub(crate) virtual_ips: Vec<VirtualIp>,
}
