//! Mutual TLS for the API's TCP ports.

use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::SingleCertAndKey;
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, ServerConfig,
    SignatureScheme,
};
use swarm_node::unstable::security::pem_files::{
    TlsFileError, read_certificates, read_identity, read_roots,
};
use x509_parser::parse_x509_certificate;
use x509_parser::prelude::{X509Certificate, X509Version};

/// A server certificate, plus the CA that client certificates must be signed by.
#[derive(Clone, Debug)]
pub struct MutualTls(pub(super) Arc<ServerConfig>);

/// Verifies client certificates, including those of X.509 version 1, which rustls rejects. Before OpenSSL 3.2,
/// `openssl x509 -req` creates them by default, and dockerd accepts them.
#[derive(Debug)]
struct ClientVerifier {
    version_3: Arc<dyn ClientCertVerifier>,
    authorities: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl MutualTls {
    /// Loads the PEM files that correspond to dockerd's `--tlscacert`, `--tlscert` and `--tlskey`.
    ///
    /// # Errors
    ///
    /// A file is missing or invalid, or the key does not belong to the certificate.
    pub fn load(ca: &Path, certificate: &Path, key: &Path) -> Result<Self, TlsFileError> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());

        let roots = Arc::new(read_roots(ca)?);
        let verifier = ClientVerifier {
            version_3: WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(&provider))
                .build()
                .map_err(|error| TlsFileError::new(ca, error))?,
            authorities: read_certificates(ca)?,
            algorithms: provider.signature_verification_algorithms,
        };

        let identity = read_identity(certificate, key)?;
        if identity.cert.first().and_then(parse_version_1).is_some() {
            return Err(TlsFileError::new(certificate, NO_SERVER_NAMES));
        }

        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| TlsFileError::new(certificate, error))?
            .with_client_cert_verifier(Arc::new(verifier))
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
        Ok(Self(Arc::new(config)))
    }
}

impl ClientVerifier {
    /// A certificate of version 1 has no extensions, which leaves its validity and its signature to check. We
    /// build no chains for it, so its issuer must be in the CA file.
    fn verify_version_1(
        &self,
        leaf: &X509Certificate<'_>,
        now: UnixTime,
    ) -> Result<(), CertificateError> {
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        if now < leaf.validity().not_before.timestamp() {
            return Err(CertificateError::NotValidYet);
        }
        if now > leaf.validity().not_after.timestamp() {
            return Err(CertificateError::Expired);
        }

        let is_trusted = self
            .authorities
            .iter()
            .filter_map(|der| parse_x509_certificate(der).ok())
            .any(|(_, authority)| self.has_issued(&authority, leaf));
        if !is_trusted {
            return Err(CertificateError::UnknownIssuer);
        }
        Ok(())
    }

    fn has_issued(&self, authority: &X509Certificate<'_>, leaf: &X509Certificate<'_>) -> bool {
        // We would not enforce name constraints, so an authority that has them does not count.
        authority.subject().as_raw() == leaf.issuer().as_raw()
            && matches!(authority.name_constraints(), Ok(None))
            && has_signed(
                authority,
                self.algorithms.all,
                leaf.tbs_certificate.as_ref(),
                &leaf.signature_value.data,
            )
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let Some(leaf) = parse_version_1(leaf) else {
            return self.version_3.verify_client_cert(leaf, intermediates, now);
        };

        self.verify_version_1(&leaf, now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(leaf) = parse_version_1(leaf) else {
            return self.version_3.verify_tls12_signature(message, leaf, signed);
        };

        let is_valid = self.algorithms.mapping.iter().any(|(scheme, algorithms)| {
            *scheme == signed.scheme && has_signed(&leaf, algorithms, message, signed.signature())
        });
        if !is_valid {
            return Err(CertificateError::BadSignature.into());
        }
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(leaf) = parse_version_1(leaf) else {
            return self.version_3.verify_tls13_signature(message, leaf, signed);
        };

        let key = leaf.public_key().raw.into();
        verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.version_3.root_hint_subjects()
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.version_3.supported_verify_schemes()
    }
}

fn parse_version_1<'a>(der: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    let (rest, certificate) = parse_x509_certificate(der).ok()?;
    let is_version_1 =
        certificate.version() == X509Version::V1 && certificate.extensions().is_empty();
    (is_version_1 && rest.is_empty()).then_some(certificate)
}

/// Whether the key of `signer` has made this signature with one of the algorithms.
fn has_signed(
    signer: &X509Certificate<'_>,
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> bool {
    let key = &signer.public_key().subject_public_key.data;
    algorithms
        .iter()
        .any(|algorithm| algorithm.verify_signature(key, message, signature).is_ok())
}

const NO_SERVER_NAMES: &str = "it is an X.509 version 1 certificate, which cannot list the names and addresses that \
    clients check; issue one with the extension subjectAltName";
