//! Reserves published ports on the host: a program of the host keeps a port that it uses, and no
//! program can open a published port.
//!
//! nf_tables translates most connections to published ports before they reach these sockets. Two
//! kinds of clients reach them, and are relayed to a workload:
//!
//! - programs that connect to `[::1]`, because such packets cannot leave the loopback device;
//! - workloads of this host, because the selected workload may be on this host too, and ports of the
//!   gateway bridge are isolated.
//!
//! Packets of other hosts arrive here if `publish-on` excludes them from a port in host mode, or if
//! another program has deleted our rules. They are dropped, so that the client sends them again
//! when the rules are restored.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use nix::net::if_::if_nametoindex;
use overlay_lb::{Protocol, swarm::PortKey};
use socket2::{Domain, SockFilter, Socket, Type};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream, UdpSocket},
    runtime::Handle,
    task::{AbortHandle, JoinSet},
    time::{sleep, timeout},
};

use crate::{link_names::GATEWAY_BRIDGE, mesh_addresses::ANY_HOST, topology::DesiredState};

/// The sockets that reserve ports in the host's namespace.
#[derive(Debug, Default)]
pub(crate) struct ReservedPorts(BTreeMap<PortKey, Reservation>);

#[derive(Debug)]
struct Reservation {
    /// Reserves the port until it is dropped.
    _socket: Socket,
    relays: Vec<AbortHandle>,
    /// The interface of the gateway bridge, from which the sockets accept packets.
    gateway: u32,
}

impl ReservedPorts {
    /// Reserves the published ports of the state and releases others. Returns those that another
    /// program uses.
    pub(crate) fn reserve(&mut self, state: &DesiredState) -> BTreeSet<PortKey> {
        let host_ports = state
            .topology
            .workloads
            .values()
            .flat_map(|workload| &workload.host_ports);
        let host_ports = host_ports.map(|port| PortKey::new(port.protocol, port.published));
        let published: BTreeSet<PortKey> = state
            .tables
            .ports
            .keys()
            .copied()
            .chain(host_ports)
            .collect();
        let gateway = if_nametoindex(GATEWAY_BRIDGE).unwrap_or_default();
        self.0
            .retain(|port, reservation| published.contains(port) && reservation.gateway == gateway);
        let mut in_use = BTreeSet::new();
        for port in published
            .into_iter()
            .filter(|port| port.protocol != Protocol::Sctp)
        {
            if self.0.contains_key(&port) {
                continue;
            }
            match Reservation::new(port.protocol, port.port, gateway) {
                Ok(reservation) => drop(self.0.insert(port, reservation)),
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => drop(in_use.insert(port)),
                Err(_) => {} // the port works without a reservation
            }
        }
        in_use
    }

    /// Whether the port must be reserved before it is published.
    pub(crate) fn is_missing(&self, port: PortKey) -> bool {
        port.protocol != Protocol::Sctp && !self.0.contains_key(&port)
    }

    /// Releases a port.
    pub(crate) fn release(&mut self, port: PortKey) {
        self.0.remove(&port);
    }
}

impl Reservation {
    fn new(protocol: Protocol, port: u16, gateway: u32) -> io::Result<Self> {
        let socket = bind(protocol, (Ipv4Addr::UNSPECIFIED, port).into(), gateway)?;
        let ipv6 = match bind(protocol, (Ipv6Addr::UNSPECIFIED, port).into(), gateway) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => return Err(error),
            bound => bound.ok(), // fails without IPv6
        };
        let Ok(runtime) = Handle::try_current() else {
            return Ok(Self {
                _socket: socket,
                relays: Vec::new(),
                gateway,
            });
        };
        let _entered = runtime.enter();
        let mut relays = Vec::new();
        for socket in [Some(socket.try_clone()?), ipv6].into_iter().flatten() {
            let relay = match protocol {
                Protocol::Udp => {
                    runtime.spawn(relay_datagrams(UdpSocket::from_std(socket.into())?, port))
                }
                Protocol::Tcp | Protocol::Sctp => runtime.spawn(relay_connections(
                    TcpListener::from_std(socket.into())?,
                    port,
                )),
            };
            relays.push(relay.abort_handle());
        }
        Ok(Self {
            _socket: socket,
            relays,
            gateway,
        })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.relays.iter().for_each(AbortHandle::abort);
    }
}

/// Opens a socket that accepts packets only from the loopback interface and the one with the index
/// `gateway`.
fn bind(protocol: Protocol, address: SocketAddr, gateway: u32) -> io::Result<Socket> {
    let is_stream = protocol != Protocol::Udp;
    let kind = if is_stream { Type::STREAM } else { Type::DGRAM };
    let socket = Socket::new(Domain::for_address(address), kind, None)?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.set_reuse_address(is_stream)?; // ignores closed connections, but not listeners
    socket.set_nonblocking(true)?;
    socket.attach_filter(&[
        SockFilter::new(LOAD_WORD, 0, 0, INTERFACE_INDEX),
        SockFilter::new(JUMP_IF_EQUAL, 2, 0, LOOPBACK_INDEX),
        SockFilter::new(JUMP_IF_EQUAL, 1, 0, gateway),
        SockFilter::new(RETURN, 0, 0, 0),
        SockFilter::new(RETURN, 0, 0, u32::MAX),
    ])?;
    socket.bind(&address.into())?;
    if is_stream {
        socket.listen(128)?;
    }
    Ok(socket)
}

