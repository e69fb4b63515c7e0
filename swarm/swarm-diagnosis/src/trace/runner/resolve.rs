//! Resolves a name the way glibc would in the source: `/etc/hosts` first, then DNS with the search
//! domains in the order that `ndots` selects.

use std::{
    io::{self, Read as _},
    net::{IpAddr, ToSocketAddrs as _},
    time::{Duration, Instant},
};

use overlay_dataplane::{ProbeAnnouncement, ProbeFlows, Protocol};
use overlay_linux::resolv_conf::{DnsServer, ResolvConf};
use socket2::{Domain, Socket, Type};
use swarm_io::blocking;
use swarm_state::TaskId;
use tokio::{runtime::Handle, time::timeout};

use super::{NameFiles, examine, process::Process, proxy, run_as, run_in};
use crate::{
    LocalNode, clock,
    trace::{
        probe::{ProbeResult, Resolution, ResolveRequest, SwarmDns},
        text::list,
    },
};

pub(super) const DNS_PORT: u16 = 53;
pub(super) const TYPE_A: u16 = 1;
const TYPE_AAAA: u16 = 28;

/// The part of a DNS response that matters here.
#[derive(Debug, Default, Eq, PartialEq)]
struct Response {
    id: u16,
    code: u8,
    addresses: Vec<IpAddr>,
}

/// The settings of `resolv.conf`, after the environment has overridden them.
#[derive(Debug)]
struct Resolver {
    servers: Vec<DnsServer>,
    search: Vec<String>,
    ndots: usize,
    /// Whether the servers take turns at being asked first.
    rotates: bool,
}

/// `name_files` supplies the files of a workload whose own cannot be read.
pub(super) async fn run(
    node: &LocalNode,
    name_files: impl FnOnce(TaskId) -> NameFiles + Send + 'static,
    request: ResolveRequest,
) -> io::Result<ProbeResult> {
    let ResolveRequest {
        workload,
        namespace,
        host,
        port,
        needs_dns,
    } = request;

    let local = node.clone();
    let (environment, files) = blocking(move || {
        let process = workload.and_then(|id| Process::of_workload(&local, id));
        let own_files = process.and_then(|process| {
            Some(NameFiles {
                resolv_conf: process.file("/etc/resolv.conf")?,
                hosts: process.file("/etc/hosts")?,
            })
        });
        let environment = process.map(Process::environment).unwrap_or_default();
        (environment, own_files.or_else(|| namespace.map(name_files)))
    })
    .await;
    let proxy = proxy::find(&environment, &host, port);

    let settings = namespace.and_then(|id| node.data_plane.settings(id.as_str()));
    let swarm_server = settings.map(|settings| settings.dns_server);
    let resolution = match files {
        _ if !needs_dns => None,
        Some(files) => {
            let resolver = Resolver::new(&files.resolv_conf, &environment);
            let (local, runtime) = (node.clone(), Handle::current());
            let lookup = run_as(node, namespace, workload, move || {
                let announce = |mut flows: ProbeFlows| {
                    flows.sender = namespace.map(|id| id.as_str().into());
                    runtime.block_on(local.announce_probes(flows))
                };
                resolver.resolve(&host, &files.hosts, swarm_server, &announce)
            });
            Some(lookup.await?)
        }
        None => Some(resolve_on_host(node, host).await),
    };

    let ephemeral_ports = run_in(node, namespace, examine::ephemeral_ports).await?;
    Ok(ProbeResult::Lookup {
        resolution,
        proxy,
        ephemeral_ports,
    })
}

async fn resolve_on_host(node: &LocalNode, name: String) -> Resolution {
    let lookup = run_in(node, None, move || (name, 0).to_socket_addrs());
    let transcript = match timeout(TIMEOUT, lookup).await {
        Ok(Ok(Ok(found))) => {
            return answer_of("the host's resolver", found.map(|addr| addr.ip()).collect());
        }
        Ok(Ok(Err(error)) | Err(error)) => format!("the host's resolver: {error}"),
        Err(_) => "the host's resolver does not respond".to_owned(),
    };
    Resolution {
        transcript,
        ..Resolution::default()
    }
}

fn answer_of(origin: &str, addresses: Vec<IpAddr>) -> Resolution {
    Resolution {
        transcript: format!("{origin} answers {}", list(&addresses)),
        addresses,
        ..Resolution::default()
    }
}

