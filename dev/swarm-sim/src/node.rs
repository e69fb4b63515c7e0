//! A simulated node: its running parts and its disks.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Instant;

use overlay_gossip::{MemberState, Membership, NetworkId, Profile};
use overlay_raft::MemberId;
use rand::RngExt;
use rand::rngs::StdRng;
use swarm_state::epochs::{EpochChain, Takeover};
use swarm_state::object::Epoch;
use swarm_state::{QuarantinedAddress, TaskId, Timestamp};
use swarm_state::{
    leader::Move,
    worker::{AbsentMembers, GossipMember, Liveness},
};

use crate::epochs::{EpochMemory, Epochs};
use crate::manager::{DiskSpeed, Manager, ManagerDisk, Time};
use crate::message::{Incarnation, Message};
use crate::node_index::{GOSSIP_PORT, MANAGER_PORT};
use crate::worker::{Worker, WorkerDisk};
use crate::{Config, NodeIndex};

/// The gossip table with the endpoints of a network.
pub(crate) const ENDPOINTS: &str = "endpoints";

#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) index: NodeIndex,
    pub(crate) incarnation: u64,
    joined: bool,
    left: bool,
    /// The content of the disks while the node is powered off.
    worker_disk: WorkerDisk,
    manager_disk: Option<ManagerDisk>,
    /// The generation of the last run in the gossip, also on disk.
    generation: u64,
    is_disk_full: bool,
    disk_speed: DiskSpeed,
    /// How far the node's clock is ahead of the others, in milliseconds.
    pub(crate) clock_millis: i64,
    /// How often the node became a manager after it had joined.
    promotions: u8,
    /// What a suspended node has received.
    suspended: Option<Vec<(NodeIndex, Message)>>,
    /// The address at which its kernel returns echoes. It needs power, but no daemon.
    pub(crate) tunnel: Option<IpAddr>,
    pub(crate) epochs: Epochs,
    pub(crate) running: Option<RunningNode>,
}

/// The parts of a node that is powered on.
#[derive(Debug)]
pub(crate) struct RunningNode {
    pub(crate) worker: Worker,
    pub(crate) manager: Option<Manager>,
    pub(crate) gossip: Option<Membership>,
    pub(crate) networks: BTreeSet<NetworkId>,
    pub(crate) liveness: Liveness,
    /// The verdicts by which it selects endpoints.
    pub(crate) absent: AbsentMembers,
    seed: u64,
    generation: u64,
}

impl Node {
    pub(crate) fn new(index: NodeIndex) -> Self {
        Self {
            index,
            incarnation: 0,
            joined: false,
            left: false,
            worker_disk: WorkerDisk::default(),
            manager_disk: None,
            generation: 0,
            is_disk_full: false,
            disk_speed: DiskSpeed::Fast,
            clock_millis: 0,
            promotions: 0,
            suspended: None,
            tunnel: None,
            epochs: Epochs::default(),
            running: None,
        }
    }

    /// Writes the disks for the first start.
    pub(crate) fn set_up(&mut self, managers: Vec<SocketAddr>, manager: Option<ManagerDisk>) {
        self.joined = true;
        self.worker_disk.managers = managers;
        self.manager_disk = manager;
    }

    /// Sets the managers through which the node joins. It is powered off.
    pub(crate) fn set_managers(&mut self, managers: Vec<SocketAddr>) {
        self.worker_disk.managers = managers;
    }

    /// Whether the node is a manager, also while it is powered off.
    pub(crate) fn has_manager(&self) -> bool {
        self.manager().is_some() || self.manager_disk.is_some()
    }

    pub(crate) fn power_on(&mut self, config: &Config, time: Time, rng: &mut StdRng) {
        if self.running.is_some() || !self.joined || self.left {
            return;
        }
        self.incarnation += 1;
        self.epochs.memory = EpochMemory {
            known_since: Some(time.now),
            ..EpochMemory::default()
        };

        let worker_seed = u64::from(rng.random::<u32>());
        let manager_seed = rng.random();
        let seed = rng.random();
        let worker_disk = std::mem::take(&mut self.worker_disk);
        let worker = Worker::new(self.index, worker_disk, config, time, worker_seed);
        let manager_disk = self.manager_disk.take();
        let manager =
            manager_disk.map(|disk| Manager::new(self.index, disk, config, time.now, manager_seed));

        self.generation = time.at.as_millis().max(self.generation + 1);
        self.running = Some(RunningNode {
            worker,
            manager,
            gossip: None,
            networks: BTreeSet::new(),
            liveness: Liveness::default(),
            absent: AbsentMembers::default(),
            seed,
            generation: self.generation,
        });
        self.set_disk_full(self.is_disk_full);
        self.set_disk_speed(self.disk_speed);
    }

    /// Starts a manager on a running node.
    pub(crate) fn start_manager(
        &mut self,
        disk: ManagerDisk,
        config: &Config,
        time: Time,
        seed: u64,
    ) {
        if let Some(running) = &mut self.running {
            running.manager = Some(Manager::new(self.index, disk, config, time.now, seed));
            self.set_disk_full(self.is_disk_full);
            self.set_disk_speed(self.disk_speed);
        }
    }

