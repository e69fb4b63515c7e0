//! Reads the firewall rules of other programs, and finds the one that drops a packet.
//!
//! ```text
//!   iptables-legacy ── getsockopt ──┐
//!                                   ├─▶ tables of rules ── find_drop(packet) ──▶ Blocker
//!   nf_tables ──────── netlink ─────┘
//! ```
//!
//! It understands conditions on devices, addresses, protocols, ports and conntrack states. Any other
//! condition could go either way, so a packet is only reported if it is dropped in both cases.

mod docker;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod input_filter;
mod legacy;
mod matches;
mod nf_tables;
mod packet;
mod rules;
mod sets;
mod translation;

use std::{fmt, io};

use crate::{
    link::IpVersion,
    nft::{ForeignChanges, Hook, Nft, TableKey},
    shell,
    shell::CommandLine,
};
pub use docker::Side;
pub use input_filter::InputFilter;
pub use packet::{Device, FlowState, Packet, Transport};
use rules::Table;

/// A snapshot of a namespace's filter rules, excluding the tables of [`Nft`]'s default owner.
///
/// ```no_run
/// use overlay_linux::firewall::{Device, Firewall, Packet, Transport};
/// use overlay_linux::{link::IpVersion, nft::Hook};
///
/// let ssh = Packet {
///     input: Some(Device::named("eth0")),
///     ..Packet::new(IpVersion::V4, Transport::Tcp, 22)
/// };
/// if let Some(blocker) = Firewall::read()?.find_drop(&Hook::Input, &ssh) {
///     println!("{blocker} drops SSH");
/// }
/// # Ok::<(), std::io::Error>(())
/// ```
#[derive(Debug)]
pub struct Firewall {
    tables: Vec<Table>,
}

/// A base chain that filters packets.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct FilterChain<'f> {
    /// The program that manages its table.
    pub tool: Tool,
    /// Its table.
    pub table: &'f TableKey,
    /// Its name.
    pub name: &'f str,
}

/// The rule or policy that drops a packet.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub struct Blocker {
    /// The program that manages the table.
    pub tool: Tool,
    /// The table's name, as the tool expects it: `filter` or `inet firewalld`.
    pub table: String,
    /// The chain attached to the hook. Inserting a rule at its top can accept the packet.
    pub base_chain: String,
    /// The rule's chain and its position, counted from 1, or `None` for the base chain's policy.
    pub rule: Option<(String, usize)>,
}

/// A program that changes firewall rules. It is displayed as its command.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Tool {
    /// `iptables-legacy` or `ip6tables-legacy`.
    IptablesLegacy(IpVersion),
    /// `iptables-nft` or `ip6tables-nft`.
    IptablesNft(IpVersion),
    /// `nft`.
    Nft,
}

/// The size limit in bytes for an untrusted iptables-legacy table, which is enough for thousands of rules.
const MAX_UNTRUSTED_TABLE_LEN: u32 = 1 << 20;

impl Firewall {
    /// Reads the rules of the calling thread's namespace. This never creates an iptables-legacy table.
    ///
    /// # Errors
    /// The process lacks `CAP_NET_ADMIN`, or an iptables-legacy table changed while it was being read.
    pub fn read() -> io::Result<Self> {
        Self::read_selected(|_| true)
    }

    /// The IP versions for which the firewall of the calling thread's namespace has a reverse path filter:
    /// `-m rpfilter`, or `fib saddr … oif`. This is cheaper than [`read`](Self::read), because it skips
    /// the sets of all other rules.
    ///
    /// # Errors
    /// As [`read`](Self::read).
    pub fn reverse_path_filters() -> io::Result<Vec<IpVersion>> {
        let Self { tables } = Self::read_selected(nf_tables::may_check_reverse_path)?;

        let mut versions = vec![IpVersion::V4, IpVersion::V6];
        versions.retain(|version| {
            tables
                .iter()
                .any(|table| table.checks_reverse_path(*version))
        });
        Ok(versions)
    }

    fn read_selected(is_wanted: fn(&[u8]) -> bool) -> io::Result<Self> {
        let mut nft = Nft::open().map_err(io::Error::other)?;
        let mut tables = nft.firewall_tables().map_err(io::Error::other)?;
        for table in &mut tables {
            let rules = nft.firewall_rules(&table.key, is_wanted);
            table.chains = rules.map_err(io::Error::other)?;
        }
        Self::with_legacy_tables(tables, u32::MAX)
    }

    /// Reads just enough for [`chains_at`](Self::chains_at), skipping nf_tables rules and sets. Use it
    /// in the namespace of an untrusted program, which could make those arbitrarily large.
    ///
    /// # Errors
    /// As [`read`](Self::read), or an iptables-legacy table exceeds 1 MiB, or the chains of nf_tables 2 MiB.
    pub fn read_chains() -> io::Result<Self> {
        let mut nft = Nft::open().map_err(io::Error::other)?.with_read_limit();
        let tables = nft.firewall_tables().map_err(io::Error::other)?;
        Self::with_legacy_tables(tables, MAX_UNTRUSTED_TABLE_LEN)
    }

    fn with_legacy_tables(mut tables: Vec<Table>, max_len: u32) -> io::Result<Self> {
        for version in [IpVersion::V4, IpVersion::V6] {
            tables.extend(legacy::read_tables(version, max_len)?);
        }
        Ok(Self { tables })
    }

    /// Whether reading it again could give another result after these changes.
    #[must_use]
    pub fn is_affected_by(&self, changes: &ForeignChanges) -> bool {
        changes.affect(self.tables.iter().map(|table| &table.key))
    }

