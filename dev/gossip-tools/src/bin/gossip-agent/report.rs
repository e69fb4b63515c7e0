//! Prints events and replies to commands as lines of JSON.
#![expect(clippy::disallowed_methods, reason = "events have the real time")]

use std::time::SystemTime;

use overlay_gossip::serf::Tags;
use overlay_gossip::{Event, Member, NetworkId, TableSnapshot, serf};
use serde_json::{Map, Value, json};

pub(crate) fn print_event(event: &Event) {
    print_line(event_to_json(event));
}

pub(crate) fn print_members(members: &[Member]) {
    let members: Vec<Value> = members
        .iter()
        .map(|member| {
            let tags: Map<String, Value> = Tags::parse(&member.metadata)
                .iter()
                .map(|(key, value)| (key.to_owned(), value.into()))
                .collect();
            json!({
                "name": member.name.as_str(), "addr": member.addr.to_string(), "state": member.state.to_string(),
                "incarnation": member.incarnation, "tags": tags })
        })
        .collect();
    print_line(json!({ "event": "members", "members": members }));
}

pub(crate) fn print_records(network: &NetworkId, table: &str, records: &TableSnapshot) {
    let records: Vec<Value> = records
        .iter()
        .map(|record| {
            json!({
                "key": record.key, "owner": record.owner.as_str(), "phase": record.phase.to_string(),
                "version": record.version, "value": String::from_utf8_lossy(&record.value),
                "stale": record.stale })
        })
        .collect();
    print_line(
        json!({ "event": "records", "network": network.as_str(), "table": table, "records": records }),
    );
}

#[allow(
    clippy::wildcard_enum_match_arm,
    reason = "other events are printed as text"
)]
fn event_to_json(event: &Event) -> Value {
    match event {
        Event::MemberUp { name, addr } => {
            json!({ "event": "member-join", "name": name.as_str(), "addr": addr.to_string() })
        }
        Event::MemberUpdated { name, addr } => {
            json!({ "event": "member-update", "name": name.as_str(), "addr": addr.to_string() })
        }
        Event::AddrChanged {
            name,
            old_addr,
            addr,
        } => json!({
            "event": "addr-changed", "name": name.as_str(), "was": old_addr.to_string(), "addr": addr.to_string() }),
        Event::MemberSuspect { name, by } => {
            json!({ "event": "suspect", "name": name.as_str(), "by": by.as_str() })
        }
        Event::SuspicionRefuted { name } => json!({ "event": "refuted", "name": name.as_str() }),
        Event::MemberDead { name, evidence } => {
            json!({ "event": "member-failed", "name": name.as_str(), "evidence": format!("{evidence:?}") })
        }
        Event::MemberLeft { name } => json!({ "event": "member-leave", "name": name.as_str() }),
        Event::Serf(serf::Event::User(event)) => json!({
            "event": "user", "name": event.name, "payload": String::from_utf8_lossy(&event.payload),
            "ltime": event.ltime }),
        Event::Joined { peer, members } => {
            json!({ "event": "joined", "peer": peer.to_string(), "members": members })
        }
        Event::JoinFailed { peer, error } => {
            let why = error.to_string();
            let error = format!("{error:?}");
            json!({ "event": "join-failed", "peer": peer.to_string(), "failure": error, "why": why })
        }
        Event::SelfSuspected { by, incarnation } => {
            json!({ "event": "accused", "by": by.as_str(), "incarnation": incarnation })
        }
        Event::UdpBlocked { name } => json!({ "event": "udp-blocked", "name": name.as_str() }),
        Event::NameConflict {
            name,
            known,
            claimed,
        } => json!({
            "event": "name-conflict", "name": name.as_str(), "known": known.to_string(),
            "claimed": claimed.to_string() }),
        Event::Left => json!({ "event": "left" }),
        other => json!({ "event": "other", "text": format!("{other:?}") }),
    }
}

fn print_line(mut fields: Value) {
    let now = SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default();
    if let Some(fields) = fields.as_object_mut() {
        let now = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
        fields.insert("t_ms".into(), now.into());
    }
    println!("{fields}");
}
