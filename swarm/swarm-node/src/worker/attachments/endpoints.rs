//! Drives an attachment's [`EndpointSupervisor`] from the readiness reported by its owner and its sockets.

use std::sync::Arc;

use swarm_state::{
    Assignment, TaskId,
    worker::{Condition, EndpointOutput, EndpointPhase, EndpointSupervisor, Endpoints},
};

use super::{
    entry::{Attached, Entry, EntryState},
    owner::Attachments,
    sockets::SocketFollower,
};
use crate::{
    clock,
    worker::network::endpoint_io::{EndpointIo, PeerWait, Pending, complete, until},
};

struct Driver {
    attachments: Arc<Attachments>,
    id: TaskId,
    entry: Arc<Entry>,
    io: EndpointIo,
    supervisor: EndpointSupervisor,
    /// The endpoints that `supervisor` has.
    endpoints: Endpoints,
    sockets: Option<SocketFollower>,
    wait: Option<Pending<Condition>>,
}

/// Publishes the attachment's endpoints, and returns the work that keeps them up to date until it is removed. If
/// the daemon stops earlier, they stay.
pub(super) fn publish(
    attachments: &Arc<Attachments>,
    attached: &Attached,
    is_adopted: bool,
) -> impl Future<Output = ()> + use<> {
    let cluster = &attachments.cluster;
    let network = &attachments.network;
    let io = EndpointIo::new(cluster, network, attached.id(), PeerWait::Unlimited);
    let entry = Arc::clone(&attached.settings.entry);
    let endpoints = entry.state.get().endpoints.unwrap_or_default();

    let mut supervisor = if is_adopted {
        EndpointSupervisor::adopted(endpoints.clone(), io.node_network())
    } else {
        EndpointSupervisor::new(endpoints.clone(), io.node_network())
    };

    // An adopted attachment that is already ready must not be published as starting, even briefly.
    if !(is_adopted && attached.is_ready) {
        supervisor.start();
    }

    let mut driver = Driver {
        attachments: Arc::clone(attachments),
        id: attached.id(),
        entry,
        io,
        supervisor,
        endpoints,
        sockets: SocketFollower::new(attachments, attached, is_adopted),
        wait: None,
    };
    driver.handle_outputs();
    driver.run()
}

/// Returns an attachment's endpoints, which are empty until it appears in the assignment.
pub(super) fn of(assignment: Option<&Assignment>, id: TaskId) -> Endpoints {
    let Some((assignment, grant)) =
        assignment.and_then(|assignment| Some((assignment, assignment.attachment(id)?)))
    else {
        return Endpoints::default();
    };

    let service = grant.service_id.and_then(|id| assignment.service(id));
    let ports = service.map_or(&[][..], |service| &service.ports);
    Endpoints::new(grant.networks(), ports)
}

impl Driver {
    async fn run(mut self) {
        let mut states = self.entry.state.subscribe();
        let mut gossip = self.attachments.cluster.gossip.subscribe();

        loop {
            self.follow_sockets().await;
            let state = states.latest();
            let Some(endpoints) = &state.endpoints else {
                break;
            };
            self.follow(&state, endpoints);

            tokio::select! {
                condition = complete(&mut self.wait) => {
                    self.supervisor.handle_reached(clock::instant(), &condition);
                }
                () = until(self.supervisor.poll_timeout()) => {
                    self.supervisor.handle_timeout(clock::instant());
                }
                () = states.changed() => {}
                () = until(self.sockets.as_ref().map(SocketFollower::next_poll)) => {}
                () = gossip.changed() => {
                    if let Some(sockets) = &mut self.sockets {
                        sockets.forget_record();
                    }
                }
            }
        }

        if let Some(sockets) = &mut self.sockets {
            sockets.withdraw();
        }
        self.supervisor.withdraw();
        self.handle_outputs();
    }

    fn follow(&mut self, state: &EntryState, endpoints: &Endpoints) {
        let now = clock::instant();
        let node = self.io.node_network();

        // Don't start draining until gossip is up, or the drain would finish without any peer having been told.
        if !state.is_in_rotation() && node.has_gossip {
            self.supervisor.drain(now);
        }
        self.supervisor.set_node_network(node);

        if *endpoints != self.endpoints {
            self.endpoints.clone_from(endpoints);
            self.supervisor.set_endpoints(now, endpoints.clone());
        }

        if state.is_in_rotation() && state.is_held_back {
            self.supervisor.hold_back(now);
        } else if state.is_in_rotation() {
            self.supervisor.serve(now);
        }
        self.handle_outputs();

        // Until the attachment is in the assignment, we don't know which hosts have to confirm.
        let is_drained = self.supervisor.is_drained() && !endpoints.networks.is_empty();
        self.entry.change(|state| state.is_drained = is_drained);
    }

    /// Polls the sockets if a poll is due.
    async fn follow_sockets(&mut self) {
        let is_due = |sockets: &&mut SocketFollower| sockets.next_poll() <= clock::instant();
        let Some(sockets) = self.sockets.as_mut().filter(is_due) else {
            return;
        };

        let is_held_back = sockets.poll().await;
        if self.entry.change(|state| state.is_held_back = is_held_back) {
            self.attachments
                .tell(|supervisor, _| supervisor.set_held_back(self.id, is_held_back));
            self.attachments.changes.notify();
        }
    }

    fn handle_outputs(&mut self) {
        while let Some(output) = self.supervisor.poll_output() {
            match output {
                EndpointOutput::Publish {
                    phase: EndpointPhase::Discoverable,
                    networks,
                } => self.io.publish_held_back(&networks),
                EndpointOutput::Publish { phase, networks } => {
                    self.io.publish(phase, &networks, None)
                }
                EndpointOutput::Await(condition) => {
                    self.wait = Some(self.io.wait_for(condition, self.supervisor.networks()));
                }
            }
        }

        // Drop a wait that is no longer needed, or it would keep querying an absent host.
        if !self.supervisor.is_waiting() {
            self.wait = None;
        }
    }
}
