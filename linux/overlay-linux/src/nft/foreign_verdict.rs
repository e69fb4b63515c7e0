//! Decodes the verdict of a rule that another program has written.

use super::uapi::*;
use crate::netlink::{find, find_str, find_u32};

#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Verdict {
    Accept,
    /// Includes rejections.
    Drop,
    Return,
    Jump(String),
    Goto(String),
    /// The rule marks, rewrites or copies the packet, and evaluation continues.
    Mangle,
}

/// Decodes a verdict. Returns `None` for plain data and for `continue`.
pub(crate) fn verdict(data: &[u8]) -> Option<Verdict> {
    let verdict = find(data, NFTA_DATA_VERDICT)?;
    let chain = find_str(verdict, NFTA_VERDICT_CHAIN);

    match find_u32(verdict, NFTA_VERDICT_CODE)?.cast_signed() {
        NFT_CONTINUE => None,
        NF_DROP => Some(Verdict::Drop),
        NFT_RETURN => Some(Verdict::Return),
        NFT_JUMP => chain.map(Verdict::Jump),
        NFT_GOTO => chain.map(Verdict::Goto),
        _ => Some(Verdict::Accept),
    }
}
