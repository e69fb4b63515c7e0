//! A plan: the operations to send to the kernel, in order.

use std::fmt;

use super::program::{EncodedElement, Program};
use super::ruleset::{BaseChain, Policy, Set, TableKey};

/// The operations that turn the observed state into the desired one. Changes to tables, chains,
/// rules and sets are applied atomically. Tables that were dormant or have lost their protection
/// are then activated in a second transaction.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    pub(super) ops: Vec<Op>,
    /// The ruleset generation that the plan is based on.
    pub(super) generation: Option<u32>,
}

impl Batch {
    /// Whether there is nothing to change.
    pub fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }

    /// The operations in order. `Display` describes them.
    pub fn ops(&self) -> &[Op] {
        &self.ops
    }

    /// Splits the batch into the changes and the activations, because the kernel rejects a
    /// transaction that touches both a table's flags and one of its base chains.
    pub(super) fn transactions(&self) -> impl Iterator<Item = &[Op]> {
        self.ops
            .chunk_by(|one, next| is_activation(one) == is_activation(next))
    }
}

/// One operation of a [`Batch`].
#[derive(Clone, Debug)]
pub struct Op {
    pub(super) table: TableKey,
    pub(super) action: Action,
}

impl Op {
    pub(super) fn new(table: &TableKey, action: Action) -> Self {
        Self {
            table: table.clone(),
            action,
        }
    }
}

#[derive(Clone, Debug)]
pub(super) enum Action {
    AddTable {
        owner: String,
        protected: bool,
    },
    /// Clears the `dormant` flag, which disables a table, and takes over a protected table whose
    /// owning socket was closed.
    ActivateTable {
        protected: bool,
    },
    DeleteTable,
    AddChain {
        chain: String,
        base: Option<BaseChain>,
    },
    SetPolicy {
        chain: String,
        policy: Policy,
    },
    DeleteChain {
        chain: String,
    },
    FlushChain {
        chain: String,
    },
    /// Adds a rule before the one with the handle `before`, or at the end.
    AddRule {
        chain: String,
        index: usize,
        before: Option<u64>,
        program: Box<Program>,
    },
    DeleteRule {
        chain: String,
        handle: u64,
    },
    AddSet {
        set: String,
        definition: Box<Set>,
    },
    DeleteSet {
        set: String,
    },
    AddElements {
        set: String,
        elements: Vec<EncodedElement>,
    },
    DeleteElements {
        set: String,
        keys: Vec<Vec<u8>>,
    },
}

impl fmt::Display for Op {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let table = &self.table;
        match &self.action {
            Action::AddTable { .. } => write!(f, "add table {table}"),
            Action::ActivateTable { .. } => write!(f, "activate table {table}"),
            Action::DeleteTable => write!(f, "delete table {table}"),
            Action::AddChain { chain, .. } => write!(f, "add chain {table} {chain}"),
            Action::SetPolicy { chain, .. } => write!(f, "set policy of chain {table} {chain}"),
            Action::DeleteChain { chain } => write!(f, "delete chain {table} {chain}"),
            Action::FlushChain { chain } => write!(f, "flush chain {table} {chain}"),
            Action::AddRule { chain, index, .. } => {
                write!(f, "add rule {index} of chain {table} {chain}")
            }
            Action::DeleteRule { chain, handle } => {
                write!(
                    f,
                    "delete rule with handle {handle} of chain {table} {chain}"
                )
            }
            Action::AddSet { set, .. } => write!(f, "add set {table} {set}"),
            Action::DeleteSet { set } => write!(f, "delete set {table} {set}"),
            Action::AddElements { set, elements } => {
                write!(f, "add {} elements to set {table} {set}", elements.len())
            }
            Action::DeleteElements { set, keys } => {
                write!(f, "delete {} elements of set {table} {set}", keys.len())
            }
        }
    }
}

const fn is_activation(op: &Op) -> bool {
    matches!(op.action, Action::ActivateTable { .. })
}
