//! Frames of one network never reach another one, whatever their VNIs and addresses are.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::{Duration, Instant};

use crate::support::{
    A, A6, B, C, C6, arp, at, datagram, framed, group_mac, igmp_report, ipv4, mac, multicast, port,
    udp,
};
use overlay_core::offload::Offload;
use overlay_core::wire::{ArpOperation, Ecn, EtherType, VxlanHeader};
use overlay_core::{
    DropReason, Encapsulation, Learning, Location, MacAddr, Network, NetworkError, PortId,
};
use overlay_core::{Verdict, Vni, Vtep};
use proptest::prelude::*;

const GROUP: Ipv4Addr = Ipv4Addr::new(239, 1, 1, 1);
const GROUP6: Ipv6Addr = Ipv6Addr::new(0xff15, 0, 0, 0, 0, 0, 0, 1);
const LEARNED_MAC: MacAddr = MacAddr::new([2, 0, 0, 0, 0, 0x77]);
const UNKNOWN_MAC: MacAddr = MacAddr::new([2, 0, 0, 0, 0, 0x78]);

/// Pairs of VNIs that differ in one bit, in all bits, or by one.
fn pairs() -> impl Iterator<Item = [Vni; 2]> {
    let base = 0x1001u32;
    let flips = (0..24).map(move |bit| [base, base ^ 1 << bit]);
    let others = [
        [0, 0x00ff_ffff],
        [1, 2],
        [0, 1],
        [0x00ff_fffe, 0x00ff_ffff],
        [0x100, 0x1_0000],
    ];
    flips
        .chain(others)
        .map(|pair| pair.map(|vni| Vni::new(vni).unwrap()))
}

/// All combinations of flooding, learning and encryption.
fn options() -> impl Iterator<Item = [bool; 3]> {
    (0u8..8).map(|bits| [0, 1, 2].map(|bit| bits >> bit & 1 == 1))
}

#[test]
fn networks_are_isolated_from_each_other() {
    let (all_plain, all_encrypted) = ([true, true, false], [true; 3]);
    for (index, vnis) in pairs().enumerate() {
        // All combinations for the first pair, those that forward most for the others.
        let first_options = options()
            .filter(|option| index == 0 || *option == all_plain || *option == all_encrypted);
        for [first, second] in
            first_options.flat_map(|option| [[option, all_plain], [option, all_encrypted]])
        {
            let mut pair = Pair::new(vnis, [first, second]);
            // Twice: the second round uses the addresses that were learned in the first one.
            for seconds in [0, 20] {
                pair.every_frame(seconds);
                pair.every_datagram(seconds);
            }
        }
    }
}

/// Two networks with the same addresses, but different ports and VTEPs.
struct Pair {
    vtep: Vtep,
    sides: [Side; 2],
    #[cfg(feature = "seal")]
    senders: BTreeMap<IpAddr, overlay_core::seal::Seal>,
    #[cfg(feature = "seal")]
    receiver: overlay_core::seal::Seal,
}

struct Side {
    vni: Vni,
    encrypted: bool,
    ports: BTreeSet<PortId>,
    vteps: BTreeSet<IpAddr>,
}

impl Pair {
    fn new(vnis: [Vni; 2], options: [[bool; 3]; 2]) -> Self {
        let mut vtep = Vtep::new();
        let sides = [0u8, 1].map(|index| {
            let vni = vnis[usize::from(index)];
            let [flood, learning, encrypted] = options[usize::from(index)];
            let first = u32::from(index) * 10 + 1;
            let vteps =
                [1u8, 2].map(|vtep_addr| IpAddr::from([192, 0, 2, index * 100 + vtep_addr]));
            let mut network = Network::default();
            network.vteps = vteps.into();
            network.forwarding_table = [
                (mac(A), Location::Port(port(first))),
                (mac(B), Location::Port(port(first + 1))),
                (mac(C), Location::Vtep(vteps[0])),
            ]
            .into();
            network.neighbours = [(A.into(), mac(A)), (C.into(), mac(C))].into();
            network.flood = flood;
            network.learning = learning.then(Learning::default);
            network.encrypted = encrypted;
            network.mtu = Some(1400);
            vtep.set_network(vni, network).unwrap();
            Side {
                vni,
                encrypted,
                ports: [port(first), port(first + 1)].into(),
                vteps: vteps.into(),
            }
        });
        Self {
            vtep,
            #[cfg(feature = "seal")]
            senders: sides
                .iter()
                .flat_map(|side| &side.vteps)
                .map(|vtep| (*vtep, seal(&sides, *vtep)))
                .collect(),
            #[cfg(feature = "seal")]
            receiver: seal(&sides, [203, 0, 113, 1].into()),
            sides,
        }
    }

