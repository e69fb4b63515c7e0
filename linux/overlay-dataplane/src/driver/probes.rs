//! Connects [`Discovery`], [`Sampler`] and [`Echoes`] to their shared socket, the clock and the topology.

use std::{
    collections::BTreeSet,
    fs, io,
    net::{IpAddr, SocketAddr},
    os::fd::AsFd,
    path::PathBuf,
    sync::Arc,
};

use overlay_linux::userspace::ProbeSocket;
use tokio::{
    net::UdpSocket,
    sync::{mpsc, watch},
    task::spawn_blocking,
    time::{Instant, sleep, sleep_until},
};

use super::{Shared, sampling::HostEnvironment, twin_probing::TwinProbing};
use crate::{
    TunnelState,
    health::{
        echo::Echoes,
        path_mtu::{Discovery, Message, Output},
        samples::{Event, Sampler},
    },
    kernel::probe_rules::socket_addr,
    model::{topology::Topology, underlay::ProbeResults},
    pace::Pace,
};

/// Returns the task that probes the hosts of the applied topology. The saved path MTU is restored first, so that a
/// restart does not change the MTU of any network.
pub(super) fn start(shared: Arc<Shared>) -> impl Future<Output = ()> {
    let file = shared.config.state_dir.join(FILE_NAME);
    let text = fs::read_to_string(&file).unwrap_or_default();
    let results = ProbeResults {
        mtu: text.trim().parse().ok(),
        socket_error: None,
    };
    shared.write_state().set_path(results.clone());

    let driver = Driver {
        topologies: shared.topology.subscribe(),
        shared,
        file,
        results,
    };
    async move {
        driver.run().await;
    }
}

struct Driver {
    shared: Arc<Shared>,
    topologies: watch::Receiver<Option<Arc<Topology>>>,
    file: PathBuf,
    results: ProbeResults,
}

/// Two descriptors for the same socket: one for sending probes, and one that tokio polls for input.
struct Socket {
    sender: ProbeSocket,
    receiver: UdpSocket,
}

impl Driver {
    /// Probes until the data plane stops, reopening the socket whenever necessary.
    #[expect(clippy::disallowed_methods, reason = "the closure takes no lock")]
    async fn run(mut self) -> Option<()> {
        self.topologies.wait_for(Option::is_some).await.ok()?;

        loop {
            let topology = self.topology()?;
            let socket = Socket::open(&topology);

            let error = socket.as_ref().err();
            self.results.socket_error =
                error.map(|error| format!("{}: {error}", socket_addr(&topology)));
            self.publish();

            match socket {
                Ok(socket) => self.probe(&socket, topology).await?,
                Err(_) => sleep(self.shared.config.check_interval).await,
            }
        }
    }

