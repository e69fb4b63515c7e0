//! The instructions of rules, which nf_tables calls expressions: one constructor for each.

use super::rule::{CompareOp, Verdict};
use super::uapi::*;
use crate::netlink::Attributes;

/// One instruction of a rule.
#[derive(Clone, Debug)]
pub(super) enum Instruction {
    /// An instruction whose attributes are complete.
    Plain {
        name: &'static str,
        attributes: Attributes,
    },
    /// A lookup in an anonymous set of the rule. The batch adds the number of the set.
    LookupAnonymous { set: usize, attributes: Attributes },
}

/// The results of a hash or a number generator.
#[derive(Clone, Copy, Debug)]
pub(super) struct NumberRange {
    pub(super) modulus: u32,
    pub(super) offset: u32,
}

fn plain(name: &'static str, fill: impl FnOnce(&mut Attributes)) -> Instruction {
    let mut attributes = Attributes::default();
    fill(&mut attributes);
    Instruction::Plain { name, attributes }
}

pub(super) fn meta(key: u32, dest: u32) -> Instruction {
    plain("meta", |a| {
        a.put_u32(NFTA_META_KEY, key).put_u32(NFTA_META_DREG, dest);
    })
}

pub(super) fn meta_set(key: u32, source: u32) -> Instruction {
    plain("meta", |a| {
        a.put_u32(NFTA_META_KEY, key)
            .put_u32(NFTA_META_SREG, source);
    })
}

pub(super) fn ct(key: u32, dest: u32) -> Instruction {
    plain("ct", |a| {
        a.put_u32(NFTA_CT_KEY, key).put_u32(NFTA_CT_DREG, dest);
    })
}

/// Reads a part of the tuple with which the connection began.
pub(super) fn ct_original(key: u32, dest: u32) -> Instruction {
    plain("ct", |a| {
        a.put_u32(NFTA_CT_KEY, key).put_u32(NFTA_CT_DREG, dest);
        a.put_u8(NFTA_CT_DIRECTION, IP_CT_DIR_ORIGINAL);
    })
}

/// Reads a part of the connection's reply tuple.
pub(super) fn ct_reply(key: u32, dest: u32) -> Instruction {
    plain("ct", |a| {
        a.put_u32(NFTA_CT_KEY, key).put_u32(NFTA_CT_DREG, dest);
        a.put_u8(NFTA_CT_DIRECTION, IP_CT_DIR_REPLY);
    })
}

pub(super) fn ct_set(key: u32, source: u32) -> Instruction {
    plain("ct", |a| {
        a.put_u32(NFTA_CT_KEY, key).put_u32(NFTA_CT_SREG, source);
    })
}

pub(super) fn route(key: u32, dest: u32) -> Instruction {
    plain("rt", |a| {
        a.put_u32(NFTA_RT_KEY, key).put_u32(NFTA_RT_DREG, dest);
    })
}

pub(super) fn socket(key: u32, dest: u32) -> Instruction {
    plain("socket", |a| {
        a.put_u32(NFTA_SOCKET_KEY, key)
            .put_u32(NFTA_SOCKET_DREG, dest);
    })
}

pub(super) fn payload(base: u32, offset: u32, len: u32, dest: u32) -> Instruction {
    plain("payload", |a| {
        a.put_u32(NFTA_PAYLOAD_DREG, dest)
            .put_u32(NFTA_PAYLOAD_BASE, base);
        a.put_u32(NFTA_PAYLOAD_OFFSET, offset)
            .put_u32(NFTA_PAYLOAD_LEN, len);
    })
}

