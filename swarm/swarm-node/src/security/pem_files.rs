//! Reads the certificate and key files that users supply for TLS, and explains what is wrong with them.

use std::fs;
use std::path::{Path, PathBuf};

use rustls::RootCertStore;
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::parse_x509_certificate;

/// The error from loading a TLS certificate or key file.
#[derive(Debug, thiserror::Error)]
#[error("cannot use {} for TLS: {reason}", path.display())]
pub struct TlsFileError {
    path: PathBuf,
    reason: String,
}

impl TlsFileError {
    /// An error about this file.
    pub fn new(path: &Path, reason: impl ToString) -> Self {
        Self {
            path: path.to_owned(),
            reason: reason.to_string(),
        }
    }
}

/// Reads one or more certificate authorities.
///
/// # Errors
/// The file is missing, or has no valid certificate in PEM.
pub fn read_roots(path: &Path) -> Result<RootCertStore, TlsFileError> {
    let mut roots = RootCertStore::empty();
    for root in read_certificates(path)? {
        roots
            .add(root)
            .map_err(|_| TlsFileError::new(path, CORRUPT))?;
    }
    Ok(roots)
}

/// Reads a certificate chain and its private key, which may be in the same file.
///
/// # Errors
/// A file is missing or invalid, or the key does not belong to the certificate.
pub fn read_identity(certificate: &Path, key: &Path) -> Result<CertifiedKey, TlsFileError> {
    let chain = read_certificates(certificate)?;
    let private_key: PrivateKeyDer<'static> = read_items(key, "private key")?.remove(0);
    let signer =
        any_supported_type(&private_key).map_err(|_| TlsFileError::new(key, UNSUPPORTED_KEY))?;

    // rustls can compare the keys too, but only for certificates of version 3.
    let Some(Ok((_, leaf))) = chain.first().map(|leaf| parse_x509_certificate(leaf)) else {
        return Err(TlsFileError::new(certificate, CORRUPT));
    };
    if signer
        .public_key()
        .is_some_and(|public| *public != *leaf.public_key().raw)
    {
        let reason = format!(
            "it is not the key of the first certificate in {}",
            certificate.display()
        );
        return Err(TlsFileError::new(key, reason));
    }

    Ok(CertifiedKey::new(chain, signer))
}

/// Reads all certificates of a file.
///
/// # Errors
/// The file is missing, or has no certificate in PEM.
pub fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsFileError> {
    read_items(path, "certificate")
}

/// Reads the PEM sections of one kind, of which there must be at least one.
fn read_items<T: PemObject>(path: &Path, kind: &str) -> Result<Vec<T>, TlsFileError> {
    let bytes = fs::read(path).map_err(|error| TlsFileError::new(path, error))?;

    // A byte order mark or indentation would hide the section that follows it. Files are often concatenated, so
    // that can be any section.
    let text = String::from_utf8_lossy(&bytes).replace('\u{feff}', "\n");
    let lines: Vec<&str> = text.split(['\n', '\r']).map(str::trim).collect();
    let text = lines.join("\n");

    let items: Result<Vec<T>, _> = T::pem_slice_iter(text.as_bytes()).collect();
    let reason = match (items, bytes.as_slice()) {
        (Ok(items), _) if !items.is_empty() => return Ok(items),
        (_, [DER_SEQUENCE, ..]) => "it is binary (DER or PKCS #12); convert it to PEM".to_owned(),
        (_, [0xff, 0xfe, ..] | [0xfe, 0xff, ..]) => {
            "it is saved in UTF-16; save the PEM text in UTF-8".to_owned()
        }
        _ if text.contains("ENCRYPTED") => ENCRYPTED.to_owned(),
        (Ok(_), _) => format!("it contains no {kind} in PEM format"),
        (Err(_), _) => "its PEM text is incomplete or corrupt".to_owned(),
    };
    Err(TlsFileError::new(path, reason))
}

const DER_SEQUENCE: u8 = 0x30;
const CORRUPT: &str = "it contains a corrupt certificate";
const ENCRYPTED: &str = "it contains an encrypted key; write a copy without the passphrase with \
    `openssl pkey -in FILE -out NEW-FILE`";
const UNSUPPORTED_KEY: &str = "the key is corrupt, or is none of RSA with 2048 to 8192 bits, ECDSA with P-256, \
    P-384 or P-521, and Ed25519";
