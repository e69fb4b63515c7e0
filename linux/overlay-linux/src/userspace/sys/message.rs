//! Socket addresses and control messages in the kernel's format.

use std::net::{IpAddr, SocketAddr};

use nix::libc;
use overlay_core::wire::Ecn;

/// A socket address in the kernel's format: a `sockaddr_in` or `sockaddr_in6`.
#[derive(Clone, Copy, Debug)]
#[repr(C, align(8))]
pub(in super::super) struct RawSocketAddr {
    pub(super) bytes: [u8; Self::LEN],
    pub(super) len: u32,
}

impl RawSocketAddr {
    /// The length of `sockaddr_in6`, the longer one.
    const LEN: usize = 28;

    pub(super) const EMPTY: Self = Self {
        bytes: [0; Self::LEN],
        len: 0,
    };

    pub(super) const MAX_LEN: u32 = 28;

    /// The IP address. An IPv4-mapped IPv6 address is returned as IPv4.
    pub(super) fn ip(&self) -> Option<IpAddr> {
        // Both structs start with the family and port. The next four bytes are the address in `sockaddr_in`, but the
        // flow information in `sockaddr_in6`, whose address follows them.
        let [f0, f1, _, _, a, b, c, d, rest @ ..] = &self.bytes;
        match i32::from(u16::from_ne_bytes([*f0, *f1])) {
            libc::AF_INET if self.len >= 8 => Some(IpAddr::from([*a, *b, *c, *d])),
            libc::AF_INET6 if self.len >= 24 => {
                let addr: &[u8; 16] = rest.first_chunk()?;
                Some(IpAddr::from(*addr).to_canonical())
            }
            _ => None,
        }
    }
}

impl From<SocketAddr> for RawSocketAddr {
    fn from(addr: SocketAddr) -> Self {
        let mut bytes = Vec::with_capacity(Self::LEN);
        match addr {
            SocketAddr::V4(addr) => {
                bytes.extend(family_bytes(libc::AF_INET));
                bytes.extend(addr.port().to_be_bytes());
                bytes.extend(addr.ip().octets());
                bytes.extend([0; 8]);
            }
            SocketAddr::V6(addr) => {
                bytes.extend(family_bytes(libc::AF_INET6));
                bytes.extend(addr.port().to_be_bytes());
                bytes.extend(addr.flowinfo().to_be_bytes());
                bytes.extend(addr.ip().octets());
                bytes.extend(addr.scope_id().to_ne_bytes());
            }
        }

        let mut raw = Self::EMPTY;
        raw.len = if addr.is_ipv4() { 16 } else { Self::MAX_LEN };
        for (to, from) in raw.bytes.iter_mut().zip(bytes) {
            *to = from;
        }
        raw
    }
}

fn family_bytes(family: i32) -> [u8; 2] {
    u16::try_from(family).unwrap_or_default().to_ne_bytes()
}

/// A buffer for the control messages of one datagram or frame.
#[derive(Clone, Copy, Debug)]
#[repr(C, align(8))]
pub(super) struct Control {
    pub(super) bytes: [u8; Self::LEN],
}

impl Control {
    /// `UDP_GRO`, `IP_TOS` and `IPV6_TCLASS` need 24 bytes each, `PACKET_AUXDATA` 40 and
    /// `IPV6_ORIGDSTADDR` 48.
    pub(super) const LEN: usize = 128;

    pub(super) const EMPTY: Self = Self {
        bytes: [0; Self::LEN],
    };

    /// The size of `struct cmsghdr`: a `size_t` and two `int`s.
    const HEADER_LEN: usize = size_of::<usize>() + 8;

    /// The data of the first control message of this level and type in the first `len` bytes.
    pub(super) fn find(&self, len: usize, level: i32, kind: i32) -> Option<&[u8]> {
        let mut rest = self.bytes.get(..len)?;
        loop {
            // `struct cmsghdr`: the length including this header, the level and the type.
            let (total, after) = rest.split_first_chunk::<{ size_of::<usize>() }>()?;
            let ([found_level, found_kind, ..], _) = after.as_chunks::<4>() else {
                return None;
            };
            let total = usize::from_ne_bytes(*total);
            let found_level = i32::from_ne_bytes(*found_level);
            let found_kind = i32::from_ne_bytes(*found_kind);

            let data = rest.get(Self::HEADER_LEN..total)?;
            if found_level == level && found_kind == kind {
                return Some(data);
            }

            // Control messages are padded to the alignment of `size_t` (`CMSG_ALIGN`).
            rest = rest.get(total.next_multiple_of(size_of::<usize>())..)?;
        }
    }

