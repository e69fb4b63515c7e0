//! Runs a trace in rounds: resolve the name, announce the flows and start the captures, send the flows,
//! collect the captures, and examine the hop at which packets were lost.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    ops::RangeInclusive,
};

use futures_util::future::{join, join_all, try_join_all};
use swarm_state::{ClusterVersion, NodeId, RequestError, State, TaskId, spec::Protocol};

use super::{
    Outcome, Remedy, Step, StepKind, Trace, TraceRequest,
    destination::Destination,
    judge::Evidence,
    names,
    path::Path,
    policy,
    ports::ClientPorts,
    probe::{
        Attempt, Flows, InspectRequest, Inspection, MAX_FLOWS, Probe, ProbeReply, ProbeResult,
        ResolveRequest,
    },
    remedies,
    source::Source,
    workload::find_node,
};

/// What a trace needs from a manager.
pub trait Swarm: Sync {
    /// Reads the cluster state.
    fn read<R>(&self, read: impl FnOnce(&State) -> R) -> R;

    /// Asks a node to run a probe. Returns `None` if the node does not respond.
    fn probe(
        &self,
        node: NodeId,
        probe: Probe,
    ) -> impl Future<Output = Result<Option<ProbeResult>, RequestError>> + Send;
}

/// Traces connections in a swarm.
#[derive(Debug)]
pub struct Tracer<'a, S>(pub &'a S);

/// What a client in the source knows before it connects.
#[derive(Default)]
struct Lookup {
    /// The destination's addresses, or none if a step failed.
    addresses: Vec<IpAddr>,
    ephemeral_ports: Option<RangeInclusive<u16>>,
}

