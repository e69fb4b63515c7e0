//! Service discovery: answers a task's DNS queries from the views of its own networks.
//!
//! | query | answer |
//! |---|---|
//! | `SERVICE` | its virtual IPs, or its discoverable tasks if it has none |
//! | `tasks.SERVICE` | its discoverable tasks |
//! | `all-tasks.SERVICE` | also its starting tasks, for peers that need each other to become healthy |
//! | `SLOT.SERVICE`, or a task's name | that task, if it is discoverable |
//! | a hostname that matches none of the above | the discoverable tasks with that hostname |
//! | any of these followed by `.NETWORK` | the same, restricted to that network |
//! | `_http._tcp.SERVICE` (SRV) | the port named `http` and the names that serve it |
//! | an address under `in-addr.arpa` or `ip6.arpa` (PTR) | its task or service, followed by `.NETWORK` |
//! | a known name, but another IP version; or a known single label, but another record type | [`Answer::NoData`] |
//! | a service that has nothing under the name, such as an unknown slot | [`Answer::NxDomain`] |
//! | anything else | [`Answer::Forward`] |
//!
//! An unknown single label is forwarded, because it may be a machine in the LAN. So are the other record
//! types of a name with a dot, because an alias or a hostname may be a public domain. See
//! [`answer_without_upstream`] for what to say if that leads nowhere.
//!
//! An alias works wherever `SERVICE` does. A task is discoverable in [`Phase::Discoverable`] and
//! [`Phase::Ready`]. A [suspected](Endpoint::is_suspected) task is left out where a ready one can answer,
//! except from `all-tasks`.
//!
//! Names are case-insensitive. If several stacks use the same alias, the client's own stack wins.
//! If a name exists in several networks, the first view that has an address for it is used. A VIP
//! without a ready task is only returned if nothing that runs has the name. The real name of a
//! [declared](View::insert_service) service never leads to a container in another network.
//!
//! [`Query`] parses requests and builds responses; the caller provides the sockets. What it forwards must pass
//! through [`without_cookie`].

mod cookie;
mod query;

pub use cookie::without_cookie;
pub use query::{Query, QueryError, ResponseCode};

use alloc::{
    collections::BTreeSet,
    format,
    string::{String, ToString},
    vec::Vec,
};
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::{Endpoint, Phase, View, endpoint::avoid_suspects, view::slot_of};

/// A DNS question from a task.
///
/// ```
/// use overlay_lb::swarm::dns::{Kind, Question};
///
/// let question = Question::new("db", Kind::A).with_stack("shop").with_rotation(7);
/// ```
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Question<'a> {
    /// The name, with or without a trailing dot.
    pub name: &'a str,
    /// The record type.
    pub kind: Kind,
    /// The client's stack, whose services take precedence.
    pub stack: Option<&'a str>,
    /// How far to rotate the addresses. Pass a random number to spread out clients that always use the
    /// first. A counter would fall in step with clients that ask several questions at a time.
    pub rotation: u64,
    /// Whether to ignore VIPs that have no ready task, and names that have no address at the moment.
    /// This tells a caller with other sources of names whether those should take precedence.
    pub ignores_empty_vips: bool,
}

/// DNS record types.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[non_exhaustive]
pub enum Kind {
    /// IPv4 addresses.
    A,
    /// IPv6 addresses.
    Aaaa,
    /// The name of an address.
    Ptr,
    /// The port of a service.
    Srv,
    /// Any other type, for which swarm names have no records.
    Other,
}

/// The answer to a [`Question`].
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Answer {
    /// Addresses of the requested IP version; never empty.
    Addresses {
        /// The addresses, in response order.
        addrs: Vec<IpAddr>,
        /// The TTL in seconds.
        ttl_s: u32,
    },
    /// The result of a reverse lookup.
    Name {
        /// The name, without a trailing dot.
        name: String,
        /// The TTL in seconds.
        ttl_s: u32,
    },
    /// SRV records; never empty.
    Ports {
        /// The target names, which this module can resolve, and their ports.
        targets: Vec<(String, u16)>,
        /// The TTL in seconds.
        ttl_s: u32,
    },
    /// The name exists but has no record of this type, so the response is empty but successful.
    NoData,
    /// The name does not exist.
    NxDomain,
    /// The name does not belong to the swarm. Ask an upstream server.
    Forward,
}

/// The TTL for virtual IPs in seconds. It can be long because a VIP lasts as long as its service.
pub const VIP_TTL_S: u32 = 60;
/// The TTL for task addresses in seconds. It is short because tasks come and go.
pub const TASK_TTL_S: u32 = 2;

