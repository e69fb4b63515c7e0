//! Virtual IPs, published ports and names of a Docker swarm, from one snapshot of a network's
//! tasks.
//!
//! ```text
//!                                   ┌─ virtual_ip_table()  virtual IP → its ready tasks, for the client's namespace
//!   every task of a network ─▶ View ┼─ mesh_table(node)    published port → its nodes and tasks
//!   (Endpoint, Phase)               └─ dns::answer(..)    name → virtual IPs or addresses of tasks
//! ```
//!
//! The three readers use the same [`View`], so a draining task leaves the virtual IP, the mesh and
//! the names in one step. If no task of a published port is ready, the mesh keeps using the
//! draining ones. Equal views give equal tables on every node.

pub mod dns;
mod endpoint;
mod mesh;
mod view;
mod vip;

pub use endpoint::{Endpoint, NamedPort, Phase, PortKey, PublishedPort};
pub use mesh::{MeshTable, PortTable, ServingTask};
pub use view::View;
pub use vip::VirtualIpTable;
