//! Owns the supervisor, and lets callers tell it things and wait for its answers.

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use swarm_diagnosis::findings::Finding;
use swarm_io::{Lock, Publisher};
use swarm_state::{
    AttachRequest, RequestError,
    worker::{
        Grants,
        attachments::{CallId, Wish},
    },
};
use tokio::sync::{Notify, oneshot};
use tracing::Span;

use super::{
    entry::{Attached, Settings, Supervisor},
    records::Records,
    turns::Turns,
};
use crate::{
    clock,
    worker::{cluster::ClusterWatch, leader_requests::LeaderRequests, network::NodeNetwork},
};

/// The attachment that a call has left, if any.
pub(super) type Answer = Result<Option<Arc<Attached>>, RequestError>;

/// The attachments of this node.
pub(crate) struct Attachments {
    pub(super) cluster: ClusterWatch,
    pub(super) network: Arc<NodeNetwork>,
    pub(super) leader: LeaderRequests,
    pub(super) records: Records,
    /// Held while the routers of exposed networks are changed.
    pub(super) routers: tokio::sync::Mutex<()>,
    pub(super) turns: Turns,
    /// Wakes the driver after an input.
    pub(super) input: Notify,
    /// Changes whenever an attachment has come, gone or changed.
    pub(super) changes: Publisher<()>,
    /// The problems of the CNI configurations that attachments use.
    pub(crate) cni_findings: Publisher<Vec<Finding>>,
    inner: Lock<Inner>,
}

struct Inner {
    supervisor: Supervisor,
    callers: BTreeMap<CallId, Caller>,
}

struct Caller {
    owner: String,
    span: Span,
    reply: oneshot::Sender<Answer>,
}

impl Attachments {
    pub(in crate::worker) fn new(
        cluster: ClusterWatch,
        network: Arc<NodeNetwork>,
        leader: LeaderRequests,
    ) -> Self {
        Self {
            records: Records::new(&network.config.node.data_dir),
            cluster,
            network,
            leader,
            routers: tokio::sync::Mutex::default(),
            turns: Turns::new(),
            input: Notify::new(),
            changes: Publisher::default(),
            cni_findings: Publisher::default(),
            inner: Lock::new(Inner {
                supervisor: Supervisor::new(clock::instant(), Grants::default(), Vec::new()),
                callers: BTreeMap::new(),
            }),
        }
    }

    /// Waits for the next change to the attachments. The baseline is taken at the call, not at the first poll.
    pub(crate) fn changed(&self) -> impl Future<Output = ()> + use<> {
        let mut changes = self.changes.subscribe();
        async move { changes.changed().await }
    }

    pub(super) fn has_any(&self) -> bool {
        self.with(|supervisor, _| supervisor.attached().next().is_some())
    }

    /// The requests of the attachments that are in effect.
    pub(in crate::worker) fn running(&self) -> Vec<AttachRequest> {
        let running = self.select(|attached| attached.placement.is_some());
        running
            .iter()
            .map(|attached| attached.request.clone())
            .collect()
    }

    /// Returns attachments that are in effect. Don't keep them for long, because they keep their namespaces alive.
    pub(super) fn select(&self, is_wanted: impl Fn(&Attached) -> bool) -> Vec<Arc<Attached>> {
        self.with(|supervisor, _| {
            let wanted = supervisor.attached().filter(|attached| is_wanted(attached));
            wanted.cloned().collect()
        })
    }

    /// The attachment of an owner in the network with this name or id.
    pub(super) fn find(&self, owner: &str, network: &str) -> Option<Arc<Attached>> {
        self.with(|supervisor, _| supervisor.find(owner, network).cloned())
    }

    /// Records a wish, and waits for the answer. The wish takes effect even if this future is dropped.
    pub(super) async fn wish(&self, owner: &str, wish: Wish<Settings>) -> Answer {
        self.ask(owner, |supervisor, now| supervisor.call(now, owner, wish))
            .await
    }

    /// Like [`wish`](Self::wish), for any call of the supervisor.
    pub(super) async fn ask(
        &self,
        owner: &str,
        call: impl FnOnce(&mut Supervisor, Instant) -> CallId,
    ) -> Answer {
        let (reply, answer) = oneshot::channel();
        let caller = Caller {
            owner: owner.to_owned(),
            span: Span::current(),
            reply,
        };
        {
            let mut inner = self.inner.lock();
            let id = call(&mut inner.supervisor, clock::instant());
            inner.callers.insert(id, caller);
        }

        self.input.notify_one();
        answer
            .await
            .expect("a caller is only removed by its answer")
    }

    /// Gives the supervisor an input. `input` must not take a lock.
    pub(super) fn tell(&self, input: impl FnOnce(&mut Supervisor, Instant)) {
        self.with(input);
        self.input.notify_one();
    }

    /// Like [`tell`](Self::tell), for a query, or for the driver itself.
    pub(super) fn with<R>(&self, work: impl FnOnce(&mut Supervisor, Instant) -> R) -> R {
        work(&mut self.inner.lock().supervisor, clock::instant())
    }

    pub(super) fn answer(&self, call: CallId, answer: Answer) {
        let caller = self.inner.lock().callers.remove(&call);
        if let Some(caller) = caller {
            let _ = caller.reply.send(answer); // fails if the caller has given up
        }
    }

    /// The span of the owner's call, so that the log shows what is done for it.
    pub(super) fn span_of(&self, owner: &str) -> Span {
        let inner = self.inner.lock();
        let caller = inner.callers.values().find(|caller| caller.owner == owner);
        caller.map_or_else(Span::current, |caller| caller.span.clone())
    }
}
