//! The networks and ports of a container.

use std::collections::BTreeMap;

use swarm_state::api_objects;
use swarm_state::spec::Labels;

/// The bindings of each port, such as `80/tcp`. One that is only exposed has `None`.
pub type PortMap = BTreeMap<String, Option<Vec<PortBinding>>>;

api_objects! {
    /// A port of the host.
    pub struct PortBinding {
        host_ip: String = "HostIp" or Zero,
        /// A number or a range, or empty for any free port.
        host_port: String = "HostPort" or Zero,
    }

    /// The networks that a new container asks for.
    pub struct NetworkingConfig {
        endpoints_config: BTreeMap<String, EndpointSettings> = "EndpointsConfig",
    }

    /// The networks and ports that a container has.
    pub struct NetworkSettings {
        ports: PortMap = "Ports" or Zero,
        networks: BTreeMap<String, EndpointSettings> = "Networks" or Zero,
    }

    /// The same in a list of containers.
    pub struct NetworkSummary {
        networks: BTreeMap<String, EndpointSettings> = "Networks" or Zero,
    }

    /// What a container asks for in one network, and what it has been given.
    pub struct EndpointSettings {
        ipam_config: EndpointIpamConfig = "IPAMConfig" or Null,
        links: Vec<String> = "Links" or Null,
        aliases: Vec<String> = "Aliases" or Zero,
        driver_opts: Labels = "DriverOpts" or Null,
        gw_priority: i64 = "GwPriority",
        mac_address: String = "MacAddress" or Zero,
        network_id: String = "NetworkID" or Zero,
        endpoint_id: String = "EndpointID" or Zero,
        gateway: String = "Gateway" or Zero,
        ip_address: String = "IPAddress" or Zero,
        ip_prefix_len: u8 = "IPPrefixLen" or Zero,
        ipv6_gateway: String = "IPv6Gateway" or Zero,
        global_ipv6_address: String = "GlobalIPv6Address" or Zero,
        global_ipv6_prefix_len: u8 = "GlobalIPv6PrefixLen" or Zero,
        dns_names: Vec<String> = "DNSNames" or Null,
    }

    /// The fixed addresses of an endpoint.
    pub struct EndpointIpamConfig {
        ipv4_address: String = "IPv4Address",
        ipv6_address: String = "IPv6Address",
        link_local_ips: Vec<String> = "LinkLocalIPs",
    }

    /// The body of `POST /networks/{id}/connect` and `disconnect`.
    pub struct ConnectRequest {
        container: String = "Container" or Zero,
        endpoint_config: Option<EndpointSettings> = "EndpointConfig",
        force: bool = "Force",
    }
}

impl ConnectRequest {
    /// The request for `connect`.
    pub fn connect(container: &str, settings: EndpointSettings) -> Self {
        Self {
            endpoint_config: Some(settings),
            ..Self::disconnect(container)
        }
    }

    /// The request for `disconnect`.
    pub fn disconnect(container: &str) -> Self {
        Self {
            container: container.to_owned(),
            ..Self::default()
        }
    }

    /// The request for `disconnect --force`.
    pub fn force_disconnect(container: &str) -> Self {
        Self {
            force: true,
            ..Self::disconnect(container)
        }
    }
}
