//! The remedies of findings and traces, in the library's words.

use std::{fmt::Display, net::IpAddr};

use overlay_linux::{shell, shell::CommandLine};
use swarm_state::{
    object::TaskPort,
    spec::{PortConfig, Protocol},
};

use super::Command;

/// The remedies of findings and traces that depend on the program. Each method describes its situation.
pub trait Remedies {
    /// The only node advertises an address that its host does not have.
    fn correct_advertised_address(&self) -> String {
        "Check the address given to `Builder::advertise`".to_owned()
    }

    /// The address of the tunnels is assumed to be behind NAT.
    fn confirm_data_path(&self, advertised: IpAddr, local: IpAddr) -> String {
        format!(
            "Check that {advertised} is forwarded to {local}, or correct the address given to \
             `Builder::data_path`"
        )
    }

    /// The data plane cannot configure something.
    fn check_kernel(&self) -> String {
        "The node keeps retrying. If this persists, check the process's privileges and look \
         for missing kernel modules"
            .to_owned()
    }

    /// The container engine does not answer, or cannot run tasks.
    fn repair_engine(&self) -> String {
        "Start or repair the engine; the node then recovers automatically".to_owned()
    }

    /// The container engine at `socket` runs a swarm of its own.
    fn end_engine_swarm_mode(&self, socket: &str) -> String {
        format!(
            "Save the services and secrets of that swarm, then make the engine at {socket} leave it"
        )
    }

    /// Another host is said to be a clone.
    fn reset_clone(&self, copy: IpAddr) -> String {
        format!(
            "Only if the node on {copy} also reports that it is a clone, start it with an empty \
             data directory, so that it joins as a new node"
        )
    }

    /// The managers have no leader.
    fn regain_quorum(&self) -> String {
        "More than half of the managers must run and reach each other. Start them, and repair \
         the network between them"
            .to_owned()
    }

    /// The node and the managers reject each other's certificates.
    fn regain_trust(&self) -> String {
        "Check the clocks of the hosts. After a restore, call `Node::join` with a new ticket. \
         Otherwise, only if the other managers have a leader, and the \
         cluster or its certificate authority was replaced, call `Node::leave` here and join \
         again; that detaches this node's workloads"
            .to_owned()
    }

    /// A node is silent, but the heartbeat period is too long for it to count as down yet.
    fn check_silent_node(&self, checks: &str) -> String {
        checks.to_owned()
    }

    /// Tasks listen only on loopback. `label` declares that this is intended.
    fn allow_loopback(&self, advice: &str, service: &str, label: &str) -> String {
        format!("{advice}. If {service} needs no clients, give it the label {label}")
    }

    /// Tasks listen on `likely` instead of the `target` of a published port.
    fn change_target_port(
        &self,
        service: &str,
        _port: &PortConfig,
        target: TaskPort,
        likely: TaskPort,
    ) -> String {
        format!("If {likely} is the right one, let {service} publish it instead of {target}")
    }

    /// Nothing listens on the `target` of a published port.
    fn open_target_port(&self, service: &str, _port: &PortConfig, target: TaskPort) -> String {
        format!(
            "Configure the application to listen on {target}, or change what {service} publishes. \
             If it is just slow to start, give the service a health check"
        )
    }

    /// Former managers may have the key of the certificate authority.
    fn replace_authority(&self) -> String {
        "Protect those hosts as you do the managers, or call \
         `Cluster::replace_certificate_authority`"
            .to_owned()
    }

    /// Nodes that are down delay the replacement of the certificate authority.
    fn unblock_rotation(&self) -> String {
        "Start them. Only if they are gone for good, remove them with `Cluster::remove_peer`"
            .to_owned()
    }

    /// A network has no free address.
    fn grow_network(&self, name: &str) -> String {
        format!("Detach workloads from {name}, or move them to a network with a larger subnet")
    }

    /// A network overlaps with a route of a host.
    fn change_subnet(&self) -> String {
        "Remove that network and create it again with another subnet".to_owned()
    }

    /// A node did not answer a diagnosis.
    fn examine_silent_node(&self) -> String {
        "Try again in a moment. If this persists, look at `Node::findings` and the log of \
         that node"
            .to_owned()
    }

    /// Other nodes have findings.
    fn see_other_findings(&self) -> String {
        "Call `Node::diagnose` to see them".to_owned()
    }

    /// A node gossips, but has no session with the leader.
    fn examine_cut_off_node(&self) -> String {
        "The cause is unknown. Check that the node can reach every manager's port (2377/tcp \
         by default); `Node::findings` on that node shows what it sees"
            .to_owned()
    }

