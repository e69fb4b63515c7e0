//! Addresses that only the routing mesh uses: between its nodes, and between a node and its tasks.
//!
//! A client may use one source port for connections to several nodes at the same time. If all of
//! them were translated to one address of the task, its kernel could not tell them apart. So the
//! destination names the ingress node all the way:
//!
//! ```text
//!   client ─▶ 192.0.2.1:8080 ─ ingress node X ─▶ (Y, X) ─ backend node Y ─▶ 198.18.T.X ─ task T: all of 198.18.T.0/24 is local
//! ```
//!
//! (Y, X) is the address 240.0.0.0 + Y·2⁸ + X: 240.0.3.2 for Y = 3 and X = 2.
//!
//! If X selects the task itself, the address names it too, and Y translates nothing
//! (`direct_tasks`):
//!
//! ```text
//!   client ─▶ 192.0.2.1:8080 ─ ingress node X ─▶ (Y, T, X) ─ backend node Y ─▶ (Y, T, X) ─ task T: all of (Y, T, …) is local
//! ```
//!
//! (Y, T, X) is 240.64.0.0 + Y·2²⁰ + T·2⁸ + X, where T is the number of the task's address in the
//! ingress network. It exists if X is less than 256, Y less than 252 and T less than 4,095.
//!
//! Neither range is routed on the Internet: 240.0.0.0/4 is reserved ([RFC 1112]), 198.18.0.0/15 is
//! for benchmarks ([RFC 2544]). For IPv6 both are unique local networks.
//!
//! [RFC 1112]: https://www.rfc-editor.org/rfc/rfc1112#section-4
//! [RFC 2544]: https://www.rfc-editor.org/rfc/rfc2544#appendix-C

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use overlay_linux::link::IpVersion;

/// All addresses between nodes.
pub(super) const fn between_nodes(version: IpVersion) -> IpNet {
    match version {
        IpVersion::V4 => IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(240, 0, 0, 0), 4)),
        IpVersion::V6 => IpNet::V6(NODES6),
    }
}

/// The destination of this node's relays: the routing mesh chooses a node for them as for any
/// client. No node has the number 0.
pub(super) const ANY_NODE: Ipv4Addr = Ipv4Addr::new(240, 0, 0, 1);

/// All addresses of connections that end at the node with this number; `None` if the number is too
/// large.
pub(super) fn to_node(node: u32, version: IpVersion) -> Option<IpNet> {
    let first = node_address(0, node, version)?;
    IpNet::new(first, if version == IpVersion::V4 { 24 } else { 96 }).ok()
}

/// All addresses of connections that end at one task, by the numbers of its node and of the task;
/// `None` if a number is too large. The last byte is the number of the ingress node.
pub(super) fn direct_subnet(node: u32, task: u32) -> Option<Ipv4Net> {
    let fits = (1..DIRECT_NODES).contains(&node) && task < DIRECT_TASKS;
    fits.then(|| Ipv4Net::new_assert(Ipv4Addr::from_bits(DIRECT + (node << 20 | task << 8)), 24))
}

/// The destination of connections from one node to a task of another one; `None` if a number is too
/// large.
pub(super) fn direct_address(ingress: u32, node: u32, task: u32) -> Option<Ipv4Addr> {
    let network = direct_subnet(node, task).filter(|_| ingress <= 0xff)?;
    Some(Ipv4Addr::from_bits(network.addr().to_bits() | ingress))
}

/// All addresses of [`direct_subnet`] for the tasks of one node.
pub(super) fn direct_subnets_of(node: u32) -> Option<IpNet> {
    let first = direct_subnet(node, 0)?;
    Some(Ipv4Net::new_assert(first.addr(), 12).into())
}

/// The first and the last address of [`direct_subnet`].
pub(super) const DIRECT_RANGE: [Ipv4Addr; 2] = [
    Ipv4Addr::from_bits(DIRECT),
    Ipv4Addr::new(255, 255, 254, 255),
];

/// The destination of connections from one node to another, by the nodes' numbers in the ingress
/// network.
pub(super) fn node_address(ingress: u32, backend: u32, version: IpVersion) -> Option<IpAddr> {
    match version {
        IpVersion::V4 => {
            let address = 0xf000_0000 | backend << 8 | ingress & 0xff;
            (backend < 1 << 14).then(|| Ipv4Addr::from_bits(address).into())
        }
        IpVersion::V6 => {
            let host = u128::from(backend) << 32 | u128::from(ingress);
            Some(Ipv6Addr::from_bits(NODES6.addr().to_bits() | host).into())
        }
    }
}

/// The first address of an IPv4 mesh subnet, with the prefix length of the whole range. With that
/// of the subnet, its last address would be a broadcast address, to which no connection is
/// possible.
pub(super) fn with_range(subnet: IpNet) -> IpNet {
    let prefix_len = if IpNet::V4(TASKS4).contains(&subnet) {
        TASKS4.prefix_len()
    } else {
        4
    };
    IpNet::new(subnet.addr(), prefix_len).unwrap_or(subnet)
}

