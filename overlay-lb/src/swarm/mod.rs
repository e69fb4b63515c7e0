//! Docker Swarm's virtual IPs, published ports and DNS names, computed from a network's tasks.
//!
//! ```text
//!                                   ┌─ virtual_ip(vip)   the slots of a VIP, for the client's namespace
//!   every task of a network ─▶ View ┼─ port_table(port)  the tasks and slots of a published port
//!   (Endpoint, Phase)               └─ dns::answer(..)   name → virtual IPs or addresses of tasks
//! ```
//!
//! All three are derived from the same [`View`], so a draining task disappears from them at the
//! same moment. (Published ports fall back to draining tasks while none is ready.) Equal views
//! produce equal tables on every node.
//!
//! An [`AccessPolicy`] controls which clients may use a service at all.

mod access;
pub mod dns;
mod endpoint;
mod mesh;
mod policy;
mod service;
mod view;
mod vip;

pub use access::{
    AccessPolicy, AccessRule, AllowList, AllowListError, Permission, PolicyClient, PortRange,
};
pub use endpoint::{Endpoint, NamedPort, Phase, PortKey, PublishedPort};
#[doc(no_inline)]
pub use ipnet::IpNet;
pub use mesh::{PortTable, ServingTask};
pub use policy::ServicePolicy;
pub use service::Service;
pub use view::View;
pub use vip::VirtualIp;
