//! Virtual IPs, published ports and names of a Docker swarm, from one snapshot of a network's
//! tasks.
//!
//! ```text
//!                                   ┌─ virtual_ip(vip)   the slots of a VIP, for the client's namespace
//!   every task of a network ─▶ View ┼─ port_table(port)  the tasks and slots of a published port
//!   (Endpoint, Phase)               └─ dns::answer(..)   name → virtual IPs or addresses of tasks
//! ```
//!
//! The three readers use the same [`View`], so a draining task leaves the virtual IP, the mesh and
//! the names in one step. If no task of a published port is ready, the mesh keeps using the
//! draining ones. Equal views give equal tables on every node.
//!
//! An [`AccessPolicy`] says which clients may use a service at all.

mod access;
pub mod dns;
mod endpoint;
mod mesh;
mod policy;
mod view;
mod vip;

pub use access::{AccessPolicy, AccessRule, AllowList, AllowListError, Permission, PortRange};
pub use endpoint::{Endpoint, NamedPort, Phase, PortKey, PublishedPort};
pub use mesh::{PortTable, ServingTask};
pub use policy::ServicePolicy;
pub use view::View;
pub use vip::VirtualIp;
