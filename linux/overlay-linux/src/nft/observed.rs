//! The observed state: tables as parsed from the kernel's lists.

use std::collections::{BTreeMap, BTreeSet};

use super::fingerprint::Fingerprint;
use super::program::EncodedData;
use super::rule::Verdict;
use super::ruleset::{Family, TableKey};
use super::uapi::*;
use super::user_data::{TAG_FINGERPRINT, find_tag, is_owned_by};
use super::value::{Type, Value};
use crate::netlink::{attributes, find, find_str, find_u32, find_u64, text};

/// The observed tables of one owner, and the names of all others.
#[derive(Clone, Debug, Default)]
pub struct Observed {
    pub(super) owner: String,
    /// Whether new tables are protected.
    pub(super) protect: bool,
    pub(super) generation: Option<u32>,
    pub(super) tables: BTreeMap<TableKey, ObservedTable>,
    pub(crate) foreign: BTreeSet<TableKey>,
    /// The foreign tables that only the process holding them can change.
    pub(super) locked: BTreeSet<TableKey>,
}

impl Observed {
    /// Creates an observation with no tables.
    pub fn empty(owner: impl Into<String>) -> Self {
        Self {
            owner: owner.into(),
            ..Self::default()
        }
    }

    /// The owner's tables.
    pub fn owned(&self) -> impl Iterator<Item = &TableKey> {
        self.tables.keys()
    }

    /// The keys of one of the owner's sets, or none if it does not exist. `key` is their type, whose
    /// components must be numbers or addresses.
    pub fn keys(&self, table: &TableKey, set: &str, key: &[Type]) -> Vec<Vec<Value>> {
        let Some(set) = self.tables.get(table).and_then(|table| table.sets.get(set)) else {
            return Vec::new();
        };
        set.elements
            .keys()
            .filter_map(|bytes| Value::decode(bytes, key))
            .collect()
    }

    pub(super) fn add_table(&mut self, family: u8, message: &[u8]) {
        let Some(family) = Family::from_number(family) else {
            return;
        };
        let Some(name) = find_str(message, NFTA_TABLE_NAME) else {
            return;
        };
        let key = TableKey { family, name };

        let flags = find_u32(message, NFTA_TABLE_FLAGS).unwrap_or(0);
        let user_data = find(message, NFTA_TABLE_USERDATA);
        if !user_data.is_some_and(|data| is_owned_by(data, &self.owner)) {
            if flags & NFT_TABLE_F_OWNER != 0 {
                self.locked.insert(key.clone());
            }
            self.foreign.insert(key);
            return;
        }

        let table = ObservedTable {
            dormant: flags & NFT_TABLE_F_DORMANT != 0,
            persistent: flags & NFT_TABLE_F_PERSIST != 0,
            has_socket: flags & NFT_TABLE_F_OWNER != 0,
            ..ObservedTable::default()
        };
        self.tables.insert(key, table);
    }

    pub(super) fn add_chain(&mut self, family: u8, message: &[u8]) {
        let Some(table) = self.table_of(family, message) else {
            return;
        };
        let Some(name) = find_str(message, NFTA_CHAIN_NAME) else {
            return;
        };

        let base = find(message, NFTA_CHAIN_HOOK).map(|hook| ObservedBaseChain {
            kind: find_str(message, NFTA_CHAIN_TYPE).unwrap_or_default(),
            hook: find_u32(hook, NFTA_HOOK_HOOKNUM).unwrap_or(u32::MAX),
            priority: find_u32(hook, NFTA_HOOK_PRIORITY).map_or(0, u32::cast_signed),
            policy: find_u32(message, NFTA_CHAIN_POLICY).unwrap_or(u32::MAX),
            device: hook_device(hook),
        });
        table.chains.entry(name).or_default().base = base;
    }

    pub(super) fn add_rule(&mut self, family: u8, message: &[u8]) {
        let Some(table) = self.table_of(family, message) else {
            return;
        };
        let Some(chain) = find_str(message, NFTA_RULE_CHAIN) else {
            return;
        };
        let Some(handle) = find_u64(message, NFTA_RULE_HANDLE) else {
            return;
        };

        let rule = ObservedRule {
            handle,
            fingerprint: fingerprint(message, NFTA_RULE_USERDATA),
        };
        table.chains.entry(chain).or_default().rules.push(rule);
    }

    pub(super) fn add_set(&mut self, family: u8, message: &[u8]) {
        let Some(table) = self.table_of(family, message) else {
            return;
        };
        let Some(name) = find_str(message, NFTA_SET_NAME) else {
            return;
        };

        // An anonymous set belongs to a rule, whose fingerprint covers it.
        let flags = find_u32(message, NFTA_SET_FLAGS).unwrap_or(0);
        if flags & NFT_SET_ANONYMOUS != 0 {
            return;
        }

        let fingerprint = fingerprint(message, NFTA_SET_USERDATA);
        table.sets.insert(
            name,
            ObservedSet {
                fingerprint,
                is_tally: flags & NFT_SET_EVAL != 0,
                elements: BTreeMap::new(),
            },
        );
    }

