//! The tag that marks a link as belonging to an owner.

use std::fmt;

/// A link's group (`IFLA_GROUP`, shown by `ip link`), which this crate uses as an ownership tag.
///
/// The group is set in the same request that creates the link, so a crash cannot leave a link
/// untagged. The kernel's default group is 0.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct LinkGroup(u32);

impl LinkGroup {
    /// The group with this number.
    #[must_use]
    pub const fn new(group: u32) -> Self {
        Self(group)
    }

    /// The group of the veth peers and macvlans that this owner creates in other namespaces.
    ///
    /// It differs from the owner's group, so that the same owner can reconcile those namespaces
    /// without deleting them.
    #[must_use]
    pub const fn in_other_namespaces(self) -> Self {
        Self(self.0 | 1)
    }

    /// The group that this owner's links are moved to for batch deletion.
    #[must_use]
    pub const fn for_deletion(self) -> Self {
        Self(self.0 | 0x8000_0000)
    }

    /// The group from which links are moved to this one, if this is a deletion group.
    pub(super) const fn before_deletion(self) -> Self {
        Self(self.0 & !0x8000_0000)
    }

    /// Derives a group from the FNV-1a hash of `name`. This must never change, because links
    /// outlive the process and newer versions have to recognize them.
    pub(super) fn of_owner(name: &str) -> Self {
        let mut hash: u32 = 0x811c_9dc5;
        for byte in name.bytes() {
            hash = (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
        }

        // Bit 31 is for `for_deletion`; `ip` shows such groups as negative. Bit 30 is set, to avoid
        // the small numbers that administrators choose. Bit 0 is for `in_other_namespaces`.
        Self(0x4000_0000 | (hash & 0x3fff_fffe))
    }
}

impl From<LinkGroup> for u32 {
    fn from(group: LinkGroup) -> Self {
        group.0
    }
}

impl fmt::Display for LinkGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
