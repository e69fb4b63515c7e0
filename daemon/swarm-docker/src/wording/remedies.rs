//! The remedies of findings and traces, for users of `docker` and `swarm-bin`.

use std::{fmt::Display, net::IpAddr};

use swarm_node::unstable::diagnosis::wording::{Command, Remedies};
use swarm_state::{
    object::TaskPort,
    spec::{PortConfig, Protocol, PublishMode},
};

use super::{Docker, commands::command_line};

impl Remedies for Docker {
    fn correct_advertised_address(&self) -> String {
        "If the address is mistyped, run \"docker swarm init --force-new-cluster \
         --advertise-addr ADDRESS\", which loses nothing while this is the only node"
            .to_owned()
    }

    fn confirm_data_path(&self, advertised: IpAddr, local: IpAddr) -> String {
        format!("Correct the address, or confirm it with --data-path-addr {advertised}={local}")
    }

    fn repair_engine(&self) -> String {
        "Start or repair the engine; the node then recovers automatically. If another engine has replaced it, \
         give the daemon that one's socket with --engine"
            .to_owned()
    }

    fn check_kernel(&self) -> String {
        "The node keeps retrying. If this persists, look for missing kernel modules with \
         \"swarm-bin doctor --computer\""
            .to_owned()
    }

    fn end_engine_swarm_mode(&self, socket: &str) -> String {
        format!(
            "Only if you no longer need the services and secrets of Docker's own swarm, end it with `docker -H \
             unix://{socket} swarm leave --force`. If an installer has created it, run that again \
             with this daemon's socket as root's Docker context"
        )
    }

    fn reset_clone(&self, copy: IpAddr) -> String {
        format!(
            "Only if \"docker info\" on {copy} also says that it is a clone, run \"docker swarm \
             leave --force\" there, not on the original, and join it as a new node"
        )
    }

    fn regain_quorum(&self) -> String {
        "More than half of the managers must run and reach each other. Start them, and repair \
         the network between them. Only if they are lost for good, and not merely cut off, \
         run \"docker swarm init --force-new-cluster\" on exactly one that is left; otherwise \
         that splits the swarm"
            .to_owned()
    }

    fn regain_trust(&self) -> String {
        "Check the clocks of the hosts. After a restore, run \"docker swarm join\" with a new token. \
         Otherwise, only if the other managers have a leader, and the \
         swarm or its certificate authority was replaced, run \"docker swarm leave\" here and \
         join again; that stops this node's tasks"
            .to_owned()
    }

    fn check_silent_node(&self, checks: &str) -> String {
        format!(
            "{checks}. To replace the tasks of failed nodes sooner, run \"docker swarm update \
             --dispatcher-heartbeat 5s\""
        )
    }

    fn allow_loopback(&self, advice: &str, service: &str, label: &str) -> String {
        format!(
            "{advice}. If the service needs no clients, run \"docker service update -d \
             --label-add {label} {service}\""
        )
    }

    fn change_target_port(
        &self,
        service: &str,
        port: &PortConfig,
        target: TaskPort,
        likely: TaskPort,
    ) -> String {
        let old = publish_option(port, target);
        let new = publish_option(port, likely);
        format!(
            "If {likely} is the right port, run \"docker service update -d --publish-rm {old} \
             --publish-add {new} {service}\""
        )
    }

    fn open_target_port(&self, service: &str, port: &PortConfig, target: TaskPort) -> String {
        let old = publish_option(port, target);
        format!(
            "Configure the application to listen on {target}, or change the target port. If it is \
             just slow to start, give the service a health check. If the port is not needed, run \
             \"docker service update -d --publish-rm {old} {service}\""
        )
    }

    fn replace_authority(&self) -> String {
        "Replace it with \"docker swarm ca --rotate\"".to_owned()
    }

    fn unblock_rotation(&self) -> String {
        "Start them. Only if they are gone for good, remove them with \"docker node rm\"".to_owned()
    }

    fn encrypt_ingress(&self, name: &str) -> String {
        // The ingress network cannot be removed while a service publishes a port through it.
        format!(
            "Publish the ports with mode=host, or encrypt the ingress network: remove the \
             published ports of all services, run \"docker network rm {name}\" and \"docker \
             network create -d overlay --ingress --opt encrypted {name}\", then publish them \
             again"
        )
    }

    fn grow_network(&self, name: &str) -> String {
        format!("Add a subnet with \"swarm-bin network grow {name} SUBNET\", or remove tasks")
    }

    fn change_subnet(&self) -> String {
        "Remove that network and create it again with another --subnet".to_owned()
    }

    fn examine_silent_node(&self) -> String {
        "Try again in a moment. If this persists, run \"swarm-bin doctor\" there, and read \
         the daemon's log"
            .to_owned()
    }

    fn see_other_findings(&self) -> String {
        "Run \"swarm-bin doctor\" to see them".to_owned()
    }

    fn examine_cut_off_node(&self) -> String {
        "The cause is unknown. Check that the node can reach every manager's port (2377/tcp \
         by default); \"swarm-bin doctor\" on that node shows what it sees"
            .to_owned()
    }

