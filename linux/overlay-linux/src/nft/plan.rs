//! Computes the operations that turn the observed state into the desired one, in an order that the
//! kernel accepts.

use std::collections::{BTreeMap, BTreeSet};

use super::batch::{Action, Batch, Op};
use super::compile::{compile, encode_elements};
use super::fingerprint::Fingerprint;
use super::observed::{Observed, ObservedBaseChain, ObservedChain, ObservedRule, ObservedTable};
use super::program::{CompileError, EncodedData, EncodedElement, Program};
use super::rule::{Rule, Statement, Verdict, VerdictMapRef};
use super::ruleset::{
    BaseChain, Chain, ElementData, Family, Ruleset, Set, SetData, Table, TableKey,
};

/// Why the desired state is invalid.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum PlanError {
    /// A table with this name already exists and belongs to someone else.
    #[error("table {table} already exists and has a different owner")]
    Foreign { table: TableKey },
    /// A rule is invalid.
    #[error("rule {index} of chain {table} {chain}: {source}")]
    Rule {
        table: TableKey,
        chain: String,
        index: usize,
        source: CompileError,
    },
    /// A set is invalid.
    #[error("set {table} {set}: {source}")]
    Set {
        table: TableKey,
        set: String,
        source: CompileError,
    },
    /// A name is empty, longer than 255 bytes or contains a NUL.
    #[error("{name:?} is not a valid name of a table, chain or set")]
    Name { name: String },
}

/// Computes the operations that turn the observed state into the desired one.
///
/// Unchanged rules are left alone and keep their counters. In a changed chain, only the rules from
/// the first difference to the last are replaced. Set elements are added and deleted individually.
///
/// # Errors
/// [`PlanError`] if the desired state is invalid.
pub fn plan(observed: &Observed, desired: &Ruleset) -> Result<Batch, PlanError> {
    let mut stages = Stages::default();

    for key in observed.tables.keys() {
        if !desired.tables.contains_key(key) {
            stages.tables.push(Op::new(key, Action::DeleteTable));
        }
    }

    let absent = ObservedTable::default();
    for (key, table) in &desired.tables {
        check_name(&key.name)?;
        if observed.foreign.contains(key) {
            return Err(PlanError::Foreign { table: key.clone() });
        }

        if !observed.tables.contains_key(key) {
            let action = Action::AddTable {
                owner: observed.owner.clone(),
                protected: observed.protect,
            };
            stages.tables.push(Op::new(key, action));
        }

        // Another program may have disabled the table by making it dormant. A protected table also
        // has to be claimed again once the socket that owned it has closed.
        let current = observed.tables.get(key).unwrap_or(&absent);
        let has_lost_protection = current.persistent && !current.has_socket;
        if current.dormant || has_lost_protection {
            let action = Action::ActivateTable {
                protected: current.persistent,
            };
            stages.activate.push(Op::new(key, action));
        }

        let table_plan = TablePlan {
            key,
            table,
            current,
            has_all_chains: true,
            stages: &mut stages,
        };
        table_plan.run()?;
    }

    Ok(Batch {
        ops: stages.in_order(),
        generation: observed.generation,
    })
}

/// Plans changes to set elements and chains in existing tables, without observing them.
///
/// The rulesets contain only what may differ: `from` is what the kernel has, and `to` what it
/// should have.
pub(super) fn plan_update(from: &Ruleset, to: &Ruleset) -> Result<Vec<Op>, PlanError> {
    let mut stages = Stages::default();

    for (table, set) in set_names(from).union(&set_names(to)) {
        let [old, new] = [from, to].map(|ruleset| ruleset.tables.get(table)?.sets.get(set));
        stages
            .update_elements(table, set, old, new)
            .map_err(|source| set_error(table, set, source))?;
    }

    let empty = Table::default();
    let keys: BTreeSet<_> = from.tables.keys().chain(to.tables.keys()).collect();
    for key in keys {
        let present = from.tables.get(key).unwrap_or(&empty);
        let mut table_plan = TablePlan {
            key,
            table: to.tables.get(key).unwrap_or(&empty),
            current: &ObservedTable::default(),
            has_all_chains: true,
            stages: &mut stages,
        };
        table_plan.update_chains(&present.chains, &BTreeSet::new())?;
    }

    Ok(stages.in_order())
}

