//! Compiles expressions: chooses registers and adds the protocol checks of all fields.

use std::net::Ipv4Addr;

use super::builder::{ProgramBuilder, register_count};
use super::protocol::{Protocol, read};
use crate::nft::expression::{Expression, MapRef};
use crate::nft::instruction::{self, NumberRange};
use crate::nft::program::{CompileError, EncodedData, EncodedElement};
use crate::nft::ruleset::SetData;
use crate::nft::value::{Type, Value};

impl ProgramBuilder<'_> {
    /// Loads the value of an expression into free registers. Returns the first one.
    pub(super) fn evaluate(
        &mut self,
        expression: &Expression,
        types: &[Type],
    ) -> Result<u32, CompileError> {
        let found = self.types(expression, Some(types))?;
        if !are_compatible(&found, types) {
            return Err(CompileError::Type {
                found,
                expected: types.to_vec(),
            });
        }

        // A field is only an offset into the packet, so the protocol checks have to come before the
        // load. Otherwise the rule would match unrelated bytes of other protocols.
        self.require_protocols(expression)?;
        let dest = self.allocate(types)?;
        self.load(expression, types, dest)?;
        Ok(dest)
    }

    fn load(
        &mut self,
        expression: &Expression,
        types: &[Type],
        dest: u32,
    ) -> Result<(), CompileError> {
        let free = self.next_register;
        match expression {
            Expression::Value(value) => self.load_constant(value, types, dest)?,
            Expression::Field(field) => self.push(read(*field, dest)),
            Expression::Masked(inner, mask) => {
                self.load(inner, types, dest)?;

                // An address cannot be encoded from a plain number, so convert the mask to one.
                let mask = match types {
                    [Type::Ipv4] => Ipv4Addr::from_bits(*mask).into(),
                    _ => Value::Number(*mask),
                };
                self.push(instruction::mask(dest, &mask.encode(types)?));
            }
            Expression::Network(inner, netmask) => {
                self.load(inner, types, dest)?;
                self.push(instruction::mask(dest, &Value::Ip(*netmask).encode(types)?));
            }
            Expression::Xor(inner, other) => {
                self.load(inner, types, dest)?;
                self.push(instruction::xor(dest, &Value::Ip(*other).encode(types)?));
            }
            Expression::Concat(parts) => {
                let mut register = dest;
                for (part, ty) in parts.iter().zip(types) {
                    self.load(part, std::slice::from_ref(ty), register)?;
                    register += register_count(*ty);
                }
            }
            Expression::Hash {
                input,
                modulus,
                seed,
                offset,
            } => {
                let range = number_range(*modulus, *offset)?;
                let key = self.types(input, None)?;
                let source = self.evaluate(input, &key)?;
                // In registers, every component is padded to 4 bytes, even if it is the only one.
                let len = key.iter().map(|ty| register_count(*ty) * 4).sum();
                self.push(instruction::hash(source, len, dest, range, *seed));
            }
            Expression::NumberGenerator {
                random,
                modulus,
                offset,
            } => {
                let range = number_range(*modulus, *offset)?;
                self.push(instruction::number_generator(dest, *random, range));
            }
            Expression::Lookup { key, map } => self.load_lookup(key, map, types, dest)?,
        }

        // The registers of keys and hash inputs are free again.
        self.next_register = free;
        Ok(())
    }

    /// Uses one instruction per component, because each loads at most 16 bytes.
    fn load_constant(
        &mut self,
        value: &Value,
        types: &[Type],
        dest: u32,
    ) -> Result<(), CompileError> {
        let bytes = value.encode(types)?;
        let mut rest = bytes.as_slice();
        let mut register = dest;
        for ty in types {
            let len = ty.byte_len();
            let (component, after) = rest.split_at_checked(len).ok_or(CompileError::Registers)?;
            self.push(instruction::immediate(register, component));

            // Skip the padding that aligns the next component to a 4-byte register. A lone component has none.
            let padding = len.next_multiple_of(4) - len;
            (_, rest) = after.split_at(padding.min(after.len()));
            register += register_count(*ty);
        }
        Ok(())
    }

    fn load_lookup(
        &mut self,
        key: &Expression,
        map: &MapRef,
        types: &[Type],
        dest: u32,
    ) -> Result<(), CompileError> {
        match map {
            MapRef::Named(name) => {
                let key_types = &self.named_set(name)?.key;

                // If the result is the last allocation, let the key share its registers. With a
                // range of IPv6 addresses there is not enough room for both.
                let result_len: u32 = types.iter().copied().map(register_count).sum();
                if dest + result_len == self.next_register {
                    self.next_register = dest;
                }

                let source = self.evaluate(key, key_types)?;
                self.push(instruction::lookup(name, source, Some(dest), false));
            }
            MapRef::Anonymous(pairs) => {
                let key_types = self.types(key, None)?;
                let mut elements = Vec::with_capacity(pairs.len());
                for (key, value) in pairs {
                    let data = EncodedData::Value(value.encode(types)?);
                    elements.push(EncodedElement {
                        key: key.encode(&key_types)?,
                        data,
                    });
                }

                let source = self.evaluate(key, &key_types)?;
                let set =
                    self.add_anonymous_set(key_types, SetData::Values(types.to_vec()), elements)?;
                self.push(instruction::lookup_anonymous(
                    set,
                    source,
                    Some(dest),
                    false,
                ));
            }
        }
        Ok(())
    }

    /// Infers an expression's types. Constants and anonymous maps take on the `expected` ones.
    pub(super) fn types(
        &self,
        expression: &Expression,
        expected: Option<&[Type]>,
    ) -> Result<Vec<Type>, CompileError> {
        match expression {
            Expression::Field(field) => Ok(vec![field.ty()]),
            Expression::Masked(inner, _)
            | Expression::Network(inner, _)
            | Expression::Xor(inner, _) => self.types(inner, expected),
            Expression::Concat(parts) => {
                let mut types = Vec::with_capacity(parts.len());
                for (index, part) in parts.iter().enumerate() {
                    let expected = expected
                        .and_then(|types| types.get(index))
                        .map(std::slice::from_ref);
                    types.extend(self.types(part, expected)?);
                }
                Ok(types)
            }
            Expression::Hash { .. } | Expression::NumberGenerator { .. } => Ok(vec![Type::Integer]),
            Expression::Lookup {
                map: MapRef::Named(name),
                ..
            } => match &self.definition(name)?.data {
                SetData::Values(types) => Ok(types.clone()),
                SetData::Nothing | SetData::Verdicts => Err(CompileError::SetKind {
                    set: name.clone(),
                    expected: "a map to values",
                }),
            },
            Expression::Value(value) => {
                expected
                    .map(<[Type]>::to_vec)
                    .ok_or_else(|| CompileError::Untyped {
                        value: value.clone(),
                    })
            }
            Expression::Lookup { .. } => {
                expected.map(<[Type]>::to_vec).ok_or(CompileError::Untyped {
                    value: Value::Number(0),
                })
            }
        }
    }

    fn require_protocols(&mut self, expression: &Expression) -> Result<(), CompileError> {
        match expression {
            Expression::Field(field) => self.require(Protocol::of(*field)),
            Expression::Masked(inner, _)
            | Expression::Network(inner, _)
            | Expression::Xor(inner, _)
            | Expression::Hash { input: inner, .. }
            | Expression::Lookup { key: inner, .. } => self.require_protocols(inner),
            Expression::Concat(parts) => {
                for part in parts {
                    self.require_protocols(part)?;
                }
                Ok(())
            }
            Expression::Value(_) | Expression::NumberGenerator { .. } => Ok(()),
        }
    }
}

/// Whether the components have the same lengths and byte orders.
fn are_compatible(found: &[Type], expected: &[Type]) -> bool {
    if found.len() != expected.len() {
        return false;
    }

    found.iter().zip(expected).all(|(found, expected)| {
        let same_order = found.is_host_order() == expected.is_host_order() || found.byte_len() == 1;
        found.byte_len() == expected.byte_len() && same_order
    })
}

fn number_range(modulus: u32, offset: u32) -> Result<NumberRange, CompileError> {
    if modulus == 0 {
        return Err(CompileError::Empty);
    }
    Ok(NumberRange { modulus, offset })
}
