/// The explicit congestion notification (ECN) field of an IP header ([RFC 3168 §5]).
///
/// A router that is congested marks packets with [`Ce`](Self::Ce) instead of dropping them, if the
/// sender allows it.
///
/// ```
/// use overlay_core::wire::Ecn;
///
/// let inner = Ecn::Ect0;
/// let outer = Ecn::Ce;
/// assert_eq!(inner.decapsulated(outer), Some(Ecn::Ce));
/// assert_eq!(Ecn::NotEct.decapsulated(Ecn::Ce), None, "the sender expects a lost packet");
/// ```
///
/// [RFC 3168 §5]: https://www.rfc-editor.org/rfc/rfc3168#section-5
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
pub enum Ecn {
    /// The sender does not support ECN.
    #[default]
    NotEct,
    /// The sender supports ECN; codepoint 1.
    Ect1,
    /// The sender supports ECN; codepoint 0.
    Ect0,
    /// Congestion experienced: a router on the path marked the packet.
    Ce,
}

impl Ecn {
    /// Reads the lower two bits of a traffic class (TOS byte).
    #[must_use]
    pub const fn from_traffic_class(traffic_class: u8) -> Self {
        match traffic_class & 3 {
            0 => Self::NotEct,
            1 => Self::Ect1,
            2 => Self::Ect0,
            _ => Self::Ce,
        }
    }

    /// The value of the two bits.
    #[must_use]
    pub const fn bits(self) -> u8 {
        match self {
            Self::NotEct => 0,
            Self::Ect1 => 1,
            Self::Ect0 => 2,
            Self::Ce => 3,
        }
    }

    /// Combines this inner ECN field with the outer one on decapsulation ([RFC 6040 §4.2]).
    ///
    /// Returns `None` if the packet must be dropped, which is the only way to signal congestion to
    /// a sender without ECN support.
    ///
    /// [RFC 6040 §4.2]: https://www.rfc-editor.org/rfc/rfc6040#section-4.2
    #[must_use]
    pub const fn decapsulated(self, outer: Self) -> Option<Self> {
        match (self, outer) {
            (Self::NotEct, Self::Ce) => None,
            (Self::NotEct, _) => Some(Self::NotEct),
            (Self::Ce, _) | (_, Self::Ce) => Some(Self::Ce),
            (_, Self::Ect1) => Some(Self::Ect1),
            (inner, Self::NotEct | Self::Ect0) => Some(inner),
        }
    }
}
