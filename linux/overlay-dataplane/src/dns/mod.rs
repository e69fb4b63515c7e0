//! The embedded DNS server in each workload's network namespace.
//!
//! The server resolves the [names](overlay_lb::swarm::dns) of services and workloads in the
//! workload's networks, using the same endpoints as the load balancer. Other queries go to the
//! upstream servers in their order. Queries from internal workloads never leave their networks.
//!
//! A namespace can also be in networks of a container engine, which has its own DNS server for them.
//! That server is then asked first for every name that the cluster does not have.
//!
//! The server does not bind port 53, so that the workload remains free to listen on `0.0.0.0:53`.
//! DNAT rules redirect queries to the real port.

mod host;
mod incoming;
mod limits;
mod origin;
mod port_rules;
mod probes;
mod resolv_conf;
mod server;
mod sockets;
mod stats;
mod udp_upstreams;
mod upstream;

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
    ops::RangeInclusive,
    sync::Arc,
};

use futures_util::future::BoxFuture;
use overlay_linux::{keeper::SocketKeeper, resolv_conf::DnsServer};
use tokio::{
    sync::watch,
    task::{AbortHandle, JoinSet},
};

pub(crate) use self::origin::{Origin, Upstream};
pub(crate) use self::port_rules::{add_port_rules, redirect_queries};
pub(crate) use self::probes::{ForwardedProbe, Probes};
pub use self::resolv_conf::{host_servers, resolv_conf};
pub(crate) use self::stats::QueryCounters;
use self::{
    limits::Limits,
    udp_upstreams::DedicatedPorts,
    upstream::{External, Upstreams},
};
use crate::{Config, NetNs, Workload, pace::Pace};

/// The default address of the DNS server inside each workload, the same as in Docker.
pub const SERVER_ADDR: Ipv4Addr = Workload::DEFAULT_DNS_ADDR;

/// The port that the server really listens on; DNAT rules redirect port 53 to it. IANA lists it as
/// reserved, so it is unlikely to clash with an application.
pub const SERVER_PORT: u16 = 1011;

const DNS_PORT: u16 = 53;

/// The source of our queries to another server on the workload's loopback device. The DNAT rules
/// skip them, because that server may have the same address as ours.
const FORWARDER_ADDR: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 10);

/// What the servers need from the data plane that runs them.
pub(crate) trait Driver: Probes {
    /// Stops glibc from [sorting](crate::kernel::address_order) the IPv4 addresses of a name in the namespace with
    /// this inode. The future ends when that has been done, and is `None` if there is nothing to do.
    fn keep_address_order(&self, namespace: u64) -> Option<BoxFuture<'static, ()>>;
}

/// Where a server listens.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct ServerId {
    /// The inode of its namespace.
    pub(crate) namespace: u64,
    pub(crate) addr: Ipv4Addr,
}

/// What a DNS server needs to know about the workload that it serves.
#[derive(Debug, Eq, PartialEq)]
pub(crate) struct DnsClient {
    pub(crate) netns: Arc<NetNs>,
    /// The upstream servers, or `None` to use the host's.
    pub(crate) upstream_servers: Option<Vec<Upstream>>,
    /// The servers of its namespace's other networks.
    pub(crate) namespace_servers: Vec<IpAddr>,
    /// The workload's addresses and VIPs. If the host uses this workload as its resolver,
    /// forwarding to them would loop.
    pub(crate) own_addresses: Vec<IpAddr>,
}

/// The running DNS servers.
#[derive(Debug)]
pub(crate) struct DnsServers {
    running: BTreeMap<ServerId, RunningServer>,
    keeper: SocketKeeper,
    host_servers: watch::Sender<Vec<DnsServer>>,
    dedicated_ports: DedicatedPorts,
    driver: Arc<dyn Driver>,
}

#[derive(Debug)]
struct RunningServer {
    client: DnsClient,
    limits: Arc<Limits>,
    upstreams: watch::Sender<Arc<Upstreams>>,
    task: AbortHandle,
}

