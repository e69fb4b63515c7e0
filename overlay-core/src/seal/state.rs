use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::derive::{DatagramKey, PreparedKey, SenderAddr};
use super::header::Header;
use super::key::{KeyError, KeyId, SealKey, Session, SessionError};
use super::senders::{Datagram, Senders};
use super::stats::{OpenError, SealStats};
use crate::Vni;

/// Encrypts and decrypts the datagrams of one node, for all of its encrypted networks.
///
/// See the [module](super) for an example.
#[derive(Debug)]
pub struct Seal {
    local: SenderAddr,
    session: Session,
    networks: BTreeMap<Vni, NetworkKeys>,
    senders: Senders,
    stats: SealStats,
}

/// The frame of an authentic datagram, decrypted by [`Seal::open`].
#[derive(Debug)]
pub struct OpenedFrame<'p> {
    vni: Vni,
    frame: &'p mut [u8],
}

/// Why a frame could not be encrypted. The caller must drop it.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum SealError {
    /// The network has no keys.
    #[error("network {vni} has no active key")]
    NoKey { vni: Vni },
    /// The buffer has no room for the header and tag.
    #[error("a buffer of {len} bytes is too short for a header of 24 bytes and a tag of 16")]
    BufferTooShort { len: usize },
    /// The frame is longer than the cipher allows.
    #[error("a buffer of {len} bytes is too long for the cipher")]
    FrameTooLong { len: usize },
    /// The session has run out of counters. Start a new one with [`Seal::set_session`].
    #[error("network {vni} has exhausted this session's counter; start a new session")]
    CountersExhausted { vni: Vni },
}

/// A network's keys and send counter. The entry outlives its keys, because resetting the counter
/// within a session would reuse nonces.
#[derive(Debug, Default)]
struct NetworkKeys {
    keys: BTreeMap<KeyId, PreparedKey>,
    active: Option<KeyId>,
    /// Derived from the active key when it is first needed.
    datagram_key: Option<DatagramKey>,
    /// The counter of the last sent datagram.
    counter: u64,
}

impl Seal {
    /// Length of the header in front of the encrypted frame.
    pub const HEADER_LEN: usize = Header::LEN;
    /// Length of the authentication tag that follows the encrypted frame.
    pub const TAG_LEN: usize = 16;
    /// The extra bytes in an encrypted datagram compared with plain VXLAN.
    pub const OVERHEAD: u16 = 32;

    /// Starts `session` with no networks configured.
    ///
    /// `local` is this node's source address as receivers see it, since they derive keys from it.
    /// Behind 1:1 NAT, pass the public address.
    #[must_use]
    pub fn new(local: IpAddr, session: Session) -> Self {
        Self {
            local: SenderAddr::new(local),
            session,
            networks: BTreeMap::new(),
            senders: Senders::default(),
            stats: SealStats::default(),
        }
    }

    /// Sets all keys of a network. Datagrams are encrypted with `active`, and decrypted with any of
    /// `keys`.
    ///
    /// To rotate a key without losing packets, add the new key on all nodes, then make it active on
    /// all nodes, and finally remove the old one. Never bring back a removed key, because old
    /// datagrams could then be replayed.
    ///
    /// # Errors
    /// [`KeyError::UnknownKey`] if `active` is not in `keys`, or [`KeyError::UnspecifiedAddress`].
    /// The existing keys are unchanged.
    pub fn set_keys(
        &mut self,
        vni: Vni,
        active: KeyId,
        keys: &BTreeMap<KeyId, SealKey>,
    ) -> Result<(), KeyError> {
        if self.local.is_unspecified() {
            return Err(KeyError::UnspecifiedAddress);
        }
        if !keys.contains_key(&active) {
            return Err(KeyError::UnknownKey { vni, id: active });
        }

        // If an id now refers to different key material, remove the old key and add the new one.
        let network = self.networks.entry(vni).or_default();
        let mut removed = BTreeSet::new();
        network.keys.retain(|id, old| {
            let stays = keys.get(id).is_some_and(|key| old.is(key));
            if !stays {
                removed.insert(*id);
            }
            stays
        });
        for (id, key) in keys {
            network
                .keys
                .entry(*id)
                .or_insert_with(|| PreparedKey::new(key));
        }

        // The cached datagram key was derived from the previously active key.
        if network.active != Some(active) || removed.contains(&active) {
            network.active = Some(active);
            network.datagram_key = None;
        }

        // After `remove_network`, senders can remain under keys that the network no longer has.
        self.senders
            .remove_keys(vni, |id| removed.contains(&id) || !keys.contains_key(&id));
        Ok(())
    }

