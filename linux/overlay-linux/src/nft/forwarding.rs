//! Rules in the forward chains of other owners.
//!
//! A packet that one chain accepts can still be dropped by another chain at the same hook.
//! Firewalls such as ufw drop forwarded packets by default. A table of our own cannot prevent that:
//! the accepting rule must be in their chain.

use std::collections::BTreeMap;

use super::batch::{Action, Batch, Op};
use super::compile::compile;
use super::error::NftError;
use super::field::Field;
use super::fingerprint::Fingerprint;
use super::handle::{MAX_ATTEMPTS, Nft, Report};
use super::observed::fingerprint;
use super::plan::PlanError;
use super::program::Program;
use super::rule::{Rule, Verdict};
use super::ruleset::{Family, Hook, TableKey};
use super::uapi::*;
use super::user_data::{TAG_COMMENT, find_tag};
use crate::netlink::{Attributes, attributes, find, find_str, find_u32, find_u64, text};

impl Nft {
    /// Adds rules at the beginning of all forward chains of other owners that accept packets from
    /// and to these devices. Deletes the rules of earlier calls that are not needed any more, and
    /// their copies from a saved and restored firewall.
    ///
    /// Chains that change packets (the priority of `mangle` or earlier, and the policy `accept`)
    /// get no rules.
    ///
    /// # Errors
    /// Those of [`Nft::reconcile`], after all other tables were changed. Tables that belong to a
    /// running process (`flags owner`) cannot be changed.
    pub fn accept_forwarding(&mut self, devices: &[&str]) -> Result<Report, NftError> {
        let (mut report, mut is_unchanged) = (Report::default(), true);
        for _ in 0..MAX_ATTEMPTS {
            let mut generation = Some(self.generation()?);
            is_unchanged &= generation == self.known_generation;
            let mut tables: BTreeMap<TableKey, Vec<Op>> = BTreeMap::new();
            for (key, chain) in self.foreign_forward_chains()? {
                let ops = plan_chain(
                    &key,
                    &chain.rules,
                    if chain.is_firewall { devices } else { &[] },
                )?;
                tables.entry(key.table).or_default().extend(ops);
            }
            let mut errors = Vec::new();
            // One transaction for each table: the kernel discards all of it if the table cannot be
            // changed.
            for ops in tables.into_values().filter(|ops| !ops.is_empty()) {
                let batch = Batch { ops, generation };
                match self.apply(&batch) {
                    Ok(()) => {
                        report
                            .ops
                            .extend(batch.ops().iter().map(ToString::to_string));
                        generation = self.known_generation;
                    }
                    Err(error) => errors.push(error),
                }
            }
            // Our own tables were not read: an earlier change by another program may have affected
            // them.
            self.known_generation = generation.filter(|_| is_unchanged);
            if !errors
                .iter()
                .any(|error| matches!(error, NftError::Busy { .. }))
            {
                return errors.into_iter().next().map_or(Ok(report), Err);
            }
        }
        Err(NftError::Busy {
            operation: "accept forwarded packets".to_owned(),
        })
    }

    /// The base chains at the forward hook in tables of other owners, with their rules.
    fn foreign_forward_chains(&mut self) -> Result<BTreeMap<ChainKey, ForwardChain>, NftError> {
        let tables = self.table_names()?;
        let mut chains = BTreeMap::new();
        let all = Attributes::default();
        self.list(
            "list chains",
            NFT_MSG_GETCHAIN,
            0,
            &all,
            |family, attributes| {
                let hook = find(attributes, NFTA_CHAIN_HOOK).unwrap_or_default();
                if let Some(key) = ChainKey::parse(family, attributes, NFTA_CHAIN_NAME)
                    && matches!(key.table.family, Family::Ip | Family::Ip6 | Family::Inet)
                    && find_u32(hook, NFTA_HOOK_HOOKNUM)
                        == Some(Hook::Forward.number(key.table.family))
                    && tables.foreign.contains(&key.table)
                {
                    let priority = find_u32(hook, NFTA_HOOK_PRIORITY)
                        .unwrap_or_default()
                        .cast_signed();
                    let drops =
                        find_u32(attributes, NFTA_CHAIN_POLICY) == Some(NF_DROP.cast_unsigned());
                    let is_firewall = drops || priority > MANGLE_PRIORITY;
                    chains.insert(
                        key,
                        ForwardChain {
                            is_firewall,
                            rules: Vec::new(),
                        },
                    );
                }
            },
        )?;
        if chains.is_empty() {
            return Ok(chains);
        }
        self.list(
            "list rules",
            NFT_MSG_GETRULE,
            0,
            &all,
            |family, attributes| {
                if let Some(key) = ChainKey::parse(family, attributes, NFTA_RULE_CHAIN)
                    && let Some(chain) = chains.get_mut(&key)
                    && let Some(handle) = find_u64(attributes, NFTA_RULE_HANDLE)
                {
                    let fingerprint = fingerprint(attributes, NFTA_RULE_USERDATA);
                    let is_ours = comment(attributes).is_some_and(|comment| comment == COMMENT);
                    chain.rules.push(ForwardRule {
                        handle,
                        fingerprint,
                        is_ours,
                    });
                }
            },
        )?;
        Ok(chains)
    }
}

