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
    #[expect(
        clippy::indexing_slicing,
        reason = "`begin` asserts that the reply fits"
    )]
    pub(super) fn get(&self) -> Reply<'_> {
        Reply {
            frame: &self.bytes[..self.len],
        }
    }

    pub(super) fn write_arp(&mut self, packet: &ArpPacket) {
        let header = EthernetHeader {
            destination: packet.target_mac,
            source: packet.sender_mac,
            ethertype: EtherType::ARP,
        };
        packet.emit(self.begin(&header));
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
        message.emit(self.begin(&header));
    }

    /// Writes an ICMP error about `frame` to its sender.
    pub(super) fn write_fragmentation_needed(
        &mut self,
        message: &FragmentationNeeded,
        frame: &EthernetFrame<'_>,
    ) {
        // Reserve the maximum, then shorten the reply once we know how much of the packet was quoted.
        let buffer = self.begin(&reversed(frame));
        self.len = EthernetHeader::LEN + message.emit(frame.payload, buffer);
    }

    /// Writes an ICMPv6 error about `frame` to its sender.
    pub(super) fn write_packet_too_big(
        &mut self,
        message: &PacketTooBig,
        frame: &EthernetFrame<'_>,
    ) {
        let buffer = self.begin(&reversed(frame));
        self.len = EthernetHeader::LEN + message.emit(frame.payload, buffer);
    }

    /// Writes the Ethernet header and returns the buffer for the payload.
    fn begin<const LEN: usize>(&mut self, header: &EthernetHeader) -> &mut [u8; LEN] {
        const { assert!(EthernetHeader::LEN + LEN <= Reply::MAX_LEN) };
        self.len = EthernetHeader::LEN + LEN;

        let (first, rest) = self.bytes.split_first_chunk_mut().expect("asserted above");
        header.emit(first);
        rest.first_chunk_mut().expect("asserted above")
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
