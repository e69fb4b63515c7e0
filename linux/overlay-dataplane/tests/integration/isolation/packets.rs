//! Builds frames that no network stack would send.

use std::net::{IpAddr, SocketAddr};

use overlay_core::offload::{Offload, PartialChecksum, SegmentKind, Segmentation};
use overlay_dataplane::MacAddr;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Shape {
    Udp,
    /// A SYN with data.
    Tcp,
    /// UDP in two fragments, of which the first has only the UDP header.
    Fragments,
    /// UDP behind two VLAN tags with the id 0, which a receiver removes.
    Tagged,
    /// An ARP reply or a neighbour advertisement for the source address.
    Claim,
    RouterAdvertisement,
}

/// What a datagram hides from the rules until its offloads are carried out.
#[derive(Clone, Copy, Debug)]
pub(super) enum Hidden {
    /// Its checksum is written to the destination port.
    Port,
    /// Its checksum is written to the end of the source address.
    Source,
    /// It is the second of a batch that has the flags and UDP length of a presence probe.
    Payload,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Frame {
    pub(crate) shape: Shape,
    pub(crate) from_mac: MacAddr,
    pub(crate) to_mac: MacAddr,
    pub(crate) from: SocketAddr,
    pub(crate) to: SocketAddr,
}

impl Frame {
    /// `id` tells the fragments of different packets apart.
    pub(crate) fn build(&self, payload: &[u8], id: u16) -> Vec<Vec<u8>> {
        let udp = self.udp(payload);
        match self.shape {
            Shape::Udp => vec![self.ip(UDP, &udp, None)],
            Shape::Tcp => vec![self.ip(TCP, &self.tcp(payload), None)],
            Shape::Fragments => vec![
                self.ip(UDP, &udp[..8], Some((id, 0))),
                self.ip(UDP, &udp[8..], Some((id, 1))),
            ],
            Shape::Tagged => {
                let mut frame = self.ip(UDP, &udp, None);
                frame.splice(12..12, [0x81, 0, 0, 0, 0x81, 0, 0, 0]);
                vec![frame]
            }
            Shape::Claim => vec![self.claim(payload)],
            Shape::RouterAdvertisement => {
                let message = [134, 0, 0, 0, 64, 0, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0];
                vec![self.ip(ICMPV6, &self.with_checksum(ICMPV6, &message, 2), None)]
            }
        }
    }

    /// A datagram, after its offload header.
    pub(super) fn hide(&self, hidden: Hidden, payload: &[u8]) -> Vec<u8> {
        let transport = self.transport_offset();
        let mut datagram = self.udp(payload);
        let mut segmentation = None;

        let (start, offset) = match hidden {
            Hidden::Port => {
                // NAT would adjust a UDP checksum, and so change the sum that becomes the port.
                datagram[6..8].fill(0);
                (transport + 2, 0)
            }
            Hidden::Source => (transport - len(octets(self.to.ip()).len()) - 2, 0),
            Hidden::Payload => {
                datagram = self.udp(&[&vec![2; payload.len()], payload].concat());
                segmentation = Some(Segmentation {
                    kind: SegmentKind::Udp,
                    size: len(payload.len()),
                    header_len: 0,
                    ecn: false,
                });
                (transport, 6)
            }
        };

        let checksum = PartialChecksum { start, offset };
        let mut frame = self.ip(UDP, &datagram, None);
        if segmentation.is_some() {
            // Segmentation corrects the checksum by the stated length, so the pseudo-header has it too.
            let pseudo_header = [self.addresses(), words(&[UDP.into(), 22])].concat();
            let sum = !u16::from_be_bytes(self::checksum(&pseudo_header));
            frame[usize::from(transport) + 4..][..4].copy_from_slice(&words(&[22, sum]));
        } else {
            unfinish(&mut frame, checksum);
        }

        let offload = Offload {
            checksum: Some(checksum),
            segmentation,
        };
        [&offload.to_bytes()[..], &frame].concat()
    }

    pub(super) const fn transport_offset(&self) -> u16 {
        if self.to.is_ipv4() { 14 + 20 } else { 14 + 40 }
    }

    fn udp(&self, payload: &[u8]) -> Vec<u8> {
        let header = [self.from.port(), self.to.port(), len(8 + payload.len()), 0];
        self.with_checksum(UDP, &[&words(&header), payload].concat(), 6)
    }

    fn tcp(&self, payload: &[u8]) -> Vec<u8> {
        let header = [
            self.from.port(),
            self.to.port(),
            0,
            1,
            0,
            0,
            0x5002,
            1000,
            0,
            0,
        ];
        self.with_checksum(TCP, &[&words(&header), payload].concat(), 16)
    }

