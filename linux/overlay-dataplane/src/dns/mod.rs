//! The name server of a task, at 127.0.0.11 in its network namespace.
//!
//! It listens on another port than 53, so that a program of the task can listen at `0.0.0.0:53`;
//! rules translate the port.
//!
//! It answers names of services and tasks from the same endpoints that the load balancer uses.
//! Other names are forwarded to the host's name servers, several at a time; the first usable answer
//! is returned. Names of the swarm are never forwarded.

mod port_rules;
mod server;
mod upstream;

use std::{net::IpAddr, sync::Arc};

use overlay_lb::swarm::dns::{Answer, Question};
use overlay_linux::netns::NetNs;
use swarm_state::spec::DnsConfig;
use tokio::task::JoinSet;

pub(crate) use self::port_rules::translate_port;
use crate::config::NodeConfig;

/// Contents of a task's `/etc/resolv.conf`. Without search domains of its own the task has the
/// host's, as with Docker; the domain `.` means none.
pub(crate) fn resolv_conf(task: &str, dns: &DnsConfig) -> String {
    let mut search = dns.search.clone();
    if search.is_empty() {
        let domains = host_settings("search").last().unwrap_or_default();
        search = domains
            .split_ascii_whitespace()
            .map(str::to_owned)
            .collect();
    }
    search.retain(|domain| domain != ".");
    let mut options = dns.options.clone();
    if !options.iter().any(|option| option.starts_with("ndots:")) {
        options.push("ndots:0".to_owned());
    }
    let mut text = format!(
        "# names of {task} are answered by the swarm\nnameserver {}\n",
        server::ADDR
    );
    if !search.is_empty() {
        text += &format!("search {}\n", search.join(" "));
    }
    text + &format!("options {}\n", options.join(" "))
}

/// The host's `/etc/resolv.conf`, for tasks on the host network.
pub(crate) fn host_resolv_conf() -> String {
    std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default()
}

/// The name servers for names outside of the swarm: those of the configuration, else at most three
/// of the host's.
pub(crate) fn upstream_servers(config: &NodeConfig) -> Vec<IpAddr> {
    config.upstream_dns.clone().unwrap_or_else(|| {
        host_settings("nameserver")
            .filter_map(|server| server.parse().ok())
            .take(3)
            .collect()
    })
}

/// The values of a keyword in the host's `/etc/resolv.conf`.
fn host_settings(keyword: &str) -> impl Iterator<Item = String> {
    let text = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    let values = text
        .lines()
        .filter_map(|line| line.trim().strip_prefix(keyword)?.strip_prefix([' ', '\t']));
    values
        .map(|value| value.trim().to_owned())
        .collect::<Vec<_>>()
        .into_iter()
}

/// Runs the name server of one task until the returned set is dropped. `resolver` is called for
/// each query.
pub(crate) fn serve(
    resolver: impl Fn(Question<'_>) -> Answer + Send + Sync + 'static,
    netns: Arc<NetNs>,
    upstreams: Vec<IpAddr>,
) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    tasks.spawn(async move { server::run(Arc::new(resolver), &netns, upstreams.into()).await });
    tasks
}

#[cfg(test)]
mod tests {
    use tokio::net::UdpSocket;

    use super::*;

    #[test]
    fn a_service_can_choose_its_search_domains_and_options() {
        let dns = DnsConfig {
            search: vec!["dev.example".to_owned(), "example".to_owned()],
            options: vec!["timeout:3".to_owned()],
            ..DnsConfig::default()
        };
        let text = resolv_conf("web.1", &dns);
        assert!(
            text.ends_with(
                "\nnameserver 127.0.0.11\nsearch dev.example example\noptions timeout:3 ndots:0\n"
            ),
            "{text}"
        );
        let none = DnsConfig {
            search: vec![".".to_owned()],
            ..DnsConfig::default()
        };
        assert!(!resolv_conf("web.1", &none).contains("search"));
    }

    /// The upstream server answers when it has received all queries.
    #[test]
    fn a_thousand_queries_are_forwarded_at_the_same_time() {
        let Ok(netns) = NetNs::create() else {
            println!("skipped: needs root");
            return;
        };
        let check = async {
            let upstream = UdpSocket::bind("127.0.0.1:53").await.unwrap();
            let host = Arc::new(NetNs::current().unwrap());
            let _server = serve(
                |_| Answer::Forward,
                host,
                vec!["127.0.0.1".parse().unwrap()],
            );
            let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
            while client.connect((server::ADDR, server::PORT)).await.is_err()
                || client.send(&[]).await.is_err()
            {
                tokio::task::yield_now().await;
            }
            let (mut buffer, mut forwarded) = ([0; 512], Vec::new());
            for id in 0..1000_u16 {
                let query = [
                    &id.to_be_bytes()[..],
                    b"\x01\0\0\x01\0\0\0\0\0\0\x07example\x03com\0\0\x01\0\x01",
                ];
                client.send(&query.concat()).await.unwrap();
                let (len, from) = upstream.recv_from(&mut buffer).await.unwrap();
                forwarded.push((buffer[..len].to_vec(), from));
            }
            for (id, (mut packet, from)) in (0..1000_u16).zip(forwarded) {
                packet[2] |= 0x80; // an answer
                upstream.send_to(&packet, from).await.unwrap();
                let len = client.recv(&mut buffer).await.unwrap();
                assert_eq!(
                    (&buffer[..2], &buffer[..len]),
                    (&id.to_be_bytes()[..], &packet[..])
                );
            }
        };
        let runtime = || {
            tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .unwrap()
        };
        netns.run(|| runtime().block_on(check)).unwrap();
    }
}
