//! Compiles rules to nf_tables bytecode: checks types, allocates registers and inserts protocol checks.
//!
//! ```text
//!   protocol      where a field is, and which protocol a packet must have for it
//!      ▲
//!   builder       registers, sets and protocol checks of one program
//!      ▲
//!   expressions   expression → registers
//!   inline_loads  cheaper loads for the VXLAN fields of odd sizes
//!      ▲
//!   this file     statement → instructions
//! ```

mod builder;
mod expressions;
mod inline_loads;
mod protocol;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use builder::{ProgramBuilder, register_count};
use protocol::{Protocol, write};

use super::expression::Expression;
use super::field::Field;
use super::instruction::{self, NatRegisters};
use super::program::{CompileError, EncodedData, EncodedElement, Program, rule_fingerprint};
use super::rule::{CompareOp, NatTarget, Reject, Rule, SetRef, Statement, VerdictMapRef};
use super::ruleset::{ElementData, Family, Set, SetData};
use super::uapi::*;
use super::value::{Type, Value, encoded_len};

/// Compiles a rule. `definitions` are the sets of its table.
pub(super) fn compile(
    rule: &Rule,
    family: Family,
    definitions: &BTreeMap<String, Set>,
) -> Result<Program, CompileError> {
    if let Some(comment) = &rule.comment
        && comment.len() > MAX_COMMENT_LEN
    {
        return Err(CompileError::TooLong {
            what: "comment".to_owned(),
        });
    }

    let mut builder = ProgramBuilder::new(family, definitions);
    for statement in &rule.statements {
        // No statement reads the registers of an earlier one.
        builder.next_register = NFT_REG32_00;
        builder.statement(statement)?;
    }

    let ProgramBuilder {
        instructions,
        anonymous_sets,
        named_sets,
        ..
    } = builder;

    // The fingerprint is stored with the rule, which lets a later plan recognise an unchanged rule
    // without decompiling the kernel's bytecode.
    let comment = rule.comment.as_deref();
    let fingerprint = rule_fingerprint(
        &instructions,
        &anonymous_sets,
        comment,
        &named_sets,
        definitions,
    )?;

    Ok(Program {
        instructions,
        anonymous_sets,
        named_sets,
        fingerprint,
        comment: rule.comment.clone(),
    })
}

/// Encodes the elements of a set.
pub(super) fn encode_elements(set: &Set) -> Result<Vec<EncodedElement>, CompileError> {
    let mut elements = Vec::with_capacity(set.elements.len());
    for (key, data) in &set.elements {
        let data = match (data, &set.data) {
            (ElementData::Nothing, SetData::Nothing) => EncodedData::Nothing,
            (ElementData::Value(value), SetData::Values(types)) => {
                EncodedData::Value(value.encode(types)?)
            }
            (ElementData::Verdict(verdict), SetData::Verdicts) => {
                EncodedData::Verdict(verdict.clone())
            }
            _ => {
                let expected = "of the type of its element";
                return Err(CompileError::SetKind {
                    set: key.to_string(),
                    expected,
                });
            }
        };

        elements.push(EncodedElement {
            key: key.encode(&set.key)?,
            data,
        });
    }
    Ok(elements)
}

