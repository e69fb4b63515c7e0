//! Rules in the forward chains of other owners.
//!
//! A packet that one chain accepts can still be dropped by another chain at the same hook. Firewalls such as ufw drop forwarded
//! packets by default. A table of our own cannot prevent that: the accepting rule must be in their chain.

use std::collections::BTreeMap;

use super::batch::{Action, Batch, Op};
use super::compile::compile;
use super::error::NftError;
use super::field::Field;
use super::fingerprint::Fingerprint;
use super::handle::{MAX_ATTEMPTS, Nft, Report};
use super::observed::{ObservedRule, fingerprint};
use super::plan::PlanError;
use super::program::Program;
use super::rule::{Rule, Verdict};
use super::ruleset::{Family, Hook, TableKey};
use super::uapi::*;
use crate::netlink::{Attributes, find, find_str, find_u32, find_u64};

impl Nft {
    /// Adds rules at the beginning of all forward chains of other owners that accept packets from and to these devices.
    /// Deletes the rules of earlier calls that are not needed any more.
    ///
    /// # Errors
    /// Those of [`Nft::reconcile`], after all other tables were changed. Tables that belong to a running process (`flags owner`)
    /// cannot be changed.
    pub fn accept_forwarding(&mut self, devices: &[&str]) -> Result<Report, NftError> {
        let (mut report, mut is_unchanged) = (Report::default(), true);
        for _ in 0..MAX_ATTEMPTS {
            let mut generation = Some(self.generation()?);
            is_unchanged &= generation == self.known_generation;
            let mut tables: BTreeMap<TableKey, Vec<Op>> = BTreeMap::new();
            for (chain, rules) in self.foreign_forward_chains()? {
                let ops = plan_chain(&chain, &rules, devices)?;
                tables.entry(chain.table).or_default().extend(ops);
            }
            let mut errors = Vec::new();
            // One transaction for each table: the kernel discards all of it if the table cannot be changed.
            for ops in tables.into_values().filter(|ops| !ops.is_empty()) {
                let batch = Batch { ops, generation };
                match self.apply(&batch) {
                    Ok(()) => {
                        report.ops.extend(batch.ops().iter().map(ToString::to_string));
                        generation = self.known_generation;
                    }
                    Err(error) => errors.push(error),
                }
            }
            // Our own tables were not read: an earlier change by another program may have affected them.
            self.known_generation = generation.filter(|_| is_unchanged);
            if !errors.iter().any(|error| matches!(error, NftError::Busy { .. })) {
                return errors.into_iter().next().map_or(Ok(report), Err);
            }
        }
        Err(NftError::Busy { operation: "accept forwarded packets".to_owned() })
    }

    /// The base chains at the forward hook in tables of other owners, with their rules.
    fn foreign_forward_chains(&mut self) -> Result<BTreeMap<ChainKey, Vec<ObservedRule>>, NftError> {
        let tables = self.table_names()?;
        let mut chains = BTreeMap::new();
        let all = Attributes::default();
        self.list("list chains", NFT_MSG_GETCHAIN, 0, &all, |family, attributes| {
            let hook = find(attributes, NFTA_CHAIN_HOOK).and_then(|hook| find_u32(hook, NFTA_HOOK_HOOKNUM));
            if let Some(key) = ChainKey::parse(family, attributes, NFTA_CHAIN_NAME)
                && matches!(key.table.family, Family::Ip | Family::Ip6 | Family::Inet)
                && hook == Some(Hook::Forward.number(key.table.family))
                && tables.foreign.contains(&key.table)
            {
                chains.insert(key, Vec::new());
            }
        })?;
        if chains.is_empty() {
            return Ok(chains);
        }
        self.list("list rules", NFT_MSG_GETRULE, 0, &all, |family, attributes| {
            if let Some(key) = ChainKey::parse(family, attributes, NFTA_RULE_CHAIN)
                && let Some(rules) = chains.get_mut(&key)
                && let Some(handle) = find_u64(attributes, NFTA_RULE_HANDLE)
            {
                let fingerprint = fingerprint(attributes, NFTA_RULE_USERDATA);
                rules.push(ObservedRule { handle, fingerprint });
            }
        })?;
        Ok(chains)
    }
}

#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct ChainKey {
    table: TableKey,
    chain: String,
}

impl ChainKey {
    /// `chain` is the number of the attribute with the chain's name.
    fn parse(family: u8, attributes: &[u8], chain: u16) -> Option<Self> {
        let table =
            TableKey { family: Family::from_number(family)?, name: find_str(attributes, NFTA_CHAIN_TABLE)? };
        Some(Self { table, chain: find_str(attributes, chain)? })
    }
}

/// Replaces our rules, which are those with a fingerprint, unless they are as desired and at the beginning of the chain.
fn plan_chain(key: &ChainKey, rules: &[ObservedRule], devices: &[&str]) -> Result<Vec<Op>, NftError> {
    let ChainKey { table, chain } = key;
    let mut programs: Vec<Program> = Vec::new();
    for device in devices {
        for direction in [Field::IifName, Field::OifName] {
            let rule =
                Rule::new().when(direction, *device).verdict(Verdict::Accept).comment("overlay networks");
            let program = compile(&rule, table.family, &BTreeMap::new());
            programs.push(program.map_err(|source| PlanError::Rule {
                table: table.clone(),
                chain: chain.clone(),
                index: programs.len(),
                source,
            })?);
        }
    }
    let desired: Vec<Option<Fingerprint>> =
        programs.iter().map(|program| Some(program.fingerprint)).collect();
    let (ours, others): (Vec<&ObservedRule>, Vec<_>) =
        rules.iter().partition(|rule| rule.fingerprint.is_some());
    let first = rules.iter().take(desired.len()).map(|rule| rule.fingerprint);
    if ours.len() == desired.len() && first.eq(desired) {
        return Ok(Vec::new());
    }
    let before = others.first().map(|rule| rule.handle);
    let deleted = ours.iter().map(|rule| Action::DeleteRule { chain: chain.clone(), handle: rule.handle });
    let added = programs.into_iter().enumerate().map(|(index, program)| {
        let program = Box::new(program);
        Action::AddRule { chain: chain.clone(), index, before, program }
    });
    Ok(deleted.chain(added).map(|action| Op { table: table.clone(), action }).collect())
}
