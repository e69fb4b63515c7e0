//! Encryption of datagrams: authenticity, replays, sessions and keys.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use overlay_core::seal::{
    Algorithm, KeyError, KeyId, OpenError, Seal, SealError, SealKey, Session, SessionError,
};
use overlay_core::wire::IpVersion;
use overlay_core::{Vni, mtu};
use proptest::prelude::*;

const VNI: Vni = Vni::MAX;
const FRAME: &[u8] = b"\x02\x42\x0a\0\0\x03\x02\x42\x0a\0\0\x02\x08\0an inner packet";

#[test]
fn the_test_vectors_of_the_specification_are_correct() {
    let specification = include_str!("../../sealed-vxlan.md");
    let mut vectors = 0;
    for line in specification
        .lines()
        .filter(|line| line.starts_with("vector "))
    {
        let words: Vec<&str> = line.split_whitespace().collect();
        let [
            _,
            algorithm,
            vni,
            id,
            sender,
            session,
            key,
            counter,
            frame,
            datagram,
        ] = words[..]
        else {
            panic!("{line}")
        };
        let (vni, id, sender): (Vni, KeyId, IpAddr) = (
            vni.parse().unwrap(),
            id.parse().unwrap(),
            sender.parse().unwrap(),
        );
        let keys = [(
            id,
            SealKey::new(algorithm.parse().unwrap(), &from_hex(key)).unwrap(),
        )]
        .into();
        let frame = from_hex(frame.trim_matches('-'));
        let mut receiver = Seal::new(node(9), Session::new(0));
        receiver.set_keys(vni, id, &keys).unwrap();
        assert_eq!(
            receiver
                .open(sender, &mut from_hex(datagram))
                .unwrap()
                .frame(),
            frame
        );
        if counter == "1" {
            let mut sender = Seal::new(sender, session.parse().unwrap());
            sender.set_keys(vni, id, &keys).unwrap();
            assert_eq!(to_hex(&sealed(&mut sender, vni, &frame)), datagram);
        }
        vectors += 1;
    }
    assert_eq!(vectors, 5);
}

#[test]
fn the_overhead_is_that_of_the_mtu() {
    let datagram = sealed(&mut seal(1, 1), VNI, FRAME);
    assert_eq!(
        datagram.len() - FRAME.len() - 8,
        usize::from(Seal::OVERHEAD)
    );
    for version in [IpVersion::V4, IpVersion::V6] {
        assert_eq!(
            mtu::inner(1500, version) - mtu::inner_encrypted(1500, version),
            Seal::OVERHEAD
        );
    }
    assert!(Seal::is_encrypted(&datagram));
    assert!(
        !datagram
            .windows(8)
            .any(|window| FRAME.windows(8).any(|plain| plain == window))
    );
}

#[test]
fn dropped_datagrams_are_counted_by_reason() {
    let (mut a, mut b) = (seal(1, 5), seal(2, 6));
    let datagram = sealed(&mut a, VNI, FRAME);
    let changed = |at: usize, to: u8| {
        let mut datagram = datagram.clone();
        datagram[at] = to;
        datagram
    };
    let cases = [
        (Vec::new(), OpenError::Truncated),
        (datagram[..39].to_vec(), OpenError::Truncated),
        (changed(0, 0x08), OpenError::NotEncrypted),
        (changed(0, 0x40), OpenError::NotEncrypted),
        (changed(0, 0x4c), OpenError::UnknownVersion),
        (changed(1, 2), OpenError::UnknownVersion),
        (changed(7, 1), OpenError::UnknownVersion),
        (changed(3, 9), OpenError::UnknownKey),
        (changed(6, 0), OpenError::UnknownNetwork),
        (changed(16, 1), OpenError::NotAuthentic),
        (
            datagram[..datagram.len() - 1].to_vec(),
            OpenError::NotAuthentic,
        ),
    ];
    for (payload, reason) in cases {
        assert_eq!(open(&mut b, 1, &payload), Err(reason));
    }
    assert_eq!(open(&mut b, 1, &datagram).unwrap(), FRAME);
    assert_eq!(open(&mut b, 1, &datagram), Err(OpenError::Replayed));
    assert_eq!(b.stats().dropped(OpenError::UnknownVersion), 3);
    let dropped: u64 = b.stats().drops().map(|(_, count)| count).sum();
    assert_eq!((b.stats().opened, dropped), (1, 12));

    let mut short = [0; 39];
    assert_eq!(
        a.seal(VNI, &mut short),
        Err(SealError::BufferTooShort { len: 39 })
    );
    let other = Vni::new(1).unwrap();
    assert_eq!(
        a.seal(other, &mut [0; 64]),
        Err(SealError::NoKey { vni: other })
    );
    assert_eq!((a.stats().sealed, a.stats().not_sealed), (1, 2));
}

