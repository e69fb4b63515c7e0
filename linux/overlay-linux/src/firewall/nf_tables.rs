//! Reads the filter rules of other owners for [`Firewall`](crate::firewall::Firewall).
//!
//! A rule is a sequence of instructions that load fields into registers and compare them. Each
//! comparison becomes a condition on the field that its register holds.

use std::{collections::BTreeMap, ops::Bound};

use super::rules::{BaseChain, ByteRange, Condition, LargeSet, Rule, Table, masked};
use super::sets::{read_elements, value};
use super::{Tool, matches, packet::Field};
use crate::link::IpVersion;
use crate::netlink::{attributes, find, find_str, find_u32, text};
use crate::nft::foreign_verdict::{Verdict, verdict};
use crate::nft::lists::{Kind, Object};
use crate::nft::uapi::*;
use crate::nft::{Family, Nft, NftError, TableKey};

/// Decodes one rule.
struct Decoder<'n> {
    table: &'n TableKey,
    position: usize,
    /// The field that each register holds. Registers with unknown contents are absent.
    registers: BTreeMap<u32, Loaded>,
    conditions: Vec<Condition>,
    /// If there are any, the conditions of one of these must hold too.
    alternatives: Vec<Vec<Condition>>,
    /// A verdict map expands to one rule per element.
    rules: Vec<Rule>,
}

#[derive(Clone)]
struct Loaded {
    field: Field,
    mask: Vec<u8>,
}

impl Nft {
    /// The tables of other owners that filter IP packets, without their rules.
    pub(super) fn firewall_tables(&mut self) -> Result<Vec<Table>, NftError> {
        let mut tables = Vec::new();
        let foreign = self.table_names()?.foreign;
        if foreign.is_empty() {
            return Ok(tables);
        }

        let chains = self.objects(Kind::Chain, None)?;
        for table in self.objects(Kind::Table, None)? {
            let base_chains: Vec<_> = chains
                .iter()
                .filter(|chain| chain.table == table.table)
                .filter_map(|chain| filter_chain(&chain.attributes))
                .collect();
            if foreign.contains(&table.table) && filters_ip(&table) && !base_chains.is_empty() {
                tables.push(empty_table(table.table, base_chains));
            }
        }
        Ok(tables)
    }

    /// The devices on which other owners have ingress or egress chains, each with one such table.
    ///
    /// # Errors
    /// The process lacks `CAP_NET_ADMIN`.
    pub fn foreign_device_hooks(&mut self) -> Result<BTreeMap<String, TableKey>, NftError> {
        let mut devices = BTreeMap::new();
        for key in self.table_names()?.foreign {
            if !matches!(key.family, Family::Netdev | Family::Inet) {
                continue;
            }

            for chain in self.objects(Kind::Chain, Some(&key))? {
                let hook = find(&chain.attributes, NFTA_CHAIN_HOOK).unwrap_or_default();
                let list = attributes(find(hook, NFTA_HOOK_DEVS).unwrap_or_default());
                let names = list.map(|(_, name)| text(name));
                for name in names.chain(find_str(hook, NFTA_HOOK_DEV)) {
                    devices.insert(name, key.clone());
                }
            }
        }
        Ok(devices)
    }

    /// The rules of a table, by chain. Only those that `is_wanted` selects by their attributes are decoded.
    pub(super) fn firewall_rules(
        &mut self,
        key: &TableKey,
        is_wanted: fn(&[u8]) -> bool,
    ) -> Result<BTreeMap<String, Vec<Rule>>, NftError> {
        let mut chains: BTreeMap<String, Vec<Rule>> = BTreeMap::new();
        let mut positions: BTreeMap<String, usize> = BTreeMap::new();
        for Object {
            attributes: rule, ..
        } in self.objects(Kind::Rule, Some(key))?
        {
            let chain = find_str(&rule, NFTA_RULE_CHAIN).unwrap_or_default();
            let position = positions.entry(chain.clone()).or_default();
            *position += 1;
            if !is_wanted(&rule) {
                continue;
            }

            let decoder = Decoder {
                table: key,
                position: *position,
                registers: BTreeMap::new(),
                conditions: Vec::new(),
                alternatives: Vec::new(),
                rules: Vec::new(),
            };
            chains
                .entry(chain)
                .or_default()
                .extend(decoder.decode(&rule));
        }
        Ok(chains)
    }
}

