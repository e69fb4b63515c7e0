//! TLS 1.3 configurations for the managers' port.
//!
//! | function | own certificate | accepted peers |
//! |---|---|---|
//! | [`server_config`] | node's | members of this cluster, even if their certificate is out of date, and anonymous clients |
//! | [`client_config`] | node's | managers of this cluster |
//! | [`client_config_anonymous`] | none | managers with the given root |
//!
//! A fourth one, for [`Connection::dial_unverified`](crate::rpc::Connection::dial_unverified),
//! accepts any server. It is private to the crate.
//!
//! Sessions are not resumed, because a resumed session would have the identity of a certificate
//! that may have expired or been replaced since. A renewed certificate requires a new configuration
//! ([`ListenerHandle::set_config`](crate::rpc::ListenerHandle::set_config)).

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{
    CertificateError, ClientConfig, CommonState, DigitallySignedStruct, DistinguishedName,
    RootCertStore, ServerConfig, SignatureScheme,
};
use swarm_state::ClusterId;

use super::identity::{NodeIdentity, PeerIdentity};

/// The application protocol, which both ends must support.
pub const ALPN: &[u8] = b"overlay-mgr/1";
/// A record can only be read once it is complete, so on a slow link a long one looks like silence.
const MAX_RECORD_LEN: usize = 4096;

/// A DNS name that only manager certificates contain, so verifying it also checks the server's role.
pub const SERVER_NAME: &str = "swarm-manager";

/// Builds the configuration for the manager port. Client certificates are optional, but must belong to this
/// cluster.
///
/// # Errors
/// The identity's certificates or key cannot be used.
pub fn server_config(identity: &NodeIdentity) -> Result<Arc<ServerConfig>, TlsError> {
    let provider = provider();
    let webpki =
        WebPkiClientVerifier::builder_with_provider(roots(identity.ca_pem())?, provider.clone())
            .allow_unauthenticated()
            .build()
            .map_err(|_| TlsError::Root)?;
    let cluster_id = identity.subject().cluster_id;

    let (chain, key) = chain_and_key(identity)?;
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_client_cert_verifier(Arc::new(ClusterClientVerifier { webpki, cluster_id }))
        .with_single_cert(chain, key)?;

    config.alpn_protocols = vec![ALPN.to_vec()];
    config.max_fragment_size = Some(MAX_RECORD_LEN);
    // Disable both kinds of session resumption; the module documentation explains why.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

/// Builds a member's client configuration, which accepts only managers of the same cluster.
///
/// # Errors
/// The identity's certificates or key cannot be used.
pub fn client_config(identity: &NodeIdentity) -> Result<Arc<ClientConfig>, TlsError> {
    let cluster_id = identity.subject().cluster_id;
    let verifier = Arc::new(ClusterServerVerifier {
        webpki: server_verifier(identity.ca_pem())?,
        cluster_id,
    });

    let (chain, key) = chain_and_key(identity)?;
    let config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_client_auth_cert(chain, key)?;
    Ok(finish_client(config))
}

/// Builds the client configuration for a joining node, which has verified the root against its token but has
/// no certificate yet.
///
/// # Errors
/// `ca_pem` contains no usable certificate.
pub fn client_config_anonymous(ca_pem: &str) -> Result<Arc<ClientConfig>, TlsError> {
    let config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_webpki_verifier(server_verifier(ca_pem)?)
        .with_no_client_auth();
    Ok(finish_client(config))
}

/// Accepts **any** server certificate. Only for downloading a root certificate whose digest is
/// compared with the join token's afterwards, as
/// [`rpc::enrollment::fetch_root_ca`](crate::rpc::enrollment::fetch_root_ca) does.
pub(crate) fn client_config_without_verification() -> Result<Arc<ClientConfig>, TlsError> {
    let config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyServerVerifier))
        .with_no_client_auth();
    Ok(finish_client(config))
}

/// Why a configuration could not be created.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// The root's PEM text contains no usable certificate.
    #[error("the root certificate cannot be used")]
    Root,
    /// The node's certificate or key cannot be used.
    #[error("the node's certificate or key cannot be used")]
    Node,
    /// The TLS library rejects the certificate or key.
    #[error("TLS: {}", clock_problem(.0).unwrap_or_else(|| .0.to_string()))]
    Tls(#[from] rustls::Error),
}

/// Explains an error about a certificate's dates. Managers keep their certificates valid by their own
/// clocks, so it means that the clocks differ.
pub(crate) fn clock_problem(error: &rustls::Error) -> Option<String> {
    let rustls::Error::InvalidCertificate(error) = error else {
        return None;
    };

    let (state, now, limit) = if let CertificateError::ExpiredContext { time, not_after } = error {
        ("has been expired for", time, not_after)
    } else if let CertificateError::NotValidYetContext { time, not_before } = error {
        ("is not valid yet for another", time, not_before)
    } else {
        return None;
    };
    let distance = rough_duration(Duration::from_secs(now.as_secs().abs_diff(limit.as_secs())));
    Some(format!(
        "the clocks differ: by this host's, the certificate {state} {distance}"
    ))
}

/// Rounds to hours or days, so that the text of a repeated error stays the same.
pub(crate) fn rough_duration(duration: Duration) -> String {
    match duration.as_secs().saturating_add(1800) / 3600 {
        hours @ ..48 => format!("{} h", hours.max(1)),
        hours => format!("{} days", (hours + 12) / 24),
    }
}