    fn every_frame(&mut self, seconds: u64) {
        for side in 0..2 {
            for from in self.sides[side].ports.clone() {
                for source in [mac(A), mac(B), mac(C), LEARNED_MAC] {
                    for mut bytes in every_kind(source) {
                        let verdict =
                            self.vtep
                                .handle_frame(at(seconds), from, Offload::NONE, &mut bytes);
                        check(&self.sides[side], Some(from), verdict);
                    }
                }
            }
            self.vtep.handle_timeout(at(seconds));
        }
    }

    fn every_datagram(&mut self, seconds: u64) {
        let vteps: Vec<IpAddr> = self
            .sides
            .iter()
            .flat_map(|side| side.vteps.clone())
            .collect();
        for side in 0..2 {
            for from in &vteps {
                for source in [mac(A), mac(C), LEARNED_MAC] {
                    for bytes in every_kind(source) {
                        self.receive(side, at(seconds), *from, &bytes);
                    }
                }
            }
            self.vtep.handle_timeout(at(seconds));
        }
    }

    /// Receives the frame in a plain and in an encrypted datagram.
    fn receive(&mut self, index: usize, now: Instant, from: IpAddr, frame: &[u8]) {
        let side = &self.sides[index];
        let mut plain = datagram(side.vni, frame);
        let verdict = self
            .vtep
            .handle_datagram(now, from, Ecn::NotEct, &mut plain);
        if side.encrypted {
            assert!(matches!(verdict, Verdict::Drop(DropReason::NotEncrypted)));
        } else {
            assert!(
                side.vteps.contains(&from)
                    || matches!(verdict, Verdict::Drop(DropReason::UnknownVtep))
            );
            check(side, None, verdict);
        }
        #[cfg(feature = "seal")]
        {
            use overlay_core::seal::Seal;
            let mut sealed = [&[0; Seal::HEADER_LEN][..], frame, &[0; Seal::TAG_LEN]].concat();
            self.senders
                .get_mut(&from)
                .unwrap()
                .seal(side.vni, &mut sealed)
                .unwrap();
            let opened = self.receiver.open(from, &mut sealed).unwrap();
            let verdict = self.vtep.handle_opened(now, from, Ecn::NotEct, opened);
            if side.encrypted {
                check(side, None, verdict);
            } else {
                assert!(matches!(
                    verdict,
                    Verdict::Drop(DropReason::UnexpectedEncryption)
                ));
            }
        }
    }
}

/// Checks that a frame goes only to ports and VTEPs of its network, with the right encapsulation.
fn check(side: &Side, from: Option<PortId>, verdict: Verdict<'_>) {
    let (encapsulation, ports, vteps) = match verdict {
        Verdict::Deliver { ports, .. } => (None, ports.collect(), vec![]),
        Verdict::Send { outer, .. } => (Some(outer.encapsulation), vec![], outer.vteps.to_vec()),
        Verdict::Flood { ports, outer, .. } => (
            Some(outer.encapsulation),
            ports.collect(),
            outer.vteps.to_vec(),
        ),
        Verdict::Reply(_) => {
            assert!(from.is_some(), "only ports get replies");
            return;
        }
        Verdict::Drop(_) => return,
    };
    assert!(
        ports
            .iter()
            .all(|port| side.ports.contains(port) && Some(*port) != from),
        "{ports:?}"
    );
    assert!(
        vteps.iter().all(|vtep_addr| side.vteps.contains(vtep_addr)),
        "{vteps:?}"
    );
    let expected = if side.encrypted {
        Encapsulation::Encrypted(side.vni)
    } else {
        Encapsulation::Vxlan(VxlanHeader { vni: side.vni })
    };
    assert!(
        encapsulation.is_none_or(|encapsulation| encapsulation == expected),
        "{encapsulation:?}"
    );
}

