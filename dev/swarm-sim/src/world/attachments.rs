//! Programs that attach and detach their workloads.

use swarm_state::worker::attachments::CallId;
use swarm_state::{NetworkId, Operation, RequestError};

use super::World;
use crate::{NodeIndex, Sandbox};
use rand::RngExt;
use serde_json::json;

impl World {
    /// Creates the network of all attachments, with this subnet.
    pub fn create_attachable_network(&mut self, subnet: &str) {
        let id = NetworkId::from_random(self.rng.random());
        let ipam = json!({"Config": [{"Subnet": subnet}]});
        let spec = json!({"Name": NETWORK, "Driver": "overlay", "Attachable": true, "IPAM": ipam});
        let spec = Box::new(serde_json::from_value(spec).unwrap_or_default());
        self.request(Operation::CreateNetwork { id, spec });
    }

    /// Calls `attach`, or `detach` if there is no sandbox. Does nothing on a node whose daemon does not run.
    pub fn wish(&mut self, node: NodeIndex, owner: &str, sandbox: Option<Sandbox>) {
        let now = self.now;
        let Some(running) = self.running_mut(node) else {
            return;
        };

        let call = running.worker.wish(now, (owner, NETWORK), sandbox);
        self.note(format!("{owner} on {node} wants {sandbox:?}"));
        self.answers.remove(&(node, owner.to_owned()));
        self.attachments.called(now, (node, owner), call, sandbox);
        self.drain_outputs(node);
    }

    /// The answer that an owner has last got, unless it has made another call since.
    pub fn last_answer(&self, node: NodeIndex, owner: &str) -> Option<&Result<(), RequestError>> {
        self.answers.get(&(node, owner.to_owned()))
    }

    /// The sandbox that has an interface for this owner, and that interface's index.
    pub fn interface(&self, node: NodeIndex, owner: &str) -> Option<(Sandbox, u64)> {
        let mut interfaces = self
            .node(node)
            .worker()?
            .attachment_host()
            .interfaces
            .values();
        let interface = interfaces.find(|interface| interface.owner == owner)?;
        Some((interface.sandbox, interface.index))
    }

    /// Sets whether the data plane stays paused after the node's next restart. Its daemon must be running.
    pub fn block_data_plane(&mut self, node: NodeIndex, is_blocked: bool) {
        let now = self.now;
        if let Some(running) = self.running_mut(node) {
            running.worker.block_data_plane(now, is_blocked);
            self.drain_outputs(node);
        }
    }

    /// Makes a running daemon save no more assignments. Its successor starts with one that is out of date.
    pub fn lag_saved_assignment(&mut self, node: NodeIndex) {
        if let Some(running) = self.running_mut(node) {
            running.worker.saves_assignments = false;
        }
    }

    pub(super) fn handle_answer(
        &mut self,
        node: NodeIndex,
        call: CallId,
        answer: Result<(), RequestError>,
    ) {
        let Some(worker) = self.nodes.get(node.index()).and_then(|host| host.worker()) else {
            return;
        };

        match self
            .attachments
            .answered((node, worker), call, answer.is_ok())
        {
            Ok(Some(owner)) => {
                self.note(format!("{owner} on {node} gets {answer:?}"));
                self.answers.insert((node, owner), answer);
            }
            Ok(None) => {}
            Err(violation) => self.check(Err(violation)),
        }
    }

    pub(super) fn check_attachments(&mut self) {
        let running = self.nodes.iter().filter(|node| !node.is_suspended());
        let result = running
            .filter_map(|node| Some((node.index, node.worker()?)))
            .try_for_each(|(node, worker)| self.attachments.check(self.now, node, worker));
        self.check(result);
    }
}

const NETWORK: &str = "sandboxes";
