//! The ends of a connection.

use ipnet::IpNet;

use crate::{ServiceId, WorkloadId};

/// The client or the server of [`Connections`](crate::Connections).
#[derive(Clone, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "snake_case"))]
pub enum Peer {
    /// Any member of a service.
    Service(ServiceId),
    /// A workload that belongs to no service.
    Workload(WorkloadId),
    /// An address that does not belong to a workload. After 64 such addresses, the rest are
    /// aggregated as `0.0.0.0/0` or `::/0`.
    Address(IpNet),
}

impl Peer {
    pub(crate) fn of(workload: &WorkloadId, service: Option<&ServiceId>) -> Self {
        match service {
            Some(service) => Self::Service(service.clone()),
            None => Self::Workload(workload.clone()),
        }
    }
}
