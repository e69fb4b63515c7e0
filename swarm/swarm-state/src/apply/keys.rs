//! Creates and rotates the keys for encrypted networks and for gossip.

use std::time::Duration;

use super::not_found;
use crate::object::{
    Cipher, DataPlaneMode, GossipKey, KeyBytes, KeyRotation, KeyRotationStep, NetworkKeys,
};
use crate::spec::NetworkSpec;
use crate::{
    Change, NetworkId, ObjectKind, ReplyValue, RequestError, RequestErrorKind, State, Timestamp,
};

impl State {
    /// Starts a rotation by installing a new key. If one is already waiting to be used, only the grace
    /// period changes.
    pub(super) fn rotate_keys(
        &mut self,
        changes: &mut Vec<Change>,
        id: NetworkId,
        grace: Option<Duration>,
        random: Option<&KeyBytes>,
    ) -> Result<ReplyValue, RequestError> {
        let network = self
            .networks
            .get_mut(&id)
            .ok_or_else(|| not_found(ObjectKind::Network, id))?;
        let name = network.spec.name.clone();
        let Some(keys) = &mut network.keys else {
            let text = format!("network {name} is not encrypted");
            return Err(
                RequestError::new(RequestErrorKind::FailedPrecondition, text).for_docker(format!(
                    "network {name} is not encrypted: it was created without --opt encrypted"
                )),
            );
        };

        let grace = grace.unwrap_or(KeyRotation::DEFAULT_GRACE);
        if grace > KeyRotation::MAX_GRACE {
            let text = format!(
                "a grace of {} s is too long: use at most 24 h",
                grace.as_secs()
            );
            return Err(RequestError::new(RequestErrorKind::InvalidArgument, text));
        }

        if keys.rotation.step != KeyRotationStep::Installed {
            let random = random.ok_or_else(no_random_bytes)?;
            keys.keyring.install(random).ok_or_else(no_random_bytes)?;
        }
        keys.rotation.start(self.now, grace);

        network.meta.update(self.index, self.now, self.leader_clock);
        changes.push(Change::updated(ObjectKind::Network, id, &name));
        Ok(ReplyValue::Done)
    }

    /// Takes the next step of a network's key rotation, unless one was taken after `since`.
    pub(super) fn step_network_keys(
        &mut self,
        changes: &mut Vec<Change>,
        id: NetworkId,
        since: Timestamp,
        random: Option<&KeyBytes>,
    ) -> bool {
        let Some(network) = self.networks.get_mut(&id) else {
            return false;
        };
        let Some(keys) = &mut network.keys else {
            return false;
        };
        if !is_due(keys.rotation, since, self.now) {
            return false;
        }

        // A key is installed, used and retired in separate steps, so that every node has time to receive it
        // before anyone encrypts with it. Work on a copy, because without random bytes the step is skipped
        // and must change nothing.
        let mut keyring = keys.keyring.clone();
        match keys.rotation.step {
            KeyRotationStep::Idle => {}
            KeyRotationStep::Installed => keyring.use_newest(),
            KeyRotationStep::Used => keyring.retire_others(),
        }
        if keys.rotation.installs_next() {
            let installed = random.and_then(|random| keyring.install(random));
            if installed.is_none() {
                return false;
            }
        }

        *keys = NetworkKeys {
            keyring,
            rotation: keys.rotation.next(self.now),
        };
        network.meta.update(self.index, self.now, self.leader_clock);
        changes.push(Change::updated(ObjectKind::Network, id, &network.spec.name));
        true
    }

    /// Takes the next step of gossip key rotation, unless one was taken after `since`. The cluster's
    /// version is left alone, so that concurrent user updates don't fail as out of sequence.
    pub(super) fn step_gossip_keys(&mut self, since: Timestamp, random: Option<&KeyBytes>) -> bool {
        let Some(cluster) = &mut self.cluster else {
            return false;
        };
        let keys = &mut cluster.gossip_keys;
        let rotation = self.gossip_rotation;
        if keys.is_empty() || !is_due(rotation, since, self.now) {
            return false;
        }

        // Get the new key first, because a step that is skipped must change nothing.
        let mut new_key = None;
        if rotation.installs_next() {
            let Some(bytes) = random.and_then(|random| random.0.first_chunk()) else {
                return false;
            };
            new_key = Some(GossipKey(*bytes));
        }

        match rotation.step {
            KeyRotationStep::Idle => {}
            KeyRotationStep::Installed => {
                // Move the new key from the end to the front, where it becomes active. The previous one
                // is still accepted.
                keys.rotate_right(1);
                keys.truncate(2);
            }
            KeyRotationStep::Used => keys.truncate(1),
        }
        keys.extend(new_key);

        self.gossip_rotation = rotation.next(self.now);
        true
    }

    /// Replaces all keys, since a removed node knows them.
    pub(super) fn revoke_keys(&mut self) {
        self.gossip_rotation.revoke(self.now);
        for network in self.networks.values_mut() {
            if let Some(keys) = &mut network.keys {
                keys.rotation.revoke(self.now);
            }
        }
    }
}

/// The data plane and the cipher that the options of a network ask for.
pub(super) fn data_plane_and_cipher(
    spec: &NetworkSpec,
) -> Result<(DataPlaneMode, Option<Cipher>), RequestError> {
    let data_plane = match spec.options.get("plane") {
        None => DataPlaneMode::default(),
        Some(name) => name.parse().map_err(|_| {
            invalid_option(format!("invalid plane {name:?}: use auto, kernel or user"))
        })?,
    };

    // As in Docker, any value enables encryption, even `false`.
    let cipher = spec
        .options
        .get("encrypted")
        .map(|name| name.parse::<Cipher>().unwrap_or_default());

    if data_plane == DataPlaneMode::Kernel && cipher.is_some() {
        let problem = "encrypted networks need the user-space data plane";
        return Err(invalid_option(problem).for_docker(format!(
            "{problem}: leave out --opt plane=kernel, or --opt encrypted"
        )));
    }
    Ok((data_plane, cipher))
}

/// A warning if the option `encrypted` has a value that does not select a cipher.
pub(super) fn encryption_warning(spec: &NetworkSpec) -> Option<String> {
    let value = spec.options.get("encrypted")?;
    if matches!(value.as_str(), "true" | "1") || value.parse::<Cipher>().is_ok() {
        return None;
    }

    let cipher = Cipher::default();
    Some(format!(
        "option encrypted={value}: any value encrypts the network, this one with {cipher}"
    ))
}

fn invalid_option(text: impl Into<String>) -> RequestError {
    RequestError::new(RequestErrorKind::InvalidArgument, text)
}

/// The keys of a new network.
pub(super) fn new_keys(
    cipher: Cipher,
    random: Option<&KeyBytes>,
    now: Timestamp,
) -> Result<NetworkKeys, RequestError> {
    random
        .and_then(|random| NetworkKeys::new(cipher, random, now))
        .ok_or_else(no_random_bytes)
}

fn is_due(rotation: KeyRotation, since: Timestamp, now: Timestamp) -> bool {
    rotation.since == since && rotation.due <= now
}

pub(super) fn no_random_bytes() -> RequestError {
    let text = "the command contains no random bytes for the new key";
    RequestError::new(RequestErrorKind::Internal, text)
}