impl<S: Swarm> Tracer<'_, S> {
    /// Traces from every source, and returns the worst result.
    pub async fn trace(&self, request: &TraceRequest) -> Result<Trace, RequestError> {
        let destination: Destination = request.destination.parse()?;
        let sources = self
            .0
            .read(|state| Source::find(state, &request.source, &destination))?;

        let traces = sources.iter().map(|source| async {
            let mut steps = vec![self.0.read(|state| source.step(state, &sources))];
            self.follow(source, &destination, &mut steps).await?;

            let has_reply = steps.iter().any(|step| step.kind == StepKind::Reply);
            Ok::<_, RequestError>(Trace {
                source: source.to_string(),
                destination: destination.to_string(),
                connected: has_reply && !steps.iter().any(Step::has_failed),
                steps,
            })
        });

        // `false` sorts first, so a failed trace is preferred, and after that one that suggests a fix.
        let worst = try_join_all(traces).await?.into_iter().min_by_key(|trace| {
            (
                trace.connected,
                trace.steps.iter().all(|step| step.remedy.is_none()),
            )
        });
        Ok(worst.expect("there is at least one source"))
    }

    /// Adds the steps up to the first one that fails.
    async fn follow(
        &self,
        source: &Source,
        destination: &Destination,
        steps: &mut Vec<Step>,
    ) -> Result<(), RequestError> {
        let lookup = self.resolve(source, destination, steps).await?;

        let Some(addr) = names::preferred(&lookup.addresses) else {
            return Ok(());
        };
        steps.extend(self.connect(source, destination, addr, &lookup).await?);

        // A client that prefers IPv6 falls back at once if it is refused, but hangs if its packets
        // are lost. Outside the swarm, not reaching an IPv6 address is too common to mention.
        if addr.is_ipv4()
            && !steps.iter().any(Step::has_failed)
            && let Some(&ipv6) = lookup.addresses.iter().find(|address| address.is_ipv6())
            && self.0.read(|state| names::is_in_swarm(state, ipv6))
            && let Some(mut step) = self
                .connect(source, destination, ipv6, &lookup)
                .await?
                .pop()
            && step.has_failed()
            && step.loss.is_some()
        {
            step.outcome = Outcome::Warning;
            step.configured
                .insert_str(0, "over IPv6, which some clients prefer: ");
            steps.push(step);
        }
        Ok(())
    }

    /// Sends the flows to `addr`, one of the destination's addresses. Returns the steps after DNS.
    async fn connect(
        &self,
        source: &Source,
        destination: &Destination,
        addr: IpAddr,
        lookup: &Lookup,
    ) -> Result<Vec<Step>, RequestError> {
        let node = self.node_with(source, addr).await;
        let planned = self
            .0
            .read(|state| Path::plan(state, source, destination, addr, &lookup.addresses, node));
        let mut path = match planned {
            Ok(path) => path,
            Err(step) => return Ok(vec![*step]),
        };

        let flows = Flows {
            id: rand::random(),
            protocol: destination.protocol,
            client_ports: ClientPorts::allocate(lookup.ephemeral_ports.clone()),
            to: path.addr,
            target_port: path.target_port,
            vxlan_port: path.vxlan_port,
            has_echoes: !path.backends.is_empty(),
            is_stand_in: source.client.is_some() && !path.backends.is_empty(),
            is_encrypted: path.is_encrypted,
        };
        let id = flows.id;

        // The announcements and the captures must be in place before the first packet is sent.
        let (announced, watching) =
            join(self.announce(&path, &flows), self.watch(&path, &flows)).await;

        let probe = Probe::Connect {
            flows,
            namespace: source.namespace(),
            workload: source.workload.as_ref().map(|workload| workload.id),
            targets: path.targets(),
        };
        let result = self.0.probe(source.host.id, probe).await;
        self.withdraw(id, announced, source.host.id).await;

        let mut attempts = match result? {
            Some(ProbeResult::Attempts(attempts)) if !attempts.is_empty() => attempts,
            result => return Ok(vec![cannot_probe(source, result)]),
        };

        // The list comes from a worker, so its length cannot be trusted.
        attempts.truncate(MAX_FLOWS);

        let inspections = self.inspect(&path, id, &attempts, watching).await;
        path.denial = self
            .0
            .read(|state| policy::denial(state, &path, &inspections));
        let mut evidence = Evidence {
            path,
            attempts,
            inspections,
            examinations: Vec::new(),
        };

        // Now that the captures show where packets were lost, ask those hosts why.
        let answers = evidence.questions().into_iter().map(|question| async move {
            let probe = Probe::Examine(question.packet.clone());
            let ProbeResult::Examination(answer) =
                self.0.probe(question.host.id, probe).await.ok()??
            else {
                return None;
            };
            Some((question, answer))
        });
        evidence.examinations = join_all(answers).await.into_iter().flatten().collect();

        Ok(evidence.judge())
    }

    /// Adds the steps up to DNS.
    async fn resolve(
        &self,
        source: &Source,
        destination: &Destination,
        steps: &mut Vec<Step>,
    ) -> Result<Lookup, RequestError> {
        let literal = self.0.read(|state| names::without_dns(state, destination));
        let probe = Probe::Resolve(ResolveRequest {
            workload: source.workload.as_ref().map(|workload| workload.id),
            namespace: source.namespace(),
            host: destination.host.clone(),
            port: destination.port,
            needs_dns: literal.is_none(),
        });
        let result = self.0.probe(source.host.id, probe).await?;
        let Some(ProbeResult::Lookup {
            resolution,
            proxy,
            ephemeral_ports,
        }) = result
        else {
            steps.push(cannot_probe(source, result));
            return Ok(Lookup::default());
        };

        if destination.protocol == Protocol::Tcp {
            steps.extend(proxy.map(|proxy| names::proxy_warning(source, destination, &proxy)));
        }
        if let Some((step, addr)) = literal {
            steps.push(step);
            return Ok(Lookup {
                addresses: vec![addr],
                ephemeral_ports,
            });
        }

        let mut resolution = resolution.unwrap_or_default();
        resolution.addresses.truncate(MAX_ADDRESSES);
        let step = self
            .0
            .read(|state| names::judge(state, source, destination, &resolution));
        if step.has_failed() {
            resolution.addresses.clear();
        }
        steps.push(step);
        Ok(Lookup {
            addresses: resolution.addresses,
            ephemeral_ports,
        })
    }

    /// The node that has this address. The managers only store the advertised addresses, so for any
    /// other they ask the nodes in its subnet.
    async fn node_with(&self, source: &Source, addr: IpAddr) -> Option<NodeId> {
        let own = source.host.id;

        // Inside a workload's namespace, a loopback address is the workload itself rather than its node.
        if addr.is_loopback() {
            return source.namespace().is_none().then_some(own);
        }
        if let Some(node) = self
            .0
            .read(|state| Some(find_node(state, &addr.to_string())?.id))
        {
            return Some(node);
        }

        let candidates: Vec<NodeId> = self.0.read(|state| {
            let nearby = state.nodes().values().filter(|node| {
                node.id != own
                    && node.may_be_running()
                    && state
                        .host_networks(node.id)
                        .into_iter()
                        .flat_map(|host| &host.attached)
                        .any(|subnet| subnet.contains(&addr))
            });
            // The source's node comes first, because addresses such as that of `docker0` exist on many.
            [own]
                .into_iter()
                .chain(nearby.map(|node| node.id))
                .take(MAX_CANDIDATES)
                .collect()
        });
        let answers = candidates.into_iter().map(|node| async move {
            let result = self.0.probe(node, Probe::HasAddress(addr)).await.ok()??;
            matches!(result, ProbeResult::HasAddress(true)).then_some(node)
        });
        join_all(answers).await.into_iter().flatten().next()
    }

    /// Reserves the client ports, and tells the nodes that would count the flows. Returns those that responded.
    async fn announce(&self, path: &Path, flows: &Flows) -> Vec<NodeId> {
        let source = &path.source;
        let version = self
            .0
            .read(|state| state.cluster().map(|cluster| cluster.version));
        if version < Some(ClusterVersion::V0_4) {
            return Vec::new();
        }

        let probe = Probe::Reserve {
            flows: flows.clone(),
            namespace: source.namespace(),
            workload: source.workload.as_ref().map(|workload| workload.id),
            count: path.targets().len(),
        };
        let Ok(Some(ProbeResult::Reserved(mut clients))) =
            self.0.probe(source.host.id, probe).await
        else {
            return Vec::new();
        };

        // The lists come from a worker, so their lengths cannot be trusted. Nor does it know about NAT.
        clients.ports = clients.ports.into_iter().take(MAX_FLOWS).collect();
        clients.addresses = clients
            .addresses
            .into_iter()
            .take(MAX_CLIENT_ADDRESSES)
            .collect();
        clients
            .addresses
            .extend(source.host.addr.into_iter().chain(source.host.vtep));

        let mut nodes = BTreeMap::from([
            (path.entry.id, BTreeSet::new()),
            (source.host.id, BTreeSet::new()),
        ]);
        for &(node, workload) in &path.receivers {
            nodes.entry(node).or_default().insert(workload);
        }

        let answers = nodes.into_iter().map(|(node, receivers)| {
            let probe = Probe::Announce {
                flows: flows.clone(),
                clients: clients.clone(),
                sender: source.namespace(),
                receivers,
            };
            async move { self.0.probe(node, probe).await.ok()?.map(|_| node) }
        });
        join_all(answers).await.into_iter().flatten().collect()
    }

    /// The source comes last, because its programs can use the client ports afterwards.
    async fn withdraw(&self, id: u64, nodes: Vec<NodeId>, source: NodeId) {
        let (last, first): (Vec<_>, Vec<_>) = nodes.into_iter().partition(|node| *node == source);
        for round in [first, last] {
            // A node that does not respond lets its announcement expire.
            join_all(
                round
                    .into_iter()
                    .map(|node| self.0.probe(node, Probe::Withdraw(id))),
            )
            .await;
        }
    }

    /// Starts the captures. Returns the nodes that responded, each with its workloads on the path.
    async fn watch(&self, path: &Path, flows: &Flows) -> Vec<(NodeId, Vec<TaskId>)> {
        let mut nodes = BTreeMap::from([
            (path.entry.id, Vec::new()),
            (path.source.host.id, Vec::new()),
        ]);
        for workload in path
            .backends
            .iter()
            .map(|backend| &backend.workload)
            .chain(&path.source.workload)
        {
            nodes.entry(workload.host.id).or_default().push(workload.id);
        }

        let answers = nodes.into_iter().map(|(node, workloads)| async move {
            // `None` stands for the host's own namespace.
            let namespaces = workloads.iter().copied().map(Some).chain([None]).collect();
            let probe = Probe::Watch {
                flows: flows.clone(),
                namespaces,
            };
            let result = self.0.probe(node, probe).await.ok()??;
            matches!(result, ProbeResult::Watching).then_some((node, workloads))
        });
        join_all(answers).await.into_iter().flatten().collect()
    }

    async fn inspect(
        &self,
        path: &Path,
        id: u64,
        attempts: &[Attempt],
        nodes: Vec<(NodeId, Vec<TaskId>)>,
    ) -> BTreeMap<NodeId, Inspection> {
        // Only the flows with a slow or missing reply need a closer look.
        let suspects: BTreeSet<u16> = attempts
            .iter()
            .filter(|attempt| !attempt.replies.values().all(ProbeReply::is_prompt))
            .map(|attempt| attempt.client_port)
            .collect();
        let endpoints: Vec<_> = path
            .backends
            .iter()
            .filter_map(|backend| Some((backend.workload.id, path.balanced_network()?)))
            .collect();

        let answers = nodes.into_iter().map(|(node, workloads)| {
            let probe = Probe::Inspect(InspectRequest {
                id,
                suspects: suspects.clone(),
                workloads,
                target_port: path.target_port,
                endpoints: endpoints.clone(),
            });
            async move {
                let ProbeResult::Inspection(inspection) =
                    self.0.probe(node, probe).await.ok()??
                else {
                    return None;
                };
                Some((node, inspection))
            }
        });
        join_all(answers).await.into_iter().flatten().collect()
    }
}

/// The step for a source that could not run a probe.
fn cannot_probe(source: &Source, result: Option<ProbeResult>) -> Step {
    let node = &source.host.name;
    let (observed, remedy) = if let Some(ProbeResult::Impossible(reason)) = result {
        let advice = "Try again, or trace from another workload of the same network";
        (reason, Remedy::advice(advice))
    } else if result.is_some() {
        (
            format!("{node} sent no probes"),
            Remedy::advice("Try again"),
        )
    } else {
        let observed = format!("{node} does not answer the managers");
        (observed, remedies::check_node(node))
    };

    let configured = format!("{source} sends the probes");
    let step = Step::new(StepKind::Source, &configured).seen(&observed);
    step.on(node).failed(remedy)
}

/// More than fit into a DNS response.
const MAX_ADDRESSES: usize = 1024;
const MAX_CANDIDATES: usize = 256;
const MAX_CLIENT_ADDRESSES: usize = 32;
