//! A common representation of iptables and nf_tables rules, and its evaluation.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::{Bound, Range, RangeBounds},
};

use super::{Blocker, Packet, Tool, Transport, packet::Field};
use crate::{
    link::{IpVersion, Vxlan},
    nft::{Family, Hook, TableKey, foreign_verdict::Verdict},
};

#[derive(Debug)]
pub(crate) struct Table {
    pub(crate) tool: Tool,
    pub(crate) key: TableKey,
    pub(crate) base_chains: Vec<BaseChain>,
    pub(crate) chains: BTreeMap<String, Vec<Rule>>,
}

#[derive(Clone, Debug)]
pub(crate) struct BaseChain {
    pub(crate) name: String,
    /// The kernel's number of the hook.
    pub(crate) hook: u32,
    pub(crate) drops_by_default: bool,
}

/// A rule that affects packets. Those that only count or log are not represented.
#[derive(Debug)]
pub(crate) struct Rule {
    /// The position in its chain, counted from 1.
    pub(crate) position: usize,
    pub(crate) conditions: Vec<Condition>,
    pub(crate) verdict: Verdict,
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Condition {
    /// The masked field is in one of the ranges. Bytes after the end of the mask are ignored.
    InRanges {
        field: Field,
        mask: Vec<u8>,
        ranges: Vec<ByteRange>,
        is_negated: bool,
    },
    /// The same for a set that has not been read, so the result is unknown.
    InLargeSet {
        field: Field,
        mask: Vec<u8>,
        set: LargeSet,
        is_negated: bool,
    },
    Unknown,
    /// Unknown, but true for most packets, such as not being in a set that we have not read.
    Likely,
    /// Unknown, except that it reads this field.
    DependsOn(Field),
    /// Unknown, and different for the packets between two hosts, such as their length.
    PerPacket,
    /// The same, and decided by how many packets have come before.
    RateLimit,
    /// Unknown, and decided by the route back to the packet's source.
    ReversePath,
}

/// A set of addresses that is not read with the rules, because it may be a very long block list.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum LargeSet {
    NfTables(TableKey, String),
    /// An ipset, by its index.
    Ipset(u16),
}

/// Values are compared byte by byte, as in the kernel.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct ByteRange(pub(crate) Bound<Vec<u8>>, pub(crate) Bound<Vec<u8>>);

/// What a chain does with a packet. If that depends on unknown conditions, it is the most
/// permissive of the possibilities.
enum Outcome<'t> {
    Accepted,
    Returned,
    Dropped { chain: &'t str, position: usize },
}

/// The state of [`Table::find_exclusive_drop`] below one base chain.
struct DropSearch<'t> {
    table: &'t Table,
    packet: &'t Packet,
    other: &'t Packet,
    /// Whether each chain may drop the packet.
    visited: BTreeMap<&'t str, bool>,
    /// The chain and position of the rule.
    found: Option<(&'t str, usize)>,
}

impl<'t> DropSearch<'t> {
    /// Returns whether the chain may drop the packet.
    fn visit(&mut self, chain: &'t str, depth: usize) -> bool {
        if let Some(may_drop) = self.visited.get(chain) {
            return *may_drop;
        }
        if depth > MAX_DEPTH {
            return false;
        }

        let mut may_drop = false;
        for rule in self.table.chains.get(chain).into_iter().flatten() {
            let applies = rule.applies_at_some_port(self.packet);
            if applies == Some(false) {
                continue;
            }

            let (drops, ends_chain) = match &rule.verdict {
                Verdict::Mangle => (false, false),
                Verdict::Accept | Verdict::Return => (false, true),
                Verdict::Drop => (true, true),
                Verdict::Goto(next) => (self.visit(next, depth + 1), true),
                Verdict::Jump(next) => (self.visit(next, depth + 1), false),
            };
            may_drop |= drops;
            if drops && rule.applies_at_some_port(self.other) == Some(false) {
                self.found.get_or_insert((chain, rule.position));
            }
            if ends_chain && applies.is_some() {
                break;
            }
        }

        self.visited.insert(chain, may_drop);
        may_drop
    }
}

