//! A client of the manager port that carries on after a refusal, as an attacker would.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use rustls::ClientConfig;
use serde_json::{Value, json};
use swarm_state::{NodeId, Version};

use super::{
    Node, TIMEOUT, address,
    table::{Evidence, Row, Sender},
};
use crate::{
    model::Role,
    rpc::{Connection, FrameError},
    security::{CertRole, NodeIdentity, NodeKey, tls},
};

pub(super) struct Peer {
    sender: Sender,
    /// Made up if it has no certificate.
    pub(super) id: NodeId,
    addr: IpAddr,
    pub(super) manager_id: NodeId,
    manager: SocketAddr,
    /// Everyone but the stranger has the worker token.
    pub(super) token: String,
    pub(super) key: NodeKey,
    pub(super) greeting: Value,
    config: Arc<ClientConfig>,
}

impl Peer {
    pub(super) async fn new(
        manager: &Node,
        sender: Sender,
        identity: Option<NodeIdentity>,
    ) -> Self {
        let own = manager.raw.active().unwrap().credentials();
        let (id, config) = match &identity {
            Some(identity) => (identity.subject().node_id, tls::client_config(identity)),
            None => (
                NodeId::from_random([7; 16]),
                tls::client_config_anonymous(own.identity.ca_pem()),
            ),
        };
        let token = if sender == Sender::Stranger {
            format!("SWMTKN-1-{:050}-{:025}", 1, 2)
        } else {
            manager
                .cluster()
                .ticket(Role::Worker)
                .await
                .unwrap()
                .token
                .to_string()
        };

        let recorded = manager
            .raw
            .read(|state| state.node(id)?.status.addr)
            .unwrap();
        let addr = recorded.unwrap_or([127, 0, 0, 1].into());
        Self {
            sender,
            id,
            addr,
            manager_id: own.identity.subject().node_id,
            manager: address(manager),
            token,
            key: NodeKey::generate().unwrap(),
            greeting: json!({
                "statement": own.epochs.statement(),
                "addr": SocketAddr::new(addr, 1),
                "version": Version::current(),
            }),
            config: config.unwrap(),
        }
    }

    pub(super) fn registration(&self) -> Value {
        let hostname = format!("{:?}", self.sender);
        json!({"register": {"description": {"Hostname": hostname}, "addr": self.addr}})
    }

    pub(super) async fn is_served(&self, row: &Row) -> bool {
        let exchange = |pointer| self.exchange(row.hello.clone(), &row.messages, pointer);
        match row.evidence {
            Evidence::Welcome => exchange("/refusal").await == Some(Value::Null),
            Evidence::Reply => exchange("").await.is_some(),
            Evidence::Field(pointer) => exchange(pointer).await.is_some(),
            Evidence::StaysOpen => {
                // A slow machine must not make a connection that is about to be closed look open.
                let limit = if row.senders.contains(&self.sender) {
                    Duration::from_millis(500)
                } else {
                    TIMEOUT / 2
                };
                let mut connection = self.send(row.hello.clone(), &row.messages).await;
                loop {
                    if let Err(error) = connection.recv_bytes(limit).await {
                        return matches!(error, FrameError::Timeout { .. });
                    }
                }
            }
        }
    }

    /// Returns this part of the first reply that has it, or `None` if the manager closes the connection first.
    pub(super) async fn exchange(
        &self,
        hello: Value,
        messages: &[Value],
        pointer: &str,
    ) -> Option<Value> {
        let mut connection = self.send(hello, messages).await;
        loop {
            let reply: Value = match connection.recv(TIMEOUT).await {
                Ok(reply) => reply,
                Err(FrameError::Timeout { .. }) => {
                    panic!("the connection is neither served nor closed")
                }
                Err(_) => return None,
            };
            self.assert_no_gain(&reply);

            let is_welcome = reply.get("refusal").is_some();
            if is_welcome == (pointer == "/refusal")
                && let Some(part) = reply.pointer(pointer)
            {
                return Some(part.clone());
            }

            if let Some(request) = reply.pointer("/question/request") {
                let answer = json!({"answer": {"request": request, "answer": {"connections": []}}});
                let _ = connection.send(&answer).await;
            } else if reply == "heartbeat" || reply == "store_behind" {
                let _ = connection.send("heartbeat").await;
            }
        }
    }

    pub(super) async fn send(&self, mut hello: Value, messages: &[Value]) -> Connection {
        let config = Arc::clone(&self.config);
        let mut connection = Connection::dial(self.manager, config, tls::SERVER_NAME, TIMEOUT)
            .await
            .unwrap();

        hello["greeting"] = self.greeting.clone();
        for message in std::iter::once(&hello).chain(messages) {
            let _ = connection.send(message).await; // the manager may have closed it already
        }
        connection
    }

    fn assert_no_gain(&self, reply: &Value) {
        let text = reply.to_string();
        assert!(
            !text.contains("PRIVATE KEY") && !text.contains("SWMTKN"),
            "{text}"
        );

        if self.sender != Sender::Manager
            && let (Some(ca), Some(certificate)) =
                (reply["ca_pem"].as_str(), reply["cert_pem"].as_str())
        {
            let issued = NodeIdentity::new(ca, certificate, self.key.pem()).unwrap();
            assert_eq!(issued.subject().role, CertRole::Worker, "{:?}", self.sender);
        }
    }
}
