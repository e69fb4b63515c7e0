//! Hosts with data planes. The test is their control plane.

use std::{
    net::IpAddr,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use overlay_dataplane::{
    Algorithm, Config, DataPlane, Endpoint, FastPath, FastPathObstacle, Forwarding, Host,
    Interface, Keyring, NetNs, Network, Report, State, Vni, Workload,
};
use overlay_lab::Lab;
use tempfile::TempDir;
use test_harness::wait_until;

/// Hosts `0`, `1`, … at 192.0.2.10 and up, an ingress network, and a client at 192.0.2.99.
pub(crate) struct Cluster {
    pub(crate) lab: Lab,
    pub(crate) hosts: Vec<overlay_lab::Host>,
    pub(crate) planes: Vec<DataPlane>,
    pub(crate) client: Arc<NetNs>,
    dir: TempDir,
}

impl Cluster {
    pub(crate) fn new(count: u8) -> Self {
        Self::with_prepared_hosts(count, |_, _| {})
    }

    /// `prepare` can change each host before its data plane starts.
    pub(crate) fn with_prepared_hosts(
        count: u8,
        prepare: impl Fn(&Lab, &overlay_lab::Host),
    ) -> Self {
        let mut lab = Lab::new().unwrap();
        let client = lab.add_host("client", &addresses(99)).unwrap();
        let mut cluster = Self {
            lab,
            hosts: Vec::new(),
            planes: Vec::new(),
            client: Arc::clone(client.netns()),
            dir: tempfile::tempdir().unwrap(),
        };

        for number in 0..count {
            let host = cluster
                .lab
                .add_host(&number.to_string(), &addresses(10 + number))
                .unwrap();
            cluster.hosts.push(host);
        }

        // Adding a host would undo the changes to the others' links.
        for number in 0..cluster.hosts.len() {
            prepare(&cluster.lab, &cluster.hosts[number]);
            cluster.planes.push(cluster.start_plane(number));
        }

        cluster.update_all(|state| {
            let ingress = Network::ingress(Vni::new(4096).unwrap(), "10.0.0.0/24".parse().unwrap());
            state.set_network("ingress", ingress).unwrap();
        });
        for number in 0..count {
            let mut host = Host::new([192, 0, 2, 10 + number].into());
            host.ingress_addr = Some([10, 0, 0, 1 + number].into());
            host.profile = cluster.sync(number.into()).profile.clone().unwrap();
            cluster.update_all(|state| state.set_host(number.to_string(), host.clone()));
        }
        cluster
    }

    /// Hosts whose VTEPs are fd99::10 and up.
    pub(crate) fn with_ipv6_underlay(count: u8) -> Self {
        let mut cluster = Self::new(count);

        for number in 0..count {
            let host = usize::from(number);
            block_on(cluster.planes[host].stop());

            let vtep = addresses(10 + number)[1].addr();
            let state_dir = cluster.dir.path().join(format!("ipv6-{host}"));
            let mut config = Config::new(host.to_string(), vtep, state_dir);
            config.fast_path = fast_path_setting();
            let started = cluster.hosts[host].run(|| DataPlane::start(config));
            cluster.planes[host] = started.unwrap().unwrap();
        }

        cluster.update_all(|state| {
            for number in 0..count {
                let vtep = addresses(10 + number)[1].addr();
                state.set_host(number.to_string(), Host::new(vtep));
            }
        });
        cluster
    }

    pub(crate) fn start_plane(&self, host: usize) -> DataPlane {
        self.start_plane_with(host, |_| {})
    }

    pub(crate) fn start_plane_with(
        &self,
        host: usize,
        configure: impl Fn(&mut Config),
    ) -> DataPlane {
        let name = host.to_string();
        let mut config = Config::new(name.as_str(), self.addr(host), self.state_dir(host));
        config.dns_servers = Some(vec![[192, 0, 2, 99].into()]);
        config.fast_path = fast_path_setting();
        configure(&mut config);
        self.hosts[host]
            .run(|| DataPlane::start(config))
            .unwrap()
            .unwrap()
    }

    /// Replaces the data plane of a host by a new one with the same description.
    pub(crate) fn restart_plane(&mut self, host: usize) {
        self.restart_plane_with(host, |_| {});
    }

    pub(crate) fn restart_plane_with(&mut self, host: usize, configure: impl Fn(&mut Config)) {
        block_on(self.planes[host].stop());
        self.replace_stopped_plane(host, configure);
        assert_eq!(self.sync(host).check(), Ok(()));
    }

    pub(crate) fn replace_stopped_plane(&mut self, host: usize, configure: impl Fn(&mut Config)) {
        let plane = self.start_plane_with(host, |config| {
            config.is_paused = true;
            configure(config);
        });
        self.planes[host].update(|old| plane.update(|new| std::mem::swap(old, new)));
        self.planes[host] = plane;
        self.planes[host].resume();
    }

    /// Waits until every host reaches the others through the fast path. Returns `false` if it is off, or if
    /// the test runs without root.
    pub(crate) fn wait_for_fast_path(&self) -> bool {
        let obstacle = self.planes[0].fast_path().obstacle;
        if matches!(
            obstacle,
            Some(FastPathObstacle::Off | FastPathObstacle::NotPermitted)
        ) {
            return false;
        }

        for plane in &self.planes {
            wait_until("the fast path is active", Duration::from_secs(20), || {
                plane.fast_path().peers == self.planes.len() - 1
            });
        }
        true
    }

    /// Asserts that the fast path has carried traffic of host 0 in every direction, unless it is unavailable.
    #[track_caller]
    pub(crate) fn assert_fast_path_was_used(&self) {
        let is_expected = self.wait_for_fast_path();
        let status = self.planes[0].fast_path();
        for packets in self.fast_path_packets() {
            assert_eq!(packets > 0, is_expected, "{status:?}");
        }
    }

    /// What the fast path of host 0 has carried in each direction.
    pub(crate) fn fast_path_packets(&self) -> [u64; 3] {
        let status = self.planes[0].fast_path();
        [
            status.sent_packets,
            status.received_packets,
            status.local_packets,
        ]
    }

    pub(crate) fn state_dir(&self, host: usize) -> PathBuf {
        self.dir.path().join(host.to_string())
    }

    pub(crate) fn addr(&self, host: usize) -> IpAddr {
        self.hosts[host].addr()
    }

    /// Makes a change on all hosts, and waits until their kernels have it.
    pub(crate) fn update_all(&self, change: impl Fn(&mut State)) {
        for (host, plane) in self.planes.iter().enumerate() {
            plane.update(&change);
            assert!(self.sync(host).is_complete(), "{:?}", self.sync(host));
        }
    }

    pub(crate) fn sync(&self, host: usize) -> Arc<Report> {
        block_on(self.planes[host].sync())
    }

    /// Adds the network with the subnet 10.0.NUMBER.0/24. Its id is its number.
    pub(crate) fn add_network(&self, number: u8, configure: impl Fn(&mut Network)) {
        let vni = Vni::new(4096 + u32::from(number)).unwrap();
        let mut network = Network::new(vni, format!("10.0.{number}.0/24").parse().unwrap());
        configure(&mut network);
        self.update_all(|state| {
            state
                .set_network(number.to_string(), network.clone())
                .unwrap()
        });
    }

    /// Gives a network its tunnel on all hosts, with an endpoint on a host that does not exist.
    pub(crate) fn add_remote_endpoint(&self, network: u8) {
        let interface = Interface::new(network.to_string(), [10, 0, network, 250].into());
        self.update_all(|state| {
            state.set_host("absent", Host::new([192, 0, 2, 250].into()));
            let endpoint = Endpoint::new("absent", interface.clone());
            state.set_endpoint("absent", endpoint).unwrap();
        });
    }

    /// Changes how one host forwards the ingress network.
    pub(crate) fn set_ingress(&self, host: usize, kind: Kind) {
        let mut ingress = Network::ingress(Vni::new(4096).unwrap(), "10.0.0.0/24".parse().unwrap());
        kind.configure(&mut ingress);
        self.planes[host].update(|state| state.set_network("ingress", ingress).unwrap());
        assert_eq!(self.sync(host).check(), Ok(()));
    }

    /// Adds a network that also has the subnet fd00:NUMBER::/64.
    pub(crate) fn add_dual_stack_network(&self, number: u8, kind: Kind) {
        self.add_network(number, |network| {
            let subnet = format!("fd00:{number}::/64").parse().unwrap();
            network.subnets.push(subnet);
            kind.configure(network);
        });
    }

    /// Adds a workload with the addresses 10.0.N.NUMBER and fd00:N::NUMBER in each network N.
    pub(crate) fn add_dual_stack_workload(
        &self,
        host: usize,
        number: u8,
        networks: &[u8],
    ) -> Arc<NetNs> {
        self.add_dual_stack_member(host, number, networks, None)
    }

    /// The same as a member of a service.
    pub(crate) fn add_dual_stack_member(
        &self,
        host: usize,
        number: u8,
        networks: &[u8],
        service: Option<&str>,
    ) -> Arc<NetNs> {
        let id = format!("w{number}");
        let netns = Arc::new(NetNs::create().unwrap());

        let mut interfaces = Vec::new();
        for &network in networks {
            let mut interface =
                Interface::new(network.to_string(), [10, 0, network, number].into());
            let ipv6 = format!("fd00:{network}::{number}").parse().unwrap();
            interface.addresses.push(ipv6);
            interfaces.push(interface);
        }

        let mut workload = Workload::new(Arc::clone(&netns), interfaces.clone());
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
        netns
    }

    /// Adds the workload `id` with one interface.
    pub(crate) fn add_with_interface(
        &self,
        host: usize,
        id: &str,
        interface: &Interface,
    ) -> Arc<NetNs> {
        let netns = Arc::new(NetNs::create().unwrap());
        let workload = Workload::new(Arc::clone(&netns), [interface.clone()]);
        self.planes[host]
            .update(|state| state.set_workload(id, workload))
            .unwrap();

        let endpoint = Endpoint::new(host.to_string(), interface.clone());
        self.update_all(|state| state.set_endpoint(id, endpoint.clone()).unwrap());
        netns
    }

    /// Adds a workload whose id is `wNUMBER`, with the address 10.0.N.NUMBER in each network N. The
    /// network 0 is the ingress network.
    pub(crate) fn add_workload(
        &self,
        host: usize,
        number: u8,
        networks: &[u8],
        service: Option<&str>,
    ) -> Arc<NetNs> {
        let netns = Arc::new(NetNs::create().unwrap());
        self.add_workload_in(netns, host, number, networks, service)
    }

    /// Like [`add_workload`](Self::add_workload), in a namespace that the caller has prepared.
    pub(crate) fn add_workload_in(
        &self,
        netns: Arc<NetNs>,
        host: usize,
        number: u8,
        networks: &[u8],
        service: Option<&str>,
    ) -> Arc<NetNs> {
        let id = format!("w{number}");
        let mut workload = Workload::new(Arc::clone(&netns), []);
        workload.service = service.map(Into::into);
        for &network in networks {
            let name = if network == 0 {
                "ingress".to_owned()
            } else {
                network.to_string()
            };
            workload
                .interfaces
                .push(Interface::new(name, [10, 0, network, number].into()));
        }

        let interfaces = workload.interfaces.clone();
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
        netns
    }
}

/// The directory cannot be deleted while the routers of guests are mounted in it.
impl Drop for Cluster {
    fn drop(&mut self) {
        for host in 0..self.hosts.len() {
            let taps = std::fs::read_dir(self.state_dir(host).join("taps"));
            for tap in taps.into_iter().flatten().flatten() {
                let _ = NetNs::unpin(&tap.path().join("netns"));
            }
        }
    }
}

/// The ways in which a network can be forwarded.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    Kernel,
    UserSpace,
    Encrypted,
}

