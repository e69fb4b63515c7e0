//! The connections of a listener, and the limits that protect the node from slow clients.
//!
//! Refusing new connections at a limit would let slow clients lock everyone else out. Instead, we close the
//! connection that has kept the server waiting the longest, among those of the address with the most such
//! connections. A flood therefore displaces only itself.
//!
//! Every client keeps the server waiting for a moment when its response is larger than the socket's buffer. Such a
//! response therefore waits for room, and only displaces clients that have stopped reading.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Wake, Waker};
use std::time::Duration;

use futures_util::task::AtomicWaker;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep};

use super::large_responses::LargeResponses;

/// The open connections of a listener.
#[derive(Debug, Default)]
pub(super) struct Connections {
    table: Mutex<Table>,
    /// A lower limit for the clients that have not shown a certificate.
    max_anonymous: Option<usize>,
    /// Notified when a large response finds no room.
    crowded: Notify,
}

/// One connection. It counts as open until it is dropped.
#[derive(Debug)]
pub(super) struct Connection {
    id: u64,
    all: Arc<Connections>,
    signal: Arc<Signal>,
}

/// What the server is waiting for from the client.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Wait {
    /// The TLS handshake and the headers of a request.
    Request,
    /// The next part of a request's body.
    Body,
    /// Other clients must read their large responses before there is room for this one's.
    Room,
    /// The client must read before the server can write more.
    Reader,
}

#[derive(Debug, Default)]
struct Table {
    entries: BTreeMap<u64, Entry>,
    next_id: u64,
    /// An upper bound on the entries' total memory: the last exact count plus everything added since.
    memory_bound: usize,
    large: LargeResponses,
}

#[derive(Debug, Default)]
struct Entry {
    /// The client's address, unless it uses a unix socket.
    source: Option<IpAddr>,
    has_certificate: bool,
    /// When each wait began. Empty when it is the server's turn, such as during a quiet event stream.
    waits: BTreeMap<Wait, Instant>,
    /// Whether an earlier response has ended.
    is_reused: bool,
    /// Whether the client has read any part of its large response.
    has_read: bool,
    /// Bytes currently buffered, apart from a large response.
    request_len: usize,
    response_len: usize,
    signal: Arc<Signal>,
}

/// Tells the reader and the writer of a connection that it was closed, and the writer that it can continue.
#[derive(Debug, Default)]
struct Signal {
    is_closed: AtomicBool,
    /// Whether the socket has become writable since the last write. A busy server may take long to write again,
    /// which is not the client's fault.
    is_writable: AtomicBool,
    reader: AtomicWaker,
    writer: AtomicWaker,
}

impl Connections {
    pub(super) fn new(max_anonymous: Option<usize>) -> Self {
        Self {
            table: Mutex::default(),
            max_anonymous,
            crowded: Notify::new(),
        }
    }

