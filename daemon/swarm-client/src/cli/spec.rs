//! Conversion of command-line values into API objects.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use ipnet::IpNet;
use swarm_node::HostPort;
use swarm_state::spec::{IpamConfig, IpamSpec, Labels, PortConfig, Protocol};

use super::ClientError;

/// Converts `KEY=VALUE` pairs into an object; a key without `=` gets an empty value.
pub(super) fn labels(pairs: &[String]) -> Labels {
    let pairs = pairs.iter().map(|pair| {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        (key.to_owned(), value.to_owned())
    });
    pairs.collect()
}

/// Parses `KEY=VALUE`.
pub(super) fn parse_pair(text: &str) -> Result<(String, String), &'static str> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}

/// Removes the labels with the keys `removed` from a specification, and adds `KEY=VALUE` pairs.
pub(super) fn change_labels(
    current: &mut Labels,
    added: &[String],
    removed: &[String],
) -> Result<(), ClientError> {
    for key in removed {
        if current.remove(key).is_none() {
            return Err(ClientError::NoSuchLabel { key: key.clone() });
        }
    }

    current.extend(labels(added));
    Ok(())
}

/// Parses a size in bytes such as `512M` or `2GiB`. As in Docker, all units are powers of 1024.
pub(super) fn parse_size(text: &str) -> Result<u64, &'static str> {
    let text = text.to_ascii_lowercase();
    let unit_start = text.find(|c: char| !c.is_ascii_digit());
    let (number, unit) = text.split_at(unit_start.unwrap_or(text.len()));

    let factor = match unit.trim_end_matches("ib").trim_end_matches('b') {
        "" => Some(1),
        "k" => Some(1 << 10),
        "m" => Some(1 << 20),
        "g" => Some(1 << 30),
        _ => None,
    };

    let size = factor
        .zip(number.parse().ok())
        .and_then(|(factor, number)| u64::checked_mul(factor, number));
    size.ok_or("expected a whole number with the unit K, M or G, such as 512M")
}

/// Splits a command line into words at the spaces that are neither quoted nor escaped.
pub(super) fn split_words(text: &str) -> Result<Vec<String>, ClientError> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;

    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        match (character, quote) {
            (_, None) if character.is_whitespace() => words.extend(word.take()),
            ('\'' | '"', None) => {
                quote = Some(character);

                // Start the word now, so that `""` yields an empty argument.
                word.get_or_insert_default();
            }
            (_, Some(open)) if character == open => quote = None,
            ('\\', None | Some('"')) => word.get_or_insert_default().extend(characters.next()),
            _ => word.get_or_insert_default().push(character),
        }
    }

    if quote.is_some() {
        return Err(ClientError::UnclosedQuote {
            text: text.to_owned(),
        });
    }
    words.extend(word);
    Ok(words)
}

/// Parses a host port: `8080:80`, `127.0.0.1:53:53/udp` or `[::1]:8080:80`.
pub(super) fn parse_host_port(text: &str) -> Result<HostPort, ClientError> {
    host_port_object(text).ok_or_else(|| ClientError::HostPort {
        text: text.to_owned(),
    })
}

fn host_port_object(text: &str) -> Option<HostPort> {
    let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));

    // Split from the right, because an IPv6 address contains colons too.
    let mut parts = ports.rsplitn(3, ':');
    let target: u16 = parts.next()?.parse().ok()?;
    let port: u16 = parts.next()?.parse().ok()?;
    let addr: Option<IpAddr> = match parts.next() {
        Some(addr) => Some(addr.trim_matches(['[', ']']).parse().ok()?),
        None => None,
    };

    let mut port = HostPort::new(parse_keyword::<Protocol>(protocol)?.into(), port, target);
    port.host_addr = addr;
    Some(port)
}

/// Pairs up subnets, gateways and ranges by position. A surplus gateway is kept so that the daemon rejects it.
pub(super) fn ipam(subnets: &[String], gateways: &[String], ranges: &[String]) -> IpamSpec {
    let count = subnets.len().max(gateways.len()).max(ranges.len());
    let entries = (0..count).map(|i| {
        let mut ipam_config = IpamConfig::default();
        ipam_config.subnet = subnets.get(i).cloned().unwrap_or_default();
        ipam_config.gateway = gateways.get(i).cloned().unwrap_or_default();
        ipam_config.ip_range = ranges.get(i).cloned().unwrap_or_default();
        ipam_config
    });
    let mut ipam = IpamSpec::default();
    ipam.driver = "default".to_owned();
    ipam.config = entries.collect();
    ipam
}

/// Adds each pair of a name and an address to the entry of [`ipam`] whose subnet contains it.
pub(super) fn add_aux_addresses(
    config: &mut [IpamConfig],
    pairs: &[(String, String)],
) -> Result<(), ClientError> {
    for (name, address) in pairs {
        let entry = config
            .iter_mut()
            .find(|entry| is_in_subnet(address, &entry.subnet))
            .ok_or_else(|| ClientError::AuxAddress {
                address: address.clone(),
            })?;
        entry
            .auxiliary_addresses
            .insert(name.clone(), address.clone());
    }
    Ok(())
}

