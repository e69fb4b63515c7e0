//! Reads `resolv.conf` by the rules of glibc, replaces settings in it, and generates one for workloads.

use std::{
    fmt, fs, io,
    net::{IpAddr, Ipv6Addr, SocketAddr},
};

use nix::net::if_::if_nametoindex;

/// The settings that a resolver takes from `resolv.conf`.
///
/// ```
/// use overlay_linux::resolv_conf::ResolvConf;
///
/// let conf = ResolvConf::parse("nameserver 192.0.2.1 # router\nsearch lan\noptions ndots:2\n");
/// assert_eq!(conf.servers[0].to_string(), "192.0.2.1");
/// assert_eq!(conf.search, ["lan"]);
/// assert_eq!(conf.ndots(), 2);
/// ```
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct ResolvConf {
    /// The first three DNS servers. If there are none, glibc asks the local host.
    pub servers: Vec<DnsServer>,
    /// The domains of the last `search` or `domain` line.
    pub search: Vec<String>,
    /// The words of all `options` lines, in order.
    pub options: Vec<String>,
}

/// The address on a `nameserver` line, such as `192.0.2.1` or `fe80::1%eth0`.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct DnsServer {
    addr: IpAddr,
    /// The name or index of the interface through which a link-local address is reached.
    zone: Option<String>,
}

/// A kind of line in `resolv.conf`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Setting {
    /// `nameserver`.
    Servers,
    /// `search`, or its older form `domain`, which DHCP clients still write.
    Search,
    /// `options`.
    Options,
}

impl ResolvConf {
    /// Reads `/etc/resolv.conf`, which counts as empty if it is missing. Does blocking I/O.
    ///
    /// # Errors
    ///
    /// Fails if the file exists but cannot be read.
    pub fn of_host() -> io::Result<Self> {
        match fs::read("/etc/resolv.conf") {
            Ok(bytes) => Ok(Self::parse(&String::from_utf8_lossy(&bytes))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(io::Error::new(
                error.kind(),
                format!("cannot read /etc/resolv.conf: {error}"),
            )),
        }
    }

    /// Parses the contents of a file, ignoring lines that do not begin with a keyword and a value.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let mut conf = Self::default();
        for (keyword, value) in text.lines().filter_map(|line| line.split_once([' ', '\t'])) {
            let Some(first) = words(value).next() else {
                continue;
            };

            match Setting::of(keyword) {
                Some(Setting::Servers) => conf.servers.extend(DnsServer::parse(&first)),
                Some(Setting::Search) if keyword == "domain" => conf.search = vec![first],
                Some(Setting::Search) => conf.search = words(value).collect(),
                Some(Setting::Options) => conf.options.extend(words(value)),
                None => {}
            }
        }

        conf.servers.truncate(MAX_SERVERS);
        conf
    }

    /// Applies `LOCALDOMAIN` and `RES_OPTIONS` from a process's environment, which override the file.
    #[must_use]
    pub fn with_environment(mut self, variables: &[(String, String)]) -> Self {
        for (name, value) in variables {
            match name.as_str() {
                "LOCALDOMAIN" => self.search = words(value).collect(),
                "RES_OPTIONS" => self.options.extend(words(value)),
                _ => {}
            }
        }
        self
    }

    /// How many dots a name needs to be tried before the search domains: 1 by default, and at most 15.
    #[must_use]
    pub fn ndots(&self) -> usize {
        self.options
            .iter()
            .rev()
            .find_map(|option| ndots_in(option))
            .map_or(1, |ndots| ndots.min(MAX_NDOTS))
    }
}

impl DnsServer {
    /// The address, unless it is meaningless without its zone.
    #[must_use]
    pub fn unscoped_addr(&self) -> Option<IpAddr> {
        self.zone.is_none().then_some(self.addr)
    }

    /// Where to send queries from the calling thread's network namespace. Returns `None` while the zone's interface
    /// is missing. Do not keep the result, because an interface that is recreated gets another index.
    #[must_use]
    pub fn socket_addr(&self) -> Option<SocketAddr> {
        let mut addr = SocketAddr::new(self.addr, DNS_PORT);
        if let (SocketAddr::V6(addr), Some(zone)) = (&mut addr, &self.zone) {
            let index = if_nametoindex(zone.as_str()).ok();
            addr.set_scope_id(index.or_else(|| zone.parse().ok())?);
        }
        Some(addr)
    }

    fn parse(text: &str) -> Option<Self> {
        let Some((addr, zone)) = text.split_once('%') else {
            return text.parse::<IpAddr>().ok().map(Self::from);
        };

        // The zone of any other address has no effect.
        let addr: Ipv6Addr = addr.parse().ok()?;
        Some(Self {
            addr: addr.into(),
            zone: addr.is_unicast_link_local().then(|| zone.to_owned()),
        })
    }
}

impl From<IpAddr> for DnsServer {
    fn from(addr: IpAddr) -> Self {
        Self { addr, zone: None }
    }
}

impl fmt::Display for DnsServer {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.zone {
            Some(zone) => write!(formatter, "{}%{zone}", self.addr),
            None => write!(formatter, "{}", self.addr),
        }
    }
}