#[test]
fn a_datagram_with_a_changed_source_address_is_not_authentic() {
    let (mut a, mut b) = (seal(1, 1), seal(2, 2));
    let datagram = sealed(&mut a, VNI, FRAME);
    assert_eq!(open(&mut b, 7, &datagram), Err(OpenError::NotAuthentic));
    let mapped = IpAddr::V6(Ipv4Addr::new(192, 0, 2, 1).to_ipv6_mapped());
    assert!(
        b.open(mapped, &mut datagram.clone()).is_ok(),
        "the same address as ::ffff:192.0.2.1"
    );
    assert_eq!(open(&mut b, 1, &datagram), Err(OpenError::Replayed));
}

#[test]
fn a_replay_from_a_forged_address_does_not_block_the_owner_of_the_address() {
    let (mut a, mut b, mut c) = (seal(1, 10), seal(2, 20), seal(3, 30));
    // The attacker sends datagrams of B, whose session is newer, to B and C with the source address
    // of A.
    let recorded = sealed(&mut b, VNI, FRAME);
    for receiver in [&mut b, &mut c] {
        assert_eq!(open(receiver, 1, &recorded), Err(OpenError::NotAuthentic));
        assert!(open(receiver, 1, &sealed(&mut a, VNI, FRAME)).is_ok());
    }
}

#[test]
fn two_nodes_with_the_same_session_never_have_the_same_key() {
    let (a, b) = (
        sealed(&mut seal(1, 7), VNI, FRAME),
        sealed(&mut seal(2, 7), VNI, FRAME),
    );
    assert_eq!(
        a[..Seal::HEADER_LEN],
        b[..Seal::HEADER_LEN],
        "the same session and counter"
    );
    assert_ne!(a[Seal::HEADER_LEN..], b[Seal::HEADER_LEN..]);
    let mut receiver = seal(3, 1);
    assert!(open(&mut receiver, 1, &a).is_ok() && open(&mut receiver, 2, &b).is_ok());
}

#[test]
fn a_node_that_was_restored_from_a_snapshot_begins_a_new_session() {
    // Both have the state of the snapshot. `original` has sent datagrams after it, `restored` has
    // not.
    let (mut original, mut restored, mut receiver) = (seal(1, 7), seal(1, 7), seal(2, 9));
    let sent: Vec<_> = (0..10_000)
        .map(|_| sealed(&mut original, VNI, FRAME))
        .collect();
    assert!(open(&mut receiver, 1, sent.last().unwrap()).is_ok());

    restored.set_session(Session::new(8)).unwrap();
    for _ in 0..10_000 {
        let datagram = sealed(&mut restored, VNI, FRAME);
        assert!(open(&mut receiver, 1, &datagram).is_ok());
    }
    let repeated = sealed(&mut seal(1, 7), VNI, FRAME);
    assert_eq!(
        repeated, sent[0],
        "without a new session it would repeat nonces"
    );
    assert_ne!(
        sealed(&mut restored, VNI, FRAME)[..Seal::HEADER_LEN],
        sent[0][..Seal::HEADER_LEN]
    );
}

#[test]
fn a_new_session_must_be_newer() {
    let mut seal = seal(1, 7);
    for session in [6, 7].map(Session::new) {
        let error = SessionError {
            session,
            current: Session::new(7),
        };
        assert_eq!(seal.set_session(session), Err(error));
    }
    assert_eq!(seal.session(), Session::new(7));
    assert_eq!(sealed(&mut seal, VNI, FRAME)[16..24], 1_u64.to_be_bytes());
    assert_eq!(sealed(&mut seal, VNI, FRAME)[16..24], 2_u64.to_be_bytes());
}

