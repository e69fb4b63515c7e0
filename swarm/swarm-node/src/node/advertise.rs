//! Selects a node's [addresses](swarm_io::addresses).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use overlay_dataplane::host::is_own_link_group;
use overlay_linux::link::{Interface, Netlink};
use swarm_diagnosis::wording::{Setting, wording};
use swarm_io::{
    addresses::{MappedAddr, NodeAddresses},
    blocking,
};
use swarm_state::RequestError;
use tokio::net::TcpListener;

#[cfg(feature = "manager")]
use crate::config::InitRequest;
use crate::{
    config::JoinRequest,
    epoch::StoredEpoch,
    errors::{cannot, invalid_argument},
    gossip,
    state_file::StateFile,
};

/// The options `--listen-addr`, `--advertise-addr` and `--data-path-addr`; empty if not given.
#[derive(Clone, Copy, Debug)]
pub(super) struct AddressOptions<'a> {
    pub(super) listen: &'a str,
    pub(super) advertise: &'a str,
    pub(super) data_path: &'a str,
}

impl AddressOptions<'_> {
    /// Whether the user has given none. The Docker CLI always sends its default listen address.
    pub(super) fn are_default(self) -> bool {
        self.advertise.is_empty()
            && self.data_path.is_empty()
            && matches!(self.listen, "" | "0.0.0.0:2377")
    }
}

#[cfg(feature = "manager")]
impl<'a> From<&'a InitRequest> for AddressOptions<'a> {
    fn from(request: &'a InitRequest) -> Self {
        Self {
            listen: &request.listen_addr,
            advertise: &request.advertise_addr,
            data_path: &request.data_path_addr,
        }
    }
}

impl<'a> From<&'a JoinRequest> for AddressOptions<'a> {
    fn from(request: &'a JoinRequest) -> Self {
        Self {
            listen: &request.listen_addr,
            advertise: &request.advertise_addr,
            data_path: &request.data_path_addr,
        }
    }
}

/// Builds the error "`advice` with SETTING".
pub(super) fn needs_setting(setting: Setting, advice: &str) -> RequestError {
    invalid_argument(format!("{advice} with {}", wording().setting(setting)))
}

/// Resolves the options on this host.
///
/// `manager` is the manager through which the node joins: by default the node uses the address from
/// which it reaches that manager.
pub(super) async fn resolve(
    options: AddressOptions<'_>,
    default_port: u16,
    manager: Option<IpAddr>,
) -> Result<StateFile, RequestError> {
    let owned = [options.listen, options.advertise, options.data_path].map(str::to_owned);

    // Netlink calls block, sometimes for a long time if another process holds the RTNL lock.
    blocking(move || {
        let [listen, advertise, data_path] = &owned;
        let options = AddressOptions {
            listen,
            advertise,
            data_path,
        };
        resolve_now(options, default_port, manager)
    })
    .await
}

fn resolve_now(
    options: AddressOptions<'_>,
    default_port: u16,
    manager: Option<IpAddr>,
) -> Result<StateFile, RequestError> {
    let netlink = Netlink::open().map_err(cannot("read the host's interfaces"))?;
    let host = Host {
        interfaces: netlink
            .interfaces()
            .map_err(cannot("read the host's interfaces"))?,
        source_for: &|ip| netlink.route_to(ip).ok()??.src,
        manager,
    };

    let addresses = host.addresses(options, default_port)?;
    Ok(StateFile {
        installed: swarm_state::InstalledVersion::current(crate::clock::now()),
        addresses,
        interface: host.interface_with(addresses.control.local),
        data_path_interface: host.interface_with(addresses.data_path.local),
        swarm_networks: Vec::new(),
        moved_from: None,
        has_moved_running: false,
        raft_id: None,
        epoch: StoredEpoch::default(),
        managers: Vec::new(),
    })
}