/// Whether a rule has an instruction that can check the reverse path.
pub(super) fn may_check_reverse_path(rule: &[u8]) -> bool {
    let instructions = find(rule, NFTA_RULE_EXPRESSIONS).unwrap_or_default();
    attributes(instructions).any(|(_, instruction)| {
        let data = find(instruction, NFTA_EXPR_DATA).unwrap_or_default();
        match find_str(instruction, NFTA_EXPR_NAME).as_deref() {
            Some("fib") => is_reverse_path(data),
            Some("match") => find_str(data, NFTA_MATCH_NAME).as_deref() == Some("rpfilter"),
            Some(_) | None => false,
        }
    })
}

/// Whether a `fib` instruction asks for the device of the route to the source.
fn is_reverse_path(fib: &[u8]) -> bool {
    find_u32(fib, NFTA_FIB_FLAGS).is_some_and(|flags| flags & NFTA_FIB_F_SADDR != 0)
        && find_u32(fib, NFTA_FIB_RESULT) != Some(NFT_FIB_RESULT_ADDRTYPE)
}

impl Decoder<'_> {
    fn decode(mut self, rule: &[u8]) -> Vec<Rule> {
        let instructions = find(rule, NFTA_RULE_EXPRESSIONS).unwrap_or_default();
        for (_, instruction) in attributes(instructions) {
            let name = find_str(instruction, NFTA_EXPR_NAME).unwrap_or_default();
            let data = find(instruction, NFTA_EXPR_DATA).unwrap_or_default();
            if self.instruction(&name, data).is_some() {
                continue;
            }

            // It may act on the content of the packet without comparing it, as `mark set … map` does.
            for loaded in self.registers.values() {
                self.conditions.push(Condition::DependsOn(loaded.field));
            }
            if mangles(&name, data) {
                self.add_rule(&[], Verdict::Mangle);
            }

            // An unknown instruction may have written any register, and a verdict map may accept the packet.
            self.registers.clear();
            self.conditions.push(unknown_condition(&name, data));
            if name == "lookup" && find_u32(data, NFTA_LOOKUP_DREG) == Some(NFT_REG_VERDICT) {
                self.add_rule(&[], Verdict::Accept);
            }
        }
        self.rules
    }

    /// `None` if the instruction is not understood.
    fn instruction(&mut self, name: &str, data: &[u8]) -> Option<()> {
        match name {
            "counter" | "log" => {}
            "objref" if find_u32(data, NFTA_OBJREF_IMM_TYPE) == Some(NFT_OBJECT_COUNTER) => {}
            "meta" | "ct" | "payload" | "fib" => {
                let (register, field, len) = load(name, data)?;
                let mask = vec![0xff; len];
                self.registers
                    .insert(register_index(register), Loaded { field, mask });
            }
            "bitwise" => self.bitwise(data)?,
            "cmp" => self.compare(data)?,
            "range" => self.range(data)?,
            "lookup" => self.lookup(data)?,
            "match" => {
                let name = find_str(data, NFTA_MATCH_NAME)?;
                let revision = find_u32(data, NFTA_MATCH_REV)?;
                let info = find(data, NFTA_MATCH_INFO)?;
                let version = if self.table.family == Family::Ip6 {
                    IpVersion::V6
                } else {
                    IpVersion::V4
                };
                self.conditions
                    .extend(matches::conditions(&name, revision, info, version));
            }
            "target" => self.add_rule(&[], matches::verdict(&find_str(data, NFTA_TARGET_NAME)?)?),
            "immediate" => self.add_rule(&[], verdict(find(data, NFTA_IMMEDIATE_DATA)?)?),
            "reject" => self.add_rule(&[], Verdict::Drop),
            "queue" | "synproxy" => self.add_rule(&[], Verdict::Accept),
            _ => return None,
        }
        Some(())
    }

    fn bitwise(&mut self, data: &[u8]) -> Option<()> {
        // The instruction computes `(register & mask) ^ xor`, but a condition can only express the mask.
        let mut loaded = self.register(data, NFTA_BITWISE_SREG)?;
        if value(data, NFTA_BITWISE_XOR)?.iter().any(|byte| *byte != 0) {
            return None;
        }

        loaded.mask = masked(&loaded.mask, value(data, NFTA_BITWISE_MASK)?);
        self.registers
            .insert(register_index(find_u32(data, NFTA_BITWISE_DREG)?), loaded);
        Some(())
    }

    fn compare(&mut self, data: &[u8]) -> Option<()> {
        let loaded = self.register(data, NFTA_CMP_SREG)?;
        let value = value(data, NFTA_CMP_DATA)?;
        let operator = find_u32(data, NFTA_CMP_OP)?;

        // `>` and `<` are represented as the negations of `<=` and `>=`.
        let range = match operator {
            NFT_CMP_EQ | NFT_CMP_NEQ => ByteRange::only(value),
            NFT_CMP_LTE | NFT_CMP_GT => {
                ByteRange(Bound::Unbounded, Bound::Included(value.to_vec()))
            }
            NFT_CMP_GTE | NFT_CMP_LT => {
                ByteRange(Bound::Included(value.to_vec()), Bound::Unbounded)
            }
            _ => return None,
        };
        let is_negated = matches!(operator, NFT_CMP_NEQ | NFT_CMP_GT | NFT_CMP_LT);

        // A name with a wildcard is shorter than its field.
        let prefix = Loaded {
            mask: loaded.mask.get(..value.len())?.to_vec(),
            ..loaded
        };
        self.conditions.push(prefix.is_in(vec![range], is_negated));
        Some(())
    }

    fn range(&mut self, data: &[u8]) -> Option<()> {
        let loaded = self.register(data, NFTA_RANGE_SREG)?;
        let first = value(data, NFTA_RANGE_FROM_DATA)?;
        let range = ByteRange::inclusive(first, value(data, NFTA_RANGE_TO_DATA)?);

        let is_negated = find_u32(data, NFTA_RANGE_OP)? == NFT_RANGE_NEQ;
        self.conditions.push(loaded.is_in(vec![range], is_negated));
        Some(())
    }

    fn lookup(&mut self, data: &[u8]) -> Option<()> {
        let loaded = self.register(data, NFTA_LOOKUP_SREG)?;
        let set = find_str(data, NFTA_LOOKUP_SET)?;
        let is_negated = find_u32(data, NFTA_LOOKUP_FLAGS).unwrap_or(0) & NFT_LOOKUP_F_INV != 0;

        // Without a destination register this is a membership test, and with the verdict register it is a verdict map.
        let is_map = match find_u32(data, NFTA_LOOKUP_DREG) {
            None => false,
            Some(NFT_REG_VERDICT) => true,
            Some(_) => return None,
        };

        // Anonymous sets, whose names start with `__`, are written inline in a rule.
        let may_be_large =
            matches!(loaded.field, Field::Network { len: 4.., .. }) && !set.starts_with("__");
        let max_len = if may_be_large {
            MAX_NAMED_SET_LEN
        } else {
            usize::MAX
        };
        let Some(elements) = read_elements(self.table, &set, max_len) else {
            return (may_be_large && !is_map).then(|| {
                self.conditions.push(Condition::InLargeSet {
                    field: loaded.field,
                    mask: loaded.mask,
                    set: LargeSet::NfTables(self.table.clone(), set),
                    is_negated,
                });
            });
        };

        if !is_map
            && elements
                .iter()
                .all(|element| element.range.key_len() == loaded.mask.len())
        {
            let ranges = elements.into_iter().map(|element| element.range).collect();
            self.conditions.push(loaded.is_in(ranges, is_negated));
            return Some(());
        }

        // For a verdict map or a concatenation, each element becomes a rule of its own.
        if is_negated || !self.alternatives.is_empty() || elements.len() > MAX_EXPANDED_ELEMENTS {
            return None;
        }
        let first = register_index(find_u32(data, NFTA_LOOKUP_SREG)?);
        let alternatives: Vec<_> = elements
            .iter()
            .map(|element| self.compare_key(first, &element.range))
            .collect::<Option<_>>()?;

        if !is_map {
            self.alternatives = alternatives;
            return Some(());
        }
        for (conditions, element) in alternatives.iter().zip(elements) {
            if let Some(verdict) = element.verdict {
                self.add_rule(conditions, verdict);
            }
        }
        Some(())
    }

    /// One condition for each field of a key, which begins in this register.
    fn compare_key(&self, mut register: u32, range: &ByteRange) -> Option<Vec<Condition>> {
        let mut conditions = Vec::new();
        let mut offset = 0;
        while offset < range.key_len() {
            let loaded = self.registers.get(&register)?;
            let len = loaded.mask.len();
            conditions.push(loaded.is_in(vec![range.part(offset..offset + len)?], false));

            // Each field is padded to whole registers.
            offset += len.next_multiple_of(4);
            register += u32::try_from(len.div_ceil(4)).ok()?;
        }
        Some(conditions)
    }

    fn register(&self, data: &[u8], attribute: u16) -> Option<Loaded> {
        let index = register_index(find_u32(data, attribute)?);
        self.registers.get(&index).cloned()
    }

    fn add_rule(&mut self, last_conditions: &[Condition], verdict: Verdict) {
        let only = [Vec::new()];
        let alternatives = if self.alternatives.is_empty() {
            &only[..]
        } else {
            &self.alternatives
        };

        for alternative in alternatives {
            self.rules.push(Rule {
                position: self.position,
                conditions: [&self.conditions, alternative, last_conditions].concat(),
                verdict: verdict.clone(),
            });
        }
    }
}

