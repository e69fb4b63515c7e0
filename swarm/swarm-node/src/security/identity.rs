//! This node's own identity, and peer identities parsed from certificates.

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rcgen::PublicKeyData;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use serde::{Deserialize, Serialize};
use swarm_state::spec::{NodeRole, TlsInfo};
use swarm_state::{ClusterId, NodeId};
use x509_parser::prelude::{FromDer, X509Certificate, X509Name};

/// The role of a node. In the certificate it is `swarm-manager` or `swarm-worker`.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum CertRole {
    /// May open sessions with managers.
    Worker,
    /// May be a member of the Raft group and serve port 2377. Includes the rights of a worker.
    Manager,
}

impl CertRole {
    /// The organizational unit of the certificate, which is also one of its DNS names.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Worker => "swarm-worker",
            Self::Manager => "swarm-manager",
        }
    }

    fn parse(text: &str) -> Option<Self> {
        [Self::Worker, Self::Manager]
            .into_iter()
            .find(|role| role.as_str() == text)
    }
}

impl From<NodeRole> for CertRole {
    fn from(role: NodeRole) -> Self {
        match role {
            NodeRole::Worker => Self::Worker,
            NodeRole::Manager => Self::Manager,
        }
    }
}

impl fmt::Display for CertRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The identity of a peer, from its certificate.
///
/// Reading a certificate does not verify it. The identities that [`tls`](super::tls) and
/// the connections return come from verified handshakes.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct PeerIdentity {
    /// The common name.
    pub node_id: NodeId,
    /// The organizational unit.
    pub role: CertRole,
    /// The organization.
    pub cluster_id: ClusterId,
    /// From the serial number: 0 in a node's first certificate, and greater after each renewal.
    pub generation: u64,
    /// Start of the certificate's validity.
    pub not_before: SystemTime,
    /// End of the certificate's validity.
    pub not_after: SystemTime,
}

impl PeerIdentity {
    /// Reads the subject of a node certificate in DER.
    ///
    /// # Errors
    /// The input is not a certificate, is a CA certificate, or has a subject that does not identify a node.
    pub fn from_der(certificate: &[u8]) -> Result<Self, IdentityError> {
        let (_, certificate) =
            X509Certificate::from_der(certificate).map_err(|_| IdentityError::NotACertificate)?;
        if certificate.is_ca() {
            return Err(IdentityError::Subject {
                field: "basic constraints",
            });
        }

        let subject = certificate.subject();
        let node_id = single_attribute(subject, "CN", X509Name::iter_common_name)?;
        let unit: String = single_attribute(subject, "OU", X509Name::iter_organizational_unit)?;
        let cluster_id = single_attribute(subject, "O", X509Name::iter_organization)?;
        let role = CertRole::parse(&unit).ok_or(IdentityError::Subject { field: "OU" })?;

        let validity = certificate.validity();
        let not_before = system_time(validity.not_before.timestamp());
        let not_after = system_time(validity.not_after.timestamp());
        Ok(Self {
            node_id,
            role,
            cluster_id,
            generation: generation_in(certificate.raw_serial()).unwrap_or(0),
            not_before,
            not_after,
        })
    }

    /// Checks that the peer has at least the role `required`.
    ///
    /// # Errors
    /// The peer is a worker and a manager is required.
    #[cfg(feature = "manager")]
    pub fn require(&self, required: CertRole) -> Result<(), RoleError> {
        // This relies on the order of the variants: a manager has every right that a worker has.
        if self.role >= required {
            return Ok(());
        }
        Err(RoleError {
            required,
            actual: Some(self.role),
        })
    }

    /// Returns the time until the certificate expires, or zero if it has expired or is not yet valid.
    pub fn remaining(&self, now: SystemTime) -> Duration {
        if now < self.not_before {
            return Duration::ZERO;
        }
        self.not_after.duration_since(now).unwrap_or_default()
    }

    /// Whether `now` is within the validity period.
    pub fn is_valid_at(&self, now: SystemTime) -> bool {
        !self.remaining(now).is_zero()
    }

    /// Returns the validity period.
    pub fn validity(&self) -> std::ops::Range<SystemTime> {
        self.not_before..self.not_after
    }

