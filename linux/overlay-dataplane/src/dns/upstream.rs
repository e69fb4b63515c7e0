//! Forwards queries to the upstream servers in their order. The next server is tried as soon as one
//! fails, or after a head start.
//!
//! The servers are not equal: the first is often a company's, and the second a public fallback, which denies
//! the company's names or has other addresses for them. So the response of a later server only counts
//! once all earlier ones have failed or timed out.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use futures_util::{
    FutureExt,
    stream::{FuturesUnordered, StreamExt},
};
use overlay_lb::swarm::dns::{Query, ResponseCode, without_cookie};
use overlay_linux::{netns::NetNs, resolv_conf::DnsServer};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpSocket,
    sync::watch,
    time::{sleep, timeout},
};

use super::{limits::Limits, origin::Upstream, probes::Prober};

/// The head start that each server has over the next. The third still gets a turn before the timeout.
const UPSTREAM_STAGGER: Duration = Duration::from_millis(1500);
/// The timeout for all servers together. Docker waits 4 s for each server in turn.
const QUERY_TIMEOUT: Duration = Duration::from_secs(4);
/// The search domain of Podman's bridges. Clients try each short name with it first.
const PODMAN_DOMAIN: &str = ".dns.podman";

/// The servers to which a workload's queries are forwarded.
#[derive(Clone, Debug)]
pub(super) struct Upstreams {
    pub(super) netns: Arc<NetNs>,
    pub(super) limits: Arc<Limits>,
    /// The servers of the namespace's other networks, which are reachable only from inside it.
    pub(super) in_namespace: Vec<Upstream>,
    /// The servers for all other names.
    pub(super) external: External,
    /// Set in a copy that forwards the query of a probe.
    pub(super) prober: Option<Prober>,
}

/// Where a workload's external servers come from.
#[derive(Clone, Debug)]
pub(super) enum External {
    Own(Vec<Upstream>),
    /// The host's current servers, except for the workload itself.
    Host {
        servers: watch::Receiver<Vec<DnsServer>>,
        except: Vec<IpAddr>,
    },
}

impl External {
    pub(super) fn current(&self) -> Vec<Upstream> {
        match self {
            Self::Own(servers) => servers.clone(),
            Self::Host { servers, except } => {
                let servers = servers.borrow();
                servers
                    .iter()
                    .filter_map(Upstream::of_host)
                    .filter(|server| !except.contains(&server.addr.ip()))
                    .collect()
            }
        }
    }
}

impl Upstreams {
    /// Forwards `packet`, the raw form of `query`. Returns the first conclusive response, or `None`
    /// if no server has one.
    pub(super) async fn forward(&self, query: &Query, packet: &[u8], udp: bool) -> Option<Vec<u8>> {
        // Ask the namespace's servers first rather than concurrently, because an external server
        // could win the race with NXDOMAIN for a name that only they can resolve.
        let local = self.ask_namespace(query, packet, udp).await;
        if let Some(answer) = &local
            && !may_be_external(query, answer)
        {
            return local;
        }

        // If the external servers have no conclusive answer either, the namespace's NXDOMAIN stands.
        let external = ask(self, &self.external.current(), query, packet, udp).await;
        external.or(local)
    }

    /// Queries the servers inside the namespace, and returns the response if it is conclusive.
    pub(super) async fn ask_namespace(
        &self,
        query: &Query,
        packet: &[u8],
        udp: bool,
    ) -> Option<Vec<u8>> {
        ask(self, &self.in_namespace, query, packet, udp).await
    }

    async fn exchange(&self, upstream: &Upstream, packet: &[u8], udp: bool) -> io::Result<Vec<u8>> {
        if let Some(prober) = &self.prober
            && upstream.is_counted()
        {
            return prober.exchange(upstream, &self.netns, packet).await;
        }
        if udp {
            let sockets = &self.limits.udp_upstreams;
            return sockets.exchange(upstream, &self.netns, packet).await;
        }

        let permit = self.limits.tcp_upstreams.acquire().await;
        let _permit = permit.map_err(io::Error::other)?;
        exchange_tcp(upstream, &self.netns, packet).await
    }
}

/// Whether the external servers are worth trying after this response from a server in the
/// namespace. Its NXDOMAIN is not the last word, because it may have different upstreams, or none
/// if its network is internal.
fn may_be_external(query: &Query, answer: &[u8]) -> bool {
    let name = query.question().name.trim_end_matches('.');
    query.code_in(answer) == Some(ResponseCode::NxDomain) && !name.ends_with(PODMAN_DOMAIN)
}

/// Returns the conclusive response of the earliest server that has one.
async fn ask(
    upstreams: &Upstreams,
    servers: &[Upstream],
    query: &Query,
    packet: &[u8],
    udp: bool,
) -> Option<Vec<u8>> {
    let packet = without_cookie(packet);

    let mut unasked = servers.iter().enumerate();
    let mut exchanges = FuturesUnordered::new();
    let mut pending = BTreeSet::new();
    let mut conclusive = BTreeMap::new();

    let _ = timeout(QUERY_TIMEOUT, async {
        loop {
            // Each round starts one more server, until there is a response to fall back on. A round ends
            // when the head start is over or an exchange finishes, so a failure does not hold up the next.
            if let Some(best) = conclusive.keys().next() {
                if pending.first().is_none_or(|waiting| waiting > best) {
                    return;
                }
            } else if let Some((position, upstream)) = unasked.next() {
                pending.insert(position);
                let exchanged = upstreams.exchange(upstream, &packet, udp);
                exchanges.push(exchanged.map(move |answer| (position, answer)));
            }

            let finished = tokio::select! {
                finished = exchanges.next() => finished,
                () = sleep(UPSTREAM_STAGGER), if unasked.len() > 0 => continue,
            };
            let Some((position, exchanged)) = finished else {
                return;
            };
            pending.remove(&position);

            if let Ok(answer) = exchanged
                && query.code_in(&answer).is_some_and(is_final)
            {
                conclusive.insert(position, answer);
            }
        }
    })
    .await;

    let answer = conclusive.into_values().next()?;
    Some(without_cookie(&answer).into_owned())
}

/// Whether a response is conclusive. After `SERVFAIL` or `REFUSED`, another server may do better.
fn is_final(code: ResponseCode) -> bool {
    !matches!(code, ResponseCode::ServFail | ResponseCode::Refused)
}

async fn exchange_tcp(
    upstream: &Upstream,
    netns: &Arc<NetNs>,
    packet: &[u8],
) -> io::Result<Vec<u8>> {
    let len = u16::try_from(packet.len()).map_err(io::Error::other)?;

    let socket = TcpSocket::from_std_stream(upstream.open(netns, false).await?.into());
    let mut stream = socket.connect(upstream.addr).await?;

    // Some servers expect the length and the message in one segment (RFC 7766 §8).
    stream
        .write_all(&[&len.to_be_bytes(), packet].concat())
        .await?;

    let len = stream.read_u16().await?;
    let mut buffer = vec![0; usize::from(len)];
    stream.read_exact(&mut buffer).await?;
    Ok(buffer)
}