/// The network that contains all mesh subnets, but not the direct subnets.
pub(super) const fn task_subnets(version: IpVersion) -> IpNet {
    match version {
        IpVersion::V4 => IpNet::V4(TASKS4),
        IpVersion::V6 => IpNet::V6(TASKS6),
    }
}

/// The mesh subnet of a task, which has one address for each ingress node. It is derived from the
/// task's address on the gateway bridge. For IPv4 there are 512 subnets, and ingress nodes whose
/// numbers have the same last byte share an address.
pub(crate) fn task_subnet(bridge_addr: Ipv4Addr, version: IpVersion) -> IpNet {
    let bridge_addr = bridge_addr.to_bits();
    match version {
        IpVersion::V4 => {
            let network = TASKS4.addr().to_bits() | (bridge_addr & 0x1ff) << 8;
            IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::from_bits(network), 24))
        }
        IpVersion::V6 => {
            let network = TASKS6.addr().to_bits() | u128::from(bridge_addr) << 32;
            IpNet::V6(Ipv6Net::new_assert(Ipv6Addr::from_bits(network), 96))
        }
    }
}

/// The address in a task's mesh subnet for connections that came in at this node.
pub(super) fn task_address(bridge_addr: Ipv4Addr, ingress: u32, version: IpVersion) -> IpAddr {
    match task_subnet(bridge_addr, version) {
        IpNet::V4(network) => Ipv4Addr::from_bits(network.addr().to_bits() | ingress & 0xff).into(),
        IpNet::V6(network) => {
            Ipv6Addr::from_bits(network.addr().to_bits() | u128::from(ingress)).into()
        }
    }
}

/// The first address after those of [`node_address`].
const DIRECT: u32 = 0xf040_0000;
/// The numbers of nodes that fit between there and the end of the address space.
const DIRECT_NODES: u32 = 252;
/// Without the network that ends with the broadcast address.
const DIRECT_TASKS: u32 = 4095;
/// Randomly generated once, as [RFC 4193](https://www.rfc-editor.org/rfc/rfc4193) asks; beside the
/// gateway bridge's network.
const NODES6: Ipv6Net =
    Ipv6Net::new_assert(Ipv6Addr::new(0xfd73, 0xaeaa, 0xb819, 1, 0, 0, 0, 0), 64);
const TASKS4: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(198, 18, 0, 0), 15);
const TASKS6: Ipv6Net =
    Ipv6Net::new_assert(Ipv6Addr::new(0xfd73, 0xaeaa, 0xb819, 2, 0, 0, 0, 0), 64);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_pair_of_nodes_has_its_address() {
        let [one, other] = [
            node_address(2, 3, IpVersion::V4),
            node_address(3, 2, IpVersion::V4),
        ]
        .map(Option::unwrap);
        assert_eq!(
            [one, other].map(|ip| ip.to_string()),
            ["240.0.3.2", "240.0.2.3"]
        );
        assert_eq!(
            to_node(3, IpVersion::V4).unwrap().to_string(),
            "240.0.3.0/24"
        );
        assert!(to_node(3, IpVersion::V4).unwrap().contains(&one));
        assert_eq!(node_address(2, 1 << 14, IpVersion::V4), None);
        assert_eq!(
            node_address(2, 3, IpVersion::V6).unwrap().to_string(),
            "fd73:aeaa:b819:1:0:3:0:2"
        );
        assert_eq!(
            to_node(3, IpVersion::V6).unwrap().to_string(),
            "fd73:aeaa:b819:1:0:3::/96"
        );
    }

    #[test]
    fn an_address_names_the_task_if_the_numbers_are_small_enough() {
        let task = direct_subnet(3, 258).unwrap();
        assert_eq!(task.to_string(), "240.113.2.0/24");
        assert!(direct_subnets_of(3).unwrap().contains(&IpNet::V4(task)));
        assert!(!direct_subnets_of(4).unwrap().contains(&IpNet::V4(task)));
        assert_eq!(
            direct_subnet(251, 4094).unwrap().to_string(),
            "255.255.254.0/24"
        );
        assert_eq!(
            [
                direct_subnet(252, 1),
                direct_subnet(0, 1),
                direct_subnet(1, 4095)
            ],
            [None; 3]
        );
        assert_eq!(
            direct_address(2, 3, 258).unwrap().to_string(),
            "240.113.2.2"
        );
        assert_eq!(direct_address(256, 3, 258), None);
    }

    #[test]
    fn neighbouring_tasks_have_different_networks() {
        let [one, other] = [Ipv4Addr::new(172, 18, 0, 2), Ipv4Addr::new(172, 18, 1, 2)];
        assert_eq!(task_subnet(one, IpVersion::V4).to_string(), "198.18.2.0/24");
        assert_eq!(
            task_subnet(other, IpVersion::V4).to_string(),
            "198.19.2.0/24"
        );
        assert_eq!(
            task_address(one, 3, IpVersion::V4).to_string(),
            "198.18.2.3"
        );
        assert_eq!(
            task_subnet(one, IpVersion::V6).to_string(),
            "fd73:aeaa:b819:2:ac12:2::/96"
        );
        assert_eq!(
            task_address(one, 3, IpVersion::V6).to_string(),
            "fd73:aeaa:b819:2:ac12:2:0:3"
        );
    }
}
