//! The UDP sockets through which a namespace's queries reach the upstream servers.
//!
//! Normally each query has a socket of its own, as in Docker. That makes its response hard to forge, and
//! suits firewalls that expect one response per port. But a silent server would then cost a descriptor for each
//! query of the last four seconds, so when many are waiting, they share sockets and are told apart by their IDs.

use std::{
    collections::BTreeMap,
    io,
    os::fd::AsRawFd,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
};

use nix::sys::socket::{MsgFlags, recv};
use overlay_linux::netns::NetNs;
use tokio::{
    io::Interest,
    net::UdpSocket,
    sync::{Mutex as AsyncMutex, OwnedSemaphorePermit, Semaphore, oneshot},
};

use super::origin::Upstream;

/// The sockets of one namespace. Each is closed when its last query ends.
#[derive(Debug)]
pub(super) struct UdpUpstreams {
    /// The newest comes last. The lock is held while a socket is opened, so a burst of queries takes one thread.
    sockets: AsyncMutex<Vec<OpenSocket>>,
    max_sockets: usize,
    dedicated_ports: DedicatedPorts,
}

/// How many more queries may have a socket of their own. All namespaces share this, because a silent server
/// usually affects them all at once.
#[derive(Clone, Debug)]
pub(super) struct DedicatedPorts(Arc<Semaphore>);

#[derive(Debug)]
struct OpenSocket {
    upstream: Upstream,
    socket: Weak<SharedSocket>,
    /// The number of queries that it has carried.
    queries: usize,
}

#[derive(Debug)]
struct SharedSocket {
    socket: UdpSocket,
    /// Where to deliver the response with each ID. An ID stays taken until its [`Pending`] is dropped.
    waiting: Mutex<BTreeMap<Id, Option<oneshot::Sender<Vec<u8>>>>>,
    /// Held by the one query that reads for all, so that a response does not wake them all.
    reader: AsyncMutex<()>,
    _dedicated_port: Option<OwnedSemaphorePermit>,
}

/// A query that waits for its response.
struct Pending {
    socket: Arc<SharedSocket>,
    id: Id,
    response: oneshot::Receiver<Vec<u8>>,
}

/// The first two bytes of a DNS message.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct Id([u8; 2]);

impl Default for DedicatedPorts {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MAX_DEDICATED_PORTS)))
    }
}

impl UdpUpstreams {
    pub(super) fn new(max_sockets: usize, dedicated_ports: &DedicatedPorts) -> Self {
        Self {
            sockets: AsyncMutex::default(),
            max_sockets,
            dedicated_ports: dedicated_ports.clone(),
        }
    }

    /// Sends a query and waits for the response, without a timeout.
    pub(super) async fn exchange(
        &self,
        upstream: &Upstream,
        netns: &Arc<NetNs>,
        packet: &[u8],
    ) -> io::Result<Vec<u8>> {
        let (client_id, body) = packet
            .split_first_chunk()
            .ok_or(io::ErrorKind::InvalidInput)?;

        let mut pending = self.register(upstream, netns, Id(*client_id)).await?;
        let mut response = pending.exchange(body).await?;

        response.splice(..client_id.len(), *client_id);
        Ok(response)
    }

