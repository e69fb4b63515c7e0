//! A node's private key, and its request for a certificate.

use std::fmt;

use rcgen::{CertificateParams, DistinguishedName, KeyPair};

/// A node's private key. It never leaves the node, which sends the CA only a signing request.
pub struct NodeKey(KeyPair);

impl NodeKey {
    /// Generates a P-256 key.
    ///
    /// # Errors
    /// The system's random number generator failed.
    pub fn generate() -> Result<Self, CaError> {
        generate_key().map(Self)
    }

    /// Returns a PEM certificate signing request. The subject is left empty because the CA sets it.
    ///
    /// # Errors
    /// The request cannot be signed.
    pub fn csr(&self) -> Result<String, CaError> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params
            .serialize_request(&self.0)
            .and_then(|csr| csr.pem())
            .map_err(CaError::Sign)
    }

    /// The private key, PKCS #8. Keep it out of logs.
    pub fn pem(&self) -> String {
        self.0.serialize_pem()
    }
}

impl fmt::Debug for NodeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeKey").finish_non_exhaustive()
    }
}

/// Why the authority could not be created or did not issue a certificate.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[cfg_attr(
    feature = "unstable",
    expect(missing_docs, reason = "the messages name the fields")
)]
#[non_exhaustive]
#[cfg_attr(
    not(feature = "manager"),
    expect(dead_code, reason = "only managers sign")
)]
pub enum CaError {
    /// The root's certificate cannot be parsed.
    #[error("the root certificate cannot be parsed")]
    Certificate,
    /// The root's private key cannot be parsed.
    #[error("the root key cannot be parsed")]
    Key,
    /// The root's key belongs to another certificate.
    #[error("the root key does not belong to the root certificate")]
    KeyMismatch,
    /// The supplied root certificate is not a CA certificate.
    #[error("the root certificate is not a CA certificate")]
    NotAnAuthority,
    /// The request is too long.
    #[error("certificate request of {len} bytes, the maximum is {max}")]
    CsrTooLong { len: usize, max: usize },
    /// The request is malformed, or not signed by its own key.
    #[error("bad certificate request: {0}")]
    Csr(#[source] rcgen::Error),
    /// The request's key is not an ECDSA P-256 key.
    #[error("bad certificate request: the key is not ECDSA P-256")]
    CsrKey,
    /// The validity period is outside the years 1970 to 9999.
    #[error("the validity period is outside the years 1970 to 9999")]
    Validity,
    /// The cryptographic library failed.
    #[error("cannot sign: {0}")]
    Sign(#[source] rcgen::Error),
}

pub(super) fn generate_key() -> Result<KeyPair, CaError> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(CaError::Sign)
}
