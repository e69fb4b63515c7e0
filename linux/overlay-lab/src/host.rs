use std::io;
use std::net::IpAddr;
use std::process::Command;
use std::sync::Arc;

use ipnet::IpNet;
use overlay_linux::link::{Desired, Link, Netlink, NetnsLink, Ownership};
use overlay_linux::netns::NetNs;

use crate::error::{LabError, interface_name, system_error};
use crate::process::{Process, Spawner};

/// A handle to a host in a [`Lab`](crate::Lab). Clones refer to the same host.
///
/// The host exists until it has been removed from the lab and the last handle is dropped. Its
/// processes do not outlive it.
///
/// ```no_run
/// use std::{net::TcpListener, process::Command};
/// use overlay_lab::Lab;
///
/// let mut lab = Lab::new()?;
/// let server = lab.add_host("server", &["192.0.2.1/24".parse()?])?;
/// let listener = server.run(|| TcpListener::bind("192.0.2.1:80"))??; // the socket stays on the host
/// let mut ip = Command::new("ip");
/// ip.args(["address", "show", "eth1"]);
/// println!("{}", server.spawn(ip)?.wait()?);
/// # drop(listener);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct Host {
    name: String,
    netns: Arc<NetNs>,
    addresses: Vec<IpNet>,
    spawner: Arc<Spawner>,
}

impl Host {
    /// Creates two hosts connected back to back, without a lab. This suits benchmarks, where the
    /// lab's switch would add overhead. For the same reason, this link skips checksums, which cost a host
    /// with a real card no CPU time.
    ///
    /// Requires permission to create network namespaces; see [`overlay_linux::userns::enter_as_root`].
    ///
    /// ```no_run
    /// use overlay_lab::Host;
    ///
    /// let [client, server] = Host::pair("eth0", ["192.0.2.1/24".parse()?, "192.0.2.2/24".parse()?])?;
    /// let listener = server.run(|| std::net::TcpListener::bind("192.0.2.2:80"))??;
    /// client.run(|| std::net::TcpStream::connect(listener.local_addr()?))??;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// Fails if the interface name is invalid, or if a namespace or address cannot be set up.
    pub fn pair(interface: &str, addresses: [IpNet; 2]) -> Result<[Self; 2], LabError> {
        let [first_address, second_address] = addresses;
        let first = Self::named_by_address(first_address)?;
        let second = Self::named_by_address(second_address)?;

        let name = interface_name(interface)?;
        let second_end =
            NetnsLink::new(Arc::clone(&second.netns), name.clone()).with_address(second_address);
        let first_end = Link::veth(second_end).with_address(first_address);
        let mut desired = Desired::default();
        desired.links.insert(name, first_end);

        let netlink =
            Netlink::open_in(&first.netns).map_err(system_error("open a netlink socket"))?;
        reconcile(&netlink, &desired)?;

        Ok([first, second])
    }

    fn named_by_address(address: IpNet) -> Result<Self, LabError> {
        Self::create(&address.addr().to_string(), &[address]).map_err(system_error("create a host"))
    }

    /// Creates a host whose only interface is `lo`.
    pub(crate) fn create(name: &str, addresses: &[IpNet]) -> io::Result<Self> {
        let netns = Arc::new(NetNs::create()?);
        let to_enter = Arc::clone(&netns);
        let spawner = Arc::new(Spawner::start(move || to_enter.enter())?);

        Ok(Self {
            name: name.to_owned(),
            netns,
            addresses: addresses.to_vec(),
            spawner,
        })
    }

    /// The name in the lab.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The first address of `eth1`; `127.0.0.1` if it has none.
    #[must_use]
    pub fn addr(&self) -> IpAddr {
        self.addresses
            .first()
            .map_or(IpAddr::from([127, 0, 0, 1]), IpNet::addr)
    }

    /// All addresses of `eth1`, with their prefix lengths.
    #[must_use]
    pub fn addresses(&self) -> &[IpNet] {
        &self.addresses
    }

    /// The network namespace.
    #[must_use]
    pub const fn netns(&self) -> &Arc<NetNs> {
        &self.netns
    }

    /// Runs `work` on a new thread in this host's namespace and waits for the result. Sockets that
    /// it opens stay in that namespace, whichever thread uses them later.
    ///
    /// # Errors
    ///
    /// Fails without running `work` if the thread cannot be started.
    pub fn run<R: Send>(&self, work: impl FnOnce() -> R + Send) -> io::Result<R> {
        self.netns.run(work)
    }

    /// Spawns a process on this host. It is killed when the returned handle or the host is dropped,
    /// or when the calling process exits.
    ///
    /// # Errors
    ///
    /// See [`Command::spawn`].
    pub fn spawn(&self, command: Command) -> io::Result<Process> {
        self.spawner.spawn(command).map(Process::from)
    }

    /// Spawns a process as if it were the host's init: with this host's network and hostname, in
    /// new PID, mount and IPC namespaces.
    ///
    /// When the process exits, the kernel kills all its descendants. It is killed itself when the
    /// returned handle is dropped or the calling process exits. As PID 1, it ignores other signals
    /// unless it installs handlers for them.
    ///
    /// ```no_run
    /// # let host = overlay_lab::Lab::new()?.add_host("server", &[])?;
    /// let mut shell = std::process::Command::new("sh");
    /// shell.args(["-c", "sleep 60 & hostname"]);
    /// host.spawn_isolated(shell)?.wait()?; // prints "server", and `sleep` is killed too
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// See [`Command::spawn`]. Also fails if the namespaces cannot be created or `/proc` cannot be
    /// mounted, as is the case in some containers.
    pub fn spawn_isolated(&self, command: Command) -> io::Result<Process> {
        Process::spawn_isolated(Arc::clone(&self.netns), self.name.clone(), command)
    }
}

/// Makes the lab's links in a namespace match `desired`. A failed step is an error.
pub(crate) fn reconcile(netlink: &Netlink, desired: &Desired) -> Result<(), LabError> {
    let report = netlink.reconcile(&Ownership::new("overlay-lab"), desired)?;
    if !report.is_ok() {
        return Err(LabError::Links {
            report: report.to_string(),
        });
    }
    Ok(())
}
