//! Declarative configuration of a network namespace's links, addresses, routes, policy rules,
//! neighbours (ARP and ND), FDB entries and sysctls.
//!
//! ```text
//!   Desired ───────────────────────┬─ plan ─▶ [Op] ─▶ Netlink::apply ─▶ Report
//!   Netlink::observe ─▶ Observed ──┘
//! ```
//!
//! [`Netlink::reconcile`] runs all three steps, of which [`plan()`] is a pure function. Call it
//! periodically to undo outside changes; it does nothing if the namespace already matches.

mod apply;
mod compare;
mod decode;
mod deletion;
mod desired;
mod device;
mod encode;
mod error;
mod features;
mod group;
mod handle;
mod hidden_ipv6;
mod interface;
mod ipv6;
mod learned;
mod lookup;
mod name;
mod next_hops;
mod observe;
mod observed;
mod op;
mod own_changes;
mod ownership;
mod plan;
mod proxy;
mod query;
mod route;
mod settings;
mod steps;
mod sysctl;

pub use apply::Report;
pub(crate) use decode::{index_in_header, link as decode_link, route as decode_route};
pub use desired::{Desired, FdbEntry, NeighbourKey, RemoteEndpoint};
pub use device::{Link, LinkKind, Macvlan, NetnsLink, Vxlan};
pub use error::LinkError;
pub use features::Feature;
pub use group::LinkGroup;
pub use handle::Netlink;
pub use handle::watch::NamespaceVersion;
pub use interface::Interface;
pub use lookup::{ResolvedRoute, RouteDecision, RouteQuery};
pub use name::{LinkName, LinkNameError};
pub use observed::{
    Ipv6State, Observed, ObservedKind, ObservedLink, ObservedNetnsLink, ObservedVxlan,
    OrphanMacvlan,
};
pub use op::{Change, Op};
pub use overlay_core::MacAddr;
pub(crate) use own_changes::OwnChanges;
pub use ownership::Ownership;
pub use plan::plan;
pub use query::RouteList;
pub use route::{IpVersion, Mark, NextHop, Route, RouteEntry, Rule};