#[test]
fn encryption_needs_the_address_of_the_sender() {
    for addr in ["0.0.0.0", "::", "::ffff:0.0.0.0"] {
        let mut seal = Seal::new(addr.parse().unwrap(), Session::new(1));
        assert_eq!(
            seal.set_keys(VNI, KeyId::new(1), &keys([1])),
            Err(KeyError::UnspecifiedAddress)
        );
    }
}

#[test]
fn counters_before_the_window_are_too_old() {
    let (mut a, mut b) = (seal(1, 1), seal(2, 2));
    let datagrams: Vec<_> = (0..10_000).map(|_| sealed(&mut a, VNI, b"frame")).collect();
    assert!(open(&mut b, 1, &datagrams[9_999]).is_ok());
    assert_eq!(open(&mut b, 1, &datagrams[10]), Err(OpenError::TooOld));
    for datagram in &datagrams[2_000..9_999] {
        assert!(open(&mut b, 1, datagram).is_ok());
    }
}

#[test]
fn only_the_last_two_sessions_of_a_sender_are_accepted() {
    let mut receiver = seal(9, 1);
    let [mut first, mut second, mut third, mut unknown] =
        [10, 20, 30, 25].map(|session| seal(1, session));
    for session in [&mut first, &mut second, &mut third] {
        assert!(open(&mut receiver, 1, &sealed(session, VNI, FRAME)).is_ok());
    }
    let overtaken = sealed(&mut second, VNI, FRAME);
    assert!(open(&mut receiver, 1, &overtaken).is_ok());
    assert_eq!(open(&mut receiver, 1, &overtaken), Err(OpenError::Replayed));
    for old in [&mut first, &mut unknown] {
        assert_eq!(
            open(&mut receiver, 1, &sealed(old, VNI, FRAME)),
            Err(OpenError::OldSession)
        );
    }
    assert!(
        open(&mut receiver, 2, &sealed(&mut seal(2, 5), VNI, FRAME)).is_ok(),
        "another sender"
    );
}

#[test]
fn forged_sessions_leave_no_state() {
    let (mut a, mut b) = (seal(1, 1), seal(2, 2));
    let mut datagram = sealed(&mut a, VNI, FRAME);
    for known in [false, true] {
        for session in 0..5_000_u64 {
            datagram[8..16].copy_from_slice(&(1_000 + session).to_be_bytes());
            assert_eq!(open(&mut b, 1, &datagram), Err(OpenError::NotAuthentic));
        }
        assert!(
            open(&mut b, 1, &sealed(&mut a, VNI, FRAME)).is_ok(),
            "sender known: {known}"
        );
    }
}

#[test]
fn replays_are_detected_for_more_senders_than_are_active() {
    let mut receiver = seal(1, 1);
    let addr = |number: usize| {
        IpAddr::V4(Ipv4Addr::from_bits(
            0x0a00_0001 + u32::try_from(number).unwrap(),
        ))
    };
    let mut senders: Vec<Seal> = (0..4_200)
        .map(|number| seal_at(addr(number), 100))
        .collect();
    let mut datagrams = Vec::new();
    for _ in 0..2 {
        for (number, sender) in senders.iter_mut().enumerate() {
            let datagram = sealed(sender, VNI, b"f");
            assert!(receiver.open(addr(number), &mut datagram.clone()).is_ok());
            datagrams.push((addr(number), datagram));
        }
    }
    for (from, mut datagram) in datagrams {
        assert!(receiver.open(from, &mut datagram).is_err());
    }
}

#[test]
fn a_network_that_is_added_again_repeats_no_nonce_and_accepts_no_replay() {
    let (mut a, mut b) = (seal(1, 1), seal(2, 2));
    let before: Vec<_> = (0..3).map(|_| sealed(&mut a, VNI, FRAME)).collect();
    before
        .iter()
        .for_each(|datagram| assert!(open(&mut b, 1, datagram).is_ok()));
    for seal in [&mut a, &mut b] {
        seal.remove_network(VNI);
        assert_eq!(
            seal.seal(VNI, &mut [0; 64]),
            Err(SealError::NoKey { vni: VNI })
        );
        assert_eq!(open(seal, 1, &before[0]), Err(OpenError::UnknownNetwork));
        seal.set_keys(VNI, KeyId::new(1), &keys([1])).unwrap();
    }
    before
        .iter()
        .for_each(|datagram| assert!(open(&mut b, 1, datagram).is_err()));
    let after = sealed(&mut a, VNI, FRAME);
    assert!(before.iter().all(|datagram| datagram[..24] != after[..24]));
    assert!(open(&mut b, 1, &after).is_ok());
}

