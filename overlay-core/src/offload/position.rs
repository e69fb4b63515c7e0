use super::{PartialChecksum, TCP_CHECKSUM, UDP_CHECKSUM};
use crate::wire::{Fragmentation, Layout, protocol};

impl PartialChecksum {
    /// Whether completing this checksum leaves the frame's addresses, protocol, ports and flags alone.
    ///
    /// The sender chooses the position, so it could have two of those bytes replaced after they were
    /// checked. A position further back is fine, because the frame may carry a tunnel of the sender's.
    #[inline]
    pub(crate) fn spares_headers_of(self, frame: &[u8]) -> bool {
        let Ok(layout) = Layout::parse(frame) else {
            return false;
        };
        let earliest = match layout.protocol {
            protocol::TCP => TCP_CHECKSUM,
            protocol::UDP => UDP_CHECKSUM,
            protocol::SCTP => SCTP_CHECKSUM,
            GRE => GRE_CHECKSUM,
            IPV4_IN_IP | IPV6_IN_IP => 0,
            _ => return false,
        };

        let field = usize::from(self.start) + usize::from(self.offset);
        layout.fragmentation == Fragmentation::None
            && field >= layout.transport + usize::from(earliest)
    }
}

const IPV4_IN_IP: u8 = 4;
const IPV6_IN_IP: u8 = 41;
const GRE: u8 = 47;

const SCTP_CHECKSUM: u16 = 8;
const GRE_CHECKSUM: u16 = 4;
