//! Invariants, which always hold, and the desired state, which the cluster reaches some time after
//! the last fault.

mod attachments;
mod handover;
mod settled;
mod state;
mod table;

use std::net::IpAddr;
use std::time::Duration;

use overlay_gossip::Phase;
use swarm_state::object::TaskState;
use swarm_state::{ConfigId, NetworkId, TaskId};

use crate::{NodeIndex, Sandbox};

pub(crate) use attachments::AttachmentCheck;
pub use settled::Unsettled;
pub(crate) use settled::find_unsettled;
pub(crate) use state::{Applied, StateCheck};
pub(crate) use table::TableCheck;

/// A violated invariant.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum Violation {
    /// A committed entry was replaced by another one.
    #[error("entry {index} of the log differs on {node}")]
    EntryChanged { index: u64, node: NodeIndex },
    /// The same command had another result.
    #[error("entry {index} of the log has a different result on {node}")]
    ReplyDiffers { index: u64, node: NodeIndex },
    /// An entry was applied twice.
    #[error("{node} applied entry {index} after entry {last}")]
    Order {
        index: u64,
        last: u64,
        node: NodeIndex,
    },
    /// The log of a leader lacks a committed entry.
    #[error("{node} leads in term {term} without the committed entry {index}")]
    EntryLost {
        index: u64,
        term: u64,
        node: NodeIndex,
    },
    #[error("{first} and {second} both lead in term {term}")]
    TwoLeaders {
        first: NodeIndex,
        second: NodeIndex,
        term: u64,
    },
    /// A quorum of the managers works, but a command is not applied in time.
    #[error("{node} has not committed a command within {limit:?}")]
    NoCommit { node: NodeIndex, limit: Duration },
    #[error("{node} still leads, although it cannot write and the others can")]
    LeaderCannotWrite { node: NodeIndex },
    #[error("slow disks have caused {elections} elections")]
    LeadershipBounces { elections: u64 },
    #[error("the state of task {task} decreases from {from} to {to}")]
    TaskStateDecreased {
        task: TaskId,
        from: TaskState,
        to: TaskState,
    },
    /// An update or a drain with `start-first` leaves a slot without a task that serves.
    #[error("task {task} is stopped although {reason}")]
    StoppedEarly { task: TaskId, reason: &'static str },
    /// Two objects of the state have the same address.
    #[error("{address} in network {network} is allocated to {first} and to {second}")]
    AddressAllocatedTwice {
        network: NetworkId,
        address: IpAddr,
        first: String,
        second: String,
    },
    /// The allocator's data are inconsistent.
    #[error("the address allocator is inconsistent: {reason}")]
    Allocator { reason: String },
    /// Two processes have the same address.
    #[error("{address} in network {network} is used by {first} and by {second}")]
    AddressUsedTwice {
        network: NetworkId,
        address: IpAddr,
        first: TaskId,
        second: TaskId,
    },
    #[error("endpoint {task} of network {network} reappears on {node} as {phase}")]
    EndpointReappeared {
        node: NodeIndex,
        network: String,
        task: String,
        phase: Phase,
    },
    #[error("endpoint {task} of network {network} goes from phase {from} to {to} on {node}")]
    PhaseDecreased {
        node: NodeIndex,
        network: String,
        task: String,
        from: Phase,
        to: Phase,
    },
    #[error("endpoint {task} of network {network} goes from version {from} to {to} on {node}")]
    VersionDecreased {
        node: NodeIndex,
        network: String,
        task: String,
        from: u64,
        to: u64,
    },
    /// A read returned an older state than a client had seen before it began.
    #[error(
        "a read through {node} returns entry {seen}, although entry {expected} was confirmed before"
    )]
    StaleRead {
        node: NodeIndex,
        seen: u64,
        expected: u64,
    },
    #[error("the confirmed config {config} does not exist any more")]
    WriteLost { config: ConfigId },
    /// The leader has not waited for its timeout.
    #[error("{leader} replaces the tasks of {node} early, although its host answers")]
    TasksReplacedEarly { leader: NodeIndex, node: NodeIndex },
    #[error("{node} sends no connections to {peer}, although its host answers")]
    LivingHostAvoided { node: NodeIndex, peer: NodeIndex },
    #[error("{node} is marked as down, although it reaches a manager")]
    ConnectedNodeDown { node: NodeIndex },
    #[error("{node} obeys a former manager")]
    FormerManagerObeyed { node: NodeIndex },
    #[error("{node} leaves a working cluster for a recovery")]
    WorkingClusterLeft { node: NodeIndex },
    #[error("a clone of {node} gets an assignment, although {node} has a session")]
    CloneAdmitted { node: NodeIndex },
    #[error("{node} is refused as a clone, although it is the original")]
    OriginalRefused { node: NodeIndex },
    #[error("{node} has not answered a call for {owner} in time")]
    CallUnanswered { node: NodeIndex, owner: String },
    /// A failed call has had an effect, or a successful one has not lasted.
    #[error("{owner} on {node} has {found:?}, but its calls allow only {allowed:?}")]
    WrongAttachment {
        node: NodeIndex,
        owner: String,
        found: Option<Sandbox>,
        allowed: Vec<Option<Sandbox>>,
    },
    /// The gossip refused a record of a worker.
    #[error("{node} cannot publish the endpoint {task}: {reason}")]
    PublishFailed {
        node: NodeIndex,
        task: TaskId,
        reason: String,
    },
}
