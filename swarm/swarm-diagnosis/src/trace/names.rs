//! Checks that a name resolves to the service or attachment that owns it.

use std::net::IpAddr;

use overlay_linux::shell;
use swarm_state::{
    State,
    object::{Network, Service, Task, TaskState},
};

use super::{
    Remedy, Step, StepKind,
    destination::Destination,
    probe::{Resolution, SwarmDns},
    remedies,
    source::Source,
    spelling::{nearest, without_prefix},
    workload::{Workload, WorkloadKind, find_node},
};
use crate::wording::{Command, wording};

/// A name of a service or an attachment in one network.
struct Name<'a> {
    text: &'a str,
    /// `None` for a service without networks.
    network: Option<&'a Network>,
    /// `None` for an attachment.
    service: Option<&'a Service>,
}

/// The step and the address of a destination that needs no DNS: an address, or a node.
pub(crate) fn without_dns(state: &State, destination: &Destination) -> Option<(Step, IpAddr)> {
    let host = &destination.host;
    let (addr, configured) = match destination.addr() {
        Some(addr) => (addr, format!("{addr} is an address")),
        // If a workload and a node have the same name, the workload is meant.
        None if all_names(state).iter().any(|name| name.answers(host)) => return None,
        None => {
            let addr = find_node(state, host)?.status.addr?;
            (addr, format!("{host} is the node at {addr}"))
        }
    };

    let step = Step::new(StepKind::Dns, &configured).seen("no query was sent");
    Some((step.skipped(), addr))
}

/// The address that a trace connects to: the first one, with IPv4 before IPv6.
pub(crate) fn preferred(addresses: &[IpAddr]) -> Option<IpAddr> {
    addresses.iter().copied().min_by_key(IpAddr::is_ipv6)
}

/// Whether an address is in a subnet of an overlay network.
pub(crate) fn is_in_swarm(state: &State, addr: IpAddr) -> bool {
    state
        .networks()
        .values()
        .flat_map(|network| &network.subnets)
        .any(|subnet| subnet.net.contains(&addr))
}

/// The step for the answer to the source's query.
pub(crate) fn judge(
    state: &State,
    source: &Source,
    destination: &Destination,
    resolution: &Resolution,
) -> Step {
    let host = &destination.host;
    let (visible_names, other_names): (Vec<_>, Vec<_>) =
        all_names(state).into_iter().partition(|name| {
            name.network
                .is_some_and(|network| source.is_in(state, network.id))
        });

    let visible = visible_names.iter().find(|name| name.answers(host));
    let name = visible.or_else(|| other_names.iter().find(|name| name.answers(host)));

    let configured = match name {
        Some(name) if visible.is_some() => name.describe(host),
        Some(name) if name.network.is_none() => {
            format!("{}, so it has no name in DNS", name.describe(host))
        }
        Some(name) => format!(
            "{}, but {}",
            name.describe(host),
            source.describe_networks(state)
        ),
        None if source.is_internal(state) => format!(
            "{host} is not a name in the swarm, and {}, so its queries are not forwarded",
            source.describe_networks(state)
        ),
        None => format!("{host} is not a name in the swarm"),
    };
    let step = Step::new(StepKind::Dns, &configured).on(&source.host.name);

    let mut observed = resolution.transcript.clone();
    let is_resolved = !resolution.addresses.is_empty();
    if is_resolved {
        let mut owners = visible_names
            .iter()
            .chain(&other_names)
            .filter(|name| name.answers(host));
        if name.is_none()
            && resolution.is_from_search
            && let Some(near) = nearest(host, visible_names.iter().map(|name| name.text))
        {
            let advice =
                format!("{host} only resolves through a search domain. Did you mean {near}?");
            return step.seen(&observed).warning(Remedy::advice(advice));
        }

        // An alias such as `api.example.com` overrides a public name only within its own network.
        let is_public = visible.is_none()
            && !resolution.is_from_search
            && name.is_none_or(|name| name.text.contains('.'));

        // One correct address is not enough if an address outside the swarm comes first, because that is the one used.
        let is_owned = owners.any(|owner| owner.owns_any(state, &resolution.addresses))
            && preferred(&resolution.addresses).is_some_and(|addr| is_in_swarm(state, addr));
        if name.is_none() || is_public || is_owned {
            return step.seen(&observed);
        }
        observed += &format!(", which is not an address of {host}");
    }

    // The name did not resolve, or resolved to the wrong address.
    let remedy = match name {
        Some(name) if visible.is_none() => {
            remedies::share_network(state, source, destination, name.network, name.service)
        }
        Some(_)
            if resolution.swarm_dns != SwarmDns::Responded
                || (is_resolved && !resolution.is_from_search) =>
        {
            check_resolver(source, destination, resolution)
        }
        Some(name) => {
            let (reason, remedy) = name.explain_absence(state, source, host);
            let observed = format!("{observed}; {reason}");
            return step.seen(&observed).failed(remedy);
        }
        None => {
            // Prefer a similar name that the source can actually resolve.
            let near = nearest(host, visible_names.iter().map(|name| name.text))
                .or_else(|| nearest(host, other_names.iter().map(|name| name.text)));
            unknown_name(state, source, destination, near)
        }
    };
    step.seen(&observed).failed(remedy)
}