    /// Registers a connection, evicting the slowest client if the table is full. Returns `None` if there is
    /// none to evict.
    pub(super) fn add(self: &Arc<Self>, source: Option<IpAddr>) -> Option<Connection> {
        let mut table = self.lock();
        if let Some(max) = self.max_anonymous
            && table.anonymous_count() >= max
            && !table.close_slowest(|_, entry| !entry.has_certificate)
        {
            return None;
        }
        if table.entries.len() >= MAX_CONNECTIONS && !table.close_slowest(|_, _| true) {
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

    /// Closes the connections that have stopped reading a large response, whenever their memory is needed.
    pub(super) async fn make_room(&self) -> ! {
        loop {
            self.crowded.notified().await;

            // A busy runtime polls the sockets rarely, but always before it fires a timer. After sleeping, we
            // therefore know who had read when the sleep began.
            loop {
                let known_until = Instant::now();
                sleep(STALL_CHECK_INTERVAL).await;
                if self.lock().make_room(known_until) {
                    break;
                }
            }
        }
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
            entry.has_read |= entry.waits.remove(&Wait::Reader).is_some();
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

    /// Accounts for a large response if there is room for it, and returns whether there is.
    pub(super) fn try_hold(&self, len: usize) -> bool {
        let mut table = self.all.lock();
        let has_room = table.large.has_room(len);
        if has_room {
            table.hold(self.id, len);
        }
        has_room
    }

    /// Accounts for a large response, even if there is no room for it.
    pub(super) fn hold(&self, len: usize) {
        self.all.lock().hold(self.id, len);
        self.all.crowded.notify_one();
    }

    /// Waits until this much memory has been set aside for the connection's response.
    pub(super) async fn wait_for_room(&self, len: usize) {
        let admitted = self.all.lock().enqueue(self.id, len);
        self.all.crowded.notify_one();

        self.start_wait(Wait::Room);
        let _ = admitted.await; // the queue outlives this connection
        self.end_wait(Wait::Room);
    }

    /// Frees the memory of the response, and starts the timer for the next request.
    pub(super) fn end_response(&self) {
        let mut table = self.all.lock();
        table.large.release(self.id);
        if let Some(entry) = table.entries.get_mut(&self.id) {
            entry.is_reused = true;
            entry
                .waits
                .entry(Wait::Request)
                .or_insert_with(Instant::now);
        }
    }

    /// Returns the waker with which to attempt a write. It wakes the one given to
    /// [`is_closed_for_writer`](Self::is_closed_for_writer).
    pub(super) fn begin_write(&self) -> Waker {
        self.signal.is_writable.store(false, Ordering::SeqCst);
        Arc::clone(&self.signal).into()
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
        self.all.lock().close(self.id);
    }
}

impl Table {
    fn hold(&mut self, id: u64, len: usize) {
        if let Some(entry) = self.entries.get_mut(&id) {
            entry.has_read = false;
        }
        self.large.hold(id, len);
        self.limit_memory(id, len);
    }

    fn enqueue(&mut self, id: u64, len: usize) -> oneshot::Receiver<()> {
        let is_reused = self.entries.get(&id).is_some_and(|entry| entry.is_reused);
        self.large.enqueue(id, len, is_reused)
    }

    /// Closes stalled connections until all large responses have room, and returns whether they have.
    fn make_room(&mut self, now: Instant) -> bool {
        self.large.remove_cancelled();
        while self.large.is_crowded() {
            if !self.close_slowest(|is_large, entry| is_large && entry.is_stalled(now)) {
                return false;
            }
        }
        true
    }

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
        let now = Instant::now();
        while self.memory() > MAX_MEMORY {
            if !self.close_slowest(|is_large, entry| entry.can_give_up_memory(is_large, now)) {
                break;
            }
        }
        self.entries.extend(own.map(|entry| (active, entry)));
        self.memory_bound = self.memory();
    }

    fn memory(&self) -> usize {
        self.large.memory() + self.entries.values().map(Entry::memory).sum::<usize>()
    }

    fn anonymous_count(&self) -> usize {
        let anonymous = self.entries.values().filter(|entry| !entry.has_certificate);
        anonymous.count()
    }

    /// Closes the slowest candidate of the address that has the most. Returns whether there was one.
    ///
    /// The first argument of `is_candidate` says whether the connection holds a large response.
    fn close_slowest(&mut self, is_candidate: impl Fn(bool, &Entry) -> bool) -> bool {
        let mut by_source: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (id, entry) in &self.entries {
            if is_candidate(self.large.is_held_by(*id), entry)
                && let Some(since) = entry.waits.values().min()
            {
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
        self.close(id);
        true
    }

    fn close(&mut self, id: u64) {
        self.entries.remove(&id);
        self.large.release(id);
    }
}

impl Entry {
    const fn memory(&self) -> usize {
        self.request_len + self.response_len
    }

    fn can_give_up_memory(&self, holds_large_response: bool, now: Instant) -> bool {
        if holds_large_response {
            self.is_stalled(now)
        } else {
            self.memory() > 0
        }
    }

    /// Whether the client has stopped reading.
    fn is_stalled(&self, now: Instant) -> bool {
        let Some(since) = self.waits.get(&Wait::Reader) else {
            return false;
        };

        let patience = if self.has_read {
            READ_PATIENCE
        } else {
            FIRST_READ_PATIENCE
        };
        now.duration_since(*since) >= patience && !self.signal.is_writable.load(Ordering::SeqCst)
    }

    fn has_expired(&self, now: Instant) -> bool {
        // Use the last variant that applies: a client that is still reading a response cannot be expected to
        // send a request.
        let Some((wait, since)) = self.waits.last_key_value() else {
            return false;
        };
        let timeout = match wait {
            Wait::Request => REQUEST_TIMEOUT,
            Wait::Body | Wait::Room | Wait::Reader => STREAM_TIMEOUT,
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

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.is_writable.store(true, Ordering::SeqCst);
        self.writer.wake();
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
/// How long a client may take to begin reading a large response while its memory is needed.
const FIRST_READ_PATIENCE: Duration = Duration::from_millis(500);
/// How long it may then pause. A socket becomes writable only after much of its buffer has been read.
const READ_PATIENCE: Duration = Duration::from_secs(2);
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(20);

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;
    use crate::server::large_responses::BUDGET;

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

    #[test]
    fn a_large_response_displaces_only_clients_that_have_stopped_reading() {
        let all = Arc::new(Connections::default());
        let holders = [(); 3].map(|()| all.add(None).unwrap());
        let [_, paused, neglected] = &holders;
        for holder in &holders {
            assert!(holder.try_hold(BUDGET / 3));
            holder.start_wait(Wait::Reader);
        }
        paused.record_write();
        paused.start_wait(Wait::Reader);
        neglected.begin_write().wake();

        let newcomer = all.add(None).unwrap();
        let mut admitted = std::pin::pin!(newcomer.wait_for_room(BUDGET));
        assert!(admitted.as_mut().now_or_never().is_none());

        for (after, expected) in [
            (FIRST_READ_PATIENCE, [true, false, false]),
            (STREAM_TIMEOUT, [true, true, false]),
        ] {
            all.lock().make_room(Instant::now() + after);
            assert_eq!(holders.each_ref().map(is_closed), expected);
        }
        assert!(admitted.now_or_never().is_some());
    }

    #[test]
    fn a_response_beyond_the_limit_survives_other_requests() {
        let all = Arc::new(Connections::default());
        let [large, other] = [(); 2].map(|()| all.add(None).unwrap());
        assert!(large.try_hold(2 * MAX_MEMORY));
        large.start_wait(Wait::Reader);

        other.set_response_len(100);
        assert!(all.lock().make_room(Instant::now() + STREAM_TIMEOUT));
        assert!(!is_closed(&large));
    }

    fn is_closed(connection: &Connection) -> bool {
        connection.is_closed_for_reader(Waker::noop())
    }
}