impl<'a> Question<'a> {
    /// Creates a question from a client that is not in a stack.
    #[must_use]
    pub const fn new(name: &'a str, kind: Kind) -> Self {
        Self {
            name,
            kind,
            stack: None,
            rotation: 0,
            ignores_empty_vips: false,
        }
    }

    /// Sets the client's stack.
    #[must_use]
    pub const fn with_stack(self, stack: &'a str) -> Self {
        Self {
            stack: Some(stack),
            ..self
        }
    }

    /// Sets how far the addresses are rotated.
    #[must_use]
    pub const fn with_rotation(self, rotation: u64) -> Self {
        Self { rotation, ..self }
    }
}

/// Answers a question from a task that is attached to the networks in `views`.
///
/// ```
/// use overlay_lb::swarm::{View, dns::{Answer, Kind, Question, answer}};
///
/// let empty = View::new([]);
/// assert_eq!(answer(&[&empty], Question::new("nas", Kind::A)), Answer::Forward);
/// assert_eq!(answer(&[&empty], Question::new("example.com.", Kind::A)), Answer::Forward);
/// ```
#[must_use]
pub fn answer(views: &[&View], question: Question<'_>) -> Answer {
    let name = question
        .name
        .strip_suffix('.')
        .unwrap_or(question.name)
        .to_ascii_lowercase();

    if let Some(addr) = parse_reverse_name(&name) {
        return answer_reverse(views, addr, question.kind);
    }
    if let Some(srv_name) = parse_srv_name(&name) {
        return answer_srv(&entitled_views(views, srv_name.service), srv_name, question);
    }

    let is_for_addresses = matches!(question.kind, Kind::A | Kind::Aaaa);
    if !is_for_addresses && name.contains('.') {
        return Answer::Forward;
    }
    answer_addresses(&entitled_views(views, &name), &name, question)
}

/// The answer to a forwarded question, if there are no upstream servers or they do not know the name.
/// `resolve` gives the [`answer`] to any question of the same client.
///
/// A name that the swarm has must never be denied, or a caching client would forget its addresses too.
/// Returns `None` if only an upstream server can tell.
///
/// ```
/// use overlay_lb::swarm::{View, dns::{Answer, Kind, Question, answer, answer_without_upstream}};
///
/// let empty = View::new([]);
/// let fallback = |name| answer_without_upstream(Question::new(name, Kind::A), |question| answer(&[&empty], question));
/// assert_eq!(fallback("nas"), Some(Answer::NxDomain));
/// assert_eq!(fallback("example.com"), None);
/// ```
pub fn answer_without_upstream(
    question: Question<'_>,
    resolve: impl FnOnce(Question<'_>) -> Answer,
) -> Option<Answer> {
    let name = question.name.trim_end_matches('.');
    let is_single_label = !name.is_empty() && !name.contains('.');

    match resolve(Question {
        kind: Kind::A,
        ..question
    }) {
        Answer::Addresses { .. } | Answer::Name { .. } | Answer::Ports { .. } | Answer::NoData => {
            Some(Answer::NoData)
        }
        Answer::NxDomain => Some(Answer::NxDomain),
        Answer::Forward => is_single_label.then_some(Answer::NxDomain),
    }
}

/// The networks that may answer for a name. If it is the real name of a service in one of them, that leaves out
/// those where only containers have it, because anyone can start a container with any name.
fn entitled_views<'v>(views: &[&'v View], name: &str) -> Vec<&'v View> {
    let task = views
        .iter()
        .flat_map(|view| view.with_container_name(name))
        .find(|task| task.container_name.eq_ignore_ascii_case(name) && slot_of(task).is_some());
    let service = match task {
        Some(task) => &task.service_name.to_ascii_lowercase(),
        None => without_prefix(name),
    };

    let is_real_name = views
        .iter()
        .flat_map(|view| view.services_named(service, None))
        .any(|declared| declared.name.eq_ignore_ascii_case(service));
    views
        .iter()
        .copied()
        .filter(|view| !is_real_name || view.services_named(service, None).next().is_some())
        .collect()
}

/// The service in `tasks.SERVICE`, `all-tasks.SERVICE` or `SLOT.SERVICE`. Other names are returned whole.
fn without_prefix(name: &str) -> &str {
    match name.split_once('.') {
        Some(("tasks" | "all-tasks", service)) => service,
        Some((slot, service)) if slot.parse::<u64>().is_ok() => service,
        Some(_) | None => name,
    }
}

