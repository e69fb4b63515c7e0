//! Compiled rules and compilation errors.

use std::collections::{BTreeMap, BTreeSet};

use super::fingerprint::{Fingerprint, Hasher};
use super::instruction::{Instruction, verdict_code};
use super::rule::Verdict;
use super::ruleset::{Family, Set, SetData};
use super::value::{Type, Value, ValueError};

/// Why a rule or a set cannot be compiled for the kernel.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum CompileError {
    /// A constant cannot be used as the required type.
    #[error(transparent)]
    Value(#[from] ValueError),
    /// An expression has the wrong type.
    #[error("expected {expected:?}, found {found:?}")]
    Type {
        found: Vec<Type>,
        expected: Vec<Type>,
    },
    /// A constant's type cannot be inferred from its context.
    #[error("the type of {value} is unknown")]
    Untyped { value: Value },
    /// The field does not exist in this table's family.
    #[error("{field} does not exist in a table of family {family}")]
    Family { field: String, family: Family },
    /// The table has no set of that name.
    #[error("the table has no set {set:?}")]
    NoSet { set: String },
    /// The set is of the wrong kind for this use.
    #[error("set {set:?} is not {expected}")]
    SetKind { set: String, expected: &'static str },
    /// The table has no chain of that name.
    #[error("the table has no chain {chain:?}")]
    NoChain { chain: String },
    /// An anonymous set or map is empty, or a modulus is 0.
    #[error("there are no values to select from")]
    Empty,
    /// A statement needs more registers than the kernel has.
    #[error("a statement needs more than 64 bytes of registers")]
    Registers,
    /// A name, a comment or a list is too long for the kernel.
    #[error("{what} is too long")]
    TooLong { what: String },
}

/// A rule in the form that the kernel executes.
#[derive(Clone, Debug)]
pub(super) struct Program {
    pub(super) instructions: Vec<Instruction>,
    pub(super) anonymous_sets: Vec<AnonymousSet>,
    /// The names of the table's sets that the rule uses.
    pub(super) named_sets: BTreeSet<String>,
    pub(super) fingerprint: Fingerprint,
    pub(super) comment: Option<String>,
}

/// A set that belongs to one rule.
#[derive(Clone, Debug)]
pub(super) struct AnonymousSet {
    pub(super) key: Vec<Type>,
    pub(super) data: SetData,
    pub(super) elements: Vec<EncodedElement>,
}

/// An element of a set, encoded for the kernel.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct EncodedElement {
    pub(super) key: Vec<u8>,
    pub(super) data: EncodedData,
}

/// The data of an element, encoded for the kernel.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum EncodedData {
    Nothing,
    Value(Vec<u8>),
    Verdict(Verdict),
}

/// The fingerprint of a rule. It covers the definitions of the sets that the rule uses.
pub(super) fn rule_fingerprint(
    instructions: &[Instruction],
    anonymous_sets: &[AnonymousSet],
    comment: Option<&str>,
    named_sets: &BTreeSet<String>,
    definitions: &BTreeMap<String, Set>,
) -> Result<Fingerprint, CompileError> {
    let mut hasher = Hasher::default();
    for instruction in instructions {
        let (name, attributes) = match instruction {
            Instruction::Plain { name, attributes } => (*name, attributes),
            Instruction::LookupAnonymous { attributes, .. } => ("lookup anonymous", attributes),
        };
        let attributes = attributes.finish().ok_or_else(|| CompileError::TooLong {
            what: "rule".to_owned(),
        })?;
        hasher.field(name.as_bytes()).field(attributes);
    }

    for set in anonymous_sets {
        hasher.types(&set.key, &set.data);
        for element in &set.elements {
            hasher.field(&element.key);
            match &element.data {
                EncodedData::Nothing => hasher.field(&[]),
                EncodedData::Value(value) => hasher.field(value),
                EncodedData::Verdict(verdict) => {
                    let (code, chain) = verdict_code(verdict);
                    hasher
                        .field(&code.to_be_bytes())
                        .field(chain.unwrap_or_default().as_bytes())
                }
            };
        }
    }

    hasher.field(comment.unwrap_or_default().as_bytes());
    for set in named_sets {
        hasher.field(set.as_bytes());
        if let Some(definition) = definitions.get(set) {
            hasher.field(&Fingerprint::of_definition(definition).to_bytes());
        }
    }

    Ok(hasher.finish())
}