#[test]
fn the_active_key_must_be_among_the_keys() {
    let mut seal = seal(1, 1);
    let (one, two) = (KeyId::new(1), KeyId::new(2));
    assert_eq!(
        seal.set_keys(VNI, one, &keys([2])),
        Err(KeyError::UnknownKey { vni: VNI, id: one })
    );
    assert_eq!(
        sealed(&mut seal, VNI, FRAME)[2..4],
        [0, 1],
        "nothing changed"
    );
    seal.set_keys(VNI, two, &keys([1, 2])).unwrap();
    assert_eq!(sealed(&mut seal, VNI, FRAME)[2..4], [0, 2]);
}

#[test]
fn a_key_with_the_id_of_another_one_replaces_it() {
    let (mut a, mut b) = (seal(1, 1), seal(2, 2));
    let datagram = sealed(&mut a, VNI, FRAME);
    b.set_keys(VNI, KeyId::new(1), &[(KeyId::new(1), key(77))].into())
        .unwrap();
    assert_eq!(open(&mut b, 1, &datagram), Err(OpenError::NotAuthentic));
    a.set_keys(VNI, KeyId::new(1), &[(KeyId::new(1), key(77))].into())
        .unwrap();
    let datagram = sealed(&mut a, VNI, FRAME);
    assert!(open(&mut b, 1, &datagram).is_ok());
}