impl Setting {
    /// Returns `text` without this setting's lines, and with `values`, if any, at its end. All other lines are kept.
    #[must_use]
    pub fn replace(self, text: &str, values: &[impl ToString]) -> String {
        // Indented lines go too, because other resolvers than glibc's do read them.
        let mut lines: Vec<String> = text
            .lines()
            .filter(|line| line.split_ascii_whitespace().next().and_then(Self::of) != Some(self))
            .map(|line| format!("{line}\n"))
            .collect();

        let values: Vec<String> = values.iter().map(ToString::to_string).collect();
        match self {
            Self::Servers => lines.extend(values.iter().map(|addr| format!("nameserver {addr}\n"))),
            Self::Search | Self::Options if values.is_empty() => {}
            Self::Search => lines.push(format!("search {}\n", values.join(" "))),
            Self::Options => lines.push(format!("options {}\n", values.join(" "))),
        }
        lines.concat()
    }

    fn of(keyword: &str) -> Option<Self> {
        match keyword {
            "nameserver" => Some(Self::Servers),
            "search" | "domain" => Some(Self::Search),
            "options" => Some(Self::Options),
            _ => None,
        }
    }
}

/// Generates the `resolv.conf` of a workload that asks our DNS servers. The search domain `.` stands for none.
///
/// Unless `options` has a valid `ndots`, it gets `ndots:0` as in Docker, so that the names of services are tried
/// before the search domains.
#[must_use]
pub fn for_workload(servers: &[IpAddr], search: &[String], options: &[String]) -> String {
    let mut search = search.to_vec();
    search.retain(|domain| domain != ".");

    let mut options = options.to_vec();
    options
        .retain(|option| option.split(':').next() != Some("ndots") || ndots_in(option).is_some());
    if !options.iter().any(|option| ndots_in(option).is_some()) {
        options.push("ndots:0".to_owned());
    }

    let text = Setting::Servers.replace("", servers);
    let text = Setting::Search.replace(&text, &search);
    Setting::Options.replace(&text, &options)
}

fn ndots_in(option: &str) -> Option<usize> {
    option.strip_prefix("ndots:")?.parse().ok()
}

fn words(text: &str) -> impl Iterator<Item = String> {
    text.split_ascii_whitespace().map(str::to_owned)
}

const DNS_PORT: u16 = 53;
/// `MAXNS` in glibc.
const MAX_SERVERS: usize = 3;
/// `RES_MAXNDOTS` in glibc.
const MAX_NDOTS: usize = 15;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_three_valid_servers_count() {
        let ignored = "#nameserver ::9\n nameserver ::9\nnameserver::9\nnameserver ::9#x\nnameserver 192.0.2.1%eth0\n";
        let valid =
            "nameserver ::1 # a\nnameserver\t ::2 ::9\nnameserver fe80::3%eth0\nnameserver ::4";

        let conf = ResolvConf::parse(&format!("{ignored}{valid}"));
        let servers = Vec::from_iter(conf.servers.iter().map(DnsServer::to_string));
        assert_eq!(servers, ["::1", "::2", "fe80::3%eth0"]);
    }

    #[test]
    fn the_zone_of_a_link_local_server_is_the_name_or_index_of_an_interface() {
        for (server, expected) in [
            ("fe80::1%lo", Some("[fe80::1%1]:53")),
            ("fe80::1%7", Some("[fe80::1%7]:53")),
            ("fe80::1%missing", None),
            ("fd00::1%missing", Some("[fd00::1]:53")),
        ] {
            let addr = DnsServer::parse(server).unwrap().socket_addr();
            assert_eq!(addr, expected.map(|addr| addr.parse().unwrap()), "{server}");
        }
    }

    #[test]
    fn a_workload_gets_ndots_0_in_place_of_a_missing_or_invalid_value() {
        for (given, expected) in [
            ("rotate", "rotate ndots:0"),
            ("ndots:-1 ndots ndots: ndots:x rotate", "rotate ndots:0"),
            ("ndots:20 ndots:x", "ndots:20"),
        ] {
            let text = for_workload(&[], &[], &Vec::from_iter(words(given)));
            assert_eq!(text, format!("options {expected}\n"));
        }
    }

    #[test]
    fn the_last_search_or_domain_line_counts() {
        let search = |text| ResolvConf::parse(text).search;
        assert_eq!(search("search a b\ndomain\tlan other\r\n"), ["lan"]);
        assert_eq!(
            search("domain lan\nsearch a  b\n#search c\nsearch "),
            ["a", "b"]
        );
    }

    #[test]
    fn the_last_ndots_counts_up_to_15() {
        let ndots = |text| ResolvConf::parse(text).ndots();
        assert_eq!(ndots(""), 1);
        assert_eq!(ndots("options ndots:3 ndots:0\noptions rotate"), 0);
        assert_eq!(ndots("options ndots:99"), 15);
    }

    #[test]
    fn replacing_a_setting_keeps_all_other_lines() {
        let text = "# a\n nameserver ::9\ndomain lan";
        assert_eq!(
            Setting::Servers.replace(text, &["::1"]),
            "# a\ndomain lan\nnameserver ::1\n"
        );
        assert_eq!(
            Setting::Search.replace(text, &[""; 0]),
            "# a\n nameserver ::9\n"
        );
    }
}
