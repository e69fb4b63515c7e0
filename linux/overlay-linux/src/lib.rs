//! Declarative Linux network configuration: links, routes, neighbours, nf_tables and namespaces,
//! managed over netlink without calling `ip`, `nft`, `tc` or `sysctl`.
//!
//! You describe what a network namespace should contain, and the crate applies the difference. Root
//! is not required inside a user namespace.
//!
//! ```text
//!            ┌─ namespace of the node ────────────────────┐      ┌─ of a task ─┐
//!  192.0.2.1 │  eth0 ═UDP═ ov001001 ── ob001001 ── ve1 ═══╪══════╪═ eth0       │
//!            │  (yours)    vxlan       bridge      veth   │      │ 10.0.1.5/24 │
//!            └────────────────────────────────────────────┘      └─────────────┘
//!  link::Desired ──┐
//!                  ├─ plan ─▶ [Op] ─▶ apply
//!  link::Observed ─┘
//! ```
//!
//! # Feature flags
//!
//! - `fast-path`: the bytecode of the eBPF programs, and its loader.
//! - `serde`: serialisation of link names, conntrack entries and process ids.
//! - `tracing`: logs every link and nf_tables change at debug level.
//!
//! # Modules
//!
//! | module | content |
//! |---|---|
//! | [`netns`] | network namespaces: create, open, run code in them |
//! | [`enter`] | run a program in a network namespace, with its own `resolv.conf` |
//! | [`link`] | links, addresses, routes, policy rules, ARP and FDB entries, sysctls |
//! | [`nft`] | nf_tables |
//! | [`notifications`] | change notifications for links, addresses, routes and nf_tables |
//! | [`conntrack`] | connection tracking: list and delete entries |
//! | [`fast_path`] | eBPF programs that tunnel known traffic ahead of the VXLAN devices |
//! | [`ipsec`] | whether the host has IPsec policies |
//! | [`firewall`] | which rule of another program drops a packet |
//! | [`capture`], [`address_conflict`] | packet captures and probes for duplicate addresses, for diagnosis |
//! | [`sockets`] | the sockets on which programs listen |
//! | [`proc_net`] | the kernel's counters in `/proc/net` |
//! | [`userspace`] | the user-space data plane: plain or encrypted overlays without VXLAN devices |
//! | [`keeper`] | sockets that stay open while an application restarts |
//! | [`userns`] | user namespaces, for running without root |
//! | [`resolv_conf`], [`hosts_file`] | the settings of the resolver |
//! | [`untrusted_file`] | files that a container controls |
//! | [`mount`] | a task's mounts and hostname |
//! | [`process`] | process handles that are safe against PID reuse |
//! | [`shell`](mod@shell) | command lines that we suggest, with every name quoted |
//! | [`malloc`] | a limit on the memory that the allocator keeps |
//!
//! This is the only library in the project that contains `unsafe` code.

#[cfg(not(target_os = "linux"))]
compile_error!("this crate and those built on it, such as swarm-node, only work on Linux");

#[cfg(test)]
#[macro_use]
extern crate test_harness;
#[cfg(test)]
use test_harness::main;

pub mod address_conflict;
pub mod capture;
pub mod conntrack;
pub mod enter;
pub mod fast_path;
pub mod firewall;
pub mod hosts_file;
pub mod ipsec;
pub mod keeper;
mod kernel_version;
pub mod link;
pub mod malloc;
pub mod mount;
mod netlink;
pub mod netns;
pub mod nft;
pub mod notifications;
pub mod nss;
pub mod proc_net;
pub mod process;
pub mod resolv_conf;
pub mod shell;
mod socket_option;
pub mod sockets;
pub mod untrusted_file;
pub mod userns;
pub mod userspace;

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