impl ServerId {
    const fn all_in(namespace: u64) -> RangeInclusive<Self> {
        let [first, last] = [Ipv4Addr::UNSPECIFIED, Ipv4Addr::BROADCAST];
        Self {
            namespace,
            addr: first,
        }..=Self {
            namespace,
            addr: last,
        }
    }

    /// The name under which the keeper holds one of this server's sockets. The inode is a safe key
    /// because a held socket keeps its namespace alive, so the number cannot be reused.
    fn socket_name(self, kind: &str) -> String {
        format!("dns {kind} {} {}", self.namespace, self.addr)
    }
}

impl DnsServers {
    pub(crate) fn new(keeper: &SocketKeeper, driver: Arc<dyn Driver>) -> Self {
        Self {
            running: BTreeMap::new(),
            keeper: keeper.clone(),
            host_servers: watch::Sender::default(),
            dedicated_ports: DedicatedPorts::default(),
            driver,
        }
    }

    /// The background task that passes changes of the host's DNS servers on to the running servers.
    pub(crate) fn follow_host(&self, pace: &Pace) -> impl Future<Output = ()> + use<> {
        host::follow(self.host_servers.clone(), pace.rounds(Pace::LONG_ROUND))
    }

    /// Runs a server in `tasks` for each of a namespace's clients, and stops its other servers. A
    /// server that has panicked is started again.
    pub(crate) fn update(
        &mut self,
        namespace: u64,
        clients: BTreeMap<ServerId, DnsClient>,
        config: &Config,
        tasks: &mut JoinSet<()>,
        counters: &Arc<QueryCounters>,
        resolver: impl Fn(ServerId) -> Arc<server::Resolver>,
    ) {
        self.running
            .extract_if(ServerId::all_in(namespace), |id, server| {
                !clients.contains_key(id) || server.task.is_finished()
            })
            .for_each(drop);

        for (id, client) in clients {
            if let Some(server) = self.running.get_mut(&id) {
                server.set_client(client, config, &self.host_servers);
                continue;
            }

            let limits = self.limits_of(id.namespace);
            let (upstreams, receiver) =
                watch::channel(client.upstreams(config, &self.host_servers, &limits).into());
            let netns = Arc::clone(&client.netns);
            let driver = Some(Arc::clone(&self.driver));
            let task = server::start(
                id,
                netns,
                &self.keeper,
                counters,
                resolver(id),
                receiver,
                driver,
            );
            let server = RunningServer {
                client,
                limits,
                upstreams,
                task: tasks.spawn(task),
            };
            self.running.insert(id, server);
        }
    }

    /// A namespace can have several servers, but they do not multiply its limits.
    fn limits_of(&self, namespace: u64) -> Arc<Limits> {
        match self.running.range(ServerId::all_in(namespace)).next() {
            Some((_, server)) => Arc::clone(&server.limits),
            None => Arc::new(Limits::new(&self.dedicated_ports)),
        }
    }
}

impl RunningServer {
    fn set_client(
        &mut self,
        client: DnsClient,
        config: &Config,
        host: &watch::Sender<Vec<DnsServer>>,
    ) {
        if client != self.client {
            self.upstreams
                .send_replace(client.upstreams(config, host, &self.limits).into());
            self.client = client;
        }
    }
}

impl DnsClient {
    fn upstreams(
        &self,
        config: &Config,
        host: &watch::Sender<Vec<DnsServer>>,
        limits: &Arc<Limits>,
    ) -> Upstreams {
        let in_namespace = self.namespace_servers.iter().copied();
        Upstreams {
            netns: Arc::clone(&self.netns),
            limits: Arc::clone(limits),
            in_namespace: in_namespace.map(Upstream::of_other_network).collect(),
            external: self.external_servers(config, host),
            prober: None,
        }
    }

    fn external_servers(&self, config: &Config, host: &watch::Sender<Vec<DnsServer>>) -> External {
        if let Some(own) = &self.upstream_servers {
            return External::Own(own.clone());
        }

        let servers = if let Some(configured) = &config.dns_servers {
            // Configured servers never change, so the sender can be dropped right away.
            watch::channel(configured.iter().copied().map(DnsServer::from).collect()).1
        } else {
            host::subscribe(host)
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