    /// Removes a network's keys. It is safe to set the same keys again later, because the send and
    /// receive counters are kept.
    pub fn remove_network(&mut self, vni: Vni) {
        if let Some(network) = self.networks.get_mut(&vni) {
            *network = NetworkKeys {
                counter: network.counter,
                ..NetworkKeys::default()
            };
            self.senders.deactivate(vni);
        }
    }

    /// Begins a new session.
    ///
    /// Call this after a virtual machine is restored from a memory snapshot. Otherwise it would
    /// reuse nonces, and receivers would drop its datagrams as replays.
    ///
    /// # Errors
    /// [`SessionError`] if `session` is not newer than the current one, which stays in use.
    pub fn set_session(&mut self, session: Session) -> Result<(), SessionError> {
        if session <= self.session {
            return Err(SessionError {
                session,
                current: self.session,
            });
        }

        // A new session derives new keys, so counters can safely restart and we no longer need to
        // remember them for removed networks.
        self.session = session;
        self.networks.retain(|_, network| !network.keys.is_empty());
        for network in self.networks.values_mut() {
            network.datagram_key = None;
            network.counter = 0;
        }
        Ok(())
    }

    /// Replaces the address that was given to [`new`](Self::new).
    pub fn set_sender(&mut self, addr: IpAddr) {
        self.local = SenderAddr::new(addr);

        // Keep the counters running, so that switching back to a previous address cannot reuse a
        // nonce.
        for network in self.networks.values_mut() {
            network.datagram_key = None;
        }
    }

    /// Encrypts a frame in place.
    ///
    /// `buffer` must hold [`HEADER_LEN`](Self::HEADER_LEN) spare bytes, the frame, and
    /// [`TAG_LEN`](Self::TAG_LEN) spare bytes. On success it contains the UDP payload to send.
    ///
    /// # Errors
    /// [`SealError`]; the buffer must not be sent.
    #[inline]
    pub fn seal(&mut self, vni: Vni, buffer: &mut [u8]) -> Result<(), SealError> {
        let result = match self.networks.get_mut(&vni) {
            Some(network) => network.seal(vni, self.local, self.session, buffer),
            None => Err(SealError::NoKey { vni }),
        };

        match result {
            Ok(()) => self.stats.sealed += 1,
            Err(_) => self.stats.not_sealed += 1,
        }
        result
    }

    /// Authenticates and decrypts the payload of a datagram in place. `from` is the source address
    /// of the datagram.
    ///
    /// # Errors
    /// [`OpenError`] if the datagram must be dropped. The drop has already been counted.
    #[inline]
    pub fn open<'p>(
        &mut self,
        from: IpAddr,
        payload: &'p mut [u8],
    ) -> Result<OpenedFrame<'p>, OpenError> {
        let result = self.try_open(from, payload);
        match &result {
            Ok(_) => self.stats.opened += 1,
            Err(reason) => self.stats.count_drop(*reason),
        }
        result
    }

    /// Whether a payload is encrypted and needs [`open`](Self::open), as opposed to plain VXLAN.
    #[inline]
    #[must_use]
    pub fn is_encrypted(payload: &[u8]) -> bool {
        Header::is_encrypted(payload)
    }

    /// Returns the cumulative counters.
    #[must_use]
    pub const fn stats(&self) -> &SealStats {
        &self.stats
    }

    /// The current session.
    #[must_use]
    pub const fn session(&self) -> Session {
        self.session
    }

    fn try_open<'p>(
        &mut self,
        from: IpAddr,
        payload: &'p mut [u8],
    ) -> Result<OpenedFrame<'p>, OpenError> {
        if payload.is_empty() {
            return Err(OpenError::Truncated);
        }
        if !Self::is_encrypted(payload) {
            return Err(OpenError::NotEncrypted);
        }

        let Some((header_bytes, body)) = payload.split_first_chunk_mut() else {
            return Err(OpenError::Truncated);
        };
        if body.len() < Self::TAG_LEN {
            return Err(OpenError::Truncated);
        }

        let header = Header::parse(header_bytes)?;
        let datagram = Datagram {
            sender: SenderAddr::new(from),
            header,
            header_bytes: *header_bytes,
            body,
        };
        let frame = self
            .senders
            .open(|| find_key(&self.networks, &header), datagram)?;
        Ok(OpenedFrame {
            vni: header.vni,
            frame,
        })
    }
}

impl<'p> OpenedFrame<'p> {
    /// The network of the frame.
    #[must_use]
    pub const fn vni(&self) -> Vni {
        self.vni
    }

