use std::net::IpAddr;

use overlay_core::seal::{Algorithm, KeyId, Seal, SealKey, Session};
use overlay_core::wire::Ecn;
use overlay_core::{DropReason, Encapsulation, Location, Network, Verdict, Vtep};

use crate::support::*;

#[test]
fn an_encrypted_frame_arrives() {
    let (mut sender, mut receiver) = (vtep_with(encrypted()), Vtep::new());
    let forwarding_table = [
        (mac(A), Location::Vtep(OTHER_VTEP)),
        (mac(C), Location::Port(port(9))),
    ]
    .into();
    let mut network = encrypted();
    network.forwarding_table = forwarding_table;
    receiver.set_network(vni(1), network).unwrap();
    let (mut sealing, mut opening) = (seal(OTHER_VTEP), seal(REMOTE_VTEP));

    let bytes = frame(mac(A), mac(C), b"secret");
    let Verdict::Send { outer, frame } = send(&mut sender, port(1), &bytes) else {
        panic!()
    };
    assert_eq!(outer.encapsulation, Encapsulation::Encrypted(vni(1)));
    let mut datagram = [&[0; Seal::HEADER_LEN][..], frame, &[0; Seal::TAG_LEN]].concat();
    sealing.seal(vni(1), &mut datagram).unwrap();
    let unopened =
        receiver.handle_datagram(at(0), OTHER_VTEP, Ecn::NotEct, datagram.clone().leak());
    assert_eq!(dropped(unopened), Some(DropReason::NotDecrypted));

    let opened = opening.open(OTHER_VTEP, &mut datagram).unwrap();
    assert_eq!(
        delivered(receiver.handle_opened(at(0), OTHER_VTEP, Ecn::NotEct, opened)),
        Some((vec![port(9)], bytes))
    );
}

#[test]
fn an_encrypted_network_drops_plain_datagrams() {
    let mut vtep = vtep_with(encrypted());
    let plain = receive_at(
        &mut vtep,
        at(0),
        REMOTE_VTEP,
        &frame(mac(C), mac(A), b"forged"),
    );
    assert_eq!(dropped(plain), Some(DropReason::NotEncrypted));
}

#[test]
fn a_plain_network_drops_encrypted_datagrams() {
    let mut vtep = vtep_with(network());
    let bytes = frame(mac(C), mac(A), b"payload");
    let mut datagram = [&[0; Seal::HEADER_LEN][..], &bytes, &[0; Seal::TAG_LEN]].concat();
    seal(REMOTE_VTEP).seal(vni(1), &mut datagram).unwrap();
    let mut opening = seal(OTHER_VTEP);
    let opened = opening.open(REMOTE_VTEP, &mut datagram).unwrap();
    assert_eq!(
        dropped(vtep.handle_opened(at(0), REMOTE_VTEP, Ecn::NotEct, opened)),
        Some(DropReason::UnexpectedEncryption)
    );
}

#[test]
fn decrypted_frames_have_the_same_checks_as_plain_ones() {
    let mut vtep = vtep_with(encrypted());
    let (mut sealing, mut opening) = (seal(REMOTE_VTEP), seal(OTHER_VTEP));
    for (source, reason) in [(mac(B), Some(DropReason::SpoofedMac)), (mac(C), None)] {
        let bytes = frame(source, mac(A), b"");
        let mut datagram = [&[0; Seal::HEADER_LEN][..], &bytes, &[0; Seal::TAG_LEN]].concat();
        sealing.seal(vni(1), &mut datagram).unwrap();
        let opened = opening.open(REMOTE_VTEP, &mut datagram).unwrap();
        assert_eq!(
            dropped(vtep.handle_opened(at(0), REMOTE_VTEP, Ecn::NotEct, opened)),
            reason
        );
    }
}

fn encrypted() -> Network {
    let mut network = network();
    network.encrypted = true;
    network
}

fn seal(local: IpAddr) -> Seal {
    let mut seal = Seal::new(local, Session::new(1));
    let key = SealKey::new(Algorithm::Aes128Gcm, &[7; 16]).unwrap();
    seal.set_keys(vni(1), KeyId::new(1), &[(KeyId::new(1), key)].into())
        .unwrap();
    seal
}
