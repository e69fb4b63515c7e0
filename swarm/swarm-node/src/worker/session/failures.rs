//! Distinguishes certificate problems from other session failures.

use std::io;

use rustls::AlertDescription;
use swarm_diagnosis::findings::leader_contact::SessionFailure;

use crate::{
    rpc::{DialError, FrameError, messages::Denial},
    security::tls::clock_problem,
};

impl From<&DialError> for SessionFailure {
    fn from(error: &DialError) -> Self {
        if let DialError::Version(error) = error {
            return Self::Version(error.to_string());
        }
        if let DialError::OutOfDate { .. } = error {
            return Self::Certificate(error.to_string());
        }
        if let DialError::Denied { denial, .. } = error {
            return match denial {
                Denial::UnknownNode => Self::UnknownNode,
                Denial::NoLeader => Self::NotLeader,
                Denial::Removed | Denial::NotManager | Denial::Superseded | Denial::UnprovenId => {
                    Self::Certificate(denial.to_string())
                }
            };
        }
        if let DialError::Unanswered { source, .. } = error {
            return source.into();
        }
        if let DialError::Tls { source, .. } = error
            && let Some(reason) = certificate_problem(source)
        {
            return Self::Certificate(reason);
        }
        Self::Unreachable(error.to_string())
    }
}

impl From<&FrameError> for SessionFailure {
    fn from(error: &FrameError) -> Self {
        // In TLS 1.3, a client learns only at its first read that its certificate is rejected.
        if let FrameError::Io(source) = error
            && let Some(reason) = certificate_problem(source)
        {
            return Self::Certificate(reason);
        }
        Self::Unreachable(error.to_string())
    }
}

/// `None` if the error is not about a certificate.
fn certificate_problem(error: &io::Error) -> Option<String> {
    let error = error.get_ref()?.downcast_ref::<rustls::Error>()?;

    if let rustls::Error::InvalidCertificate(reason) = error {
        let reason = clock_problem(error).unwrap_or_else(|| reason.to_string());
        return Some(format!("this node rejects its certificate: {reason}"));
    }
    if let rustls::Error::AlertReceived(alert) = error
        && CERTIFICATE_ALERTS.contains(alert)
    {
        return Some(format!("it rejects this node's certificate: {alert:?}"));
    }
    None
}

/// The alerts with which rustls rejects the certificate of a peer.
const CERTIFICATE_ALERTS: [AlertDescription; 7] = [
    AlertDescription::AccessDenied,
    AlertDescription::BadCertificate,
    AlertDescription::CertificateExpired,
    AlertDescription::CertificateRevoked,
    AlertDescription::CertificateUnknown,
    AlertDescription::DecryptError,
    AlertDescription::UnknownCA,
];