    /// Whether there are no filter tables.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.tables.is_empty()
    }

    /// Whether some table has rules in a chain of this name.
    #[must_use]
    pub fn has_chain(&self, name: &str) -> bool {
        self.tables
            .iter()
            .any(|table| table.chains.contains_key(name))
    }

    /// The base chains at this hook, whatever their rules are.
    #[must_use]
    pub fn chains_at(&self, hook: &Hook) -> Vec<FilterChain<'_>> {
        let mut chains = Vec::new();
        for table in &self.tables {
            chains.extend(table.base_chains_at(hook).map(|base| FilterChain {
                tool: table.tool,
                table: &table.key,
                name: &base.name,
            }));
        }
        chains
    }

    /// The first rule or policy that certainly drops the packet at this hook.
    #[must_use]
    pub fn find_drop(&self, hook: &Hook, packet: &Packet) -> Option<Blocker> {
        self.tables
            .iter()
            .find_map(|table| table.find_drop(hook, packet))
    }

    /// The rule that drops `packet` at this hook, at least for some destination ports, while no rule does the
    /// same to `other`. This shows where a firewall treats two similar packets differently, even behind
    /// conditions that cannot be evaluated.
    #[must_use]
    pub fn find_drop_that_spares(
        &self,
        hook: &Hook,
        packet: &Packet,
        other: &Packet,
    ) -> Option<Blocker> {
        let find_exclusive = |packet, other| {
            self.tables
                .iter()
                .find_map(|table| table.find_exclusive_drop(hook, packet, other))
        };

        let of_other = self.find_drop(hook, other);
        let has_own_rule = of_other
            .as_ref()
            .is_some_and(|blocker| blocker.rule.is_some());
        if has_own_rule || find_exclusive(other, packet).is_some() {
            return None;
        }

        let exclusive = find_exclusive(packet, other);
        if exclusive.is_some() || of_other.is_some() {
            return exclusive;
        }

        // An earlier rule may also let `other` leave the chain before it reaches a general drop.
        self.find_drop(hook, packet)
    }

    /// The first rule that may accept, drop, mark or change only some of a VXLAN tunnel's packets, for example by
    /// their length, content, source port or rate. `packet` must have both addresses.
    #[must_use]
    pub fn find_selective_rule(&self, hook: &Hook, packet: &Packet) -> Option<Blocker> {
        self.tables
            .iter()
            .find_map(|table| table.find_selective_rule(hook, packet))
    }
}

impl Blocker {
    /// The start of a command that inserts a rule at the top of the base chain, such as
    /// `iptables-nft -I INPUT`.
    #[must_use]
    pub fn insert_command(&self) -> CommandLine {
        self.insert_at(&self.base_chain, 1)
    }

    /// The start of a command that adds a rule just before this rule or policy, so that the administrator's
    /// earlier rules still apply.
    #[must_use]
    pub fn insert_before_command(&self) -> CommandLine {
        match &self.rule {
            Some((chain, position)) => self.insert_at(chain, *position),
            None => self.command("add", "-A", &self.base_chain),
        }
    }

    /// A command that prints the chain of the rule. For `nft`, each rule has a handle.
    #[must_use]
    pub fn list_command(&self) -> CommandLine {
        let chain = self
            .rule
            .as_ref()
            .map_or(&self.base_chain, |(chain, _)| chain);
        match self.tool {
            Tool::Nft => shell!(
                "nft -a -s list chain {table} {chain}",
                table = self.table_words(),
                chain
            ),
            Tool::IptablesLegacy(_) | Tool::IptablesNft(_) => self.command("list", "-S", chain),
        }
    }

    fn insert_at(&self, chain: &str, position: usize) -> CommandLine {
        let mut command = self.command("insert", "-I", chain);
        if position > 1 {
            command += match self.tool {
                Tool::Nft => shell!(" index {index}", index = position - 1),
                Tool::IptablesLegacy(_) | Tool::IptablesNft(_) => shell!(" {position}", position),
            };
        }
        command
    }

    /// `verb` is for `nft`, and `option` for iptables.
    fn command(&self, verb: &str, option: &str, chain: &str) -> CommandLine {
        let tool = self.tool;
        let table = self.table_words();
        match tool {
            Tool::Nft => shell!("nft {verb} rule {table} {chain}", verb, table, chain),
            Tool::IptablesLegacy(_) | Tool::IptablesNft(_) if self.table == "filter" => {
                shell!("{tool} {option} {chain}", tool, option, chain)
            }
            Tool::IptablesLegacy(_) | Tool::IptablesNft(_) => {
                shell!(
                    "{tool} -t {table} {option} {chain}",
                    tool,
                    table,
                    option,
                    chain
                )
            }
        }
    }

    /// For `nft`, the table's family is a word of its own.
    fn table_words(&self) -> CommandLine {
        CommandLine::words(self.table.splitn(2, ' '))
    }
}

impl fmt::Display for Blocker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.rule {
            Some((chain, position)) => write!(f, "rule {position} of the chain {chain}")?,
            None => write!(f, "the policy DROP of the chain {}", self.base_chain)?,
        }
        write!(f, " ({}, table {})", self.tool, self.table)
    }
}

impl fmt::Display for Tool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::IptablesLegacy(IpVersion::V4) => "iptables-legacy",
            Self::IptablesLegacy(IpVersion::V6) => "ip6tables-legacy",
            Self::IptablesNft(IpVersion::V4) => "iptables-nft",
            Self::IptablesNft(IpVersion::V6) => "ip6tables-nft",
            Self::Nft => "nft",
        })
    }
}