impl Resolver {
    fn new(resolv_conf: &str, environment: &[(String, String)]) -> Self {
        let mut conf = ResolvConf::parse(resolv_conf).with_environment(environment);
        conf.search.truncate(MAX_DOMAINS);
        if conf.servers.is_empty() {
            conf.servers.push(IpAddr::from([127, 0, 0, 1]).into());
        }

        Self {
            ndots: conf.ndots(),
            rotates: conf.options.iter().any(|option| option == "rotate"),
            servers: conf.servers,
            search: conf.search,
        }
    }

    /// The names to query, in order.
    fn candidates(&self, name: &str) -> Vec<String> {
        let mut names = Vec::new();
        if !name.ends_with('.') {
            names.extend(
                self.search
                    .iter()
                    .map(|domain| format!("{name}.{domain}").trim_end_matches('.').to_owned()),
            );
        }

        // A name with at least `ndots` dots is tried as it is before the search domains, and any other name after them.
        let position = if name.matches('.').count() >= self.ndots {
            0
        } else {
            names.len()
        };
        names.insert(position, name.to_owned());
        names
    }

    /// Returns the servers to ask, in order. With `options rotate`, the trace tests the order that can fail, in which
    /// the swarm's own server comes last.
    fn servers(&self, swarm_server: Option<&DnsServer>) -> Vec<DnsServer> {
        let mut servers = self.servers.clone();
        if self.rotates {
            servers.sort_by_key(|server| Some(server) == swarm_server);
        }
        servers
    }

    fn resolve(
        &self,
        name: &str,
        hosts: &str,
        swarm_server: Option<IpAddr>,
        announce: &dyn Fn(ProbeFlows) -> ProbeAnnouncement,
    ) -> Resolution {
        let listed = listed_addresses(hosts, name);
        if !listed.is_empty() {
            return answer_of("/etc/hosts", listed);
        }

        let swarm_server = swarm_server.map(DnsServer::from);
        let servers = self.servers(swarm_server.as_ref());
        let deadline = clock::instant() + TIMEOUT;
        let mut resolution = Resolution::default();
        let mut events = Vec::new();

        'names: for candidate in self.candidates(name) {
            for (index, server) in servers.iter().enumerate() {
                // A silent server must leave time for the next one.
                let now = clock::instant();
                let shares = u32::try_from(servers.len() - index).unwrap_or(1);
                if now >= deadline {
                    break 'names;
                }
                let result = ask(
                    server,
                    &candidate,
                    now + (deadline - now) / shares,
                    announce,
                );

                let mut event = format!("{server} {}", describe(&result));
                if candidate != name {
                    event += &format!(
                        " for {candidate} (a search domain, with ndots:{})",
                        self.ndots
                    );
                } else if Some(server) == swarm_server.as_ref() {
                    resolution.swarm_dns = if result.is_ok() {
                        SwarmDns::Responded
                    } else {
                        SwarmDns::Silent
                    };
                }

                match result {
                    Ok(Response { addresses, .. }) if !addresses.is_empty() => {
                        events.push(event);
                        resolution.addresses = addresses;
                        resolution.is_from_search = candidate != name;
                        break 'names;
                    }
                    // A miss in a search domain is routine, and not worth showing.
                    Ok(Response {
                        code: NO_ERROR | NXDOMAIN,
                        ..
                    }) => {
                        events.extend((candidate == name).then_some(event));
                        continue 'names;
                    }

                    // The server failed rather than denying that the name exists, so try the next one.
                    Ok(_) | Err(_) => events.push(event),
                }
            }
        }

        resolution.transcript = events.join("; ");
        resolution
    }
}

