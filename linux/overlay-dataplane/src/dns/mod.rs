//! The DNS server that each workload has in its network namespace.
//!
//! It answers the names of services and workloads in the workload's networks, from the same
//! endpoints that the load balancer uses ([the names](overlay_lb::swarm::dns)). It forwards other
//! names to the upstream servers, several at a time, and returns the first usable answer. Names of
//! the cluster are never forwarded, and the queries of internal workloads never leave their networks.
//!
//! A namespace can also be in networks of a container engine, which has its own DNS server for them.
//! That server is then asked first for every name that the cluster does not have.
//!
//! It listens on another port than 53, so that a program of the workload can listen at
//! `0.0.0.0:53`. DNAT rules change the port.

mod host;
mod origin;
mod pending;
mod port_rules;
mod resolv_conf;
mod server;
mod sockets;
mod stats;
mod upstream;

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use overlay_linux::keeper::SocketKeeper;
use tokio::{
    sync::watch,
    task::{AbortHandle, JoinSet},
};

pub(crate) use self::origin::{Origin, Upstream};
pub(crate) use self::port_rules::{add_port_rules, redirect_queries};
pub use self::resolv_conf::{host_servers, resolv_conf};
pub(crate) use self::stats::QueryCounters;
use self::{
    pending::PendingQueries,
    upstream::{External, Upstreams},
};
use crate::{Config, NetNs, Workload};

/// The default address of the DNS server inside of each workload. It is the same as Docker's.
pub const SERVER_ADDR: Ipv4Addr = Workload::DEFAULT_DNS_ADDR;

/// The port of the server's sockets. DNAT rules send the queries for port 53 there. IANA has
/// reserved it, so other programs do not listen on it.
pub const SERVER_PORT: u16 = 1011;

const DNS_PORT: u16 = 53;

/// The source of our queries to another server on the workload's loopback device. The DNAT rules
/// skip them, because that server may have the same address as ours.
const FORWARDER_ADDR: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 10);

/// Where a server listens.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct ServerId {
    /// The inode of its namespace.
    pub(crate) namespace: u64,
    pub(crate) addr: Ipv4Addr,
}

/// A workload, as its DNS server needs to know it.
#[derive(Debug, Eq, PartialEq)]
pub(crate) struct DnsClient {
    pub(crate) netns: Arc<NetNs>,
    /// Its upstream servers; `None` means those of the host.
    pub(crate) upstream_servers: Option<Vec<Upstream>>,
    /// The servers of its namespace's other networks.
    pub(crate) namespace_servers: Vec<IpAddr>,
    /// Its addresses and VIPs. If the host uses it as a resolver, it must not get its own queries.
    pub(crate) own_addresses: Vec<IpAddr>,
}

/// The running DNS servers.
#[derive(Debug)]
pub(crate) struct DnsServers {
    running: BTreeMap<ServerId, RunningServer>,
    keeper: SocketKeeper,
    pending: PendingQueries,
    host_servers: watch::Sender<Vec<IpAddr>>,
}

#[derive(Debug)]
struct RunningServer {
    client: DnsClient,
    upstreams: watch::Sender<Arc<Upstreams>>,
    task: AbortHandle,
}

impl ServerId {
    /// The name under which the keeper has one of its sockets. That keeps the namespace alive, so no
    /// other one gets the inode.
    fn socket_name(self, kind: &str) -> String {
        format!("dns {kind} {} {}", self.namespace, self.addr)
    }
}

impl DnsServers {
    pub(crate) fn new(keeper: &SocketKeeper) -> Self {
        Self {
            running: BTreeMap::new(),
            keeper: keeper.clone(),
            pending: PendingQueries::claim(keeper),
            host_servers: watch::Sender::default(),
        }
    }

    /// The background task that passes changes of the host's DNS servers on to the running servers.
    pub(crate) fn follow_host(&self) -> impl Future<Output = ()> + use<> {
        host::follow(self.host_servers.clone())
    }

    /// Runs a server in `tasks` for each of these clients, and stops all others. A server that has
    /// panicked is started again.
    pub(crate) fn update(
        &mut self,
        clients: BTreeMap<ServerId, DnsClient>,
        config: &Config,
        tasks: &mut JoinSet<()>,
        counters: &Arc<QueryCounters>,
        resolver: impl Fn(ServerId) -> Arc<server::Resolver>,
    ) {
        self.running
            .retain(|id, server| clients.contains_key(id) && !server.task.is_finished());
        self.pending.retain(|id| clients.contains_key(id));

        for (id, client) in clients {
            if let Some(server) = self.running.get_mut(&id) {
                server.set_client(client, config, &self.host_servers);
                continue;
            }

            let (upstreams, receiver) =
                watch::channel(client.upstreams(config, &self.host_servers).into());
            let netns = Arc::clone(&client.netns);
            let pending = self.pending.clone();
            let task = server::start(
                id,
                netns,
                &self.keeper,
                pending,
                counters,
                resolver(id),
                receiver,
            );
            let server = RunningServer {
                client,
                upstreams,
                task: tasks.spawn(task),
            };
            self.running.insert(id, server);
        }
    }
}

impl RunningServer {
    fn set_client(
        &mut self,
        client: DnsClient,
        config: &Config,
        host: &watch::Sender<Vec<IpAddr>>,
    ) {
        if client != self.client {
            self.upstreams
                .send_replace(client.upstreams(config, host).into());
            self.client = client;
        }
    }
}

impl DnsClient {
    fn upstreams(&self, config: &Config, host: &watch::Sender<Vec<IpAddr>>) -> Upstreams {
        let in_namespace = self.namespace_servers.iter().copied();
        Upstreams {
            netns: Arc::clone(&self.netns),
            in_namespace: in_namespace.map(Upstream::of_other_network).collect(),
            external: self.external_servers(config, host),
        }
    }

    fn external_servers(&self, config: &Config, host: &watch::Sender<Vec<IpAddr>>) -> External {
        if let Some(own) = &self.upstream_servers {
            return External::Own(own.clone());
        }

        let servers = if let Some(configured) = &config.dns_servers {
            watch::channel(configured.clone()).1
        } else {
            // A new workload must not have to wait for the next poll.
            let current = host_servers();
            if !current.is_empty() || host.is_closed() {
                host.send_replace(current);
            }
            host.subscribe()
        };
        let except = self.own_addresses.clone();
        External::Host { servers, except }
    }
}

impl Drop for RunningServer {
    fn drop(&mut self) {
        self.task.abort();
    }
}
