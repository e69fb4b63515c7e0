//! Inserts accept rules into the forward chains of the host's firewall.
//!
//! A packet that one chain accepts can still be dropped by another chain at the same hook, so a
//! table of our own cannot get packets past a firewall that drops forwarded traffic by default, as
//! ufw and Docker do. The accepting rules have to be in the firewall's own chains. They go just
//! before its [default](super::firewall_defaults), so that the administrator's rules still apply.

use std::collections::{BTreeMap, BTreeSet};

use super::batch::{Action, Batch, Op};
use super::compile::compile;
use super::error::NftError;
use super::field::Field;
use super::firewall_defaults::{Effect, Exemption, ForeignRule, ForeignTable};
use super::handle::{MAX_ATTEMPTS, Nft, Report};
use super::observed::{Observed, fingerprint};
use super::plan::PlanError;
use super::program::Program;
use super::rule::{Rule, Verdict};
use super::ruleset::{Family, Hook, TableKey};
use super::uapi::*;
use super::user_data::{TAG_COMMENT, find_tag};
use crate::netlink::{Attributes, attributes, find, find_str, find_u32, find_u64, text};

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
        let mut is_unchanged = true;

        for _ in 0..MAX_ATTEMPTS {
            let mut generation = Some(self.generation()?);
            is_unchanged &= generation == self.known_generation;

            // Use one transaction per table, so that an unchangeable table does not abort the rest.
            let mut errors = Vec::new();
            for ops in self.plan_forwarding(devices)?.into_values() {
                let batch = Batch { ops, generation };
                if let Err(error) = self.apply(&batch) {
                    errors.push(error);
                    continue;
                }

                report.add(&batch);
                generation = self.known_generation;
            }

            // We have not read our own tables, so if someone else changed the ruleset before this
            // call, they must stay marked as unverified.
            self.known_generation = if is_unchanged { generation } else { None };

            // `Busy` means that the ruleset changed while we were planning, so the rule handles may
            // be outdated. Only that is worth another attempt.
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

        let mut filter = Attributes::default();
        filter.put_str(NFTA_RULE_TABLE, FIREWALLD);
        let mut interfaces = BTreeSet::new();
        self.list(
            "list rules",
            NFT_MSG_GETRULE,
            key.family.number(),
            &filter,
            |_, rule| {
                interfaces.extend(input_interface(rule));
            },
        )?;
        Ok(Some(interfaces))
    }

    /// The operations for each table that needs any.
    fn plan_forwarding(
        &mut self,
        devices: &[&str],
    ) -> Result<BTreeMap<TableKey, Vec<Op>>, NftError> {
        let mut plans = BTreeMap::new();
        for (key, table) in self.foreign_forward_tables()? {
            let defaults = table.defaults(&key);

            let mut ops = Vec::new();
            for (chain, rules) in &table.chains {
                let default = defaults.get(chain.as_str());
                // A chain without a dropping default gets no rules, and loses any that we added
                // earlier.
                let programs = match default {
                    Some(default) => accepting_rules(&key, chain, devices, default.exemption)?,
                    None => Vec::new(),
                };
                let before = default.and_then(|default| default.start);
                let actions = plan_chain(chain, rules, programs, before);
                ops.extend(actions.into_iter().map(|action| Op::new(&key, action)));
            }

            if !ops.is_empty() {
                plans.insert(key, ops);
            }
        }
        Ok(plans)
    }

    /// The tables of other owners that have a base chain at the forward hook, with all their rules.
    fn foreign_forward_tables(&mut self) -> Result<BTreeMap<TableKey, ForeignTable>, NftError> {
        let Observed {
            mut foreign,
            locked,
            ..
        } = self.table_names()?;
        foreign.retain(|key| !(locked.contains(key) && key.name.starts_with(FIREWALLD)));
        let all = Attributes::default();

        let mut tables: BTreeMap<TableKey, ForeignTable> = BTreeMap::new();
        self.list("list chains", NFT_MSG_GETCHAIN, 0, &all, |family, chain| {
            if let Some(key) = table_key(family, chain)
                && foreign.contains(&key)
                && is_forward_chain(key.family, chain)
                && let Some(name) = find_str(chain, NFTA_CHAIN_NAME)
            {
                let drops = find_u32(chain, NFTA_CHAIN_POLICY) == Some(NF_DROP.cast_unsigned());
                let table = tables.entry(key).or_default();
                table.chains.insert(name.clone(), Vec::new());
                table.drop_policies.insert(name, drops);
            }
        })?;
        if tables.is_empty() {
            return Ok(tables);
        }

        self.list("list rules", NFT_MSG_GETRULE, 0, &all, |family, rule| {
            if let Some(table) = table_key(family, rule).and_then(|key| tables.get_mut(&key))
                && let Some(chain) = find_str(rule, NFTA_RULE_CHAIN)
                && let Some(handle) = find_u64(rule, NFTA_RULE_HANDLE)
            {
                let effect = match comment(rule).as_deref() {
                    Some(COMMENT) => Effect::Ours(fingerprint(rule, NFTA_RULE_USERDATA)),
                    _ => Effect::of(rule),
                };
                let rules = table.chains.entry(chain).or_default();
                rules.push(ForeignRule { handle, effect });
            }
        })?;

        Ok(tables)
    }
}

/// The table that a chain or rule belongs to. Both use the same attribute number for it.
fn table_key(family: u8, attributes: &[u8]) -> Option<TableKey> {
    Some(TableKey {
        family: Family::from_number(family)?,
        name: find_str(attributes, NFTA_CHAIN_TABLE)?,
    })
}

fn is_forward_chain(family: Family, chain: &[u8]) -> bool {
    let hook = find(chain, NFTA_CHAIN_HOOK).and_then(|hook| find_u32(hook, NFTA_HOOK_HOOKNUM));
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
/// Identifies our rules.
const COMMENT: &str = "overlay networks";
