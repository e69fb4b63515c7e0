use std::collections::BTreeMap;
use std::sync::Arc;

use ipnet::IpNet;
use overlay_linux::link::{Desired, Feature, Link, LinkName, MacAddr, Netlink, NetnsLink};
use overlay_linux::netns::NetNs;
use overlay_linux::userns;

use crate::error::{LabError, interface_name, system_error};
use crate::host::{Host, reconcile};
use crate::relay::{LinkQuality, Relay};

/// Hosts that are connected by a switch.
///
/// As on real wires, frames are segmented and have finished checksums, which their receiver verifies. A plain
/// veth pair would skip all of that, and hide the faults that come with it.
///
/// ```no_run
/// use std::{process::Command, time::Duration};
///
/// use overlay_lab::{Lab, LinkQuality};
///
/// let mut lab = Lab::new()?;
/// let server = lab.add_host("server", &["192.0.2.1/24".parse()?])?;
/// let client = lab.add_host("client", &["192.0.2.2/24".parse()?])?;
/// let mut ping = Command::new("ping");
/// ping.args(["-c", "3", "192.0.2.1"]);
/// lab.set_quality("client", LinkQuality::new(Duration::from_millis(20), 0.1))?;
/// println!("{}", client.spawn(ping)?.wait()?);
/// # drop(server);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Lab {
    netlink: Netlink,
    switch: Arc<NetNs>,
    ports: BTreeMap<String, Port>,
    next_port: u32,
    /// The MAC address of each host that was ever added.
    macs: BTreeMap<String, MacAddr>,
}

/// The link between the switch and a host.
#[derive(Debug)]
struct Port {
    number: u32,
    /// The host's end.
    interface: NetnsLink,
    is_connected: bool,
    /// Delays and drops frames between the host and the bridge.
    relay: Option<Relay>,
}

impl Lab {
    /// Creates an empty lab.
    ///
    /// If the process lacks permission to create network namespaces, it first enters a user
    /// namespace. Only a single-threaded process can do that, so create the lab at the start of
    /// `main`.
    ///
    /// # Errors
    ///
    /// Returns [`LabError::UserNamespace`], which explains the fix, if the system forbids user
    /// namespaces.
    pub fn new() -> Result<Self, LabError> {
        let created = match NetNs::create() {
            Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => {
                userns::enter_as_root()?;
                NetNs::create()
            }
            created => created,
        };
        let switch = created.map_err(system_error("create a network namespace"))?;

        let netlink = Netlink::open_in(&switch).map_err(system_error("open a netlink socket"))?;
        let lab = Self {
            netlink,
            switch: Arc::new(switch),
            ports: BTreeMap::new(),
            next_port: 0,
            macs: BTreeMap::new(),
        };
        lab.apply()?;
        Ok(lab)
    }

    /// Adds a host with one interface, `eth1`. Reusing the name of a removed host also reuses its
    /// MAC address, as if the machine had rebooted.
    ///
    /// # Errors
    ///
    /// Fails if the name is taken ([`LabError::Exists`]), or if the namespace or an address cannot
    /// be set up.
    pub fn add_host(&mut self, name: &str, addresses: &[IpNet]) -> Result<Host, LabError> {
        let host = Host::create(name, addresses).map_err(system_error("create a host"))?;

        let mut interface = NetnsLink::new(Arc::clone(host.netns()), interface_name(INTERFACE)?);
        interface.addresses = addresses.iter().copied().collect();
        interface.mac = Some(*self.macs.entry(name.to_owned()).or_insert_with(random_mac));
        self.connect(name, interface)?;
        Ok(host)
    }

    /// Connects an existing namespace, such as a container's, to the switch. `name` identifies it
    /// in [`disconnect`](Self::disconnect) and the other methods.
    ///
    /// # Errors
    ///
    /// Fails if the name is taken ([`LabError::Exists`]) or the interface cannot be created.
    pub fn connect(&mut self, name: &str, interface: NetnsLink) -> Result<(), LabError> {
        if self.ports.contains_key(name) {
            return Err(LabError::Exists {
                name: name.to_owned(),
            });
        }

        let port = Port {
            number: self.next_port,
            interface,
            is_connected: true,
            relay: None,
        };
        self.next_port += 1;
        self.ports.insert(name.to_owned(), port);

        if let Err(error) = self.apply().and_then(|()| self.disable_offloads(name)) {
            // Roll back, or the broken port would make every later change fail too.
            self.ports.remove(name);
            let _ = self.apply();
            return Err(error);
        }
        Ok(())
    }

    /// Unplugs a host: its interface has no carrier until [`reconnect`](Self::reconnect) is called.
    ///
    /// # Errors
    ///
    /// Fails if the host is unknown ([`LabError::NoHost`]) or the kernel rejects the change.
    pub fn disconnect(&mut self, name: &str) -> Result<(), LabError> {
        self.port(name)?.is_connected = false;
        self.apply()
    }