/// Checks the advertised address against `seen`, the source address that the manager observed. Without
/// `--advertise-addr`, the node simply adopts `seen`.
pub(super) fn confirm(
    addresses: &mut NodeAddresses,
    options: AddressOptions<'_>,
    seen: IpAddr,
) -> Result<(), RequestError> {
    let former = addresses.control;
    if seen != former.advertised && !options.advertise.is_empty() {
        return Err(needs_setting(
            Setting::Advertise,
            &format!(
                "this node advertises {}, but its connections from {} arrive at the manager from \
                 {seen}. Other nodes would not recognise its packets - specify {seen}",
                former.advertised, former.local
            ),
        ));
    }

    addresses.control.advertised = seen;
    addresses.control.is_confirmed = true;

    // A data path that shares the control address is confirmed along with it.
    if options.data_path.is_empty() || (addresses.data_path == former && former.advertised == seen)
    {
        addresses.data_path = addresses.control;
    }
    Ok(())
}

/// Fails early if the gossip port cannot be bound. The worker would otherwise retry forever.
pub(super) async fn check_gossip_port(
    addresses: &NodeAddresses,
    port: u16,
) -> Result<TcpListener, RequestError> {
    gossip::check_port(SocketAddr::new(addresses.control.local, port)).await
}

/// Replaces each lost local address with the new address of the same interface, provided that there is
/// exactly one. Returns `None` if nothing was replaced.
pub(super) async fn replace_lost(stored: &StateFile) -> Result<Option<StateFile>, RequestError> {
    let interfaces = read_interfaces().await?;
    let mut replaced = replace(stored, &interfaces, |lost, interface| {
        let Some(local) = only_address_of(interface, lost.local.is_ipv4(), &interfaces) else {
            return Ok(lost);
        };

        // Behind NAT, assume that the machine keeps its public address when the private one changes.
        if lost.is_behind_nat() {
            return Ok(MappedAddr { local, ..lost });
        }
        Ok(MappedAddr::own(local))
    })?;

    let former = stored.addresses.control.advertised;
    if replaced.addresses.control.advertised != former {
        replaced.moved_from = Some(former);
    }

    let is_changed = replaced.addresses != stored.addresses;
    Ok(is_changed.then_some(replaced))
}

/// Adapts addresses that were stored on a different host, using the interfaces with the same names or,
/// failing that, this host's only address.
#[cfg(feature = "manager")]
pub(super) async fn on_this_host(stored: &StateFile) -> Result<StateFile, RequestError> {
    let interfaces = read_interfaces().await?;
    let replaced = replace(
        stored,
        &interfaces,
        |lost, interface| match only_address_of(interface, lost.local.is_ipv4(), &interfaces) {
            Some(addr) => Ok(MappedAddr::own(addr)),
            None => only_address(&interfaces).map(MappedAddr::own),
        },
    )?;

    Ok(StateFile {
        managers: Vec::new(),
        ..replaced
    })
}

/// The facts about this host that address selection depends on.
struct Host<'a> {
    interfaces: Vec<Interface>,
    /// Looks up the source address that the routing table selects for a destination.
    source_for: &'a dyn Fn(IpAddr) -> Option<IpAddr>,
    /// The manager through which the node joins.
    manager: Option<IpAddr>,
}

