//! Inserts accept rules into the forward chains of the host's firewall.
//!
//! A packet that one chain accepts can still be dropped by another chain at the same hook, so a
//! table of our own cannot get packets past a firewall that drops forwarded traffic by default, as
//! ufw and Docker do. The accepting rules have to be in the firewall's own chains. They go just
//! before its [default](super::firewall_defaults), so that the administrator's rules still apply.

use std::collections::{BTreeMap, BTreeSet};

use super::batch::{Action, Op};
use super::compile::compile;
use super::error::NftError;
use super::field::Field;
use super::firewall_defaults::{Effect, Exemption, ForeignRule, ForeignTable};
use super::handle::{MAX_ATTEMPTS, Nft, Report};
use super::lists::{Kind, Object};
use super::observed::{Observed, fingerprint};
use super::plan::PlanError;
use super::program::Program;
use super::rule::{Rule, Verdict};
use super::ruleset::{Family, Hook, TableKey};
use super::uapi::*;
use super::user_data::{TAG_COMMENT, find_tag};
use crate::netlink::{attributes, find, find_str, find_u32, text};

impl Nft {
    /// Exempts packets from and to these devices from the default of every firewall that drops
    /// forwarded packets: the policy of a base chain, or a final rule without conditions. Rules
    /// that drop selected packets still apply, and so does everything in `DOCKER-USER`.
    ///
    /// New connections *to* the devices are only exempt where Docker exempts its own: in the chain
    /// `FORWARD` of iptables, and in firewalld.
    ///
    /// A name may end with `*`. The rules of previous calls are moved or deleted as necessary,
    /// including their copies in a firewall that was saved and restored.
    ///
    /// # Errors
    /// As for [`Nft::reconcile`], but one failing table does not prevent changes to the others.
    /// Tables held by a running process (`flags owner`) cannot be changed. Those of firewalld are
    /// skipped without an error: see [`Nft::firewalld_interfaces`].
    pub fn accept_forwarding(&mut self, devices: &[&str]) -> Result<Report, NftError> {
        let mut report = Report::default();
        let mut outcome = Ok(());

        // Use one transaction per table, so that an unchangeable table does not abort the rest.
        for key in self.foreign_forward_tables()? {
            match self.accept_in(&key, devices) {
                Ok(ops) => report.add(&ops),
                Err(error) => outcome = outcome.and(Err(error)),
            }
        }
        outcome.map(|()| report)
    }

    /// The interfaces that firewalld has assigned to zones, without the wildcard at the end of a name.
    ///
    /// Returns `None` unless firewalld runs in this network namespace and has locked its table, in
    /// which case a zone is the only way to get forwarded packets accepted.
    ///
    /// # Errors
    /// The ruleset cannot be read.
    pub fn firewalld_interfaces(&mut self) -> Result<Option<BTreeSet<String>>, NftError> {
        let key = TableKey::inet(FIREWALLD);
        if !self.table_names()?.locked.contains(&key) {
            return Ok(None);
        }

        let rules = self.objects(Kind::Rule, Some(&key))?;
        let interfaces = rules
            .iter()
            .filter_map(|rule| input_interface(&rule.attributes));
        Ok(Some(interfaces.collect()))
    }

    /// The tables of other owners that have a base chain at the forward hook.
    fn foreign_forward_tables(&mut self) -> Result<BTreeSet<TableKey>, NftError> {
        let Observed {
            mut foreign,
            locked,
            ..
        } = self.table_names()?;
        foreign.retain(|key| !(locked.contains(key) && key.name.starts_with(FIREWALLD)));

        let mut chains = self.objects(Kind::Chain, None)?;
        chains.retain(|chain| foreign.contains(&chain.table) && is_forward_chain(chain));
        Ok(chains.into_iter().map(|chain| chain.table).collect())
    }

