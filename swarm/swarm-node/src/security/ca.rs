//! The cluster's certificate authority, and the keys that it certifies.

use std::{
    fmt,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PublicKeyData,
    SanType, SerialNumber,
};
use swarm_state::{ClusterId, NodeId};

use super::{
    identity::{self, CertRole, MAX_CLOCK_SKEW},
    node_key::{CaError, generate_key},
    token::CaDigest,
};

/// A cluster's certificate authority: an ECDSA P-256 key and a self-signed certificate, named `swarm-ca` as
/// in SwarmKit. `Debug` omits the key.
///
/// ```
/// use std::time::SystemTime;
/// use swarm_state::{ClusterId, NodeId};
/// use swarm_node::unstable::security::{CertRole, NodeCertificate, NodeIdentity, NodeKey, RootCa, Validity};
///
/// let now = SystemTime::now();
/// let root = RootCa::generate()?;
/// let key = NodeKey::generate()?;
/// let node = NodeCertificate {
///     node_id: NodeId::from_random([1; 16]),
///     role: CertRole::Manager,
///     cluster_id: ClusterId::from_random([2; 16]),
///     generation: 0,
/// };
/// let cert_pem = root.sign_csr(&key.csr()?, &node, Validity::for_node(now))?;
/// let identity = NodeIdentity::new(root.cert_pem(), cert_pem, key.pem())?;
/// assert_eq!(identity.subject().node_id, node.node_id);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct RootCa {
    cert_pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl RootCa {
    /// Generates a root that is valid until it is replaced.
    ///
    /// # Errors
    /// The system's random number generator failed.
    pub fn generate() -> Result<Self, CaError> {
        let key = generate_key()?;
        let params = root_params()?;
        let certificate = params.self_signed(&key).map_err(CaError::Sign)?;
        Ok(Self {
            cert_pem: certificate.pem(),
            issuer: Issuer::new(params, key),
        })
    }

    /// Loads a CA from its PEM certificate and key. The certificate is kept byte for byte, because join
    /// tokens contain its digest.
    ///
    /// # Errors
    /// Either input is malformed, the certificate is not a CA certificate, or the key does not match it.
    pub fn from_pem(cert_pem: &str, key_pem: &str) -> Result<Self, CaError> {
        let key = KeyPair::from_pem(key_pem).map_err(|_| CaError::Key)?;
        let certificate =
            identity::first_certificate(cert_pem).map_err(|_| CaError::Certificate)?;
        let public = identity::public_key(&certificate).map_err(|_| CaError::Certificate)?;

        if !is_authority(&certificate) {
            return Err(CaError::NotAnAuthority);
        }
        if public != key.der_bytes() {
            return Err(CaError::KeyMismatch);
        }

        let issuer =
            Issuer::from_ca_cert_der(&certificate, key).map_err(|_| CaError::Certificate)?;
        Ok(Self {
            cert_pem: cert_pem.to_owned(),
            issuer,
        })
    }

    /// The root certificate, which every node trusts.
    pub fn cert_pem(&self) -> &str {
        &self.cert_pem
    }

    /// The root's private key, PKCS #8. It can issue certificates for any node and role.
    pub fn key_pem(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// The digest in join tokens.
    pub fn digest(&self) -> CaDigest {
        CaDigest::of(&self.cert_pem)
    }

    /// Cross-signs `successor`, so that nodes that trust only this CA accept the certificates it issues.
    ///
    /// # Errors
    /// The cryptographic library failed.
    pub fn cross_sign(&self, successor: &Self) -> Result<String, CaError> {
        let mut params = root_params()?;
        params.use_authority_key_identifier_extension = true;
        let certificate = params
            .signed_by(successor.issuer.key(), &self.issuer)
            .map_err(CaError::Sign)?;
        Ok(certificate.pem())
    }

    /// Issues a certificate for `node` and the key of a certificate signing request in PEM.
    ///
    /// The request's subject, names and extensions are ignored.
    ///
    /// # Errors
    /// The request is longer than 16 KiB, malformed or not signed by its own key, the key is not a
    /// P-256 key, or the validity is not in the years 1970 to 9999.
    pub fn sign_csr(
        &self,
        csr_pem: &str,
        node: &NodeCertificate,
        validity: Validity,
    ) -> Result<String, CaError> {
        if csr_pem.len() > MAX_CSR_LEN {
            return Err(CaError::CsrTooLong {
                len: csr_pem.len(),
                max: MAX_CSR_LEN,
            });
        }

        // Take only the key from the request. Everything else is ours to decide, or a node could choose its
        // own role.
        let request = CertificateSigningRequestParams::from_pem(csr_pem).map_err(CaError::Csr)?;
        let key = request.public_key;
        let is_p256 = key.algorithm() == &rcgen::PKCS_ECDSA_P256_SHA256
            && key.der_bytes().len() == P256_POINT_LEN;
        if !is_p256 {
            return Err(CaError::CsrKey);
        }

        let params = node.params(validity)?;
        let certificate = params
            .signed_by(&key, &self.issuer)
            .map_err(CaError::Sign)?;
        Ok(certificate.pem())
    }
}

impl fmt::Debug for RootCa {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RootCa")
            .field("digest", &self.digest())
            .finish_non_exhaustive()
    }
}