    fn replace_managers(&self, nodes: &str) -> String {
        format!(
            "Start the missing managers. If they are gone for good, run \"docker node demote \
             {nodes}\" and promote other nodes"
        )
    }

    fn remove_nodes(&self, nodes: &str, managers: &str) -> String {
        if managers.is_empty() {
            return format!("run \"docker node rm {nodes}\"");
        }
        format!("run \"docker node demote {managers} && docker node rm {nodes}\"")
    }

    fn correct_policy(&self, name: &str) -> String {
        format!(
            "Create the service, or correct the label with \"docker service update --label-add \
             allow-from=SERVICES {name}\""
        )
    }

    fn examine_tasks(&self, name: &str, has_logs: bool) -> String {
        let mut remedy = format!("See \"docker service ps --no-trunc {name}\"");
        if has_logs {
            remedy += &format!(" and \"docker service logs {name}\"");
        }
        remedy
    }

    fn compare_constraints(&self, name: &str) -> String {
        format!(
            "Compare \"docker service inspect {name}\" with the labels and resources of the nodes"
        )
    }

    fn return_to_volume(&self, name: &str, host: &str) -> String {
        format!(
            "Move it back with \"docker service update --constraint-add node.hostname=={host} {name}\", \
             or copy the data. To accept the new volume, run \"docker service update --force {name}\""
        )
    }

    fn resume_update(&self, name: &str) -> String {
        format!(
            "Correct the service and update it again, or run \"docker service rollback {name}\""
        )
    }

    fn join_again(&self) -> String {
        "Run \"docker swarm join\" here with a token of that manager, without leaving first"
            .to_owned()
    }

    fn continue_after_rollback(&self) -> String {
        "Only if the managers were rolled back, run \"docker swarm init --force-new-cluster\" on one of \
         them, and then create the newer services again. Otherwise drain the node, which stops its tasks"
            .to_owned()
    }

    fn settle_unknown_workloads(&self) -> String {
        "Create the network again with that subnet, or the service, constrained to this node if it has local \
         volumes. Or stop the tasks with \"docker node update --availability drain\", and detach or stop a container"
            .to_owned()
    }

    fn choose_epoch(&self) -> String {
        "Decide which side to keep. Shut down a host that only tried a backup, and run \"docker swarm \
         join\" on the other side's nodes with the token and address of the side that stays"
            .to_owned()
    }

    fn replace_option(&self) -> String {
        "swarm-bin's option --replace".to_owned()
    }

    fn reset_this_clone(&self, verdict: &dyn Display) -> String {
        format!(
            "Run \"docker swarm leave --force\" here, and join as a new node; the original keeps \
             its state. Only if the original is gone for good and this host should replace it, \
             delete {verdict} instead"
        )
    }

    fn attach_too(&self, workload: &str, network: &str) -> String {
        format!(
            "Attach {workload} to network {network} too, which must be attachable: a container \
             with the command \"network connect\" of Docker or Podman, a namespace with \
             \"swarm-bin attachment add\""
        )
    }

    fn or_service_dns(&self) -> String {
        ", or those of the service's --dns".to_owned()
    }

    fn publish_port(&self, port: u16, protocol: Protocol, node: &str) -> String {
        format!(
            "Publish the port with \"docker service update --publish-add {port}:TARGET/{protocol} \
             SERVICE\", or check the process on {node} that should listen there"
        )
    }

    fn send_real_request(&self) -> String {
        "The server may simply ignore the test datagram. Send a real request with \"swarm-bin \
         enter\""
            .to_owned()
    }

    fn check_inside(&self, place: &dyn Display) -> String {
        format!(
            "Check the routes, neighbours and tc filters inside {place}, using \"swarm-bin \
             enter\""
        )
    }

    fn enter(&self, workload: &str) -> String {
        format!("swarm-bin enter {workload} -- ")
    }

    fn command(&self, command: Command<'_>) -> Option<String> {
        Some(command_line(command))
    }
}

/// The value of `--publish-add` and `--publish-rm` for a published port with this target.
fn publish_option(port: &PortConfig, target: TaskPort) -> String {
    let mut option = format!("target={},protocol={}", target.number, target.protocol);
    if port.published_port != 0 {
        option = format!("published={},{option}", port.published_port);
    }
    if port.mode() == PublishMode::Host {
        option.push_str(",mode=host");
    }
    option
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_target_port_is_replaced_or_removed_under_its_published_number() {
        let mut port = PortConfig::default();
        port.published_port = 1;
        let [tcp, udp] = [Protocol::Tcp, Protocol::Udp].map(|protocol| TaskPort {
            number: 80,
            protocol,
        });

        let change = Docker.change_target_port("web", &port, tcp, udp);
        assert!(change.contains("-add published=1,target=80,protocol=udp web"));
        let removal = Docker.open_target_port("web", &port, tcp);
        assert!(removal.contains("-d --publish-rm published=1,target=80,protocol=tcp web"));
    }
}