    /// Puts our rules into one table, and returns the operations that this took.
    fn accept_in(&mut self, key: &TableKey, devices: &[&str]) -> Result<Vec<Op>, NftError> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            let handle = self.table_handle(key)?;
            let ops = plan_table(key, &self.forward_table(key)?, devices)?;
            if ops.is_empty() {
                return Ok(ops);
            }

            match self.commit_to_table(key, handle, &ops) {
                Err(error) if error.may_be_conflict() && attempts < MAX_ATTEMPTS => {}
                outcome => return outcome.map(|()| ops),
            }
        }
    }

    /// Commits operations, provided that the table is still the one with this handle.
    ///
    /// A table that is created again reuses the handles of its rules, so we could delete one of the administrator's.
    /// The kernel can only make a transaction depend on the generation, which any table changes. So that this
    /// rarely happens in between, we read nothing but the table's handle after it.
    fn commit_to_table(
        &mut self,
        key: &TableKey,
        handle: Option<u64>,
        ops: &[Op],
    ) -> Result<(), NftError> {
        for _ in 0..MAX_COMMITS {
            let generation = self.generation()?;
            if self.table_handle(key)? != handle {
                break;
            }
            match self.commit(ops, Some(generation)) {
                Err(NftError::Busy { .. }) => {}
                outcome => return outcome,
            }
        }

        Err(NftError::Busy {
            operation: format!("accept forwarded packets in table {key}"),
        })
    }

    fn table_handle(&mut self, key: &TableKey) -> Result<Option<u64>, NftError> {
        let tables = self.objects(Kind::Table, Some(key))?;
        Ok(tables.last().map(|table| table.handle))
    }

    /// A table's base chains at the forward hook, and all its rules.
    fn forward_table(&mut self, key: &TableKey) -> Result<ForeignTable, NftError> {
        let mut table = ForeignTable::default();
        for chain in self.objects(Kind::Chain, Some(key))? {
            if is_forward_chain(&chain)
                && let Some(name) = find_str(&chain.attributes, NFTA_CHAIN_NAME)
            {
                let policy = find_u32(&chain.attributes, NFTA_CHAIN_POLICY);
                table.chains.insert(name.clone(), Vec::new());
                table
                    .drop_policies
                    .insert(name, policy == Some(NF_DROP.cast_unsigned()));
            }
        }

        for Object {
            handle, attributes, ..
        } in self.objects(Kind::Rule, Some(key))?
        {
            let effect = match comment(&attributes).as_deref() {
                Some(COMMENT) => Effect::Ours(fingerprint(&attributes, NFTA_RULE_USERDATA)),
                _ => Effect::of(&attributes),
            };
            let chain = find_str(&attributes, NFTA_RULE_CHAIN).unwrap_or_default();
            let rules = table.chains.entry(chain).or_default();
            rules.push(ForeignRule { handle, effect });
        }
        Ok(table)
    }
}

fn plan_table(
    key: &TableKey,
    table: &ForeignTable,
    devices: &[&str],
) -> Result<Vec<Op>, PlanError> {
    let defaults = table.defaults(key);

    let mut ops = Vec::new();
    for (chain, rules) in &table.chains {
        let default = defaults.get(chain.as_str());
        // A chain without a dropping default gets no rules, and loses any that we added earlier.
        let programs = match default {
            Some(default) => accepting_rules(key, chain, devices, default.exemption)?,
            None => Vec::new(),
        };
        let before = default.and_then(|default| default.start);
        let actions = plan_chain(chain, rules, programs, before);
        ops.extend(actions.into_iter().map(|action| Op::new(key, action)));
    }
    Ok(ops)
}

fn is_forward_chain(chain: &Object) -> bool {
    let family = chain.table.family;
    let hook = find(&chain.attributes, NFTA_CHAIN_HOOK);
    let hook = hook.and_then(|hook| find_u32(hook, NFTA_HOOK_HOOKNUM));
    matches!(family, Family::Ip | Family::Ip6 | Family::Inet)
        && hook == Some(Hook::Forward.number(family))
}

