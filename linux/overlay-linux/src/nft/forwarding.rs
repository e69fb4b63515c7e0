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
    /// and to these devices. A name may end with `*`. Deletes the rules of earlier calls that are
    /// not needed any more, and their copies from a saved and restored firewall.
    ///
    /// Chains that change packets (the priority of `mangle` or earlier, and the policy `accept`)
    /// get no rules.
    ///
    /// # Errors
    /// Those of [`Nft::reconcile`], after all other tables were changed. Tables that belong to a
    /// running process (`flags owner`) cannot be changed.
    pub fn accept_forwarding(&mut self, devices: &[&str]) -> Result<Report, NftError> {
        let mut report = Report::default();
        let mut is_unchanged = true;

        for _ in 0..MAX_ATTEMPTS {
            let mut generation = Some(self.generation()?);
            is_unchanged &= generation == self.known_generation;

            // One transaction for each table: the kernel discards all of it if the table cannot be
            // changed.
            let mut errors = Vec::new();
            for ops in self.plan_forwarding(devices)?.into_values() {
                let batch = Batch { ops, generation };
                if let Err(error) = self.apply(&batch) {
                    errors.push(error);
                    continue;
                }

                report
                    .ops
                    .extend(batch.ops().iter().map(ToString::to_string));
                generation = self.known_generation;
            }

            // Our own tables were not read: an earlier change by another program may have affected
            // them.
            self.known_generation = if is_unchanged { generation } else { None };

            let is_busy = errors
                .iter()
                .any(|error| matches!(error, NftError::Busy { .. }));
            if !is_busy {
                return match errors.into_iter().next() {
                    Some(error) => Err(error),
                    None => Ok(report),
                };
            }
        }

        Err(NftError::Busy {
            operation: "accept forwarded packets".to_owned(),
        })
    }

    /// The operations for each table that needs any.
    fn plan_forwarding(
        &mut self,
        devices: &[&str],
    ) -> Result<BTreeMap<TableKey, Vec<Op>>, NftError> {
        let mut tables: BTreeMap<TableKey, Vec<Op>> = BTreeMap::new();
        for (key, chain) in self.foreign_forward_chains()? {
            let accepted = if chain.is_firewall { devices } else { &[] };
            let ops = plan_chain(&key, &chain.rules, accepted)?;
            if !ops.is_empty() {
                tables.entry(key.table).or_default().extend(ops);
            }
        }
        Ok(tables)
    }

    /// The base chains at the forward hook in tables of other owners, with their rules.
    fn foreign_forward_chains(&mut self) -> Result<BTreeMap<ChainKey, ForwardChain>, NftError> {
        let tables = self.table_names()?;
        let all = Attributes::default();

        let mut chains = BTreeMap::new();
        self.list("list chains", NFT_MSG_GETCHAIN, 0, &all, |family, chain| {
            if let Some(key) = ChainKey::parse(family, chain, NFTA_CHAIN_NAME)
                && tables.foreign.contains(&key.table)
                && let Some(chain) = ForwardChain::parse(key.table.family, chain)
            {
                chains.insert(key, chain);
            }
        })?;
        if chains.is_empty() {
            return Ok(chains);
        }

        self.list("list rules", NFT_MSG_GETRULE, 0, &all, |family, rule| {
            if let Some(key) = ChainKey::parse(family, rule, NFTA_RULE_CHAIN)
                && let Some(chain) = chains.get_mut(&key)
                && let Some(handle) = find_u64(rule, NFTA_RULE_HANDLE)
            {
                chain.rules.push(ForwardRule {
                    handle,
                    fingerprint: fingerprint(rule, NFTA_RULE_USERDATA),
                    is_ours: comment(rule).as_deref() == Some(COMMENT),
                });
            }
        })?;

        Ok(chains)
    }
}

struct ForwardChain {
    /// Whether its purpose is to drop packets.
    is_firewall: bool,
    rules: Vec<ForwardRule>,
}

impl ForwardChain {
    /// A chain without its rules; `None`: it does not filter forwarded IP packets.
    fn parse(family: Family, attributes: &[u8]) -> Option<Self> {
        if !matches!(family, Family::Ip | Family::Ip6 | Family::Inet) {
            return None;
        }
        let hook = find(attributes, NFTA_CHAIN_HOOK)?;
        if find_u32(hook, NFTA_HOOK_HOOKNUM)? != Hook::Forward.number(family) {
            return None;
        }

        let priority = find_u32(hook, NFTA_HOOK_PRIORITY).map_or(0, u32::cast_signed);
        let drops = find_u32(attributes, NFTA_CHAIN_POLICY) == Some(NF_DROP.cast_unsigned());
        Some(Self {
            is_firewall: drops || priority > MANGLE_PRIORITY,
            rules: Vec::new(),
        })
    }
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
    if let Some(tag) = tag {
        return text(tag);
    }

    for (_, expression) in attributes(find(rule, NFTA_RULE_EXPRESSIONS)?) {
        if find_str(expression, NFTA_EXPR_NAME).as_deref() == Some("match")
            && let Some(data) = find(expression, NFTA_EXPR_DATA)
            && find_str(data, NFTA_MATCH_NAME).as_deref() == Some("comment")
        {
            return text(find(data, NFTA_MATCH_INFO)?);
        }
    }
    None
}

/// Replaces our rules, unless they are as desired and at the beginning of the chain.
fn plan_chain(
    key: &ChainKey,
    rules: &[ForwardRule],
    devices: &[&str],
) -> Result<Vec<Op>, NftError> {
    let programs = accepting_rules(key, devices)?;
    let (ours, others): (Vec<&ForwardRule>, Vec<_>) = rules.iter().partition(|rule| rule.is_ours);

    let desired = programs.iter().map(|program| Some(program.fingerprint));
    let leading = rules
        .iter()
        .take(programs.len())
        .map(|rule| rule.fingerprint);
    if ours.len() == programs.len() && leading.eq(desired) {
        return Ok(Vec::new());
    }

    let mut actions = Vec::new();
    for rule in ours {
        actions.push(Action::DeleteRule {
            chain: key.chain.clone(),
            handle: rule.handle,
        });
    }

    let before = others.first().map(|rule| rule.handle);
    for (index, program) in programs.into_iter().enumerate() {
        actions.push(Action::AddRule {
            chain: key.chain.clone(),
            index,
            before,
            program: Box::new(program),
        });
    }

    let ops = actions
        .into_iter()
        .map(|action| Op::new(&key.table, action));
    Ok(ops.collect())
}

/// The rules that accept packets from and to these devices.
fn accepting_rules(key: &ChainKey, devices: &[&str]) -> Result<Vec<Program>, PlanError> {
    let mut programs = Vec::new();
    for device in devices {
        for direction in [Field::IifName, Field::OifName] {
            let rule = Rule::new()
                .when(direction, *device)
                .verdict(Verdict::Accept)
                .comment(COMMENT);

            let program = compile(&rule, key.table.family, &BTreeMap::new()).map_err(|source| {
                PlanError::Rule {
                    table: key.table.clone(),
                    chain: key.chain.clone(),
                    index: programs.len(),
                    source,
                }
            })?;
            programs.push(program);
        }
    }
    Ok(programs)
}

/// Identifies our rules.
const COMMENT: &str = "overlay networks";
const MANGLE_PRIORITY: i32 = -150;
