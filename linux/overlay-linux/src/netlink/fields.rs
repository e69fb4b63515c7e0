//! Reads the attributes of a message, and tells an absent one from one that cannot be understood.
//!
//! A caller that took an unreadable message for a missing object would create the object again, or report a
//! wrong cause. So a [`Malformed`] message fails its whole request. To keep that from happening over something
//! that does not concern us, such as another program's alias, values are only parsed when they are asked for.

use std::net::IpAddr;

use super::attributes::{attributes, find, is_well_formed};

/// A message lacks something that the kernel always sends, or has it in another form.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Malformed;

/// Attributes whose lengths add up. Numbers are in host byte order, as rtnetlink has them.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Result<Self, Malformed> {
        if !is_well_formed(bytes) {
            return Err(Malformed);
        }
        Ok(Self(bytes))
    }

    /// Splits the body of a message into its fixed header of `N` bytes and its attributes.
    pub(crate) fn after_header<const N: usize>(
        body: &'a [u8],
    ) -> Result<([u8; N], Self), Malformed> {
        let (header, attributes) = body.split_first_chunk().ok_or(Malformed)?;
        Ok((*header, Self::new(attributes)?))
    }

    pub(crate) const fn bytes(self) -> &'a [u8] {
        self.0
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = (u16, &'a [u8])> {
        attributes(self.0)
    }

    pub(crate) fn get(self, kind: u16) -> Option<&'a [u8]> {
        find(self.0, kind)
    }

    /// The attributes inside one attribute, or none if it is absent.
    pub(crate) fn nested(self, kind: u16) -> Result<Self, Malformed> {
        self.get(kind).map_or(Ok(Self::default()), Self::new)
    }

    pub(crate) fn array<const N: usize>(self, kind: u16) -> Result<Option<[u8; N]>, Malformed> {
        self.get(kind).map(exactly).transpose()
    }

    pub(crate) fn u8(self, kind: u16) -> Result<Option<u8>, Malformed> {
        Ok(self.array(kind)?.map(u8::from_ne_bytes))
    }

    pub(crate) fn u32(self, kind: u16) -> Result<Option<u32>, Malformed> {
        Ok(self.array(kind)?.map(u32::from_ne_bytes))
    }

    pub(crate) fn i32(self, kind: u16) -> Result<Option<i32>, Malformed> {
        Ok(self.array(kind)?.map(i32::from_ne_bytes))
    }

    /// Whether an option of one byte is present and on.
    pub(crate) fn is_on(self, kind: u16) -> Result<bool, Malformed> {
        Ok(self.u8(kind)?.is_some_and(|value| value != 0))
    }

    pub(crate) fn ip(self, kind: u16) -> Result<Option<IpAddr>, Malformed> {
        self.get(kind).map(ip_addr).transpose()
    }
}

/// A value that must have `N` bytes.
pub(crate) fn exactly<const N: usize>(value: &[u8]) -> Result<[u8; N], Malformed> {
    value.try_into().map_err(|_| Malformed)
}

/// An address, whose length tells its IP version.
pub(crate) fn ip_addr(value: &[u8]) -> Result<IpAddr, Malformed> {
    match exactly::<4>(value) {
        Ok(octets) => Ok(octets.into()),
        Err(Malformed) => Ok(exactly::<16>(value)?.into()),
    }
}
