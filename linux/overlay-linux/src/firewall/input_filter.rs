//! What a firewall's input chains do with a new connection, in a form that can run at another hook.
//!
//! A connection that DNAT sends on to another machine never passes the input hook, and a chain cannot
//! jump to the base chain of another table. To apply the input rules to such a connection, we therefore
//! translate them into chains of our own.

use std::collections::BTreeMap;

use super::{
    Blocker, Firewall, Packet, Transport,
    packet::Field,
    rules::{Condition, Rule, Table},
    translation::{self, Match},
};
use crate::{
    link::IpVersion,
    nft::{self, Hook, Statement, foreign_verdict::Verdict},
};

/// The input rules of a [`Firewall`], for the first packets of the connections of one IP version.
///
/// Conditions on the incoming device, addresses, protocols and ports are kept. For the others, the client
/// is assumed to be an ordinary one: it has no mark, is within any rate limit, and is in none of the sets
/// that have not been [read](Firewall::read_input_sets).
#[derive(Debug)]
pub struct InputFilter {
    version: IpVersion,
    /// Has only the chains that an input hook leads to, and only conditions that are a [`Match`].
    firewall: Firewall,
}

impl Firewall {
    /// Reads the ipsets and the long named sets of addresses that a [`filter_of_published_ports`](Self::filter_of_published_ports)
    /// would use. That can take a while, and is not needed to judge an ordinary client.
    pub fn read_input_sets(&mut self) {
        let skips_ipv4 = self.is_managed_by_docker();

        for table in &mut self.tables {
            let names = table.chains_below(&Hook::Input, |_| false);
            let names: Vec<String> = names.into_iter().map(str::to_owned).collect();

            let chains = table
                .chains
                .iter_mut()
                .filter(|(name, _)| names.contains(name));
            for condition in chains
                .flat_map(|(_, rules)| rules)
                .flat_map(|rule| &mut rule.conditions)
            {
                if let Condition::InLargeSet {
                    field,
                    mask,
                    set,
                    is_negated,
                } = condition
                    && !(skips_ipv4 && mask.len() == 4)
                    && let Some(ranges) = set.read(mask.len())
                {
                    *condition = Condition::InRanges {
                        field: *field,
                        mask: mask.clone(),
                        ranges,
                        is_negated: *is_negated,
                    };
                }
            }
        }
    }

    /// The rules that a new connection to the host has to pass. `None` if they accept everything.
    pub(super) fn input_filter(&self, version: IpVersion) -> Option<InputFilter> {
        let tables: Vec<_> = self
            .tables
            .iter()
            .filter(|table| table.sees(version))
            .map(|table| input_part(table, version))
            .filter(may_drop)
            .collect();

        (!tables.is_empty()).then_some(InputFilter {
            version,
            firewall: Self { tables },
        })
    }
}

impl InputFilter {
    /// The rule or policy that refuses the connection which this packet opens.
    #[must_use]
    pub fn find_drop(&self, packet: &Packet) -> Option<Blocker> {
        self.firewall.find_drop(&Hook::Input, packet)
    }

    /// Adds the chains to `table`, and returns the rules for one base chain in place of each of the
    /// firewall's. These accept what the original accepts, and end in `refuse` where it drops or rejects.
    pub fn add_chains(&self, table: &mut nft::Table, refuse: &Statement) -> Vec<Vec<nft::Rule>> {
        let refuse_all = nft::Rule::new().then(refuse.clone());

        let mut entries = Vec::new();
        for (number, original) in self.firewall.tables.iter().enumerate() {
            // The original's name is only a hint for the reader, and may be too long to have a prefix.
            let mut names = BTreeMap::new();
            for (index, name) in original.chains.keys().enumerate() {
                names.insert(name.as_str(), format!("input-{number}-{index}-{name:.32}"));
            }

            for (rules, name) in original.chains.values().zip(names.values()) {
                let rules = rules
                    .iter()
                    .flat_map(|rule| self.translate(rule, &names, refuse))
                    .collect();
                table.chain(name.clone(), nft::Chain { base: None, rules });
            }

            for base in &original.base_chains {
                let call = names
                    .get(base.name.as_str())
                    .map(|name| nft::Rule::new().jump(name));
                let policy = base.drops_by_default.then(|| refuse_all.clone());
                entries.push(call.into_iter().chain(policy).collect());
            }
        }
        entries
    }

