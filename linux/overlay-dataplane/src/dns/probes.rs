//! Forwards the query of a probe as a probe. From a workload's namespace, it would otherwise count as a
//! connection of that workload.

use std::{fmt::Debug, io, net::SocketAddr, sync::Arc};

use futures_util::future::BoxFuture;
use overlay_linux::netns::NetNs;
use tokio::net::UdpSocket;

use super::{origin::Upstream, udp_upstreams::MAX_RESPONSE_LEN};

/// The probes that were announced to the data plane.
pub(crate) trait Probes: Debug + Send + Sync {
    /// Whether a datagram from `client` in the namespace with this inode belongs to a probe.
    fn is_probe(&self, namespace: u64, client: SocketAddr) -> bool;

    /// Announces a forwarded query until the result is dropped, and waits for the kernel's rules.
    fn announce(self: Arc<Self>, query: ForwardedProbe) -> BoxFuture<'static, Box<dyn Send>>;
}

/// The query of the probe at `client`, on its way to an upstream server.
pub(crate) struct ForwardedProbe {
    pub(crate) namespace: u64,
    pub(crate) client: SocketAddr,
    pub(crate) from: SocketAddr,
    pub(crate) to: SocketAddr,
}

/// A probe that has sent a query.
#[derive(Clone, Debug)]
pub(super) struct Prober {
    pub(super) probes: Arc<dyn Probes>,
    pub(super) client: SocketAddr,
}

impl Prober {
    /// Sends the query through a socket that no query of the workload shares, and waits for the response.
    pub(super) async fn exchange(
        &self,
        upstream: &Upstream,
        netns: &Arc<NetNs>,
        packet: &[u8],
    ) -> io::Result<Vec<u8>> {
        let socket = UdpSocket::from_std(upstream.open(netns, true).await?.into())?;
        socket.connect(upstream.addr).await?;

        let query = ForwardedProbe {
            namespace: netns.inode(),
            client: self.client,
            from: socket.local_addr()?,
            to: upstream.addr,
        };
        let _announcement = Arc::clone(&self.probes).announce(query).await;

        socket.send(packet).await?;
        let mut response = Vec::with_capacity(MAX_RESPONSE_LEN);
        socket.recv_buf(&mut response).await?;
        Ok(response)
    }
}
