use std::fmt;

/// Why a frame was dropped.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum DropReason {
    /// The port that sent the frame belongs to no network.
    UnknownPort,
    /// This node has no network with the VNI of the datagram.
    UnknownNetwork,
    /// The VTEP that sent the datagram does not take part in the network.
    UnknownVtep,
    /// A header is invalid or truncated, or a partial checksum would overwrite it.
    Malformed,
    /// The frame has a VLAN tag ([RFC 7348 §6.1]).
    ///
    /// [RFC 7348 §6.1]: https://www.rfc-editor.org/rfc/rfc7348#section-6.1
    VlanTag,
    /// The source MAC address belongs to another port or node.
    SpoofedMac,
    /// The port may not use the source IP address.
    SpoofedIp,
    /// The forwarding table does not have the destination MAC address.
    UnknownDestination,
    /// The neighbour table does not have the requested IP address.
    UnknownNeighbour,
    /// An ARP request or neighbour solicitation for the sender's own address: gratuitous ARP,
    /// duplicate address detection.
    OwnAddress,
    /// A broadcast or multicast frame in a network that does not flood, or that has no other
    /// receiver.
    Multicast,
    /// The destination is where the frame came from.
    Hairpin,
    /// The packet is larger than the MTU of the network.
    TooBig,
    /// The super-frame has more than [`MAX_SEGMENTS`](crate::offload::MAX_SEGMENTS) segments.
    TooManySegments,
    /// A router reported congestion in the outer header, and the inner packet does not support ECN
    /// (RFC 6040).
    Congestion,
    /// An unencrypted datagram arrived for an encrypted network.
    NotEncrypted,
    /// An encrypted datagram was passed in without going through `seal::Seal::open`, or the tokio
    /// driver could not decrypt it.
    NotDecrypted,
    /// An encrypted datagram arrived for an unencrypted network.
    UnexpectedEncryption,
}

/// Counters of a [`Vtep`](crate::Vtep), in frames.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct VtepStats {
    /// Frames for ports of this node.
    pub delivered: u64,
    /// Frames for one other VTEP.
    pub sent: u64,
    /// Frames that were copied to all ports and VTEPs.
    pub flooded: u64,
    /// Replies to ARP requests and neighbour solicitations, and ICMP errors about packets that were
    /// too big.
    pub replied: u64,
    /// MAC addresses that were learned.
    pub learned: u64,
    /// Learned MAC addresses that moved to another VTEP.
    pub moved: u64,
    /// Datagrams whose source MAC address was not learned because the table was full.
    pub not_learned: u64,
    /// TCP `SYN` packets whose maximum segment size was lowered.
    pub mss_clamped: u64,
    /// Frames that the tokio driver dropped because their port was not attached or its queue was full.
    /// Always 0 with other drivers.
    pub delivery_failures: u64,
    /// Datagrams that the tokio driver failed to send, or had no key to encrypt. Always 0 with other
    /// drivers.
    pub send_failures: u64,
    /// Indexed by the discriminant of `DropReason`.
    dropped: [u64; DropReason::ALL.len()],
}

impl DropReason {
    /// Every reason.
    pub const ALL: &[Self] = &[
        Self::UnknownPort,
        Self::UnknownNetwork,
        Self::UnknownVtep,
        Self::Malformed,
        Self::VlanTag,
        Self::SpoofedMac,
        Self::SpoofedIp,
        Self::UnknownDestination,
        Self::UnknownNeighbour,
        Self::OwnAddress,
        Self::Multicast,
        Self::Hairpin,
        Self::TooBig,
        Self::TooManySegments,
        Self::Congestion,
        Self::NotEncrypted,
        Self::NotDecrypted,
        Self::UnexpectedEncryption,
    ];
}

impl fmt::Display for DropReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::UnknownPort => "unknown port",
            Self::UnknownNetwork => "unknown network",
            Self::UnknownVtep => "unknown VTEP",
            Self::Malformed => "malformed",
            Self::VlanTag => "VLAN tag",
            Self::SpoofedMac => "spoofed MAC address",
            Self::SpoofedIp => "spoofed IP address",
            Self::UnknownDestination => "unknown destination",
            Self::UnknownNeighbour => "unknown neighbour",
            Self::OwnAddress => "own address",
            Self::Multicast => "multicast",
            Self::Hairpin => "hairpin",
            Self::TooBig => "too big",
            Self::TooManySegments => "too many segments",
            Self::Congestion => "congestion",
            Self::NotEncrypted => "not encrypted",
            Self::NotDecrypted => "not decrypted",
            Self::UnexpectedEncryption => "unexpected encryption",
        })
    }
}

impl VtepStats {
    /// Frames dropped for one reason.
    #[must_use]
    #[expect(clippy::indexing_slicing, reason = "every reason has a counter")]
    pub fn dropped(&self, reason: DropReason) -> u64 {
        self.dropped[reason as usize]
    }

    /// Frames dropped for each reason, including those with a count of 0.
    pub fn drops(&self) -> impl Iterator<Item = (DropReason, u64)> {
        DropReason::ALL
            .iter()
            .copied()
            .map(|reason| (reason, self.dropped(reason)))
    }

    #[expect(clippy::indexing_slicing, reason = "every reason has a counter")]
    pub(super) fn count_drop(&mut self, reason: DropReason) {
        self.dropped[reason as usize] += 1;
    }
}