impl Table {
    pub(super) fn find_drop(&self, hook: &Hook, packet: &Packet) -> Option<Blocker> {
        if !self.sees(packet.version) {
            return None;
        }

        for base in self.base_chains_at(hook) {
            let rule = match self.evaluate(&base.name, packet, 0) {
                Outcome::Dropped { chain, position } => Some((chain.to_owned(), position)),
                Outcome::Returned if base.drops_by_default => None,
                Outcome::Returned | Outcome::Accepted => continue,
            };
            return Some(Blocker {
                tool: self.tool,
                table: self.name_for_tool(),
                base_chain: base.name.clone(),
                rule,
            });
        }
        None
    }

    /// The first rule that may drop `packet`, directly or in another chain, and never applies to `other`.
    pub(super) fn find_exclusive_drop(
        &self,
        hook: &Hook,
        packet: &Packet,
        other: &Packet,
    ) -> Option<Blocker> {
        if !self.sees(packet.version) {
            return None;
        }

        self.base_chains_at(hook).find_map(|base| {
            let mut search = DropSearch {
                table: self,
                packet,
                other,
                visited: BTreeMap::new(),
                found: None,
            };
            search.visit(&base.name, 0);

            let (chain, position) = search.found?;
            Some(Blocker {
                tool: self.tool,
                table: self.name_for_tool(),
                base_chain: base.name.clone(),
                rule: Some((chain.to_owned(), position)),
            })
        })
    }

    pub(super) fn find_selective_rule(&self, hook: &Hook, packet: &Packet) -> Option<Blocker> {
        if !self.sees(packet.version) {
            return None;
        }

        self.base_chains_at(hook).find_map(|base| {
            let mut visited = BTreeSet::new();
            let rule = self.search_selective(&base.name, packet, false, &mut visited, 0)?;
            Some(Blocker {
                tool: self.tool,
                table: self.name_for_tool(),
                base_chain: base.name.clone(),
                rule: Some(rule),
            })
        })
    }

    /// `is_selected` says whether only some of the packets get this far.
    fn search_selective<'t>(
        &'t self,
        chain: &'t str,
        packet: &Packet,
        mut is_selected: bool,
        visited: &mut BTreeSet<(&'t str, bool)>,
        depth: usize,
    ) -> Option<(String, usize)> {
        if depth > MAX_DEPTH || !visited.insert((chain, is_selected)) {
            return None;
        }

        for rule in self.chains.get(chain)? {
            let never_applies = rule.conditions.iter().any(|condition| {
                condition.holds_for(packet) == Some(false) && !condition.varies(packet)
            });
            if never_applies {
                continue;
            }

            let varies = rule
                .conditions
                .iter()
                .any(|condition| condition.varies(packet));
            let selects = is_selected || varies;
            match &rule.verdict {
                Verdict::Accept | Verdict::Drop | Verdict::Mangle if selects => {
                    return Some((chain.to_owned(), rule.position));
                }
                Verdict::Jump(next) | Verdict::Goto(next) => {
                    let found = self.search_selective(next, packet, selects, visited, depth + 1);
                    if found.is_some() {
                        return found;
                    }
                }
                Verdict::Return => is_selected = selects,
                Verdict::Accept | Verdict::Drop | Verdict::Mangle => {}
            }

            let ends_chain = !matches!(rule.verdict, Verdict::Jump(_) | Verdict::Mangle);
            if ends_chain && !varies && rule.applies_to(packet) == Some(true) {
                break;
            }
        }
        None
    }

    /// Whether a rule may look at the reverse path of packets of this IP version.
    pub(super) fn checks_reverse_path(&self, version: IpVersion) -> bool {
        let packet = Packet::new(version, Transport::Tcp, 0);
        let is_for_other_version = |condition: &Condition| {
            matches!(
                condition,
                Condition::InRanges {
                    field: Field::Family,
                    ..
                }
            ) && condition.holds_for(&packet) == Some(false)
        };

        self.sees(version)
            && self.chains.values().flatten().any(|rule| {
                let mut conditions = rule.conditions.iter();
                !conditions.clone().any(is_for_other_version)
                    && conditions.any(|condition| matches!(condition, Condition::ReversePath))
            })
    }

