//! Connections between nodes: which peers are accepted, and how malformed handshakes are handled.

use std::time::{Duration, SystemTime};

use swarm_node::unstable::rpc::messages::{Hello, RenewRequest};
use swarm_node::unstable::rpc::{DialError, FrameError, Frames, Listener};
use swarm_node::unstable::security::{
    CertRole, NodeIdentity, NodeKey, RoleError, RootCa, Validity, tls,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

use super::support::{
    HOUR, TIMEOUT, accept_one, dial, id, issue, lenient_client, listen, manager, refused_by_server,
    root, wait_for, worker,
};

#[test]
#[tokio::main(flavor = "current_thread")]
async fn both_ends_know_the_identity_of_the_peer() {
    let (addr, _, server) = accept_one(&manager("m1")).await;
    let config = tls::client_config(&worker("w1")).unwrap();
    let mut client = dial(addr, config).await.unwrap();
    assert_eq!(client.peer().unwrap().node_id, id("m1"));
    client.send(&Hello::Session).await.unwrap();
    let mut accepted = server.await.unwrap();
    assert!(matches!(accepted.hello, Hello::Session));
    let peer = accepted.connection.peer().unwrap();
    assert_eq!((peer.node_id, peer.role), (id("w1"), CertRole::Worker));
    assert_eq!(peer.require(CertRole::Worker), Ok(()));
    let refused = RoleError {
        required: CertRole::Manager,
        actual: Some(CertRole::Worker),
    };
    assert_eq!(peer.require(CertRole::Manager), Err(refused));

    let large = "x".repeat(Frames::MAX_UNAUTHENTICATED_LEN * 4);
    accepted.connection.send(&large).await.unwrap();
    assert_eq!(client.recv::<String>(TIMEOUT).await.unwrap(), large);
    let (mut reader, mut writer) = accepted.connection.split();
    client.send_bytes("raw".into()).await.unwrap();
    assert_eq!(&reader.recv_bytes(TIMEOUT).await.unwrap()[..], b"raw");
    writer.send(&1).await.unwrap();
    assert_eq!(client.recv::<u8>(None).await.unwrap(), 1);
    drop((reader, writer));
    assert!(matches!(
        client.recv::<u8>(TIMEOUT).await,
        Err(FrameError::Closed)
    ));
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn workers_cannot_use_connections_of_managers() {
    let (addr, handle, _server) = accept_one(&manager("m1")).await;
    for (config, hello) in [
        (tls::client_config(&worker("w1")), Hello::Raft),
        (tls::client_config(&worker("w1")), Hello::Control),
        (
            tls::client_config_anonymous(root().cert_pem()),
            Hello::Session,
        ),
    ] {
        let mut client = dial(addr, config.unwrap()).await.unwrap();
        client.send(&hello).await.unwrap();
        assert!(
            matches!(client.recv::<u8>(TIMEOUT).await, Err(FrameError::Closed)),
            "{hello:?}"
        );
    }
    let stats = wait_for(&handle, |stats| stats.unauthorised == 3).await;
    assert_eq!(stats.accepted, 0);
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_worker_cannot_act_as_a_manager() {
    let (addr, ..) = accept_one(&worker("w1")).await;
    let error = dial(addr, tls::client_config(&worker("w2")).unwrap())
        .await
        .unwrap_err();
    assert!(matches!(error, DialError::Tls { .. }), "{error}");
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn peers_of_another_cluster_are_rejected_on_both_sides() {
    let now = SystemTime::now();
    let other_root = RootCa::generate().unwrap();
    let stranger = issue(
        &other_root,
        "m9",
        CertRole::Manager,
        "c9",
        Validity::for_node(now),
    );
    let (addr, handle, _server) = accept_one(&manager("m1")).await;
    let error = dial(addr, tls::client_config(&stranger).unwrap())
        .await
        .unwrap_err();
    assert!(matches!(error, DialError::Tls { .. }), "{error}");

    // The server rejects its certificate also if the client trusts the server's root, and one of
    // the same root for another cluster.
    let mixed =
        NodeIdentity::new(root().cert_pem(), stranger.cert_pem(), stranger.key_pem()).unwrap();
    refused_by_server(addr, lenient_client(&mixed)).await;
    let other = issue(
        &root(),
        "m9",
        CertRole::Manager,
        "c9",
        Validity::for_node(now),
    );
    refused_by_server(addr, lenient_client(&other)).await;
    let error = dial(addr, tls::client_config(&other).unwrap())
        .await
        .unwrap_err();
    assert!(
        matches!(error, DialError::Tls { .. }),
        "the client checks the cluster too: {error}"
    );
    assert_eq!(
        wait_for(&handle, |stats| stats.bad_handshake == 4)
            .await
            .accepted,
        0
    );
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn expired_and_future_certificates_are_rejected_on_both_sides_except_for_renewal() {
    let now = SystemTime::now();
    let past = Validity {
        not_before: now - 3 * HOUR,
        not_after: now - 2 * HOUR,
    };
    let future = Validity {
        not_before: now + 2 * HOUR,
        not_after: now + 3 * HOUR,
    };
    for (validity, reason) in [(past, "expired"), (future, "not valid yet")] {
        let invalid = issue(&root(), "m2", CertRole::Manager, "c1", validity);
        assert_eq!(invalid.subject().remaining(now), Duration::ZERO);
        let (addr, handle, server) = accept_one(&manager("m1")).await;
        refused_by_server(addr, tls::client_config(&invalid).unwrap()).await;
        assert_eq!(
            wait_for(&handle, |stats| stats.bad_handshake == 1)
                .await
                .accepted,
            0
        );
        let mut client = dial(addr, tls::client_config(&invalid).unwrap())
            .await
            .unwrap();
        let csr_pem = NodeKey::generate().unwrap().csr().unwrap();
        client
            .send(&Hello::RenewCertificate(RenewRequest { csr_pem }))
            .await
            .unwrap();
        assert_eq!(
            server.await.unwrap().connection.peer(),
            Some(invalid.subject())
        );

        let (addr, ..) = accept_one(&invalid).await;
        let error = dial(addr, tls::client_config(&worker("w1")).unwrap())
            .await
            .unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
        assert!(error.to_string().contains("the clocks differ"), "{error}");
    }
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn malformed_handshakes_are_counted_and_do_not_disturb_others() {
    let (addr, handle, server) = accept_one(&manager("m1")).await;
    let mut silent = TcpStream::connect(addr).await.unwrap();
    silent.write_all(&[22, 3, 1]).await.unwrap(); // an incomplete handshake
    for garbage in [
        &b"GET / HTTP/1.1\r\n\r\n"[..],
        &[0; 512],
        &[22, 3, 1, 0, 4, 1, 0, 0, 0],
        &[0xff; 40_000],
    ] {
        let mut tcp = TcpStream::connect(addr).await.unwrap();
        let _ = tcp.write_all(garbage).await;
        let _ = tcp.shutdown().await;
        let _ = tcp.read_to_end(&mut Vec::new()).await;
    }
    wait_for(&handle, |stats| stats.bad_handshake == 4).await;

    // A check whether the port is open is not counted.
    drop(TcpStream::connect(addr).await.unwrap());

    let anonymous = || tls::client_config_anonymous(root().cert_pem()).unwrap();
    let mut client = dial(addr, anonymous()).await.unwrap();
    client.send(&"no hello").await.unwrap();
    assert!(client.recv::<u8>(TIMEOUT).await.is_err());
    let mut client = dial(addr, anonymous()).await.unwrap();
    client
        .send_bytes(vec![b' '; Frames::MAX_UNAUTHENTICATED_LEN + 1].into())
        .await
        .unwrap();
    assert!(client.recv::<u8>(TIMEOUT).await.is_err());
    wait_for(&handle, |stats| stats.bad_hello == 2).await;

    let mut client = dial(addr, tls::client_config(&worker("w1")).unwrap())
        .await
        .unwrap();
    client.send(&Hello::Session).await.unwrap();
    let accepted = server.await.unwrap();
    assert!(accepted.connection.peer().is_some());
    assert_eq!(handle.stats().accepted, 1);
    assert_eq!(handle.stats().bad_handshake, 4);
    assert_eq!(
        handle.stats().timed_out,
        0,
        "the incomplete handshake has not timed out yet"
    );
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn an_incomplete_handshake_is_closed_after_five_seconds() {
    let (addr, handle, _server) = accept_one(&manager("m1")).await;
    let before = std::time::Instant::now();
    let mut silent = TcpStream::connect(addr).await.unwrap();
    silent.write_all(&[22, 3, 1]).await.unwrap();
    assert_eq!(
        silent.read(&mut [0; 16]).await.unwrap_or_default(),
        0,
        "closed by the server"
    );
    assert!(before.elapsed() >= Listener::HANDSHAKE_TIMEOUT);
    wait_for(&handle, |stats| stats.timed_out == 1).await;
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn idle_connections_do_not_block_the_port() {
    let (addr, handle, _server) = accept_one(&manager("m1")).await;
    let mut idle = Vec::new();
    for _ in 0..200 {
        idle.push(TcpStream::connect(addr).await.unwrap());
    }
    let before = std::time::Instant::now();
    let mut client = dial(addr, tls::client_config(&worker("w1")).unwrap())
        .await
        .unwrap();
    client.send(&Hello::Session).await.unwrap();
    wait_for(&handle, |stats| stats.accepted == 1).await;
    assert!(
        before.elapsed() < Listener::HANDSHAKE_TIMEOUT,
        "it did not wait for the others"
    );
    assert!(handle.stats().over_limit >= 200 - Listener::MAX_HANDSHAKES_PER_ADDRESS as u64);
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn connections_that_have_ended_do_not_displace_a_slow_handshake() {
    let (addr, handle, _server) = accept_one(&manager("m1")).await;
    let mut slow = dial(addr, tls::client_config(&worker("w1")).unwrap())
        .await
        .unwrap();

    for _ in 0..Listener::MAX_HANDSHAKES {
        let mut probe = TcpStream::connect(addr).await.unwrap();
        probe.shutdown().await.unwrap();
        probe.read_to_end(&mut Vec::new()).await.unwrap();
    }
    assert_eq!(handle.stats().over_limit, 0);

    slow.send(&Hello::Session).await.unwrap();
    wait_for(&handle, |stats| stats.accepted == 1).await;
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn many_clients_without_certificate_do_not_lock_out_peers() {
    let (addr, handle, mut listener) = listen(&manager("m1")).await;
    let accepting = tokio::spawn(async move {
        let mut kept = Vec::new();
        loop {
            let accepted = listener.accept().await;
            let is_peer = accepted.connection.peer().is_some();
            kept.push(accepted);
            if is_peer {
                return kept.len();
            }
        }
    });
    let mut clients = Vec::new();
    for _ in 0..Listener::MAX_UNAUTHENTICATED_PEERS + 3 {
        let anonymous = tls::client_config_anonymous(root().cert_pem()).unwrap();
        let mut client = dial(addr, anonymous).await.unwrap();
        client.send(&Hello::RootCa).await.unwrap();
        clients.push(client);
    }
    wait_for(&handle, |stats| stats.over_limit == 3).await;
    let mut client = dial(addr, tls::client_config(&worker("w1")).unwrap())
        .await
        .unwrap();
    client.send(&Hello::Session).await.unwrap();
    assert_eq!(
        accepting.await.unwrap(),
        Listener::MAX_UNAUTHENTICATED_PEERS + 1
    );
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_renewed_certificate_is_used_immediately() {
    let (addr, handle, _server) = accept_one(&manager("m1")).await;
    let config = tls::client_config(&worker("w1")).unwrap();
    assert_eq!(
        dial(addr, config.clone())
            .await
            .unwrap()
            .peer()
            .unwrap()
            .node_id,
        id("m1")
    );
    handle.set_config(tls::server_config(&manager("m2")).unwrap());
    assert_eq!(
        dial(addr, config).await.unwrap().peer().unwrap().node_id,
        id("m2")
    );
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn connection_errors_have_the_texts_of_go() {
    // The socket does not listen, and keeps others from taking the port.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let addr = socket.local_addr().unwrap();
    let error = dial(addr, tls::client_config(&worker("w1")).unwrap())
        .await
        .unwrap_err();
    assert_eq!(
        error.to_string(),
        format!("dial tcp {addr}: connect: connection refused")
    );
}