/// Unicast, broadcast and multicast frames, requests, and packets that are too big.
fn every_kind(source: MacAddr) -> Vec<Vec<u8>> {
    let packet = ipv4(A, C, 17, 64, &udp(b"data"));
    let too_big = ipv4(A, C, 17, 64, &udp(&[0; 1400]));
    let mut kinds: Vec<Vec<u8>> = [
        mac(A),
        mac(B),
        mac(C),
        LEARNED_MAC,
        UNKNOWN_MAC,
        MacAddr::BROADCAST,
    ]
    .into_iter()
    .flat_map(|to| [&packet, &too_big].map(|packet| framed(source, to, EtherType::IPV4, packet)))
    .collect();
    kinds.extend([
        multicast(source, A.into(), GROUP.into(), b"data"),
        multicast(source, A6.into(), GROUP6.into(), b"data"),
        framed(
            source,
            group_mac(GROUP.into()),
            EtherType::new(0x88b5),
            b"neither IP nor ARP",
        ),
        igmp_report(source, A, GROUP),
        arp(ArpOperation::Request, A, source, C),
        arp(
            ArpOperation::Request,
            A,
            source,
            Ipv4Addr::new(10, 0, 1, 99),
        ),
        crate::support::solicitation(source, A6, C6),
    ]);
    kinds
}

#[cfg(feature = "seal")]
fn seal(sides: &[Side; 2], local: IpAddr) -> overlay_core::seal::Seal {
    use overlay_core::seal::{Algorithm, KeyId, Seal, SealKey, Session};
    let mut seal = Seal::new(local, Session::new(1));
    for side in sides {
        let key = SealKey::new(Algorithm::ChaCha20Poly1305, &[7; 32]).unwrap();
        seal.set_keys(side.vni, KeyId::new(1), &[(KeyId::new(1), key)].into())
            .unwrap();
    }
    seal
}

/// A random step.
#[derive(Clone, Debug)]
enum Step {
    Set {
        vni: usize,
        flood: bool,
        learning: bool,
        encrypted: bool,
        ports: usize,
    },
    Remove {
        vni: usize,
    },
    Frame {
        port: u32,
        source: usize,
        destination: usize,
    },
    Datagram {
        vni: usize,
        from: usize,
        source: usize,
        destination: usize,
    },
    Flush {
        vtep: usize,
    },
    Wait {
        seconds: u64,
    },
}

const VNIS: [u32; 4] = [0x1001, 0x1000, 0x1_1001, 0x80_1001];
const MACS: [MacAddr; 6] = [
    MacAddr::new([2, 0, 0, 0, 0, 1]),
    MacAddr::new([2, 0, 0, 0, 0, 2]),
    MacAddr::new([2, 0, 0, 0, 0, 3]),
    MacAddr::new([2, 0, 0, 0, 0, 4]),
    MacAddr::new([2, 0, 0, 0, 0, 5]),
    MacAddr::BROADCAST,
];

fn step() -> impl Strategy<Value = Step> {
    let switches = (any::<bool>(), any::<bool>(), prop::bool::weighted(0.2));
    prop_oneof![
        2 => (0usize..4, switches, 0usize..6).prop_map(|(vni, (flood, learning, encrypted), ports)| {
            Step::Set { vni, flood, learning, encrypted, ports }
        }),
        1 => (0usize..4).prop_map(|vni| Step::Remove { vni }),
        10 => (0u32..10, 0usize..5, 0usize..6)
            .prop_map(|(port, source, destination)| Step::Frame { port, source, destination }),
        10 => (0usize..4, 0usize..4, 0usize..5, 0usize..6).prop_map(|(vni, from, source, destination)| {
            Step::Datagram { vni, from, source, destination }
        }),
        1 => (0usize..4).prop_map(|vtep| Step::Flush { vtep }),
        1 => (0u64..200).prop_map(|seconds| Step::Wait { seconds }),
    ]
}

/// A simple implementation of the same decisions.
#[derive(Default)]
struct Model {
    networks: BTreeMap<Vni, Network>,
    /// Network, MAC address, VTEP, time of the last datagram.
    learned: Vec<(Vni, MacAddr, IpAddr, Instant)>,
}

/// A verdict in a form that can be compared.
#[derive(Debug, Eq, PartialEq)]
enum Outcome {
    Forward {
        encapsulation: Option<Encapsulation>,
        ports: BTreeSet<PortId>,
        vteps: BTreeSet<IpAddr>,
    },
    Drop(DropReason),
}

fn forward(
    encapsulation: Option<Encapsulation>,
    ports: BTreeSet<PortId>,
    vteps: BTreeSet<IpAddr>,
) -> Outcome {
    Outcome::Forward {
        encapsulation,
        ports,
        vteps,
    }
}