    /// A new id in the Raft group.
    pub(crate) fn next_member(&mut self) -> MemberId {
        self.promotions += 1;
        self.index.member_id(self.promotions)
    }

    pub(crate) const fn is_disk_full(&self) -> bool {
        self.is_disk_full
    }

    pub(crate) fn set_disk_full(&mut self, is_full: bool) {
        self.is_disk_full = is_full;
        if let Some(running) = &mut self.running {
            running.worker.set_disk_full(is_full);
            if let Some(manager) = &mut running.manager {
                manager.set_disk_full(is_full);
            }
        }
    }

    pub(crate) const fn disk_speed(&self) -> DiskSpeed {
        self.disk_speed
    }

    pub(crate) fn set_disk_speed(&mut self, speed: DiskSpeed) {
        self.disk_speed = speed;
        if let Some(manager) = self
            .running
            .as_mut()
            .and_then(|running| running.manager.as_mut())
        {
            manager.set_disk_speed(speed);
        }
    }

    pub(crate) const fn is_suspended(&self) -> bool {
        self.suspended.is_some()
    }

    pub(crate) fn suspend(&mut self) {
        self.suspended = Some(Vec::new());
    }

    /// Returns what the node has received meanwhile.
    pub(crate) fn resume(&mut self) -> Vec<(NodeIndex, Message)> {
        self.suspended.take().unwrap_or_default()
    }

    /// Keeps a message in the buffers of a suspended node. Full buffers drop datagrams.
    pub(crate) fn receive_later(&mut self, from: NodeIndex, message: Message) {
        if let Some(buffer) = &mut self.suspended
            && (buffer.len() < MAX_BUFFERED || !matches!(message, Message::Datagram { .. }))
        {
            buffer.push((from, message));
        }
    }

    /// Cuts the power: ends the daemon and all processes.
    pub(crate) fn power_off(&mut self) {
        self.end_daemon();
        self.tunnel = None;
        self.worker_disk.power_off();
    }

    /// Ends the daemon. Its processes continue.
    pub(crate) fn end_daemon(&mut self) {
        self.suspended = None;
        let Some(running) = self.running.take() else {
            return;
        };
        self.worker_disk = running.worker.into_disk();
        self.manager_disk = running.manager.map(Manager::into_disk);
    }

    /// Gives the host another address, while the daemon does not run.
    pub(crate) fn change_address(&mut self) {
        self.worker_disk.address_changes = self.worker_disk.address_changes.saturating_add(1);
        self.set_address(self.index.ip_after(self.worker_disk.address_changes), true);
    }

    /// Gives the host this address, while the daemon does not run.
    pub(crate) fn set_address(&mut self, ip: IpAddr, while_running: bool) {
        let from = self.ip();
        self.worker_disk.ip = Some(ip);
        self.worker_disk.moved = Some(Move {
            from,
            while_running,
        });
    }

    /// The address of the host, also while it is powered off.
    pub(crate) fn ip(&self) -> IpAddr {
        let running = self.worker().map(|worker| worker.ip);
        running.or(self.worker_disk.ip).unwrap_or(self.index.ip())
    }

    /// Makes the stopped manager the only one of a new epoch. Its log stands in for the backup of a restore.
    pub(crate) fn begin_epoch(&mut self, epoch: Epoch, is_restore: bool, at: Timestamp) {
        let addr = SocketAddr::new(self.ip(), MANAGER_PORT);
        let disk = self.manager_disk.as_mut().expect("the manager has stopped");
        let end = disk.continue_alone(self.index, addr, epoch, at);

        let takeover = if is_restore {
            Takeover::Restored
        } else {
            Takeover::Continued(end)
        };
        self.epochs
            .enter(self.epochs.chain.clone().followed_by(epoch, takeover));
    }

    /// Makes the stopped node a worker of other managers.
    pub(crate) fn enter_epoch(&mut self, chain: EpochChain, managers: Vec<SocketAddr>) {
        self.epochs.enter(chain);
        self.manager_disk = None;
        self.set_managers(managers);
    }

    /// The address from which the gossip sends, if the node is powered on.
    pub(crate) fn gossip_addr(&self) -> Option<SocketAddr> {
        Some(SocketAddr::new(self.worker()?.ip, GOSSIP_PORT))
    }

    /// Deletes the disks. The node does not start again.
    pub(crate) fn forget_swarm(&mut self) {
        self.worker_disk = WorkerDisk::default();
        self.left = true;
    }

    pub(crate) const fn is_up(&self) -> bool {
        self.running.is_some()
    }

    pub(crate) const fn has_joined(&self) -> bool {
        self.joined
    }

    pub(crate) const fn incarnation(&self) -> Incarnation {
        Incarnation {
            node: self.index,
            incarnation: self.incarnation,
        }
    }

    pub(crate) fn worker(&self) -> Option<&Worker> {
        self.running.as_ref().map(|running| &running.worker)
    }

    /// The tasks with a process, also while the daemon does not run.
    pub(crate) fn processes(&self) -> Vec<TaskId> {
        match self.worker() {
            Some(worker) => worker.processes().collect(),
            None => self.worker_disk.processes().collect(),
        }
    }

