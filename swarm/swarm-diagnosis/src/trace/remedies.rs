//! Remedies that change the specification of a service, or explain its tasks.

use overlay_linux::shell::CommandLine;
use swarm_state::{
    State,
    object::{Network, Service, TaskState},
};

use super::{
    Remedy,
    destination::Destination,
    source::Source,
    text::{is_plain, list},
    workload::{Host, Workload, WorkloadKind},
};
use crate::wording::{Command, wording};

/// Lets the source reach a destination that is only in another network, or in none.
pub(super) fn share_network(
    state: &State,
    source: &Source,
    destination: &Destination,
    network: Option<&Network>,
    service: Option<&Service>,
) -> Remedy {
    if let Some(service) = service
        && service
            .spec
            .task_networks()
            .iter()
            .any(|network| network.is_host())
    {
        return use_node_address(state, source, destination, service);
    }
    if source.namespace().is_none() {
        return use_published_port(source, destination, service);
    }

    let own_service = service_of(state, source);
    if let Some(network) = network {
        let name = &network.spec.name;
        let Some(own) = own_service else {
            return attach_source(state, source, network, service);
        };

        let own_name = &own.spec.name;
        if own
            .spec
            .task_networks()
            .iter()
            .any(|target| target.target == network.id.as_str())
        {
            let advice = format!("Wait until the update of {own_name} has replaced this task");
            return Remedy::suggest(advice, &[Command::ListTasks(own_name)]);
        }
        let advice = format!("Connect {own_name} to network {name}");
        return Remedy::suggest(advice, &[network_add(name, own_name)]);
    }

    match (service, source.networks(state).first(), own_service) {
        (Some(service), Some(network), _) => {
            let service = &service.spec.name;
            let network = &network.spec.name;
            let advice = format!("Connect {service} to network {network}");
            Remedy::suggest(advice, &[network_add(network, service)])
        }
        (Some(service), None, Some(own)) => {
            let network = format!("{}-net", service.spec.name);
            let mut commands = network_create(state, &network);
            commands.push(network_add(&network, &service.spec.name));
            if own.id != service.id {
                commands.push(network_add(&network, &own.spec.name));
            }
            Remedy::suggest("Connect both services to a network", &commands)
        }
        _ => Remedy::advice("Connect both ends to one overlay network"),
    }
}

/// The remedy for an attachment, whose networks only its owner can change.
fn attach_source(
    state: &State,
    source: &Source,
    network: &Network,
    service: Option<&Service>,
) -> Remedy {
    let advice = wording().attach_too(source.name(), &network.spec.name);

    let own_networks = source.networks(state);
    let Some((service, own)) = service.zip(own_networks.first()) else {
        return Remedy::advice(advice);
    };
    Remedy::suggest(
        format!(
            "{advice}. Or connect {} to network {}",
            service.spec.name, own.spec.name
        ),
        &[network_add(&own.spec.name, &service.spec.name)],
    )
}

/// Gives a source that is only in internal networks a route out of the swarm.
pub(super) fn leave_internal_networks(state: &State, source: &Source) -> Remedy {
    let advice = "If it may leave the swarm, add a network that is not internal";
    let Some(service) = service_of(state, source) else {
        return Remedy::advice(advice);
    };

    let network = format!("{}-egress", service.spec.name);
    let mut commands = network_create(state, &network);
    commands.push(network_add(&network, &service.spec.name));
    Remedy::suggest(advice, &commands)
}

/// The remedy for a node that does not answer the managers.
pub(crate) fn check_node(name: &str) -> Remedy {
    Remedy::suggest(
        format!("Check that {name} and its daemon are running"),
        &[Command::ListNodes],
    )
}

/// The remedy for a workload that is ready, although another node has not learned of it.
pub(super) fn check_gossip(workload: &Workload, other: &Host) -> Remedy {
    let advice = format!(
        "{workload} is ready, but gossip has not reached {}. The cause is unknown. Check that both \
         nodes are up, and that 7946/tcp and 7946/udp get through between them",
        other.name
    );
    Remedy::suggest(advice, &[Command::Diagnose])
}

/// Why the tasks of a service receive no connections according to the cluster state, and what to do.
pub(super) fn explain_tasks(state: &State, service: &Service) -> (String, Remedy) {
    let name = &service.spec.name;
    if !service.spec.has_image() {
        let advice = "Start a container as its member, or make a drained one ready on its node";
        let remedy = Remedy::suggest(advice, &[Command::ListTasks(name)]);
        return (format!("{name} has no member that is ready"), remedy);
    }
    if service.spec.replicas() == Some(0) {
        let remedy = Remedy::suggest("Start a task", &[Command::StartTask(name)]);
        return (format!("{name} is scaled to 0"), remedy);
    }

    let mut tasks: Vec<_> = state.tasks_of(service.id).collect();
    tasks.sort_by_key(|task| std::cmp::Reverse(task.ended_at.unwrap_or(task.meta.updated_at)));
    let last_failure = tasks
        .iter()
        .find(|task| task.has_ended() && !task.status.err.is_empty());

    let current = tasks
        .iter()
        .filter(|task| state.is_expected(task) && !task.has_ended());
    let mut reasons: Vec<String> = Vec::new();
    for task in current.take(2).chain(last_failure) {
        let status = &task.status;
        let texts = [&status.err, &status.message];
        let detail = match texts.iter().find(|text| !text.is_empty()) {
            Some(text) => format!(" ({text})"),
            None => String::new(),
        };
        reasons.push(format!("{}: {}{detail}", task.name, status.state));
    }
    if reasons.is_empty() {
        reasons.push(format!("{name} has no running task"));
    }

    let remedy = if last_failure.is_some_and(|task| task.status.state == TaskState::Failed) {
        let command = Command::ShowLogs(name);
        Remedy::suggest("Check its logs for the reason", &[command])
    } else {
        let command = Command::ShowTaskErrors(name);
        Remedy::suggest("Find out what keeps its tasks from running", &[command])
    };
    (list(reasons), remedy)
}