/// A register in the numbering of those with 4 bytes. The four registers with 16 bytes overlap with them.
const fn register_index(register: u32) -> u32 {
    match register {
        1..=4 => NFT_REG32_00 + (register - 1) * 4,
        _ => register,
    }
}

impl Loaded {
    fn is_in(&self, ranges: Vec<ByteRange>, is_negated: bool) -> Condition {
        Condition::InRanges {
            field: self.field,
            mask: self.mask.clone(),
            ranges,
            is_negated,
        }
    }
}

fn mangles(instruction: &str, data: &[u8]) -> bool {
    match instruction {
        // These either load a field into a register, or set it.
        "meta" => find(data, NFTA_META_DREG).is_none(),
        "payload" => find(data, NFTA_PAYLOAD_DREG).is_none(),
        "dup" | "tproxy" => true,
        _ => false,
    }
}

fn unknown_condition(instruction: &str, data: &[u8]) -> Condition {
    let key = find_u32(data, NFTA_META_KEY);
    let flags = find_u32(data, NFTA_LOOKUP_FLAGS).unwrap_or(0);
    match instruction {
        "lookup" if flags & NFT_LOOKUP_F_INV != 0 => Condition::Likely,
        "limit" | "quota" => Condition::RateLimit,
        "dynset" if find(data, NFTA_DYNSET_EXPR).is_some_and(is_limit) => Condition::RateLimit,
        "objref" if find_u32(data, NFTA_OBJREF_IMM_TYPE) == Some(NFT_OBJECT_LIMIT) => {
            Condition::RateLimit
        }
        // These only store something.
        "dynset" | "immediate" | "last" => Condition::Likely,
        "meta" | "ct" if find(data, NFTA_META_DREG).is_none() => Condition::Likely,
        "hash" | "inner" | "numgen" | "payload" => Condition::PerPacket,
        "meta" if matches!(key, Some(NFT_META_LEN | NFT_META_PRANDOM)) => Condition::PerPacket,
        "fib" if is_reverse_path(data) => Condition::ReversePath,
        _ => Condition::Unknown,
    }
}

