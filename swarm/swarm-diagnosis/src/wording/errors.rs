//! The messages of errors, in the library's words.

use std::{
    fmt::Display,
    net::{IpAddr, SocketAddr},
};

use swarm_state::RequestError;

/// A setting that an error can name.
#[derive(Clone, Copy, Debug)]
pub enum Setting {
    /// The address of the control plane.
    Advertise,
    /// The address of the tunnels.
    DataPath,
    /// The UDP port of the tunnels.
    DataPathPort,
    /// The addresses from which subnets are allocated.
    AddressPool,
    /// The prefix length of those subnets.
    SubnetSize,
}

/// The messages of errors that depend on the program. Each method describes its situation.
pub trait Errors {
    /// Selects one of the two texts of an error, which may come from another node.
    fn message(&self, error: &RequestError) -> String {
        error.plain_message().to_owned()
    }

    /// A call needs a manager, and the node is not in a cluster.
    fn no_swarm(&self) -> String {
        self.not_in_swarm()
    }

    /// The node is not in a cluster.
    fn not_in_swarm(&self) -> String {
        "this node is not in a cluster; call `init` or `join` first".to_owned()
    }

    /// A call for attachments, networks or peers finds the node outside a cluster.
    fn needs_swarm(&self) -> String {
        self.not_in_swarm()
    }

    /// A call needs a manager, and the node is a worker.
    fn not_a_manager(&self) -> String {
        "this node is a worker, and only a manager can do that".to_owned()
    }

    /// The node cannot enter a second cluster.
    fn already_in_swarm(&self) -> String {
        "this node belongs to another cluster, or is joining one; leave it first".to_owned()
    }

    /// The manager waits for its unlock key.
    fn locked(&self) -> String {
        "this manager's keys are encrypted, and it needs the cluster's unlock key".to_owned()
    }

    /// A locked manager is asked to leave without force.
    fn leave_locked(&self) -> String {
        self.locked()
    }

    /// One of this many managers is asked to leave without force.
    fn force_required(&self, managers: usize) -> String {
        format!(
            "this node is one of {managers} managers, and the cluster may depend on it; make it a \
             worker first, or leave with `LeaveOptions::force`, which erases its copy of the \
             cluster's state"
        )
    }

    /// The node cannot resume its membership.
    fn cannot_start(&self, reason: &str) -> String {
        format!("this node cannot resume its membership, and retries every second: {reason}")
    }

    /// The managers have no leader.
    fn no_leader(&self) -> String {
        "the cluster has no leader; more than half of its managers must be online".to_owned()
    }

    /// What the user calls a setting.
    fn setting(&self, setting: Setting) -> String {
        let name = match setting {
            Setting::Advertise => "`Builder::advertise`",
            Setting::DataPath => "`Builder::data_path`",
            Setting::DataPathPort => "the VXLAN port",
            Setting::AddressPool => "the address pool",
            Setting::SubnetSize => "the size of subnets",
        };
        name.to_owned()
    }

    /// Another program has one of the node's ports.
    fn port_in_use(&self, problem: &str) -> String {
        format!("{problem}; stop the program that has this port, or choose another port")
    }

    /// The original's kernel answers, but its node does not.
    fn suspected_clone(&self, original: IpAddr) -> String {
        format!(
            "this host seems to be a clone of the node at {original}, whose host still has the \
             node's networks. If this host should replace the original, turn the original off; \
             the node then starts by itself"
        )
    }

    /// A joining node cannot reach the address that the manager advertises.
    fn unreachable_manager(&self, problem: &str) -> String {
        format!(
            "{problem}. Check the routes and firewalls between them, and that the address is not \
             mistyped"
        )
    }

    /// The manager advertises a loopback address, so no other host can join it.
    fn loopback_manager(&self, problem: &str) -> String {
        format!(
            "{problem}. Give the manager an address that other hosts can reach, with `Builder::advertise`"
        )
    }

    /// No manager has answered in time. Further sentences may follow.
    fn join_timeout(&self) -> String {
        "no manager answers; the node keeps trying to join in the background.".to_owned()
    }

    /// What the user calls the bridge through which workloads reach other networks.
    fn gateway_bridge(&self) -> String {
        "the gateway bridge".to_owned()
    }

    /// A joining node cannot connect.
    fn cannot_dial(&self, manager: SocketAddr, error: &dyn Display) -> String {
        format!("cannot connect to the manager at {manager}: {error}")
    }

    /// The gateway bridge cannot be changed now.
    fn gateway_in_use(&self) -> String {
        "the gateway bridge can only be changed while the node is not in a cluster".to_owned()
    }

    /// A new cluster was forced, but without some of its options.
    fn options_not_applied(&self, reason: &str) -> String {
        format!(
            "this node is now the only manager, but not all options were applied: {reason}; set \
             them again"
        )
    }

    /// Forcing a new cluster cannot change this option.
    fn unchangeable(&self, option: &str) -> String {
        format!(
            "{option} cannot be changed when a new cluster is forced, because the networks depend \
             on it"
        )
    }

    /// The only manager cannot read its log.
    fn lost_raft_log(&self, dir: &dyn Display, error: &dyn Display) -> String {
        format!(
            "the Raft log of the cluster's only manager is missing or damaged in {dir} ({error}); \
             check that its disk is mounted. Otherwise keep a copy of the data directory, and \
             then restore a backup with `Cluster::restore`, which loses later changes. Only if you \
             put back a snapshot of the machine instead, force a new cluster once it has booted"
        )
    }

    /// A backup of a cluster with autolock would not be encrypted.
    fn plain_backup(&self) -> String {
        "the managers are locked, and a plain backup would give away the cluster's secrets and its unlock key; \
         encrypt the result of `RawNode::backup_for_encryption` instead"
            .to_owned()
    }

    /// A stored log cannot be read without the unlock key.
    fn locked_log(&self) -> String {
        "the log is encrypted with the cluster's unlock key".to_owned()
    }

    /// The leader has not confirmed that a task starts again.
    fn restart_not_confirmed(&self, task: &dyn Display) -> String {
        format!("cannot start task {task} again: the leader has not confirmed it; try again")
    }

    /// The log message of a manager that waits for its unlock key.
    fn started_locked(&self) -> String {
        self.locked()
    }

    /// The key that encrypts a locked manager's files is unreadable.
    fn lost_data_key(&self, error: &dyn Display) -> String {
        format!("{error}; the key of this manager is missing or corrupt")
    }

    /// The source of a trace is a service without workloads.
    fn source_not_running(&self, term: &str) -> String {
        format!("service {term} has no member or running task that could connect")
    }

    /// No node is known to have this workload.
    fn no_such_workload(&self, term: &str) -> String {
        format!("no running task, service or attachment {term:?} on this node")
    }

    /// Only other nodes have this workload.
    fn workload_elsewhere(&self, term: &str, nodes: &str) -> String {
        format!("{term} does not run on this node, but on {nodes}")
    }

    /// A worker is asked for a trace.
    fn trace_on_worker(&self) -> String {
        "this node is a worker, and only a manager may open connections from the workloads of \
         other nodes; trace on a manager"
            .to_owned()
    }
}