/// Asks for the addresses of both IP versions. The id of each query is its type.
#[expect(
    clippy::indexing_slicing,
    reason = "a read returns at most the length of its buffer"
)]
fn ask(
    server: &DnsServer,
    name: &str,
    deadline: Instant,
    announce: &dyn Fn(ProbeFlows) -> ProbeAnnouncement,
) -> io::Result<Response> {
    let server = server
        .socket_addr()
        .ok_or(io::ErrorKind::NetworkUnreachable)?;
    let mut socket = Socket::new(Domain::for_address(server), Type::DGRAM, None)?;
    socket.connect(&server.into())?;

    let client = socket
        .local_addr()?
        .as_socket()
        .ok_or(io::ErrorKind::InvalidData)?;
    let mut flows = ProbeFlows::new(Protocol::Udp, server);
    flows.client_addresses.insert(client.ip());
    flows.client_ports.insert(client.port());
    let _announcement = announce(flows);

    let mut pending = vec![TYPE_A, TYPE_AAAA];
    for &kind in &pending {
        socket.send(&query(kind, name, kind))?;
    }

    let mut merged = Response::default();
    let mut buffer = [0; MAX_RESPONSE_LEN];
    while !pending.is_empty() {
        let time = deadline.duration_since(clock::instant());
        socket.set_read_timeout(Some(time.max(Duration::from_millis(1))))?;
        let len = match socket.read(&mut buffer) {
            Ok(len) => len,
            // The other query has already returned addresses, which is enough to connect.
            Err(_) if !merged.addresses.is_empty() => break,
            Err(error) => return Err(error),
        };

        let mut response = match parse_response(&buffer[..len]) {
            Some(response) if pending.contains(&response.id) => response,
            Some(_) | None => return Err(io::ErrorKind::InvalidData.into()),
        };
        pending.retain(|id| *id != response.id);
        merged.code = merged.code.max(response.code);
        merged.addresses.append(&mut response.addresses);
    }
    Ok(merged)
}

/// Builds a recursive query ([RFC 1035 §4.1]), with EDNS because `tasks.NAME` can have many addresses.
///
/// [RFC 1035 §4.1]: https://www.rfc-editor.org/rfc/rfc1035#section-4.1
pub(super) fn query(id: u16, name: &str, kind: u16) -> Vec<u8> {
    // One question, and one additional record.
    let header = [id, RECURSION_DESIRED, 1, 0, 0, 1];
    let mut packet = header.map(u16::to_be_bytes).concat();

    for label in name.split('.').filter(|label| !label.is_empty()) {
        packet.push(u8::try_from(label.len()).unwrap_or(u8::MAX));
        packet.extend(label.as_bytes());
    }
    packet.push(0);
    packet.extend([kind, CLASS_INTERNET].map(u16::to_be_bytes).concat());

    // EDNS: the root name, the type OPT, the size, no flags and no data.
    packet.push(0);
    packet.extend(
        [TYPE_OPT, EDNS_SIZE, 0, 0, 0]
            .map(u16::to_be_bytes)
            .concat(),
    );
    packet
}

fn parse_response(packet: &[u8]) -> Option<Response> {
    let (header, rest) = packet.split_first_chunk::<12>()?;
    let [
        id_high,
        id_low,
        _,
        flags,
        _,
        questions,
        answers_high,
        answers_low,
        ..,
    ] = *header;
    let mut response = Response {
        id: u16::from_be_bytes([id_high, id_low]),
        code: flags & 0x0f,
        addresses: Vec::new(),
    };

    let mut rest = rest;

    // Each question is a name followed by a type and a class.
    for _ in 0..questions {
        rest = skip_name(rest)?.get(4..)?;
    }

    for _ in 0..u16::from_be_bytes([answers_high, answers_low]) {
        // After its name, a record has a type, a class, a TTL and the length of its data.
        let (fields, after) = skip_name(rest)?.split_first_chunk::<10>()?;
        let [type_high, type_low, .., len_high, len_low] = *fields;
        let len = u16::from_be_bytes([len_high, len_low]);
        let (data, next_record) = after.split_at_checked(len.into())?;
        rest = next_record;

        match u16::from_be_bytes([type_high, type_low]) {
            TYPE_A => response
                .addresses
                .push(<[u8; 4]>::try_from(data).ok()?.into()),
            TYPE_AAAA => response
                .addresses
                .push(<[u8; 16]>::try_from(data).ok()?.into()),
            _ => {}
        }
    }
    Some(response)
}

/// The bytes after a name, which ends with an empty label or with a pointer.
fn skip_name(mut bytes: &[u8]) -> Option<&[u8]> {
    loop {
        let (&len, rest) = bytes.split_first()?;
        match len {
            0 => return Some(rest),
            POINTER.. => return rest.get(1..),
            _ => bytes = rest.get(len.into()..)?,
        }
    }
}

