use super::key::{KeyId, Session};
use super::stats::OpenError;
use crate::Vni;
use crate::wire::VxlanHeader;

/// The header of an encrypted datagram. It is authenticated, but not encrypted.
///
/// ```text
///  0                   1                   2                   3
///  0 1 2 3 4 5 6 7 8 9 0 1 2 3 4 5 6 7 8 9 0 1 2 3 4 5 6 7 8 9 0 1
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// |R|E|R|R|I|R|R|R|  Version (1)  |            Key id             |
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// |                VXLAN Network Identifier (VNI) |   Reserved    |
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// |                            Session                            |
/// |                                                               |
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// |                            Counter                            |
/// |                                                               |
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// ```
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct Header {
    pub(super) vni: Vni,
    pub(super) key_id: KeyId,
    pub(super) session: Session,
    pub(super) counter: u64,
}

impl Header {
    pub(super) const LEN: usize = 24;
    const FLAGS: u8 = VxlanHeader::FLAG_I | VxlanHeader::FLAG_ENCRYPTED;
    const VERSION: u8 = 1;

    /// Whether a datagram is encrypted, in any version of the format.
    #[inline]
    pub(super) fn is_encrypted(payload: &[u8]) -> bool {
        payload
            .first()
            .is_some_and(|flags| flags & Self::FLAGS == Self::FLAGS)
    }

    #[inline]
    pub(super) fn to_bytes(self) -> [u8; Self::LEN] {
        let [k0, k1] = self.key_id.get().to_be_bytes();
        let [v0, v1, v2] = self.vni.to_be_bytes();
        let [s0, s1, s2, s3, s4, s5, s6, s7] = self.session.get().to_be_bytes();
        let [c0, c1, c2, c3, c4, c5, c6, c7] = self.counter.to_be_bytes();

        #[rustfmt::skip]
        let bytes = [Self::FLAGS, Self::VERSION, k0, k1, v0, v1, v2, 0,
            s0, s1, s2, s3, s4, s5, s6, s7, c0, c1, c2, c3, c4, c5, c6, c7];
        bytes
    }

    #[inline]
    pub(super) fn parse(bytes: &[u8; Self::LEN]) -> Result<Self, OpenError> {
        #[rustfmt::skip]
        let [flags, version, k0, k1, v0, v1, v2, reserved,
            s0, s1, s2, s3, s4, s5, s6, s7, c0, c1, c2, c3, c4, c5, c6, c7] = *bytes;
        if flags != Self::FLAGS || version != Self::VERSION || reserved != 0 {
            return Err(OpenError::UnknownVersion);
        }

        Ok(Self {
            vni: Vni::from_be_bytes([v0, v1, v2]),
            key_id: KeyId::new(u16::from_be_bytes([k0, k1])),
            session: Session::new(u64::from_be_bytes([s0, s1, s2, s3, s4, s5, s6, s7])),
            counter: u64::from_be_bytes([c0, c1, c2, c3, c4, c5, c6, c7]),
        })
    }
}
