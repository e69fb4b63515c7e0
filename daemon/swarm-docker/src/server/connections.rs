//! The connections of a listener, and the limits that protect the node from slow clients.
//!
//! Refusing new connections at a limit would let slow clients lock everyone else out. Instead, we close the
//! connection that has kept the server waiting the longest, among those of the address with the most such
//! connections. A flood therefore displaces only itself.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;
use std::time::Duration;

use futures_util::task::AtomicWaker;
use tokio::time::Instant;

/// The open connections of a listener.
#[derive(Debug, Default)]
pub(super) struct Connections {
    table: Mutex<Table>,
    /// A lower limit for the clients that have not shown a certificate.
    max_anonymous: Option<usize>,
}

/// One connection. It counts as open until it is dropped.
#[derive(Debug)]
pub(super) struct Connection {
    id: u64,
    all: Arc<Connections>,
    signal: Arc<CloseSignal>,
}

/// What the server is waiting for from the client.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Wait {
    /// The TLS handshake and the headers of a request.
    Request,
    /// The next part of a request's body.
    Body,
    /// The client must read before the server can write more.
    Reader,
}

#[derive(Debug, Default)]
struct Table {
    entries: BTreeMap<u64, Entry>,
    next_id: u64,
    /// An upper bound on the entries' total memory: the last exact count plus everything added since.
    memory_bound: usize,
}

#[derive(Debug, Default)]
struct Entry {
    /// The client's address, unless it uses a unix socket.
    source: Option<IpAddr>,
    has_certificate: bool,
    /// When each wait began. Empty when it is the server's turn, such as during a quiet event stream.
    waits: BTreeMap<Wait, Instant>,
    /// Bytes currently buffered.
    request_len: usize,
    response_len: usize,
    signal: Arc<CloseSignal>,
}

/// Tells the reader and the writer of a connection that it was closed.
#[derive(Debug, Default)]
struct CloseSignal {
    is_closed: AtomicBool,
    reader: AtomicWaker,
    writer: AtomicWaker,
}

impl Connections {
    pub(super) fn new(max_anonymous: Option<usize>) -> Self {
        Self {
            table: Mutex::default(),
            max_anonymous,
        }
    }

    /// Registers a connection, evicting the slowest client if the table is full. Returns `None` if there is
    /// none to evict.
    pub(super) fn add(self: &Arc<Self>, source: Option<IpAddr>) -> Option<Connection> {
        let mut table = self.lock();
        if let Some(max) = self.max_anonymous
            && table.anonymous_count() >= max
            && !table.close_slowest(|entry| !entry.has_certificate)
        {
            return None;
        }
        if table.entries.len() >= MAX_CONNECTIONS && !table.close_slowest(|_| true) {
            return None;
        }

        let mut entry = Entry::default();
        entry.source = source;
        entry.waits.insert(Wait::Request, Instant::now());

        let connection = Connection {
            id: table.next_id,
            all: Arc::clone(self),
            signal: Arc::clone(&entry.signal),
        };
        table.next_id += 1;
        table.entries.insert(connection.id, entry);
        Some(connection)
    }

    /// Closes the connections whose clients have exceeded a timeout.
    pub(super) fn close_expired(&self, now: Instant) {
        self.lock()
            .entries
            .retain(|_, entry| !entry.has_expired(now));
    }