fn describe(result: &io::Result<Response>) -> String {
    let response = match result {
        Ok(response) => response,
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            return "does not respond".to_owned();
        }
        Err(error) => return format!("cannot be queried: {error}"),
    };

    match response.code {
        _ if !response.addresses.is_empty() => format!("answers {}", list(&response.addresses)),
        NO_ERROR => "answers without an address".to_owned(),
        2 => "answers SERVFAIL".to_owned(),
        NXDOMAIN => "answers NXDOMAIN".to_owned(),
        5 => "answers REFUSED".to_owned(),
        code => format!("answers with error {code}"),
    }
}

/// The addresses of a name in the content of `/etc/hosts`.
fn listed_addresses(hosts: &str, name: &str) -> Vec<IpAddr> {
    let addresses = hosts.lines().filter_map(|line| {
        let mut words = line.split('#').next()?.split_ascii_whitespace();
        let addr = words.next()?.parse().ok()?;
        words
            .any(|word| word.eq_ignore_ascii_case(name))
            .then_some(addr)
    });
    addresses.collect()
}

/// Parses the input as a DNS response, as `resolv.conf` and as `/etc/hosts`.
#[cfg(any(feature = "fuzz", fuzzing))]
pub fn fuzz(input: &[u8]) {
    let _ = parse_response(input);

    let text = String::from_utf8_lossy(input);
    let _ = Resolver::new(&text, &[]).candidates("web");
    let _ = listed_addresses(&text, "web");
}

const TIMEOUT: Duration = Duration::from_millis(2500);
const MAX_DOMAINS: usize = 32;
const NO_ERROR: u8 = 0;
const NXDOMAIN: u8 = 3;
const RECURSION_DESIRED: u16 = 0x0100;
const CLASS_INTERNET: u16 = 1;
const TYPE_OPT: u16 = 41;
const EDNS_SIZE: u16 = 4096;
const MAX_RESPONSE_LEN: usize = EDNS_SIZE as usize;
const POINTER: u8 = 0xc0;

#[cfg(test)]
mod tests {
    use hickory_proto::{
        op::Message,
        rr::{
            RData, Record,
            rdata::{A, CNAME},
        },
    };

    use super::*;

    #[test]
    fn ndots_decides_whether_the_search_domains_come_first() {
        let file = "search old\nsearch a b\noptions ndots:0 ndots:1";
        let resolver = Resolver::new(file, &[]);
        assert_eq!(resolver.candidates("web"), ["web.a", "web.b", "web"]);
        assert_eq!(
            resolver.candidates("1.web"),
            ["1.web", "1.web.a", "1.web.b"]
        );
        assert_eq!(resolver.candidates("web."), ["web."]);

        let variables = [("RES_OPTIONS", "ndots:2"), ("LOCALDOMAIN", "c")];
        let resolver = Resolver::new(file, &variables.map(|(a, b)| (a.into(), b.into())));
        assert_eq!(resolver.candidates("1.web"), ["1.web.c", "1.web"]);
    }

    #[test]
    fn if_the_servers_take_turns_the_swarms_own_is_asked_last() {
        let swarm = DnsServer::from(IpAddr::from([127, 0, 0, 11]));
        let other = DnsServer::from(IpAddr::from([192, 0, 2, 1]));

        for (options, expected) in [("ndots:0", [&swarm, &other]), ("rotate", [&other, &swarm])] {
            let file = format!("nameserver {swarm}\nnameserver {other}\noptions {options}");
            let servers = Resolver::new(&file, &[]).servers(Some(&swarm));
            assert_eq!(Vec::from_iter(&servers), expected);
        }
    }

    #[test]
    fn another_implementation_reads_the_query_and_writes_the_response() {
        let mut message = Message::from_vec(&query(7, "www.example.com", TYPE_A)).unwrap();
        let name = message.queries[0].name().clone();
        assert_eq!(name.to_string(), "www.example.com.");

        let alias = RData::CNAME(CNAME(name.base_name()));
        let addr = RData::A(A::new(192, 0, 2, 1));
        message.add_answer(Record::from_rdata(name.clone(), 1, alias));
        message.add_answer(Record::from_rdata(name.base_name(), 1, addr));
        let packet = message.to_vec().unwrap();

        let response = parse_response(&packet).unwrap();
        assert_eq!(response.id, 7);
        assert_eq!(response.addresses, [IpAddr::from([192, 0, 2, 1])]);

        // The parser never reads the trailing EDNS record.
        for len in 0..packet.len() - 11 {
            assert_eq!(parse_response(&packet[..len]), None);
        }
    }
}
