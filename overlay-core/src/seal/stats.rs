/// Why an encrypted datagram was dropped. The sender is not notified.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The datagram is too short to hold a header and tag.
    #[error("truncated")]
    Truncated,
    /// A plain VXLAN datagram.
    #[error("not encrypted")]
    NotEncrypted,
    /// The datagram uses an unsupported version of the format.
    #[error("unknown version")]
    UnknownVersion,
    /// This node has no keys for the network.
    #[error("unknown network")]
    UnknownNetwork,
    /// The network does not have the key: it was retired, or is not installed yet.
    #[error("unknown key")]
    UnknownKey,
    /// The sender has since started a newer session.
    #[error("old session")]
    OldSession,
    /// A datagram with this counter was received before.
    #[error("replayed")]
    Replayed,
    /// The counter is so old that a replay cannot be ruled out.
    #[error("too old")]
    TooOld,
    /// Authentication failed: the datagram or its source address was modified, or the sender has
    /// the wrong key.
    #[error("not authentic")]
    NotAuthentic,
    /// The datagram comes from a new sender, and the sender limit has been reached.
    #[error("too many senders")]
    TooManySenders,
}

/// Counters of a [`Seal`](super::Seal), in datagrams.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct SealStats {
    /// Encrypted datagrams.
    pub sealed: u64,
    /// Decrypted datagrams.
    pub opened: u64,
    /// Frames that could not be encrypted.
    pub not_sealed: u64,
    /// Indexed by the discriminant of `OpenError`.
    dropped: [u64; OpenError::ALL.len()],
}

impl OpenError {
    /// Every reason.
    pub const ALL: &[Self] = &[
        Self::Truncated,
        Self::NotEncrypted,
        Self::UnknownVersion,
        Self::UnknownNetwork,
        Self::UnknownKey,
        Self::OldSession,
        Self::Replayed,
        Self::TooOld,
        Self::NotAuthentic,
        Self::TooManySenders,
    ];
}

impl SealStats {
    /// Datagrams dropped for one reason.
    #[must_use]
    #[expect(clippy::indexing_slicing, reason = "every reason has a counter")]
    pub fn dropped(&self, reason: OpenError) -> u64 {
        self.dropped[reason as usize]
    }

    /// Datagrams dropped for each reason, including those with a count of 0.
    pub fn drops(&self) -> impl Iterator<Item = (OpenError, u64)> {
        OpenError::ALL
            .iter()
            .copied()
            .map(|reason| (reason, self.dropped(reason)))
    }

    #[expect(clippy::indexing_slicing, reason = "every reason has a counter")]
    pub(super) fn count_drop(&mut self, reason: OpenError) {
        self.dropped[reason as usize] += 1;
    }
}
