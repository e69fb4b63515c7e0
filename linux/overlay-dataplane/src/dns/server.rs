//! A workload's DNS server: answers the queries that arrive over UDP and TCP.

use std::{
    io::{self, IoSlice},
    net::{IpAddr, Shutdown, SocketAddr},
    os::fd::{AsFd, AsRawFd},
    sync::Arc,
    time::Duration,
};

use futures_util::future::BoxFuture;
use nix::{
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::socket::{MsgFlags, MultiHeaders, SockaddrStorage, sendmmsg},
};
use overlay_lb::swarm::dns::{Answer, Query, Question, ResponseCode, answer_without_upstream};
use overlay_linux::{
    keeper::{Kept, SocketKeeper},
    netns::NetNs,
};
use socket2::SockRef;
use tokio::{
    io::{AsyncWriteExt, Interest},
    net::{TcpListener, TcpStream, UdpSocket},
    sync::{OwnedSemaphorePermit, watch},
    task::{JoinError, JoinSet},
    time::{Instant, sleep, timeout},
};

use super::{
    Driver, ServerId,
    incoming::Incoming,
    limits::{Limits, MAX_QUERY_LEN},
    probes::Prober,
    sockets::{Listeners, ServerSockets},
    stats::{Outcome, QueryCounters},
    upstream::Upstreams,
};

/// Maximum number of queries that are read before the answers are sent.
const MAX_BATCH: usize = 32;
/// How long a TCP client may take to send its next query, or to read an answer.
const TCP_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long it may take to begin its next query while the limit of clients is reached.
const TCP_CROWDED_TIMEOUT: Duration = Duration::from_millis(500);
/// Over TCP, each message begins with its length (RFC 1035 §4.2.2).
const PREFIX_LEN: usize = 2;
/// Back-off after a socket error, so that a persistent error does not spin.
const ERROR_PAUSE: Duration = Duration::from_millis(10);

/// Answers a question with the names that the workload can resolve now.
pub(crate) type Resolver = dyn Fn(Question<'_>) -> Answer + Send + Sync;

struct Server {
    resolver: Arc<Resolver>,
    upstreams: watch::Receiver<Arc<Upstreams>>,
    limits: Arc<Limits>,
    counters: Arc<QueryCounters>,
    driver: Option<Arc<dyn Driver>>,
}

/// What to do with a received packet.
enum Verdict {
    /// Send this answer.
    Reply(Vec<u8>),
    /// Send this answer once the namespace is ready for it.
    ReplyAfter(BoxFuture<'static, ()>, Vec<u8>),
    /// Forward the packet to the upstream servers.
    Forward(Forwarded),
    /// The packet is not a query.
    Ignore,
}

/// A query that counts against the limit of forwarded ones.
struct Forwarded {
    query: Query,
    _permit: OwnedSemaphorePermit,
}

/// Returns the future that runs a server, reusing its sockets from the previous data plane.
/// Dropping the future closes them all, since any open socket would keep the namespace alive.
pub(super) fn start(
    id: ServerId,
    netns: Arc<NetNs>,
    keeper: &SocketKeeper,
    counters: &Arc<QueryCounters>,
    resolver: Arc<Resolver>,
    upstreams: watch::Receiver<Arc<Upstreams>>,
    driver: Option<Arc<dyn Driver>>,
) -> impl Future<Output = ()> + use<> {
    // This happens outside the future. Before that is polled, unclaimed sockets may be closed, and a pass
    // may finish and let the workload send its first query.
    let mut sockets = ServerSockets::claim(keeper, id);
    let first_attempt = sockets.try_listen(&netns);

    let limits = Arc::clone(&upstreams.borrow().limits);
    let server = Arc::new(Server {
        resolver,
        upstreams,
        limits,
        counters: Arc::clone(counters),
        driver,
    });

    async move {
        let Listeners { udp, tcp, kept } = match first_attempt {
            Ok(listeners) => listeners,
            Err(_) => sockets.listen(&netns).await,
        };
        tokio::join!(
            serve_udp(Arc::clone(&server), Arc::new(udp)),
            serve_tcp(server, tcp, sockets)
        );
        drop(kept);
    }
}

#[expect(
    clippy::indexing_slicing,
    reason = "a read returns at most the length of its buffer"
)]
async fn serve_udp(server: Arc<Server>, socket: Arc<UdpSocket>) {
    let mut forwarded = JoinSet::new();
    let mut buffer = vec![0; MAX_QUERY_LEN];
    let mut replies = Vec::new();
    loop {
        let mut received = socket.recv_from(&mut buffer).await;
        remove_finished(&mut forwarded);
        if received.is_err() {
            sleep(ERROR_PAUSE).await;
        }

        // Queries that are already waiting are answered together.
        let mut queries = 0;
        while let Ok((len, client)) = received {
            let packet = &buffer[..len];
            match server.handle_packet(packet, true) {
                Verdict::Reply(bytes) => replies.push((bytes, client)),
                Verdict::ReplyAfter(ready, bytes) => {
                    ready.await;
                    replies.push((bytes, client));
                }
                Verdict::Ignore => {}
                Verdict::Forward(query) => {
                    let (server, socket) = (Arc::clone(&server), Arc::clone(&socket));
                    forwarded.spawn(forward_udp(server, socket, query, packet.to_vec(), client));
                }
            }

            queries += 1;
            if queries == MAX_BATCH {
                break;
            }
            received = socket.try_recv_from(&mut buffer);
        }

        // A lost response is harmless because the client retries.
        let _ = send_all(&socket, &replies);
        replies.clear();
    }
}