    /// The inner Ethernet frame, not parsed.
    #[must_use]
    pub const fn frame(&self) -> &[u8] {
        self.frame
    }

    /// The inner Ethernet frame, in the buffer of the datagram.
    #[must_use]
    pub const fn into_frame(self) -> &'p mut [u8] {
        self.frame
    }
}

impl NetworkKeys {
    fn seal(
        &mut self,
        vni: Vni,
        local: SenderAddr,
        session: Session,
        buffer: &mut [u8],
    ) -> Result<(), SealError> {
        let len = buffer.len();
        let (header_bytes, rest) = buffer
            .split_first_chunk_mut()
            .ok_or(SealError::BufferTooShort { len })?;
        let (frame, tag) = rest
            .split_last_chunk_mut()
            .ok_or(SealError::BufferTooShort { len })?;

        let key_id = self.active.ok_or(SealError::NoKey { vni })?;
        let counter = self
            .counter
            .checked_add(1)
            .ok_or(SealError::CountersExhausted { vni })?;
        let header = Header {
            vni,
            key_id,
            session,
            counter,
        };

        // Each epoch of counters has its own key.
        let has_key = self
            .datagram_key
            .as_ref()
            .is_some_and(|key| key.is_for(counter));
        if !has_key {
            self.datagram_key = self.keys.get(&key_id).map(|key| key.derive(local, &header));
        }
        let key = self.datagram_key.as_ref().ok_or(SealError::NoKey { vni })?;

        // Consume the counter even if encryption fails, so that no nonce is ever used twice.
        self.counter = counter;
        *header_bytes = header.to_bytes();
        *tag = key
            .seal(header_bytes, counter, frame)
            .ok_or(SealError::FrameTooLong { len })?;
        Ok(())
    }
}

fn find_key<'k>(
    networks: &'k BTreeMap<Vni, NetworkKeys>,
    header: &Header,
) -> Result<&'k PreparedKey, OpenError> {
    let network = networks.get(&header.vni).ok_or(OpenError::UnknownNetwork)?;

    // A removed network keeps its entry, without keys.
    if network.keys.is_empty() {
        return Err(OpenError::UnknownNetwork);
    }
    network
        .keys
        .get(&header.key_id)
        .ok_or(OpenError::UnknownKey)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::super::Algorithm;
    use super::*;

    #[test]
    fn no_datagram_is_lost_when_the_datagram_key_changes() {
        let mut a = seal(1, MAX_DATAGRAMS - 50);
        let mut b = seal(2, 0);
        let mut datagrams: Vec<Vec<u8>> = (0..100).map(|_| sealed(&mut a)).collect();
        // Out of order across the change, which is at 49.
        for at in [60, 40, 99, 0, 49, 50] {
            assert!(b.open(SENDER, &mut datagrams[at].clone()).is_ok(), "{at}");
        }
        let rest = datagrams
            .iter_mut()
            .filter_map(|datagram| b.open(SENDER, datagram).ok())
            .count();
        assert_eq!(rest, 94);
    }

    #[test]
    fn counters_do_not_begin_again_after_the_last_one() {
        let mut a = seal(1, u64::MAX - 1);
        let mut b = seal(2, 0);
        assert!(b.open(SENDER, &mut sealed(&mut a)).is_ok());
        let mut buffer = [0; 64];
        assert_eq!(
            a.seal(VNI, &mut buffer),
            Err(SealError::CountersExhausted { vni: VNI })
        );
        assert_eq!(buffer, [0; 64]);
        a.set_session(Session::new(3)).unwrap();
        assert!(b.open(SENDER, &mut sealed(&mut a)).is_ok());
    }

    /// The state of `SENDER` after `counter` datagrams.
    fn seal(session: u64, counter: u64) -> Seal {
        let key = SealKey::new(Algorithm::Aes128Gcm, &[1; 16]).unwrap();
        let mut seal = Seal::new(SENDER, Session::new(session));
        seal.set_keys(VNI, KeyId::new(1), &[(KeyId::new(1), key)].into())
            .unwrap();
        seal.networks.get_mut(&VNI).unwrap().counter = counter;
        seal
    }

    fn sealed(seal: &mut Seal) -> Vec<u8> {
        let mut buffer = vec![0; 64];
        seal.seal(VNI, &mut buffer).unwrap();
        buffer
    }

    const VNI: Vni = Vni::MAX;
    const MAX_DATAGRAMS: u64 = 1 << 23;
    const SENDER: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
}
