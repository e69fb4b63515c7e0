//! Frames, and the first message of a connection.

use std::time::Duration;

use proptest::prelude::*;
use swarm_node::unstable::rpc::messages::{Hello, IssueReply, IssueRequest};
use swarm_node::unstable::rpc::{FrameError, Frames};
use tokio::io::AsyncWriteExt;

use super::support::TIMEOUT;

#[test]
#[tokio::main(flavor = "current_thread")]
async fn long_and_incomplete_frames_are_errors() {
    let (client, mut server) = tokio::io::duplex(1 << 20);
    let mut frames = Frames::new(client).reader;
    let waited = frames.recv::<u8>(Duration::from_millis(10)).await;
    assert!(
        matches!(waited, Err(FrameError::Timeout { .. })),
        "{waited:?}"
    );
    server.write_all(&[0, 0, 0, 3, b'1', b'2']).await.unwrap();
    let waited = frames.recv::<u8>(Duration::from_millis(10)).await;
    assert!(
        matches!(waited, Err(FrameError::Timeout { .. })),
        "an incomplete frame"
    );
    server.write_all(b"3").await.unwrap();
    assert_eq!(
        frames.recv::<u8>(TIMEOUT).await.unwrap(),
        123,
        "nothing was lost"
    );
    server.write_all(&[0, 0, 0, 1, b'{']).await.unwrap();
    assert!(matches!(
        frames.recv::<u8>(TIMEOUT).await,
        Err(FrameError::Malformed(_))
    ));
    server.write_all(&[0, 1, 0, 1]).await.unwrap();
    assert!(matches!(
        frames.recv::<u8>(TIMEOUT).await,
        Err(FrameError::TooLong { limit: 65_536 })
    ));
}

#[test]
fn the_first_frame_has_explicit_tags() {
    let json = |hello: &Hello| serde_json::to_string(hello).unwrap();
    assert_eq!(json(&Hello::RootCa), r#"{"hello":"root_ca"}"#);
    assert_eq!(json(&Hello::Raft), r#"{"hello":"raft"}"#);
    let request = IssueRequest {
        csr_pem: "C".into(),
        token: "T".into(),
        version: swarm_state::Version::unknown(),
        ..IssueRequest::default()
    };
    let hello = Hello::IssueCertificate(request);
    let expected = concat!(
        r#"{"hello":"issue_certificate","csr_pem":"C","token":"T","availability":"active","#,
        r#""networks":{"addresses":[],"gateway":null,"attached":[],"routed":[]},"#,
        r#""version":{"release":[0,0,0],"oldest":[0,0,0]}}"#,
    );
    assert_eq!(json(&hello), expected);
    assert!(
        !format!("{hello:?}").contains('T'),
        "the token is not printed: {hello:?}"
    );
    let later = r#"{"hello":"issue_certificate","csr_pem":"C","token":"T","availability":"active","networks":{"addresses":[],"attached":[],"routed":[]},"of_a_later_version":1}"#;
    assert!(serde_json::from_str::<Hello>(later).is_ok());
    assert_eq!(
        serde_json::to_string(&IssueReply::Refused {
            reason: "R".into(),
            cause: None
        })
        .unwrap(),
        r#"{"reply":"refused","reason":"R"}"#
    );
}

proptest! {
    #[test]
    fn parsing_first_frames_never_panics(bytes: Vec<u8>, json in "\\{\"hello\":\"(raft|root_ca|x)\"[\\PC]{0,40}\\}", deep in 0_usize..30_000) {
        for frame in [&bytes[..], json.as_bytes(), "[".repeat(deep).as_bytes()] {
            if let Ok(hello) = serde_json::from_slice::<Hello>(frame) {
                let again = serde_json::to_vec(&hello).unwrap();
                prop_assert!(serde_json::from_slice::<Hello>(&again).is_ok());
            }
        }
    }
}
