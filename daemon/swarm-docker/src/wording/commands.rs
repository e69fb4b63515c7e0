//! The command lines that traces suggest.

use overlay_linux::{shell, shell::CommandLine};
use swarm_node::unstable::diagnosis::wording::Command;

pub(super) fn command_line(command: Command<'_>) -> CommandLine {
    match command {
        Command::Diagnose => shell!("swarm-bin doctor"),
        Command::Trace {
            source,
            destination,
        } => shell!(
            "swarm-bin trace {source} {destination}",
            source,
            destination
        ),
        Command::ExplainAddress(addr) => shell!("swarm-bin ipam explain {addr}", addr),
        Command::ListAttachments => shell!("swarm-bin attachment ls"),
        Command::ListNodes => shell!("docker node ls"),
        Command::ListServices => shell!("docker service ls"),
        Command::ListTasks(name) => shell!("docker service ps {name}", name),
        Command::ShowTaskErrors(name) => shell!("docker service ps --no-trunc {name}", name),
        Command::ShowLogs(name) => shell!("docker service logs --tail 20 {name}", name),
        Command::StartTask(name) => shell!("docker service scale {name}=1", name),
        Command::CreateNetwork(name) => shell!("docker network create -d overlay {name}", name),
        Command::Connect { service, network } => {
            update(service, shell!("--network-add {network}", network))
        }
        Command::AddLabel { service, label } => {
            update(service, shell!("--label-add {label}", label))
        }
        Command::RemoveLabel { service, label } => {
            update(service, shell!("--label-rm {label}", label))
        }
        Command::SetVariable { service, variable } => {
            update(service, shell!("--env-add {variable}", variable))
        }
        Command::SetArguments { service, arguments } => {
            update(service, shell!("--args {arguments}", arguments))
        }
        Command::Publish {
            service,
            port,
            protocol,
        } => update(
            service,
            shell!("--publish-add {port}:{port}/{protocol}", port, protocol),
        ),
        Command::ChangeTarget {
            service,
            port,
            target,
        } => {
            let unchanged = shell!(
                "published={published},protocol={protocol},mode={mode}",
                published = port.published_port,
                protocol = port.protocol(),
                mode = port.mode()
            );
            let options = shell!(
                "--publish-rm {unchanged},target={old} --publish-add {unchanged},target={target}",
                unchanged,
                old = port.target_port,
                target
            );
            update(service, options)
        }
    }
}

pub(super) fn update(service: &str, options: CommandLine) -> CommandLine {
    shell!(
        "docker service update {options} {service}",
        options,
        service
    )
}