/// Writes header bytes, and updates the checksum of TCP or UDP. `checksum` is the offset of the
/// header's own checksum, if it has one that covers these bytes.
pub(super) fn payload_write(
    base: u32,
    offset: u32,
    len: u32,
    checksum: Option<u32>,
    source: u32,
) -> Instruction {
    plain("payload", |a| {
        a.put_u32(NFTA_PAYLOAD_SREG, source)
            .put_u32(NFTA_PAYLOAD_BASE, base);
        a.put_u32(NFTA_PAYLOAD_OFFSET, offset)
            .put_u32(NFTA_PAYLOAD_LEN, len);
        a.put_u32(NFTA_PAYLOAD_CSUM_FLAGS, NFT_PAYLOAD_L4CSUM_PSEUDOHDR);
        if let Some(checksum) = checksum {
            a.put_u32(NFTA_PAYLOAD_CSUM_TYPE, NFT_PAYLOAD_CSUM_INET)
                .put_u32(NFTA_PAYLOAD_CSUM_OFFSET, checksum);
        }
    })
}

pub(super) fn tcp_option_write(option: u8, offset: u32, len: u32, source: u32) -> Instruction {
    plain("exthdr", |a| {
        a.put_u32(NFTA_EXTHDR_SREG, source)
            .put_u8(NFTA_EXTHDR_TYPE, option);
        a.put_u32(NFTA_EXTHDR_OFFSET, offset)
            .put_u32(NFTA_EXTHDR_LEN, len);
        a.put_u32(NFTA_EXTHDR_OP, NFT_EXTHDR_OP_TCPOPT);
    })
}

/// A route lookup. `flags` selects the fields of the packet that it uses.
pub(super) fn fib(result: u32, flags: u32, dest: u32) -> Instruction {
    plain("fib", |a| {
        a.put_u32(NFTA_FIB_DREG, dest)
            .put_u32(NFTA_FIB_RESULT, result);
        a.put_u32(NFTA_FIB_FLAGS, flags);
    })
}

pub(super) fn immediate(dest: u32, value: &[u8]) -> Instruction {
    plain("immediate", |a| {
        a.put_u32(NFTA_IMMEDIATE_DREG, dest)
            .nest(NFTA_IMMEDIATE_DATA, &value_data(value));
    })
}

pub(super) fn verdict(verdict: &Verdict) -> Instruction {
    plain("immediate", |a| {
        a.put_u32(NFTA_IMMEDIATE_DREG, NFT_REG_VERDICT)
            .nest(NFTA_IMMEDIATE_DATA, &verdict_data(verdict));
    })
}

pub(super) fn compare(source: u32, op: CompareOp, value: &[u8]) -> Instruction {
    let op = match op {
        CompareOp::Eq => NFT_CMP_EQ,
        CompareOp::Ne => NFT_CMP_NEQ,
    };
    plain("cmp", |a| {
        a.put_u32(NFTA_CMP_SREG, source)
            .put_u32(NFTA_CMP_OP, op)
            .nest(NFTA_CMP_DATA, &value_data(value));
    })
}

pub(super) fn range(source: u32, negate: bool, from: &[u8], to: &[u8]) -> Instruction {
    let op = if negate { NFT_RANGE_NEQ } else { NFT_RANGE_EQ };
    plain("range", |a| {
        a.put_u32(NFTA_RANGE_SREG, source)
            .put_u32(NFTA_RANGE_OP, op);
        a.nest(NFTA_RANGE_FROM_DATA, &value_data(from))
            .nest(NFTA_RANGE_TO_DATA, &value_data(to));
    })
}

pub(super) fn mask(register: u32, mask: &[u8]) -> Instruction {
    bitwise(register, mask, &vec![0; mask.len()])
}

/// Inverts the bits of a register that are set in `other`.
pub(super) fn xor(register: u32, other: &[u8]) -> Instruction {
    bitwise(register, &vec![0xff; other.len()], other)
}

