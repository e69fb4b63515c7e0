//! Runs a trace: asks the nodes in three rounds, and has their answers judged.

use std::{collections::BTreeMap, net::IpAddr};

use futures_util::future::{join_all, try_join_all};
use swarm_state::{NodeId, RequestError, State};

use super::{
    Remedy, Step, StepKind, Trace, TraceRequest,
    destination::Destination,
    judge::{self, Evidence},
    names,
    path::Path,
    policy,
    probe::{Attempt, Inspection, MAX_ATTEMPTS, Probe, ProbeResult, Resolution},
    remedies,
    source::Source,
};

/// What a trace needs from a manager.
pub(crate) trait Swarm: Sync {
    fn read<R>(&self, read: impl FnOnce(&State) -> R) -> R;

    /// Has a node run a probe; `None` if it does not answer.
    fn probe(
        &self,
        node: NodeId,
        probe: Probe,
    ) -> impl Future<Output = Result<Option<ProbeResult>, RequestError>> + Send;
}

/// Traces connections in a swarm.
pub(crate) struct Tracer<'a, S>(pub(crate) &'a S);

impl<S: Swarm> Tracer<'_, S> {
    /// The trace of the first source that fails, or else that of the first source.
    pub(crate) async fn trace(&self, request: &TraceRequest) -> Result<Trace, RequestError> {
        let destination: Destination = request.destination.parse()?;
        let sources = self
            .0
            .read(|state| Source::find(state, &request.source, &destination))?;

        let traces = sources.iter().map(|source| async {
            let mut steps = vec![self.0.read(|state| source.step(state, &sources))];
            self.follow(source, &destination, &mut steps).await?;

            let last = steps.last();
            Ok::<_, RequestError>(Trace {
                source: source.to_string(),
                destination: destination.to_string(),
                connected: last.is_some_and(|it| it.kind == StepKind::Reply && !it.has_failed()),
                steps,
            })
        });

        let traces = try_join_all(traces).await?.into_iter();
        let worst = traces.min_by_key(|trace| trace.connected);
        Ok(worst.expect("there is at least one source"))
    }

    /// Adds the steps up to the first one that fails.
    async fn follow(
        &self,
        source: &Source,
        destination: &Destination,
        steps: &mut Vec<Step>,
    ) -> Result<(), RequestError> {
        let (step, addresses) = self.resolve(source, destination).await?;
        steps.push(step);

        // Clients fall back to IPv4, so a name with both IP versions works if that one does.
        let Some(&addr) = addresses.iter().min_by_key(|addr| addr.is_ipv6()) else {
            return Ok(());
        };
        let mut path = match self
            .0
            .read(|it| Path::plan(it, source, destination, addr, &addresses))
        {
            Ok(path) => path,
            Err(step) => {
                steps.push(*step);
                return Ok(());
            }
        };

        path.denial = self.0.read(|state| policy::denial(state, &path));

        let probe = Probe::Connect {
            from: source.namespace(),
            protocol: destination.protocol,
            targets: path.targets(),
        };
        let result = self.0.probe(source.host.id, probe).await?;
        let Some(ProbeResult::Connected(mut attempts)) = result else {
            steps.push(cannot_probe(source, result));
            return Ok(());
        };
        attempts.truncate(MAX_ATTEMPTS);

        let evidence = Evidence {
            inspections: self.inspect(&path, &attempts).await,
            path,
            attempts,
        };
        steps.extend(evidence.judge());
        Ok(())
    }

    /// The step of DNS, and the addresses of the destination; none if that step has failed.
    async fn resolve(
        &self,
        source: &Source,
        destination: &Destination,
    ) -> Result<(Step, Vec<IpAddr>), RequestError> {
        if let Some((step, addr)) = self.0.read(|state| names::without_dns(state, destination)) {
            return Ok((step, vec![addr]));
        }

        let probe = Probe::Resolve {
            from: source.namespace(),
            name: destination.host.clone(),
        };
        let result = self.0.probe(source.host.id, probe).await?;
        let Some(ProbeResult::Resolved(resolution)) = result else {
            return Ok((cannot_probe(source, result), Vec::new()));
        };

        let step = self
            .0
            .read(|state| names::judge(state, source, destination, &resolution));
        let Resolution::Found { mut addresses, .. } = resolution else {
            return Ok((step, Vec::new()));
        };
        addresses.truncate(MAX_ADDRESSES);
        Ok((step, addresses))
    }

    /// Nodes that do not answer are missing.
    async fn inspect(&self, path: &Path, attempts: &[Attempt]) -> BTreeMap<NodeId, Inspection> {
        let questions = judge::questions(path, attempts).into_iter();
        let answers = questions.map(|(node, request)| async move {
            let result = self.0.probe(node, Probe::Inspect(request)).await;
            let Ok(Some(ProbeResult::Inspected(inspection))) = result else {
                return None;
            };
            Some((node, inspection))
        });
        join_all(answers).await.into_iter().flatten().collect()
    }
}

/// The step for a source that has not sent its probe.
fn cannot_probe(source: &Source, result: Option<ProbeResult>) -> Step {
    let node = &source.host.name;
    let (observed, remedy) = if let Some(ProbeResult::Impossible(reason)) = result {
        let advice = "Try again, or trace from another workload of the same network";
        (reason, Remedy::advice(advice))
    } else {
        let observed = format!("{node} does not answer the managers");
        (observed, remedies::check_node(node))
    };

    let configured = format!("{source} sends the probes");
    let step = Step::new(StepKind::Source, &configured).seen(&observed);
    step.on(node).failed(remedy)
}

/// More than a DNS response can have.
const MAX_ADDRESSES: usize = 1024;
