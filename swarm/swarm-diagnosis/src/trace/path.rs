//! Works out from the cluster state which backends serve an address, and how they are reached.

use std::net::{IpAddr, SocketAddr};

use overlay_linux::shell::CommandLine;
use swarm_state::{
    NetworkId, NodeId, State, TaskId,
    object::{Network, Node, Service},
    spec::{PortConfig, Protocol, PublishMode, PublishOn},
};

use super::{
    Remedy, Step, StepKind,
    denial::Denial,
    destination::Destination,
    probe::MAX_FLOWS,
    remedies,
    source::Source,
    text::list,
    workload::{Host, Workload, spread},
};
use crate::wording::{Command, wording};

/// The path that a connection should take.
#[derive(Clone, Debug)]
pub(crate) struct Path {
    pub(crate) source: Source,
    pub(crate) destination: Destination,
    /// The address to which the source connects.
    pub(crate) addr: SocketAddr,
    pub(crate) route: Route,
    /// The node that selects a backend, and at which the tunnels begin.
    pub(crate) entry: Host,
    pub(crate) backends: Vec<Backend>,
    /// The number of backends beyond the limit, which are not observed.
    pub(crate) omitted: usize,
    /// All workloads that may receive the flows through an overlay network, whether or not they are observed.
    pub(crate) receivers: Vec<(NodeId, TaskId)>,
    /// The port in the backends.
    pub(crate) target_port: u16,
    pub(crate) service: Option<BackendService>,
    pub(crate) vxlan_port: u16,
    /// Whether the tunnels are encrypted.
    pub(crate) is_encrypted: bool,
    /// A setting that forbids this connection: the step to show if it does fail.
    pub(crate) restriction: Option<Step>,
    pub(crate) denial: Option<Denial>,
}

#[derive(Clone, Debug)]
pub(crate) enum Route {
    /// The virtual IP of a service.
    Vip { network: NetworkId, name: String },
    /// The workloads' own addresses.
    Direct,
    /// A port of the routing mesh.
    Mesh { ingress: NetworkId },
    /// A port published with `mode=host`.
    HostPort,
    /// Any other port of a node, where a process on the host may be listening.
    HostProgram,
    /// An address outside the swarm.
    Outside,
}

#[derive(Clone, Debug)]
pub(crate) struct Backend {
    pub(crate) workload: Workload,
    /// Where the source reaches it without load balancing; `None` behind a published port.
    pub(crate) addr: Option<SocketAddr>,
}

/// The service of the backends.
#[derive(Clone, Debug)]
pub(crate) struct BackendService {
    pub(crate) name: String,
    pub(crate) ports: Vec<PortConfig>,
    /// The explanation and remedy to show if no task is ready.
    pub(crate) absence: (String, Remedy),
    /// The command to suggest if it listens only on loopback.
    pub(crate) listen_everywhere: Option<CommandLine>,
}

impl Path {
    /// The path to `addr`, one of the `addresses` of the destination's name. An error is the step
    /// that no connection can pass. `node` is the node that has `addr`, if any.
    pub(crate) fn plan(
        state: &State,
        source: &Source,
        destination: &Destination,
        addr: IpAddr,
        addresses: &[IpAddr],
        node: Option<NodeId>,
    ) -> Result<Self, Box<Step>> {
        let mut path = Self {
            source: source.clone(),
            destination: destination.clone(),
            addr: SocketAddr::new(addr, destination.port),
            route: Route::Outside,
            entry: source.host.clone(),
            backends: Vec::new(),
            omitted: 0,
            receivers: Vec::new(),
            target_port: destination.port,
            service: None,
            vxlan_port: state.cluster().map_or(0, |cluster| cluster.data_path_port),
            is_encrypted: false,
            restriction: None,
            denial: None,
        };

        if let Some(network) = state.networks().values().find(|network| {
            network
                .subnets
                .iter()
                .any(|subnet| subnet.net.contains(&addr))
        }) {
            path.plan_in_network(state, network, addresses)?;
            return Ok(path);
        }

        if let Some(node) = node.and_then(|id| state.node(id)) {
            path.plan_at_node(state, node);
        }

        if addr.is_loopback() && source.namespace().is_some() {
            path.restrict_to_own_sockets();
        }
        if source.is_internal(state) && !addr.is_loopback() {
            let configured = format!(
                "{}, so it cannot connect to anything outside them",
                source.describe_networks(state)
            );
            let remedy = remedies::leave_internal_networks(state, source);
            path.restrict(StepKind::Firewall, &configured, remedy);
        }
        Ok(path)
    }