#[test]
fn keys_have_the_right_length_and_are_not_in_debug_output() {
    let secret = SealKey::new(Algorithm::Aes256Gcm, &[0xab; 32]).unwrap();
    let mut seal = seal(1, 1);
    seal.set_keys(
        VNI,
        KeyId::new(1),
        &[(KeyId::new(1), secret.clone())].into(),
    )
    .unwrap();
    let text = format!("{secret:?} {seal:?}");
    assert!(
        !text.contains("171") && !text.to_lowercase().contains("abab"),
        "{text}"
    );
    for &algorithm in Algorithm::ALL {
        assert_eq!(algorithm.to_string().parse(), Ok(algorithm));
        assert!(SealKey::new(algorithm, &vec![1; algorithm.key_len()]).is_ok());
        assert!(SealKey::new(algorithm, &[1; 15]).is_err());
    }
    assert_eq!(
        "des".parse::<Algorithm>().unwrap_err().to_string(),
        "unknown algorithm \"des\" (choose aes-128-gcm, aes-256-gcm or chacha20-poly1305)"
    );
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn sealed_frames_are_opened(
        algorithm in prop::sample::select(Algorithm::ALL.to_vec()),
        vni in 0..=Vni::MAX.get(), id: u16, session: u64, material: [u8; 32], sender: Ipv4Addr,
        frames in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..2000), 1..8),
    ) {
        prop_assume!(!sender.is_unspecified());
        let (vni, id) = (Vni::new(vni).unwrap(), KeyId::new(id));
        let keys = [(id, SealKey::new(algorithm, &material[..algorithm.key_len()]).unwrap())].into();
        let (mut a, mut b) = (Seal::new(sender.into(), Session::new(session)), seal(2, 2));
        a.set_keys(vni, id, &keys).unwrap();
        b.set_keys(vni, id, &keys).unwrap();
        for frame in frames {
            let mut datagram = sealed(&mut a, vni, &frame);
            let opened = b.open(sender.into(), &mut datagram).unwrap();
            prop_assert_eq!(opened.vni(), vni);
            prop_assert_eq!(opened.into_frame(), &frame[..]);
        }
    }

    #[test]
    fn a_datagram_with_a_changed_bit_is_dropped_and_not_decrypted(at: prop::sample::Index, bit in 0..8_u8, frame: [u8; 64]) {
        let (mut a, mut b) = (seal(1, 1), seal(2, 2));
        let good = sealed(&mut a, VNI, &frame);
        let mut bad = good.clone();
        bad[at.index(good.len())] ^= 1 << bit;
        prop_assert!(b.open(node(1), &mut bad).is_err());
        prop_assert!(!bad.windows(16).any(|window| frame.windows(16).any(|plain| plain == window)));
        prop_assert!(open(&mut b, 1, &good).is_ok());
    }

    #[test]
    fn random_payloads_are_dropped(mut payload in prop::collection::vec(any::<u8>(), 0..200), with_header: bool) {
        if with_header {
            payload.splice(0..0, [0x48, 1, 0, 1, 0xff, 0xff, 0xff, 0]);
        }
        prop_assert!(seal(1, 1).open(node(1), &mut payload).is_err());
    }

    /// Compares the window with a set of all received counters.
    #[test]
    fn each_datagram_within_the_window_is_accepted_once(order in prop::collection::vec(0..12_000_usize, 1..300)) {
        let (mut a, mut b) = (seal(1, 1), seal(2, 2));
        let used: BTreeSet<usize> = order.iter().copied().collect();
        let mut datagrams = BTreeMap::new();
        for number in 0..=*used.last().unwrap() {
            let datagram = sealed(&mut a, VNI, b"");
            if used.contains(&number) {
                datagrams.insert(number, datagram);
            }
        }
        let (mut received, mut newest) = (BTreeSet::new(), 0);
        for number in order {
            let accepted = open(&mut b, 1, &datagrams[&number]).is_ok();
            newest = newest.max(number);
            let within_window = newest - number < 8_128;
            prop_assert_eq!(accepted, within_window && received.insert(number));
        }
    }

    /// Nodes take the steps of a key replacement at different times, but finish each step before
    /// the next one.
    #[test]
    fn a_key_replacement_loses_no_datagram(steps in prop::collection::vec((0..3_usize, 0..3_usize, any::<bool>()), 20..200)) {
        let mut nodes: Vec<Seal> = (0..3).map(|number| seal(number, 100)).collect();
        let mut completed = [0_u16; 3];
        for (from, to, advance) in steps {
            let slowest = completed.iter().copied().min().unwrap();
            if advance && completed[from] == slowest {
                let (replacement, step) = (completed[from] / 3, completed[from] % 3);
                let (old, new) = (replacement + 1, replacement + 2);
                let (active, installed) = match step {
                    0 => (old, vec![old, new]),
                    1 => (new, vec![old, new]),
                    _ => (new, vec![new]),
                };
                nodes[from].set_keys(VNI, KeyId::new(active), &keys(installed)).unwrap();
                completed[from] += 1;
            }
            let datagram = sealed(&mut nodes[from], VNI, FRAME);
            if from != to {
                let sender = u8::try_from(from).unwrap();
                prop_assert!(open(&mut nodes[to], sender, &datagram).is_ok(), "{:?}", completed);
            }
        }
    }
}

/// The state of a node that has key 1 of the network.
fn seal(number: u8, session: u64) -> Seal {
    seal_at(node(number), session)
}

fn seal_at(addr: IpAddr, session: u64) -> Seal {
    let mut seal = Seal::new(addr, Session::new(session));
    seal.set_keys(VNI, KeyId::new(1), &keys([1])).unwrap();
    seal
}

fn keys(ids: impl IntoIterator<Item = u16>) -> BTreeMap<KeyId, SealKey> {
    ids.into_iter()
        .map(|id| (KeyId::new(id), key(id)))
        .collect()
}

fn key(number: u16) -> SealKey {
    let [a, b] = number.to_be_bytes();
    SealKey::new(Algorithm::Aes128Gcm, &[a, b].repeat(8)).unwrap()
}

fn sealed(seal: &mut Seal, vni: Vni, frame: &[u8]) -> Vec<u8> {
    let mut datagram = [&[0; Seal::HEADER_LEN][..], frame, &[0; Seal::TAG_LEN]].concat();
    seal.seal(vni, &mut datagram).unwrap();
    datagram
}

fn open(seal: &mut Seal, from: u8, datagram: &[u8]) -> Result<Vec<u8>, OpenError> {
    seal.open(node(from), &mut datagram.to_vec())
        .map(|opened| opened.frame().to_vec())
}

fn node(number: u8) -> IpAddr {
    [192, 0, 2, number].into()
}

fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn from_hex(hex: &str) -> Vec<u8> {
    (0..hex.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap())
        .collect()
}