    /// Runs the state machines on one socket. Returns `Some` when the tunnel address or port has changed, so that the
    /// socket must be reopened, and `None` when the data plane has stopped.
    #[expect(
        clippy::indexing_slicing,
        reason = "a read returns at most the length of its buffer"
    )]
    async fn probe(&mut self, socket: &Socket, mut topology: Arc<Topology>) -> Option<()> {
        let mut buffer = vec![0; u16::MAX.into()];
        let mut discovery = Discovery::new(self.results.mtu, now(), rand::random());
        let mut sampler = Sampler::new(rand::random());
        self.shared.tunnels().clear();
        self.configure(&mut discovery, &mut sampler, &topology);

        let mut echoes = Echoes::default();
        let (sender, mut requests) = mpsc::unbounded_channel();
        self.shared.echo_requests.send_replace(Some(sender));
        let shared = Arc::clone(&self.shared);
        let mut twins = TwinProbing::new(&shared.fast_path);
        let mut rounds = shared.pace.rounds(Pace::ROUND);
        let mut awakenings = shared.pace.awakenings();

        loop {
            while let Some(mut output) = discovery.poll_output() {
                if let Output::Transmit { message, .. } = &mut output {
                    twins.add_warning(message);
                }
                self.handle_output(output, &mut sampler, &socket.sender, topology.vxlan_port)
                    .await;
            }
            while let Some((peer, event)) = sampler.poll_output() {
                twins.handle_event(peer, event);
                self.handle_event(&mut discovery, peer, event);
            }

            let env = HostEnvironment {
                shared: &shared,
                topology: &topology,
                socket: &socket.sender,
            };
            let timeouts = [sampler.poll_timeout(), discovery.poll_timeout()];
            let deadline = timeouts.into_iter().flatten().min().map(Instant::from_std);
            tokio::select! {
                received = socket.receiver.recv_from(&mut buffer) => {
                    let Ok((len, from)) = received else { continue };
                    let payload = &buffer[..len];

                    // Three protocols share this socket, and each ignores the datagrams of the others.
                    match Message::parse(payload, from.ip()) {
                        Some(message) => {
                            twins.handle_message(&topology, from.ip(), message);
                            discovery.handle_input(now(), from.ip(), message);
                        }
                        None => {
                            sampler.handle_datagram(now(), &env, from, payload);
                            echoes.handle_datagram(payload);
                        }
                    }
                }
                () = shared.pace.next_round(&mut rounds) => sampler.start_round(now(), &env, shared.pace.is_quick()),
                Ok(()) = awakenings.changed() => sampler.catch_up(now(), &env),
                () = twins.probe(&env, &discovery) => {}
                Some(request) = requests.recv() => {
                    if let Some((echo, to)) = echoes.start(&topology, request, rand::random()) {
                        let _ = socket.sender.send_to(&echo, to); // an error is a lost echo
                    }
                }
                () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {
                    // We only track the earliest deadline, but a call before its own deadline has no effect on a state
                    // machine.
                    discovery.set_slowdown(shared.pace.slowdown());
                    discovery.handle_timeout(now());
                    sampler.handle_timeout(now(), &env);
                }
                changed = self.topologies.changed() => {
                    changed.ok()?;
                    let next = self.topology()?;
                    let has_other_addr = next.underlay.addr != topology.underlay.addr;
                    if has_other_addr || next.vxlan_port != topology.vxlan_port {
                        return Some(());
                    }
                    self.configure(&mut discovery, &mut sampler, &next);
                    topology = next;
                }
            }
        }
    }

    fn configure(&self, discovery: &mut Discovery, sampler: &mut Sampler, topology: &Topology) {
        let vteps = vteps(topology);
        discovery.configure(now(), topology.underlay.mtu, &vteps);
        sampler.configure(&vteps);
        self.shared.tunnels().retain(|vtep, _| vteps.contains(vtep));
    }

    fn handle_event(&self, discovery: &mut Discovery, peer: IpAddr, event: Event) {
        match event {
            Event::Used => {}
            Event::Checking => discovery.check_soon(now(), peer),
            Event::Surveyed(status) => {
                self.shared.tunnels().entry(peer).or_default().1 = status;

                // A fault rarely affects just one tunnel.
                if status.has_passed == Some(false) && status.loss.is_none() {
                    self.shared.pace.hurry();
                }
            }
        }
    }

    async fn handle_output(
        &mut self,
        output: Output,
        sampler: &mut Sampler,
        socket: &ProbeSocket,
        port: u16,
    ) {
        match output {
            Output::Transmit { to, message } => {
                // A send error, such as `EMSGSIZE`, is treated like any other lost probe.
                let _ = socket.send_to(&message.emit(to), SocketAddr::new(to, port));
            }
            Output::Measured { peer, mtu } => tracing::info!(%peer, mtu, "path MTU measured"),
            Output::Observed { peer, tunnel } => {
                self.shared.tunnels().entry(peer).or_default().0 = tunnel;
                let is_silent =
                    matches!(tunnel.state, TunnelState::Silent | TunnelState::ReceiveOnly);
                sampler.set_silent(peer, is_silent);
            }
            Output::PathMtu(mtu) => {
                match mtu {
                    Some(mtu) => tracing::info!(mtu, "networks adapt to the smallest path MTU"),
                    None => tracing::info!("networks use the full MTU of the interface again"),
                }
                self.results.mtu = mtu;
                self.publish();

                let file = self.file.clone();
                if let Ok(Err(error)) = spawn_blocking(move || store(file, mtu)).await {
                    tracing::warn!(%error, "cannot store the path MTU");
                }
            }
        }
    }

    fn topology(&mut self) -> Option<Arc<Topology>> {
        self.topologies.borrow_and_update().clone()
    }

    fn publish(&self) {
        if self.shared.write_state().set_path(self.results.clone()) {
            self.shared.changed.notify_one();
        }
    }
}

impl Socket {
    fn open(topology: &Topology) -> io::Result<Self> {
        let sender = ProbeSocket::open(socket_addr(topology), topology.underlay.addr)?;
        let receiver = UdpSocket::from_std(sender.as_fd().try_clone_to_owned()?.into())?;
        Ok(Self { sender, receiver })
    }
}

/// The VTEPs to probe. Hosts that are down are left out, so that they no longer limit the path MTU.
fn vteps(topology: &Topology) -> BTreeSet<IpAddr> {
    topology
        .peers
        .values()
        .filter(|peer| !peer.is_down)
        .map(|peer| peer.vtep)
        .filter(|vtep| vtep.is_ipv4() == topology.underlay.addr.is_ipv4())
        .collect()
}

/// Saves the path MTU. There is no need for fsync, because the file only protects open connections, and those do not
/// survive a crash of the host.
fn store(file: PathBuf, mtu: Option<u16>) -> io::Result<()> {
    match mtu {
        Some(mtu) => fs::write(file, format!("{mtu}\n")),
        None => fs::remove_file(file),
    }
}

fn now() -> std::time::Instant {
    Instant::now().into_std()
}

const FILE_NAME: &str = "path-mtu";