    /// The control messages of an outgoing message, and their length: the segment length and the
    /// ECN field.
    pub(super) fn outgoing(
        to: &RawSocketAddr,
        segment_len: Option<u16>,
        ecn: Ecn,
    ) -> (Self, usize) {
        let mut control = Self::EMPTY;
        let mut len = 0;

        if let Some(segment_len) = segment_len {
            len = control.push(
                len,
                libc::SOL_UDP,
                libc::UDP_SEGMENT,
                &segment_len.to_ne_bytes(),
            );
        }

        if ecn != Ecn::NotEct {
            // `ip` unmaps IPv4-mapped addresses. Those leave a dual-stack socket as IPv4, so they need `IP_TOS`.
            let (level, kind) = match to.ip() {
                Some(IpAddr::V6(_)) => (libc::IPPROTO_IPV6, libc::IPV6_TCLASS),
                Some(IpAddr::V4(_)) | None => (libc::IPPROTO_IP, libc::IP_TOS),
            };
            len = control.push(len, level, kind, &i32::from(ecn.bits()).to_ne_bytes());
        }

        (control, len)
    }

    /// The port that a received message was sent to, which `tproxy` may have made differ from the socket's.
    pub(super) fn destination_port(&self, len: usize) -> Option<u16> {
        let addr = self
            .find(len, libc::IPPROTO_IP, libc::IP_ORIGDSTADDR)
            .or_else(|| self.find(len, libc::IPPROTO_IPV6, libc::IPV6_ORIGDSTADDR))?;
        let [_, _, port @ ..] = *addr.first_chunk::<4>()?;
        Some(u16::from_be_bytes(port))
    }

    /// The ECN field of a received message.
    pub(super) fn ecn(&self, len: usize) -> Ecn {
        // The kernel writes one byte for IPv4 and an `int` for IPv6.
        let tos = self
            .find(len, libc::IPPROTO_IP, libc::IP_TOS)
            .and_then(|data| data.first().copied());
        let traffic_class = tos.or_else(|| {
            let data = self.find(len, libc::IPPROTO_IPV6, libc::IPV6_TCLASS)?;
            u8::try_from(i32::from_ne_bytes(*data.first_chunk()?)).ok()
        });
        Ecn::from_traffic_class(traffic_class.unwrap_or(0))
    }

    /// Writes a control message after the first `start` bytes. Returns the start of the next one.
    fn push(&mut self, start: usize, level: i32, kind: i32, data: &[u8]) -> usize {
        let len = Self::HEADER_LEN + data.len();
        let header = len
            .to_ne_bytes()
            .into_iter()
            .chain(level.to_ne_bytes())
            .chain(kind.to_ne_bytes());
        let message = header.chain(data.iter().copied());

        for (to, from) in self.bytes.iter_mut().skip(start).zip(message) {
            *to = from;
        }
        start + len.next_multiple_of(size_of::<usize>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_socket_address_is_encoded_and_decoded() {
        for text in ["192.0.2.1:4789", "[2001:db8::1]:4789"] {
            let addr: SocketAddr = text.parse().unwrap();
            assert_eq!(RawSocketAddr::from(addr).ip(), Some(addr.ip()));
        }
        assert_eq!(
            RawSocketAddr::from("[::ffff:192.0.2.1]:1".parse::<SocketAddr>().unwrap()).ip(),
            Some([192, 0, 2, 1].into())
        );
        assert_eq!(RawSocketAddr::EMPTY.ip(), None);
    }

    #[test]
    fn control_messages_are_written_and_found() {
        for (addr, ecn) in [
            ("192.0.2.1:4789", Ecn::Ect0),
            ("[2001:db8::1]:4789", Ecn::Ce),
        ] {
            let to = RawSocketAddr::from(addr.parse::<SocketAddr>().unwrap());
            let (control, len) = Control::outgoing(&to, Some(1400), ecn);
            let segment_len = control.find(len, libc::SOL_UDP, libc::UDP_SEGMENT);
            assert_eq!(segment_len, Some(&1400_u16.to_ne_bytes()[..]));
            assert_eq!(control.ecn(len), ecn);
            assert_eq!(control.find(len, libc::SOL_UDP, libc::UDP_GRO), None);
            assert_eq!(control.find(3, libc::SOL_UDP, libc::UDP_SEGMENT), None);
            let (control, len) = Control::outgoing(&to, None, Ecn::NotEct);
            assert_eq!((len, control.ecn(len)), (0, Ecn::NotEct));
        }
    }
}
