//! A node's evidence of the policies that its kernel enforces.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::Hasher,
    sync::Arc,
    time::Duration,
};

use fnv::FnvHasher;
use overlay_dataplane::{
    AccessPolicy, DataPlane, FailedObject, NetNs, State, UpdateError, check_policy,
};
use serde::{Deserialize, Serialize};
use swarm_io::blocking;
use swarm_state::ServiceId;
use tokio::time::timeout;

use crate::untrusted_text::printable;

/// What a node answers when a manager asks for its policies.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum AppliedPolicies {
    /// A pass of the data plane has succeeded.
    Applied {
        /// The digests of its policies. A service appears more than once if its ports and workloads do not
        /// all have the same policy.
        digests: BTreeSet<(ServiceId, u64)>,
        /// The services that have a member whose other networks bypass `allow-to` and `publish-from`.
        bypassed: BTreeSet<ServiceId>,
    },
    /// The data plane has failed for this reason, so the kernel may have any earlier policy.
    Failed(String),
}

impl AppliedPolicies {
    /// Has the data plane make a pass, because having received a policy does not prove that it is in force.
    pub async fn read(data_plane: &DataPlane) -> Self {
        // A pass covers only the updates that precede it, so read the description first.
        let digests = data_plane.read(digests);
        let Ok(report) = timeout(PASS_TIMEOUT, data_plane.sync()).await else {
            return Self::Failed("it is paused or overloaded".to_owned());
        };

        let failure = report.failures.iter().find(|failure| {
            !matches!(
                failure.object,
                FailedObject::OtherProgram | FailedObject::Description | FailedObject::Policy(_)
            )
        });
        if let Some(failure) = failure {
            return Self::Failed(failure.to_string());
        }

        // The report learns of a new route only at the next periodic check, so look at the namespaces now.
        let members = data_plane.read(members);
        match blocking(move || find_bypassed(&members)).await {
            Ok(bypassed) => Self::Applied { digests, bypassed },
            Err(error) => Self::Failed(error.to_string()),
        }
    }

    pub(super) fn is_bypassed(&self, service: ServiceId) -> bool {
        matches!(self, Self::Applied { bypassed, .. } if bypassed.contains(&service))
    }

    /// Limits the size of an untrusted answer, and makes it printable.
    pub fn sanitize(&mut self) {
        match self {
            Self::Applied { digests, bypassed } if digests.len() + bypassed.len() > MAX_DIGESTS => {
                *self = Self::Failed("it reports too many policies".to_owned());
            }
            Self::Applied { .. } => {}
            Self::Failed(reason) => *reason = printable(reason, MAX_REASON_LEN),
        }
    }
}

/// A local workload that belongs to a service, and has a namespace.
struct Member {
    service: ServiceId,
    netns: Arc<NetNs>,
    policy: AccessPolicy,
}

fn members(state: &State) -> Vec<Member> {
    let services = BTreeMap::from_iter(state.services());
    let members = state.workloads().filter_map(|(_, workload)| {
        let service = workload.service.as_ref()?;
        Some(Member {
            service: service.as_str().parse().ok()?,
            netns: Arc::clone(workload.netns()?),
            policy: services.get(service)?.access.clone(),
        })
    });
    members.collect()
}

fn find_bypassed(members: &[Member]) -> Result<BTreeSet<ServiceId>, UpdateError> {
    let mut bypassed = BTreeSet::new();
    for member in members {
        match check_policy(&member.netns, &member.policy) {
            Err(UpdateError::PolicyBypassed { .. }) => {
                bypassed.insert(member.service);
            }
            result => result?,
        }
    }
    Ok(bypassed)
}

fn digests(state: &State) -> BTreeSet<(ServiceId, u64)> {
    let of_services = state.services().map(|(id, service)| (id, &service.access));
    let of_workloads = state
        .workloads()
        .filter_map(|(_, workload)| workload.service.as_ref().zip(workload.access.as_ref()));

    of_services
        .chain(of_workloads)
        .filter_map(|(id, policy)| Some((id.as_str().parse().ok()?, digest(policy))))
        .collect()
}

/// Hashes the wire format, which is the same on every platform.
pub(super) fn digest(policy: &AccessPolicy) -> u64 {
    let mut hasher = FnvHasher::default();
    hasher.write(&serde_json::to_vec(policy).expect("a policy consists of strings and flags"));
    hasher.finish()
}

/// Shorter than the leader's wait for the answer.
const PASS_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_DIGESTS: usize = 50_000;
const MAX_REASON_LEN: usize = 500;
