//! The finisher, which makes a workload's frames final before any rule looks at them.
//!
//! A sender can leave a checksum to the network card. With a packet socket or a TAP device it also chooses
//! where that is written, so it could replace any two bytes after the rules have checked them. Rules can
//! neither see that position nor finish a checksum, but a link without offloads does the latter.
//!
//! ```text
//!                              ┌─ swarm-csum-in ═veth═ swarm-csum ─┐   copied, with the checksum finished
//!   workload ═veth═ ve.…, vg.… ┤                                   ├─▶ source guard
//!                              └─ swarm-gso-in  ═veth═ swarm-gso  ─┘   large TCP and UDP packets, unchanged
//! ```
//!
//! Large packets keep their offloads, because the kernel only segments a packet whose checksum is in its
//! proper place. They pass a veth pair too, so that they do not overtake the small ones. On the way, a
//! frame's mark holds the index of the link that it came from. Decision 0029 has the alternatives.

use std::io;

use overlay_linux::{
    link::Feature,
    nft::{Chain, Field, Rule, Statement, Table, WritableField},
};

use crate::{
    Protocol,
    kernel::link_indexes::LinkIndexes,
    model::link_names::{CHECKSUM_LANE, GSO_LANE, name},
};

/// The indexes of the lanes' entries. It only exists once the offloads are off, so no rule can use a lane
/// that would not do its job.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Finisher {
    checksum_lane: u32,
    gso_lane: u32,
}

impl Finisher {
    /// A veth pair drops what exceeds its MTU, unless it is a GSO packet. So the rules can recognise those by
    /// their length, even while they lag behind a change of the workloads' MTU.
    pub(crate) const GSO_LANE_MTU: u16 = 1500;

    pub(crate) fn prepare(indexes: &LinkIndexes) -> io::Result<Self> {
        let index_of = |link| indexes.of(&name(link)).ok_or(io::ErrorKind::NotFound);
        let finisher = Self {
            checksum_lane: index_of(CHECKSUM_LANE.entry)?,
            gso_lane: index_of(GSO_LANE.entry)?,
        };

        Feature::set(&name(CHECKSUM_LANE.entry), CHECKSUM_LANE_FEATURES)?;
        Feature::set(&name(GSO_LANE.entry), GSO_LANE_FEATURES)?;
        Ok(finisher)
    }

    /// The first rule at the exit of the GSO lane. What its entry has segmented is not final yet.
    pub(super) fn finish_segments(self) -> Rule {
        let max_len = u32::from(Self::GSO_LANE_MTU) + VLAN_TAG_LEN;
        Rule::new()
            .when_between(Field::Length, 0_u32, max_len)
            .then(Statement::Transmit(self.checksum_lane.into()))
    }

    /// The rules for the ingress hook of a workload's link, which has this index and MTU.
    pub(super) fn rules(self, link: u32, mtu: u16) -> Vec<Rule> {
        let finish = Statement::Transmit(self.checksum_lane.into());
        let max_len = u32::from(mtu.max(Self::GSO_LANE_MTU)) + VLAN_TAG_LEN;
        let small =
            Rule::new()
                .set(WritableField::Mark, link)
                .when_between(Field::Length, 0_u32, max_len);
        vec![small.then(finish), Rule::new().goto(LARGE_FRAMES)]
    }

    /// Adds the chain for large frames. All links share it, because the kernel goes through every rule of the
    /// table whenever we add one.
    pub(super) fn add_chain(self, table: &mut Table) {
        let mut rules = Vec::new();

        // Options and extension headers could make the rules look for the ports in another place than
        // segmentation does.
        for protocol in [Protocol::Tcp, Protocol::Udp].map(Protocol::number) {
            let ipv4 = Rule::new()
                .when(Field::IpVersionAndLength, IPV4_WITHOUT_OPTIONS)
                .when(Field::L4Protocol, protocol);
            let ipv6 = Rule::new().when(Field::Ip6NextHeader, protocol);

            for plain in [ipv4, ipv6] {
                let large = plain.when_between(Field::Length, 0_u32, MAX_GSO_LEN);
                rules.push(large.then(Statement::Transmit(self.gso_lane.into())));
            }
        }

        // Anything else is segmented right away.
        rules.push(Rule::new().then(Statement::Transmit(self.checksum_lane.into())));
        table.chain(LARGE_FRAMES, Chain { base: None, rules });
    }
}

/// Without scatter-gather, a frame no longer refers to pages that its sender can still write to.
const CHECKSUM_LANE_FEATURES: &[(Feature, bool)] = &[
    (Feature::Checksum, false),
    (Feature::SctpChecksum, false),
    (Feature::ScatterGather, false),
    (Feature::FragList, false),
];
/// The rules would only see the first headers of a list, and a workload with `NET_ADMIN` can build one.
const GSO_LANE_FEATURES: &[(Feature, bool)] = &[
    (Feature::Checksum, true),
    (Feature::ScatterGather, true),
    (Feature::FragList, true),
    (Feature::TcpSegmentation, true),
    (Feature::UdpSegmentation, true),
    (Feature::ListSegmentation, false),
];

const LARGE_FRAMES: &str = "large-frames";
/// A veth pair accepts frames that exceed its MTU by this much.
const VLAN_TAG_LEN: u32 = 4;
/// A veth pair segments what reaches 64 KiB with its Ethernet header.
const MAX_GSO_LEN: u32 = 65_535 - 14;
const IPV4_WITHOUT_OPTIONS: u8 = 0x45;