    /// Finds a socket and an ID for a query.
    async fn register(
        &self,
        upstream: &Upstream,
        netns: &Arc<NetNs>,
        client_id: Id,
    ) -> io::Result<Pending> {
        let mut sockets = self.sockets.lock().await;
        sockets.retain(|open| open.socket.strong_count() > 0);
        let count = sockets.len();
        let dedicated_port = Arc::clone(&self.dedicated_ports.0).try_acquire_owned().ok();

        // Near the limit, reuse this server's least busy socket, and leave the remaining ones to other servers.
        // A single lost query keeps a socket open, so most of them are nearly idle.
        let mut of_server = sockets.iter_mut().filter(|open| open.upstream == *upstream);
        let to_share = if count + SOCKETS_FOR_OTHER_SERVERS >= self.max_sockets {
            of_server.min_by_key(|open| open.socket.strong_count())
        } else if dedicated_port.is_none() {
            of_server
                .next_back()
                .filter(|newest| newest.queries < QUERIES_PER_SOCKET)
        } else {
            None
        };
        if let Some(open) = to_share
            && let Some(socket) = open.socket.upgrade()
        {
            open.queries += 1;
            return Ok(Pending::new(socket, Id(rand::random())));
        }

        if count == self.max_sockets {
            return Err(io::ErrorKind::QuotaExceeded.into());
        }

        let socket = upstream.open(netns, true).await?;
        socket.set_recv_buffer_size(RECEIVE_BUFFER_LEN)?;
        let socket = UdpSocket::from_std(socket.into())?;
        socket.connect(upstream.addr).await?;
        let socket = Arc::new(SharedSocket {
            socket,
            waiting: Mutex::default(),
            reader: AsyncMutex::default(),
            _dedicated_port: dedicated_port,
        });

        sockets.push(OpenSocket {
            upstream: upstream.clone(),
            socket: Arc::downgrade(&socket),
            queries: 1,
        });
        Ok(Pending::new(socket, client_id))
    }
}

impl Pending {
    /// Takes `id`, or a random one if that is in use. Most are free, because far fewer queries are forwarded at once.
    fn new(socket: Arc<SharedSocket>, mut id: Id) -> Self {
        let (sender, response) = oneshot::channel();

        let mut waiting = socket.waiting();
        while waiting.contains_key(&id) {
            id = Id(rand::random());
        }
        waiting.insert(id, Some(sender));
        drop(waiting);

        Self {
            socket,
            id,
            response,
        }
    }

    /// `body` is the query without its ID.
    async fn exchange(&mut self, body: &[u8]) -> io::Result<Vec<u8>> {
        let shared = &self.socket;
        let send_and_read = async {
            shared.socket.send(&[&self.id.0, body].concat()).await?;

            let _reader = shared.reader.lock().await;
            loop {
                let interest = Interest::READABLE | Interest::ERROR;
                let read = shared.socket.async_io(interest, || shared.deliver_one());
                read.await?;
            }
        };

        tokio::select! {
            biased;
            response = &mut self.response => response.map_err(io::Error::other),
            failure = send_and_read => {
                // The kernel reports an ICMP error only once, but it applies to every query on this socket.
                shared.fail_all();
                failure
            }
        }
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        self.socket.waiting().remove(&self.id);
    }
}

impl SharedSocket {
    /// Reads a response, and passes it to the query with its ID.
    #[expect(
        clippy::indexing_slicing,
        reason = "a read returns at most the length of its buffer"
    )]
    fn deliver_one(&self) -> io::Result<()> {
        let mut buffer = [0; MAX_RESPONSE_LEN];
        let len = recv(self.socket.as_raw_fd(), &mut buffer, MsgFlags::empty())?;

        // The rest of a longer response is lost, so tell the client to ask again over TCP.
        if len == MAX_RESPONSE_LEN {
            buffer[2] |= TRUNCATED;
        }

        let response = &buffer[..len];
        if let Some(id) = response.first_chunk()
            && let Some(sender) = self.waiting().get_mut(&Id(*id)).and_then(Option::take)
        {
            let _ = sender.send(response.to_vec()); // the query may have just timed out
        }
        Ok(())
    }

    fn fail_all(&self) {
        for sender in self.waiting().values_mut() {
            *sender = None;
        }
    }

    fn waiting(&self) -> MutexGuard<'_, BTreeMap<Id, Option<oneshot::Sender<Vec<u8>>>>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Queries begin to share sockets once the node has this many open to upstream servers.
const MAX_DEDICATED_PORTS: usize = 32;
/// After this many queries, the next gets a new port.
const QUERIES_PER_SOCKET: usize = 48;
/// The kernel doubles this, which leaves room for that many of the longest responses.
const RECEIVE_BUFFER_LEN: usize = 208 << 10;
/// Reserved so that one silent server cannot keep queries from reaching the others.
const SOCKETS_FOR_OTHER_SERVERS: usize = 8;
pub(super) const MAX_RESPONSE_LEN: usize = 4096;
/// The TC bit, in the third byte of a DNS header.
const TRUNCATED: u8 = 0x02;
