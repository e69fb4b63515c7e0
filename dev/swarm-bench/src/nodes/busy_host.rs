//! The cost of a change on a host with a large conntrack table.
#![expect(clippy::disallowed_types, reason = "the flows need sockets")]

use std::net::{Ipv4Addr, UdpSocket};
use std::time::Duration;
use std::{fs, io};

use swarm_client::system_error::Context as _;
use tokio::time::sleep;

use super::services::{create_network, remove_service, run_service};
use crate::error::BenchError;
use crate::managers::host::ManagerHost;
use crate::rows::{RATIO, Row};

/// Measures a swarm of one node, before and after its host gets `thousands` of unrelated flows.
pub(super) async fn measure(
    node: &ManagerHost,
    thousands: u16,
) -> Result<Vec<Option<Row>>, BenchError> {
    let api = node.client();
    node.init_swarm().await?;
    create_network(&api, "app").await?;
    run_service(&api, "keep", "app", 1, Some(8080)).await?;

    let quiet = cost_of_a_service(node).await?;
    let filled = node
        .host
        .run(|| add_flows(thousands))
        .and_then(|result| result);
    filled.context("fill the conntrack table")?;
    let busy = cost_of_a_service(node).await?;

    Ok(vec![
        Row::new("service/cpu/quiet", vec![quiet * 1e3], "ms"),
        Row::new("service/cpu/busy", vec![busy * 1e3], "ms"),
        Row::new("service/cpu/busy_vs_quiet", vec![busy / quiet], RATIO),
    ])
}

/// The daemon's CPU seconds for a service that comes and goes.
async fn cost_of_a_service(node: &ManagerHost) -> Result<f64, BenchError> {
    let api = node.client();
    sleep(PAUSE).await;

    let before = node.cpu_seconds();
    for _ in 0..SERVICES {
        run_service(&api, "brief", "app", 1, None).await?;
        sleep(PAUSE).await;
        remove_service(&api, "brief").await?;
        sleep(PAUSE).await;
    }
    Ok((node.cpu_seconds() - before) / f64::from(SERVICES))
}

fn add_flows(thousands: u16) -> io::Result<()> {
    fs::write("/proc/sys/net/netfilter/nf_conntrack_udp_timeout", "600")?;
    for source in 0..thousands {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 20_000 + source))?;
        for port in 30_000..31_000 {
            socket.send_to(b"x", (Ipv4Addr::new(127, 0, 0, 2), port))?;
        }
    }
    Ok(())
}

const SERVICES: u32 = 5;
/// Time for the work that follows a change, such as the searches of conntrack.
const PAUSE: Duration = Duration::from_secs(1);
