//! Selects the addresses that a node advertises. The texts of the errors are Docker's.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use overlay_linux::link::{Interface, Netlink};
use swarm_state::RequestError;

use super::{
    errors::{internal, invalid_argument},
    state_file::StateFile,
};
use overlay_dataplane::host::external_interfaces;

/// Resolves `--listen-addr`, `--advertise-addr` and `--data-path-addr`.
///
/// `manager` is the manager through which the node joins: without `--advertise-addr` the node
/// advertises the address from which it reaches that manager.
pub(super) fn resolve(
    listen: &str,
    advertise: &str,
    data_path: &str,
    default_port: u16,
    manager: Option<IpAddr>,
) -> Result<StateFile, RequestError> {
    let netlink = Netlink::open().map_err(internal)?;
    let interfaces = netlink.interfaces().map_err(internal)?;
    let listen = listen_addr(listen, &interfaces, default_port)?;

    let (addr, port) = split_port(advertise);
    let addr = match (addr, manager) {
        ("", Some(manager)) => {
            let route = netlink.route_to(manager).map_err(internal)?;
            match route.and_then(|route| route.src) {
                Some(addr) => addr,
                None => only_address(&interfaces)?,
            }
        }
        ("", None) if !listen.ip().is_unspecified() => listen.ip(),
        ("", None) => only_address(&interfaces)?,
        (addr, _) => own_address(addr, &interfaces)?,
    };

    let data_path_addr = match split_port(data_path).0 {
        "" => addr,
        data_path => own_address(data_path, &interfaces)?,
    };

    Ok(StateFile {
        addr,
        data_path_addr,
        interface: interface_with(addr, &interfaces).unwrap_or_default(),
        data_path_interface: interface_with(data_path_addr, &interfaces).unwrap_or_default(),
        listen,
        port: port.unwrap_or(listen.port()),
        raft_id: None,
        managers: Vec::new(),
    })
}

/// Replaces addresses that the host has lost by the new ones of the same interfaces. `None` if no
/// address has changed, or if an interface has no new address, or several.
pub(super) fn replace_lost(stored: &StateFile) -> Result<Option<StateFile>, RequestError> {
    let interfaces = read_interfaces()?;
    let replaced = replace(stored, &interfaces, |addr, interface| {
        Ok(only_address_of(interface, addr.is_ipv4(), &interfaces).unwrap_or(addr))
    })?;

    let is_changed =
        replaced.addr != stored.addr || replaced.data_path_addr != stored.data_path_addr;
    Ok(is_changed.then_some(replaced))
}

/// Replaces addresses that this host does not have: by those of the interfaces with the same names,
/// or by the host's only address.
pub(super) fn on_this_host(stored: &StateFile) -> Result<StateFile, RequestError> {
    let interfaces = read_interfaces()?;
    let replaced = replace(
        stored,
        &interfaces,
        |addr, interface| match only_address_of(interface, addr.is_ipv4(), &interfaces) {
            Some(addr) => Ok(addr),
            None => only_address(&interfaces),
        },
    )?;

    Ok(StateFile {
        managers: Vec::new(),
        ..replaced
    })
}

fn read_interfaces() -> Result<Vec<Interface>, RequestError> {
    let netlink = Netlink::open().map_err(internal)?;
    netlink.interfaces().map_err(internal)
}

/// Calls `replacement` with each stored address that the host does not have, and with the name of
/// its former interface.
fn replace(
    stored: &StateFile,
    interfaces: &[Interface],
    replacement: impl Fn(IpAddr, &str) -> Result<IpAddr, RequestError>,
) -> Result<StateFile, RequestError> {
    let mut replaced = stored.clone();
    if interface_with(stored.addr, interfaces).is_none() {
        replaced.addr = replacement(stored.addr, &stored.interface)?;
    }
    if interface_with(stored.data_path_addr, interfaces).is_none() {
        replaced.data_path_addr = replacement(stored.data_path_addr, &stored.data_path_interface)?;
    }

    // A manager that has listened only on its advertised address moves with it.
    if stored.listen.ip() == stored.addr {
        replaced.listen = SocketAddr::new(replaced.addr, stored.listen.port());
    }
    Ok(replaced)
}

/// The name of the interface that has this address.
fn interface_with(addr: IpAddr, interfaces: &[Interface]) -> Option<String> {
    interfaces
        .iter()
        .find(|interface| interface.addresses.iter().any(|net| net.addr() == addr))
        .map(|interface| interface.name.to_string())
}

/// The only address of an interface in one IP version that other hosts can reach.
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

