//! Every kind of message that a manager reads on its port, and who is served.

use serde_json::{Value, json};
use swarm_state::{NodeId, Version, object::HostNetworks};

use self::Sender::{
    DemotedManager, Manager, RemovedWorker, Stranger, TokenHolder, UnknownManager, Worker,
};
use super::peer::Peer;
use crate::rpc::{
    LogOptions,
    control::ControlRequest,
    logs::LogRequest,
    messages::Hello,
    session::{Request, WorkerMessage},
};

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Sender {
    Stranger,
    TokenHolder,
    Worker,
    RemovedWorker,
    /// Presents the certificate that it had as a manager.
    DemotedManager,
    /// Has joined after the backup that was restored.
    UnknownManager,
    Manager,
}

#[derive(Debug)]
pub(super) struct Row {
    pub(super) senders: &'static [Sender],
    pub(super) hello: Value,
    pub(super) messages: Vec<Value>,
    pub(super) evidence: Evidence,
}

/// What shows that a peer is served.
#[derive(Clone, Copy, Debug)]
pub(super) enum Evidence {
    /// A welcome without a refusal.
    Welcome,
    /// Anything after the welcome.
    Reply,
    /// A reply that has this JSON pointer.
    Field(&'static str),
    StaysOpen,
}

const ANYONE: &[Sender] = &[
    Stranger,
    TokenHolder,
    Worker,
    RemovedWorker,
    DemotedManager,
    UnknownManager,
    Manager,
];
const WITH_TOKEN: &[Sender] = ANYONE.split_at(1).1;
const NOT_REMOVED: &[Sender] = &[Worker, DemotedManager, UnknownManager, Manager];
const MEMBERS: &[Sender] = &[Worker, DemotedManager, Manager];
const MANAGERS: &[Sender] = &[Manager];
const NOBODY: &[Sender] = &[];

/// Lists samples of an enum, each with a value. This does not compile unless the patterns cover the enum, and
/// panics unless each sample matches its pattern.
macro_rules! table {
    ($type:ty: $($kind:pat, $sample:tt => $value:expr;)*) => {{
        #[allow(unreachable_patterns, reason = "a kind can have several rows")]
        let _ = |message: $type| match message { $($kind => {})* };

        [$({
            let sample = json!($sample);
            let parsed: $type = serde_json::from_value(sample.clone()).unwrap();
            assert!(matches!(parsed, $kind), "{sample}");
            (sample, $value)
        }),*]
    }};
}

pub(super) fn rows(peer: &Peer) -> Vec<Row> {
    let mut rows = session_messages(peer);
    rows.extend(manager_requests());
    rows.extend(hellos(peer));
    rows
}

/// The last two rows change the sender's membership.
fn hellos(peer: &Peer) -> Vec<Row> {
    use Evidence::{Field, Reply, StaysOpen, Welcome};

    let csr = peer.key.csr().unwrap();
    let join = |id: Option<NodeId>| {
        json!({
            "hello": "issue_certificate", "csr_pem": csr, "token": peer.token, "returning": id,
            "availability": "active", "networks": HostNetworks::default(), "version": Version::current(),
        })
    };
    let unknown = NodeId::from_random([9; 16]);
    let register = || Some(peer.registration());
    let running = json!({"running": {"services": {}, "attachments": [], "subnets": {}}});
    let (certificate, assignment) = (Field("/cert_pem"), Field("/assignment"));

    let table = table! { Hello:
        Hello::RootCa, {"hello": "root_ca"} => (ANYONE, None, Reply);
        Hello::Locate, {"hello": "locate"} => (ANYONE, None, Reply);
        Hello::IssueCertificate(_), (join(None)) => (WITH_TOKEN, None, certificate);
        Hello::IssueCertificate(_), (join(Some(unknown))) => (NOBODY, None, certificate);
        Hello::IssueCertificate(_), (join(Some(peer.manager_id))) => (NOBODY, None, certificate);
        Hello::RenewCertificate(_), {"hello": "renew_certificate", "csr_pem": csr} => (MEMBERS, None, certificate);
        Hello::Greet, {"hello": "greet"} => (NOT_REMOVED, None, Welcome);
        Hello::Duplicate, {"hello": "duplicate"} => (MEMBERS, None, Welcome);
        Hello::Return, {"hello": "return"} => (MEMBERS, Some(running), Reply);
        Hello::Session, {"hello": "session"} => (MEMBERS, register(), assignment);
        Hello::RelayedSession, {"hello": "relayed_session"} => (MEMBERS, register(), assignment);
        Hello::SessionOf { .. }, {"hello": "session_of", "node": peer.id} => (MANAGERS, register(), assignment);
        Hello::SessionOf { .. }, {"hello": "session_of", "node": unknown} => (NOBODY, register(), Reply);
        Hello::Control, {"hello": "control"} => (MANAGERS, None, Welcome);
        Hello::Logs, {"hello": "logs"} => (MANAGERS, None, Welcome);
        // Only such a manager's messages can tell us that our own log is out of date.
        Hello::Raft, {"hello": "raft"} => (&[Manager, UnknownManager][..], Some(json!("?")), StaysOpen);
        Hello::IssueCertificate(_), (join(Some(peer.id))) => (NOT_REMOVED, None, certificate);
        Hello::Withdraw, {"hello": "withdraw"} => (NOT_REMOVED, None, Reply);
    };

    let rows = table.map(|(hello, (senders, message, evidence))| Row {
        senders,
        hello,
        messages: Vec::from_iter(message),
        evidence,
    });
    rows.into()
}

fn session_messages(peer: &Peer) -> Vec<Row> {
    let messages = table! { WorkerMessage:
        WorkerMessage::Register { .. }, (peer.registration()) => MEMBERS;
        WorkerMessage::Routes(_), {"routes": HostNetworks::default()} => MEMBERS;
        WorkerMessage::Findings(_), {"findings": ""} => MEMBERS;
        WorkerMessage::Released { .. }, {"released": {"release_seq": 1}} => MEMBERS;
        WorkerMessage::Statuses(_), {"statuses": []} => MEMBERS;
        WorkerMessage::Request(_), {"request": "time"} => MEMBERS;
        WorkerMessage::Heartbeat, "heartbeat" => MEMBERS;
        WorkerMessage::FollowStore { .. }, {"follow_store": {}} => MEMBERS;
        WorkerMessage::FollowCatalog { .. }, {"follow_catalog": {"subscription": 1}} => MEMBERS;
        WorkerMessage::Restarting, "restarting" => MEMBERS;
        WorkerMessage::Logs(_), {"logs": {"request": 1, "items": [], "is_last": true}} => MEMBERS;
        WorkerMessage::Answer { .. }, {"answer": {"request": 1, "answer": {"connections": []}}} => MEMBERS;
    };
    let write = json!({"sequence": {"run": 1, "number": 1}, "batch": {"writes": {}}});
    let requests = table! { Request:
        Request::FindNetwork(_), {"find_network": "app"} => MEMBERS;
        Request::FindService(_), {"find_service": "web"} => MEMBERS;
        Request::Catalog, "catalog" => MEMBERS;
        Request::FindObsoleteImages(_), {"find_obsolete_images": []} => MEMBERS;
        Request::FindDeletedTasks(_), {"find_deleted_tasks": []} => MEMBERS;
        Request::Time, "time" => MEMBERS;
        Request::UpdateAttachments { .. }, {"update_attachments": {"detach": [], "attach": []}} => MEMBERS;
        Request::Reserve { .. }, {"reserve": {"dormant": [], "spares": []}} => MEMBERS;
        Request::ReportAttachments(_), {"report_attachments": []} => MEMBERS;
        Request::StartAgain(_), {"start_again": peer.id} => MEMBERS;
        Request::SyncStore, "sync_store" => MEMBERS;
        Request::WriteStore { .. }, {"write_store": write} => MEMBERS;
        Request::Diagnose, "diagnose" => MEMBERS;
    };

    // Most messages have no reply, so a request after them shows that the session has gone on.
    let requests = requests.map(|(request, senders)| (json!({"request": request}), senders));
    let rows = messages
        .into_iter()
        .chain(requests)
        .map(|(message, senders)| Row {
            senders,
            hello: json!({"hello": "session"}),
            messages: vec![peer.registration(), message, json!({"request": "time"})],
            evidence: Evidence::Field("/response"),
        });
    rows.collect()
}

fn manager_requests() -> Vec<Row> {
    let node = NodeId::from_random([9; 16]);
    let control = table! { ControlRequest:
        ControlRequest::JoinRaft { .. }, {"join_raft": {"node": node, "raft_id": 9, "addr": "127.0.0.1:1"}} => MANAGERS;
        ControlRequest::LeaveRaft { .. }, {"leave_raft": {"node": node}} => MANAGERS;
        ControlRequest::AskNodes { .. }, {"ask_nodes": {"nodes": [], "question": "report"}} => MANAGERS;
    };
    let start = |request| json!({"start": {"request": request, "tasks": [], "options": LogOptions::default()}});
    let logs = table! { LogRequest:
        LogRequest::Start { .. }, (start(1)) => MANAGERS;
        LogRequest::Credit { .. }, {"credit": {"request": 1}} => MANAGERS;
        LogRequest::Stop { .. }, {"stop": {"request": 1}} => MANAGERS;
    };

    let row = |hello, messages, senders| Row {
        senders,
        hello: json!({"hello": hello}),
        messages,
        evidence: Evidence::Reply,
    };
    let control = control.map(|(request, senders)| row("control", vec![request], senders));
    let logs = logs.map(|(request, senders)| row("logs", vec![request, start(2)], senders));
    control.into_iter().chain(logs).collect()
}