    /// Whether the next daemon will find a trace of the task's program. No daemon runs.
    pub(crate) fn has_run(&self, task: TaskId) -> bool {
        self.worker_disk.has_run(task)
    }

    pub(crate) fn manager(&self) -> Option<&Manager> {
        self.running.as_ref()?.manager.as_ref()
    }

    pub(crate) fn gossip(&self) -> Option<&Membership> {
        self.running.as_ref()?.gossip.as_ref()
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        if self.is_suspended() {
            return None;
        }

        let running = self.running.as_ref()?;
        let gossip = running.gossip.as_ref().and_then(Membership::poll_timeout);
        let manager = running.manager.as_ref().and_then(Manager::poll_timeout);
        let liveness = running.liveness.poll_timeout();
        [gossip, manager, liveness, running.worker.poll_timeout()]
            .into_iter()
            .flatten()
            .min()
    }

    pub(crate) fn handle_timeout(&mut self, time: Time) {
        let Some(running) = &mut self.running else {
            return;
        };
        running.worker.handle_timeout(time);
        if let Some(manager) = &mut running.manager {
            manager.handle_timeout(time.now);
        }
        if let Some(gossip) = &mut running.gossip {
            gossip.handle_timeout(time.now);
        }
    }
}

impl RunningNode {
    /// Applies the peers and networks of the assignment to the gossip. Returns the networks that
    /// the node has left.
    pub(crate) fn apply_assignment(&mut self, me: NodeIndex, now: Instant) -> Vec<NetworkId> {
        let Some(assignment) = self.worker.assignment() else {
            return Vec::new();
        };
        if self.worker.has_left {
            return Vec::new();
        }

        // Nodes that are down are contacted only at the start.
        let is_starting = self.gossip.is_none();
        let gossip = self.gossip.get_or_insert_with(|| {
            let mut config = overlay_gossip::Config::new(me.name(), Profile::Fast);
            config.advertise = SocketAddr::new(self.worker.ip, GOSSIP_PORT);
            config.generation = self.generation;
            Membership::new(config, now, self.seed)
        });

        let up: BTreeSet<&str> = gossip
            .members()
            .filter(|member| member.state.is_up())
            .map(|member| member.name.as_str())
            .collect();
        let others = assignment
            .nodes
            .iter()
            .filter(|peer| (is_starting || !peer.down) && peer.id != me.node_id());
        let missing = others.filter(|peer| !up.contains(peer.id.as_str()));
        let addrs: Vec<SocketAddr> = missing
            .filter_map(|peer| Some(SocketAddr::new(peer.addr?, GOSSIP_PORT)))
            .collect();
        for addr in addrs {
            gossip.join(now, addr);
        }

        // An assignment that was saved at another address may still be in use there.
        if !assignment.is_for(self.worker.ip) {
            return Vec::new();
        }

        let expected: BTreeSet<NetworkId> = assignment
            .networks
            .iter()
            .filter_map(|network| NetworkId::new(network.id.as_str()).ok())
            .collect();
        for network in expected.difference(&self.networks) {
            gossip.join_network(now, network);
        }
        let left: Vec<NetworkId> = self.networks.difference(&expected).cloned().collect();
        for network in &left {
            gossip.leave_network(now, network);
        }
        self.networks = expected;
        left
    }

    /// The members of the gossip.
    pub(crate) fn members(&self) -> Vec<GossipMember> {
        self.gossip
            .iter()
            .flat_map(Membership::members)
            .filter_map(|member| {
                Some(GossipMember {
                    node: member.name.as_str().parse().ok()?,
                    addr: member.addr.ip(),
                    is_up: member.state.is_up(),
                    is_suspected: member.state == MemberState::Suspect,
                    has_left: member.state == MemberState::Left,
                })
            })
            .collect()
    }

    /// Acknowledges releases when the node's tables and tasks do not contain the released
    /// addresses. Returns whether it did.
    pub(crate) fn acknowledge_releases(&mut self, now: Instant) -> bool {
        let (Some(release_seq), Some(assignment), Some(gossip)) = (
            self.worker.pending_release_seq(),
            self.worker.assignment(),
            &self.gossip,
        ) else {
            return false;
        };

        let is_used = assignment.quarantined.iter().any(|released| {
            is_in_table(gossip, released) || self.worker.uses(released.network, released.addr)
        });

        if !is_used {
            self.worker.acknowledge_releases(now, release_seq);
        }
        !is_used
    }
}

/// Whether an endpoint in the tables of this node has the released address.
fn is_in_table(gossip: &Membership, released: &QuarantinedAddress) -> bool {
    let Ok(network) = NetworkId::new(released.network.as_str()) else {
        return false;
    };

    let prefix = format!("{}/", released.addr);
    gossip.records(&network, ENDPOINTS).iter().any(|record| {
        String::from_utf8_lossy(&record.value)
            .split(' ')
            .any(|net| net.starts_with(&prefix))
    })
}

/// Datagrams that the buffers of a suspended node hold.
const MAX_BUFFERED: usize = 500;