impl Host<'_> {
    fn addresses(
        &self,
        options: AddressOptions<'_>,
        default_port: u16,
    ) -> Result<NodeAddresses, RequestError> {
        let listen = self.listen_addr(options.listen, default_port)?;
        let only_at = Some(listen.ip()).filter(|ip| !ip.is_unspecified());

        let advertise = AddressOption::parse(options.advertise);
        let control = match options.advertise {
            "" => MappedAddr::own(self.default_address(only_at)?),
            _ => self.mapped_addr(advertise, only_at, self.manager)?,
        };

        // The data path shares the control address unless told otherwise. Repeating the advertised address also reuses
        // its mapping, so that the local side of a NAT does not have to be given twice.
        let data_path = match AddressOption::parse(options.data_path) {
            _ if options.data_path.is_empty() => control,
            AddressOption { port: Some(_), .. } => return Err(invalid_argument(DATA_PATH_PORT)),
            option if option.local.is_none() && option.is(control.advertised) => control,
            option => self.mapped_addr(option, None, None)?,
        };

        if let Some(ip) = only_at
            && ip != control.local
        {
            return Err(invalid_argument(format!(
                "other nodes would arrive at {}, but the listen address is {ip}",
                control.local
            )));
        }

        Ok(NodeAddresses {
            control,
            data_path,
            listen: listen_for(listen, control.local),
            port: advertise.port.unwrap_or(listen.port()),
        })
    }

    fn listen_addr(&self, text: &str, default_port: u16) -> Result<SocketAddr, RequestError> {
        let (addr, port) = split_port(text);
        let ip = match addr.parse::<IpAddr>() {
            Ok(ip) if ip.is_unspecified() => ip,
            Err(_) if addr.is_empty() => Ipv4Addr::UNSPECIFIED.into(),
            Ok(_) | Err(_) => self.own_address(addr)?,
        };

        // The Docker CLI always sends port 2377. It must not override the port in the node's
        // configuration.
        let port = port.filter(|port| *port != 2377).unwrap_or(default_port);
        Ok(SocketAddr::new(ip, port))
    }

    fn default_address(&self, listen: Option<IpAddr>) -> Result<IpAddr, RequestError> {
        match listen.or_else(|| self.manager.and_then(self.source_for)) {
            Some(addr) => Ok(addr),
            None => only_address(&self.interfaces),
        }
    }

    /// Pairs an advertised address with a local one. If the address is not on this host, the local side is
    /// `listen`, or else the source of the route to `peer` or to the advertised address.
    fn mapped_addr(
        &self,
        option: AddressOption<'_>,
        listen: Option<IpAddr>,
        peer: Option<IpAddr>,
    ) -> Result<MappedAddr, RequestError> {
        let advertised = match option.advertised.parse::<IpAddr>() {
            Ok(ip) if ip.is_unspecified() || ip.is_multicast() => {
                return Err(invalid_argument(NOT_AN_ADDRESS));
            }
            Ok(ip) => ip.to_canonical(),
            Err(_) => self.own_address(option.advertised)?,
        };

        // An advertised address that is not on any interface is taken to be the public side of a 1:1 NAT.
        let is_own = interface_with(advertised, &self.interfaces).is_some();
        let local = match (option.local, listen) {
            (Some(local), _) => self.own_address(local)?,
            (None, _) if is_own => advertised,
            (None, Some(listen)) => listen,
            (None, None) => self.behind_nat(advertised, peer)?,
        };
        if local.is_ipv4() != advertised.is_ipv4() {
            return Err(invalid_argument(format!(
                "{advertised} and the local address {local} have different IP versions"
            )));
        }

        Ok(MappedAddr {
            advertised,
            local,
            is_confirmed: is_own || option.local.is_some(),
        })
    }

    /// Guesses which local address is behind the NAT address `public`.
    fn behind_nat(&self, public: IpAddr, peer: Option<IpAddr>) -> Result<IpAddr, RequestError> {
        // There is no NAT within a subnet, so an on-link address must belong to another machine.
        for interface in &self.interfaces {
            if let Some(own) = interface
                .addresses
                .iter()
                .find(|address| address.contains(&public))
            {
                return Err(invalid_argument(format!(
                    "this host does not have the address {public}: its address in that subnet is \
                     {} on {}",
                    own.addr(),
                    interface.name
                )));
            }
        }

        let peer = peer.filter(|peer| peer.is_ipv4() == public.is_ipv4());
        peer.and_then(self.source_for)
            .or_else(|| (self.source_for)(public))
            .ok_or_else(|| invalid_argument(UNKNOWN_ADDRESS))
    }

    /// Resolves a local IP address, or the name of an interface that has only one.
    fn own_address(&self, text: &str) -> Result<IpAddr, RequestError> {
        if let Ok(ip) = text.parse::<IpAddr>() {
            return match interface_with(ip, &self.interfaces) {
                Some(_) => Ok(ip),
                None => Err(invalid_argument(format!(
                    "this host does not have the address {ip}"
                ))),
            };
        }

        let interface = interface_named(text, &self.interfaces)
            .ok_or_else(|| invalid_argument(NOT_AN_ADDRESS))?;

        // Prefer the swarm's IP version, or IPv4 for a new swarm.
        let prefers_ipv4 = self.manager.is_none_or(|manager| manager.is_ipv4());
        let (preferred, others): (Vec<IpAddr>, Vec<IpAddr>) =
            usable_addresses(interface).partition(|ip| ip.is_ipv4() == prefers_ipv4);

        match (preferred.as_slice(), others.as_slice()) {
            ([ip], _) | ([], [ip]) => Ok(*ip),
            ([a, b, ..], _) | ([], [a, b, ..]) => {
                let version = if a.is_ipv4() { "IPv4" } else { "IPv6" };
                Err(invalid_argument(format!(
                    "interface {text} has more than one {version} address ({a} and {b})"
                )))
            }
            ([], []) => Err(invalid_argument(format!(
                "interface {text} has no usable IPv4 or IPv6 address"
            ))),
        }
    }

    fn interface_with(&self, addr: IpAddr) -> String {
        interface_with(addr, &self.interfaces).unwrap_or_default()
    }
}

