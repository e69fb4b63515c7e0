//! Random commands against a naive model that keeps everything in maps.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use overlay_lb::{
    Backend, BackendState, Balancer, Config, Flow, Outcome, Policy, Protocol, Verdict,
};
use proptest::prelude::*;

#[derive(Clone, Debug)]
enum Command {
    SetService(u8, Policy),
    RemoveService(u8),
    SetBackend {
        service: u8,
        id: u8,
        weight: u16,
        drains: bool,
    },
    RemoveBackend(u8, u8),
    Report(u8, u8, Outcome),
    Wait(Duration),
    Pick(u8, u16, Protocol),
    Open(u8, u16, Protocol),
    Close(u8, u16, Protocol),
}

#[derive(Default)]
struct Model {
    now: Duration,
    services: BTreeMap<u8, (Policy, BTreeMap<u8, ModelBackend>)>,
    flows: BTreeMap<Flow, Known>,
    /// Whether there is no handshake timeout.
    is_proxy: bool,
    /// A proxy's open connections, the oldest first.
    connections: Vec<(Flow, Known)>,
    /// Distinguishes a backend from an earlier one with the same id.
    instances: u32,
}

struct ModelBackend {
    instance: u32,
    backend: Backend,
    has_succeeded: bool,
    /// Consecutive reports against `is_down`.
    reports: u8,
    is_down: bool,
    /// It gets no new flows until then.
    failed_until: Option<Duration>,
}

struct Known {
    service: u8,
    id: u8,
    instance: u32,
    /// The first second in which the flow is forgotten.
    expires: u64,
    /// The second of its first packet, if there was no other one.
    opened: Option<u64>,
    /// It is a UDP flow whose backend has drained.
    is_ending: bool,
}

proptest! {
    #[test(slow)]
    fn the_balancer_does_what_the_model_does(commands in prop::collection::vec(command(), 1..200), is_proxy: bool) {
        let mut config = Config::default();
        config.handshake_timeout = (!is_proxy).then_some(config.connection_timeout);
        let mut balancer = Balancer::new(config, 3);
        let mut model = Model { is_proxy, ..Model::default() };
        for command in commands {
            model.step(&mut balancer, &command)?;
            while balancer.poll_timeout().is_some_and(|deadline| deadline <= model.now) {
                balancer.handle_timeout(model.now);
            }
            model.check_counts(&balancer)?;
        }
    }

    #[test]
    fn any_address_can_be_a_client(
        source: [u8; 16], destination: [u8; 16], source_port: u16, destination_port: u16, v4: bool, seed: u64,
    ) {
        let address = |octets: [u8; 16]| match octets {
            [a, b, c, d, ..] if v4 => IpAddr::from([a, b, c, d]),
            _ => IpAddr::from(octets),
        };
        let flow = Flow::tcp((address(source), source_port).into(), (address(destination), destination_port).into());
        let mut balancer = Balancer::new(Config::default(), seed);
        balancer.set_service(0, &[], Policy::ClientAffinity { timeout: Duration::MAX }).unwrap();
        balancer.set_backend(&0, 0, Backend::new((address(source), source_port).into())).unwrap();
        for now in [Duration::ZERO, Duration::MAX] {
            prop_assert_eq!(balancer.open(now, &0, flow), Verdict::Forward(0));
            balancer.report(now, &0, &0, Outcome::Failed);
            balancer.close(now, flow, Duration::MAX);
        }
    }
}