impl Kind {
    pub(crate) const ALL: [Self; 3] = [Self::Kernel, Self::UserSpace, Self::Encrypted];

    pub(crate) fn configure(self, network: &mut Network) {
        match self {
            Self::Kernel => {}
            Self::UserSpace => network.forwarding = Forwarding::UserSpace,
            Self::Encrypted => {
                network.keys = Some(Keyring::new(Algorithm::Aes128Gcm, 1, &[7; 16]).unwrap());
            }
        }
    }
}

/// Turns the fast path on for the data planes that this test starts from now on. Each test has its own process.
pub(crate) fn use_fast_path() {
    USES_FAST_PATH.store(true, Ordering::Relaxed);
}

/// Tests have the library's default, unless they ask for the fast path or `TEST_FAST_PATH=on` repeats them with it.
fn fast_path_setting() -> FastPath {
    if USES_FAST_PATH.load(Ordering::Relaxed) {
        return FastPath::On;
    }
    std::env::var("TEST_FAST_PATH").map_or(FastPath::default(), |text| text.parse().unwrap())
}

static USES_FAST_PATH: AtomicBool = AtomicBool::new(false);

fn addresses(last: u8) -> [ipnet::IpNet; 2] {
    [format!("192.0.2.{last}/24"), format!("fd99::{last}/64")].map(|net| net.parse().unwrap())
}

pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    runtime.unwrap().block_on(future)
}
