//! The label that selects how a service distributes connections among its tasks.

use overlay_lb::swarm::ServicePolicy;

use super::{EndpointMode, KeywordError, ServiceSpec, keywords};

keywords! {
    /// How the VIPs and published ports of a service distribute connections.
    ///
    /// The Docker CLI has no option for it, so it is the service label [`LbPolicy::LABEL`].
    LbPolicy {
        /// Each connection is balanced independently.
        PerConnection = "per-connection",
        /// All connections from one address reach the same task, through every node.
        ClientAddress = "client-address",
        /// Connections go to ready tasks on the same node, if there are any.
        PreferLocal = "prefer-local",
    }
}

/// Why a service cannot have the policy in its label.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum LbPolicyError {
    /// The label's value is not a known policy.
    #[error("label lb-policy: {0}")]
    Unknown(KeywordError),
    /// With `dnsrr` there is no load balancer, because clients pick a task themselves.
    #[error(
        "label lb-policy: {policy} needs the endpoint mode vip; with dnsrr, clients select a task themselves"
    )]
    NoLoadBalancer { policy: LbPolicy },
    /// More replicas would need a larger hash table, and resizing it would remap nearly all clients.
    #[error(
        "label lb-policy: client-address supports at most {MAX_REPLICAS} replicas, not {replicas}; use fewer, or remove the label"
    )]
    TooManyReplicas { replicas: u64 },
    /// Each port has a table of its own in the kernel of every node.
    #[error(
        "label lb-policy: client-address supports at most {MAX_PORTS} ports in the routing mesh, not {ports}; publish fewer, or use mode=host"
    )]
    TooManyPorts { ports: usize },
}

impl LbPolicy {
    /// `docker service create --label lb-policy=client-address -p 8080:80 …`
    pub const LABEL: &str = "lb-policy";

    /// The value of a service's label.
    ///
    /// The label's value is unknown, or the policy does not support this service's configuration.
    pub fn of_service(spec: &ServiceSpec) -> Result<Self, LbPolicyError> {
        let Some(label) = spec.labels.get(Self::LABEL) else {
            return Ok(Self::default());
        };

        let policy = label.parse().map_err(LbPolicyError::Unknown)?;
        if policy != Self::PerConnection && spec.endpoint().mode() != EndpointMode::Vip {
            return Err(LbPolicyError::NoLoadBalancer { policy });
        }
        if policy == Self::ClientAddress {
            check_affinity(spec)?;
        }
        Ok(policy)
    }
}

impl From<LbPolicy> for ServicePolicy {
    fn from(policy: LbPolicy) -> Self {
        match policy {
            LbPolicy::PerConnection => Self::PerConnection,
            LbPolicy::ClientAddress => Self::ClientAddress,
            LbPolicy::PreferLocal => Self::PreferLocal,
        }
    }
}

impl From<ServicePolicy> for LbPolicy {
    fn from(policy: ServicePolicy) -> Self {
        match policy {
            ServicePolicy::PerConnection => Self::PerConnection,
            ServicePolicy::ClientAddress => Self::ClientAddress,
            ServicePolicy::PreferLocal => Self::PreferLocal,
        }
    }
}

fn check_affinity(spec: &ServiceSpec) -> Result<(), LbPolicyError> {
    let endpoint = spec.endpoint();
    let replicas = spec.replicas().unwrap_or(0);
    if replicas > MAX_REPLICAS {
        return Err(LbPolicyError::TooManyReplicas { replicas });
    }

    let ports = endpoint.ingress_ports().count();
    if ports > MAX_PORTS {
        return Err(LbPolicyError::TooManyPorts { ports });
    }

    Ok(())
}

/// The Maglev table of `overlay-lb` keeps its length of 1,024 slots for up to 512 ready tasks.
const MAX_REPLICAS: u64 = 500;
/// With 1,024 slots for each port and IP version, a service has up to 65,536 map elements.
const MAX_PORTS: usize = 32;