/// The subject of a node's certificate.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct NodeCertificate {
    /// Common name and DNS name.
    pub node_id: NodeId,
    /// Organizational unit and DNS name. Managers also get the DNS name `swarm-ca`.
    pub role: CertRole,
    /// Organization.
    pub cluster_id: ClusterId,
    /// See [`PeerIdentity::generation`](super::PeerIdentity::generation).
    pub generation: u64,
}

impl NodeCertificate {
    fn params(&self, validity: Validity) -> Result<CertificateParams, CaError> {
        let mut params = CertificateParams::default();

        let mut subject = DistinguishedName::new();
        subject.push(DnType::OrganizationName, self.cluster_id.as_str());
        subject.push(DnType::OrganizationalUnitName, self.role.as_str());
        subject.push(DnType::CommonName, self.node_id.as_str());
        params.distinguished_name = subject;

        let mut names = vec![self.role.as_str(), self.node_id.as_str()];
        if self.role == CertRole::Manager {
            names.push(CA_NAME);
        }
        for name in names {
            let name = name.try_into().map_err(CaError::Sign)?;
            params.subject_alt_names.push(SanType::DnsName(name));
        }

        // A manager uses the same certificate as a server and as a client.
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![
            KeyUsagePurpose::DigitalSignature,
            KeyUsagePurpose::KeyEncipherment,
        ];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];

        params.serial_number = Some(serial_number(self.generation));
        params.use_authority_key_identifier_extension = true;
        validity.apply(&mut params)?;
        Ok(params)
    }
}

/// The validity period of a certificate, both ends included.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Validity {
    /// The start of the period.
    pub not_before: SystemTime,
    /// The end of the period.
    pub not_after: SystemTime,
}

impl Validity {
    /// Returns a period that ends `lifetime` after `now`. It is backdated by an hour to allow for clock skew.
    pub fn new(now: SystemTime, lifetime: Duration) -> Self {
        let not_before = now.max(UNIX_EPOCH + MAX_CLOCK_SKEW) - MAX_CLOCK_SKEW;
        let not_after = now.checked_add(lifetime).unwrap_or(now);
        Self {
            not_before,
            not_after,
        }
    }

    /// Returns the default validity of a node certificate: 90 days, as in SwarmKit.
    #[cfg(feature = "unstable")]
    pub fn for_node(now: SystemTime) -> Self {
        Self::new(now, NODE_LIFETIME)
    }

    fn apply(self, params: &mut CertificateParams) -> Result<(), CaError> {
        for at in [self.not_before, self.not_after] {
            let since_1970 = at
                .duration_since(UNIX_EPOCH)
                .map_err(|_| CaError::Validity)?;
            if since_1970.as_secs() > MAX_TIMESTAMP {
                return Err(CaError::Validity);
            }
        }

        params.not_before = self.not_before.into();
        params.not_after = self.not_after.into();
        Ok(())
    }
}

/// The contents of a certificate authority's certificate.
fn root_params() -> Result<CertificateParams, CaError> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, CA_NAME);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.serial_number = Some(serial_number(0));

    // Nothing renews this certificate, so a date from a wrong clock would lock nodes out for good.
    let always = Validity {
        not_before: UNIX_EPOCH,
        not_after: UNIX_EPOCH + Duration::from_secs(MAX_TIMESTAMP),
    };
    always.apply(&mut params)?;
    Ok(params)
}

/// The byte 1, which fixes the length and the sign, then the generation and 64 random bits.
fn serial_number(generation: u64) -> SerialNumber {
    let mut bytes = vec![1];
    bytes.extend(generation.to_be_bytes());
    bytes.extend(crate::clock::random::<8>());
    bytes.into()
}

fn is_authority(certificate: &[u8]) -> bool {
    x509_parser::parse_x509_certificate(certificate)
        .is_ok_and(|(_, certificate)| certificate.is_ca())
}

const CA_NAME: &str = "swarm-ca";
/// 90 days, as in SwarmKit.
#[cfg(feature = "unstable")]
const NODE_LIFETIME: Duration = Duration::from_secs(90 * 24 * 3600);
const MAX_CSR_LEN: usize = 16 * 1024;
/// Length of an uncompressed point: the tag and two coordinates.
const P256_POINT_LEN: usize = 65;
/// The end of the year 9999, the last second that a certificate can express.
const MAX_TIMESTAMP: u64 = 253_402_300_799;