fn is_in_subnet(address: &str, subnet: &str) -> bool {
    match (address.parse::<IpAddr>(), subnet.parse::<IpNet>()) {
        (Ok(address), Ok(subnet)) => subnet.contains(&address),
        _ => false,
    }
}

/// Parses published ports: `8080:80`, `80`, `53:53/udp`, `8000-8009:9000-9009`, or
/// `published=8080,target=80,protocol=tcp,mode=host`.
///
/// # Errors
///
/// The input matches none of these forms.
pub(super) fn parse_ports(text: &str) -> Result<Vec<PortConfig>, ClientError> {
    port_objects(text).ok_or_else(|| ClientError::Publish {
        text: text.to_owned(),
    })
}

/// Returns the API objects of the published ports; `None` if the text is invalid.
fn port_objects(text: &str) -> Option<Vec<PortConfig>> {
    // A published port of 0 lets the managers choose one.
    let mut published = "0";
    let mut target = "0";
    let mut protocol = "tcp";
    let mut mode = "ingress";

    // The long syntax is `published=8080,target=80`, and the short one is `8080:80/tcp`.
    if text.contains('=') {
        for part in text.split(',') {
            match part.split_once('=')? {
                ("published", value) => published = value,
                ("target", value) => target = value,
                ("protocol", value) => protocol = value,
                ("mode", value) => mode = value,
                _ => return None,
            }
        }
    } else {
        let ports;
        (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
        (published, target) = ports.split_once(':').unwrap_or(("0", ports));
    }

    let published = port_range(published)?;
    let targets = port_range(target)?;
    let protocol = parse_keyword(protocol)?;
    let mode = parse_keyword(mode)?;
    if targets.contains(&0) {
        return None;
    }

    // Ranges of equal length are paired port by port, and a single target receives the whole published range.
    let pairs: Vec<(u16, u16)> = if published == (0..=0) {
        targets.map(|target| (0, target)).collect()
    } else if targets.len() == 1 || targets.len() == published.len() {
        published.zip(targets.cycle()).collect()
    } else {
        return None;
    };

    let objects = pairs.into_iter().map(|(published, target)| {
        let mut port = PortConfig::default();
        port.protocol = Some(protocol);
        port.target_port = target;
        port.published_port = published;
        port.publish_mode = Some(mode);
        port
    });
    Some(objects.collect())
}

fn port_range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Some(first.parse().ok()?..=last.parse().ok()?).filter(|range| !range.is_empty())
}

/// Unlike the API, a command line has no empty keywords.
fn parse_keyword<T: std::str::FromStr>(text: &str) -> Option<T> {
    text.parse().ok().filter(|_| !text.is_empty())
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn ports_are_parsed_in_both_forms() {
        for (text, published, target, protocol, mode) in [
            ("8080:80", 8080, 80, "tcp", "ingress"),
            ("80", 0, 80, "tcp", "ingress"),
            ("53:5353/udp", 53, 5353, "udp", "ingress"),
            (
                "published=8080,target=80,mode=host",
                8080,
                80,
                "tcp",
                "host",
            ),
        ] {
            let expected = json!({
                "Protocol": protocol, "TargetPort": target, "PublishedPort": published, "PublishMode": mode,
            });
            assert_eq!(
                parse_ports(text).unwrap(),
                [from_value(expected).unwrap()],
                "{text}"
            );
        }

        for bad in [
            "",
            "a:b",
            "8080:0",
            "80:80/icmp",
            "1:2:3",
            "2-1:80",
            "1-3:1-2",
            "1:1-2",
            "70000:1",
            "target=80,what=1",
            "published=1",
        ] {
            assert!(parse_ports(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn ports_of_a_node_may_have_an_address() {
        let expected =
            json!({"Protocol": "udp", "HostPort": 53, "TargetPort": 54, "HostAddr": "::1"});
        assert_eq!(json!(parse_host_port("[::1]:53:54/udp").unwrap()), expected);
        for bad in ["80", "a:80:80", "80:80/icmp", "70000:80"] {
            assert!(parse_host_port(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn an_auxiliary_address_belongs_to_the_subnet_that_contains_it() {
        let mut config = ipam(&["10.8.0.0/24", "10.9.0.0/24"].map(str::to_owned), &[], &[]).config;
        let pair = |address: &str| [("router".to_owned(), address.to_owned())];

        add_aux_addresses(&mut config, &pair("10.9.0.5")).unwrap();
        assert_eq!(
            json!(config)[1]["AuxiliaryAddresses"],
            json!({"router": "10.9.0.5"})
        );
        assert!(add_aux_addresses(&mut config, &pair("10.7.0.5")).is_err());
    }

    #[test]
    fn subnets_keep_their_gateways() {
        let subnets = ["172.19.0.1/24", "10.9.0.0/24"].map(str::to_owned);
        let config = ipam(&subnets, &["172.19.0.1".to_owned()], &[]);
        let expected = json!([{"Subnet": "172.19.0.1/24", "Gateway": "172.19.0.1"}, {"Subnet": "10.9.0.0/24"}]);
        assert_eq!(json!(config.config), expected);
        assert_eq!(ipam(&[], &[], &[]).config, []);
        assert_eq!(
            json!(labels(&["a=b=c", "d"].map(str::to_owned))),
            json!({"a": "b=c", "d": ""})
        );
    }
}
