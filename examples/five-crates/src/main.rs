//! A small overlay network made of the five base crates.
//!
//! Raft replicates the address allocator, gossip tells every node where the workloads are, the
//! balancer picks a server, and VXLAN carries the frames.
#![allow(clippy::print_stdout, reason = "an example prints")]

mod addresses;
mod node;
mod workload;

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};

use overlay_ipam::Owner;
use overlay_lb::{Backend, Balancer, Config, Flow, Policy, Verdict};
use tokio::time::Instant;

use crate::node::Node;
use crate::workload::Workload;

type Result<T, E = Box<dyn std::error::Error + Send + Sync>> = std::result::Result<T, E>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let first = Node::start(1).await?;
    let second = Node::start(2).await?;
    let third = Node::start(3).await?;

    // Any node can allocate, because Raft forwards its commands to the leader.
    second.addresses.create_network().await?;
    let vip = second.addresses.lease(Owner::Vip(SERVICE.into())).await?;
    println!("{SERVICE} has the virtual IP {vip}");

    tokio::spawn(first.attach("web.1", SERVICE).await?.serve());
    tokio::spawn(second.attach("web.2", SERVICE).await?.serve());
    let mut client = Client::new(third.attach("client.1", "client").await?, vip)?;

    client.set_servers(&third.wait_for_servers(SERVICE, 2).await?)?;
    client.request(1).await?;
    client.request(2).await?;

    // Gossip notices the failure, and the two remaining nodes are still a majority for Raft.
    println!("node 1 fails, and node 3 replaces its server");
    first.fail().await;
    third.wait_for_servers(SERVICE, 1).await?;
    tokio::spawn(third.attach("web.3", SERVICE).await?.serve());

    client.set_servers(&third.wait_for_servers(SERVICE, 2).await?)?;
    client.request(3).await?;
    client.request(4).await
}

/// A workload that spreads its requests over the servers behind a virtual IP.
struct Client {
    workload: Workload,
    vip: SocketAddr,
    balancer: Balancer<&'static str, Ipv4Addr>,
    started: Instant,
}

impl Client {
    fn new(workload: Workload, vip: Ipv4Addr) -> Result<Self> {
        let mut balancer = Balancer::new(Config::default(), 42);
        balancer.set_service(SERVICE, &[], Policy::RoundRobin)?;
        Ok(Self {
            workload,
            vip: (vip, SERVICE_PORT).into(),
            balancer,
            started: Instant::now(),
        })
    }

    fn set_servers(&mut self, servers: &[Ipv4Addr]) -> Result<()> {
        let known: Vec<Ipv4Addr> = self
            .balancer
            .backends(SERVICE)
            .map(|(addr, _)| *addr)
            .collect();
        for gone in known.iter().filter(|addr| !servers.contains(addr)) {
            self.balancer.remove_backend(SERVICE, gone);
        }

        for &addr in servers {
            let backend = Backend::new((addr, SERVICE_PORT).into());
            self.balancer.set_backend(SERVICE, addr, backend)?;
        }
        Ok(())
    }

    async fn request(&mut self, number: u16) -> Result<()> {
        // A flow sticks to its server, so each request comes from a port of its own.
        let from = SocketAddrV4::new(self.workload.addr, 40_000 + number);
        let flow = Flow::udp(from.into(), self.vip);
        let now = self.started.elapsed();
        let Verdict::Forward(server) = self.balancer.pick(now, SERVICE, flow) else {
            return Err("the service has no server".into());
        };

        let to = SocketAddrV4::new(server, SERVICE_PORT);
        let sender = self.workload.request(from, to).await?;
        println!("request {number} was answered by {}", sender.ip());
        Ok(())
    }
}

/// The name of the overlay, for both the allocator and gossip.
const NETWORK: &str = "app";
const SERVICE: &str = "web";
const SERVICE_PORT: u16 = 80;
