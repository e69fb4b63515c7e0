//! The messages of errors, for users of `docker` and `swarm-bin`.

use std::{
    fmt::Display,
    net::{IpAddr, SocketAddr},
};

use overlay_linux::shell;
use swarm_node::unstable::diagnosis::wording::{Errors, Setting};
use swarm_state::RequestError;

use super::Docker;

impl Errors for Docker {
    fn message(&self, error: &RequestError) -> String {
        error.message.clone()
    }

    fn no_swarm(&self) -> String {
        "This node is not a swarm manager. Use \"docker swarm init\" or \"docker swarm join\" \
         to connect this node to swarm and try again."
            .to_owned()
    }

    fn not_in_swarm(&self) -> String {
        "This node is not part of a swarm".to_owned()
    }

    fn needs_swarm(&self) -> String {
        "this node is not part of a swarm; create one with \"swarm init\", or \"swarm join\" \
         one"
        .to_owned()
    }

    fn not_a_manager(&self) -> String {
        "This node is not a swarm manager. Worker nodes can't be used to view or modify \
         cluster state. Please run this command on a manager node or promote the current node \
         to a manager."
            .to_owned()
    }

    fn already_in_swarm(&self) -> String {
        "This node is already part of a swarm. Use \"docker swarm leave\" to leave this swarm \
         and join another one."
            .to_owned()
    }

    fn locked(&self) -> String {
        "Swarm is encrypted and needs to be unlocked before it can be used. Please use \
         \"docker swarm unlock\" to unlock it."
            .to_owned()
    }

    fn leave_locked(&self) -> String {
        "Swarm is encrypted and locked. Please unlock it first or use `--force` to ignore \
         this message. That erases this manager's state of the swarm, which may be the only \
         copy."
            .to_owned()
    }

    fn force_required(&self, managers: usize) -> String {
        let what =
            "You are attempting to leave the swarm on a node that is participating as a manager.";
        let consequence = if managers <= 1 {
            "Removing the last manager erases all current state of the swarm.".to_owned()
        } else {
            let remaining = managers - 1;
            format!(
                "Removing this node leaves {remaining} managers out of {managers}. Without a Raft \
                 quorum your swarm will be inaccessible."
            )
        };

        format!("{what} {consequence} Use `--force` to ignore this message.")
    }

    fn cannot_start(&self, reason: &str) -> String {
        format!(
            "This node is already part of a swarm, which cannot start: {reason}. The daemon tries \
             again every second. Remove that cause first. \"docker swarm leave --force\" erases \
             this node's state of the swarm, with all services and secrets if it is the only \
             manager; use it only if other managers have a leader, or if you have a backup."
        )
    }

    fn no_leader(&self) -> String {
        "rpc error: code = Unknown desc = The swarm does not have a leader. It's possible \
         that too few managers are online. Make sure more than half of the managers are \
         online."
            .to_owned()
    }

    fn setting(&self, setting: Setting) -> String {
        let name = match setting {
            Setting::Advertise => "--advertise-addr",
            Setting::DataPath => "--data-path-addr",
            Setting::DataPathPort => "--data-path-port",
            Setting::AddressPool => "--default-addr-pool",
            Setting::SubnetSize => "--default-addr-pool-mask-length",
        };
        name.to_owned()
    }

    fn port_in_use(&self, problem: &str) -> String {
        format!(
            "{problem}; Docker's own swarm mode uses the same ports, and `docker -H \
             unix:///run/docker.sock info` shows whether it is active on this host. Save its \
             services and secrets before you end it. If it has already ended, restart Docker, \
             which sometimes keeps the port"
        )
    }

    fn suspected_clone(&self, original: IpAddr) -> String {
        format!(
            "this host seems to be a clone of the node at {original}: it has a copy of that \
             node's data directory, and that host still has the node's networks, although its \
             daemon does not answer. If this host should replace the original, turn the original \
             off; the node then starts by itself. Only if the original runs again and has its \
             data directory, run \"docker swarm leave --force\" here, and join as a new node"
        )
    }

