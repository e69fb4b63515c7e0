//! Recognises the networks that another program, such as a container engine, has given a workload's namespace.

use overlay_linux::{
    link::{Interface, LinkError, LinkName, Netlink},
    netns::visit,
    sockets,
};

use crate::{
    NetNs, dns,
    kernel::{host::is_own_link, netlink},
};

/// How the other networks of a namespace affect ours.
#[derive(Clone, Debug, Default)]
pub(crate) struct OtherNetworks {
    /// The device of a default route that avoids the gateway bridge, where `allow_to` and `publish_from` are enforced.
    pub(crate) bypass: Option<LinkName>,
    /// Whether Docker's embedded DNS server runs in the namespace.
    pub(crate) has_docker_dns: bool,
}

impl OtherNetworks {
    pub(crate) fn read(netns: &NetNs) -> Result<Self, LinkError> {
        let netlink = Netlink::open_in(netns).map_err(netlink::open_error)?;
        Self::of_interfaces(&netlink, &netlink.interfaces()?)
    }

    /// The same for a namespace whose interfaces have already been read.
    pub(crate) fn of_interfaces(
        netlink: &Netlink,
        interfaces: &[Interface],
    ) -> Result<Self, LinkError> {
        Ok(Self {
            bypass: find_bypass(netlink, interfaces)?,
            ..Self::read_without_links(netlink.netns())?
        })
    }

    /// Looks only for Docker's DNS server, which works however many links the namespace has.
    pub(crate) fn read_without_links(netns: &NetNs) -> Result<Self, LinkError> {
        let sockets = visit(netns, sockets::udp_listeners).flatten();

        // Docker's server has the same address as ours, and a random port.
        let has_docker_dns = sockets
            .map_err(netlink::open_error)?
            .iter()
            .any(|socket| socket.ip() == dns::SERVER_ADDR && socket.port() != dns::SERVER_PORT);
        Ok(Self {
            bypass: None,
            has_docker_dns,
        })
    }
}

fn find_bypass(netlink: &Netlink, interfaces: &[Interface]) -> Result<Option<LinkName>, LinkError> {
    // A workload may start a VPN, whose packets still pass the gateway. Its TUN or WireGuard device has no MAC address.
    // Such a device that was there before any of ours must have another way out.
    let is_attached = interfaces.iter().any(is_own_link);
    let mut foreign = interfaces.iter().filter(|interface| {
        let is_vpn = is_attached && interface.mac.is_none();
        !is_own_link(interface) && interface.kind != "loopback" && !is_vpn
    });
    if foreign.clone().next().is_none() {
        return Ok(None);
    }
    let routes = netlink.routes_of_all_tables()?;

    // A pair of /1 routes is the usual way to override a default route.
    let bypass = foreign.find(|interface| {
        routes.iter().any(|route| {
            route.dest.prefix_len() <= 1 && route.dev.as_ref() == Some(&interface.name)
        })
    });
    Ok(bypass.map(|interface| interface.name.clone()))
}
