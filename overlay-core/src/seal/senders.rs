use std::collections::{BTreeMap, HashMap};

use super::derive::{DatagramKey, PreparedKey, SenderAddr};
use super::header::Header;
use super::key::{KeyId, Session};
use super::stats::OpenError;
use super::window::Window;
use crate::Vni;
use crate::hash::FastHash;

/// Derived keys and replay windows for every sender we have heard from. Only authenticated
/// datagrams can change this state.
#[derive(Debug, Default)]
pub(super) struct Senders {
    active: HashMap<SenderId, Box<Sender>, FastHash>,
    /// Senders whose keys and windows have been evicted. To keep rejecting replays, we treat every
    /// counter up to the stored one as already received.
    inactive: BTreeMap<SenderId, LastCounter>,
    /// A logical clock for [`Sender::last_used`] that ticks once per opened datagram.
    clock: u64,
}

/// One sender in one network, under one key.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
struct SenderId {
    addr: SenderAddr,
    vni: Vni,
    key_id: KeyId,
}

#[derive(Debug)]
struct Sender {
    current: ReceivedSession,
    /// Kept for reordered datagrams that arrive after the current session has begun.
    previous: Option<ReceivedSession>,
    last_used: u64,
}

#[derive(Clone, Copy, Debug)]
struct LastCounter {
    session: Session,
    counter: u64,
}

#[derive(Debug)]
struct ReceivedSession {
    session: Session,
    window: Window,
    /// The key of the newest epoch.
    newest_key: DatagramKey,
    /// The key of an older epoch, kept for reordered datagrams.
    other_key: Option<DatagramKey>,
}

/// An encrypted datagram.
pub(super) struct Datagram<'p> {
    pub(super) sender: SenderAddr,
    pub(super) header: Header,
    pub(super) header_bytes: [u8; Header::LEN],
    pub(super) body: &'p mut [u8],
}

impl Senders {
    /// Maximum number of active senders per key. Each takes about 2 kB.
    const MAX_ACTIVE: usize = 4096;
    /// Maximum number of inactive senders across all keys.
    const MAX_INACTIVE: usize = 1 << 18;

    /// Decrypts a datagram. Calls `key` only if a datagram key has to be derived.
    #[inline]
    pub(super) fn open<'k, 'p>(
        &mut self,
        key: impl FnOnce() -> Result<&'k PreparedKey, OpenError>,
        datagram: Datagram<'p>,
    ) -> Result<&'p mut [u8], OpenError> {
        let Header {
            vni,
            key_id,
            session,
            ..
        } = datagram.header;
        let id = SenderId {
            vni,
            key_id,
            addr: datagram.sender,
        };

        let Some(sender) = self.active.get_mut(&id) else {
            return self.add(id, key()?, datagram);
        };
        let frame = if session == sender.current.session {
            sender.current.open(key, datagram)?
        } else {
            sender.open_other_session(key()?, datagram)?
        };

        self.clock += 1;
        sender.last_used = self.clock;
        Ok(frame)
    }

    /// Forgets the senders under a network's removed keys. This discards their replay protection,
    /// so those keys must never be used again.
    pub(super) fn remove_keys(&mut self, vni: Vni, is_removed: impl Fn(KeyId) -> bool) {
        self.active
            .retain(|id, _| id.vni != vni || !is_removed(id.key_id));
        self.inactive
            .retain(|id, _| id.vni != vni || !is_removed(id.key_id));
    }

    /// Drops the keys and windows of a network, but remembers the last counters.
    pub(super) fn deactivate(&mut self, vni: Vni) {
        for (id, sender) in self.active.extract_if(|id, _| id.vni == vni) {
            self.inactive.insert(id, sender.current.last_counter());
        }
    }

    #[cold]
    fn add<'p>(
        &mut self,
        id: SenderId,
        key: &PreparedKey,
        datagram: Datagram<'p>,
    ) -> Result<&'p mut [u8], OpenError> {
        // If this sender was evicted, resume from its last counter so that its earlier datagrams
        // cannot be replayed.
        let session = datagram.header.session;
        let window = match self.inactive.get(&id) {
            Some(last) if session < last.session => return Err(OpenError::OldSession),
            Some(last) if session == last.session => Window::resume(last.counter),
            Some(_) | None => Window::new(),
        };

        // Authenticate first: a forged datagram must not displace a sender.
        let (current, frame) = ReceivedSession::begin(key, window, datagram)?;
        self.make_room(id)?;

        self.clock += 1;
        self.inactive.remove(&id);
        let sender = Sender {
            current,
            previous: None,
            last_used: self.clock,
        };
        self.active.insert(id, Box::new(sender));
        Ok(frame)
    }

    /// Evicts the least recently used sender if the key has reached its limit.
    fn make_room(&mut self, new: SenderId) -> Result<(), OpenError> {
        // The first condition avoids the scan of all senders in the usual case.
        if self.active.len() < Self::MAX_ACTIVE
            || self.active_with_key_of(new).count() < Self::MAX_ACTIVE
        {
            return Ok(());
        }

        // A sender cannot simply be forgotten: its datagrams could then be replayed.
        if self.inactive.len() >= Self::MAX_INACTIVE && !self.inactive.contains_key(&new) {
            return Err(OpenError::TooManySenders);
        }

        let silent = self
            .active_with_key_of(new)
            .min_by_key(|(_, sender)| sender.last_used)
            .map(|(id, _)| *id);
        if let Some((id, sender)) = silent.and_then(|id| self.active.remove_entry(&id)) {
            self.inactive.insert(id, sender.current.last_counter());
        }
        Ok(())
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "callers count, or take the unique minimum"
    )]
    fn active_with_key_of(
        &self,
        sender: SenderId,
    ) -> impl Iterator<Item = (&SenderId, &Box<Sender>)> {
        self.active
            .iter()
            .filter(move |(id, _)| (id.vni, id.key_id) == (sender.vni, sender.key_id))
    }
}

