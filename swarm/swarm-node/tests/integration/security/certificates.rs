//! The certificate authority, and identities on disk.

use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, SystemTime};

use proptest::prelude::*;
use swarm_node::unstable::security::{
    CaError, CertRole, IdentityError, NodeIdentity, NodeKey, PeerIdentity, RootCa, Validity, store,
};

use super::support::{certificate, id, issue, manager, root};

#[test]
fn a_root_can_be_stored_and_loaded() {
    let root = root();
    let again = RootCa::from_pem(root.cert_pem(), &root.key_pem()).unwrap();
    assert_eq!(again.digest(), root.digest());
    let node = issue(
        &again,
        "n1",
        CertRole::Worker,
        "c1",
        Validity::for_node(SystemTime::now()),
    );
    assert_eq!(node.subject().role, CertRole::Worker);

    let other = RootCa::generate().unwrap();
    assert_eq!(
        RootCa::from_pem(root.cert_pem(), &other.key_pem()).unwrap_err(),
        CaError::KeyMismatch
    );
    assert_eq!(
        RootCa::from_pem(node.cert_pem(), node.key_pem()).unwrap_err(),
        CaError::NotAnAuthority
    );
    assert_eq!(
        RootCa::from_pem("", &root.key_pem()).unwrap_err(),
        CaError::Certificate
    );
    assert_eq!(
        RootCa::from_pem(root.cert_pem(), "").unwrap_err(),
        CaError::Key
    );
}

#[test]
fn a_certificate_has_the_requested_subject_and_validity() {
    let mine = PeerIdentity {
        ..manager("n1").subject().clone()
    };
    let now = SystemTime::now();
    assert_eq!(
        (mine.node_id, mine.role, mine.cluster_id),
        (id("n1"), CertRole::Manager, id("c1"))
    );
    let (left, days) = (mine.remaining(now), 24 * 3600);
    assert!(
        (89 * days..=90 * days).contains(&left.as_secs()),
        "{left:?}"
    );
    assert_eq!(
        mine.remaining(now + Duration::from_secs(91 * days)),
        Duration::ZERO
    );
    let life = mine.not_after.duration_since(mine.not_before).unwrap();
    assert_eq!(mine.renewal_time(0), mine.not_before + life.mul_f64(0.5));
    assert_eq!(
        mine.renewal_time(u32::MAX),
        mine.not_before + life.mul_f64(0.8)
    );
}

#[test]
fn the_subject_in_a_request_is_ignored() {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let mut params = rcgen::CertificateParams::new(["swarm-manager".to_owned()]).unwrap();
    params
        .distinguished_name
        .push(rcgen::DnType::OrganizationalUnitName, "swarm-manager");
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let csr = params.serialize_request(&key).unwrap().pem().unwrap();
    let node = certificate("n2", CertRole::Worker, "c1");
    let root = root();
    let cert = root
        .sign_csr(&csr, &node, Validity::for_node(SystemTime::now()))
        .unwrap();
    let identity = NodeIdentity::new(root.cert_pem(), &cert, key.serialize_pem()).unwrap();
    assert_eq!(
        (identity.subject().node_id, identity.subject().role),
        (id("n2"), CertRole::Worker)
    );
    let der = pem_to_der(&cert);
    assert!(!contains(&der, b"swarm-manager"));
}

#[test]
fn malformed_requests_are_rejected_with_a_reason() {
    let (root, now) = (root(), SystemTime::now());
    let sign = |csr: &str| {
        root.sign_csr(
            csr,
            &certificate("n1", CertRole::Worker, "c1"),
            Validity::for_node(now),
        )
        .unwrap_err()
    };
    let good = NodeKey::generate().unwrap().csr().unwrap();
    assert!(matches!(sign(""), CaError::Csr(_)));
    assert!(matches!(sign(root.cert_pem()), CaError::Csr(_)));
    assert!(matches!(
        sign(&"x".repeat(20_000)),
        CaError::CsrTooLong { len: 20_000, .. }
    ));
    let p384 = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384).unwrap();
    let csr = rcgen::CertificateParams::default()
        .serialize_request(&p384)
        .unwrap()
        .pem()
        .unwrap();
    assert_eq!(sign(&csr), CaError::CsrKey);
    let forever = Validity {
        not_before: now,
        not_after: now + Duration::from_secs(1 << 40),
    };
    let node = certificate("n1", CertRole::Worker, "c1");
    assert_eq!(
        root.sign_csr(&good, &node, forever).unwrap_err(),
        CaError::Validity
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn damaged_certificates_and_requests_never_panic(at in 0_usize..2000, byte: u8, cut in 0_usize..2000) {
        let key = NodeKey::generate().unwrap();
        let mut der = pem_to_der(&key.csr().unwrap());
        damage(&mut der, at, byte, cut);
        let csr = der_to_pem("CERTIFICATE REQUEST", &der);
        let root = root();
        let node = certificate("n1", CertRole::Worker, "c1");
        let _ = root.sign_csr(&csr, &node, Validity::for_node(SystemTime::now()));
        let mut der = pem_to_der(manager("n1").cert_pem());
        damage(&mut der, at, byte, cut);
        let _ = PeerIdentity::from_der(&der);
    }
}

#[test]
fn an_identity_can_be_stored_and_loaded() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().join("certificates");
    assert!(store::load(&dir).unwrap().is_none());
    for name in ["n1", "n2"] {
        let identity = manager(name);
        store::save(&dir, &identity).unwrap();
        let loaded = store::load(&dir).unwrap().unwrap();
        assert_eq!(loaded.subject(), identity.subject());
        assert_eq!(loaded.key_pem(), identity.key_pem());
    }
    let mut names: Vec<_> = std::fs::read_dir(&dir)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    assert_eq!(
        names,
        ["swarm-node.crt", "swarm-node.key", "swarm-root-ca.crt"]
    );
    let mode = std::fs::metadata(dir.join("swarm-node.key"))
        .unwrap()
        .permissions()
        .mode();
    assert_eq!(mode & 0o777, 0o600);

    std::fs::write(dir.join("swarm-node.key"), manager("n3").key_pem()).unwrap();
    let error = store::load(&dir).unwrap_err();
    assert!(
        matches!(
            &error,
            store::StoreError::Identity {
                source: IdentityError::KeyMismatch { .. },
                ..
            }
        ),
        "{error}"
    );
    store::remove(&dir).unwrap();
    assert!(store::load(&dir).unwrap().is_none());
}

fn pem_to_der(pem: &str) -> Vec<u8> {
    let (_, der) = x509_parser::pem::parse_x509_pem(pem.as_bytes()).unwrap();
    der.contents
}

/// Encodes Base64 without a dependency.
fn der_to_pem(label: &str, der: &[u8]) -> String {
    const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut text = format!("-----BEGIN {label}-----\n");
    for chunk in der.chunks(3) {
        let bits = chunk
            .iter()
            .fold(0_usize, |bits, byte| bits << 8 | usize::from(*byte))
            << (8 * (3 - chunk.len()));
        for position in 0..4 {
            let digit = char::from(DIGITS[bits >> (18 - 6 * position) & 63]);
            text.push(if position <= chunk.len() { digit } else { '=' });
        }
    }
    text.push_str(&format!("\n-----END {label}-----\n"));
    text
}

fn damage(der: &mut Vec<u8>, at: usize, byte: u8, cut: usize) {
    let len = der.len();
    der[at % len] = byte;
    if cut < len {
        der.truncate(len - cut / 4);
    }
}

fn contains(haystack: &[u8], needle: &[u8]) -> bool {
    haystack
        .windows(needle.len())
        .any(|window| window == needle)
}
