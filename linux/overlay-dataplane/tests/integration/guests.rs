//! Virtual machines for the tests.

use std::sync::Arc;

use ipnet::IpNet;
use overlay_dataplane::{Endpoint, Interface, LinkName, NetNs, Workload};
use overlay_lab::{Guest, GuestSettings};

use crate::{cluster::Cluster, programs::ip};

impl Cluster {
    /// Adds a guest like [`add_workload`](Self::add_workload), behind the device `tapNUMBER`. It
    /// has an IPv6 address if its network has such a subnet.
    pub(crate) fn add_guest(
        &self,
        host: usize,
        number: u8,
        network: u8,
        service: Option<&str>,
    ) -> Guest {
        test_harness::require_tun();

        let id = format!("w{number}");
        let device = format!("tap{number}");
        let guest = Guest::start(self.hosts[host].netns(), &device).unwrap();

        let overlay = self.guest_interface(number, network);
        let mut interfaces = vec![overlay.clone()];
        if service.is_some() {
            interfaces.push(Interface::new("ingress", [10, 0, 0, number].into()));
        }

        let mut workload = Workload::tap(LinkName::new(device).unwrap(), interfaces.clone());
        workload.service = service.map(Into::into);
        self.planes[host]
            .update(|state| state.set_workload(id.as_str(), workload))
            .unwrap();
        self.update_all(|state| {
            for interface in &interfaces {
                let mut endpoint = Endpoint::new(host.to_string(), interface.clone());
                endpoint.service = service.map(Into::into);
                state.set_endpoint(id.as_str(), endpoint).unwrap();
            }
        });

        self.configure_guest(&guest, host, id, &overlay);
        guest
    }

    /// Adds a guest of the first host in network 1, behind the device `tap0` of another namespace.
    pub(crate) fn add_jailed_guest(&self, jail: &Arc<NetNs>, number: u8) -> Guest {
        let id = format!("w{number}");
        let guest = Guest::start(jail, "tap0").unwrap();
        let interface = self.guest_interface(number, 1);

        let device = LinkName::new("tap0").unwrap();
        let workload = Workload::tap_in(Arc::clone(jail), device, [interface.clone()]);
        let endpoint = Endpoint::new("0", interface.clone());
        self.update_all(|state| state.set_endpoint(id.as_str(), endpoint.clone()).unwrap());
        let attached = self.planes[0].update(|state| state.set_workload(id.as_str(), workload));
        attached.unwrap();
        assert_eq!(self.sync(0).check(), Ok(()));

        self.configure_guest(&guest, 0, id, &interface);
        guest
    }

    fn configure_guest(&self, guest: &Guest, host: usize, id: String, overlay: &Interface) {
        let settings = self.planes[host].settings(id).unwrap();
        let configured = guest.configure(&GuestSettings {
            mac: overlay.mac.octets(),
            addresses: overlay.addresses.iter().map(with_prefix_len).collect(),
            gateways: settings.gateways,
            mtu: settings.mtu,
        });
        configured.unwrap();
    }

    fn guest_interface(&self, number: u8, network: u8) -> Interface {
        let id = network.to_string();
        let is_dual_stack = self.planes[0].read(|state| {
            state
                .networks()
                .any(|(other, network)| other.as_str() == id && network.subnets.len() > 1)
        });

        let mut interface = Interface::new(id, [10, 0, network, number].into());
        if is_dual_stack {
            let ipv6 = ip(&format!("fd00:{network}::{number}"));
            interface.addresses.push(ipv6);
        }
        interface
    }
}

fn with_prefix_len(addr: &std::net::IpAddr) -> IpNet {
    IpNet::new(*addr, if addr.is_ipv4() { 24 } else { 64 }).unwrap()
}