impl Model {
    fn set(&mut self, vni: Vni, network: Network) -> Result<(), NetworkError> {
        for port in ports(&network) {
            if let Some((other, _)) = self
                .networks
                .iter()
                .find(|(other, net)| **other != vni && ports(net).contains(&port))
            {
                return Err(NetworkError::PortTaken { port, vni: *other });
            }
        }
        let stays = |(of, mac_addr, vtep_addr, _): &(Vni, MacAddr, IpAddr, Instant)| {
            *of != vni
                || network.learning.is_some()
                    && !network.forwarding_table.contains_key(mac_addr)
                    && vteps(&network).contains(vtep_addr)
        };
        self.learned.retain(stays);
        self.networks.insert(vni, network);
        Ok(())
    }

    fn remove(&mut self, vni: Vni) {
        self.networks.remove(&vni);
        self.learned.retain(|(of, ..)| *of != vni);
    }

    fn find(&self, vni: Vni, now: Instant, mac_addr: MacAddr) -> Option<Location> {
        let configured = self.networks[&vni].forwarding_table.get(&mac_addr).copied();
        let learned = self.learned.iter().find(|(of, mac, _, last)| {
            (*of, *mac) == (vni, mac_addr) && now < *last + Duration::from_secs(300)
        });
        configured.or(learned.map(|(_, _, vtep_addr, _)| Location::Vtep(*vtep_addr)))
    }

    fn frame(&self, now: Instant, from: PortId, source: MacAddr, destination: MacAddr) -> Outcome {
        let Some((vni, network)) = self
            .networks
            .iter()
            .find(|(_, net)| ports(net).contains(&from))
        else {
            return Outcome::Drop(DropReason::UnknownPort);
        };
        if network.forwarding_table.get(&source) != Some(&Location::Port(from)) {
            return Outcome::Drop(DropReason::SpoofedMac);
        }
        let vni = *vni;
        let encapsulation = Some(if network.encrypted {
            Encapsulation::Encrypted(vni)
        } else {
            Encapsulation::Vxlan(VxlanHeader { vni })
        });
        if destination.is_multicast() {
            let (mut ports, vteps) = (ports(network), vteps(network));
            ports.remove(&from);
            return if network.flood && !(ports.is_empty() && vteps.is_empty()) {
                forward(encapsulation, ports, vteps)
            } else {
                Outcome::Drop(DropReason::Multicast)
            };
        }
        match self.find(vni, now, destination) {
            Some(Location::Port(to)) if to == from => Outcome::Drop(DropReason::Hairpin),
            Some(Location::Port(to)) => forward(None, [to].into(), [].into()),
            Some(Location::Vtep(to)) => forward(encapsulation, [].into(), [to].into()),
            None if network.flood && network.learning.is_some() && !vteps(network).is_empty() => {
                forward(encapsulation, [].into(), vteps(network))
            }
            None => Outcome::Drop(DropReason::UnknownDestination),
        }
    }

    fn datagram(
        &mut self,
        now: Instant,
        vni: Vni,
        from: IpAddr,
        source: MacAddr,
        destination: MacAddr,
    ) -> Outcome {
        let Some(network) = self.networks.get(&vni) else {
            return Outcome::Drop(DropReason::UnknownNetwork);
        };
        if network.encrypted {
            return Outcome::Drop(DropReason::NotEncrypted);
        }
        if !vteps(network).contains(&from) {
            return Outcome::Drop(DropReason::UnknownVtep);
        }
        match network.forwarding_table.get(&source) {
            Some(Location::Port(_)) => return Outcome::Drop(DropReason::SpoofedMac),
            None if network.learning.is_some() => {
                self.learned
                    .retain(|(of, mac_addr, ..)| (*of, *mac_addr) != (vni, source));
                self.learned.push((vni, source, from, now));
            }
            Some(Location::Vtep(_)) | None => {}
        }
        let all = ports(network);
        if destination.is_multicast() {
            let reaches = network.flood && !all.is_empty();
            return if reaches {
                forward(None, all, [].into())
            } else {
                Outcome::Drop(DropReason::Multicast)
            };
        }
        match self.find(vni, now, destination) {
            Some(Location::Port(to)) => forward(None, [to].into(), [].into()),
            Some(Location::Vtep(_)) => Outcome::Drop(DropReason::Hairpin),
            None => Outcome::Drop(DropReason::UnknownDestination),
        }
    }
}