    /// Returns the length of the validity period.
    pub fn lifetime(&self) -> Duration {
        self.not_after
            .duration_since(self.not_before)
            .unwrap_or_default()
    }

    /// Returns when to renew the certificate: 50% to 80% of the way through its lifetime, as in SwarmKit.
    ///
    /// `random` selects the point, so that the nodes of a cluster do not renew at the same time.
    pub fn renewal_time(&self, random: u32) -> SystemTime {
        let fraction = 0.5 + 0.3 * f64::from(random) / f64::from(u32::MAX);
        self.not_before + self.lifetime().mul_f64(fraction)
    }
}

#[cfg(test)]
impl PeerIdentity {
    /// The certificate of a worker. The hours count from 1970.
    pub(crate) fn valid_between(first_hour: u64, last_hour: u64) -> Self {
        Self {
            node_id: NodeId::from_random([1; 16]),
            role: CertRole::Worker,
            cluster_id: ClusterId::from_random([2; 16]),
            generation: 0,
            not_before: Self::at_hour(first_hour),
            not_after: Self::at_hour(last_hour),
        }
    }

    pub(crate) fn at_hour(hour: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(3600 * hour)
    }
}

/// The peer's certificate does not have the required role.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error(
    "a {required} certificate is required, the peer has {}",
    .actual.map_or("none", CertRole::as_str)
)]
#[cfg(feature = "manager")]
pub struct RoleError {
    /// The required role.
    pub required: CertRole,
    /// The peer's role; `None` without a certificate.
    pub actual: Option<CertRole>,
}

/// A node's certificate and private key, and the root certificate that it trusts. `Debug` omits the
/// key.
#[derive(Clone)]
pub struct NodeIdentity {
    ca_pem: String,
    cert_pem: String,
    key_pem: String,
    subject: PeerIdentity,
}

impl NodeIdentity {
    /// Creates an identity from PEM strings, checking that the key matches the certificate.
    ///
    /// An expired certificate is accepted here; peers reject it.
    ///
    /// # Errors
    /// An input is malformed, or the key does not match the certificate.
    pub fn new(
        ca_pem: impl Into<String>,
        cert_pem: impl Into<String>,
        key_pem: impl Into<String>,
    ) -> Result<Self, IdentityError> {
        let ca_pem = ca_pem.into();
        let cert_pem = cert_pem.into();
        let key_pem = key_pem.into();

        first_certificate(&ca_pem).map_err(|_| IdentityError::Root)?;
        let certificate = first_certificate(&cert_pem)?;
        let subject = PeerIdentity::from_der(&certificate)?;
        let key = rcgen::KeyPair::from_pem(&key_pem).map_err(|_| IdentityError::Key)?;

        if public_key(&certificate)? != key.der_bytes() {
            return Err(IdentityError::KeyMismatch {
                node_id: subject.node_id,
            });
        }

        Ok(Self {
            ca_pem,
            cert_pem,
            key_pem,
            subject,
        })
    }

    /// The root certificate, or several while the root is being rotated.
    pub fn ca_pem(&self) -> &str {
        &self.ca_pem
    }

    /// The node's certificate.
    pub fn cert_pem(&self) -> &str {
        &self.cert_pem
    }

    /// The node's private key, PKCS #8. Keep it out of logs.
    pub fn key_pem(&self) -> &str {
        &self.key_pem
    }

    /// The identity in the certificate.
    pub fn subject(&self) -> &PeerIdentity {
        &self.subject
    }

    /// Returns a copy that trusts a different root certificate.
    ///
    /// # Errors
    /// The root certificate cannot be read.
    pub fn with_root(&self, ca_pem: &str) -> Result<Self, IdentityError> {
        first_certificate(ca_pem).map_err(|_| IdentityError::Root)?;
        Ok(Self {
            ca_pem: ca_pem.to_owned(),
            ..self.clone()
        })
    }