/// The step for a proxy variable that applies to the destination.
pub(crate) fn proxy_warning(source: &Source, destination: &Destination, variable: &str) -> Step {
    let host = &destination.host;
    let configured = format!("{} has {variable}, and {host} is not exempt", source.name());
    let advice = format!(
        "HTTP clients in {} send requests for {host} to the proxy instead. If they should connect \
         directly, add {host} to both no_proxy and NO_PROXY",
        source.name()
    );
    let step = Step::new(StepKind::Proxy, &configured).on(&source.host.name);
    step.seen("the probes connect directly, so the proxy is not tested")
        .warning(Remedy::advice(advice))
}

impl Name<'_> {
    /// Whether a query for `asked` refers to this name, possibly with a prefix such as `tasks.` or with the network's
    /// name appended.
    fn answers(&self, asked: &str) -> bool {
        let asked = asked.trim_end_matches('.').to_ascii_lowercase();
        let own = self.text.to_ascii_lowercase();

        let network = self
            .network
            .map(|network| network.spec.name.to_ascii_lowercase());
        let in_network = network.and_then(|network| asked.strip_suffix(&format!(".{network}")));
        [Some(asked.as_str()), in_network]
            .into_iter()
            .flatten()
            .any(|form| form == own || without_prefix(form) == own)
    }

    fn owns_any(&self, state: &State, addresses: &[IpAddr]) -> bool {
        self.service
            .iter()
            .flat_map(|service| &service.endpoint.virtual_ips)
            .any(|vip| addresses.contains(&vip.addr.addr()))
            || Workload::all(state)
                .filter(|workload| match self.service {
                    Some(service) => workload.service == Some(service.id),
                    None => workload
                        .networks
                        .iter()
                        .flat_map(|interface| &interface.aliases)
                        .any(|alias| alias == self.text),
                })
                .any(|workload| workload.addresses().any(|own| addresses.contains(&own)))
    }

    fn describe(&self, asked: &str) -> String {
        let owner = match self.service {
            Some(service) if service.spec.name == asked => "a service".to_owned(),
            Some(service) => format!("a name of service {}", service.spec.name),
            None => "an attachment".to_owned(),
        };
        match self.network {
            Some(network) => format!("{asked} is {owner} in network {}", network.spec.name),
            None => format!("{asked} is {owner} without an overlay network"),
        }
    }

    fn explain_absence(&self, state: &State, source: &Source, asked: &str) -> (String, Remedy) {
        let Some(service) = self.service else {
            let reason = "its owner has not declared it ready, or its node is down".to_owned();
            return (
                reason,
                Remedy::suggest("Check its state on its node", &[Command::ListAttachments]),
            );
        };

        let slot = asked_slot(asked);
        let mut tasks: Vec<&Task> = state.tasks_of(service.id).collect();
        tasks.retain(|task| state.is_expected(task) && slot.is_none_or(|slot| task.slot == slot));
        if let Some(slot) = slot
            && tasks.is_empty()
        {
            let name = &service.spec.name;
            let remedy = Remedy::suggest("List its replicas", &[Command::ListTasks(name)]);
            return (format!("{name} has no replica {slot}"), remedy);
        }

        // A task is only reported as running after its node has announced it as ready. During an update,
        // it may not be in the network yet.
        let running = tasks.into_iter().find(|task| {
            let attachment = self.network.and_then(|network| task.attachment(network.id));
            task.status.state == TaskState::Running && attachment.is_some()
        });
        match running.and_then(|task| Workload::of_task(state, task)) {
            Some(workload) => (
                format!("{workload} is running, but is missing from DNS"),
                remedies::check_gossip(&workload, &source.host),
            ),
            None => remedies::explain_tasks(state, service),
        }
    }
}