    fn translate(
        &self,
        rule: &Rule,
        names: &BTreeMap<&str, String>,
        refuse: &Statement,
    ) -> Vec<nft::Rule> {
        let mut rules = vec![nft::Rule::new()];
        for condition in &rule.conditions {
            let condition = Match::of(condition, self.version).expect("`resolve` keeps only these");
            rules = rules
                .iter()
                .flat_map(|rule| condition.add_to(rule))
                .collect();
        }

        let name = |chain: &str| {
            let name = names.get(chain).expect("`input_part` adds every target");
            name.clone()
        };
        let action = match &rule.verdict {
            Verdict::Drop => refuse.clone(),
            Verdict::Accept => Statement::Verdict(nft::Verdict::Accept),
            Verdict::Return => Statement::Verdict(nft::Verdict::Return),
            Verdict::Jump(chain) => Statement::Verdict(nft::Verdict::Jump(name(chain))),
            Verdict::Goto(chain) => Statement::Verdict(nft::Verdict::Goto(name(chain))),
            Verdict::Mangle => return Vec::new(),
        };
        rules
            .into_iter()
            .map(|rule| rule.then(action.clone()))
            .collect()
    }
}

/// The chains that the table's input hooks lead to, with the rules that may apply to an ordinary client.
fn input_part(table: &Table, version: IpVersion) -> Table {
    let base_chains: Vec<_> = table.base_chains_at(&Hook::Input).cloned().collect();

    let mut chains = BTreeMap::new();
    let mut pending: Vec<String> = base_chains.iter().map(|base| base.name.clone()).collect();
    while let Some(name) = pending.pop() {
        if chains.contains_key(&name) {
            continue;
        }

        let original = table.chains.get(&name).into_iter().flatten();
        let rules: Vec<_> = original.filter_map(|rule| resolve(rule, version)).collect();
        pending.extend(rules.iter().filter_map(Rule::target).map(str::to_owned));
        chains.insert(name, rules);
    }

    Table {
        tool: table.tool,
        key: table.key.clone(),
        base_chains,
        chains,
    }
}

/// Decides the conditions that are not a [`Match`]. Returns `None` if one of them is false.
fn resolve(rule: &Rule, version: IpVersion) -> Option<Rule> {
    let first_packet = Packet::new(version, Transport::Tcp, 0);
    let load = |field| {
        if field == Field::Mark {
            return Some(vec![0; 4]);
        }
        first_packet.load(field)
    };

    let mut conditions = Vec::new();
    for condition in &rule.conditions {
        if let Some(halves) = translation::split(condition, version) {
            conditions.extend(halves);
            continue;
        }
        if Match::of(condition, version).is_some() {
            conditions.push(condition.clone());
            continue;
        }

        let holds = match condition {
            Condition::InRanges { .. } => condition.holds_with(load) == Some(true),
            // A rate limit either admits the packets below it, or drops those above it.
            Condition::RateLimit => matches!(rule.verdict, Verdict::Accept | Verdict::Return),
            // Another condition stands for the instruction that has read the field.
            Condition::DependsOn(_) | Condition::Likely => true,
            Condition::InLargeSet { is_negated, .. } => *is_negated,
            Condition::Unknown | Condition::PerPacket | Condition::ReversePath => false,
        };
        if !holds {
            return None;
        }
    }

    Some(Rule {
        position: rule.position,
        conditions,
        verdict: rule.verdict.clone(),
    })
}

fn may_drop(table: &Table) -> bool {
    let mut rules = table.chains.values().flatten();
    table.base_chains.iter().any(|base| base.drops_by_default)
        || rules.any(|rule| rule.verdict == Verdict::Drop)
}
