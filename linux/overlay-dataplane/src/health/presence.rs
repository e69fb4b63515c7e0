//! Checks whether a given host's data plane is still installed at an address. The remote kernel answers the
//! probe, so this works even when no daemon is running there.
//!
//! ```text
//!   any machine                                         host B
//!     probe that names B, to the port of VXLAN ───────▶ a rule rejects it
//!     socket ◀───────────────────────────────────────── ICMP error with an unusual code
//! ```
//!
//! An [echo](crate::health::echo) needs no ICMP, but returns only to hosts of the cluster. This probe needs
//! neither a data plane nor privileges.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use tokio::{net::UdpSocket, time::sleep};

use crate::{
    HostId,
    kernel::probe_rules::presence::{Answer, FLAGS, digest},
};

/// Sends probes from the local address `source` until the kernel at `vtep` (an address with the VXLAN port)
/// confirms that it has the data plane of `host`. It never gives up, so wrap it in a timeout.
///
/// Any host with at least one peer responds, even while its data plane is paused or stopped, but not after
/// a reboot. The response is an ICMP error, so it is unauthenticated, a firewall may drop it, and Linux
/// limits it to one per second after the first six.
///
/// # Errors
///
/// `source` is not an address of this host, or there is no route to `vtep`.
pub async fn wait_for_presence(
    host: impl Into<HostId>,
    source: IpAddr,
    vtep: SocketAddr,
) -> io::Result<()> {
    let probe = datagram(&host.into());
    let answer = Some(Answer::of(vtep.ip()).errno as i32);

    let socket = UdpSocket::bind((source, 0)).await?;
    socket.connect(vtep).await?;
    loop {
        // An ICMP error surfaces on the next socket call, which may be either of these two. Errors other
        // than the expected one are ignored.
        let send_error = socket.send(&probe).await.err();
        sleep(PROBE_INTERVAL).await;

        if send_error
            .into_iter()
            .chain(socket.take_error()?)
            .any(|error| error.raw_os_error() == answer)
        {
            return Ok(());
        }
    }
}

/// A VXLAN header without a VNI, followed by the host's digest where a frame would have its destination.
fn datagram(host: &HostId) -> Vec<u8> {
    let mut payload = vec![FLAGS, 0, 0, 0, 0, 0, 0, 0];
    payload.extend(digest(host).octets());
    payload
}

const PROBE_INTERVAL: Duration = Duration::from_millis(100);