/// Computes `(register & mask) ^ xor`.
fn bitwise(register: u32, mask: &[u8], xor: &[u8]) -> Instruction {
    let len = u32::try_from(mask.len()).unwrap_or(u32::MAX);
    plain("bitwise", |a| {
        a.put_u32(NFTA_BITWISE_SREG, register)
            .put_u32(NFTA_BITWISE_DREG, register);
        a.put_u32(NFTA_BITWISE_LEN, len)
            .nest(NFTA_BITWISE_MASK, &value_data(mask));
        a.nest(NFTA_BITWISE_XOR, &value_data(xor));
    })
}

/// Converts a number of 2 or 4 bytes from host to network byte order.
pub(super) fn to_network_order(register: u32, len: u32) -> Instruction {
    plain("byteorder", |a| {
        a.put_u32(NFTA_BYTEORDER_SREG, register)
            .put_u32(NFTA_BYTEORDER_DREG, register);
        a.put_u32(NFTA_BYTEORDER_OP, NFT_BYTEORDER_HTON);
        a.put_u32(NFTA_BYTEORDER_LEN, len)
            .put_u32(NFTA_BYTEORDER_SIZE, len);
    })
}

pub(super) fn hash(source: u32, len: u32, dest: u32, range: NumberRange, seed: u32) -> Instruction {
    plain("hash", |a| {
        a.put_u32(NFTA_HASH_SREG, source)
            .put_u32(NFTA_HASH_DREG, dest)
            .put_u32(NFTA_HASH_LEN, len);
        a.put_u32(NFTA_HASH_MODULUS, range.modulus)
            .put_u32(NFTA_HASH_SEED, seed);
        a.put_u32(NFTA_HASH_OFFSET, range.offset)
            .put_u32(NFTA_HASH_TYPE, NFT_HASH_JENKINS);
    })
}

pub(super) fn number_generator(dest: u32, random: bool, range: NumberRange) -> Instruction {
    let kind = if random {
        NFT_NG_RANDOM
    } else {
        NFT_NG_INCREMENTAL
    };
    plain("numgen", |a| {
        a.put_u32(NFTA_NG_DREG, dest)
            .put_u32(NFTA_NG_MODULUS, range.modulus);
        a.put_u32(NFTA_NG_TYPE, kind)
            .put_u32(NFTA_NG_OFFSET, range.offset);
    })
}

/// Looks up a key in a named set and stores its data in `dest`. Without `dest`, this is a
/// membership test.
pub(super) fn lookup(set: &str, source: u32, dest: Option<u32>, negate: bool) -> Instruction {
    plain("lookup", |a| {
        a.put_str(NFTA_LOOKUP_SET, set);
        put_lookup_operands(a, source, dest, negate);
    })
}

/// Adds a key to a set of the table, or renews its timeout.
pub(super) fn update_set(set: &str, key: u32) -> Instruction {
    plain("dynset", |a| {
        a.put_str(NFTA_DYNSET_SET_NAME, set);
        a.put_u32(NFTA_DYNSET_OP, NFT_DYNSET_OP_UPDATE)
            .put_u32(NFTA_DYNSET_SREG_KEY, key);
    })
}

/// Looks up a key in the rule's anonymous set with this index.
pub(super) fn lookup_anonymous(
    set: usize,
    source: u32,
    dest: Option<u32>,
    negate: bool,
) -> Instruction {
    let mut attributes = Attributes::default();
    put_lookup_operands(&mut attributes, source, dest, negate);
    Instruction::LookupAnonymous { set, attributes }
}

fn put_lookup_operands(a: &mut Attributes, source: u32, dest: Option<u32>, negate: bool) {
    a.put_u32(NFTA_LOOKUP_SREG, source);
    if let Some(dest) = dest {
        a.put_u32(NFTA_LOOKUP_DREG, dest);
    }
    if negate {
        a.put_u32(NFTA_LOOKUP_FLAGS, NFT_LOOKUP_F_INV);
    }
}

