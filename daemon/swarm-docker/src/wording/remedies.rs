//! The remedies of findings and traces, for users of `docker` and `swarm-bin`.

use std::{fmt::Display, net::IpAddr};

use overlay_linux::{shell, shell::CommandLine};
use swarm_node::unstable::diagnosis::wording::{Command, Remedies};
use swarm_state::{
    object::TaskPort,
    spec::{PortConfig, Protocol, PublishMode},
};

use super::{
    Docker,
    commands::{command_line, update},
};

impl Remedies for Docker {
    fn correct_advertised_address(&self) -> String {
        "If the address is mistyped, run \"docker swarm init --force-new-cluster \
         --advertise-addr ADDRESS\", which loses nothing while this is the only node"
            .to_owned()
    }

    fn confirm_data_path(&self, advertised: IpAddr, local: IpAddr) -> String {
        let option = shell!("--data-path-addr {advertised}={local}", advertised, local);
        format!("Correct the address, or confirm it with {option}")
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
            "Only if you no longer need the services and secrets of Docker's own swarm, end it with `{}`. If an \
             installer has created it, run that again with this daemon's socket as root's Docker context",
            shell!("docker -H unix://{socket} swarm leave --force", socket)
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
        let command = update(service, shell!("-d --label-add {label}", label));
        format!("{advice}. If the service needs no clients, run \"{command}\"")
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
        let options = shell!("-d --publish-rm {old} --publish-add {new}", old, new);
        let command = update(service, options);
        format!("If {likely} is the right port, run \"{command}\"")
    }

    fn open_target_port(&self, service: &str, port: &PortConfig, target: TaskPort) -> String {
        let old = publish_option(port, target);
        format!(
            "Configure the application to listen on {target}, or change the target port. If it is \
             just slow to start, give the service a health check. If the port is not needed, run \"{}\"",
            update(service, shell!("-d --publish-rm {old}", old))
        )
    }

    fn replace_authority(&self) -> String {
        "Replace it with \"docker swarm ca --rotate\"".to_owned()
    }

    fn unblock_rotation(&self) -> String {
        "Start them. Only if they are gone for good, remove them with \"docker node rm\"".to_owned()
    }

    fn grow_network(&self, name: &str) -> String {
        let command = shell!("swarm-bin network grow {name} SUBNET", name);
        format!("Add a subnet with \"{command}\", or remove tasks")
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

    fn replace_managers(&self, nodes: &[&str]) -> String {
        let nodes = CommandLine::words(nodes);
        format!(
            "Start the missing managers. If they are gone for good, run \"{}\" and promote other nodes",
            shell!("docker node demote {nodes}", nodes)
        )
    }

    fn remove_nodes(&self, nodes: &[&str], managers: &[&str]) -> String {
        let nodes = CommandLine::words(nodes);
        let mut command = shell!("docker node rm {nodes}", nodes);
        if !managers.is_empty() {
            let managers = CommandLine::words(managers);
            command = shell!(
                "docker node demote {managers} && {command}",
                managers,
                command
            );
        }
        format!("run \"{command}\"")
    }

    fn correct_policy(&self, name: &str) -> String {
        let command = update(name, shell!("--label-add allow-from=SERVICES"));
        format!("Create the service, or correct the label with \"{command}\"")
    }

    fn examine_tasks(&self, name: &str, has_logs: bool) -> String {
        let mut remedy = format!("See \"{}\"", command_line(Command::ShowTaskErrors(name)));
        if has_logs {
            remedy += &format!(" and \"{}\"", shell!("docker service logs {name}", name));
        }
        remedy
    }

    fn compare_constraints(&self, name: &str) -> String {
        let command = shell!("docker service inspect {name}", name);
        format!("Compare \"{command}\" with the labels and resources of the nodes")
    }

    fn return_to_volume(&self, name: &str, _host: &str, constraint: &str) -> String {
        format!(
            "Move it back with \"{}\", or copy the data. To accept the new volume, run \"{}\"",
            update(name, shell!("--constraint-add {constraint}", constraint)),
            update(name, shell!("--force"))
        )
    }

    fn resume_update(&self, name: &str) -> String {
        let command = shell!("docker service rollback {name}", name);
        format!("Correct the service and update it again, or run \"{command}\"")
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
        let option = shell!("--publish-add {port}:TARGET/{protocol}", port, protocol);
        format!(
            "Publish the port with \"{}\", or check the process on {node} that should listen there",
            update("SERVICE", option)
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

    fn enter(&self, workload: &str) -> CommandLine {
        shell!("swarm-bin enter {workload} -- ", workload)
    }

    fn command(&self, command: Command<'_>) -> Option<CommandLine> {
        Some(command_line(command))
    }
}

/// The value of `--publish-add` and `--publish-rm` for a published port with this target.
fn publish_option(port: &PortConfig, target: TaskPort) -> CommandLine {
    let mut option = CommandLine::default();
    if port.published_port != 0 {
        option += shell!("published={number},", number = port.published_port);
    }
    option += shell!(
        "target={number},protocol={protocol}",
        number = target.number,
        protocol = target.protocol
    );
    if port.mode() == PublishMode::Host {
        option += shell!(",mode=host");
    }
    option
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_one_word_in_every_command() {
        let name = "a;b";
        for remedy in [
            Docker.end_engine_swarm_mode(name),
            Docker.allow_loopback("", name, name),
            Docker.grow_network(name),
            Docker.replace_managers(&[name, name]),
            Docker.remove_nodes(&[name, name], &[name]),
            Docker.correct_policy(name),
            Docker.examine_tasks(name, true),
            Docker.compare_constraints(name),
            Docker.return_to_volume(name, name, name),
            Docker.resume_update(name),
            Docker.enter(name).into(),
            command_line(Command::CreateNetwork(name)).into(),
        ] {
            assert!(remedy.contains("'a;b'"), "{remedy}");
            assert!(!remedy.replace("'a;b'", "").contains(name), "{remedy}");
        }
    }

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
