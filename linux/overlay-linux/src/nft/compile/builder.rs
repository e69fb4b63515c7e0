//! A program under construction: its registers, its sets, and the protocols that it has checked.

use std::collections::{BTreeMap, BTreeSet};

use super::protocol::{Protocol, ProtocolCheck, read};
use crate::nft::instruction::{self, Instruction};
use crate::nft::program::{AnonymousSet, CompileError, EncodedElement};
use crate::nft::rule::CompareOp;
use crate::nft::ruleset::{Family, Set, SetData};
use crate::nft::uapi::{NFT_REG32_00, NFT_REG32_15};
use crate::nft::value::{Type, Value};

/// The program of one rule, while its statements are compiled.
pub(super) struct ProgramBuilder<'a> {
    pub(super) family: Family,
    /// The sets of the table.
    pub(super) definitions: &'a BTreeMap<String, Set>,
    pub(super) instructions: Vec<Instruction>,
    pub(super) anonymous_sets: Vec<AnonymousSet>,
    pub(super) named_sets: BTreeSet<String>,
    /// The protocols that earlier instructions have already checked for.
    pub(super) checked: BTreeSet<Protocol>,
    /// The first free 32-bit register.
    pub(super) next_register: u32,
}

impl<'a> ProgramBuilder<'a> {
    pub(super) const fn new(family: Family, definitions: &'a BTreeMap<String, Set>) -> Self {
        Self {
            family,
            definitions,
            instructions: Vec::new(),
            anonymous_sets: Vec::new(),
            named_sets: BTreeSet::new(),
            checked: BTreeSet::new(),
            next_register: NFT_REG32_00,
        }
    }

    pub(super) fn push(&mut self, instruction: Instruction) {
        self.instructions.push(instruction);
    }

    /// Reserves registers for a value of these types. Returns the first one.
    pub(super) fn allocate(&mut self, types: &[Type]) -> Result<u32, CompileError> {
        let first = self.next_register;
        for ty in types {
            self.next_register += register_count(*ty);
        }

        if self.next_register > NFT_REG32_15 + 1 {
            return Err(CompileError::Registers);
        }
        Ok(first)
    }

    /// Emits a check that stops the rule for packets without this protocol, unless there already is
    /// one.
    pub(super) fn require(&mut self, protocol: Option<Protocol>) -> Result<(), CompileError> {
        let Some(protocol) = protocol else {
            return Ok(());
        };
        if !self.checked.insert(protocol) {
            return Ok(());
        }

        match protocol.check(self.family) {
            ProtocolCheck::Always => Ok(()),
            ProtocolCheck::Never => {
                let field = format!("{protocol:?}").to_lowercase();
                Err(CompileError::Family {
                    field,
                    family: self.family,
                })
            }
            ProtocolCheck::FieldValue(field, value) => {
                let free = self.next_register;
                let register = self.allocate(&[field.ty()])?;
                self.push(read(field, register));
                let expected = Value::Number(value).encode(&[field.ty()])?;
                self.push(instruction::compare(register, CompareOp::Eq, &expected));

                // The register is needed only for this comparison.
                self.next_register = free;
                Ok(())
            }
        }
    }

    pub(super) fn definition(&self, name: &str) -> Result<&'a Set, CompileError> {
        self.definitions
            .get(name)
            .ok_or_else(|| CompileError::NoSet {
                set: name.to_owned(),
            })
    }

    /// A set of the table that the rule uses.
    pub(super) fn named_set(&mut self, name: &str) -> Result<&'a Set, CompileError> {
        self.named_sets.insert(name.to_owned());
        self.definition(name)
    }

    /// Adds an anonymous set. Returns its index.
    pub(super) fn add_anonymous_set(
        &mut self,
        key: Vec<Type>,
        data: SetData,
        elements: Vec<EncodedElement>,
    ) -> Result<usize, CompileError> {
        if elements.is_empty() {
            return Err(CompileError::Empty);
        }

        self.anonymous_sets.push(AnonymousSet {
            key,
            data,
            elements,
        });
        Ok(self.anonymous_sets.len() - 1)
    }
}

/// The number of 32-bit registers that a value of this type occupies.
pub(super) fn register_count(ty: Type) -> u32 {
    u32::try_from(ty.byte_len().div_ceil(4)).unwrap_or(u32::MAX)
}