/// The registers with the target of DNAT or SNAT.
#[derive(Clone, Copy, Debug)]
pub(super) struct NatRegisters {
    pub(super) addr: u32,
    /// The last address of the target network, for a netmap translation that preserves the host part.
    pub(super) last_addr: Option<u32>,
    pub(super) port: Option<u32>,
}

/// `kind` is `NFT_NAT_DNAT` or `NFT_NAT_SNAT`.
pub(super) fn nat(kind: u32, family: u8, target: NatRegisters) -> Instruction {
    plain("nat", |a| {
        a.put_u32(NFTA_NAT_TYPE, kind)
            .put_u32(NFTA_NAT_FAMILY, family.into());
        a.put_u32(NFTA_NAT_REG_ADDR_MIN, target.addr);
        if let Some(last_addr) = target.last_addr {
            a.put_u32(NFTA_NAT_REG_ADDR_MAX, last_addr);
        }
        if let Some(port) = target.port {
            a.put_u32(NFTA_NAT_REG_PROTO_MIN, port);
        }
        if target.last_addr.is_some() {
            a.put_u32(NFTA_NAT_FLAGS, NF_NAT_RANGE_NETMAP);
        }
    })
}

pub(super) fn masquerade() -> Instruction {
    plain("masq", |_| ())
}

pub(super) fn notrack() -> Instruction {
    plain("notrack", |_| ())
}

pub(super) fn reject(kind: u32, code: u8) -> Instruction {
    plain("reject", |a| {
        a.put_u32(NFTA_REJECT_TYPE, kind)
            .put_u8(NFTA_REJECT_ICMP_CODE, code);
    })
}

pub(super) fn counter() -> Instruction {
    plain("counter", |_| ())
}

pub(super) fn forward(device: u32, neighbour: u32, family: u8) -> Instruction {
    plain("fwd", |a| {
        a.put_u32(NFTA_FWD_SREG_DEV, device)
            .put_u32(NFTA_FWD_SREG_ADDR, neighbour);
        a.put_u32(NFTA_FWD_NFPROTO, family.into());
    })
}

pub(super) fn transmit(device: u32) -> Instruction {
    plain("fwd", |a| {
        a.put_u32(NFTA_FWD_SREG_DEV, device);
    })
}

pub(super) fn duplicate(device: u32) -> Instruction {
    plain("dup", |a| {
        a.put_u32(NFTA_DUP_SREG_DEV, device);
    })
}

pub(super) fn transparent_proxy(family: u8, addr: u32, port: u32) -> Instruction {
    plain("tproxy", |a| {
        a.put_u32(NFTA_TPROXY_FAMILY, family.into());
        a.put_u32(NFTA_TPROXY_REG_ADDR, addr)
            .put_u32(NFTA_TPROXY_REG_PORT, port);
    })
}

pub(super) fn value_data(value: &[u8]) -> Attributes {
    let mut data = Attributes::default();
    data.put(NFTA_DATA_VALUE, value);
    data
}

pub(super) fn verdict_data(verdict: &Verdict) -> Attributes {
    let (code, chain) = verdict_code(verdict);
    let mut inner = Attributes::default();
    inner.put(NFTA_VERDICT_CODE, &code.to_be_bytes());
    if let Some(chain) = chain {
        inner.put_str(NFTA_VERDICT_CHAIN, chain);
    }

    let mut data = Attributes::default();
    data.nest(NFTA_DATA_VERDICT, &inner);
    data
}

/// The code of a verdict, and the chain that it calls.
pub(super) fn verdict_code(verdict: &Verdict) -> (i32, Option<&str>) {
    match verdict {
        Verdict::Drop => (NF_DROP, None),
        Verdict::Accept => (NF_ACCEPT, None),
        Verdict::Continue => (NFT_CONTINUE, None),
        Verdict::Jump(chain) => (NFT_JUMP, Some(chain)),
        Verdict::Goto(chain) => (NFT_GOTO, Some(chain)),
        Verdict::Return => (NFT_RETURN, None),
    }
}
