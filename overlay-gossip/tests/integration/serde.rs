//! The feature `serde`: values as JSON.

use overlay_gossip::serf::Tags;
use overlay_gossip::{Key, Member, MemberState, Metadata, NetworkId, NodeName, Phase, Record};
use serde_json::{from_value, json, to_value};

#[test]
fn members_records_and_keys_are_read_as_they_were_written() {
    let mut member = Member::new(
        NodeName::new("a").unwrap(),
        "10.0.0.1:7946".parse().unwrap(),
    );
    member.state = MemberState::Suspect;
    member.incarnation = 3;
    member.metadata = Metadata::new("db").unwrap();
    let value = to_value(&member).unwrap();
    assert_eq!(
        (&value["name"], &value["state"]),
        (&json!("a"), &json!("suspect"))
    );
    assert_eq!(from_value::<Member>(value).unwrap(), member);

    let mut record = Record::new(
        NetworkId::new("web").unwrap(),
        "endpoints",
        "task-1",
        member.name,
    );
    record.version = 7;
    record.phase = Phase::Draining;
    record.value = "10.0.9.2".into();
    let value = to_value(&record).unwrap();
    assert_eq!(value["phase"], "draining");
    assert_eq!(from_value::<Record>(value).unwrap(), record);

    let key = Key::new([7; 32]).unwrap();
    assert_eq!(to_value(&key).unwrap(), key.to_base64());
    assert_eq!(from_value::<Key>(json!(key.to_base64())).unwrap(), key);
}

#[test]
fn limits_are_checked() {
    assert!(from_value::<NodeName>(json!("")).is_err());
    assert!(from_value::<Key>(json!("c2hvcnQ=")).is_err());
    assert!(from_value::<Metadata>(json!(vec![0; 513])).is_err());
    assert!(from_value::<Tags>(json!({ "role": "x".repeat(600) })).is_err());
}