/// The parts of `ADVERTISED[:PORT][=LOCAL]`. Both addresses may be names of interfaces.
#[derive(Clone, Copy, Debug)]
struct AddressOption<'a> {
    advertised: &'a str,
    port: Option<u16>,
    local: Option<&'a str>,
}

impl<'a> AddressOption<'a> {
    fn parse(text: &'a str) -> Self {
        let mut parts = text.splitn(2, '=');
        let (advertised, port) = split_port(parts.next().unwrap_or_default());
        Self {
            advertised,
            port,
            local: parts.next(),
        }
    }

    fn is(&self, addr: IpAddr) -> bool {
        self.advertised.parse() == Ok(addr)
    }
}

/// Returns a bind address that accepts connections to `local`. The Docker CLI sends 0.0.0.0 by default, so we
/// treat that as the wildcard for IPv6 too.
fn listen_for(listen: SocketAddr, local: IpAddr) -> SocketAddr {
    if !listen.ip().is_unspecified() {
        return SocketAddr::new(local, listen.port());
    }
    if local.is_ipv6() {
        return SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), listen.port());
    }
    listen
}

async fn read_interfaces() -> Result<Vec<Interface>, RequestError> {
    blocking(|| {
        let netlink = Netlink::open().map_err(cannot("read the host's interfaces"))?;
        netlink
            .interfaces()
            .map_err(cannot("read the host's interfaces"))
    })
    .await
}

/// Calls `replacement` for each stored address that the host has lost, passing the name of the interface it was on.
fn replace(
    stored: &StateFile,
    interfaces: &[Interface],
    replacement: impl Fn(MappedAddr, &str) -> Result<MappedAddr, RequestError>,
) -> Result<StateFile, RequestError> {
    let mut addresses = stored.addresses;
    if interface_with(addresses.control.local, interfaces).is_none() {
        addresses.control = replacement(addresses.control, &stored.interface)?;
    }
    if interface_with(addresses.data_path.local, interfaces).is_none() {
        addresses.data_path = replacement(addresses.data_path, &stored.data_path_interface)?;
    }

    // A listener that was bound to a specific address has to follow it.
    addresses.listen = listen_for(addresses.listen, addresses.control.local);

    Ok(StateFile {
        addresses,
        ..stored.clone()
    })
}

/// The name of the interface that has this address.
fn interface_with(addr: IpAddr, interfaces: &[Interface]) -> Option<String> {
    interfaces
        .iter()
        .find(|interface| {
            // Linux treats the whole subnet of the loopback interface as local.
            interface
                .addresses
                .iter()
                .any(|net| net.addr() == addr || (net.addr().is_loopback() && net.contains(&addr)))
        })
        .map(|interface| interface.name.to_string())
}

/// Returns the interface's usable address of the given IP version, if it has exactly one.
fn only_address_of(name: &str, ipv4: bool, interfaces: &[Interface]) -> Option<IpAddr> {
    let addresses: Vec<IpAddr> = usable_addresses(interface_named(name, interfaces)?)
        .filter(|ip| ip.is_ipv4() == ipv4)
        .collect();
    match addresses.as_slice() {
        [only] => Some(*only),
        _ => None,
    }
}