fn answer_addresses(views: &[&View], name: &str, question: Question<'_>) -> Answer {
    let mut found = search(question.stack, |stack| {
        lookup_in_networks(views, name, |view, name| lookup(view, name, stack))
    });
    if question.ignores_empty_vips {
        found.retain(|found| !found.is_empty_vip && !found.addrs.is_empty());
    }

    // Try hostnames last. Anyone can pick any hostname, so one must never shadow a service, even if
    // that is in another network or stack, or has no task at the moment.
    if found.is_empty() && !belongs_to_service(views, name) {
        found = search(question.stack, |stack| {
            lookup_in_networks(views, name, |view, name| lookup_hostname(view, name, stack))
        });
    }
    if found.is_empty() {
        return if is_local(views, name) {
            Answer::NxDomain
        } else {
            Answer::Forward
        };
    }

    // The name exists from here on, so a lack of addresses is `NoData`. `NxDomain` would tell the
    // resolver that there are no records of any type.
    found.retain(|found| !found.addrs.is_empty());
    let Some(first) = found.into_iter().min_by_key(|found| found.is_empty_vip) else {
        return Answer::NoData;
    };
    let mut addrs: Vec<IpAddr> = first
        .addrs
        .into_iter()
        .filter(|addr| is_kind(*addr, question.kind))
        .collect();
    if addrs.is_empty() {
        return Answer::NoData;
    }

    let steps = question.rotation % addrs.len() as u64;
    addrs.rotate_left(usize::try_from(steps).unwrap_or(0));
    Answer::Addresses {
        addrs,
        ttl_s: first.ttl_s,
    }
}

/// Whether a service would answer for this name if it had the tasks.
fn belongs_to_service(views: &[&View], name: &str) -> bool {
    let owners = lookup_in_networks(views, name, |view, name| {
        (view.has_service(name) || view.has_service(without_prefix(name))).then_some(())
    });
    !owners.is_empty()
}

/// Whether an unknown name is ours to deny, rather than one to forward upstream.
fn is_local(views: &[&View], name: &str) -> bool {
    // An alias with a dot may be a public name, which should resolve upstream while it has no task.
    let is_dotted_alias = name.contains('.') && views.iter().any(|view| view.has_service(name));
    belongs_to_service(views, name) && !is_dotted_alias
}

/// Runs `find` in the client's own stack, falling back to all stacks.
fn search<T>(stack: Option<&str>, find: impl Fn(Option<&str>) -> Vec<T>) -> Vec<T> {
    let found = find(stack);
    if found.is_empty() && stack.is_some() {
        return find(None);
    }
    found
}

fn answer_reverse(views: &[&View], addr: IpAddr, kind: Kind) -> Answer {
    match views.iter().find_map(|view| name_of(view, addr)) {
        None => Answer::Forward,
        Some(name) if kind == Kind::Ptr => Answer::Name {
            name,
            ttl_s: TASK_TTL_S,
        },
        Some(_) => Answer::NoData,
    }
}

/// Port name, protocol and service of `_http._tcp.web` ([RFC 2782]).
///
/// [RFC 2782]: https://www.rfc-editor.org/rfc/rfc2782
#[derive(Clone, Copy)]
struct SrvName<'a> {
    port: &'a str,
    protocol: &'a str,
    service: &'a str,
}

fn parse_srv_name(name: &str) -> Option<SrvName<'_>> {
    let (port, rest) = name.strip_prefix('_')?.split_once("._")?;
    let (protocol, service) = rest.split_once('.')?;

    Some(SrvName {
        port,
        protocol,
        service,
    })
}

fn answer_srv(views: &[&View], name: SrvName<'_>, question: Question<'_>) -> Answer {
    let services = search(question.stack, |stack| {
        views
            .iter()
            .filter_map(|view| tasks_of_service(view, name.service, stack))
            .collect()
    });
    if services.is_empty() {
        return Answer::Forward;
    }

    let tasks = services.concat();
    let mut targets = BTreeSet::new();
    for task in avoid_suspects(&tasks, Endpoint::is_discoverable) {
        // Without a VIP, each task is a target of its own.
        let target = if task.vips.is_empty() {
            &task.container_name
        } else {
            &task.service_name
        };

        for port in &task.named_ports {
            let has_name = port.name.eq_ignore_ascii_case(name.port);
            if has_name && port.protocol.to_string() == name.protocol {
                targets.insert((target.clone(), port.port));
            }
        }
    }

    if targets.is_empty() || question.kind != Kind::Srv {
        // The service may have a public domain as its alias, with records such as `_sip._tcp.example.com`.
        return if targets.is_empty() && name.service.contains('.') {
            Answer::Forward
        } else {
            Answer::NoData
        };
    }
    Answer::Ports {
        targets: targets.into_iter().collect(),
        ttl_s: TASK_TTL_S,
    }
}