/// Removes the tasks that have finished, and passes a panic on to the server's owner.
fn remove_finished(tasks: &mut JoinSet<()>) {
    while let Some(joined) = tasks.try_join_next() {
        if let Err(Ok(panic)) = joined.map_err(JoinError::try_into_panic) {
            std::panic::resume_unwind(panic);
        }
    }
}

async fn forward_udp(
    server: Arc<Server>,
    socket: Arc<UdpSocket>,
    query: Forwarded,
    packet: Vec<u8>,
    client: SocketAddr,
) {
    let bytes = server.forward(query, &packet, Some(client)).await;

    // Waiting for room in the socket would let answers pile up. If this one is lost, the client asks again.
    let _ = send_all(&socket, &[(bytes, client)]);
}

/// Sends a batch of responses with `sendmmsg`, which takes half the time of one call each.
fn send_all(socket: &UdpSocket, replies: &[(Vec<u8>, SocketAddr)]) -> nix::Result<()> {
    let packets: Vec<[IoSlice<'_>; 1]> = replies
        .iter()
        .map(|(bytes, _)| [IoSlice::new(bytes)])
        .collect();
    let clients: Vec<_> = replies
        .iter()
        .map(|(_, client)| Some(SockaddrStorage::from(*client)))
        .collect();

    let mut headers = MultiHeaders::preallocate(replies.len(), None);
    sendmmsg(
        socket.as_raw_fd(),
        &mut headers,
        &packets,
        clients,
        [],
        MsgFlags::MSG_DONTWAIT,
    )
    .map(drop)
}

async fn serve_tcp(server: Arc<Server>, listener: TcpListener, mut sockets: ServerSockets) {
    let mut inherited = sockets.take_connections().into_iter();
    let mut clients = JoinSet::new();
    loop {
        let (stream, kept) = if let Some(connection) = inherited.next() {
            connection
        } else if let Ok((stream, _)) = listener.accept().await {
            let kept = sockets.keep_connection(&stream);
            (stream, kept)
        } else {
            sleep(ERROR_PAUSE).await;
            continue;
        };

        // Reset the connection if the server is removed while it is open. After an orderly close, the
        // kernel would keep the socket, and with it the namespace, until the client closed its end.
        let _ = SockRef::from(&stream).set_linger(Some(Duration::ZERO));

        let permit = Arc::clone(&server.limits.tcp_clients).acquire_owned().await;
        let permit = permit.expect("the semaphore is never closed");
        remove_finished(&mut clients);
        clients.spawn(serve_client(Arc::clone(&server), stream, kept, permit));
    }
}

async fn serve_client(
    server: Arc<Server>,
    mut stream: TcpStream,
    _kept: Kept,
    _permit: OwnedSemaphorePermit,
) {
    let ended = answer_queries(&server, &mut stream).await;

    // After an orderly close, the kernel would keep an answer that the client does not read, beyond our limits.
    // So such a connection is reset.
    let is_stuck = ended.is_err_and(|error| error.kind() == io::ErrorKind::TimedOut);
    if is_stuck || timeout(TCP_IDLE_TIMEOUT, flush(&stream)).await.is_err() {
        return;
    }
    let _ = SockRef::from(&stream).set_linger(None);

    // The keeper still holds a copy of the socket, so closing ours would not send a FIN yet.
    let _ = SockRef::from(&stream).shutdown(Shutdown::Write);
}

/// Serves one TCP connection.
async fn answer_queries(server: &Server, stream: &mut TcpStream) -> io::Result<()> {
    let mut message = Incoming::default();
    while let Some(len) = next_len(stream, &mut message, &server.limits).await? {
        if len > MAX_QUERY_LEN {
            server.counters.count(Outcome::Malformed);
            break;
        }
        let whole = timeout(TCP_IDLE_TIMEOUT, message.peek(stream, PREFIX_LEN + len)).await??;

        let (_, packet) = whole.split_at(PREFIX_LEN);
        let bytes = match server.handle_packet(packet, false) {
            Verdict::Reply(bytes) => bytes,
            Verdict::ReplyAfter(ready, bytes) => {
                ready.await;
                bytes
            }
            Verdict::Forward(query) => server.forward(query, packet, None).await,
            Verdict::Ignore => break,
        };

        message.look_ahead(stream);

        let len = u16::try_from(bytes.len()).map_err(io::Error::other)?;
        let answer = [&len.to_be_bytes(), bytes.as_slice()].concat();
        timeout(TCP_IDLE_TIMEOUT, stream.write_all(&answer)).await??;
        // The answer is on its way, so the query can finally be consumed.
        message.consume(stream)?;
    }
    Ok(())
}

/// Waits for the length of the next query. Returns `None` if the client has been idle for too long, which is
/// much sooner while there is no room for another (RFC 7766 §6.2.3).
async fn next_len(
    stream: &TcpStream,
    message: &mut Incoming,
    limits: &Limits,
) -> io::Result<Option<usize>> {
    let deadline = Instant::now() + TCP_IDLE_TIMEOUT;
    loop {
        if let Ok(peeked) = timeout(TCP_CROWDED_TIMEOUT, message.peek(stream, PREFIX_LEN)).await {
            let prefix = peeked?.try_into().expect("this many bytes were asked for");
            return Ok(Some(u16::from_be_bytes(prefix).into()));
        }
        if limits.tcp_clients.available_permits() == 0 || Instant::now() >= deadline {
            return Ok(None);
        }
    }
}

/// Waits until all answers have been sent, or the connection has failed. With the listener's
/// `TCP_NOTSENT_LOWAT`, that is when the socket is writable.
async fn flush(stream: &TcpStream) {
    let is_writable = || {
        let mut fds = [PollFd::new(stream.as_fd(), PollFlags::POLLOUT)];
        match poll(&mut fds, PollTimeout::ZERO)? {
            0 => Err(io::ErrorKind::WouldBlock.into()),
            _ => Ok(()),
        }
    };
    let _ = stream.async_io(Interest::WRITABLE, is_writable).await;
}

impl Server {
    fn handle_packet(&self, packet: &[u8], udp: bool) -> Verdict {
        let query = match Query::parse(packet) {
            Ok(query) => query,
            Err(error) => {
                self.counters.count(Outcome::Malformed);
                return error
                    .reply()
                    .map_or(Verdict::Ignore, |reply| Verdict::Reply(reply.to_vec()));
            }
        };

        let answer = (self.resolver)(query.question().with_rotation(rand::random()));

        if answer != Answer::Forward && !self.may_be_in_namespace(&query) {
            let bytes = self.reply(&query, &answer, udp);
            return match self.keep_order_of(&answer) {
                Some(ready) => Verdict::ReplyAfter(ready, bytes),
                None => Verdict::Reply(bytes),
            };
        }

        let Ok(_permit) = Arc::clone(&self.limits.forwarded_queries).try_acquire_owned() else {
            self.counters.count(Outcome::Overloaded);
            return Verdict::Reply(query.empty_reply(ResponseCode::Refused));
        };
        Verdict::Forward(Forwarded { query, _permit })
    }

    /// The order of several addresses is what spreads the clients of a service without a VIP.
    fn keep_order_of(&self, answer: &Answer) -> Option<BoxFuture<'static, ()>> {
        let Answer::Addresses { addrs, .. } = answer else {
            return None;
        };
        let [IpAddr::V4(_), _, ..] = addrs[..] else {
            return None;
        };

        let namespace = self.upstreams.borrow().netns.inode();
        self.driver.as_ref()?.keep_address_order(namespace)
    }

    /// A short name under which nothing runs in the cluster may belong to a container engine's network that the
    /// namespace is also in. This is only about the names that we would not forward anyway.
    fn may_be_in_namespace(&self, query: &Query) -> bool {
        let has_namespace_servers = !self.upstreams.borrow().in_namespace.is_empty();
        let mut question = query.question();
        question.ignores_empty_vips = true;

        has_namespace_servers
            && (self.resolver)(query.question()) != Answer::Forward
            && answer_without_upstream(question, &*self.resolver) == Some(Answer::NxDomain)
    }

    fn reply(&self, query: &Query, answer: &Answer, udp: bool) -> Vec<u8> {
        self.counters.count(if *answer == Answer::NxDomain {
            Outcome::NotFound
        } else {
            Outcome::Answered
        });

        let max_len = if udp { query.max_udp_len() } else { u16::MAX };
        query.reply(answer, max_len)
    }

    /// `udp_client` is `None` for a query over TCP.
    async fn forward(
        &self,
        forwarded: Forwarded,
        packet: &[u8],
        udp_client: Option<SocketAddr>,
    ) -> Vec<u8> {
        let query = &forwarded.query;
        let udp = udp_client.is_some();

        let mut upstreams = Arc::clone(&self.upstreams.borrow());
        if let (Some(driver), Some(client)) = (&self.driver, udp_client)
            && driver.is_probe(upstreams.netns.inode(), client)
        {
            let probes = Arc::<dyn Driver>::clone(driver);
            Arc::make_mut(&mut upstreams).prober = Some(Prober { probes, client });
        }

        // A name such as `db` may belong to another network of the namespace, but it must not reach
        // the external servers.
        if self.may_be_in_namespace(query) {
            if let Some(answer) = upstreams.ask_namespace(query, packet, udp).await
                && let code @ Some(ResponseCode::NoError) = query.code_in(&answer)
            {
                self.counters.count(Outcome::of_upstream(code));
                return answer;
            }
            return self.reply(query, &(self.resolver)(query.question()), udp);
        }

        let answer = upstreams.forward(query, packet, udp).await;
        let code = answer.as_ref().and_then(|answer| query.code_in(answer));

        // An upstream NXDOMAIN is passed on where it is true, because it says how long it may be cached.
        if code != Some(ResponseCode::NoError)
            && let Some(own) = answer_without_upstream(query.question(), &*self.resolver)
            && !(own == Answer::NxDomain && code == Some(ResponseCode::NxDomain))
        {
            return self.reply(query, &own, udp);
        }

        self.counters.count(
            if answer.is_none() && upstreams.external.current().is_empty() {
                Outcome::NoUpstream
            } else {
                Outcome::of_upstream(code)
            },
        );
        answer.unwrap_or_else(|| query.empty_reply(ResponseCode::ServFail))
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_types, reason = "the test tries the real port")]
mod tests {
    use super::*;
    use crate::{
        Config,
        dns::{DedicatedPorts, DnsClient, SERVER_ADDR, SERVER_PORT},
    };