impl Model {
    fn step(
        &mut self,
        balancer: &mut Balancer<u8, u8>,
        command: &Command,
    ) -> Result<(), TestCaseError> {
        match *command {
            Command::SetService(service, policy) => {
                balancer.set_service(service, &[], policy).unwrap();
                self.services.entry(service).or_default().0 = policy;
            }
            Command::RemoveService(service) => {
                balancer.remove_service(&service);
                self.services.remove(&service);
            }
            Command::SetBackend {
                service,
                id,
                weight,
                drains,
            } => {
                let backend = Backend::new(address(id)).with_weight(weight);
                let backend = if drains { backend.draining() } else { backend };
                let result = balancer.set_backend(&service, id, backend);
                prop_assert_eq!(result.is_ok(), self.services.contains_key(&service));
                if let Some((_, backends)) = self.services.get_mut(&service) {
                    self.instances += 1;
                    let instance = self.instances;
                    let new = ModelBackend {
                        instance,
                        backend,
                        has_succeeded: false,
                        reports: 0,
                        is_down: false,
                        failed_until: None,
                    };
                    backends.entry(id).or_insert(new).backend = backend;
                }
            }
            Command::RemoveBackend(service, id) => {
                balancer.remove_backend(&service, &id);
                self.services
                    .get_mut(&service)
                    .and_then(|(_, backends)| backends.remove(&id));
            }
            Command::Report(service, id, outcome) => {
                balancer.report(self.now, &service, &id, outcome);
                let now = self.now;
                if let Some(backend) = self
                    .services
                    .get_mut(&service)
                    .and_then(|(_, all)| all.get_mut(&id))
                {
                    backend.report(now, outcome);
                }
            }
            Command::Wait(time) => self.wait(time),
            Command::Pick(service, client, protocol) => {
                let flow = flow(service, client, protocol);
                let expected = self.known(flow);
                let verdict = balancer.pick(self.now, &service, flow);
                match expected {
                    Some(expected) => prop_assert_eq!(verdict, expected, "{:?}", flow),
                    None => self.check_new(service, flow, verdict)?,
                }
            }
            Command::Open(service, client, protocol) => {
                let flow = flow(service, client, protocol);
                let verdict = balancer.open(self.now, &service, flow);
                if self.is_proxy && protocol.has_connections() {
                    self.check_connection(service, flow, verdict)?;
                } else if let Some(first) = self.backend_in_handshake(flow) {
                    prop_assert_eq!(verdict, Verdict::Forward(first));
                } else {
                    self.flows.remove(&flow);
                    self.check_new(service, flow, verdict)?;
                }
            }
            Command::Close(service, client, protocol) => {
                let flow = flow(service, client, protocol);
                balancer.close(self.now, flow, Duration::ZERO);
                self.close(flow);
            }
        }
        Ok(())
    }

    fn close(&mut self, flow: Flow) {
        self.flows.remove(&flow);
        if let Some(oldest) = self.connections.iter().position(|(open, _)| *open == flow) {
            self.connections.remove(oldest);
        }
    }

    /// Failed backends whose time has come are on trial.
    fn wait(&mut self, time: Duration) {
        self.now += time;

        for (_, backends) in self.services.values_mut() {
            for backend in backends.values_mut() {
                if backend
                    .failed_until
                    .is_some_and(|deadline| deadline <= self.now)
                {
                    backend.failed_until = None;
                    backend.is_down = false;
                    backend.reports = 2;
                }
            }
        }
    }

    /// The verdict for a known flow; `None` if the flow is new.
    fn known(&mut self, flow: Flow) -> Option<Verdict<u8>> {
        if let Some(known) = self.newest_connection(flow) {
            return Some(match self.backend_that_keeps(known) {
                Some(_) => Verdict::Forward(known.id),
                None => Verdict::Reset,
            });
        }

        let mut known = self.flows.remove(&flow)?;
        if known.expires <= self.now.as_secs() {
            return None;
        }
        let Some(backend) = self.backend_that_keeps(&known) else {
            return flow.protocol.has_connections().then_some(Verdict::Reset);
        };

        if !known.is_ending {
            known.expires = self.expiry(flow);
        }
        let is_draining = backend.backend.state == BackendState::Draining;
        known.is_ending |= is_draining && flow.protocol == Protocol::Udp;
        known.opened = None;

        let verdict = Verdict::Forward(known.id);
        self.flows.insert(flow, known);
        Some(verdict)
    }

