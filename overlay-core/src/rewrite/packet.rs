use core::net::IpAddr;

use super::translation::{TranslateError, Translation};
use crate::wire::{
    Checksum, EthernetHeader, Fragmentation, IpVersion, Layout, UdpHeader, protocol,
};

/// The position of an IP packet in a buffer. The packet may be truncated.
pub(super) struct Packet {
    pub(super) version: IpVersion,
    pub(super) protocol: u8,
    /// Start of the IP header.
    pub(super) ip: usize,
    /// Start of the transport header.
    pub(super) transport: usize,
    /// False in later fragments.
    pub(super) has_transport_header: bool,
    /// The checksum of TCP or UDP covers only the pseudo header.
    pub(super) has_partial_checksum: bool,
}

impl Packet {
    #[inline]
    pub(super) const fn new(layout: &Layout, has_partial_checksum: bool) -> Self {
        Self {
            version: layout.version,
            protocol: layout.protocol,
            ip: EthernetHeader::LEN,
            transport: layout.transport,
            has_transport_header: !matches!(layout.fragmentation, Fragmentation::Later),
            has_partial_checksum,
        }
    }

    /// Writes the new addresses and ports, and updates the checksums.
    #[inline]
    pub(super) fn translate(
        &self,
        bytes: &mut [u8],
        translation: &Translation,
    ) -> Result<(), TranslateError> {
        self.check(translation)?;
        let (source, destination) = match self.version {
            IpVersion::V4 => (self.ip + 12, self.ip + 16),
            IpVersion::V6 => (self.ip + 8, self.ip + 24),
        };
        let mut addresses = Change::default();
        addresses.write_addr(bytes, source, translation.source_addr);
        addresses.write_addr(bytes, destination, translation.destination_addr);
        let mut ports = Change::default();
        ports.write_port(bytes, self.transport, translation.source_port);
        ports.write_port(bytes, self.transport + 2, translation.destination_port);

        if self.version == IpVersion::V4 {
            update_checksum(bytes, self.ip + 10, |sum| addresses.apply(sum));
        }
        if self.has_transport_header {
            self.update_transport_checksum(bytes, addresses, ports);
        }
        Ok(())
    }

    #[inline]
    fn check(&self, translation: &Translation) -> Result<(), TranslateError> {
        let (version, protocol) = (self.version, self.protocol);
        for addr in [translation.source_addr, translation.destination_addr]
            .into_iter()
            .flatten()
        {
            if addr.is_ipv4() != (version == IpVersion::V4) {
                return Err(TranslateError::IpVersion { addr, version });
            }
        }
        let has_ports = match (protocol, version) {
            (protocol::TCP | protocol::UDP, _) => self.has_transport_header,
            (protocol::ICMP, IpVersion::V4) | (protocol::ICMPV6, IpVersion::V6) => false,
            _ => return Err(TranslateError::UnsupportedProtocol { protocol }),
        };
        if !has_ports
            && (translation.source_port.is_some() || translation.destination_port.is_some())
        {
            return Err(TranslateError::NoPorts { protocol });
        }
        Ok(())
    }

    #[inline]
    fn update_transport_checksum(&self, bytes: &mut [u8], addresses: Change, ports: Change) {
        let at = self.transport
            + match self.protocol {
                protocol::TCP => 16,
                protocol::UDP => 6,
                _ => 2,
            };
        match self.protocol {
            // A partial checksum is the sum of the pseudo header, not its complement, and does not
            // include the ports.
            protocol::TCP | protocol::UDP if self.has_partial_checksum => {
                update_checksum(bytes, at, |sum| !addresses.apply(!sum));
            }
            protocol::TCP => update_checksum(bytes, at, |sum| ports.apply(addresses.apply(sum))),
            protocol::UDP => update_checksum(bytes, at, |sum| match sum {
                UdpHeader::NO_CHECKSUM => sum,
                sum => UdpHeader::nonzero_checksum(ports.apply(addresses.apply(sum))),
            }),
            protocol::ICMPV6 => update_checksum(bytes, at, |sum| addresses.apply(sum)),
            _ => {}
        }
    }
}

/// Sums of the overwritten and of the new data.
#[derive(Clone, Copy, Default)]
struct Change {
    old: Checksum,
    new: Checksum,
}

impl Change {
    #[inline]
    fn write_addr(&mut self, bytes: &mut [u8], at: usize, addr: Option<IpAddr>) {
        match addr {
            None => {}
            Some(IpAddr::V4(addr)) => self.write(bytes, at, addr.octets()),
            Some(IpAddr::V6(addr)) => self.write(bytes, at, addr.octets()),
        }
    }

    #[inline]
    fn write_port(&mut self, bytes: &mut [u8], at: usize, port: Option<u16>) {
        if let Some(port) = port {
            self.write(bytes, at, port.to_be_bytes());
        }
    }

    #[inline]
    fn write<const N: usize>(&mut self, bytes: &mut [u8], at: usize, new: [u8; N]) {
        if let Some(field) = bytes.get_mut(at..).and_then(<[u8]>::first_chunk_mut::<N>) {
            self.old = self.old.add_bytes(field);
            self.new = self.new.add_bytes(&new);
            *field = new;
        }
    }

    /// The checksum after this change.
    #[inline]
    const fn apply(&self, checksum: u16) -> u16 {
        Checksum::replace(checksum, self.old, self.new)
    }
}

/// Updates a checksum field. Does nothing if the packet is truncated before it, as it may be in an
/// ICMP error.
#[inline]
pub(super) fn update_checksum(bytes: &mut [u8], at: usize, update: impl FnOnce(u16) -> u16) {
    if let Some(field) = bytes.get_mut(at..).and_then(<[u8]>::first_chunk_mut) {
        *field = update(u16::from_be_bytes(*field)).to_be_bytes();
    }
}