async fn relay_connections(listener: TcpListener, port: u16) {
    let mut clients = JoinSet::new();
    loop {
        let Ok((mut client, _)) = listener.accept().await else {
            sleep(Duration::from_millis(10)).await; // out of file descriptors
            continue;
        };
        while clients.try_join_next().is_some() {}
        if clients.len() >= MAX_CONNECTIONS {
            continue; // closes it
        }
        clients.spawn(async move {
            if let Some(mut workload) = connect_to_workload(port).await {
                let _ = client.set_nodelay(true);
                let _ = workload.set_nodelay(true);
                let _ = copy_bidirectional(&mut client, &mut workload).await;
            }
        });
    }
}

/// Tries again for a while: the port is open a moment before the rules of a new service exist.
async fn connect_to_workload(port: u16) -> Option<TcpStream> {
    for _ in 0..MAX_CONNECTION_ATTEMPTS {
        if let Ok(workload) = TcpStream::connect((ANY_HOST, port)).await {
            return Some(workload);
        }
        sleep(CONNECTION_INTERVAL).await;
    }
    None
}

/// Uses one socket for each client, so that its datagrams go to the same workload.
async fn relay_datagrams(socket: UdpSocket, port: u16) {
    let socket = Arc::new(socket);
    let mut flows: BTreeMap<SocketAddr, DatagramFlow> = BTreeMap::new();
    let mut answers = JoinSet::new();
    let mut datagram = vec![0; MAX_DATAGRAM_LEN];
    for number in 0_u64.. {
        let Ok((len, client)) = socket.recv_from(&mut datagram).await else {
            continue;
        };
        if flows
            .get(&client)
            .is_none_or(|flow| flow.answers.is_finished())
        {
            while answers.try_join_next().is_some() {}
            flows.retain(|_, flow| !flow.answers.is_finished());
            if flows.len() >= MAX_DATAGRAM_FLOWS
                && let Some((&oldest, flow)) = flows.iter().min_by_key(|(_, flow)| flow.last_used)
            {
                flow.answers.abort();
                flows.remove(&oldest);
            }
            let Ok(workload) = UdpSocket::bind(SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0))).await
            else {
                continue;
            };
            if workload.connect((ANY_HOST, port)).await.is_err() {
                continue;
            }
            let workload = Arc::new(workload);
            let answers = answers.spawn(relay_answers(
                Arc::clone(&workload),
                Arc::clone(&socket),
                client,
            ));
            flows.insert(
                client,
                DatagramFlow {
                    workload,
                    answers,
                    last_used: number,
                },
            );
        }
        if let (Some(flow), Some(datagram)) = (flows.get_mut(&client), datagram.get(..len)) {
            flow.last_used = number;
            let _ = flow.workload.send(datagram).await; // UDP: loss is normal
        }
    }
}

/// The datagrams between one client and a workload.
struct DatagramFlow {
    workload: Arc<UdpSocket>,
    answers: AbortHandle,
    /// The number of the client's last datagram.
    last_used: u64,
}

async fn relay_answers(workload: Arc<UdpSocket>, socket: Arc<UdpSocket>, client: SocketAddr) {
    let mut datagram = vec![0; MAX_DATAGRAM_LEN];
    while let Ok(Ok(len)) = timeout(DATAGRAM_FLOW_TIMEOUT, workload.recv(&mut datagram)).await {
        let _ = socket
            .send_to(datagram.get(..len).unwrap_or_default(), client)
            .await;
    }
}

/// `BPF_LD | BPF_W | BPF_ABS`, an instruction of classic BPF.
const LOAD_WORD: u16 = 0x20;
/// `BPF_JMP | BPF_JEQ | BPF_K`.
const JUMP_IF_EQUAL: u16 = 0x15;
/// `BPF_RET | BPF_K`: the number of bytes to accept.
const RETURN: u16 = 0x06;
/// `SKF_AD_OFF + SKF_AD_IFINDEX`: the interface on which the packet arrived.
const INTERFACE_INDEX: u32 = 0xffff_f008;
/// The same in every namespace.
const LOOPBACK_INDEX: u32 = 1;
const MAX_CONNECTION_ATTEMPTS: u32 = 20;
const CONNECTION_INTERVAL: Duration = Duration::from_millis(100);
const MAX_DATAGRAM_LEN: usize = 65_535;
/// Maximum number of connections to one port at a time.
const MAX_CONNECTIONS: usize = 4096;
/// Maximum number of clients of one port at a time. A new one replaces the one that has been silent
/// for the longest time.
const MAX_DATAGRAM_FLOWS: usize = 1024;
/// After this time without an answer a client can get another workload. The default of connection
/// tracking for UDP.
const DATAGRAM_FLOW_TIMEOUT: Duration = Duration::from_secs(120);
