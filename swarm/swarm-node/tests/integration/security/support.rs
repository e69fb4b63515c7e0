//! Identities, listeners and clients for the tests.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use swarm_node::unstable::rpc::messages::Hello;
use swarm_node::unstable::rpc::{Accepted, Connection, DialError, Listener, ListenerHandle};
use swarm_node::unstable::security::{
    CertRole, NodeCertificate, NodeIdentity, NodeKey, RootCa, Validity, tls,
};

pub const TIMEOUT: Duration = Duration::from_secs(5);
pub const HOUR: Duration = Duration::from_secs(3600);

/// Returns the same root in all tests.
pub fn root() -> RootCa {
    static PEMS: std::sync::OnceLock<(String, String)> = std::sync::OnceLock::new();
    let (cert, key) = PEMS.get_or_init(|| {
        let root = RootCa::generate().unwrap();
        (root.cert_pem().to_owned(), root.key_pem())
    });
    RootCa::from_pem(cert, key).unwrap()
}

/// Returns an ID that begins with a name: `n1` and 23 zeros.
pub fn id<T: std::str::FromStr<Err: std::fmt::Debug>>(name: &str) -> T {
    format!("{name:0<25}").parse().unwrap()
}

pub fn certificate(node_id: &str, role: CertRole, cluster_id: &str) -> NodeCertificate {
    NodeCertificate {
        node_id: id(node_id),
        role,
        cluster_id: id(cluster_id),
        generation: 0,
    }
}

pub fn issue(
    root: &RootCa,
    node_id: &str,
    role: CertRole,
    cluster_id: &str,
    validity: Validity,
) -> NodeIdentity {
    let key = NodeKey::generate().unwrap();
    let cert = root
        .sign_csr(
            &key.csr().unwrap(),
            &certificate(node_id, role, cluster_id),
            validity,
        )
        .unwrap();
    NodeIdentity::new(root.cert_pem(), cert, key.pem()).unwrap()
}

pub fn manager(node_id: &str) -> NodeIdentity {
    issue(
        &root(),
        node_id,
        CertRole::Manager,
        "c1",
        Validity::for_node(SystemTime::now()),
    )
}

pub fn worker(node_id: &str) -> NodeIdentity {
    issue(
        &root(),
        node_id,
        CertRole::Worker,
        "c1",
        Validity::for_node(SystemTime::now()),
    )
}

pub async fn listen(identity: &NodeIdentity) -> (SocketAddr, ListenerHandle, Listener) {
    let config = tls::server_config(identity).unwrap();
    let listener = Listener::bind("127.0.0.1:0".parse().unwrap(), config)
        .await
        .unwrap();
    (listener.local_addr().unwrap(), listener.handle(), listener)
}

pub async fn accept_one(
    identity: &NodeIdentity,
) -> (
    SocketAddr,
    ListenerHandle,
    tokio::task::JoinHandle<Accepted>,
) {
    let (addr, handle, mut listener) = listen(identity).await;
    (
        addr,
        handle,
        tokio::spawn(async move { listener.accept().await }),
    )
}

pub async fn dial(
    addr: SocketAddr,
    config: Arc<rustls::ClientConfig>,
) -> Result<Connection, DialError> {
    Connection::dial(addr, config, tls::SERVER_NAME, TIMEOUT).await
}

/// Returns the configuration of a client with a certificate that does not check the server's
/// cluster.
pub fn lenient_client(identity: &NodeIdentity) -> Arc<rustls::ClientConfig> {
    use rustls::pki_types::pem::PemObject;
    let mut config = (*tls::client_config_anonymous(root().cert_pem()).unwrap()).clone();
    let certified = rustls::sign::CertifiedKey::from_der(
        vec![
            rustls::pki_types::CertificateDer::from_pem_slice(identity.cert_pem().as_bytes())
                .unwrap(),
        ],
        rustls::pki_types::PrivateKeyDer::from_pem_slice(identity.key_pem().as_bytes()).unwrap(),
        &rustls::crypto::aws_lc_rs::default_provider(),
    );
    let resolver = rustls::sign::SingleCertAndKey::from(certified.unwrap());
    config.client_auth_cert_resolver = Arc::new(resolver);
    Arc::new(config)
}

/// The client's handshake ends before the server has verified its certificate, so the first `recv`
/// fails.
pub async fn refused_by_server(addr: SocketAddr, config: Arc<rustls::ClientConfig>) {
    let mut client = dial(addr, config).await.unwrap();
    let _ = client.send(&Hello::Session).await;
    assert!(client.recv::<u8>(TIMEOUT).await.is_err());
}

pub async fn wait_for(
    handle: &ListenerHandle,
    reached: impl Fn(&swarm_node::unstable::rpc::ListenerStats) -> bool,
) -> swarm_node::unstable::rpc::ListenerStats {
    for _ in 0..500 {
        if reached(&handle.stats()) {
            return handle.stats();
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("never reached: {:?}", handle.stats());
}
