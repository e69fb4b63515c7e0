//! The UDP and TCP sockets of a workload's DNS server.

use std::{
    io::{self, IoSlice},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    os::fd::AsRawFd,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use nix::sys::socket::{MsgFlags, MultiHeaders, SockaddrStorage, sendmmsg};
use overlay_lb::swarm::dns::{Answer, Query, Question, ResponseCode};
use overlay_linux::netns::NetNs;
use socket2::{Domain, Protocol, SockRef, Socket, Type};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream, UdpSocket},
    sync::Semaphore,
    task::JoinSet,
    time::{sleep, timeout},
};

use super::upstream;

/// The port at which the server listens. Reserved by IANA, so that programs do not listen there.
pub(super) const PORT: u16 = 1011;
/// Maximum number of forwarded queries at a time; further ones get the response code `REFUSED`.
const MAX_FORWARDED_QUERIES: usize = 1024;
/// Maximum number of TCP clients at a time; further connections are closed.
const MAX_TCP_CLIENTS: usize = 1024;
/// Maximum number of queries that are read before the answers are sent.
const MAX_BATCH: usize = 32;
const TCP_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
const BIND_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Pause after a failed call of the operating system.
const ERROR_PAUSE: Duration = Duration::from_millis(10);

/// Answers a question with the names that the workload can resolve now.
pub(crate) type Resolver = dyn Fn(Question<'_>) -> Answer + Send + Sync;

struct Server {
    resolver: Arc<Resolver>,
    upstreams: Arc<[IpAddr]>,
    /// Number of queries so far: selects the first address of an answer.
    rotation: AtomicU64,
    forwarding: Semaphore,
}

/// What to do with a received packet.
enum Verdict {
    /// Send this answer.
    Reply(Vec<u8>),
    /// Forward the packet to the upstream servers.
    Forward(Query),
    /// The packet is not a query.
    Ignore,
}

/// Serves until dropped, and then closes all sockets: each would keep the namespace alive. Waits while the server of an earlier data plane still has the port.
pub(super) async fn run(
    resolver: Arc<Resolver>,
    netns: &NetNs,
    addr: Ipv4Addr,
    upstreams: Arc<[IpAddr]>,
) {
    let mut has_warned = false;
    let (udp, tcp) = loop {
        match bind(netns, addr) {
            Ok(sockets) => break sockets,
            Err(error) if !has_warned => {
                tracing::warn!(port = PORT, %error, "cannot start the DNS server of a workload; trying again");
                has_warned = true;
            }
            Err(_) => sleep(BIND_RETRY_INTERVAL).await,
        }
    };

    let forwarding = Semaphore::new(MAX_FORWARDED_QUERIES);
    let server = Arc::new(Server {
        resolver,
        upstreams,
        rotation: AtomicU64::new(0),
        forwarding,
    });

    tokio::join!(
        serve_udp(Arc::clone(&server), Arc::new(udp)),
        serve_tcp(server, tcp)
    );
}

fn bind(netns: &NetNs, addr: Ipv4Addr) -> io::Result<(UdpSocket, TcpListener)> {
    let addr = SocketAddr::from((addr, PORT));
    let (udp, tcp) = netns.run(|| -> io::Result<(Socket, Socket)> {
        let udp = Socket::new(Domain::IPV4, Type::DGRAM, Some(Protocol::UDP))?;
        udp.set_nonblocking(true)?;
        udp.bind(&addr.into())?;

        let tcp = Socket::new(Domain::IPV4, Type::STREAM, Some(Protocol::TCP))?;
        tcp.set_reuse_address(true)?;
        tcp.set_nonblocking(true)?;
        tcp.bind(&addr.into())?;
        tcp.listen(1024)?;
        Ok((udp, tcp))
    })??;

    Ok((
        UdpSocket::from_std(udp.into())?,
        TcpListener::from_std(tcp.into())?,
    ))
}

async fn serve_udp(server: Arc<Server>, socket: Arc<UdpSocket>) {
    let mut buffer = vec![0; 4096];
    let mut replies = Vec::new();
    let mut forwarded = JoinSet::new();
    loop {
        let mut received = socket.recv_from(&mut buffer).await;
        while forwarded.try_join_next().is_some() {}
        if received.is_err() {
            sleep(ERROR_PAUSE).await;
        }

        // Queries that are already waiting are answered together.
        let mut queries = 0;
        while let Ok((len, client)) = received {
            let packet = buffer.get(..len).unwrap_or_default();
            match server.handle_packet(packet, true) {
                Verdict::Reply(bytes) => replies.push((bytes, client)),
                Verdict::Ignore => {}
                Verdict::Forward(query) => {
                    let server = Arc::clone(&server);
                    let socket = Arc::clone(&socket);
                    let packet = packet.to_vec();
                    forwarded.spawn(async move {
                        let bytes = server.forward(&query, &packet, true).await;
                        let _ = socket.send_to(&bytes, client).await;
                    });
                }
            }

            queries += 1;
            if queries == MAX_BATCH {
                break;
            }
            received = socket.try_recv_from(&mut buffer);
        }

        // Clients repeat queries whose answers are lost.
        let _ = send_all(&socket, &replies);
        replies.clear();
    }
}

/// Sends several answers with one system call, which takes half of the time of one call for each.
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

async fn serve_tcp(server: Arc<Server>, listener: TcpListener) {
    let mut clients = JoinSet::new();
    loop {
        let Ok((mut stream, _)) = listener.accept().await else {
            sleep(ERROR_PAUSE).await;
            continue;
        };
        while clients.try_join_next().is_some() {}
        if clients.len() >= MAX_TCP_CLIENTS {
            continue;
        }

        let server = Arc::clone(&server);
        clients.spawn(async move {
            // If the server stops, the connection is reset. After an orderly close, the kernel
            // would keep the socket and its namespace until the client closes, too.
            let _ = SockRef::from(&stream).set_linger(Some(Duration::ZERO));
            let _ = serve_connection(&server, &mut stream).await;
            let _ = SockRef::from(&stream).set_linger(None);
        });
    }
}

async fn serve_connection(server: &Server, stream: &mut TcpStream) -> io::Result<()> {
    while let Ok(len) = timeout(TCP_IDLE_TIMEOUT, stream.read_u16()).await? {
        let mut packet = vec![0; usize::from(len)];
        timeout(TCP_IDLE_TIMEOUT, stream.read_exact(&mut packet)).await??;

        let bytes = match server.handle_packet(&packet, false) {
            Verdict::Reply(bytes) => bytes,
            Verdict::Forward(query) => server.forward(&query, &packet, false).await,
            Verdict::Ignore => break,
        };

        // Over TCP, each message follows its length (RFC 1035 §4.2.2).
        stream
            .write_u16(u16::try_from(bytes.len()).map_err(io::Error::other)?)
            .await?;
        stream.write_all(&bytes).await?;
    }
    Ok(())
}

impl Server {
    fn handle_packet(&self, packet: &[u8], udp: bool) -> Verdict {
        let query = match Query::parse(packet) {
            Ok(query) => query,
            Err(error) => {
                return error
                    .reply()
                    .map_or(Verdict::Ignore, |reply| Verdict::Reply(reply.to_vec()));
            }
        };

        let rotation = self.rotation.fetch_add(1, Ordering::Relaxed);
        let answer = (self.resolver)(query.question().with_rotation(rotation));
        if answer == Answer::Forward {
            return Verdict::Forward(query);
        }

        let max_len = if udp { query.max_udp_len() } else { u16::MAX };
        Verdict::Reply(query.reply(&answer, max_len))
    }

    async fn forward(&self, query: &Query, packet: &[u8], udp: bool) -> Vec<u8> {
        let Ok(_permit) = self.forwarding.try_acquire() else {
            return query.empty_reply(ResponseCode::Refused);
        };

        let answer = upstream::forward(&self.upstreams, query, packet, udp).await;
        answer.unwrap_or_else(|| query.empty_reply(ResponseCode::ServFail))
    }
}
