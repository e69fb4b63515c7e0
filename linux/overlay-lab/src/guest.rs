//! A lightweight stand-in for a virtual machine.

use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use overlay_linux::link::{Desired, Link, Netlink, Route};
use overlay_linux::netns::NetNs;
use overlay_linux::userspace::Tap;

use crate::error::{LabError, interface_name, system_error};
use crate::host::reconcile;
use crate::relay::{LinkQuality, Relay};

/// A network namespace behind a TAP device of a host. As with a virtual machine, a thread passes
/// frames between that device and the guest's only interface, `eth0`.
///
/// ```no_run
/// use overlay_lab::{Guest, GuestSettings, Lab};
///
/// let host = Lab::new()?.add_host("host", &[])?;
/// let guest = Guest::start(host.netns(), "tap0")?;
/// guest.configure(&GuestSettings {
///     mac: [2, 0, 0, 0, 0, 5],
///     addresses: vec!["10.0.1.5/24".parse()?],
///     gateways: vec!["10.0.1.1".parse()?],
///     mtu: 1450,
/// })?;
/// let listener = guest.netns().run(|| std::net::TcpListener::bind("10.0.1.5:80"))??;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Guest {
    netns: Arc<NetNs>,
    _relay: Relay,
}

/// The static configuration of a [`Guest`]'s interface.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct GuestSettings {
    /// The MAC address.
    pub mac: [u8; 6],
    /// The addresses with their prefix lengths.
    pub addresses: Vec<IpNet>,
    /// The next hop of the default route, at most one for each IP version.
    pub gateways: Vec<IpAddr>,
    /// The MTU in bytes.
    pub mtu: u16,
}

impl Guest {
    /// Starts a guest behind the TAP device `device` in `host`. If the device does not exist, it is
    /// created (but not brought up) and is deleted along with the guest.
    ///
    /// # Errors
    ///
    /// The name is invalid, `/dev/net/tun` cannot be opened, or another program uses the device.
    pub fn start(host: &NetNs, device: &str) -> Result<Self, LabError> {
        let netns = NetNs::create().map_err(system_error("create a guest"))?;
        let ends = [open_tap(host, device)?, open_tap(&netns, INTERFACE)?];

        let mut relay = Relay::new(LinkQuality::PERFECT);
        relay
            .start_between(ends)
            .map_err(system_error("start the thread of a guest"))?;

        Ok(Self {
            netns: Arc::new(netns),
            _relay: relay,
        })
    }

    /// Configures the guest's interface and brings it up.
    ///
    /// # Errors
    ///
    /// Fails if the kernel rejects a setting, such as a gateway outside the subnets.
    pub fn configure(&self, settings: &GuestSettings) -> Result<(), LabError> {
        let name = interface_name(INTERFACE)?;
        let mut link = Link::existing()
            .with_mac(settings.mac.into())
            .with_mtu(settings.mtu);
        link.addresses.extend(&settings.addresses);

        let mut desired = Desired::default();
        desired.links.insert(name.clone(), link);
        for gateway in &settings.gateways {
            desired.routes.insert(Route {
                dev: Some(name.clone()),
                ..Route::default_via(*gateway)
            });
        }

        let netlink =
            Netlink::open_in(&self.netns).map_err(system_error("open a netlink socket"))?;
        reconcile(&netlink, &desired)
    }

    /// The guest's network namespace.
    #[must_use]
    pub const fn netns(&self) -> &Arc<NetNs> {
        &self.netns
    }
}

fn open_tap(netns: &NetNs, device: &str) -> Result<Tap, LabError> {
    let name = interface_name(device)?;
    let opened = netns.run(|| Tap::open(&name)).and_then(|opened| opened);
    opened.map_err(system_error("open a TAP device"))
}

const INTERFACE: &str = "eth0";