    /// Closes all connections, including upgraded ones.
    pub(super) fn close_all(&self) {
        self.lock().entries.clear();
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Connection {
    /// Records that the client's certificate was verified.
    pub(super) fn record_certificate(&self) {
        if let Some(entry) = self.all.lock().entries.get_mut(&self.id) {
            entry.has_certificate = true;
        }
    }

    /// Starts the timer for `wait`, unless it is already running.
    pub(super) fn start_wait(&self, wait: Wait) {
        let mut table = self.all.lock();
        if let Some(entry) = table.entries.get_mut(&self.id) {
            entry.waits.entry(wait).or_insert_with(Instant::now);
        }
    }

    pub(super) fn end_wait(&self, wait: Wait) {
        if let Some(entry) = self.all.lock().entries.get_mut(&self.id) {
            entry.waits.remove(&wait);
        }
    }

    /// Records that the client has accepted data, which also restarts the timer for its next request.
    pub(super) fn record_write(&self) {
        if let Some(entry) = self.all.lock().entries.get_mut(&self.id) {
            entry.waits.remove(&Wait::Reader);
            if let Some(since) = entry.waits.get_mut(&Wait::Request) {
                *since = Instant::now();
            }
        }
    }

    /// Sets how many bytes of the request's body are in memory.
    pub(super) fn set_request_len(&self, len: usize) {
        let mut table = self.all.lock();
        if let Some(entry) = table.entries.get_mut(&self.id) {
            entry.request_len = len;
        }
        table.limit_memory(self.id, len);
    }

    /// Sets how many bytes of the response are in memory.
    pub(super) fn set_response_len(&self, len: usize) {
        let mut table = self.all.lock();
        if let Some(entry) = table.entries.get_mut(&self.id) {
            entry.response_len = len;
        }
        if len > 0 {
            table.limit_memory(self.id, len);
        }
    }

    /// Whether the connection is closed. The waker is registered first, so that a concurrent close cannot be
    /// missed.
    pub(super) fn is_closed_for_reader(&self, waker: &Waker) -> bool {
        self.signal.reader.register(waker);
        self.signal.is_closed.load(Ordering::SeqCst)
    }

    /// Like `is_closed_for_reader`, but for the writer's waker.
    pub(super) fn is_closed_for_writer(&self, waker: &Waker) -> bool {
        self.signal.writer.register(waker);
        self.signal.is_closed.load(Ordering::SeqCst)
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.all.lock().entries.remove(&self.id);
    }
}

impl Table {
    /// Closes slow connections until the total is within the limit. `active` is excluded, so a single body
    /// may exceed it.
    fn limit_memory(&mut self, active: u64, added: usize) {
        // Keep a cheap upper bound, because summing all connections on every request would take a sixth of a
        // manager's time.
        self.memory_bound = self.memory_bound.saturating_add(added);
        if self.memory_bound <= MAX_MEMORY {
            return;
        }

        // Take the active connection out of the table so that it cannot be evicted. Hold on to its entry, because
        // dropping it would close the connection.
        let own = self.entries.remove(&active);
        while self.memory() > MAX_MEMORY {
            if !self.close_slowest(|entry| entry.memory() > 0) {
                break;
            }
        }
        self.entries.extend(own.map(|entry| (active, entry)));
        self.memory_bound = self.memory();
    }

    fn memory(&self) -> usize {
        self.entries.values().map(Entry::memory).sum()
    }

    fn anonymous_count(&self) -> usize {
        let anonymous = self.entries.values().filter(|entry| !entry.has_certificate);
        anonymous.count()
    }

    /// Closes the slowest candidate of the address that has the most. Returns whether there was one.
    fn close_slowest(&mut self, is_candidate: impl Fn(&Entry) -> bool) -> bool {
        let mut by_source: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (id, entry) in self.entries.iter().filter(|(_, entry)| is_candidate(entry)) {
            if let Some(since) = entry.waits.values().min() {
                by_source
                    .entry(entry.source)
                    .or_default()
                    .push((*since, *id));
            }
        }

        let slowest = by_source
            .values()
            .map(|waiting| (Reverse(waiting.len()), waiting.iter().min()))
            .min();
        let Some((_, Some(&(_, id)))) = slowest else {
            return false;
        };

        tracing::debug!("too many slow clients: closing the connection of the slowest one");
        self.entries.remove(&id);
        true
    }
}

impl Entry {
    const fn memory(&self) -> usize {
        self.request_len + self.response_len
    }

    fn has_expired(&self, now: Instant) -> bool {
        // Use the last variant that applies: a client that is still reading a response cannot be expected to
        // send a request.
        let Some((wait, since)) = self.waits.last_key_value() else {
            return false;
        };
        let timeout = match wait {
            Wait::Request => REQUEST_TIMEOUT,
            Wait::Body | Wait::Reader => STREAM_TIMEOUT,
        };
        now.duration_since(*since) >= timeout
    }
}

/// Removing an entry from the table is what closes its connection.
impl Drop for Entry {
    fn drop(&mut self) {
        self.signal.is_closed.store(true, Ordering::SeqCst);
        self.signal.reader.wake();
        self.signal.writer.wake();
    }
}

/// Connections per listener.
const MAX_CONNECTIONS: usize = 1024;
/// Bytes of requests and responses that a listener keeps in memory for slow clients.
const MAX_MEMORY: usize = 32 << 20;
/// Time allowed for a request's headers, counted from the connect or the end of the previous response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a body may stall. This is generous to allow for pipelines such as `docker logs | less`.
const STREAM_TIMEOUT: Duration = Duration::from_secs(600);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_connections_that_wait_for_their_clients_expire() {
        let all = Arc::new(Connections::default());
        let [idle, reading, quiet_stream] = [(); 3].map(|()| all.add(None).unwrap());
        reading.start_wait(Wait::Reader);
        quiet_stream.end_wait(Wait::Request);

        for (after, expected) in [
            (Duration::ZERO, [false, false, false]),
            (REQUEST_TIMEOUT, [true, false, false]),
            (STREAM_TIMEOUT, [true, true, false]),
        ] {
            all.close_expired(Instant::now() + after);
            assert_eq!([&idle, &reading, &quiet_stream].map(is_closed), expected);
        }
    }

    #[test]
    fn a_new_connection_replaces_a_slow_one_but_never_a_stream() {
        let all = Arc::new(Connections::default());
        let open: Vec<_> = (0..MAX_CONNECTIONS)
            .map(|_| all.add(None).unwrap())
            .collect();
        for stream in open.iter().skip(1) {
            stream.end_wait(Wait::Request);
        }

        let new = all.add(None).unwrap();
        assert_eq!(open.iter().rposition(is_closed), Some(0));
        new.end_wait(Wait::Request);
        assert!(all.add(None).is_none());
    }

    #[test]
    fn a_flood_from_one_address_displaces_no_other_client() {
        let all = Arc::new(Connections::default());
        let client = all.add(Some([192, 0, 2, 1].into())).unwrap();
        let flood: Vec<_> = (0..MAX_CONNECTIONS)
            .map(|_| all.add(Some([192, 0, 2, 2].into())).unwrap())
            .collect();

        assert!(!is_closed(&client));
        assert_eq!(flood.iter().rposition(is_closed), Some(0));
    }

    #[test]
    fn clients_without_a_certificate_have_few_connections_and_displace_no_others() {
        let all = Arc::new(Connections::new(Some(8)));
        let mut clients = Vec::new();
        for _ in 0..MAX_CONNECTIONS / 2 {
            let client = all.add(None).unwrap();
            client.record_certificate();
            clients.push(client);
        }

        let flood = Vec::from_iter((0..MAX_CONNECTIONS).map(|_| all.add(None).unwrap()));
        assert_eq!(
            flood.iter().filter(|stranger| !is_closed(stranger)).count(),
            8
        );
        assert!(!clients.iter().any(is_closed));
    }

    #[test]
    fn the_slowest_client_loses_its_memory() {
        let all = Arc::new(Connections::default());
        let [idle, first, second, active] = [(); 4].map(|()| all.add(None).unwrap());
        first.set_response_len(MAX_MEMORY);
        second.set_request_len(1);
        active.set_request_len(2 * MAX_MEMORY);
        assert_eq!(
            [&idle, &first, &second, &active].map(is_closed),
            [false, true, false, false]
        );
    }

    fn is_closed(connection: &Connection) -> bool {
        connection.is_closed_for_reader(Waker::noop())
    }
}
