//! New connections at a constant rate for a long time: they must not fill the conntrack table of
//! the ingress node.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use std::{fs, thread};

use overlay_linux::link::{Change, LinkName, Netlink, Op};
use overlay_linux::netns::NetNs;
use socket2::{Domain, Socket, Type};
use swarm_client::out;
use swarm_client::system_error::Context as _;
use swarm_demo::{Cluster, wait_until};

use super::create_service;
use crate::error::BenchError;
use crate::load::{CONNECT_TIMEOUT, Received, parse_result};
use crate::process::{PipedProcess, own_program};
use crate::rows::Row;

/// Publishes a service, and connects to it through a node that does not run its task.
///
/// # Errors
///
/// The service did not start, or a request failed.
pub(super) async fn measure(cluster: &Cluster, seconds: u16) -> Result<Vec<Row>, BenchError> {
    let [_, backend, ingress] = cluster.nodes.as_slice() else {
        return Err(BenchError::Testbed {
            report: "the swarm needs three nodes".to_owned(),
        });
    };
    let constraint = format!("node.hostname=={}", backend.node.name);
    create_service(cluster, "web", PORT, &[&constraint], &[]).await?;

    let client = cluster.client.netns();
    let to = SocketAddr::from((ingress.node.addr, PORT));
    wait_until("the port is open", CONNECT_TIMEOUT, async || {
        let connected = client.run(|| {
            Socket::new(Domain::IPV4, Type::STREAM, None)?
                .connect_timeout(&to.into(), Duration::from_secs(1))
        });
        connected.flatten().map_err(|error| error.to_string())
    })
    .await?;

    open_connections(client, ingress.netns(), to, seconds)
}

/// Opens up to [`RATE`] connections per second from `client` to the ingress node.
fn open_connections(
    client: &NetNs,
    ingress: &NetNs,
    to: SocketAddr,
    seconds: u16,
) -> Result<Vec<Row>, BenchError> {
    let before = repeated_syns(client)?;
    let mut command = own_program();
    command.args(
        format!("bench-load request {to} --reconnect --rate {RATE} --seconds {seconds}").split(' '),
    );
    // One address has too few ports to fill the table: its connections would replace each other's
    // entries.
    let netlink = Netlink::open_in(client).context("open netlink")?;
    let dev = LinkName::new("eth1").expect("the name is valid");
    for host in 200..232 {
        let source = IpAddr::from([192, 168, 99, host]);
        let report = netlink.apply(&[Op::new(Change::AddAddress {
            dev: dev.clone(),
            address: source.into(),
        })]);
        if !report.is_ok() {
            return Err(BenchError::Testbed {
                report: report.to_string(),
            });
        }
        command.args(["--from", &source.to_string()]);
    }
    let mut process = PipedProcess::start(client, command)?;
    let mut entries = Vec::new();
    for second in 1..=seconds {
        thread::sleep(Duration::from_secs(1));
        let count = read(ingress, "/proc/sys/net/netfilter/nf_conntrack_count")?;
        entries.extend(count.trim().parse::<f64>());
        if second % 60 == 0 {
            let repeated = repeated_syns(client)? - before;
            out::stderr_line(format_args!(
                "{second} of {seconds} s   {} entries   {repeated} repeated SYNs",
                count.trim()
            ));
        }
    }
    let received: Received = parse_result(&process.finish(CONNECT_TIMEOUT)?)?;
    let rows = [
        Row::new("soak/connections", vec![received.rate()], "per second"),
        Row::new(
            "soak/repeated_syns",
            vec![repeated_syns(client)? - before],
            "packets",
        ),
        Row::new("soak/conntrack", entries, "entries"),
    ];
    Ok(rows.into_iter().flatten().collect())
}

/// How often the first packet of a connection, or its answer, was lost.
fn repeated_syns(netns: &NetNs) -> Result<f64, BenchError> {
    let text = read(netns, "/proc/thread-self/net/netstat")?;
    let mut lines = text
        .lines()
        .filter(|line| line.starts_with("TcpExt:"))
        .map(str::split_whitespace);
    let counters = lines
        .next()
        .zip(lines.next())
        .map(|(names, values)| names.zip(values));
    let counter =
        counters.and_then(|mut counters| counters.find(|(name, _)| *name == "TCPSynRetrans"));
    let count = counter.and_then(|(_, value)| value.parse().ok());
    count.ok_or_else(|| BenchError::Testbed {
        report: "the kernel has no counter TCPSynRetrans".to_owned(),
    })
}

fn read(netns: &NetNs, path: &str) -> Result<String, BenchError> {
    Ok(netns
        .run(|| fs::read_to_string(path))
        .flatten()
        .context("read a counter of the kernel")?)
}

const PORT: u16 = 8080;
const RATE: u32 = 10_000;
