use core::net::{IpAddr, SocketAddr};

use crate::wire::{IpVersion, LayoutError};

/// New addresses and ports for a packet. A field that is `None` does not change.
///
/// ```
/// use overlay_core::rewrite::Translation;
///
/// let translation = Translation::destination("10.0.0.7:8080".parse()?);
/// assert_eq!((translation.source_addr, translation.destination_port), (None, Some(8080)));
/// # Ok::<(), std::net::AddrParseError>(())
/// ```
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
#[cfg_attr(
    feature = "serde",
    derive(serde::Serialize, serde::Deserialize),
    serde(default)
)]
pub struct Translation {
    /// Source address.
    pub source_addr: Option<IpAddr>,
    /// Source port of TCP or UDP.
    pub source_port: Option<u16>,
    /// Destination address.
    pub destination_addr: Option<IpAddr>,
    /// Destination port of TCP or UDP.
    pub destination_port: Option<u16>,
}

/// Why a packet was not translated. It is unchanged.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum TranslateError {
    /// The frame does not carry IP, or a header is invalid.
    #[error(transparent)]
    Layout(#[from] LayoutError),
    /// The new address has another IP version than the packet.
    #[error("address {addr} does not fit into an {version} header")]
    IpVersion { addr: IpAddr, version: IpVersion },
    /// Neither TCP, UDP nor ICMP. The checksum of SCTP cannot be updated; other protocols are
    /// unknown.
    #[error("packets of protocol {protocol} cannot be translated")]
    UnsupportedProtocol { protocol: u8 },
    /// A new port for an ICMP packet or for a later fragment.
    #[error("the packet of protocol {protocol} has no ports")]
    NoPorts { protocol: u8 },
    /// Only ICMP errors quote a packet.
    #[error("ICMP type {icmp_type} is not an error")]
    NotIcmpError { icmp_type: u8 },
    /// The ICMP error does not quote the beginning of a packet.
    #[error("the packet that the ICMP error quotes is damaged")]
    DamagedQuote,
}

impl Translation {
    /// Changes the destination.
    #[must_use]
    pub const fn destination(addr: SocketAddr) -> Self {
        Self {
            source_addr: None,
            source_port: None,
            destination_addr: Some(addr.ip()),
            destination_port: Some(addr.port()),
        }
    }

    /// Changes the source.
    #[must_use]
    pub const fn source(addr: SocketAddr) -> Self {
        Self {
            source_addr: Some(addr.ip()),
            source_port: Some(addr.port()),
            destination_addr: None,
            destination_port: None,
        }
    }

    /// Exchanges source and destination, for packets in the other direction.
    #[must_use]
    pub const fn reversed(self) -> Self {
        Self {
            source_addr: self.destination_addr,
            source_port: self.destination_port,
            destination_addr: self.source_addr,
            destination_port: self.source_port,
        }
    }
}
