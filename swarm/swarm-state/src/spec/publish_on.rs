//! The label that limits published ports to some addresses or interfaces of the nodes.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::str::FromStr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::ServiceSpec;

/// Where a service's published ports are open on each node. If empty, they are open on all addresses.
///
/// The Docker CLI has no option for it, so it is the service label [`PublishOn::LABEL`]: a list of
/// interfaces, addresses and networks.
///
/// ```
/// use swarm_state::spec::PublishOn;
///
/// let internal: PublishOn = "eth1,10.0.0.0/8".parse()?;
/// assert!(internal.interfaces.contains("eth1") && internal.networks.len() == 1);
/// # Ok::<(), swarm_state::spec::PublishOnError>(())
/// ```
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub struct PublishOn {
    /// Interfaces on which connections may arrive.
    pub interfaces: BTreeSet<String>,
    /// Addresses of the node to which connections may be made.
    pub networks: BTreeSet<IpNet>,
}

/// An entry of the label is neither an interface nor an address nor a network.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error(
    "label {}: {entry:?} is not an interface, address or network; for example: eth1,10.0.0.0/8",
    PublishOn::LABEL
)]
pub struct PublishOnError {
    /// The entry.
    pub entry: String,
}

impl PublishOn {
    /// `docker service create --label publish-on=eth1 -p 8080:80 …`
    pub const LABEL: &str = "publish-on";

    /// The value of a service's label.
    ///
    /// # Errors
    /// The label has an invalid entry.
    pub fn of_service(spec: &ServiceSpec) -> Result<Self, PublishOnError> {
        spec.labels
            .get(Self::LABEL)
            .map_or_else(|| Ok(Self::default()), |label| label.parse())
    }

    /// Whether ports are open at all addresses.
    pub fn is_everywhere(&self) -> bool {
        self.interfaces.is_empty() && self.networks.is_empty()
    }
}

impl FromStr for PublishOn {
    type Err = PublishOnError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut publish_on = Self::default();
        for entry in text.split(',').map(str::trim) {
            if let Ok(network) = entry.parse::<IpNet>() {
                publish_on.networks.insert(network.trunc());
            } else if let Ok(addr) = entry.parse::<IpAddr>() {
                publish_on.networks.insert(addr.into());
            } else if is_interface_name(entry) {
                publish_on.interfaces.insert(entry.to_owned());
            } else {
                return Err(PublishOnError {
                    entry: entry.to_owned(),
                });
            }
        }
        Ok(publish_on)
    }
}

/// Whether `text` could be an interface name, which Linux limits to 15 bytes.
fn is_interface_name(text: &str) -> bool {
    let has_valid_characters = text
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-_.@".contains(&byte));

    // Linux would accept a name like `10.0.0.256`, but it is far more likely a mistyped address.
    let resembles_address = text
        .bytes()
        .all(|byte| byte.is_ascii_digit() || byte == b'.');
    has_valid_characters && !resembles_address && (1..=15).contains(&text.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_interfaces_addresses_or_networks() {
        let publish_on: PublishOn = "192.0.2.7, br-lan,fd00::/8".parse().unwrap();
        let networks: Vec<String> = publish_on
            .networks
            .iter()
            .map(ToString::to_string)
            .collect();
        assert_eq!(networks, ["192.0.2.7/32", "fd00::/8"]);
        assert_eq!(publish_on.interfaces, ["br-lan".to_owned()].into());
        for wrong in [
            "",
            "eth0,",
            "eth0/24",
            "a name",
            "10.0.0.0/33",
            "10.0.0.256",
        ] {
            assert!(wrong.parse::<PublishOn>().is_err(), "{wrong:?}");
        }
    }
}
