//! Cheaper loads for the VXLAN fields that rules read from every tunnel packet.
//!
//! The kernel's interpreter loads 1, 2 or 4 aligned bytes inline. Any other size takes three function
//! calls, which are expensive with the mitigations for speculative execution.

use super::builder::ProgramBuilder;
use super::protocol::{INNER_SOURCE_OFFSET, VNI_OFFSET};
use crate::nft::expression::Expression;
use crate::nft::field::Field;
use crate::nft::instruction;
use crate::nft::program::CompileError;
use crate::nft::rule::CompareOp;
use crate::nft::uapi::NFT_PAYLOAD_TRANSPORT_HEADER;
use crate::nft::value::Type;

impl ProgramBuilder<'_> {
    /// Loads the key for a lookup in a set, and returns its first register.
    pub(super) fn evaluate_key(
        &mut self,
        key: &Expression,
        types: &[Type],
    ) -> Result<u32, CompileError> {
        if *key != Expression::Field(Field::VxlanVni) || types != [Type::Vni] {
            return self.evaluate(key, types);
        }

        // The set has keys of three bytes, so it ignores the reserved byte that follows the VNI.
        self.load_transport_bytes(VNI_OFFSET, 4)
    }

    /// Compares [`Field::VxlanEtherSource`] with a MAC address in two aligned parts.
    pub(super) fn match_inner_source(&mut self, mac: &[u8]) -> Result<(), CompileError> {
        let (head, tail) = mac.split_at(2);
        for (offset, len, part) in [(0, 2, head), (2, 4, tail)] {
            let register = self.load_transport_bytes(INNER_SOURCE_OFFSET + offset, len)?;
            self.push(instruction::compare(register, CompareOp::Eq, part));
        }
        Ok(())
    }

    fn load_transport_bytes(&mut self, offset: u32, len: u32) -> Result<u32, CompileError> {
        let dest = self.allocate(&[Type::Integer])?;
        self.push(instruction::payload(
            NFT_PAYLOAD_TRANSPORT_HEADER,
            offset,
            len,
            dest,
        ));
        Ok(dest)
    }
}
