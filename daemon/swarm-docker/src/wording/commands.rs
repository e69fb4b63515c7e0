//! The command lines that traces suggest.

use swarm_node::unstable::diagnosis::{untrusted_text::shell_word, wording::Command};

pub(super) fn command_line(command: Command<'_>) -> String {
    match command {
        Command::Diagnose => "swarm-bin doctor".to_owned(),
        Command::Trace {
            source,
            destination,
        } => format!(
            "swarm-bin trace {} {}",
            shell_word(source),
            shell_word(destination)
        ),
        Command::ExplainAddress(addr) => format!("swarm-bin ipam explain {addr}"),
        Command::ListAttachments => "swarm-bin attachment ls".to_owned(),
        Command::ListNodes => "docker node ls".to_owned(),
        Command::ListServices => "docker service ls".to_owned(),
        Command::ListTasks(service) => format!("docker service ps {service}"),
        Command::ShowTaskErrors(service) => format!("docker service ps --no-trunc {service}"),
        Command::ShowLogs(service) => format!("docker service logs --tail 20 {service}"),
        Command::StartTask(service) => format!("docker service scale {service}=1"),
        Command::CreateNetwork(name) => format!("docker network create -d overlay {name}"),
        Command::Connect { service, network } => format!(
            "docker service update --network-add {} {service}",
            shell_word(network)
        ),
        Command::AddLabel { service, label } => format!(
            "docker service update --label-add {} {service}",
            shell_word(label)
        ),
        Command::RemoveLabel { service, label } => {
            format!("docker service update --label-rm {label} {service}")
        }
        Command::SetVariable { service, variable } => format!(
            "docker service update --env-add {} {service}",
            shell_word(variable)
        ),
        Command::SetArguments { service, arguments } => format!(
            "docker service update --args {} {service}",
            shell_word(arguments)
        ),
        Command::Publish {
            service,
            port,
            protocol,
        } => format!("docker service update --publish-add {port}:{port}/{protocol} {service}"),
        Command::ChangeTarget {
            service,
            port,
            target,
        } => {
            let unchanged = format!(
                "published={},protocol={},mode={}",
                port.published_port,
                port.protocol(),
                port.mode()
            );
            let old = format!("{unchanged},target={}", port.target_port);
            let new = format!("{unchanged},target={target}");
            format!("docker service update --publish-rm {old} --publish-add {new} {service}")
        }
    }
}
