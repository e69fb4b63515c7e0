//! Tests the tunnels with *samples*: packets that look like the traffic of workloads.
//!
//! A tunnel that passes the [path MTU probes](super::path_mtu) can still lose real traffic, because
//! switches inspect VXLAN, and bonds select a link by the outer source port. A *survey* therefore sends
//! VXLAN packets of a network in use, with TCP and UDP inside, small and full-size, from many ports.
//!
//! ```text
//!   host A                                       host B
//!     Open ────────────────────────────────────▶ starts counting
//!          ◀──────────────────────────── Ready
//!     samples ═════════════════════════════════▶ tproxy ─▶ socket (never a workload)
//!     Query ───────────────────────────────────▶
//!          ◀─────────────────────────── Report   which samples arrived, and how much traffic
//! ```
//!
//! A sample is only considered lost if the peer says so. A peer that is slow or restarting
//! sends no report, and so cannot cause a false alarm.
//!
//! Samples cannot imitate everything: they have no application's payload, and do not pass through a
//! VXLAN device, so a network card's tunnel offloads never touch them. Each report therefore also says
//! how many bytes of real traffic the peer has received, which the sender compares with what it sent.
//! A *count* asks for that figure alone. It takes two small datagrams, and while it adds up, few samples are needed.
//!
//! | module | concern |
//! |---|---|
//! | `packet` | what the samples look like |
//! | `message` | the control messages |
//! | `outcome` | what the lost samples have in common |
//! | `survey`, `responder` | the two sides of one survey |
//! | `traffic` | whether real traffic is lost between two surveys |
//! | `turns` | whose turn it is while nothing is wrong |
//! | `sampler` | what follows from a suspicion, and when a loss is confirmed |

mod environment;
mod message;
mod outcome;
mod packet;
mod responder;
mod sampler;
mod survey;
#[cfg(test)]
mod tests;
mod traffic;
mod turns;

pub(crate) use {
    environment::{Environment, ReceiveErrors},
    outcome::Loss,
    packet::Template,
    sampler::{Event, PeerStatus, Sampler},
};
