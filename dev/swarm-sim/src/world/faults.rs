//! Faults of nodes and of the network.

use std::time::Duration;

use super::World;
use crate::message::Message;
use crate::node::Node;
use crate::{DiskSpeed, Link, NodeIndex, Processes};

impl World {
    /// Cuts the power of a node. It loses its memory, its processes and unfinished writes.
    pub fn power_off(&mut self, node: NodeIndex) {
        if self.node(node).is_up() {
            self.note(format!("{node} is powered off"));
        }

        self.lose_memory(node, Node::power_off);
        self.states.stopped(node);
        self.attachments.powered_off(node);
    }

    /// Starts a node from its disks.
    pub fn power_on(&mut self, node: NodeIndex) {
        if self.node(node).is_up() {
            return;
        }
        self.note(format!("{node} starts"));
        let time = self.time_of(node);
        let index = node.index();
        if let Some(node) = self.nodes.get_mut(index) {
            node.power_on(&self.config, time, &mut self.rng);
        }
        self.drain_outputs(node);
    }

    /// Ends the daemon of a node without a warning. Its processes continue, and the next
    /// [`power_on`](Self::power_on) adopts them.
    pub fn crash_daemon(&mut self, node: NodeIndex) {
        if self.node(node).is_up() {
            self.note(format!("the daemon of {node} crashes"));
            self.end_daemon(node, false);
        }
    }

    /// Stops the daemon of a node, which announces that it will start again. Its processes
    /// continue, as after a crash.
    pub fn stop_daemon(&mut self, node: NodeIndex) {
        if self.node(node).is_up() {
            self.note(format!("the daemon of {node} stops"));
            self.end_daemon(node, true);
        }
    }

    /// Gives the host of a node another address. The daemon restarts with it, and its processes
    /// continue.
    pub fn change_address(&mut self, node: NodeIndex) {
        if self.node(node).is_up() {
            self.note(format!("{node} gets another address"));
            self.end_daemon(node, true);
            self.node_mut(node).change_address();
            self.power_on(node);
        }
    }

    /// Suspends the processes of a node, like SIGSTOP. What it receives waits until
    /// [`resume`](Self::resume).
    pub fn suspend(&mut self, node: NodeIndex) {
        if self.node(node).is_up() && !self.node(node).is_suspended() {
            self.note(format!("{node} is suspended"));
            self.node_mut(node).suspend();
        }
    }

    /// Lets a suspended node continue.
    pub fn resume(&mut self, node: NodeIndex) {
        if !self.node(node).is_suspended() {
            return;
        }
        self.note(format!("{node} continues"));
        for (from, message) in self.node_mut(node).resume() {
            self.deliver(from, node, message);
        }
        self.drain_outputs(node);
    }

    /// Sets the clock of a node ahead of the others, or behind them if `is_behind`.
    pub fn set_clock(&mut self, node: NodeIndex, difference: Duration, is_behind: bool) {
        let millis = i64::try_from(difference.as_millis()).unwrap_or(i64::MAX);
        let direction = if is_behind { "behind" } else { "ahead of" };
        self.note(format!(
            "the clock of {node} is {difference:?} {direction} the others"
        ));
        self.node_mut(node).clock_millis = if is_behind { -millis } else { millis };
    }

    /// Fills the disk of a node, or gives it space again.
    pub fn set_disk_full(&mut self, node: NodeIndex, is_full: bool) {
        if self.node(node).is_disk_full() != is_full {
            self.note(format!(
                "the disk of {node} {}",
                if is_full { "is full" } else { "has space" }
            ));
            self.node_mut(node).set_disk_full(is_full);
        }
    }

    /// Ends all faults: starts all nodes, removes partitions, gives disks space, and sets clocks.
    pub fn end_faults(&mut self) {
        self.set_link(Link::calm());
        self.heal_network();
        for node in self.nodes() {
            self.set_disk_full(node, false);
            self.set_disk_speed(node, DiskSpeed::Fast);
            self.resume(node);
            self.power_on(node);
            self.block_data_plane(node, false);
        }
        self.repeat_joins();
    }

    fn end_daemon(&mut self, node: NodeIndex, announced: bool) {
        self.node_mut(node).resume();
        if let Some(running) = self.running_mut(node) {
            if announced {
                running.worker.announce_restart();
            }
            running.worker.end_session();
        }
        self.drain_outputs(node);

        if self.node(node).manager().is_some() {
            for other in self.managers().into_iter().filter(|other| *other != node) {
                self.send(node, other, Message::RaftClosed);
            }
        }

        self.lose_memory(node, Node::end_daemon);
        self.states.daemon_ended(node);
        self.attachments.daemon_ended(node);
    }

    /// Ends a daemon, and tells the check of the tables what its successor cannot know.
    fn lose_memory(&mut self, node: NodeIndex, end: fn(&mut Node)) {
        let mut started = self.node(node).processes();
        let mut unsaved_stops = Vec::new();
        if let Some(worker) = self.node(node).worker() {
            started.extend(worker.started());
            unsaved_stops = worker.unsaved_stops();
        }

        end(self.node_mut(node));
        self.tables.stopped(node);

        for task in started {
            if !self.node(node).has_run(task) && !self.states.knows_start(task) {
                self.tables.forget_start(task);
            }
        }
        for task in unsaved_stops {
            self.tables.forget_stop(task);
        }
    }

    /// Drops everything from one node to another one, not in the other direction.
    pub fn cut_one_way(&mut self, from: NodeIndex, to: NodeIndex) {
        self.note(format!("messages from {from} to {to} are dropped"));
        self.net.cut_one_way(from, to);
    }

    /// Drops everything between two nodes.
    pub fn cut(&mut self, one: NodeIndex, other: NodeIndex) {
        self.note(format!("messages between {one} and {other} are dropped"));
        self.net.cut(one, other);
    }

    /// Separates these nodes from all others.
    pub fn partition(&mut self, island: &[NodeIndex]) {
        let names: Vec<String> = island.iter().map(ToString::to_string).collect();
        self.note(format!(
            "{} separated from the other nodes",
            names.join(" ")
        ));
        self.net.partition(island, self.nodes());
    }

    /// Removes all partitions.
    pub fn heal_network(&mut self) {
        self.note("all partitions are removed".to_owned());
        self.net.heal();
    }

    /// Changes delays and losses of the network.
    pub const fn set_link(&mut self, link: Link) {
        self.net.link = link;
    }

    /// Changes the behaviour of tasks on nodes that start later.
    pub const fn set_processes(&mut self, processes: Processes) {
        self.config.processes = processes;
    }
}