    /// The destination of each flow. The first is the address that an ordinary client uses.
    pub(crate) fn targets(&self) -> Vec<SocketAddr> {
        // 64 flows miss a fault that affects one flow in eight once in 5,000 traces. A UDP server
        // receives every probe, and a server outside the swarm might take a burst for an attack.
        let mut count = match self.destination.protocol {
            _ if self.backends.is_empty() => 4,
            Protocol::Udp => 40,
            Protocol::Tcp | Protocol::Sctp => 64,
        };

        // Backends behind a published port cannot be addressed, so it takes more flows to hit each.
        if self.is_published() {
            count = (self.backends.len() * 8).clamp(count, MAX_FLOWS);
        }

        // Also probe each backend at its own address, so that all are covered whichever ones the load balancer picks.
        let direct = self.backends.iter().filter_map(|backend| backend.addr);
        let mut targets = vec![self.addr; count];
        targets.extend(direct.clone().cycle().take(direct.count() * 6));
        targets
    }

    /// Whether the destination is a published port.
    pub(crate) const fn is_published(&self) -> bool {
        matches!(self.route, Route::Mesh { .. } | Route::HostPort)
    }

    /// The network in which the entry node selects among ready backends.
    pub(crate) const fn balanced_network(&self) -> Option<NetworkId> {
        match self.route {
            Route::Vip { network, .. } | Route::Mesh { ingress: network } => Some(network),
            Route::Direct | Route::HostPort | Route::HostProgram | Route::Outside => None,
        }
    }

    fn plan_in_network(
        &mut self,
        state: &State,
        network: &Network,
        addresses: &[IpAddr],
    ) -> Result<(), Box<Step>> {
        let addr = self.addr.ip();
        let name = &network.spec.name;

        let vip_owner = state.services().values().find(|service| {
            service
                .endpoint
                .virtual_ips
                .iter()
                .any(|vip| vip.addr.addr() == addr)
        });
        let workloads: Vec<Workload> = match vip_owner {
            Some(service) => Workload::of_service(state, service.id),
            None => Workload::all(state)
                .filter(|workload| workload.addresses().any(|own| addresses.contains(&own)))
                .collect(),
        };
        let service = vip_owner.or_else(|| state.service(workloads.first()?.service?));

        if vip_owner.is_none() && workloads.is_empty() {
            let configured = format!("{addr} is in network {name}");
            let observed = "no service, running task or attachment has this address";
            let remedy = match wording().command(Command::ExplainAddress(addr)) {
                Some(command) => Remedy::command(
                    "Use a name, because task addresses change. To look this one up, run",
                    command,
                ),
                None => Remedy::advice("Use a name, because the addresses of workloads change"),
            };
            let step = Step::new(StepKind::Network, &configured).seen(observed);
            return Err(Box::new(step.failed(remedy)));
        }

        // Even a source outside the network may reach it, as a host does if the network is exposed.
        self.receivers = workloads
            .iter()
            .map(|workload| (workload.host.id, workload.id))
            .collect();

        if !self.source.is_in(state, network.id) {
            let configured = format!(
                "{addr} is in network {name}, but {}",
                self.source.describe_networks(state)
            );
            let remedy = if network.is_ingress() {
                Remedy::advice("The ingress network only carries published ports. Use a name")
            } else {
                remedies::share_network(
                    state,
                    &self.source,
                    &self.destination,
                    Some(network),
                    service,
                )
            };
            self.restrict(StepKind::Network, &configured, remedy);
            return Ok(());
        }

        self.is_encrypted = network.keys.is_some();
        self.route = match vip_owner {
            Some(_) => Route::Vip {
                network: network.id,
                name: name.clone(),
            },
            None => Route::Direct,
        };
        self.set_backends(state, service, workloads, Some(network.id));
        Ok(())
    }

    fn plan_at_node(&mut self, state: &State, node: &Node) {
        self.entry = node.into();
        self.route = Route::HostProgram;

        // Look for `mode=host` ports in the tasks' status, because the node may have picked the number itself.
        for task in state.tasks_on(node.id) {
            if let Some(published) = self.destination.find_published(&task.status.port_status)
                && published.mode() == PublishMode::Host
                && let Some(workload) = Workload::of_task(state, task)
            {
                self.route = Route::HostPort;
                self.target_port = published.target_port;
                return self.set_published(state, state.service(task.service_id), vec![workload]);
            }
        }

        for service in state.services().values() {
            let Some(published) = self.destination.find_published(&service.endpoint.ports) else {
                continue;
            };

            let workloads = Workload::of_service(state, service.id);
            match state.ingress() {
                Some(ingress) if published.mode() == PublishMode::Ingress => {
                    self.is_encrypted = ingress.keys.is_some();
                    self.route = Route::Mesh {
                        ingress: ingress.id,
                    };
                    self.target_port = published.target_port;
                    self.set_published(state, Some(service), workloads);
                }
                _ => self.restrict_to_nodes_of(state, service, &workloads),
            }
            return;
        }

        self.restrict_to_published_ports(state);
    }

