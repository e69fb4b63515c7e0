//! Names, addresses and paths of the demo's nodes and of its client.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use ipnet::{IpNet, Ipv4Net};
use swarm_client::daemon_address::DaemonAddress;

/// Largest number of nodes. Their addresses are 192.168.99.100 and up.
pub(crate) const MAX_NODES: u8 = 20;

/// Published port of the demo's service.
pub(crate) const SERVICE_PORT: u16 = 8080;

/// A simulated host: either a node or the client that sends the requests.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct DemoNode {
    /// Host name.
    pub name: String,
    /// Address in the network between the nodes.
    pub addr: Ipv4Addr,
    /// The directory for the socket, log and data, as seen from outside the demo.
    pub(crate) dir: PathBuf,
    /// Whether it runs a daemon; false for the client.
    pub(crate) has_daemon: bool,
}

impl DemoNode {
    /// The nodes `master`, `node01`, `node02`, …, with directories below `dir`.
    pub(crate) fn nodes(dir: &Path, count: u8) -> Vec<Self> {
        let nodes = (0..count.min(MAX_NODES)).map(|i| {
            let name = if i == 0 {
                "master".to_owned()
            } else {
                format!("node{i:02}")
            };
            let addr = Ipv4Addr::new(192, 168, 99, 100_u8.saturating_add(i));
            Self {
                dir: dir.join(&name),
                name,
                addr,
                has_daemon: true,
            }
        });
        nodes.collect()
    }

    /// The client that sends the requests.
    pub(crate) fn client(dir: &Path) -> Self {
        Self::without_daemon(dir, "client", 10)
    }

    /// Returns a host that runs no daemon, with the address 192.168.99.`host`.
    fn without_daemon(dir: &Path, name: &str, host: u8) -> Self {
        let addr = Ipv4Addr::new(192, 168, 99, host);
        Self {
            dir: dir.join(name),
            name: name.to_owned(),
            addr,
            has_daemon: false,
        }
    }

    /// Its address with its prefix length.
    pub(crate) fn interface_address(&self) -> IpNet {
        IpNet::V4(Ipv4Net::new_assert(self.addr, 24))
    }

    /// Path of its daemon's socket.
    pub(crate) fn socket(&self) -> PathBuf {
        self.dir.join("docker.sock")
    }

    /// Address of its daemon's API.
    pub fn docker_host(&self) -> DaemonAddress {
        DaemonAddress::Unix(self.socket())
    }

    /// Its daemon's data directory.
    pub(crate) fn data_dir(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// Path of its daemon's log.
    pub(crate) fn log(&self) -> PathBuf {
        self.dir.join("daemon.log")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_have_the_names_and_addresses_of_the_tutorial() {
        let nodes = DemoNode::nodes(Path::new("/tmp/d"), 3);
        let names = nodes
            .iter()
            .map(|node| format!("{} {}", node.name, node.interface_address()));
        let expected = [
            "master 192.168.99.100/24",
            "node01 192.168.99.101/24",
            "node02 192.168.99.102/24",
        ];
        assert!(names.eq(expected));
        assert_eq!(
            nodes[1].docker_host().to_string(),
            "unix:///tmp/d/node01/docker.sock"
        );
        assert_eq!(
            DemoNode::client(Path::new("/tmp/d"))
                .interface_address()
                .to_string(),
            "192.168.99.10/24"
        );
    }
}