    /// The chains that the base chains at this hook lead to, without entering those that are `skipped`.
    pub(super) fn chains_below(&self, hook: &Hook, skipped: fn(&str) -> bool) -> BTreeSet<&str> {
        let mut pending: Vec<&str> = self
            .base_chains_at(hook)
            .map(|base| base.name.as_str())
            .collect();

        let mut found = BTreeSet::new();
        while let Some(chain) = pending.pop() {
            if !skipped(chain) && found.insert(chain) {
                let rules = self.chains.get(chain).into_iter().flatten();
                pending.extend(rules.filter_map(Rule::target));
            }
        }
        found
    }

    pub(super) fn sees(&self, version: IpVersion) -> bool {
        [Family::Inet, table_family(version)].contains(&self.key.family)
    }

    pub(super) fn base_chains_at(&self, hook: &Hook) -> impl Iterator<Item = &BaseChain> {
        let hook = hook.number(Family::Inet);
        self.base_chains
            .iter()
            .filter(move |chain| chain.hook == hook)
    }

    /// iptables has one program for each family, and `nft` takes the family before the name.
    pub(super) fn name_for_tool(&self) -> String {
        match self.tool {
            Tool::Nft => self.key.to_string(),
            Tool::IptablesLegacy(_) | Tool::IptablesNft(_) => self.key.name.clone(),
        }
    }

    fn evaluate<'t>(&'t self, chain: &'t str, packet: &Packet, depth: usize) -> Outcome<'t> {
        if depth > MAX_DEPTH {
            return Outcome::Accepted;
        }

        // Set after an uncertain `return`, because the packet may then never reach a later `drop`.
        let mut may_have_returned = false;
        for rule in self.chains.get(chain).into_iter().flatten() {
            let applies = rule.applies_to(packet);
            if applies == Some(false) {
                continue;
            }

            let position = rule.position;
            let outcome = match &rule.verdict {
                Verdict::Mangle => continue,
                Verdict::Accept => Outcome::Accepted,
                Verdict::Drop => Outcome::Dropped { chain, position },
                Verdict::Return => Outcome::Returned,
                Verdict::Goto(next) => self.evaluate(next, packet, depth + 1),
                Verdict::Jump(next) => match self.evaluate(next, packet, depth + 1) {
                    Outcome::Returned => continue,
                    outcome @ (Outcome::Accepted | Outcome::Dropped { .. }) => outcome,
                },
            };

            // An uncertain rule is assumed to match only if that would let the packet through.
            let is_certain = applies.is_some();
            match outcome {
                Outcome::Returned if !is_certain => may_have_returned = true,
                Outcome::Dropped { .. } if !is_certain => {}
                Outcome::Dropped { .. } if may_have_returned => return Outcome::Returned,
                Outcome::Accepted | Outcome::Returned | Outcome::Dropped { .. } => return outcome,
            }
        }
        Outcome::Returned
    }
}

impl Rule {
    /// The chain to which it jumps or goes.
    pub(super) fn target(&self) -> Option<&str> {
        match &self.verdict {
            Verdict::Jump(chain) | Verdict::Goto(chain) => Some(chain),
            Verdict::Accept | Verdict::Drop | Verdict::Return | Verdict::Mangle => None,
        }
    }

    /// Returns `None` if the result depends on an unknown condition.
    fn applies_to(&self, packet: &Packet) -> Option<bool> {
        self.combine(|condition| condition.holds_for(packet))
    }

    /// The same, but as if the packet's destination port were unknown.
    fn applies_at_some_port(&self, packet: &Packet) -> Option<bool> {
        self.combine(|condition| {
            if condition.is_on_destination_port() {
                None
            } else {
                condition.holds_for(packet)
            }
        })
    }

    fn combine(&self, holds: impl Fn(&Condition) -> Option<bool>) -> Option<bool> {
        let mut applies = Some(true);
        for condition in &self.conditions {
            match holds(condition) {
                Some(true) => {}
                Some(false) => return Some(false),
                None => applies = None,
            }
        }
        applies
    }
}