fn interface_named<'a>(name: &str, interfaces: &'a [Interface]) -> Option<&'a Interface> {
    interfaces
        .iter()
        .find(|interface| interface.name.as_str() == name)
}

/// The addresses of an interface that other hosts can reach.
fn usable_addresses(interface: &Interface) -> impl Iterator<Item = IpAddr> {
    interface
        .addresses
        .iter()
        .map(ipnet::IpNet::addr)
        .filter(|ip| !is_link_local_or_loopback(*ip))
}

/// Splits `addr:port`, `addr`, `[v6]:port`, `eth1:2377`.
pub(super) fn split_port(text: &str) -> (&str, Option<u16>) {
    // Check for a bare IP address first, or the last group of an IPv6 address could be mistaken for a port.
    if text.parse::<IpAddr>().is_ok() {
        return (text, None);
    }

    if let Some((addr, port)) = text.rsplit_once(':')
        && let Ok(port) = port.parse()
    {
        return (addr.trim_matches(['[', ']']), Some(port));
    }
    (text.trim_matches(['[', ']']), None)
}

/// Returns the host's externally reachable address, or an error unless there is exactly one. Tunnels and
/// container bridges are ignored, and so is IPv6 if the host has IPv4.
fn only_address(interfaces: &[Interface]) -> Result<IpAddr, RequestError> {
    let mut candidates: Vec<(&str, IpAddr)> = Vec::new();
    for interface in interfaces {
        let name = interface.name.as_str();
        let is_tunnel = interface.mac.is_none();
        let is_internal = name == "lo"
            || is_own_link_group(interface.group.into())
            || is_container_bridge(interface);
        if interface.up && interface.master.is_none() && !is_tunnel && !is_internal {
            candidates.extend(usable_addresses(interface).map(|ip| (name, ip)));
        }
    }
    if candidates.iter().any(|(_, ip)| ip.is_ipv4()) {
        candidates.retain(|(_, ip)| ip.is_ipv4());
    }

    let remedy = "specify one";
    let several =
        "could not choose an IP address to advertise since this system has multiple addresses";
    match candidates.as_slice() {
        [(_, ip)] => Ok(*ip),
        [] => Err(needs_setting(
            Setting::Advertise,
            &format!("could not find the system's IP address - {remedy}"),
        )),
        [(first, a), (second, b), ..] if first == second => Err(needs_setting(
            Setting::Advertise,
            &format!("{several} on interface {first} ({a} and {b}) - {remedy}"),
        )),
        [(first, a), (second, b), ..] => Err(needs_setting(
            Setting::Advertise,
            &format!(
                "{several} on different interfaces ({a} on {first} and {b} on {second}) - {remedy}"
            ),
        )),
    }
}

/// Recognizes Docker's and Podman's bridges by their names.
fn is_container_bridge(interface: &Interface) -> bool {
    let name = interface.name.as_str();

    // Docker names the bridge of a user-defined network `br-` plus the first 12 hex digits of its id.
    let has_network_id = name
        .strip_prefix("br-")
        .is_some_and(|id| id.len() == 12 && id.chars().all(|c| c.is_ascii_hexdigit()));

    interface.kind == "bridge"
        && (has_network_id || name.starts_with("docker") || name.starts_with("podman"))
}

fn is_link_local_or_loopback(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local() || ip.is_loopback(),
        IpAddr::V6(ip) => ip.is_unicast_link_local() || ip.is_loopback(),
    }
}

const NOT_AN_ADDRESS: &str = "advertise address must be a non-zero IP address or network interface \
    (with optional port number)";
const DATA_PATH_PORT: &str =
    "data path address must be a non-zero IP address or network interface (without a port number)";
const UNKNOWN_ADDRESS: &str = "must specify a listening address because the address to advertise \
    is not recognized as a system address, and a system's IP address to use could not be uniquely \
    identified";

#[cfg(test)]
mod tests {
    use overlay_linux::link::{LinkGroup, LinkName};

    use super::*;