/// The update that replaces a loopback address by `0.0.0.0`, if exactly one argument or variable of
/// the service has such an address.
pub(super) fn listen_everywhere(service: &Service, port: u16) -> Option<CommandLine> {
    let container = service.spec.task_template.container_spec.as_ref()?;
    let change = replace_loopback(&container.args, &container.env, port)?;
    let service = &service.spec.name;
    wording().command(match &change {
        Change::Variable(variable) => Command::SetVariable { service, variable },
        Change::Arguments(arguments) => Command::SetArguments { service, arguments },
    })
}

#[derive(Debug, Eq, PartialEq)]
enum Change {
    Variable(String),
    Arguments(String),
}

fn replace_loopback(args: &[String], env: &[String], port: u16) -> Option<Change> {
    let mut options = Vec::new();
    for variable in env
        .iter()
        .filter_map(|variable| without_loopback(variable, port))
    {
        options.push(Change::Variable(variable));
    }
    for (index, arg) in args.iter().enumerate() {
        if let Some(new) = without_loopback(arg, port) {
            let mut words = args.to_vec();
            words.splice(index..=index, [new]);

            // The command takes all arguments as one string, so give up if any of them would need quoting.
            if !words.iter().all(|word| is_plain(word)) {
                return None;
            }
            options.push(Change::Arguments(words.join(" ")));
        }
    }

    // With several candidates, we cannot tell which one is the listen address.
    let [option] = <[Change; 1]>::try_from(options).ok()?;
    Some(option)
}

/// Substitutes `0.0.0.0` if the value of the word is a loopback address, alone or with this port.
fn without_loopback(word: &str, port: u16) -> Option<String> {
    let value = word.rsplit('=').next()?;
    let host = value.strip_suffix(&format!(":{port}")).unwrap_or(value);
    let is_loopback = ["127.0.0.1", "localhost"].contains(&host);
    is_loopback.then(|| word.replace(value, &value.replace(host, "0.0.0.0")))
}

/// The remedy for a service in the network `host`, which cannot be added to another network.
fn use_node_address(
    state: &State,
    source: &Source,
    destination: &Destination,
    service: &Service,
) -> Remedy {
    let workloads = Workload::of_service(state, service.id);
    let Some(addr) = workloads.iter().find_map(|workload| workload.host.addr) else {
        return explain_tasks(state, service).1;
    };

    source.redirect(
        format!(
            "{} is in the network host, and has no name in DNS. Use the address of a task's node",
            service.spec.name
        ),
        &destination.with_host(&addr.to_string()),
    )
}

/// The remedy for a source that is in a host's network or outside the swarm.
fn use_published_port(
    source: &Source,
    destination: &Destination,
    service: Option<&Service>,
) -> Remedy {
    let Some(service) = service else {
        return Remedy::advice("Only workloads in an overlay network can reach its addresses");
    };

    let name = &service.spec.name;
    let Destination { port, protocol, .. } = *destination;
    let published = service.endpoint.ports.iter().find(|published| {
        published.protocol() == protocol
            && published.published_port != 0
            && [published.target_port, published.published_port].contains(&port)
    });

    let Some(published) = published else {
        return Remedy::suggest(
            format!("Publish the port of {name}, and connect to a node's address"),
            &[Command::Publish {
                service: name,
                port,
                protocol,
            }],
        );
    };
    let at_node = destination
        .with_host(&source.host.name)
        .with_port(published.published_port);
    source.redirect(
        format!("Connect to the published port of {name} at a node's address"),
        &at_node,
    )
}

/// The service whose specification determines the source's networks.
fn service_of<'a>(state: &'a State, source: &Source) -> Option<&'a Service> {
    let workload = source.workload.as_ref()?;
    if workload.kind != WorkloadKind::Task {
        return None;
    }
    state.service(workload.service?)
}

/// The command that creates a network, unless it already exists.
fn network_create<'a>(state: &State, name: &'a str) -> Vec<Command<'a>> {
    if state
        .networks()
        .values()
        .any(|network| network.spec.name == name)
    {
        return Vec::new();
    }
    vec![Command::CreateNetwork(name)]
}

const fn network_add<'a>(network: &'a str, service: &'a str) -> Command<'a> {
    Command::Connect { service, network }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loopback_address_is_replaced_only_if_it_is_the_only_one() {
        let by_argument = option("serve --bind=localhost:80", "DB=localhost:5432");
        assert_eq!(
            by_argument.unwrap(),
            Change::Arguments("serve --bind=0.0.0.0:80".into())
        );
        let by_variable = option("", "HOST=127.0.0.1");
        assert_eq!(
            by_variable.unwrap(),
            Change::Variable("HOST=0.0.0.0".into())
        );

        assert_eq!(option("", "HOST=127.0.0.1 DB=localhost"), None);
        assert_eq!(option("serve", "URL=http://localhost"), None);
    }

    fn option(args: &str, env: &str) -> Option<Change> {
        replace_loopback(&words(args), &words(env), 80)
    }

    fn words(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }
}