    fn newest_connection(&self, flow: Flow) -> Option<&Known> {
        let (_, known) = self.connections.iter().rfind(|(open, _)| *open == flow)?;
        Some(known)
    }

    /// Checks and records a proxy's new connection.
    fn check_connection(
        &mut self,
        service: u8,
        flow: Flow,
        verdict: Verdict<u8>,
    ) -> Result<(), TestCaseError> {
        self.flows.remove(&flow);

        let shared = self.newest_connection(flow).filter(|known| {
            self.backend_that_keeps(known).is_some() && self.candidates(service).contains(&known.id)
        });
        if let Some(&Known { id, .. }) = shared {
            prop_assert_eq!(verdict, Verdict::Forward(id));
            self.remember(flow, service, id);
        } else {
            self.check_new(service, flow, verdict)?;
        }

        self.connections.extend(self.flows.remove_entry(&flow));
        Ok(())
    }

    /// Each backend counts a proxy's open connections, and at most the flows from `pick` besides,
    /// which expire lazily.
    fn check_counts(&self, balancer: &Balancer<u8, u8>) -> Result<(), TestCaseError> {
        for service in 0..2 {
            for id in 0..5 {
                let is_ours = |known: &&Known| known.service == service && known.id == id;
                let open = self
                    .connections
                    .iter()
                    .map(|(_, known)| known)
                    .filter(is_ours)
                    .count();
                let picked = self.flows.values().filter(is_ours).count();

                let counted = balancer.flows_of(&service, &id) as usize;
                prop_assert!(
                    (open..=open + picked).contains(&counted),
                    "{counted} for {open} connections and {picked} flows"
                );
            }
        }
        Ok(())
    }

    /// The backend that a repeated SYN must reach.
    fn backend_in_handshake(&self, flow: Flow) -> Option<u8> {
        let now = self.now.as_secs();
        let known = self.flows.get(&flow)?;
        self.backend_that_keeps(known)?;
        (now < known.expires && now <= known.opened? + 130).then_some(known.id)
    }

    fn backend_that_keeps(&self, known: &Known) -> Option<&ModelBackend> {
        let (_, backends) = self.services.get(&known.service)?;
        let backend = backends.get(&known.id)?;

        let ignores_health = backends
            .values()
            .all(|other| !other.is_active() || other.failed_until.is_some());
        let is_draining = backend.backend.state == BackendState::Draining;
        let keeps_flows = is_draining || ignores_health || !backend.is_down;
        (backend.instance == known.instance && keeps_flows).then_some(backend)
    }

    fn check_new(
        &mut self,
        service: u8,
        flow: Flow,
        verdict: Verdict<u8>,
    ) -> Result<(), TestCaseError> {
        let candidates: Vec<u8> = self.candidates(service);
        match verdict {
            Verdict::Forward(id) => {
                prop_assert!(candidates.contains(&id), "{id} is none of {candidates:?}");
                if self.services[&service].0 == Policy::Maglev {
                    prop_assert_eq!(verdict, self.pick_without_history(service, flow));
                }
                self.remember(flow, service, id);
            }
            Verdict::NoBackend => {
                prop_assert!(candidates.is_empty(), "{candidates:?} are not used")
            }
            Verdict::Reset => prop_assert!(false, "a new flow was reset"),
        }
        Ok(())
    }

    fn candidates(&self, service: u8) -> Vec<u8> {
        let Some((_, backends)) = self.services.get(&service) else {
            return Vec::new();
        };
        let active = || backends.iter().filter(|(_, backend)| backend.is_active());
        let healthy: Vec<u8> = active()
            .filter(|(_, backend)| backend.failed_until.is_none())
            .map(|(id, _)| *id)
            .collect();
        if healthy.is_empty() {
            active().map(|(id, _)| *id).collect()
        } else {
            healthy
        }
    }