fn is_limit(instruction: &[u8]) -> bool {
    find_str(instruction, NFTA_EXPR_NAME).is_some_and(|name| name.ends_with("limit"))
}

fn empty_table(key: TableKey, base_chains: Vec<BaseChain>) -> Table {
    let version = match key.family {
        Family::Ip => Some(IpVersion::V4),
        Family::Ip6 => Some(IpVersion::V6),
        Family::Inet | Family::Netdev | Family::Bridge => None,
    };

    // iptables may refuse to work with its tables after `nft` has changed them.
    let has_iptables_names = ["filter", "mangle", "raw"].contains(&key.name.as_str())
        && base_chains
            .iter()
            .all(|chain| chain.name == chain.name.to_uppercase());
    let tool = match version {
        Some(version) if has_iptables_names => Tool::IptablesNft(version),
        Some(_) | None => Tool::Nft,
    };

    Table {
        tool,
        key,
        base_chains,
        chains: BTreeMap::new(),
    }
}

/// The key of a table that sees IP packets.
fn filters_ip(table: &Object) -> bool {
    let flags = find_u32(&table.attributes, NFTA_TABLE_FLAGS).unwrap_or_default();
    let is_ip = matches!(table.table.family, Family::Ip | Family::Ip6 | Family::Inet);
    is_ip && flags & NFT_TABLE_F_DORMANT == 0
}