proptest! {
    #[test]
    fn random_steps_agree_with_a_simple_model(steps in prop::collection::vec(step(), 1..120)) {
        let (mut vtep, mut model, mut now) = (Vtep::new(), Model::default(), at(0));
        for step in steps {
            match step {
                Step::Set { vni, flood, learning, encrypted, ports } => {
                    let network = network_of(vni, ports, [flood, learning, encrypted]);
                    let vni = crate::support::vni(VNIS[vni]);
                    prop_assert_eq!(vtep.set_network(vni, network.clone()), model.set(vni, network));
                }
                Step::Remove { vni } => {
                    vtep.remove_network(crate::support::vni(VNIS[vni]));
                    model.remove(crate::support::vni(VNIS[vni]));
                }
                Step::Frame { port: from, source, destination } => {
                    let (source, destination) = (MACS[source], MACS[destination]);
                    let mut bytes = crate::support::frame(source, destination, b"no IP");
                    let expected = model.frame(now, port(from), source, destination);
                    let verdict = vtep.handle_frame(now, port(from), Offload::NONE, &mut bytes);
                    prop_assert_eq!(outcome(verdict), expected);
                }
                Step::Datagram { vni, from, source, destination } => {
                    let (vni, from) = (crate::support::vni(VNIS[vni]), vtep_addr(from));
                    let bytes = crate::support::frame(MACS[source], MACS[destination], b"no IP");
                    let mut bytes = datagram(vni, &bytes);
                    let verdict = vtep.handle_datagram(now, from, Ecn::NotEct, &mut bytes);
                    let expected = model.datagram(now, vni, from, MACS[source], MACS[destination]);
                    prop_assert_eq!(outcome(verdict), expected);
                }
                Step::Flush { vtep: index } => {
                    vtep.flush_learned(vtep_addr(index));
                    model.learned.retain(|(_, _, of, _)| *of != vtep_addr(index));
                }
                Step::Wait { seconds } => {
                    now += Duration::from_secs(seconds);
                    if seconds % 2 == 0 {
                        vtep.handle_timeout(now);
                    }
                }
            }
        }
    }
}

/// Addresses 0 and 1 are local, sometimes on ports of another network; 2 is remote.
fn network_of(vni: usize, ports: usize, [flood, learning, encrypted]: [bool; 3]) -> Network {
    let first = if ports == 5 { 0 } else { vni as u32 * 2 };
    let mut network = Network::default();
    network.flood = flood;
    network.encrypted = encrypted;
    network.learning = learning.then(Learning::default);
    network.vteps.insert(vtep_addr(vni));
    network
        .forwarding_table
        .insert(MACS[2], Location::Vtep(vtep_addr((vni + 1) % 4)));
    for (mac, id) in MACS.iter().zip(first..).take(ports.min(2)) {
        network
            .forwarding_table
            .insert(*mac, Location::Port(port(id)));
    }
    network
}

fn outcome(verdict: Verdict<'_>) -> Outcome {
    match verdict {
        Verdict::Deliver { ports, .. } => Outcome::Forward {
            encapsulation: None,
            ports: ports.collect(),
            vteps: [].into(),
        },
        Verdict::Send { outer, .. } => Outcome::Forward {
            encapsulation: Some(outer.encapsulation),
            ports: [].into(),
            vteps: outer.vteps.iter().copied().collect(),
        },
        Verdict::Flood { ports, outer, .. } => Outcome::Forward {
            encapsulation: Some(outer.encapsulation),
            ports: ports.collect(),
            vteps: outer.vteps.iter().copied().collect(),
        },
        Verdict::Reply(reply) => panic!("{reply:?}"),
        Verdict::Drop(reason) => Outcome::Drop(reason),
    }
}

fn ports(network: &Network) -> BTreeSet<PortId> {
    let port = |location: &Location| {
        if let Location::Port(port) = location {
            Some(*port)
        } else {
            None
        }
    };
    network.forwarding_table.values().filter_map(port).collect()
}

fn vteps(network: &Network) -> BTreeSet<IpAddr> {
    let vtep_addr = |location: &Location| {
        if let Location::Vtep(vtep_addr) = location {
            Some(*vtep_addr)
        } else {
            None
        }
    };
    network
        .vteps
        .iter()
        .copied()
        .chain(network.forwarding_table.values().filter_map(vtep_addr))
        .collect()
}

fn vtep_addr(index: usize) -> IpAddr {
    [198, 51, 100, index as u8 + 1].into()
}