struct ForwardChain {
    /// Whether its purpose is to drop packets.
    is_firewall: bool,
    rules: Vec<ForwardRule>,
}

struct ForwardRule {
    handle: u64,
    /// Missing in rules that were restored from text.
    fingerprint: Option<Fingerprint>,
    is_ours: bool,
}

#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct ChainKey {
    table: TableKey,
    chain: String,
}

impl ChainKey {
    /// `chain` is the number of the attribute with the chain's name.
    fn parse(family: u8, attributes: &[u8], chain: u16) -> Option<Self> {
        let table = TableKey {
            family: Family::from_number(family)?,
            name: find_str(attributes, NFTA_CHAIN_TABLE)?,
        };
        Some(Self {
            table,
            chain: find_str(attributes, chain)?,
        })
    }
}

/// The comment of a rule. `nft` stores it in the user data, `iptables` in a match.
fn comment(rule: &[u8]) -> Option<String> {
    let tag = find(rule, NFTA_RULE_USERDATA).and_then(|data| find_tag(data, TAG_COMMENT));
    text(tag.or_else(|| {
        let mut matches = attributes(find(rule, NFTA_RULE_EXPRESSIONS)?)
            .filter(|(_, expression)| {
                find_str(expression, NFTA_EXPR_NAME).is_some_and(|name| name == "match")
            })
            .filter_map(|(_, expression)| find(expression, NFTA_EXPR_DATA));
        let data = matches
            .find(|data| find_str(data, NFTA_MATCH_NAME).is_some_and(|name| name == "comment"))?;
        find(data, NFTA_MATCH_INFO)
    })?)
}

/// Replaces our rules, unless they are as desired and at the beginning of the chain.
fn plan_chain(
    key: &ChainKey,
    rules: &[ForwardRule],
    devices: &[&str],
) -> Result<Vec<Op>, NftError> {
    let ChainKey { table, chain } = key;
    let mut programs: Vec<Program> = Vec::new();
    for device in devices {
        for direction in [Field::IifName, Field::OifName] {
            let rule = Rule::new()
                .when(direction, *device)
                .verdict(Verdict::Accept)
                .comment(COMMENT);
            let program = compile(&rule, table.family, &BTreeMap::new());
            programs.push(program.map_err(|source| PlanError::Rule {
                table: table.clone(),
                chain: chain.clone(),
                index: programs.len(),
                source,
            })?);
        }
    }
    let desired: Vec<Option<Fingerprint>> = programs
        .iter()
        .map(|program| Some(program.fingerprint))
        .collect();
    let (ours, others): (Vec<&ForwardRule>, Vec<_>) = rules.iter().partition(|rule| rule.is_ours);
    let first = rules
        .iter()
        .take(desired.len())
        .map(|rule| rule.fingerprint);
    if ours.len() == desired.len() && first.eq(desired) {
        return Ok(Vec::new());
    }
    let before = others.first().map(|rule| rule.handle);
    let deleted = ours.iter().map(|rule| Action::DeleteRule {
        chain: chain.clone(),
        handle: rule.handle,
    });
    let added = programs.into_iter().enumerate().map(|(index, program)| {
        let program = Box::new(program);
        Action::AddRule {
            chain: chain.clone(),
            index,
            before,
            program,
        }
    });
    Ok(deleted
        .chain(added)
        .map(|action| Op {
            table: table.clone(),
            action,
        })
        .collect())
}

/// Identifies our rules.
const COMMENT: &str = "overlay networks";
const MANGLE_PRIORITY: i32 = -150;