/// The addresses of an existing name, possibly none.
struct Found {
    addrs: BTreeSet<IpAddr>,
    ttl_s: u32,
    /// Whether these are VIPs without a ready task.
    is_empty_vip: bool,
}

/// Looks up `NAME` or `NAME.NETWORK`. Returns a result for each network in which the name exists.
fn lookup_in_networks<T>(
    views: &[&View],
    name: &str,
    lookup: impl Fn(&View, &str) -> Option<T>,
) -> Vec<T> {
    let results = views.iter().filter_map(|view| {
        lookup(view, name).or_else(|| {
            let without_network = name.strip_suffix(view.network()?)?.strip_suffix('.')?;
            lookup(view, without_network)
        })
    });
    results.collect()
}

/// Looks up a hostname, which only exists while one of its tasks is discoverable. It may also be a
/// public name such as `mail.example.com`, which should resolve upstream the rest of the time.
fn lookup_hostname(view: &View, name: &str, stack: Option<&str>) -> Option<Found> {
    let found = discoverable_tasks(&in_stack(view.with_hostname(name), stack));
    (!found.addrs.is_empty()).then_some(found)
}

fn lookup(view: &View, name: &str, stack: Option<&str>) -> Option<Found> {
    let of_tasks = lookup_tasks(view, name, stack);
    if of_tasks
        .as_ref()
        .is_some_and(|found| !found.addrs.is_empty())
    {
        return of_tasks;
    }

    // Programs such as nginx exit if a name does not resolve, so a service has its VIP before its first task.
    let addrs: BTreeSet<IpAddr> = view
        .services_named(name, stack)
        .flat_map(|service| service.vips.iter().copied())
        .collect();
    if addrs.is_empty() {
        return of_tasks;
    }

    // The TTL is short, because something else with this name may start first.
    Some(Found {
        addrs,
        ttl_s: TASK_TTL_S,
        is_empty_vip: true,
    })
}

fn lookup_tasks(view: &View, name: &str, stack: Option<&str>) -> Option<Found> {
    if let Some(service) = name.strip_prefix("tasks.") {
        return Some(discoverable_tasks(&tasks_of_service(view, service, stack)?));
    }
    if let Some(service) = name.strip_prefix("all-tasks.") {
        return Some(starting_and_ready_tasks(&tasks_of_service(
            view, service, stack,
        )?));
    }
    if let Some(mut tasks) = tasks_of_service(view, name, stack) {
        // A container's name may be an alias of others, but it never shares a service's real name.
        if !tasks
            .iter()
            .any(|task| task.service_name.eq_ignore_ascii_case(name))
        {
            tasks.extend(in_stack(view.with_container_name(name), stack));
        }
        return Some(virtual_ips_or_tasks(&tasks));
    }

    let tasks = in_stack(view.with_container_name(name), stack);
    if tasks.is_empty() && !is_slot_of_reserved_alias(view, name, stack) {
        return None;
    }
    Some(discoverable_tasks(&tasks))
}

/// Whether the name is `SLOT.ALIAS`, with an alias of the client's own stack.
fn is_slot_of_reserved_alias(view: &View, name: &str, stack: Option<&str>) -> bool {
    let Some((slot, alias)) = name.split_once('.') else {
        return false;
    };
    slot.parse::<u64>().is_ok() && view.is_reserved(stack, alias)
}

/// A service's tasks, or `None` if the name does not exist. A reserved alias exists even without
/// tasks.
fn tasks_of_service<'v>(
    view: &'v View,
    name: &str,
    stack: Option<&str>,
) -> Option<Vec<&'v Endpoint>> {
    let tasks = in_stack(view.with_service_name(name), stack);
    if tasks.is_empty() && !view.is_reserved(stack, name) {
        return None;
    }
    Some(tasks)
}

/// The tasks of a stack, or all of them if no stack is given.
fn in_stack<'v>(
    tasks: impl Iterator<Item = &'v Endpoint>,
    stack: Option<&str>,
) -> Vec<&'v Endpoint> {
    let mut tasks: Vec<&Endpoint> = tasks
        .filter(|task| stack.is_none() || task.stack.as_deref() == stack)
        .collect();

    // A removed service yields the name to its successor, or to the services that it shared it with.
    if tasks.iter().any(|task| !task.is_service_removed) {
        tasks.retain(|task| !task.is_service_removed);
    }
    tasks
}