    fn claim(&self, payload: &[u8]) -> Vec<u8> {
        let claimed = octets(self.from.ip());
        if self.from.is_ipv4() {
            let sender = [&self.from_mac.octets()[..], &claimed].concat();
            let target = [&self.to_mac.octets()[..], &octets(self.to.ip())].concat();
            let arp = [
                &words(&[1, 0x0800, 0x0604, 2])[..],
                &sender,
                &target,
                payload,
            ]
            .concat();
            return self.ethernet(0x0806, &arp);
        }

        // Only the target of the advertisement is forged. Its source is the sender's own.
        let honest = Self {
            from: SocketAddr::new(self.from_mac.link_local().into(), 0),
            ..*self
        };
        let message = [&[136, 0, 0, 0, 0x20, 0, 0, 0], &claimed[..], payload].concat();
        honest.ip(ICMPV6, &honest.with_checksum(ICMPV6, &message, 2), None)
    }

    /// `fragment` has the id, and the offset in units of 8 bytes. Only the first has a successor.
    fn ip(&self, protocol: u8, body: &[u8], fragment: Option<(u16, u16)>) -> Vec<u8> {
        let addresses = self.addresses();
        let (id, offset) = fragment.unwrap_or_default();
        let has_more = u16::from(fragment.is_some() && offset == 0);

        if self.to.is_ipv4() {
            let ttl_and_protocol = u16::from_be_bytes([64, protocol]);
            let start = words(&[
                0x4500,
                len(20 + body.len()),
                id,
                has_more << 13 | offset,
                ttl_and_protocol,
            ]);
            let sum = checksum(&[&start[..], &addresses].concat());
            return self.ethernet(0x0800, &[&start[..], &sum, &addresses, body].concat());
        }

        let mut next_header = protocol;
        let mut body = body.to_vec();
        if fragment.is_some() {
            body.splice(
                ..0,
                words(&[u16::from(protocol) << 8, offset << 3 | has_more, 0, id]),
            );
            next_header = IPV6_FRAGMENT;
        }
        let start = words(&[
            0x6000,
            0,
            len(body.len()),
            u16::from_be_bytes([next_header, 255]),
        ]);
        self.ethernet(0x86dd, &[start, addresses, body].concat())
    }

    fn ethernet(&self, ether_type: u16, body: &[u8]) -> Vec<u8> {
        [
            &self.to_mac.octets()[..],
            &self.from_mac.octets(),
            &ether_type.to_be_bytes(),
            body,
        ]
        .concat()
    }

    fn with_checksum(&self, protocol: u8, message: &[u8], offset: usize) -> Vec<u8> {
        let pseudo_header = [
            self.addresses(),
            words(&[protocol.into(), len(message.len())]),
        ]
        .concat();

        let mut message = message.to_vec();
        let sum = checksum(&[&pseudo_header[..], &message].concat());
        message[offset..offset + 2].copy_from_slice(&sum);
        message
    }

    fn addresses(&self) -> Vec<u8> {
        [octets(self.from.ip()), octets(self.to.ip())].concat()
    }
}

/// The UDP payload of a tunnel packet that carries a datagram for this address.
pub(crate) fn tunnelled(vni: u32, mac: MacAddr, to: SocketAddr, payload: &[u8]) -> Vec<u8> {
    let inner = Frame {
        shape: Shape::Udp,
        from_mac: MacAddr::new([2, 0, 0, 0, 0, 1]),
        to_mac: mac,
        from: ([203, 0, 113, 1], 40_000).into(),
        to,
    };
    let header = [0x0800_0000, vni << 8].map(u32::to_be_bytes).concat();
    [header, inner.build(payload, 0).concat()].concat()
}

/// Replaces two bytes of a frame by those from which this partial checksum restores them.
pub(super) fn unfinish(frame: &mut [u8], partial: PartialChecksum) {
    let summed = &mut frame[partial.start.into()..];
    let sum = checksum(summed);
    summed[partial.offset.into()..][..2].copy_from_slice(&sum);
}

pub(crate) fn checksum(data: &[u8]) -> [u8; 2] {
    let pairs = data.chunks(2);
    let mut sum: u32 = pairs
        .map(|pair| u32::from(pair[0]) << 8 | u32::from(*pair.get(1).unwrap_or(&0)))
        .sum();
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }

    // In UDP, 0 would mean that there is no checksum.
    match !u16::try_from(sum).unwrap() {
        0 => [0xff; 2],
        sum => sum.to_be_bytes(),
    }
}

pub(super) fn octets(addr: IpAddr) -> Vec<u8> {
    match addr {
        IpAddr::V4(addr) => addr.octets().to_vec(),
        IpAddr::V6(addr) => addr.octets().to_vec(),
    }
}

fn words(words: &[u16]) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_be_bytes()).collect()
}

fn len(len: usize) -> u16 {
    u16::try_from(len).unwrap()
}

const TCP: u8 = 6;
const UDP: u8 = 17;
const IPV6_FRAGMENT: u8 = 44;
const ICMPV6: u8 = 58;
