use crate::{
    MacAddr,
    wire::{
        ArpPacket, EtherType, EthernetFrame, EthernetHeader, FragmentationNeeded,
        NeighbourAdvertisement, PacketTooBig,
    },
};

/// A frame for the port that sent a request: an ARP reply, a neighbour advertisement or an ICMP
/// error.
#[derive(Clone, Copy, Debug)]
pub struct Reply<'a> {
    frame: &'a [u8],
}

/// Reusable storage for one reply, so that replying does not allocate.
#[derive(Debug)]
pub(super) struct ReplyBuffer {
    bytes: [u8; Reply::MAX_LEN],
    len: usize,
}

impl<'a> Reply<'a> {
    /// The length of the longest reply: an ICMPv6 error of 1280 bytes in an Ethernet frame.
    pub const MAX_LEN: usize = EthernetHeader::LEN + PacketTooBig::MAX_LEN;

    /// The Ethernet frame.
    #[must_use]
    pub const fn frame(&self) -> &'a [u8] {
        self.frame
    }
}

impl ReplyBuffer {
    /// The reply that was written last.
    pub(super) fn get(&self) -> Reply<'_> {
        Reply {
            frame: self.bytes.get(..self.len).unwrap_or_default(),
        }
    }

    pub(super) fn write_arp(&mut self, packet: &ArpPacket) {
        let header = EthernetHeader {
            destination: packet.target_mac,
            source: packet.sender_mac,
            ethertype: EtherType::ARP,
        };
        if let Some((buffer, _)) = self.begin(&header, ArpPacket::LEN).split_first_chunk_mut() {
            packet.emit(buffer);
        }
    }

    pub(super) fn write_advertisement(
        &mut self,
        message: &NeighbourAdvertisement,
        destination: MacAddr,
    ) {
        let header = EthernetHeader {
            destination,
            source: message.mac,
            ethertype: EtherType::IPV6,
        };
        let payload = self.begin(&header, NeighbourAdvertisement::LEN);
        if let Some((buffer, _)) = payload.split_first_chunk_mut() {
            message.emit(buffer);
        }
    }

    /// Writes an ICMP error about `frame` to its sender.
    pub(super) fn write_fragmentation_needed(
        &mut self,
        message: &FragmentationNeeded,
        frame: &EthernetFrame<'_>,
    ) {
        // Reserve the maximum, then shorten the reply once we know how much of the packet was quoted.
        let payload = self.begin(&reversed(frame), FragmentationNeeded::MAX_LEN);
        if let Some(buffer) = payload.first_chunk_mut() {
            self.len = EthernetHeader::LEN + message.emit(frame.payload, buffer);
        }
    }

    /// Writes an ICMPv6 error about `frame` to its sender.
    pub(super) fn write_packet_too_big(
        &mut self,
        message: &PacketTooBig,
        frame: &EthernetFrame<'_>,
    ) {
        let payload = self.begin(&reversed(frame), PacketTooBig::MAX_LEN);
        if let Some(buffer) = payload.first_chunk_mut() {
            self.len = EthernetHeader::LEN + message.emit(frame.payload, buffer);
        }
    }

    /// Writes the Ethernet header and returns the buffer for the payload.
    fn begin(&mut self, header: &EthernetHeader, payload_len: usize) -> &mut [u8] {
        self.len = EthernetHeader::LEN + payload_len;
        let Some((first, rest)) = self.bytes.split_first_chunk_mut() else {
            return &mut [];
        };
        header.emit(first);
        rest.get_mut(..payload_len).unwrap_or_default()
    }
}

impl Default for ReplyBuffer {
    fn default() -> Self {
        Self {
            bytes: [0; Reply::MAX_LEN],
            len: 0,
        }
    }
}

/// The header of a frame in the other direction.
const fn reversed(frame: &EthernetFrame<'_>) -> EthernetHeader {
    let EthernetHeader {
        destination,
        source,
        ethertype,
    } = frame.header;
    EthernetHeader {
        destination: source,
        source: destination,
        ethertype,
    }
}