    #[test(namespaces)]
    fn the_port_is_open_before_the_server_first_runs() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_io()
            .build()
            .unwrap();
        let _context = runtime.enter();
        let keeper = SocketKeeper::default();
        let netns = Arc::new(NetNs::create().unwrap());

        let id = ServerId {
            namespace: netns.inode(),
            addr: SERVER_ADDR,
        };
        let client = DnsClient {
            netns: Arc::clone(&netns),
            upstream_servers: None,
            namespace_servers: Vec::new(),
            own_addresses: Vec::new(),
        };
        let config = Config::new("host", [192, 0, 2, 1].into(), "/unused");
        let limits = Arc::new(Limits::new(&DedicatedPorts::default()));
        let upstreams = client.upstreams(&config, &watch::Sender::default(), &limits);
        let _never_polled = start(
            id,
            Arc::clone(&netns),
            &keeper,
            &Arc::default(),
            Arc::new(|_| unreachable!("no query is read")),
            watch::channel(upstreams.into()).1,
            None,
        );

        let bound = netns.run(|| std::net::UdpSocket::bind((SERVER_ADDR, SERVER_PORT)));
        assert_eq!(bound.unwrap().unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }

    #[test]
    #[tokio::main(flavor = "current_thread", start_paused = true)]
    async fn an_idle_client_is_closed_early_only_while_there_is_no_room_for_another() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        let limits = Limits::new(&DedicatedPorts::default());

        for (new_clients, expected_millis) in [(63, 10_000), (1, 500)] {
            limits.tcp_clients.forget_permits(new_clients);

            let start = Instant::now();
            let len = next_len(&stream, &mut Incoming::default(), &limits).await;
            assert_eq!(len.unwrap(), None);
            assert_eq!(start.elapsed(), Duration::from_millis(expected_millis));
        }
    }
}
