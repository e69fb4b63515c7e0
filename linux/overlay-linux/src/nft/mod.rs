//! Declarative nf_tables configuration. Tables, chains, rules and sets are changed in atomic
//! transactions over netlink, without the `nft` binary.
//!
//! ```text
//!   Ruleset (desired) ──┬─▶ plan ─▶ Batch ─▶ Nft::apply ─▶ kernel: all operations, or none and the rejected one
//!   Nft::observe ───────┘
//! ```
//!
//! [`Nft::reconcile`] runs all three steps, of which [`plan()`] is a pure function. A large ruleset that changes
//! often is better kept as [`Fragments`], whose changes are applied without reading anything.
//!
//! Every table is tagged in the kernel with its owner, and every set and rule with a fingerprint.
//! This lets a restarted process pick up its own tables while leaving everyone else's alone.
//!
//! | here | in the language of `nft` |
//! |---|---|
//! | `.when(Field::TcpDestination, 80_u16)` | `tcp dport 80` |
//! | `.when_any_bit(Field::CtState, Field::NEW)` | `ct state new` |
//! | `.set(WritableField::Mark, Expression::from(Field::IpSource).lookup("m"))` | `meta mark set ip saddr map @m` |
//! | `Statement::DestinationNat(NatTarget::socket(..))` | `dnat to 10.0.1.5:80` |
//! | `Statement::Forward { device, neighbour }` | `fwd ip to neighbour device …` |
//! | `Statement::Transmit(device)` | `fwd to device` |
//! | `Statement::Duplicate(device)` | `dup to device` |
//! | `.when(Field::VxlanVni, 4097_u32)` | `@th,96,24 4097` |
//! | `Statement::TransparentProxy { addr, port }` | `tproxy to addr:port` |

mod batch;
mod compile;
mod counters;
mod error;
mod expression;
mod field;
mod fingerprint;
mod firewall_defaults;
pub(crate) mod foreign_verdict;
mod forwarding;
mod fragments;
mod handle;
mod instruction;
mod messages;
mod observed;
mod plan;
mod port_balancer;
mod program;
mod rule;
mod ruleset;
#[cfg(test)]
mod tests;
pub(crate) mod uapi;
mod user_data;
mod value;
mod virtual_ips;
mod watch;

pub use batch::{Batch, Op};
pub use counters::Counter;
pub use error::NftError;
pub use expression::{Expression, MapRef};
pub use field::{Field, WritableField};
pub use fragments::Fragments;
pub(crate) use handle::lists;
pub use handle::{Nft, Report};
pub use observed::Observed;
pub use plan::{PlanError, plan};
pub use port_balancer::{PortBalancer, SlotHash};
pub use program::CompileError;
pub use rule::{CompareOp, NatTarget, Reject, Rule, SetRef, Statement, Verdict, VerdictMapRef};
pub use ruleset::{
    BaseChain, Chain, ChainKind, ElementData, Family, Hook, Policy, Ruleset, Set, SetData, Table,
    TableKey,
};
pub use value::{Type, Value, ValueError};
pub use virtual_ips::VipServers;
pub use watch::ForeignChanges;