/// Like [`plan_update`], but also creates and deletes the tables and sets that only one side has.
pub(super) fn plan_table_update(
    from: &Ruleset,
    to: &Ruleset,
    add_table: &Action,
) -> Result<Vec<Op>, PlanError> {
    let mut stages = Stages::default();
    for key in from
        .tables
        .keys()
        .filter(|key| !to.tables.contains_key(key))
    {
        stages.tables.push(Op::new(key, Action::DeleteTable));
    }

    let empty = Table::default();
    for (key, table) in &to.tables {
        if !from.tables.contains_key(key) {
            check_name(&key.name)?;
            stages.tables.push(Op::new(key, add_table.clone()));
        }

        let present = from.tables.get(key).unwrap_or(&empty);
        let mut table_plan = TablePlan {
            key,
            table,
            current: &ObservedTable::default(),
            has_all_chains: false,
            stages: &mut stages,
        };
        let deleted_sets = table_plan.update_sets(&present.sets)?;
        table_plan.update_chains(&present.chains, &deleted_sets)?;
    }

    Ok(stages.in_order())
}

fn set_names(ruleset: &Ruleset) -> BTreeSet<(TableKey, String)> {
    let mut names = BTreeSet::new();
    for (key, table) in &ruleset.tables {
        for set in table.sets.keys() {
            names.insert((key.clone(), set.clone()));
        }
    }
    names
}

/// The encoded elements that `set` has but `other` has not.
fn changed_elements(
    set: Option<&Set>,
    other: Option<&Set>,
) -> Result<Vec<EncodedElement>, CompileError> {
    let Some(set) = set.filter(|set| other != Some(set)) else {
        return Ok(Vec::new());
    };

    let mut changed = set.clone();
    if let Some(other) = other {
        changed
            .elements
            .retain(|key, data| other.elements.get(key) != Some(data));
    }
    encode_elements(&changed)
}

fn set_error(table: &TableKey, set: &str, source: CompileError) -> PlanError {
    PlanError::Set {
        table: table.clone(),
        set: set.to_owned(),
        source,
    }
}

/// The operations of all tables by stage. References are removed before their targets and added
/// after them.
#[derive(Default)]
struct Stages {
    tables: Vec<Op>,
    remove_references: Vec<Op>,
    delete: Vec<Op>,
    create: Vec<Op>,
    add_elements: Vec<Op>,
    add_rules: Vec<Op>,
    /// Comes last, so that no packet hits a dormant table's outdated rules.
    activate: Vec<Op>,
}

impl Stages {
    /// Plans the difference between two versions of a set's elements.
    fn update_elements(
        &mut self,
        table: &TableKey,
        name: &str,
        from: Option<&Set>,
        to: Option<&Set>,
    ) -> Result<(), CompileError> {
        let current = changed_elements(from, to)?
            .into_iter()
            .map(|element| (element.key, element.data))
            .collect();
        let mut elements = changed_elements(to, from)?;
        let keys = difference(&current, &mut elements);

        if !keys.is_empty() {
            let set = name.to_owned();
            let action = Action::DeleteElements { set, keys };
            self.remove_references.push(Op::new(table, action));
        }
        if !elements.is_empty() {
            let set = name.to_owned();
            let action = Action::AddElements { set, elements };
            self.add_elements.push(Op::new(table, action));
        }
        Ok(())
    }

    fn in_order(self) -> Vec<Op> {
        let Self {
            tables,
            remove_references,
            delete,
            create,
            add_elements,
            add_rules,
            activate,
        } = self;
        [
            tables,
            remove_references,
            delete,
            create,
            add_elements,
            add_rules,
            activate,
        ]
        .into_iter()
        .flatten()
        .collect()
    }
}

struct TablePlan<'a> {
    key: &'a TableKey,
    table: &'a Table,
    current: &'a ObservedTable,
    /// Whether `table` has every chain that a rule may call. If not, only the kernel can check that.
    has_all_chains: bool,
    stages: &'a mut Stages,
}