fn listen_addr(
    text: &str,
    interfaces: &[Interface],
    default_port: u16,
) -> Result<SocketAddr, RequestError> {
    let (addr, port) = split_port(text);
    let ip = match addr {
        "" => IpAddr::from(Ipv4Addr::UNSPECIFIED),
        addr => match addr.parse::<IpAddr>() {
            Ok(ip) => ip,
            Err(_) => own_address(addr, interfaces)?,
        },
    };

    // The Docker CLI always sends port 2377. It must not override the port in the node's
    // configuration.
    let port = port.filter(|port| *port != 2377).unwrap_or(default_port);
    Ok(SocketAddr::new(ip, port))
}

/// Splits `addr:port`, `addr`, `[v6]:port`, `eth1:2377`.
fn split_port(text: &str) -> (&str, Option<u16>) {
    // An IPv6 address has colons, but no port.
    if text.parse::<IpAddr>().is_ok() {
        return (text, None);
    }

    if let Some((addr, port)) = text.rsplit_once(':')
        && let Ok(port) = port.parse()
    {
        let addr = addr.trim_start_matches('[').trim_end_matches(']');
        return (addr, Some(port));
    }
    (text, None)
}

/// An address of this host, or the only address of an interface.
fn own_address(text: &str, interfaces: &[Interface]) -> Result<IpAddr, RequestError> {
    if let Ok(ip) = text.parse::<IpAddr>() {
        if ip.is_unspecified() {
            return Err(invalid_argument(NOT_AN_ADDRESS));
        }
        return match interface_with(ip, interfaces) {
            Some(_) => Ok(ip),
            None => Err(invalid_argument(UNKNOWN_ADDRESS)),
        };
    }

    let interface =
        interface_named(text, interfaces).ok_or_else(|| invalid_argument(NOT_AN_ADDRESS))?;
    let (ipv4, ipv6): (Vec<IpAddr>, Vec<IpAddr>) =
        usable_addresses(interface).partition(IpAddr::is_ipv4);

    // IPv4 is preferred.
    match (ipv4.as_slice(), ipv6.as_slice()) {
        ([ip], _) | ([], [ip]) => Ok(*ip),
        ([a, b, ..], _) => Err(invalid_argument(format!(
            "interface {text} has more than one IPv4 address ({a} and {b})"
        ))),
        ([], [a, b, ..]) => Err(invalid_argument(format!(
            "interface {text} has more than one IPv6 address ({a} and {b})"
        ))),
        ([], []) => Err(invalid_argument(format!(
            "interface {text} has no usable IPv4 or IPv6 address"
        ))),
    }
}

/// The host's only IPv4 address that other hosts can reach, except for those of tunnels.
fn only_address(interfaces: &[Interface]) -> Result<IpAddr, RequestError> {
    let devices = external_interfaces(interfaces);
    let mut candidates: Vec<(&str, IpAddr)> = Vec::new();
    for interface in interfaces {
        let name = interface.name.as_str();
        let is_tunnel = interface.mac.is_none();
        if is_tunnel || !devices.contains(name) {
            continue;
        }
        let ipv4 = usable_addresses(interface).filter(IpAddr::is_ipv4);
        candidates.extend(ipv4.map(|ip| (name, ip)));
    }

    let remedy = "specify one with --advertise-addr";
    let several =
        "could not choose an IP address to advertise since this system has multiple addresses";
    match candidates.as_slice() {
        [(_, ip)] => Ok(*ip),
        [] => Err(invalid_argument(format!(
            "could not find the system's IP address - {remedy}"
        ))),
        [(first, a), (second, b), ..] if first == second => Err(invalid_argument(format!(
            "{several} on interface {first} ({a} and {b}) - {remedy}"
        ))),
        [(first, a), (second, b), ..] => Err(invalid_argument(format!(
            "{several} on different interfaces ({a} on {first} and {b} on {second}) - {remedy}"
        ))),
    }
}

fn is_link_local_or_loopback(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local() || ip.is_loopback(),
        IpAddr::V6(ip) => ip.is_unicast_link_local() || ip.is_loopback(),
    }
}

const NOT_AN_ADDRESS: &str = "advertise address must be a non-zero IP address or network interface \
    (with optional port number)";
const UNKNOWN_ADDRESS: &str = "must specify a listening address because the address to advertise \
    is not recognized as a system address, and a system's IP address to use could not be uniquely \
    identified";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_come_with_and_without_port() {
        assert_eq!(split_port("eth1"), ("eth1", None));
        assert_eq!(split_port("eth1:2400"), ("eth1", Some(2400)));
        assert_eq!(split_port("192.0.2.1:2377"), ("192.0.2.1", Some(2377)));
        assert_eq!(split_port("fd00::1"), ("fd00::1", None));
        assert_eq!(split_port("[fd00::1]:2377"), ("fd00::1", Some(2377)));
    }
}
