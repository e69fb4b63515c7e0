//! Forwards queries to the upstream servers. Each server gets the query a little later than the one
//! before; the first usable answer counts.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};

use futures_util::stream::{FuturesUnordered, StreamExt};
use overlay_lb::swarm::dns::{Query, ResponseCode};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpStream, UdpSocket},
    time::{sleep, timeout},
};

/// Delay of each server after the one before.
const UPSTREAM_STAGGER: Duration = Duration::from_millis(100);
/// Time for the whole query. Docker waits 4 s for each server, one after the other.
const QUERY_TIMEOUT: Duration = Duration::from_secs(4);
const DNS_PORT: u16 = 53;

/// The first usable answer, or else the last negative one; `None` if no server answers. `packet`
/// contains the query.
pub(super) async fn forward(
    servers: &[IpAddr],
    query: &Query,
    packet: &[u8],
    udp: bool,
) -> Option<Vec<u8>> {
    let mut exchanges = FuturesUnordered::new();
    for (server, position) in servers.iter().zip(0_u32..) {
        let server = SocketAddr::new(*server, DNS_PORT);
        exchanges.push(exchange(server, UPSTREAM_STAGGER * position, packet, udp));
    }

    let mut last_answer = None;
    let _ = timeout(QUERY_TIMEOUT, async {
        while let Some(exchanged) = exchanges.next().await {
            let Ok(answer) = exchanged else {
                continue;
            };
            let Some(code) = query.code_in(&answer) else {
                continue;
            };

            // After these two codes, another server may still know the name.
            last_answer = Some(answer);
            if !matches!(code, ResponseCode::ServFail | ResponseCode::Refused) {
                return;
            }
        }
    })
    .await;

    last_answer
}

async fn exchange(
    server: SocketAddr,
    delay: Duration,
    packet: &[u8],
    udp: bool,
) -> io::Result<Vec<u8>> {
    // Even a sleep of 0 would take a millisecond.
    if !delay.is_zero() {
        sleep(delay).await;
    }

    if udp {
        exchange_udp(server, packet).await
    } else {
        exchange_tcp(server, packet).await
    }
}

async fn exchange_udp(server: SocketAddr, packet: &[u8]) -> io::Result<Vec<u8>> {
    let any: IpAddr = if server.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    socket.send(packet).await?;

    let mut buffer = vec![0; 4096];
    let len = socket.recv(&mut buffer).await?;
    buffer.truncate(len);
    Ok(buffer)
}

async fn exchange_tcp(server: SocketAddr, packet: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    let len = u16::try_from(packet.len()).map_err(io::Error::other)?;
    stream.write_u16(len).await?;
    stream.write_all(packet).await?;

    let len = stream.read_u16().await?;
    let mut buffer = vec![0; usize::from(len)];
    stream.read_exact(&mut buffer).await?;
    Ok(buffer)
}
