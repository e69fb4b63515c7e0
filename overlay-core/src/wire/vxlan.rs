use crate::Vni;

/// The UDP port that IANA assigned to VXLAN ([RFC 7348 §5]).
///
/// [RFC 7348 §5]: https://www.rfc-editor.org/rfc/rfc7348#section-5
pub const VXLAN_PORT: u16 = 4789;

/// A VXLAN header ([RFC 7348 §5]).
///
/// ```text
///  0                   1                   2                   3
///  0 1 2 3 4 5 6 7 8 9 0 1 2 3 4 5 6 7 8 9 0 1 2 3 4 5 6 7 8 9 0 1
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// |R|R|R|R|I|R|R|R|            Reserved                           |
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// |                VXLAN Network Identifier (VNI) |   Reserved    |
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// ```
///
/// [RFC 7348 §5]: https://www.rfc-editor.org/rfc/rfc7348#section-5
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct VxlanHeader {
    /// The network of the inner frame.
    pub vni: Vni,
}

/// The payload of a VXLAN datagram.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct VxlanPacket<'a> {
    /// The header.
    pub header: VxlanHeader,
    /// The inner Ethernet frame, not parsed.
    pub frame: &'a [u8],
}

/// Why a payload is not VXLAN.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum VxlanError {
    /// Shorter than a header.
    #[error("VXLAN header truncated: {len} of 8 bytes")]
    Truncated { len: usize },
    /// The I flag is not set, so the VNI is not valid.
    #[error("VXLAN flags {flags:#04x}: the VNI is not valid")]
    NoVni { flags: u8 },
    /// An encrypted datagram in the format of this crate (`seal`).
    #[error("VXLAN flags {flags:#04x}: the datagram is encrypted")]
    Encrypted { flags: u8 },
    /// The Group Policy extension ([draft-smith-vxlan-group-policy]), whose policies must not be
    /// ignored.
    ///
    /// [draft-smith-vxlan-group-policy]: https://datatracker.ietf.org/doc/html/draft-smith-vxlan-group-policy
    #[error("VXLAN flags {flags:#04x}: group policies are not supported")]
    GroupPolicy { flags: u8 },
    /// The Generic Protocol Extension ([draft-ietf-nvo3-vxlan-gpe]), whose payload need not be
    /// Ethernet.
    ///
    /// [draft-ietf-nvo3-vxlan-gpe]: https://datatracker.ietf.org/doc/html/draft-ietf-nvo3-vxlan-gpe
    #[error("VXLAN flags {flags:#04x}: the Generic Protocol Extension is not supported")]
    NextProtocol { flags: u8 },
    /// A version of the Generic Protocol Extension other than 0.
    #[error("VXLAN version {version} is not supported")]
    Version { version: u8 },
    /// An operations, administration and maintenance (OAM) packet of the Generic Protocol
    /// Extension.
    #[error("VXLAN flags {flags:#04x}: OAM packets are not supported")]
    Maintenance { flags: u8 },
}

impl VxlanHeader {
    /// Length of the header in bytes.
    pub const LEN: usize = 8;
    /// The I flag: the VNI is valid.
    pub const FLAG_I: u8 = 0x08;
    /// The reserved bit that marks encrypted datagrams of this crate; their header is longer.
    pub const FLAG_ENCRYPTED: u8 = 0x40;

    /// Writes the header; reserved bits are zero.
    #[inline]
    pub const fn emit(&self, buffer: &mut [u8; Self::LEN]) {
        *buffer = self.to_bytes();
    }

    /// The header as bytes.
    #[inline]
    #[must_use]
    pub const fn to_bytes(&self) -> [u8; Self::LEN] {
        let [a, b, c] = self.vni.to_be_bytes();
        [Self::FLAG_I, 0, 0, 0, a, b, c, 0]
    }
}

impl<'a> VxlanPacket<'a> {
    /// Parses the payload of a UDP datagram.
    ///
    /// Reserved bits are ignored, as the RFC requires, except those that other formats use:
    /// encrypted datagrams, the Group Policy extension and the Generic Protocol Extension.
    ///
    /// # Errors
    /// [`VxlanError`] if the payload is too short, has no valid VNI or has another format.
    #[inline]
    pub const fn parse(payload: &'a [u8]) -> Result<Self, VxlanError> {
        let Some((header, frame)) = payload.split_first_chunk::<{ VxlanHeader::LEN }>() else {
            return Err(VxlanError::Truncated { len: payload.len() });
        };
        let [flags, _, _, _, a, b, c, _] = *header;
        if flags & !IGNORED != VxlanHeader::FLAG_I {
            return Err(unsupported(flags));
        }

        let vni = Vni::from_be_bytes([a, b, c]);
        Ok(Self {
            header: VxlanHeader { vni },
            frame,
        })
    }
}

#[cold]
const fn unsupported(flags: u8) -> VxlanError {
    if flags & VxlanHeader::FLAG_I == 0 {
        VxlanError::NoVni { flags }
    } else if flags & VxlanHeader::FLAG_ENCRYPTED != 0 {
        VxlanError::Encrypted { flags }
    } else if flags & GROUP_POLICY != 0 {
        VxlanError::GroupPolicy { flags }
    } else if flags & VERSION != 0 {
        VxlanError::Version {
            version: (flags & VERSION) >> 4,
        }
    } else if flags & NEXT_PROTOCOL != 0 {
        VxlanError::NextProtocol { flags }
    } else {
        VxlanError::Maintenance { flags }
    }
}

const GROUP_POLICY: u8 = 0x80;
const VERSION: u8 = 0x30;
const NEXT_PROTOCOL: u8 = 0x04;
/// The B bit of the Generic Protocol Extension, which a receiver may ignore.
const IGNORED: u8 = 0x02;