impl ProgramBuilder<'_> {
    fn statement(&mut self, statement: &Statement) -> Result<(), CompileError> {
        match statement {
            Statement::Match { left, op, right } => self.compare(left, *op, right)?,
            Statement::Between {
                left,
                from,
                to,
                negate,
            } => self.between(left, from, to, *negate)?,
            Statement::In { left, set, negate } => self.set_match(left, set, *negate)?,
            Statement::Set { target, to } => {
                self.require(Protocol::of_writable(*target))?;
                let source = self.evaluate(to, &[target.ty()])?;
                self.push(write(*target, source));
            }
            Statement::Verdict(verdict) => self.push(instruction::verdict(verdict)),
            Statement::VerdictMap { key, map } => self.verdict_map(key, map)?,
            Statement::DestinationNat(target) => self.nat(NFT_NAT_DNAT, target)?,
            Statement::SourceNat(target) => self.nat(NFT_NAT_SNAT, target)?,
            Statement::Masquerade => self.push(instruction::masquerade()),
            Statement::NoTrack => self.push(instruction::notrack()),
            Statement::Reject(error) => self.reject(*error)?,
            Statement::Counter => self.push(instruction::counter()),
            Statement::Tally { key, set } => {
                let types = &self.named_set(set)?.key;
                let key = self.evaluate(key, types)?;
                self.push(instruction::update_set(set, key));
            }
            Statement::Forward { device, neighbour } => {
                let (family, address) = self.address(neighbour)?;
                let device = self.evaluate(device, &[Type::Device])?;
                self.push(instruction::forward(device, address, family));
            }
            Statement::Transmit(device) => {
                let device = self.evaluate(device, &[Type::Device])?;
                self.push(instruction::transmit(device));
            }
            Statement::Duplicate(device) => {
                let device = self.evaluate(device, &[Type::Device])?;
                self.push(instruction::duplicate(device));
            }
            Statement::TransparentProxy { addr, port } => {
                let (family, address) = self.address(addr)?;
                let port = self.evaluate(&Expression::from(*port), &[Type::Port])?;
                self.push(instruction::transparent_proxy(family, address, port));
            }
        }
        Ok(())
    }

    fn compare(
        &mut self,
        left: &Expression,
        op: CompareOp,
        right: &Value,
    ) -> Result<(), CompileError> {
        let types = self.types(left, None)?;
        let mut value = right.encode(&types)?;
        let is_equality = matches!(op, CompareOp::Eq | CompareOp::Ne);

        // The constant is too long for a comparison, but fits as the key of a one-element set.
        if value.len() > MAX_COMPARE_LEN && is_equality {
            let set = SetRef::Anonymous(BTreeSet::from([right.clone()]));
            return self.set_match(left, &set, op == CompareOp::Ne);
        }

        if *left == Expression::Field(Field::VxlanEtherSource) && op == CompareOp::Eq {
            return self.match_inner_source(&value);
        }

        let register = self.evaluate(left, &types)?;
        if !is_equality && self.convert_to_network_order(register, &types)? {
            value.reverse();
        }
        self.push(instruction::compare(register, op, &value));

        // After an explicit match of TCP or UDP, their fields need no protocol check.
        if *left == Expression::Field(Field::L4Protocol) && op == CompareOp::Eq {
            if *right == Value::Number(6) {
                self.checked.insert(Protocol::Tcp);
            } else if *right == Value::Number(17) {
                self.checked.insert(Protocol::Udp);
            }
        }

        Ok(())
    }

    fn between(
        &mut self,
        left: &Expression,
        from: &Value,
        to: &Value,
        negate: bool,
    ) -> Result<(), CompileError> {
        let types = self.types(left, None)?;
        let mut from = from.encode(&types)?;
        let mut to = to.encode(&types)?;

        let register = self.evaluate(left, &types)?;
        if self.convert_to_network_order(register, &types)? {
            from.reverse();
            to.reverse();
        }

        self.push(instruction::range(register, negate, &from, &to));
        Ok(())
    }

    /// Converts a host-order number to big-endian for an ordered comparison, because the kernel
    /// compares bytewise. Returns whether the constants need to be reversed too.
    fn convert_to_network_order(
        &mut self,
        register: u32,
        types: &[Type],
    ) -> Result<bool, CompileError> {
        let [ty] = types else {
            return Err(CompileError::Type {
                found: types.to_vec(),
                expected: vec![Type::Integer],
            });
        };

        let reversed = ty.is_host_order() && ty.byte_len() <= 4 && cfg!(target_endian = "little");
        if reversed {
            self.push(instruction::to_network_order(register, encoded_len(types)));
        }
        Ok(reversed)
    }

    fn set_match(
        &mut self,
        left: &Expression,
        set: &SetRef,
        negate: bool,
    ) -> Result<(), CompileError> {
        match set {
            SetRef::Named(name) => {
                let types = &self.named_set(name)?.key;
                let register = self.evaluate_key(left, types)?;
                self.push(instruction::lookup(name, register, None, negate));
            }
            SetRef::Anonymous(keys) => {
                let types = self.types(left, None)?;
                let mut elements = Vec::with_capacity(keys.len());
                for key in keys {
                    elements.push(EncodedElement {
                        key: key.encode(&types)?,
                        data: EncodedData::Nothing,
                    });
                }

                let register = self.evaluate(left, &types)?;
                let set = self.add_anonymous_set(types, SetData::Nothing, elements)?;
                self.push(instruction::lookup_anonymous(set, register, None, negate));
            }
        }
        Ok(())
    }

    fn verdict_map(&mut self, key: &Expression, map: &VerdictMapRef) -> Result<(), CompileError> {
        match map {
            VerdictMapRef::Named(name) => {
                let definition = self.named_set(name)?;
                if definition.data != SetData::Verdicts {
                    return Err(CompileError::SetKind {
                        set: name.clone(),
                        expected: "a verdict map",
                    });
                }

                let register = self.evaluate(key, &definition.key)?;
                self.push(instruction::lookup(
                    name,
                    register,
                    Some(NFT_REG_VERDICT),
                    false,
                ));
            }
            VerdictMapRef::Anonymous(pairs) => {
                let types = self.types(key, None)?;
                let mut elements = Vec::with_capacity(pairs.len());
                for (key, verdict) in pairs {
                    let data = EncodedData::Verdict(verdict.clone());
                    elements.push(EncodedElement {
                        key: key.encode(&types)?,
                        data,
                    });
                }

                let register = self.evaluate(key, &types)?;
                let set = self.add_anonymous_set(types, SetData::Verdicts, elements)?;
                self.push(instruction::lookup_anonymous(
                    set,
                    register,
                    Some(NFT_REG_VERDICT),
                    false,
                ));
            }
        }
        Ok(())
    }

    fn nat(&mut self, kind: u32, target: &NatTarget) -> Result<(), CompileError> {
        let (protocol, family) = match target.types.as_slice() {
            [Type::Ipv4]
            | [Type::Ipv4, Type::Port]
            | [Type::Ipv4, Type::Port, Type::Ipv4, Type::Port] => (Protocol::Ipv4, Family::Ip),
            [Type::Ipv6]
            | [Type::Ipv6, Type::Port]
            | [Type::Ipv6, Type::Port, Type::Ipv6, Type::Port] => (Protocol::Ipv6, Family::Ip6),
            other => {
                let expected = vec![Type::Ipv4, Type::Port];
                return Err(CompileError::Type {
                    found: other.to_vec(),
                    expected,
                });
            }
        };

        self.require(Some(protocol))?;
        let addr = self.evaluate(&target.to, &target.types)?;

        // A range is laid out as first address, port, last address, port. A port takes one
        // register.
        let (port, last_addr) = match target.types.as_slice() {
            [ty, _] => (Some(addr + register_count(*ty)), None),
            [ty, _, _, _] => {
                let port = addr + register_count(*ty);
                (Some(port), Some(port + 1))
            }
            _ => (None, None),
        };

        let registers = NatRegisters {
            addr,
            last_addr,
            port,
        };
        self.push(instruction::nat(kind, family.number(), registers));
        Ok(())
    }

    /// Loads an address and restricts the rule to its IP version. Returns the family number and the
    /// register.
    fn address(&mut self, address: &Expression) -> Result<(u8, u32), CompileError> {
        let is_ipv6 = if let Expression::Value(value) = address {
            matches!(value, Value::Ip(IpAddr::V6(_)))
        } else {
            self.types(address, None)? == [Type::Ipv6]
        };
        let (protocol, family, ty) = if is_ipv6 {
            (Protocol::Ipv6, Family::Ip6, Type::Ipv6)
        } else {
            (Protocol::Ipv4, Family::Ip, Type::Ipv4)
        };

        self.require(Some(protocol))?;
        let register = self.evaluate(address, &[ty])?;
        Ok((family.number(), register))
    }

    fn reject(&mut self, error: Reject) -> Result<(), CompileError> {
        let (kind, code) = match (error, self.family) {
            (Reject::TcpReset, _) => {
                self.require(Some(Protocol::Tcp))?;
                (NFT_REJECT_TCP_RST, 0)
            }
            // Codes of ICMP (RFC 792, RFC 1812) and of ICMPv6 (RFC 4443).
            (Reject::PortUnreachable, Family::Ip) => (NFT_REJECT_ICMP_UNREACH, 3),
            (Reject::PortUnreachable, Family::Ip6) => (NFT_REJECT_ICMP_UNREACH, 4),
            (Reject::Prohibited, Family::Ip) => (NFT_REJECT_ICMP_UNREACH, 13),
            (Reject::Prohibited, Family::Ip6) => (NFT_REJECT_ICMP_UNREACH, 1),
            (Reject::Unreachable(code), Family::Ip | Family::Ip6) => {
                (NFT_REJECT_ICMP_UNREACH, code)
            }
            (Reject::Unreachable(_), family) => {
                let field = "an ICMP code".to_owned();
                return Err(CompileError::Family { field, family });
            }
            (Reject::PortUnreachable, _) => {
                (NFT_REJECT_ICMPX_UNREACH, NFT_REJECT_ICMPX_PORT_UNREACH)
            }
            (Reject::Prohibited, _) => {
                (NFT_REJECT_ICMPX_UNREACH, NFT_REJECT_ICMPX_ADMIN_PROHIBITED)
            }
        };

        self.push(instruction::reject(kind, code));
        Ok(())
    }
}

/// The longest constant, in bytes, that one comparison takes.
const MAX_COMPARE_LEN: usize = 16;
const MAX_COMMENT_LEN: usize = 127;