impl TablePlan<'_> {
    fn run(mut self) -> Result<(), PlanError> {
        // Plan the sets first, because the chains need to know which of them are recreated.
        let mut replaced = BTreeSet::new();
        for (name, set) in &self.table.sets {
            check_name(name)?;
            let is_replaced = self
                .plan_set(name, set)
                .map_err(|source| set_error(self.key, name, source))?;
            if is_replaced {
                replaced.insert(name.clone());
            }
        }

        for name in self.current.sets.keys() {
            if !self.table.sets.contains_key(name) {
                let op = self.op(Action::DeleteSet { set: name.clone() });
                self.stages.delete.push(op);
            }
        }

        for (name, current) in &self.current.chains {
            if !self.table.chains.contains_key(name) {
                self.delete_chain(name, current);
            }
        }

        for (name, chain) in &self.table.chains {
            check_name(name)?;
            let programs = self.compile_chain(name)?;
            self.plan_chain(name, chain.base.as_ref(), programs, &replaced);
        }

        Ok(())
    }

    /// Creates, deletes and recreates sets. Returns the names of those that the kernel does not keep.
    fn update_sets(
        &mut self,
        present: &BTreeMap<String, Set>,
    ) -> Result<BTreeSet<String>, PlanError> {
        let desired = &self.table.sets;

        let mut deleted = BTreeSet::new();
        for (name, set) in present {
            if !desired
                .get(name)
                .is_some_and(|wanted| wanted.has_same_definition(set))
            {
                let op = self.op(Action::DeleteSet { set: name.clone() });
                self.stages.delete.push(op);
                deleted.insert(name.clone());
            }
        }

        for (name, set) in desired {
            let kept = present.get(name).filter(|_| !deleted.contains(name));
            let planned = match kept {
                Some(kept) => self
                    .stages
                    .update_elements(self.key, name, Some(kept), Some(set)),
                None => {
                    check_name(name)?;
                    self.plan_set(name, set).map(drop)
                }
            };
            planned.map_err(|source| set_error(self.key, name, source))?;
        }
        Ok(deleted)
    }

    /// Replaces the chains that differ from those in the kernel, or that use one of the deleted sets.
    fn update_chains(
        &mut self,
        present: &BTreeMap<String, Chain>,
        deleted_sets: &BTreeSet<String>,
    ) -> Result<(), PlanError> {
        let desired = &self.table.chains;

        let mut unchanged = BTreeSet::new();
        for (name, chain) in present {
            let wanted = desired.get(name);
            if wanted == Some(chain) && !self.uses_any(name, deleted_sets)? {
                unchanged.insert(name);
                continue;
            }

            let flush = self.op(Action::FlushChain {
                chain: name.clone(),
            });
            self.stages.remove_references.push(flush);

            if wanted.is_none_or(|wanted| wanted.base != chain.base) {
                let delete = self.op(Action::DeleteChain {
                    chain: name.clone(),
                });
                self.stages.delete.push(delete);
            }
        }

        for (name, chain) in desired {
            let existing = present.get(name);
            if unchanged.contains(name) {
                continue;
            }

            if existing.is_none_or(|existing| existing.base != chain.base) {
                check_name(name)?;
                let add = self.op(Action::AddChain {
                    chain: name.clone(),
                    base: chain.base.clone(),
                });
                self.stages.create.push(add);
            }
            self.add_rules(name, 0, self.compile_chain(name)?, None);
        }

        Ok(())
    }

    fn uses_any(&self, chain: &str, sets: &BTreeSet<String>) -> Result<bool, PlanError> {
        if sets.is_empty() {
            return Ok(false);
        }
        let programs = self.compile_chain(chain)?;
        Ok(programs
            .iter()
            .any(|program| !program.named_sets.is_disjoint(sets)))
    }

    /// Plans one set. Returns whether it is recreated, in which case the rules that use it must be too.
    fn plan_set(&mut self, name: &str, set: &Set) -> Result<bool, CompileError> {
        check_set(name, set)?;
        for data in set.elements.values() {
            if let ElementData::Verdict(verdict) = data {
                self.check_chain(verdict)?;
            }
        }

        let mut missing = encode_elements(set)?;
        let current = self.current.sets.get(name);
        let unchanged = current
            .is_some_and(|current| current.fingerprint == Some(Fingerprint::of_definition(set)));

        // A set's definition is immutable, so changing it means recreating the set.
        if let Some(current) = current
            && unchanged
        {
            let keys = difference(&current.elements, &mut missing);
            if !keys.is_empty() {
                let op = self.op(Action::DeleteElements {
                    set: name.to_owned(),
                    keys,
                });
                self.stages.remove_references.push(op);
            }
        } else {
            if current.is_some() {
                let op = self.op(Action::DeleteSet {
                    set: name.to_owned(),
                });
                self.stages.delete.push(op);
            }
            let op = self.op(Action::AddSet {
                set: name.to_owned(),
                definition: Box::new(set.clone()),
            });
            self.stages.create.push(op);
        }

        if !missing.is_empty() {
            let op = self.op(Action::AddElements {
                set: name.to_owned(),
                elements: missing,
            });
            self.stages.add_elements.push(op);
        }

        Ok(current.is_some() && !unchanged)
    }

    /// Checks that the table has the chain that a verdict calls.
    fn check_chain(&self, verdict: &Verdict) -> Result<(), CompileError> {
        match verdict {
            Verdict::Jump(chain) | Verdict::Goto(chain)
                if self.has_all_chains && !self.table.chains.contains_key(chain) =>
            {
                Err(CompileError::NoChain {
                    chain: chain.clone(),
                })
            }
            Verdict::Jump(_)
            | Verdict::Goto(_)
            | Verdict::Accept
            | Verdict::Drop
            | Verdict::Return
            | Verdict::Continue => Ok(()),
        }
    }

    fn check_statement(&self, statement: &Statement) -> Result<(), CompileError> {
        if let Statement::Verdict(verdict) = statement {
            self.check_chain(verdict)?;
        }
        if let Statement::VerdictMap {
            map: VerdictMapRef::Anonymous(pairs),
            ..
        } = statement
        {
            for verdict in pairs.values() {
                self.check_chain(verdict)?;
            }
        }
        Ok(())
    }

    fn compile_chain(&self, name: &str) -> Result<Vec<Program>, PlanError> {
        let Some(chain) = self.table.chains.get(name) else {
            return Ok(Vec::new());
        };

        let mut programs = Vec::with_capacity(chain.rules.len());
        for (index, rule) in chain.rules.iter().enumerate() {
            let program = self.compile_rule(rule).map_err(|source| PlanError::Rule {
                table: self.key.clone(),
                chain: name.to_owned(),
                index,
                source,
            })?;
            programs.push(program);
        }
        Ok(programs)
    }

    fn compile_rule(&self, rule: &Rule) -> Result<Program, CompileError> {
        for statement in &rule.statements {
            self.check_statement(statement)?;
        }
        compile(rule, self.key.family, &self.table.sets)
    }

    fn plan_chain(
        &mut self,
        name: &str,
        base: Option<&BaseChain>,
        programs: Vec<Program>,
        replaced_sets: &BTreeSet<String>,
    ) {
        let current = self.current.chains.get(name);
        let usable =
            current.filter(|current| same_hook(self.key.family, base, current.base.as_ref()));
        let Some(current) = usable else {
            if let Some(current) = current {
                self.delete_chain(name, current);
            }
            let op = self.op(Action::AddChain {
                chain: name.to_owned(),
                base: base.cloned(),
            });
            self.stages.create.push(op);
            self.add_rules(name, 0, programs, None);
            return;
        };

        if let (Some(base), Some(current)) = (base, &current.base)
            && current.policy != base.policy.number()
        {
            let op = self.op(Action::SetPolicy {
                chain: name.to_owned(),
                policy: base.policy,
            });
            self.stages.create.push(op);
        }

        self.plan_rules(name, current, programs, replaced_sets);
    }

    /// Replaces the rules between the first and the last difference.
    #[expect(
        clippy::indexing_slicing,
        reason = "the prefix and the suffix do not overlap"
    )]
    fn plan_rules(
        &mut self,
        name: &str,
        current: &ObservedChain,
        mut programs: Vec<Program>,
        replaced_sets: &BTreeSet<String>,
    ) {
        // Find the common prefix and suffix, making sure that they do not overlap.
        let shorter = programs.len().min(current.rules.len());
        let head = programs
            .iter()
            .zip(&current.rules)
            .take_while(|(program, rule)| is_current(program, rule, replaced_sets))
            .count();
        let tail = programs
            .iter()
            .rev()
            .zip(current.rules.iter().rev())
            .take(shorter - head)
            .take_while(|(program, rule)| is_current(program, rule, replaced_sets))
            .count();

        let old = &current.rules[head..current.rules.len() - tail];

        // One flush is cheaper than deleting all rules one by one.
        if old.len() == current.rules.len() && old.len() > 1 {
            let op = self.op(Action::FlushChain {
                chain: name.to_owned(),
            });
            self.stages.remove_references.push(op);
        } else {
            for rule in old {
                let op = self.op(Action::DeleteRule {
                    chain: name.to_owned(),
                    handle: rule.handle,
                });
                self.stages.remove_references.push(op);
            }
        }

        // The new rules go in front of the unchanged suffix, or at the end if there is none.
        let before = current
            .rules
            .get(current.rules.len() - tail)
            .map(|rule| rule.handle);
        let new = programs.drain(head..programs.len() - tail).collect();
        self.add_rules(name, head, new, before);
    }

    /// Adds rules before the one with the handle `before`. `first` is the index of the first one in
    /// the chain.
    fn add_rules(&mut self, name: &str, first: usize, programs: Vec<Program>, before: Option<u64>) {
        for (index, program) in programs.into_iter().enumerate() {
            let op = self.op(Action::AddRule {
                chain: name.to_owned(),
                index: first + index,
                before,
                program: Box::new(program),
            });
            self.stages.add_rules.push(op);
        }
    }

    fn delete_chain(&mut self, name: &str, current: &ObservedChain) {
        if !current.rules.is_empty() {
            let op = self.op(Action::FlushChain {
                chain: name.to_owned(),
            });
            self.stages.remove_references.push(op);
        }

        let op = self.op(Action::DeleteChain {
            chain: name.to_owned(),
        });
        self.stages.delete.push(op);
    }

    fn op(&self, action: Action) -> Op {
        Op::new(self.key, action)
    }
}