    /// Describes the trusted root and the CA that issued the certificate.
    pub fn tls_info(&self) -> TlsInfo {
        // After a root rotation, the issuer's cross-signed certificate comes second in the chain.
        let issuer = CertificateDer::pem_slice_iter(self.cert_pem.as_bytes())
            .flatten()
            .nth(1);
        match issuer {
            Some(issuer) => tls_info_of(&self.ca_pem, Some(issuer)),
            None => tls_info(&self.ca_pem, &self.ca_pem),
        }
    }
}

impl fmt::Debug for NodeIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeIdentity")
            .field("subject", &self.subject)
            .finish_non_exhaustive()
    }
}

/// Why an identity cannot be used.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum IdentityError {
    /// The input is not an X.509 certificate.
    #[error("not a certificate")]
    NotACertificate,
    /// The root certificate cannot be read.
    #[error("the root certificate cannot be read")]
    Root,
    /// The certificate is well-formed, but is not a node certificate.
    #[error("not a node certificate: {field} is missing, repeated or unknown")]
    Subject {
        /// The offending field.
        field: &'static str,
    },
    /// The private key cannot be read.
    #[error("the private key cannot be read")]
    Key,
    /// The private key belongs to another certificate.
    #[error("the private key does not belong to node {node_id}'s certificate")]
    KeyMismatch {
        /// The node that the certificate was issued to.
        node_id: NodeId,
    },
}

/// Describes a PEM trust root and issuer in Docker API format. If the issuer is malformed, its fields are
/// left empty.
pub fn tls_info(trust_root: &str, issuer: &str) -> TlsInfo {
    tls_info_of(trust_root, first_certificate(issuer).ok())
}

fn tls_info_of(trust_root: &str, issuer: Option<CertificateDer<'_>>) -> TlsInfo {
    let mut info = TlsInfo {
        trust_root: trust_root.to_owned(),
        ..TlsInfo::default()
    };
    if let Some(der) = &issuer
        && let Ok((_, issuer)) = X509Certificate::from_der(der)
    {
        info.cert_issuer_subject = STANDARD.encode(issuer.subject().as_raw());
        info.cert_issuer_public_key = STANDARD.encode(issuer.public_key().raw);
    }
    info
}

/// Returns the first certificate in a PEM string, as DER.
pub(super) fn first_certificate(pem: &str) -> Result<CertificateDer<'static>, IdentityError> {
    CertificateDer::from_pem_slice(pem.as_bytes()).map_err(|_| IdentityError::NotACertificate)
}

/// The bits of a certificate's public key.
pub(super) fn public_key(certificate: &[u8]) -> Result<Vec<u8>, IdentityError> {
    let (_, certificate) =
        X509Certificate::from_der(certificate).map_err(|_| IdentityError::NotACertificate)?;
    Ok(certificate.public_key().subject_public_key.data.to_vec())
}

/// Parses a subject attribute, rejecting duplicates because other parsers might pick a different one.
fn single_attribute<'a, T: FromStr, I>(
    subject: &'a X509Name<'a>,
    field: &'static str,
    attributes: impl Fn(&'a X509Name<'a>) -> I,
) -> Result<T, IdentityError>
where
    I: Iterator<Item = &'a x509_parser::x509::AttributeTypeAndValue<'a>>,
{
    let mut values = attributes(subject);
    let (Some(value), None) = (values.next(), values.next()) else {
        return Err(IdentityError::Subject { field });
    };

    let text = value
        .as_str()
        .map_err(|_| IdentityError::Subject { field })?;
    text.parse().map_err(|_| IdentityError::Subject { field })
}

/// Converts a Unix timestamp. Times before 1970 are clamped to 1970, which is long past either way.
fn system_time(timestamp: i64) -> SystemTime {
    let seconds = u64::try_from(timestamp).unwrap_or_default();
    UNIX_EPOCH
        .checked_add(Duration::from_secs(seconds))
        .unwrap_or(UNIX_EPOCH)
}

fn generation_in(serial_number: &[u8]) -> Option<u64> {
    let (generation, random) = serial_number.strip_prefix(&[1])?.split_first_chunk()?;
    (random.len() == 8).then_some(u64::from_be_bytes(*generation))
}

/// How far certificates are backdated so that nodes with slow clocks accept them, as in SwarmKit.
pub(crate) const MAX_CLOCK_SKEW: Duration = Duration::from_secs(3600);
