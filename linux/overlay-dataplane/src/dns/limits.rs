//! What the DNS clients of one network namespace can make the node hold.
//!
//! The sockets belong to our process, so neither a container's memory limit nor its limit on open files
//! covers them. Together the limits below allow about 220 sockets, which is less than a quarter of the usual
//! `RLIMIT_NOFILE` of 1,024. Once they are all open, UDP queries share sockets and TCP clients wait.

use std::sync::Arc;

use tokio::sync::Semaphore;

use super::udp_upstreams::{DedicatedPorts, UdpUpstreams};

/// The remaining capacity of a namespace, which all of its servers share.
#[derive(Debug)]
pub(super) struct Limits {
    pub(super) forwarded_queries: Arc<Semaphore>,
    pub(super) tcp_clients: Arc<Semaphore>,
    pub(super) tcp_upstreams: Semaphore,
    pub(super) udp_upstreams: UdpUpstreams,
}

impl Limits {
    pub(super) fn new(dedicated_ports: &DedicatedPorts) -> Self {
        Self {
            forwarded_queries: Arc::new(Semaphore::new(MAX_FORWARDED_QUERIES)),
            tcp_clients: Arc::new(Semaphore::new(MAX_TCP_CLIENTS)),
            tcp_upstreams: Semaphore::new(MAX_TCP_UPSTREAMS),
            udp_upstreams: UdpUpstreams::new(MAX_UDP_UPSTREAMS, dedicated_ports),
        }
    }
}

/// The longest query in bytes, over either protocol.
pub(super) const MAX_QUERY_LEN: usize = 4096;
/// Queries that wait for upstream servers, as in Docker. Any more are answered with `REFUSED`.
const MAX_FORWARDED_QUERIES: usize = 1024;

/// TCP connections that are being served. Further ones wait in the backlog.
const MAX_TCP_CLIENTS: usize = 64;
pub(super) const TCP_BACKLOG: i32 = 512;
/// The buffers of a client's connection, which the kernel doubles. A whole query has to fit, because it stays in
/// the socket until it is answered.
pub(super) const TCP_RECEIVE_BUFFER_LEN: usize = 2 * MAX_QUERY_LEN;
pub(super) const TCP_SEND_BUFFER_LEN: usize = 32 << 10;
/// TCP connections to upstream servers. Some remain for the second server while all clients wait for the first.
const MAX_TCP_UPSTREAMS: usize = MAX_TCP_CLIENTS + 16;

/// UDP sockets to upstream servers.
const MAX_UDP_UPSTREAMS: usize = 72;