/// Whether a rule can be kept, because it is unchanged and none of its sets is being recreated.
fn is_current(program: &Program, rule: &ObservedRule, replaced_sets: &BTreeSet<String>) -> bool {
    rule.fingerprint == Some(program.fingerprint) && program.named_sets.is_disjoint(replaced_sets)
}

/// Returns the keys to delete, and leaves in `desired` the elements to add. An element whose data
/// changed is both.
fn difference(
    current: &BTreeMap<Vec<u8>, EncodedData>,
    desired: &mut Vec<EncodedElement>,
) -> Vec<Vec<u8>> {
    let data: BTreeMap<_, _> = desired
        .iter()
        .map(|element| (&element.key, &element.data))
        .collect();
    let keys = current
        .iter()
        .filter(|(key, current)| data.get(key) != Some(current))
        .map(|(key, _)| key.clone())
        .collect();

    desired.retain(|element| current.get(&element.key) != Some(&element.data));
    keys
}

/// Whether the existing chain can be kept. A chain's type, hook, priority and device are immutable.
fn same_hook(
    family: Family,
    desired: Option<&BaseChain>,
    current: Option<&ObservedBaseChain>,
) -> bool {
    match (desired, current) {
        (None, None) => true,
        (Some(desired), Some(current)) => {
            desired.kind.name() == current.kind
                && desired.hook.number(family) == current.hook
                && desired.priority == current.priority
                && desired.hook.device() == current.device.as_deref()
        }
        (None, Some(_)) | (Some(_), None) => false,
    }
}

fn check_name(name: &str) -> Result<(), PlanError> {
    if name.is_empty() || name.len() > MAX_NAME_LEN || name.contains('\0') {
        return Err(PlanError::Name {
            name: name.to_owned(),
        });
    }
    Ok(())
}

fn check_set(name: &str, set: &Set) -> Result<(), CompileError> {
    let no_values = matches!(&set.data, SetData::Values(types) if types.is_empty());
    if set.key.is_empty() || no_values {
        return Err(CompileError::SetKind {
            set: name.to_owned(),
            expected: "of any type",
        });
    }
    Ok(())
}

const MAX_NAME_LEN: usize = 255;