impl Condition {
    /// Matches if the field equals the value in all bits of the mask.
    pub(crate) fn equals(field: Field, value: &[u8], mask: &[u8], is_negated: bool) -> Self {
        Self::InRanges {
            field,
            mask: mask.to_vec(),
            ranges: vec![ByteRange::only(&masked(value, mask))],
            is_negated,
        }
    }

    /// Whether the result can differ for packets with the same addresses and destination port.
    fn varies(&self, packet: &Packet) -> bool {
        match self {
            Self::InRanges {
                field: Field::Transport { offset: 0, len: 2 },
                ranges,
                ..
            } => ranges.iter().any(|range| range.splits(Vxlan::SOURCE_PORTS)),
            // Setting the DSCP reads the bits around it.
            Self::DependsOn(Field::Network { offset: 0, len: 2 }) => false,
            Self::DependsOn(Field::Transport { offset: 0, .. })
            | Self::PerPacket
            | Self::RateLimit => true,
            Self::InRanges {
                field: Field::Mark, ..
            }
            | Self::DependsOn(Field::Mark) => false,
            Self::InRanges { field, .. } | Self::DependsOn(field) => packet.load(*field).is_none(),
            Self::InLargeSet { .. } | Self::Unknown | Self::Likely | Self::ReversePath => false,
        }
    }

    const fn is_on_destination_port(&self) -> bool {
        matches!(
            self,
            Self::InRanges {
                field: Field::Transport { offset: 2, len: 2 },
                ..
            }
        )
    }

    pub(super) fn holds_for(&self, packet: &Packet) -> Option<bool> {
        self.holds_with(|field| packet.load(field))
    }

    /// `load` returns the bytes of a field, or `None` if they are not known.
    pub(super) fn holds_with(&self, load: impl Fn(Field) -> Option<Vec<u8>>) -> Option<bool> {
        let Self::InRanges {
            field,
            mask,
            ranges,
            is_negated,
        } = self
        else {
            return None;
        };

        let value = masked(&load(*field)?, mask);
        Some(ranges.iter().any(|range| range.contains(&value)) != *is_negated)
    }
}

impl ByteRange {
    pub(crate) fn only(value: &[u8]) -> Self {
        Self::inclusive(value, value)
    }

    pub(crate) fn inclusive(first: &[u8], last: &[u8]) -> Self {
        Self(
            Bound::Included(first.to_vec()),
            Bound::Included(last.to_vec()),
        )
    }

    /// The length of its first value, or 0 if it has none.
    pub(super) fn key_len(&self) -> usize {
        match &self.0 {
            Bound::Included(first) | Bound::Excluded(first) => first.len(),
            Bound::Unbounded => 0,
        }
    }

    /// The range of one field, if this one is of a concatenation.
    pub(super) fn part(&self, bytes: Range<usize>) -> Option<Self> {
        let cut = |bound: &Bound<Vec<u8>>| match bound {
            Bound::Included(key) => Some(Bound::Included(key.get(bytes.clone())?.to_vec())),
            Bound::Excluded(key) => Some(Bound::Excluded(key.get(bytes.clone())?.to_vec())),
            Bound::Unbounded => Some(Bound::Unbounded),
        };
        Some(Self(cut(&self.0)?, cut(&self.1)?))
    }

    /// Whether it contains some of these ports, but not all.
    fn splits(&self, mut ports: Range<u16>) -> bool {
        let has_first = self.contains(&ports.start.to_be_bytes().to_vec());
        ports.any(|port| self.contains(&port.to_be_bytes().to_vec()) != has_first)
    }

    pub(super) fn contains(&self, value: &Vec<u8>) -> bool {
        RangeBounds::<Vec<u8>>::contains(&(self.0.as_ref(), self.1.as_ref()), value)
    }
}

/// The family of the tables that see only this IP version.
pub(super) const fn table_family(version: IpVersion) -> Family {
    match version {
        IpVersion::V4 => Family::Ip,
        IpVersion::V6 => Family::Ip6,
    }
}

pub(crate) fn masked(value: &[u8], mask: &[u8]) -> Vec<u8> {
    value.iter().zip(mask).map(|(a, b)| a & b).collect()
}

/// nf_tables allows 16 levels of chains.
const MAX_DEPTH: usize = 16;
