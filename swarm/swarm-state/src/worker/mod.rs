//! The decisions that every node makes for itself, as state machines without I/O.
//!
//! | type | decides |
//! |---|---|
//! | [`WorkerSession`] | which manager to contact, when to reconnect, and what to report |
//! | [`LocalTasks`] | which tasks get a supervisor, and when an ended task is forgotten |
//! | [`TaskSupervisor`] | when a task is started, adopted, drained and stopped |
//! | [`AttachmentSupervisor`](attachments::AttachmentSupervisor) | when an attachment is saved, connected, replaced and removed |
//! | [`EndpointSupervisor`] | when a task or an attachment receives connections |
//! | [`Grants`] | which addresses an attachment gets without a leader, and which ones the node keeps |
//! | [`SocketReadiness`] | whether a member without a health check listens on the ports of its service |
//! | [`Liveness`] | which other nodes have failed |
//! | [`RoleChange`] | the next step of a promotion or demotion |

pub mod attachments;
mod batching;
mod endpoint_supervisor;
mod grants;
mod liveness;
mod local_tasks;
mod readiness;
mod role_change;
mod session;
mod socket_readiness;
mod task_supervisor;

pub(crate) use batching::queueing_time;
pub use batching::{batch_interval, join_batch_interval};
pub use endpoint_supervisor::{
    Condition, EndpointOutput, EndpointPhase, EndpointSupervisor, Endpoints, NetworkConditions,
};
pub use grants::{GrantChange, Grants, VoidGrants};
pub use liveness::{
    AbsentMembers, GossipMember, HostAnswer, HostCheck, HostReport, Liveness, MAX_ROUND_TRIP,
    PeerState,
};
pub use local_tasks::{AssignmentSource, EarlierTasks, LocalTasks};
pub use role_change::{ManagerState, RoleChange};
pub use session::{
    HEARTBEAT_INTERVAL, Report, Reports, WorkerInput, WorkerSession, session_timeout,
};
pub use socket_readiness::{OtherMembers, SocketReadiness};
pub use task_supervisor::{TaskAction, TaskHistory, TaskInput, TaskOutput, TaskSupervisor};