    /// The named sets whose elements need to be dumped, which excludes tallies.
    pub(super) fn named_sets(&self) -> Vec<(TableKey, String)> {
        let mut sets = Vec::new();
        for (key, table) in &self.tables {
            for (name, _) in table.sets.iter().filter(|(_, set)| !set.is_tally) {
                sets.push((key.clone(), name.clone()));
            }
        }
        sets
    }

    pub(super) fn add_elements(&mut self, family: u8, message: &[u8]) {
        let Some(table) = self.table_of(family, message) else {
            return;
        };
        let name = find_str(message, NFTA_SET_ELEM_LIST_SET);
        let Some(set) = name.and_then(|name| table.sets.get_mut(&name)) else {
            return;
        };

        let entries = find(message, NFTA_SET_ELEM_LIST_ELEMENTS).unwrap_or_default();
        for (_, entry) in attributes(entries) {
            let key = find(entry, NFTA_SET_ELEM_KEY).and_then(|key| find(key, NFTA_DATA_VALUE));
            if let Some(key) = key {
                set.elements.insert(key.to_vec(), element_data(entry));
            }
        }
    }

    /// The table that a chain, rule, set or list of elements belongs to. All of them name it in
    /// attribute 1.
    fn table_of(&mut self, family: u8, message: &[u8]) -> Option<&mut ObservedTable> {
        let name = find_str(message, NFTA_CHAIN_TABLE)?;
        let key = TableKey {
            family: Family::from_number(family)?,
            name,
        };
        self.tables.get_mut(&key)
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct ObservedTable {
    pub(super) dormant: bool,
    /// Whether it outlives the socket that protects it.
    pub(super) persistent: bool,
    /// Whether the socket that protects it is open.
    pub(super) has_socket: bool,
    pub(super) chains: BTreeMap<String, ObservedChain>,
    pub(super) sets: BTreeMap<String, ObservedSet>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct ObservedChain {
    pub(super) base: Option<ObservedBaseChain>,
    pub(super) rules: Vec<ObservedRule>,
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct ObservedBaseChain {
    pub(super) kind: String,
    pub(super) hook: u32,
    pub(super) priority: i32,
    pub(super) policy: u32,
    pub(super) device: Option<String>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct ObservedRule {
    pub(super) handle: u64,
    pub(super) fingerprint: Option<Fingerprint>,
}

#[derive(Clone, Debug)]
pub(super) struct ObservedSet {
    pub(super) fingerprint: Option<Fingerprint>,
    /// Whether the kernel fills this set itself. Its elements are then neither read nor compared.
    pub(super) is_tally: bool,
    pub(super) elements: BTreeMap<Vec<u8>, EncodedData>,
}

/// The fingerprint in the user data of a rule or a set. `user_data` is the number of that
/// attribute.
pub(super) fn fingerprint(message: &[u8], user_data: u16) -> Option<Fingerprint> {
    find_tag(find(message, user_data)?, TAG_FINGERPRINT).and_then(Fingerprint::from_bytes)
}

/// The device of a hook. Depending on its version the kernel shows a name, a list with one name, or
/// both.
fn hook_device(hook: &[u8]) -> Option<String> {
    if let Some(name) = find_str(hook, NFTA_HOOK_DEV) {
        return Some(name);
    }

    let (_, name) = attributes(find(hook, NFTA_HOOK_DEVS)?).next()?;
    Some(text(name))
}

fn element_data(entry: &[u8]) -> EncodedData {
    let Some(data) = find(entry, NFTA_SET_ELEM_DATA) else {
        return EncodedData::Nothing;
    };

    if let Some(value) = find(data, NFTA_DATA_VALUE) {
        return EncodedData::Value(value.to_vec());
    }
    find(data, NFTA_DATA_VERDICT)
        .and_then(verdict)
        .map_or(EncodedData::Nothing, EncodedData::Verdict)
}

fn verdict(data: &[u8]) -> Option<Verdict> {
    let chain = find_str(data, NFTA_VERDICT_CHAIN).unwrap_or_default();
    Some(match find_u32(data, NFTA_VERDICT_CODE)?.cast_signed() {
        NF_DROP => Verdict::Drop,
        NF_ACCEPT => Verdict::Accept,
        NFT_CONTINUE => Verdict::Continue,
        NFT_JUMP => Verdict::Jump(chain),
        NFT_GOTO => Verdict::Goto(chain),
        NFT_RETURN => Verdict::Return,
        _ => return None,
    })
}