fn discoverable_tasks(tasks: &[&Endpoint]) -> Found {
    let addrs = avoid_suspects(tasks, Endpoint::is_discoverable)
        .iter()
        .flat_map(|task| task.addresses.iter().copied())
        .collect();

    Found {
        addrs,
        ttl_s: TASK_TTL_S,
        is_empty_vip: false,
    }
}

fn starting_and_ready_tasks(tasks: &[&Endpoint]) -> Found {
    let tasks = tasks
        .iter()
        .filter(|task| task.phase <= Phase::Ready || task.is_last_resort());
    Found {
        addrs: tasks.flat_map(|task| &task.addresses).copied().collect(),
        ttl_s: TASK_TTL_S,
        is_empty_vip: false,
    }
}

/// Resolves a name that may be shared by several services, to the VIPs of those with a ready task
/// and the discoverable tasks of those without a VIP.
fn virtual_ips_or_tasks(tasks: &[&Endpoint]) -> Found {
    let mut addrs = BTreeSet::new();
    let mut ttl_s = VIP_TTL_S;
    for task in avoid_suspects(tasks, Endpoint::is_discoverable) {
        if !task.vips.is_empty() {
            if task.takes_new_flows() {
                addrs.extend(&task.vips);
            }
        } else if !task.addresses.is_empty() {
            addrs.extend(&task.addresses);
            ttl_s = TASK_TTL_S;
        }
    }

    // A VIP lasts as long as its service, so return it even while no task is ready.
    let is_empty_vip = addrs.is_empty();
    if is_empty_vip {
        addrs.extend(tasks.iter().flat_map(|task| &task.vips));
    }

    Found {
        addrs,
        ttl_s,
        is_empty_vip,
    }
}

/// The name of the task with an address, or of the service with that VIP. A discoverable task is
/// preferred.
///
/// The name includes the network, so that it resolves to the same address again even if the client
/// shares several networks with the task.
fn name_of(view: &View, addr: IpAddr) -> Option<String> {
    let task = view
        .with_address(addr)
        .filter(|task| !task.container_name.is_empty())
        .min_by_key(|task| !task.is_discoverable());
    let name = match (task, view.with_vip(addr).first().copied()) {
        (Some(task), _) => &task.container_name,
        (None, Some(backend)) => &backend.service_name,
        (None, None) => &view.service_with_vip(addr)?.name,
    };

    Some(match view.network() {
        Some(network) => format!("{name}.{network}"),
        None => name.clone(),
    })
}

const fn is_kind(addr: IpAddr, kind: Kind) -> bool {
    match kind {
        Kind::A => addr.is_ipv4(),
        Kind::Aaaa => addr.is_ipv6(),
        Kind::Ptr | Kind::Srv | Kind::Other => false,
    }
}

/// Parses the address from a name under `in-addr.arpa` or `ip6.arpa` ([RFC 1035 §3.5],
/// [RFC 3596 §2.5]).
///
/// [RFC 1035 §3.5]: https://www.rfc-editor.org/rfc/rfc1035#section-3.5
/// [RFC 3596 §2.5]: https://www.rfc-editor.org/rfc/rfc3596#section-2.5
fn parse_reverse_name(name: &str) -> Option<IpAddr> {
    if let Some(labels) = name.strip_suffix(".in-addr.arpa") {
        let [d, c, b, a] = split_labels(labels)?.map(|label| label.parse::<u8>().ok());
        return Some(Ipv4Addr::new(a?, b?, c?, d?).into());
    }

    // Each label is one hexadecimal digit, the least significant one first.
    let labels = split_labels::<32>(name.strip_suffix(".ip6.arpa")?)?;
    let mut bits: u128 = 0;
    for label in labels.iter().rev() {
        let [digit] = *label.as_bytes() else {
            return None;
        };
        let nibble = char::from(digit).to_digit(16)?;
        bits = bits << 4 | u128::from(nibble);
    }

    Some(Ipv6Addr::from_bits(bits).into())
}

/// `None` unless the name has exactly `N` labels.
fn split_labels<const N: usize>(name: &str) -> Option<[&str; N]> {
    let mut labels = [""; N];
    let mut rest = name.split('.');
    for label in &mut labels {
        *label = rest.next()?;
    }

    rest.next().is_none().then_some(labels)
}