impl Sender {
    #[cold]
    fn open_other_session<'p>(
        &mut self,
        key: &PreparedKey,
        datagram: Datagram<'p>,
    ) -> Result<&'p mut [u8], OpenError> {
        let session = datagram.header.session;

        // The sender has started a new session. `begin` authenticates the datagram before we
        // switch, so a forged session number cannot lock the sender out.
        if session > self.current.session {
            let (next, frame) = ReceivedSession::begin(key, Window::new(), datagram)?;
            self.previous = Some(std::mem::replace(&mut self.current, next));
            return Ok(frame);
        }

        match &mut self.previous {
            Some(previous) if previous.session == session => previous.open(|| Ok(key), datagram),
            Some(_) | None => Err(OpenError::OldSession),
        }
    }
}

impl ReceivedSession {
    /// Opens the first datagram of a session.
    fn begin<'p>(
        key: &PreparedKey,
        window: Window,
        datagram: Datagram<'p>,
    ) -> Result<(Self, &'p mut [u8]), OpenError> {
        let newest_key = key.derive(datagram.sender, &datagram.header);
        let mut session = Self {
            session: datagram.header.session,
            window,
            newest_key,
            other_key: None,
        };
        let frame = session.open(|| Ok(key), datagram)?;
        Ok((session, frame))
    }

    #[inline]
    fn open<'k, 'p>(
        &mut self,
        key: impl FnOnce() -> Result<&'k PreparedKey, OpenError>,
        datagram: Datagram<'p>,
    ) -> Result<&'p mut [u8], OpenError> {
        let Datagram {
            sender,
            header,
            header_bytes,
            body,
        } = datagram;
        let counter = header.counter;

        // Check for a replay first, because that is much cheaper than decrypting.
        self.window.check(counter)?;

        let known_key = if self.newest_key.is_for(counter) {
            Some(&self.newest_key)
        } else {
            self.other_key.as_ref().filter(|key| key.is_for(counter))
        };
        let frame = if let Some(known_key) = known_key {
            known_key
                .open(&header_bytes, counter, body)
                .ok_or(OpenError::NotAuthentic)?
        } else {
            // The counter is in another epoch. Cache that epoch's key only if the datagram is
            // authentic, so that forgeries cannot evict the keys in use.
            let new_key = key()?.derive(sender, &header);
            let frame = new_key
                .open(&header_bytes, counter, body)
                .ok_or(OpenError::NotAuthentic)?;
            self.keep(new_key);
            frame
        };

        // Mark the counter only after authentication. Otherwise a forged counter could advance the
        // window and lock out genuine datagrams.
        self.window.mark(counter);
        Ok(frame)
    }

    fn keep(&mut self, key: DatagramKey) {
        let older = if key.is_newer_than(&self.newest_key) {
            std::mem::replace(&mut self.newest_key, key)
        } else {
            key
        };
        self.other_key = Some(older);
    }

    const fn last_counter(&self) -> LastCounter {
        LastCounter {
            session: self.session,
            counter: self.window.newest(),
        }
    }
}