    /// Plugs a disconnected host back in.
    ///
    /// # Errors
    ///
    /// Fails if the host is unknown ([`LabError::NoHost`]) or the kernel rejects the change.
    pub fn reconnect(&mut self, name: &str) -> Result<(), LabError> {
        self.port(name)?.is_connected = true;
        self.apply()
    }

    /// Deletes a host's interface. The host itself disappears once no [`Host`] handle refers to it.
    ///
    /// # Errors
    ///
    /// Fails if the host is unknown ([`LabError::NoHost`]) or the kernel rejects the change.
    pub fn remove_host(&mut self, name: &str) -> Result<(), LabError> {
        // Called only for its error, if the host is unknown.
        self.port(name)?;
        self.ports.remove(name);
        self.apply()
    }

    /// Adds delay, loss and a rate limit between a host and the switch, in both directions. Pass
    /// [`LinkQuality::PERFECT`] to restore the link.
    ///
    /// # Errors
    ///
    /// Fails if the host is unknown ([`LabError::NoHost`]) or the kernel rejects the change.
    pub fn set_quality(&mut self, name: &str, quality: LinkQuality) -> Result<(), LabError> {
        let port = self.port(name)?;
        if quality == LinkQuality::PERFECT {
            port.relay = None;
            return self.apply();
        }

        if let Some(relay) = &port.relay {
            relay.set_quality(quality);
            return Ok(());
        }

        // The relay's links must exist before its sockets can be opened.
        let host_end = port.name("port")?;
        let relay_end = port.name("relay")?;
        port.relay = Some(Relay::new(quality));
        self.apply()?;

        let host_index = self.index_of(&host_end)?;
        let relay_index = self.index_of(&relay_end)?;
        let switch = Arc::clone(&self.switch);
        if let Some(relay) = &mut self.port(name)?.relay {
            relay
                .start(&switch, host_index, relay_index)
                .map_err(system_error("start a relay"))?;
        }
        Ok(())
    }

    /// The switch's namespace. Every host has a port there, which makes it the place to capture
    /// packets.
    #[must_use]
    pub const fn switch(&self) -> &Arc<NetNs> {
        &self.switch
    }

    /// Makes both ends of a host's link put finished frames on it.
    fn disable_offloads(&mut self, name: &str) -> Result<(), LabError> {
        let switch = Arc::clone(&self.switch);
        let port = self.port(name)?;

        let host_end = (&port.interface.netns, port.interface.name.clone());
        for (netns, link) in [host_end, (&switch, port.name("port")?)] {
            netns
                .run(|| Feature::Checksum.disable(&link))
                .flatten()
                .map_err(system_error("turn off the offloads of a link"))?;
        }
        Ok(())
    }

    fn port(&mut self, name: &str) -> Result<&mut Port, LabError> {
        self.ports.get_mut(name).ok_or_else(|| LabError::NoHost {
            name: name.to_owned(),
        })
    }

    /// Looks up an interface index in the switch's namespace.
    fn index_of(&self, link: &LinkName) -> Result<u32, LabError> {
        match self.netlink.interface(link.as_str())? {
            Some(interface) => Ok(interface.index),
            None => Err(LabError::Links {
                report: format!("the switch has no link {link}"),
            }),
        }
    }

    /// Reconciles the switch's links with `self.ports`.
    fn apply(&self) -> Result<(), LabError> {
        let bridge = interface_name("switch")?;
        let mut desired = Desired::default();
        desired.links.insert(bridge.clone(), Link::bridge());

        for port in self.ports.values() {
            let mut link = Link::veth(port.interface.clone());
            link.up = port.is_connected;

            // With a relay the path is: host, port, relay thread, relay, uplink, bridge.
            if port.relay.is_some() {
                let uplink = NetnsLink::new(Arc::clone(&self.switch), port.name("relay")?);
                desired.links.insert(
                    port.name("uplink")?,
                    Link::veth(uplink).with_master(bridge.clone()),
                );
            } else {
                link.master = Some(bridge.clone());
            }

            desired.links.insert(port.name("port")?, link);
        }

        reconcile(&self.netlink, &desired)
    }
}

impl Port {
    /// The name of one of this port's links in the switch's namespace.
    fn name(&self, prefix: &str) -> Result<LinkName, LabError> {
        interface_name(&format!("{prefix}{}", self.number))
    }
}

/// A locally administered unicast address.
fn random_mac() -> MacAddr {
    let [a, b, c, d, e]: [u8; 5] = rand::random();
    MacAddr::new([0x02, a, b, c, d, e])
}

/// The interface of each host.
const INTERFACE: &str = "eth1";
