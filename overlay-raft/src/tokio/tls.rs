use std::fmt;
use std::io;
use std::sync::Arc;

use ::tokio::net::TcpStream;
use tokio_rustls::rustls::client::verify_server_name;
use tokio_rustls::rustls::crypto::aws_lc_rs;
use tokio_rustls::rustls::pki_types::{
    CertificateDer, InvalidDnsNameError, PrivateKeyDer, ServerName,
};
use tokio_rustls::rustls::server::{ParsedCertificate, VerifierBuilderError, WebPkiClientVerifier};
use tokio_rustls::rustls::{self, ClientConfig, RootCertStore, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};

/// Mutual TLS for [`TcpTransport`](super::TcpTransport). Both ends must present a certificate from
/// the same CA that is valid for the cluster's name.
#[derive(Clone)]
pub struct Tls {
    connector: TlsConnector,
    acceptor: TlsAcceptor,
    name: ServerName<'static>,
}

/// Why the TLS configuration is invalid.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// A certificate is invalid, or the key does not belong to it.
    #[error("invalid certificate or key")]
    Certificate(#[from] rustls::Error),
    /// The CA certificate is invalid.
    #[error("invalid CA certificate")]
    Authority(#[from] VerifierBuilderError),
    /// The name is not a DNS name.
    #[error("invalid name")]
    Name(#[from] InvalidDnsNameError),
}

impl Tls {
    /// Creates the configuration from a CA certificate and this member's certificate chain and key.
    ///
    /// `name` identifies the cluster, for example `raft.example`. Every member's certificate must
    /// list it as a DNS name, but it does not have to resolve. `chain` starts with this member's
    /// certificate, which must allow both server and client authentication.
    ///
    /// # Errors
    ///
    /// See [`TlsError`].
    pub fn new(
        authority: CertificateDer<'static>,
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
        name: &str,
    ) -> Result<Self, TlsError> {
        let name = ServerName::try_from(name.to_owned())?;
        let provider = Arc::new(aws_lc_rs::default_provider());

        let mut roots = RootCertStore::empty();
        roots.add(authority)?;
        let roots = Arc::new(roots);

        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider))
                .build()?;
        let server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain.clone(), key.clone_key())?;

        let client = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, key)?;

        Ok(Self {
            connector: TlsConnector::from(Arc::new(client)),
            acceptor: TlsAcceptor::from(Arc::new(server)),
            name,
        })
    }

    pub(super) async fn connect(
        &self,
        stream: TcpStream,
    ) -> io::Result<client::TlsStream<TcpStream>> {
        self.connector.connect(self.name.clone(), stream).await
    }

    pub(super) async fn accept(
        &self,
        stream: TcpStream,
    ) -> io::Result<server::TlsStream<TcpStream>> {
        let stream = self.acceptor.accept(stream).await?;

        // The handshake only verified who issued the client's certificate. Check the name too, or
        // any certificate from the same CA would be accepted.
        let (_, connection) = stream.get_ref();
        let chain = connection.peer_certificates().unwrap_or_default();
        let leaf = chain.first().ok_or(io::ErrorKind::PermissionDenied)?;
        let certificate = ParsedCertificate::try_from(leaf).map_err(io::Error::other)?;
        verify_server_name(&certificate, &self.name).map_err(io::Error::other)?;

        Ok(stream)
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use ::tokio::io::{AsyncReadExt, AsyncWriteExt};
    use ::tokio::net::TcpListener;
    use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};

    use super::*;
    use crate::tokio::{Start, TcpTransport, start_with_store};
    use crate::{ApplyError, Config, MemberId, MemoryLog, RestoreError, StateMachine};

    #[test]
    #[::tokio::main(flavor = "current_thread")]
    async fn both_ends_need_a_certificate_for_the_name_of_the_cluster() {
        let ours = Authority::new();
        let others = Authority::new();
        let member = ours.issue("raft.example");
        assert!(are_connected(&member, &ours.issue("raft.example")).await);
        assert!(!are_connected(&member, &ours.issue("web.example")).await);
        assert!(!are_connected(&member, &others.issue("raft.example")).await);
        // A server of another cluster is not trusted, and a client that expects its name is not
        // either.
        let mut client = ours.issue("web.example");
        client.name = member.name.clone();
        assert!(!are_connected(&member, &client).await);
        assert!(!are_connected(&client, &member).await);
    }

    #[test]
    #[::tokio::main(flavor = "current_thread")]
    #[expect(clippy::disallowed_methods, reason = "the closure takes no lock")]
    async fn members_replicate_over_tls() {
        let authority = Authority::new();
        let mut members = Vec::new();
        for n in 1..=2 {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let addr = listener.local_addr().unwrap().to_string().into_bytes();
            let how = if n == 1 {
                Start::Bootstrap {
                    context: addr.clone(),
                }
            } else {
                Start::Join
            };
            let config = Config::new(MemberId::new(n).unwrap());
            let (raft, outgoing) =
                start_with_store(config, MemoryLog::default(), how, Count(0)).unwrap();
            let transport = TcpTransport::new(listener).with_tls(authority.issue("raft.example"));
            ::tokio::spawn(transport.run(raft.clone(), outgoing));
            members.push((raft, addr));
        }

        let [(first, _), (second, addr)] = &members[..] else {
            unreachable!()
        };
        first
            .status()
            .wait_for(|status| status.leader.is_some())
            .await
            .unwrap();
        first
            .add_member(MemberId::new(2).unwrap(), addr.clone())
            .await
            .unwrap();
        let index = first.propose(vec![]).await.unwrap().index;
        second.wait_applied(index).await.unwrap();
        assert_eq!(second.with(|count| count.0), 1);
    }

    #[test]
    #[::tokio::main(flavor = "current_thread")]
    async fn unfinished_handshakes_do_not_keep_a_member_out() {
        let tls = Authority::new().issue("raft.example");
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let config = Config::new(MemberId::new(1).unwrap());
        let (raft, outgoing) =
            start_with_store(config, MemoryLog::default(), Start::Join, Count(0)).unwrap();
        let transport = TcpTransport::new(listener).with_tls(tls.clone());
        ::tokio::spawn(transport.run(raft, outgoing));

        let mut strangers = Vec::new();
        for _ in 0..270 {
            strangers.push(TcpStream::connect(addr).await.unwrap());
        }

        let member = TcpStream::connect(addr).await.unwrap();
        tls.connect(member).await.unwrap();
    }

    /// Whether a byte arrives in both directions.
    async fn are_connected(server: &Tls, client: &Tls) -> bool {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let accept = async {
            let mut stream = server.accept(listener.accept().await?.0).await?;
            stream.write_u8(1).await?;
            stream.read_u8().await
        };
        let connect = async {
            let mut stream = client.connect(stream).await?;
            stream.write_u8(2).await?;
            stream.read_u8().await
        };
        let (accepted, connected) = ::tokio::join!(accept, connect);
        accepted.is_ok() && connected.is_ok()
    }

    struct Authority {
        certificate: CertificateDer<'static>,
        issuer: Issuer<'static, KeyPair>,
    }

    impl Authority {
        fn new() -> Self {
            let key = KeyPair::generate().unwrap();
            let mut params = CertificateParams::default();
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            let certificate = params.self_signed(&key).unwrap().der().clone();
            Self {
                certificate,
                issuer: Issuer::new(params, key),
            }
        }

        fn issue(&self, name: &str) -> Tls {
            let key = KeyPair::generate().unwrap();
            let params = CertificateParams::new(vec![name.to_owned()]).unwrap();
            let certificate = params.signed_by(&key, &self.issuer).unwrap().der().clone();
            let key = PrivateKeyDer::Pkcs8(key.into());
            Tls::new(self.certificate.clone(), vec![certificate], key, name).unwrap()
        }
    }

    struct Count(u64);

    impl StateMachine for Count {
        fn apply(&mut self, _index: u64, _command: &[u8]) -> Result<Vec<u8>, ApplyError> {
            self.0 += 1;
            Ok(Vec::new())
        }

        fn snapshot(&self) -> Vec<u8> {
            self.0.to_be_bytes().to_vec()
        }

        fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
            self.0 = u64::from_be_bytes(
                snapshot
                    .try_into()
                    .map_err(|_| RestoreError::new("expected 8 bytes"))?,
            );
            Ok(())
        }
    }
}