/// The name in a rule that starts with `iifname NAME`.
fn input_interface(rule: &[u8]) -> Option<String> {
    let mut expressions = attributes(find(rule, NFTA_RULE_EXPRESSIONS)?);
    let mut next = |kind: &str| {
        let (_, expression) = expressions.next()?;
        if find_str(expression, NFTA_EXPR_NAME)? != kind {
            return None;
        }
        find(expression, NFTA_EXPR_DATA)
    };

    if find_u32(next("meta")?, NFTA_META_KEY)? != NFT_META_IIFNAME {
        return None;
    }
    find_str(find(next("cmp")?, NFTA_CMP_DATA)?, NFTA_DATA_VALUE)
}

/// The comment of a rule. `nft` stores it in the user data, `iptables` in a match.
fn comment(rule: &[u8]) -> Option<String> {
    let tag = find(rule, NFTA_RULE_USERDATA).and_then(|data| find_tag(data, TAG_COMMENT));
    if let Some(tag) = tag {
        return Some(text(tag));
    }

    for (_, expression) in attributes(find(rule, NFTA_RULE_EXPRESSIONS)?) {
        if find_str(expression, NFTA_EXPR_NAME).as_deref() == Some("match")
            && let Some(data) = find(expression, NFTA_EXPR_DATA)
            && find_str(data, NFTA_MATCH_NAME).as_deref() == Some("comment")
        {
            return find_str(data, NFTA_MATCH_INFO);
        }
    }
    None
}

/// Replaces our rules in a chain, unless they are `programs` and directly precede the rule with the
/// handle `before`. `None` means the end of the chain.
fn plan_chain(
    chain: &str,
    rules: &[ForeignRule],
    programs: Vec<Program>,
    before: Option<u64>,
) -> Vec<Action> {
    let ours: Vec<&ForeignRule> = rules.iter().filter(|rule| rule.is_ours()).collect();

    // Comparing the counts as well detects stray copies of our rules elsewhere in the chain.
    let preceding: Vec<Effect> = rules
        .iter()
        .take_while(|rule| Some(rule.handle) != before)
        .map(|rule| rule.effect.clone())
        .collect();
    let desired: Vec<Effect> = programs
        .iter()
        .map(|program| Effect::Ours(Some(program.fingerprint)))
        .collect();
    if ours.len() == desired.len() && preceding.ends_with(&desired) {
        return Vec::new();
    }

    let mut actions = Vec::new();
    for rule in ours {
        actions.push(Action::DeleteRule {
            chain: chain.to_owned(),
            handle: rule.handle,
        });
    }
    for (index, program) in programs.into_iter().enumerate() {
        actions.push(Action::AddRule {
            chain: chain.to_owned(),
            index,
            before,
            program: Box::new(program),
        });
    }
    actions
}

/// The rules that accept packets from and to these devices.
fn accepting_rules(
    table: &TableKey,
    chain: &str,
    devices: &[&str],
    exemption: Exemption,
) -> Result<Vec<Program>, PlanError> {
    let mut programs = Vec::new();
    for device in devices {
        let from_device = Rule::new().when(Field::IifName, *device);
        let mut to_device = Rule::new().when(Field::OifName, *device);
        if exemption == Exemption::Outgoing {
            to_device = to_device.when_any_bit(Field::CtState, Field::ESTABLISHED | Field::RELATED);
        }

        for rule in [from_device, to_device] {
            let rule = rule.verdict(Verdict::Accept).comment(COMMENT);
            let program = compile(&rule, table.family, &BTreeMap::new()).map_err(|source| {
                PlanError::Rule {
                    table: table.clone(),
                    chain: chain.to_owned(),
                    index: programs.len(),
                    source,
                }
            })?;
            programs.push(program);
        }
    }
    Ok(programs)
}

/// The name of firewalld's main table, and the start of the names of its others.
const FIREWALLD: &str = "firewalld";
/// Each takes about 0.1 ms, and fails only if another transaction comes within that time.
const MAX_COMMITS: usize = 100;
/// Identifies our rules.
const COMMENT: &str = "overlay networks";