    fn set_published(
        &mut self,
        state: &State,
        service: Option<&Service>,
        workloads: Vec<Workload>,
    ) {
        self.set_backends(state, service, workloads, None);

        // The label does not apply to the programs and workloads of the node itself.
        if let Some(service) = service
            && let Some(limit) = service.spec.labels.get(PublishOn::LABEL)
            && self.source.host.id != self.entry.id
        {
            let name = &service.spec.name;
            let label = PublishOn::LABEL;
            let configured = format!("the label {label} opens the ports of {name} only at {limit}");
            let remedy = Remedy::suggest(
                "Connect to such an address, or open the ports at all addresses",
                &[Command::RemoveLabel {
                    service: name,
                    label,
                }],
            );
            self.restrict(StepKind::Port, &configured, remedy);
        }
    }

    /// Selects the backends to observe. `network` is the network in which the source can reach them directly, if any.
    fn set_backends(
        &mut self,
        state: &State,
        service: Option<&Service>,
        mut workloads: Vec<Workload>,
        network: Option<NetworkId>,
    ) {
        // Interleave the nodes first, so that the backends within the limit cover as many of them as possible.
        spread(&mut workloads);
        self.omitted = workloads.len().saturating_sub(MAX_BACKENDS);

        for workload in workloads.into_iter().take(MAX_BACKENDS) {
            let ip = network.and_then(|network| workload.address_in(network, self.addr.ip()));
            let addr = ip.map(|ip| SocketAddr::new(ip, self.target_port));
            self.backends.push(Backend { workload, addr });
        }

        self.service = service.map(|service| BackendService {
            name: service.spec.name.clone(),
            ports: service.endpoint.ports.clone(),
            absence: remedies::explain_tasks(state, service),
            listen_everywhere: remedies::listen_everywhere(service, self.target_port),
        });
    }

    /// Handles a `mode=host` port on a node that runs no task of its service.
    fn restrict_to_nodes_of(&mut self, state: &State, service: &Service, workloads: &[Workload]) {
        let configured = format!(
            "{} publishes this port with mode=host, and has no running task on {}",
            service.spec.name, self.entry.name
        );
        let remedy = match workloads.first() {
            Some(first) => self.source.redirect(
                format!("Connect to the node of a task: {}", list(workloads)),
                &self.destination.with_host(&first.host.name),
            ),
            None => remedies::explain_tasks(state, service).1,
        };
        self.restrict(StepKind::Port, &configured, remedy);
    }

    /// Handles a port that no service publishes, although a process on the host may listen there.
    fn restrict_to_published_ports(&mut self, state: &State) {
        let Destination { port, protocol, .. } = self.destination;
        // The usual mistakes are using the target port, or the right number with the wrong protocol.
        let similar = state
            .services()
            .values()
            .flat_map(|service| {
                service
                    .endpoint
                    .ports
                    .iter()
                    .map(|port| (&service.spec.name, port))
            })
            .find(|(_, other)| {
                other.published_port != 0
                    && [other.target_port, other.published_port].contains(&port)
            });

        let mut configured = format!("no service publishes {port}/{protocol}");
        let remedy = match similar {
            Some((service, it)) => {
                let target = it.target_port;
                let published = it.published_port;
                let meant = Destination {
                    protocol: it.protocol(),
                    ..self.destination.with_port(published)
                };
                configured += &format!(
                    "; {service} publishes its port {target} as {published}/{}",
                    meant.protocol
                );
                self.source.redirect("Use the published port", &meant)
            }
            None => Remedy::advice(wording().publish_port(port, protocol, &self.entry.name)),
        };
        self.restrict(StepKind::Port, &configured, remedy);
    }

    /// Handles a loopback address inside a workload.
    fn restrict_to_own_sockets(&mut self) {
        let configured = format!(
            "{} is {} itself, not its node or another task",
            self.addr.ip(),
            self.source.name()
        );
        let remedy = Remedy::suggest(
            "For a process on the host, use the node's address. For a service, use its name",
            &[Command::ListServices],
        );
        self.restrict(StepKind::Network, &configured, remedy);
    }

    fn restrict(&mut self, kind: StepKind, configured: &str, remedy: Remedy) {
        let host = if kind == StepKind::Port {
            &self.entry
        } else {
            &self.source.host
        };
        self.restriction = Some(Step::new(kind, configured).on(&host.name).failed(remedy));
    }
}

const MAX_BACKENDS: usize = 32;