    /// The quorum is at risk, because these managers are down.
    fn replace_managers(&self, _nodes: &[&str]) -> String {
        "Start the missing managers. If they are gone for good, make them workers with \
         `Cluster::set_role`, and promote others"
            .to_owned()
    }

    /// Continues "If they are gone for good, ".
    fn remove_nodes(&self, _nodes: &[&str], managers: &[&str]) -> String {
        if managers.is_empty() {
            return "call `Cluster::remove_peer`".to_owned();
        }
        let managers = managers.join(" ");
        format!("demote {managers} with `Cluster::set_role`, and call `Cluster::remove_peer`")
    }

    /// The policy of the service `name` allows a service that does not exist.
    fn correct_policy(&self, name: &str) -> String {
        format!(
            "Create the service, or correct the access policy of {name} with \
             `Node::ensure_service`"
        )
    }

    /// The service `name` lacks replicas. With `has_logs`, its application has run and failed.
    fn examine_tasks(&self, name: &str, has_logs: bool) -> String {
        let evidence = if has_logs {
            "errors and logs"
        } else {
            "errors"
        };
        format!("See the {evidence} of the tasks of {name}")
    }

    /// No node meets the constraints of a global service.
    fn compare_constraints(&self, name: &str) -> String {
        format!("Compare the requirements of {name} with the labels and resources of the nodes")
    }

    /// A replica has left the content of a volume behind on `host`, which `constraint` selects.
    fn return_to_volume(&self, name: &str, host: &str, _constraint: &str) -> String {
        format!(
            "Constrain {name} to {host}, or copy the data. To accept the new volume, restart the service"
        )
    }

    /// The update of a service has paused.
    fn resume_update(&self, name: &str) -> String {
        format!("Correct {name} and update it again, or roll it back")
    }

    /// Brings a node into a recovered cluster.
    fn join_again(&self) -> String {
        "Call `Node::join` with a new ticket, without leaving first".to_owned()
    }

    /// A node has seen changes that its leader lacks.
    fn continue_after_rollback(&self) -> String {
        "Only if the managers were rolled back, call `Cluster::force_new_cluster` on one of them. \
         Otherwise let the node leave and join again, which ends its workloads"
            .to_owned()
    }

    /// A node runs workloads that are newer than the managers' state.
    fn settle_unknown_workloads(&self) -> String {
        "Create the service or network again, a network with its former subnet, or detach the workload"
            .to_owned()
    }

    /// Two epochs of one cluster are alive.
    fn choose_epoch(&self) -> String {
        "Decide which side to keep. Shut down a host that only tried a backup, and call `Node::join` on \
         the other side's nodes with a new ticket of the side that stays"
            .to_owned()
    }

    /// The option that lets a recovery go ahead although managers are alive.
    fn replace_option(&self) -> String {
        "`RecoveryOptions::replace`".to_owned()
    }

    /// This host is a clone, as the file `verdict` records.
    fn reset_this_clone(&self, verdict: &dyn Display) -> String {
        format!(
            "Start this node with an empty data directory, so that it joins as a new node. Only \
             if the original is gone for good and this host should replace it, delete {verdict} \
             instead"
        )
    }

    /// An attachment is not in the network of its destination.
    fn attach_too(&self, workload: &str, network: &str) -> String {
        format!("Attach {workload} to network {network} too, with `Node::attach`")
    }

    /// Continues the advice to check a host's DNS servers, for a task.
    fn or_service_dns(&self) -> String {
        ", or those that the service specifies".to_owned()
    }

    /// No service publishes the port that a client connects to.
    fn publish_port(&self, port: u16, protocol: Protocol, node: &str) -> String {
        format!(
            "Publish {port}/{protocol} in the options of a service, or check the process on \
             {node} that should listen there"
        )
    }

    /// A UDP server outside the cluster does not answer a probe.
    fn send_real_request(&self) -> String {
        "The server may simply ignore the test datagram. Send a real request from the \
         workload's namespace"
            .to_owned()
    }

    /// Packets are lost inside a workload that has no firewall.
    fn check_inside(&self, place: &dyn Display) -> String {
        format!("Check the routes, neighbours and tc filters inside {place}")
    }

    /// The prefix that runs a command in a workload's network.
    fn enter(&self, workload: &str) -> CommandLine {
        shell!("nsenter --net=NETNS_OF_{workload} ", workload)
    }

    /// The command line for a step that a trace suggests. The library has none, so the advice stands alone.
    fn command(&self, _command: Command<'_>) -> Option<CommandLine> {
        None
    }
}