    /// What a node chooses that knows nothing but the present backends.
    fn pick_without_history(&self, service: u8, flow: Flow) -> Verdict<u8> {
        let mut balancer = Balancer::new(Config::default(), 3);
        balancer.set_service(service, &[], Policy::Maglev).unwrap();
        for id in self.candidates(service).into_iter().rev() {
            balancer
                .set_backend(&service, id, self.services[&service].1[&id].backend)
                .unwrap();
        }
        balancer.pick(self.now, &service, flow)
    }

    fn expiry(&self, flow: Flow) -> u64 {
        let timeout = if flow.protocol.has_connections() {
            7_440
        } else {
            120
        };
        self.now.as_secs() + timeout + 1
    }

    fn remember(&mut self, flow: Flow, service: u8, id: u8) {
        let instance = self.services[&service].1[&id].instance;
        self.flows.insert(
            flow,
            Known {
                service,
                id,
                instance,
                expires: self.expiry(flow),
                opened: Some(self.now.as_secs()),
                is_ending: false,
            },
        );
    }
}

impl ModelBackend {
    fn is_active(&self) -> bool {
        self.backend.state == BackendState::Active && self.backend.weight > 0
    }

    fn report(&mut self, now: Duration, outcome: Outcome) {
        let threshold = if self.is_down { 2 } else { 3 };
        let has_succeeded = outcome == Outcome::Succeeded;
        self.has_succeeded |= has_succeeded;

        if has_succeeded == self.is_down {
            self.reports += 1;
        } else {
            self.reports = 0;
        }
        if self.reports == threshold {
            self.is_down = !self.is_down;
            self.reports = 0;
        }

        let has_failed = self.is_down || !self.has_succeeded;
        self.failed_until = has_failed.then_some(now + Duration::from_secs(30));
    }
}

fn command() -> impl Strategy<Value = Command> {
    let policy = prop_oneof![
        3 => Just(Policy::Maglev),
        1 => Just(Policy::RoundRobin),
        1 => Just(Policy::LeastConnections),
        1 => Just(Policy::ClientAffinity { timeout: Duration::from_secs(10) }),
    ];
    let protocol = || prop_oneof![Just(Protocol::Tcp), Just(Protocol::Udp)];
    let outcome = prop_oneof![1 => Just(Outcome::Succeeded), 2 => Just(Outcome::Failed)];
    let (service, id) = (0_u8..2, 0_u8..5);
    prop_oneof![
        2 => (service.clone(), policy).prop_map(|(service, policy)| Command::SetService(service, policy)),
        1 => service.clone().prop_map(Command::RemoveService),
        8 => (service.clone(), id.clone(), 0_u16..4, any::<bool>())
            .prop_map(|(service, id, weight, drains)| Command::SetBackend { service, id, weight, drains }),
        3 => (service.clone(), id.clone()).prop_map(|(service, id)| Command::RemoveBackend(service, id)),
        8 => (service.clone(), id, outcome).prop_map(|(service, id, outcome)| Command::Report(service, id, outcome)),
        2 => (0_u64..200_000).prop_map(|time| Command::Wait(Duration::from_millis(time))),
        1 => Just(Command::Wait(Duration::from_secs(8_000))),
        20 => (service.clone(), 0_u16..20, protocol()).prop_map(|(service, client, protocol)| Command::Pick(service, client, protocol)),
        8 => (service.clone(), 0_u16..4, protocol()).prop_map(|(service, client, protocol)| Command::Open(service, client, protocol)),
        4 => (service, 0_u16..4, protocol()).prop_map(|(service, client, protocol)| Command::Close(service, client, protocol)),
    ]
}

fn address(id: u8) -> SocketAddr {
    ([10, 0, 0, id], 80).into()
}

fn flow(service: u8, client: u16, protocol: Protocol) -> Flow {
    Flow::new(
        protocol,
        ([198, 51, 100, 1], client).into(),
        ([192, 0, 2, service], 80).into(),
    )
}