    fn unreachable_manager(&self, problem: &str) -> String {
        format!(
            "{problem}. Check the routes and firewalls between them. If that address is wrong, and \
             only if the swarm has no other manager, run \"docker swarm init \
             --force-new-cluster --advertise-addr ADDRESS\" on that one, which keeps its services"
        )
    }

    fn loopback_manager(&self, problem: &str) -> String {
        format!(
            "{problem}. No other host can use a loopback address. Only if the swarm has no other \
             manager, run \"docker swarm init \
             --force-new-cluster --advertise-addr ADDRESS\" on that one, which keeps its services"
        )
    }

    fn join_timeout(&self) -> String {
        "Timeout was reached before node joined. The attempt to join the swarm will continue \
         in the background. Use the \"docker info\" command to see the current swarm status \
         of your node."
            .to_owned()
    }

    fn gateway_bridge(&self) -> String {
        "docker_gwbridge".to_owned()
    }

    fn cannot_dial(&self, _manager: SocketAddr, error: &dyn Display) -> String {
        format!(
            "rpc error: code = Unavailable desc = connection error: desc = \"transport: Error \
             while dialing {error}\""
        )
    }

    fn gateway_in_use(&self) -> String {
        "docker_gwbridge cannot be changed while the node is in a swarm; it can be set before \
         \"docker swarm init\" or \"docker swarm join\""
            .to_owned()
    }

    fn options_not_applied(&self, reason: &str) -> String {
        format!(
            "this node is now the only manager, but not all options were applied: {reason}; set \
             them with \"docker swarm update\" and \"docker node update\""
        )
    }

    fn unchangeable(&self, option: &str) -> String {
        format!(
            "{option} cannot be changed with --force-new-cluster, because the networks of the \
             swarm depend on it; leave the option out"
        )
    }

    fn lost_raft_log(&self, dir: &dyn Display, error: &dyn Display) -> String {
        format!(
            "the Raft log of the swarm's only manager is missing or damaged in {dir} ({error}); \
             check that its disk is mounted. Otherwise keep a copy of the data directory, and \
             then restore a backup with `swarm-bin restore`, which loses later changes. Only if you \
             put back a snapshot of the machine instead, force a new cluster once it has booted"
        )
    }

    fn plain_backup(&self) -> String {
        "the swarm has autolock, and a plain backup would give away its secrets and its unlock key; \
         use `swarm-bin backup` with --encrypt or --passphrase-file"
            .to_owned()
    }

    fn locked_log(&self) -> String {
        "the log is encrypted with the unlock key, which `docker swarm unlock-key` prints on \
         another manager"
            .to_owned()
    }

    fn restart_not_confirmed(&self, task: &dyn Display) -> String {
        format!(
            "cannot start task {task} again: the leader of the swarm has not confirmed it; try \
             again, or use `docker service update --force`"
        )
    }

    fn started_locked(&self) -> String {
        "this manager is locked; unlock it with \"docker swarm unlock\"".to_owned()
    }

    fn lost_data_key(&self, error: &dyn Display) -> String {
        format!(
            "{error}; the key of this locked manager is missing or damaged: restore \
             raft/data-key.json in the data directory. Only if other managers have a leader, you \
             can instead run `docker swarm leave --force` and join again; that erases this \
             manager's state of the swarm"
        )
    }

    fn source_not_running(&self, term: &str) -> String {
        format!(
            "service {term} has no running task that could connect; \"{}\" shows why",
            shell!("docker service ps --no-trunc {term}", term)
        )
    }

    fn no_such_workload(&self, term: &str) -> String {
        format!(
            "no running task, service or attachment {term:?} on this node; on a manager, \"docker \
             service ps SERVICE\" shows the tasks and their nodes"
        )
    }

    fn workload_elsewhere(&self, term: &str, nodes: &str) -> String {
        format!(
            "{term} does not run on this node, but on {nodes}. Run the command there; in the \
             demo, name the socket of that node: -H unix://…/NODE/docker.sock"
        )
    }

    fn trace_on_worker(&self) -> String {
        "This node is a worker. A trace opens connections from the tasks of other nodes, \
         which only managers may request. Run this command on a manager."
            .to_owned()
    }
}