fn all_names(state: &State) -> Vec<Name<'_>> {
    let mut names = Vec::new();

    for service in state.services().values() {
        let targets = service.spec.task_networks();
        for target in targets {
            let network = target.target.parse().ok().and_then(|id| state.network(id));
            let texts = [&service.spec.name].into_iter().chain(&target.aliases);
            names.extend(texts.map(|text| Name {
                text,
                network,
                service: Some(service),
            }));
        }

        if targets.is_empty() {
            names.push(Name {
                text: &service.spec.name,
                network: None,
                service: Some(service),
            });
        }
    }

    for attachment in state.attachments().values() {
        names.extend(attachment.interface.aliases.iter().map(|text| Name {
            text,
            network: state.network(attachment.interface.network_id),
            service: None,
        }));
    }
    names
}

/// The number in a name such as `3.web`.
fn asked_slot(name: &str) -> Option<u64> {
    name.split_once('.')?.0.parse().ok()
}

fn unknown_name(
    state: &State,
    source: &Source,
    destination: &Destination,
    near: Option<&str>,
) -> Remedy {
    let host = &destination.host;
    let rest = without_prefix(host);

    // `docker service ps` shows `web.1`, but its DNS name is `1.web`.
    let is_task = state.tasks().values().any(|task| task.name == *host);
    let meant = match (host.rsplit_once('.'), near) {
        (Some((service, slot)), _) if is_task && slot.parse::<u64>().is_ok() => {
            Some(format!("{slot}.{service}"))
        }
        (_, Some(near)) => Some(format!("{}{near}", host.trim_end_matches(rest))),
        (_, None) => None,
    };
    if let Some(meant) = meant {
        return source.redirect(
            format!("Use the name {meant}"),
            &destination.with_host(&meant),
        );
    }

    if !rest.contains('.') {
        return Remedy::suggest("Use the name of a service", &[Command::ListServices]);
    }
    if source.is_internal(state) {
        return remedies::leave_internal_networks(state, source);
    }

    let is_task = source
        .workload
        .as_ref()
        .is_some_and(|workload| workload.kind == WorkloadKind::Task);
    let own_servers = if is_task {
        &wording().or_service_dns()
    } else {
        ""
    };
    Remedy::command(
        format!(
            "Check the name, and the DNS servers in /etc/resolv.conf of {}{own_servers}. There, run",
            source.host.name
        ),
        shell!("getent hosts {host}", host),
    )
}

/// The remedy for a lookup that was not decided by the swarm's DNS server.
fn check_resolver(source: &Source, destination: &Destination, resolution: &Resolution) -> Remedy {
    let name = source.name();
    if resolution.swarm_dns == SwarmDns::Silent {
        return Remedy::command(
            format!(
                "The cause is unknown. Check whether a firewall in {name} drops packets on its loopback \
                 interface. On {}, run",
                source.host.name
            ),
            shell!("{enter}nft list ruleset", enter = wording().enter(name)),
        );
    }

    if resolution.is_from_search {
        let absolute = destination.with_host(&format!("{}.", destination.host));
        return source.redirect(
            format!(
                "A search domain matches first. Set ndots:0 in {name}, or end the name with a dot"
            ),
            &absolute,
        );
    }
    Remedy::advice(format!(
        "The swarm's own DNS records were not used. Check /etc/hosts and /etc/resolv.conf in {name}"
    ))
}