    #[test]
    fn addresses_come_with_and_without_port() {
        assert_eq!(split_port("eth1"), ("eth1", None));
        assert_eq!(split_port("eth1:2400"), ("eth1", Some(2400)));
        assert_eq!(split_port("192.0.2.1:2377"), ("192.0.2.1", Some(2377)));
        assert_eq!(split_port("fd00::1"), ("fd00::1", None));
        assert_eq!(split_port("[fd00::1]:2377"), ("fd00::1", Some(2377)));
        assert_eq!(split_port("[fd00::1]"), ("fd00::1", None));
    }

    #[test]
    fn an_address_that_the_host_does_not_have_is_behind_nat() {
        let addresses = select("", "203.0.113.5", "").unwrap();
        assert_eq!(text(addresses.control), "203.0.113.5=10.0.1.5");
        assert_eq!(addresses.data_path, addresses.control);
        assert_eq!(
            swarm_diagnosis::findings::addresses::examine(&addresses, false).len(),
            1
        );
        assert_eq!(
            swarm_diagnosis::findings::addresses::examine(&addresses, true).len(),
            0
        );

        let own_manager = addresses.target(addresses.manager_addr());
        assert_eq!(own_manager.addr.to_string(), "10.0.1.5:2377");
    }

    #[test]
    fn all_addresses_may_differ() {
        let addresses = select("eth1", "203.0.113.5:4000", "198.51.100.5=eth0").unwrap();

        assert_eq!(addresses.listen.to_string(), "10.0.2.5:2377");
        assert_eq!(addresses.manager_addr().to_string(), "203.0.113.5:4000");
        assert_eq!(text(addresses.control), "203.0.113.5=10.0.2.5");
        assert_eq!(text(addresses.data_path), "198.51.100.5=10.0.1.5");
    }

    #[test]
    fn addresses_that_cannot_work_are_refused() {
        let neighbour = select("", "10.0.1.6", "").unwrap_err();
        assert!(neighbour.message.ends_with("10.0.1.5 on eth0"));

        assert!(select("", "eth0", "10.0.2.6").is_err());
        assert!(select("", "eth0", "eth1:4790").is_err());
        assert!(select("eth1", "eth0", "").is_err());
        assert!(select("203.0.113.5", "203.0.113.5", "").is_err());
        assert!(select("eth0", "2001:db8:1::5", "").is_err());
    }

    #[test]
    fn the_default_listen_address_has_the_advertised_ip_version() {
        let addresses = select("0.0.0.0:2377", "eth2", "").unwrap();
        assert_eq!(addresses.listen.to_string(), "[::]:2377");
    }

    #[test]
    fn the_only_address_is_not_that_of_a_container_engine() {
        let interfaces = [
            interface("docker0", "bridge", "172.17.0.1/16"),
            interface("eth0", "device", "2001:db8::5/64"),
        ];
        let addr = only_address(&interfaces).unwrap();
        assert_eq!(addr.to_string(), "2001:db8::5");
    }

    fn select(
        listen: &str,
        advertise: &str,
        data_path: &str,
    ) -> Result<NodeAddresses, RequestError> {
        let host = Host {
            interfaces: vec![
                interface("eth0", "device", "10.0.1.5/24"),
                interface("eth1", "device", "10.0.2.5/24"),
                interface("eth2", "device", "2001:db8::5/64"),
            ],
            source_for: &|_| Some([10, 0, 1, 5].into()),
            manager: None,
        };
        let options = AddressOptions {
            listen,
            advertise,
            data_path,
        };
        host.addresses(options, 2377)
    }

    fn interface(name: &str, kind: &str, address: &str) -> Interface {
        Interface {
            index: 2,
            name: LinkName::new(name).unwrap(),
            group: LinkGroup::default(),
            kind: kind.to_owned(),
            mac: "02:00:00:00:00:01".parse().ok(),
            mtu: 1500,
            up: true,
            addresses: [address.parse().unwrap()].into(),
            master: None,
            lower: None,
        }
    }

    fn text(addr: MappedAddr) -> String {
        format!("{}={}", addr.advertised, addr.local)
    }
}