fn filter_chain(chain: &[u8]) -> Option<BaseChain> {
    if find_str(chain, NFTA_CHAIN_TYPE)? == "nat" {
        return None;
    }

    Some(BaseChain {
        name: find_str(chain, NFTA_CHAIN_NAME)?,
        hook: find_u32(find(chain, NFTA_CHAIN_HOOK)?, NFTA_HOOK_HOOKNUM)?,
        drops_by_default: find_u32(chain, NFTA_CHAIN_POLICY)? == NF_DROP.cast_unsigned(),
    })
}

/// The register that an instruction loads, with the field and its length.
fn load(instruction: &str, data: &[u8]) -> Option<(u32, Field, usize)> {
    if instruction == "payload" {
        let offset = find_u32(data, NFTA_PAYLOAD_OFFSET)? as usize;
        let len = find_u32(data, NFTA_PAYLOAD_LEN)? as usize;
        let field = match find_u32(data, NFTA_PAYLOAD_BASE)? {
            NFT_PAYLOAD_NETWORK_HEADER => Field::Network { offset, len },
            NFT_PAYLOAD_TRANSPORT_HEADER => Field::Transport { offset, len },
            _ => return None,
        };
        return Some((find_u32(data, NFTA_PAYLOAD_DREG)?, field, len));
    }

    if instruction == "fib" {
        let is_destination_type = find_u32(data, NFTA_FIB_FLAGS)? == NFTA_FIB_F_DADDR
            && find_u32(data, NFTA_FIB_RESULT)? == NFT_FIB_RESULT_ADDRTYPE;
        let register = find_u32(data, NFTA_FIB_DREG)?;
        return is_destination_type.then_some((register, Field::DestinationType, 4));
    }

    // The attributes of `ct` have the same numbers.
    let is_original = find(data, NFTA_CT_DIRECTION) == Some(&[IP_CT_DIR_ORIGINAL]);
    let (field, len) = match (instruction, find_u32(data, NFTA_META_KEY)?) {
        ("meta", NFT_META_IIFNAME) => (Field::InputName, 16),
        ("meta", NFT_META_OIFNAME) => (Field::OutputName, 16),
        ("meta", NFT_META_IIF) => (Field::InputIndex, 4),
        ("meta", NFT_META_OIF) => (Field::OutputIndex, 4),
        ("meta", NFT_META_NFPROTO) => (Field::Family, 1),
        ("meta", NFT_META_L4PROTO) => (Field::Protocol, 1),
        ("meta", NFT_META_PROTOCOL) => (Field::EtherType, 2),
        ("meta", NFT_META_PKTTYPE) => (Field::PacketType, 1),
        ("meta", NFT_META_MARK) | ("ct", NFT_CT_MARK) => (Field::Mark, 4),
        ("ct", NFT_CT_STATE) => (Field::State, 4),
        ("ct", NFT_CT_STATUS) => (Field::Status, 4),
        ("ct", NFT_CT_PROTO_DST) if is_original => (Field::OriginalPort, 2),
        _ => return None,
    };
    Some((find_u32(data, NFTA_META_DREG)?, field, len))
}

/// In bytes of its netlink form, which is enough for about a hundred ranges.
const MAX_NAMED_SET_LEN: usize = 4096;
/// Keeps the maps of a large cluster's load balancer from becoming rules.
const MAX_EXPANDED_ELEMENTS: usize = 1024;
