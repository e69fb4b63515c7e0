//! Forwards the datagrams of a UDP port. Each sender gets a socket of its own in the demo's network.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::Route;

/// Runs until it is cancelled.
#[expect(
    clippy::indexing_slicing,
    reason = "a read returns at most the length of its buffer"
)]
pub(super) async fn serve(socket: std::net::UdpSocket, route: Arc<Route>) -> io::Result<()> {
    socket.set_nonblocking(true)?;
    let local = Arc::new(UdpSocket::from_std(socket)?);

    let mut queues: BTreeMap<SocketAddr, mpsc::Sender<Vec<u8>>> = BTreeMap::new();
    let mut flows = JoinSet::new();
    let mut buffer = vec![0; MAX_DATAGRAM_LEN];
    loop {
        let (len, sender) = local.recv_from(&mut buffer).await?;

        // Forget the flows that have timed out or failed, so that their senders can start new ones.
        while flows.try_join_next().is_some() {}
        queues.retain(|_, queue| !queue.is_closed());

        // Evict a flow rather than reject the new one: clients such as `dig` use each source port only once.
        if !queues.contains_key(&sender) && queues.len() >= MAX_FLOWS {
            queues.pop_first();
        }
        let queue = queues.entry(sender).or_insert_with(|| {
            let (queue, datagrams) = mpsc::channel(QUEUE_LEN);
            let local = Arc::clone(&local);
            flows.spawn(relay(datagrams, local, sender, Arc::clone(&route)));
            queue
        });

        // Drop the datagram if the queue is full, because waiting would hold up all other flows.
        let _ = queue.try_send(buffer[..len].to_vec());
    }
}

/// Relays the flow of one sender until it is idle.
#[expect(
    clippy::indexing_slicing,
    reason = "a read returns at most the length of its buffer"
)]
async fn relay(
    mut datagrams: mpsc::Receiver<Vec<u8>>,
    local: Arc<UdpSocket>,
    sender: SocketAddr,
    route: Arc<Route>,
) -> io::Result<()> {
    let _permit = route.permits.acquire().await;
    let client = &route.demo.client;
    let remote = client.run(|| std::net::UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)))??;
    remote.set_nonblocking(true)?;
    let remote = UdpSocket::from_std(remote)?;

    let mut buffer = vec![0; MAX_DATAGRAM_LEN];
    loop {
        tokio::select! {
            datagram = datagrams.recv() => {
                let Some(datagram) = datagram else {
                    return Ok(());
                };
                let node = *route.node.borrow();
                remote.send_to(&datagram, (node, route.port)).await?;
            }
            len = remote.recv(&mut buffer) => {
                local.send_to(&buffer[..len?], sender).await?;
            }
            () = sleep(IDLE_TIMEOUT) => return Ok(()),
        }
    }
}

const MAX_DATAGRAM_LEN: usize = 65_535;
/// The limit on concurrent flows per forwarded port.
const MAX_FLOWS: usize = 64;
const QUEUE_LEN: usize = 64;
/// Matches conntrack's default UDP timeout.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
