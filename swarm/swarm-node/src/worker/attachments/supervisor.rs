//! Drives an attachment's [`EndpointSupervisor`] from the readiness reported by its owner and its sockets.

use std::sync::Arc;

use swarm_state::{
    TaskId,
    worker::{Condition, EndpointOutput, EndpointPhase, EndpointSupervisor, Endpoints},
};

use super::{entry::Entry, owner::Attachments, sockets::SocketFollower};
use crate::{
    clock,
    worker::{
        cluster::ClusterWatch,
        network::endpoint_io::{EndpointIo, PeerWait, Pending, complete, until},
    },
};

struct Driver {
    io: EndpointIo,
    supervisor: EndpointSupervisor,
    wait: Option<Pending<Condition>>,
}

/// Marks an entry as supervised until it is dropped, even if its task is aborted or never starts.
struct Supervision {
    attachments: Arc<Attachments>,
    entry: Arc<Entry>,
}

/// Supervises the attachment until it is removed. If the daemon stops earlier, the attachment stays.
pub(super) fn spawn(attachments: &Arc<Attachments>, entry: Arc<Entry>, is_adopted: bool) {
    let io = EndpointIo::new(
        &attachments.cluster,
        &attachments.network,
        entry.id,
        PeerWait::Unlimited,
    );
    let sockets = SocketFollower::new(attachments, &entry, is_adopted);

    let supervision = Supervision::begin(Arc::clone(attachments), entry);
    attachments.spawner.spawn(
        "attachment supervisor",
        run(supervision, io, sockets, is_adopted),
    );
}

async fn run(
    supervision: Supervision,
    io: EndpointIo,
    mut sockets: Option<SocketFollower>,
    is_adopted: bool,
) {
    let Supervision { attachments, entry } = &supervision;
    let cluster = &attachments.cluster;
    let mut assignments = cluster.assignment.subscribe();
    let mut gossip = cluster.gossip.subscribe();

    let mut present = endpoints(cluster, entry.id);
    let is_ready = attachments.state(entry).is_ready();
    let mut driver = Driver::new(io, present.clone(), is_adopted, is_ready);

    loop {
        if let Some(sockets) = &mut sockets {
            follow_sockets(sockets, attachments, entry).await;
        }

        let now = clock::instant();
        let state = attachments.state(entry);
        let is_ready = state.is_ready();
        let node = driver.io.node_network();

        // Don't start draining until gossip is up, or the drain would finish without any peer having been told.
        if !is_ready && node.has_gossip {
            driver.supervisor.drain(now);
        }
        driver.supervisor.set_node_network(node);

        let next = endpoints(cluster, entry.id);
        if next != present {
            present = next;
            driver.supervisor.set_endpoints(now, present.clone());
        }

        if state.is_removed {
            if let Some(sockets) = &mut sockets {
                sockets.withdraw();
            }
            driver.supervisor.withdraw();
            driver.handle_outputs();
            return;
        }

        if is_ready && state.is_held_back {
            driver.supervisor.hold_back(now);
        } else if is_ready {
            driver.supervisor.serve(now);
        }
        driver.handle_outputs();

        // Until the attachment is in the assignment, we don't know which hosts have to confirm.
        let is_confirmed = driver.supervisor.is_drained() && !present.networks.is_empty();
        if state.is_drained != (is_confirmed && !is_ready) {
            attachments.apply(|table| table.set_drain_confirmed(entry, is_confirmed));
        }

        tokio::select! {
            condition = complete(&mut driver.wait) => {
                driver.supervisor.handle_reached(clock::instant(), &condition);
            }
            () = until(driver.supervisor.poll_timeout()) => {
                driver.supervisor.handle_timeout(clock::instant());
            }
            _ = attachments.wait_until(entry, |next| !Arc::ptr_eq(next, &state)) => {}
            () = assignments.changed() => {}
            () = until(sockets.as_ref().map(SocketFollower::next_poll)) => {}
            () = gossip.changed() => {
                if let Some(sockets) = &mut sockets {
                    sockets.forget_record();
                }
            }
        }
    }
}

/// Polls the sockets if a poll is due.
async fn follow_sockets(sockets: &mut SocketFollower, attachments: &Attachments, entry: &Entry) {
    if clock::instant() < sockets.next_poll() {
        return;
    }

    let is_held_back = sockets.poll().await;
    if attachments.state(entry).is_held_back != is_held_back {
        attachments.apply(|table| table.set_held_back(entry, is_held_back));
    }
}

impl Supervision {
    fn begin(attachments: Arc<Attachments>, entry: Arc<Entry>) -> Self {
        attachments.apply(|table| table.set_supervised(&entry, true));
        Self { attachments, entry }
    }
}

impl Drop for Supervision {
    fn drop(&mut self) {
        self.attachments
            .apply(|table| table.set_supervised(&self.entry, false));
    }
}

impl Driver {
    fn new(io: EndpointIo, endpoints: Endpoints, is_adopted: bool, is_ready: bool) -> Self {
        let mut supervisor = if is_adopted {
            EndpointSupervisor::adopted(endpoints, io.node_network())
        } else {
            EndpointSupervisor::new(endpoints, io.node_network())
        };

        // An adopted attachment that is already ready must not be published as starting, even briefly.
        if !(is_adopted && is_ready) {
            supervisor.start();
        }

        Self {
            io,
            supervisor,
            wait: None,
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

/// Returns the attachment's endpoints, which are empty until it appears in the assignment.
fn endpoints(cluster: &ClusterWatch, id: TaskId) -> Endpoints {
    let Some(assignment) = cluster.assignment() else {
        return Endpoints::default();
    };
    let Some(attachment) = assignment.attachment(id) else {
        return Endpoints::default();
    };

    let service = attachment.service_id.and_then(|id| assignment.service(id));
    let ports = service.map_or(&[][..], |service| &service.ports);
    Endpoints::new(attachment.networks(), ports)
}