/// Checks that the root has signed the identity's certificate and that it is valid now.
pub(crate) fn check_chain(identity: &NodeIdentity) -> Result<(), TlsError> {
    let verifier = client_verifier(identity.ca_pem())?;

    let (chain, _) = chain_and_key(identity)?;
    let (certificate, intermediates) = chain.split_first().ok_or(TlsError::Node)?;
    verifier.verify_client_cert(certificate, intermediates, UnixTime::now())?;
    Ok(())
}

/// Whether a certificate chain verifies against the given root, ignoring expiry.
pub(crate) fn is_issued_below(ca_pem: &str, certificates: &[CertificateDer<'_>]) -> bool {
    let Ok(verifier) = client_verifier(ca_pem) else {
        return false;
    };
    let Some((certificate, intermediates)) = certificates.split_first() else {
        return false;
    };

    let time = time_of_validity(certificate, UnixTime::now());
    verifier
        .verify_client_cert(certificate, intermediates, time)
        .is_ok()
}

/// The time closest to `now` at which a certificate is valid. Verifying it at that time checks
/// everything but its age.
fn time_of_validity(certificate: &[u8], now: UnixTime) -> UnixTime {
    let Ok(peer) = PeerIdentity::from_der(certificate) else {
        return now;
    };

    let start = peer
        .not_before
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    let end = peer
        .not_after
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();

    // Not `clamp`, which panics if a certificate ends before it starts.
    let closest = Duration::from_secs(now.as_secs()).max(start).min(end);
    UnixTime::since_unix_epoch(closest)
}

/// The verified identity of the peer after a handshake.
pub(crate) fn identity_of(connection: &CommonState) -> Option<PeerIdentity> {
    let certificate = connection.peer_certificates()?.first()?;
    PeerIdentity::from_der(certificate).ok()
}

/// The methods that both verifier traits require for the signature of the handshake.
macro_rules! verify_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            let algorithms = provider().signature_verification_algorithms;
            rustls::crypto::verify_tls12_signature(message, certificate, signature, &algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            let algorithms = provider().signature_verification_algorithms;
            rustls::crypto::verify_tls13_signature(message, certificate, signature, &algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            provider()
                .signature_verification_algorithms
                .supported_schemes()
        }
    };
}

/// Accepts client certificates that chain to the root and belong to this cluster, regardless of their
/// validity period. The [`Listener`](crate::rpc::Listener) restricts out-of-date ones to renewal.
#[derive(Debug)]
struct ClusterClientVerifier {
    webpki: Arc<dyn ClientCertVerifier>,
    cluster_id: ClusterId,
}

impl ClientCertVerifier for ClusterClientVerifier {
    verify_signatures!();

    fn client_auth_mandatory(&self) -> bool {
        self.webpki.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.webpki.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let time = time_of_validity(certificate, now);
        let verified = self
            .webpki
            .verify_client_cert(certificate, intermediates, time)?;
        check_cluster(certificate, self.cluster_id)?;
        Ok(verified)
    }
}

/// Performs the usual server verification, and also checks the cluster id.
#[derive(Debug)]
struct ClusterServerVerifier {
    webpki: Arc<WebPkiServerVerifier>,
    cluster_id: ClusterId,
}

impl ServerCertVerifier for ClusterServerVerifier {
    verify_signatures!();

    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let verified =
            self.webpki
                .verify_server_cert(certificate, intermediates, name, ocsp, now)?;
        check_cluster(certificate, self.cluster_id)?;
        Ok(verified)
    }
}

/// Accepts any server certificate. The handshake signature is still checked.
#[derive(Debug)]
struct AnyServerVerifier;

impl ServerCertVerifier for AnyServerVerifier {
    verify_signatures!();

    fn verify_server_cert(
        &self,
        _certificate: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }
}

fn check_cluster(certificate: &[u8], cluster_id: ClusterId) -> Result<(), rustls::Error> {
    match PeerIdentity::from_der(certificate) {
        Ok(peer) if peer.cluster_id == cluster_id => Ok(()),
        Ok(_) | Err(_) => Err(CertificateError::ApplicationVerificationFailure.into()),
    }
}

fn finish_client(mut config: ClientConfig) -> Arc<ClientConfig> {
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.max_fragment_size = Some(MAX_RECORD_LEN);
    config.resumption = Resumption::disabled();
    Arc::new(config)
}

fn client_verifier(ca_pem: &str) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    WebPkiClientVerifier::builder_with_provider(roots(ca_pem)?, provider())
        .build()
        .map_err(|_| TlsError::Root)
}

fn server_verifier(ca_pem: &str) -> Result<Arc<WebPkiServerVerifier>, TlsError> {
    WebPkiServerVerifier::builder_with_provider(roots(ca_pem)?, provider())
        .build()
        .map_err(|_| TlsError::Root)
}

fn roots(ca_pem: &str) -> Result<Arc<RootCertStore>, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(ca_pem.as_bytes()) {
        roots.add(certificate.map_err(|_| TlsError::Root)?)?;
    }

    if roots.is_empty() {
        return Err(TlsError::Root);
    }
    Ok(Arc::new(roots))
}

pub(crate) fn chain_and_key(
    identity: &NodeIdentity,
) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), TlsError> {
    let chain = CertificateDer::pem_slice_iter(identity.cert_pem().as_bytes())
        .collect::<Result<Vec<_>, _>>()
        .map_err(|_| TlsError::Node)?;
    let key =
        PrivateKeyDer::from_pem_slice(identity.key_pem().as_bytes()).map_err(|_| TlsError::Node)?;
    Ok((chain, key))
}

/// Passed explicitly, because the embedding program could replace the process-wide default.
fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}
