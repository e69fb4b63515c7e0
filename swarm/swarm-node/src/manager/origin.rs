//! Proves that a manager has begun an epoch.

use std::net::SocketAddr;

use ring::hmac;
use swarm_state::{object::StoredCa, succession::Lineage};

use crate::epoch::{Origin, Statement};

pub(super) fn sign(lineage: &Lineage, manager: SocketAddr, ca: &StoredCa) -> Origin {
    let tag = hmac::sign(&key_of(ca), &message(lineage, manager));
    let proof = tag.as_ref().try_into().expect("SHA-256 has 32 bytes");
    Origin { manager, proof }
}

/// Returns who has begun the epoch, if they had the key of `ca` or, during a root rotation, of its successor.
pub(super) fn verify(statement: &Statement, ca: &StoredCa) -> Option<SocketAddr> {
    let origin = statement.origin?;
    let message = message(&statement.testimony.lineage, origin.manager);
    [ca, ca.issuer()]
        .iter()
        .any(|ca| hmac::verify(&key_of(ca), &message, &origin.proof).is_ok())
        .then_some(origin.manager)
}

fn key_of(ca: &StoredCa) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, ca.key.as_bytes())
}

fn message(lineage: &Lineage, manager: SocketAddr) -> Vec<u8> {
    serde_json::to_vec(&(lineage, manager)).expect("a lineage contains no map")
}

#[cfg(test)]
mod tests {
    use swarm_state::{object::Epoch, succession::Takeover};

    use super::*;

    #[test]
    fn a_worker_can_neither_invent_a_recovery_nor_turn_it_into_a_replacement() {
        let [ours, theirs] = ["ours", "theirs"].map(|key| StoredCa {
            key: key.to_owned(),
            ..StoredCa::default()
        });
        let manager = "192.0.2.1:2377".parse().unwrap();
        let lineage =
            Lineage::default().followed_by(Epoch::from_random([1; 8]), Takeover::Restored);

        let mut statement = Statement::default();
        assert_eq!(verify(&statement, &ours), None);
        statement.origin = Some(sign(&lineage, manager, &ours));
        statement.testimony.lineage = lineage;
        assert_eq!(verify(&statement, &ours), Some(manager));
        assert_eq!(verify(&statement, &theirs), None);

        statement
            .testimony
            .lineage
            .add(Epoch::default(), Takeover::Replaced);
        assert_eq!(verify(&statement, &ours), None);
    }
}
