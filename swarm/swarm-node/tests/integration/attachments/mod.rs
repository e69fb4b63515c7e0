//! Workloads that the embedding program runs itself.

mod changes;
mod devices;
mod failures;
mod files;
mod host;
mod order;
mod services;
mod several_networks;
mod workloads;

use std::{
    collections::BTreeSet,
    io::{self, Read, Write},
    net::{IpAddr, SocketAddr, TcpListener, TcpStream},
    os::fd::{AsFd, AsRawFd},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use overlay_linux::{link::Netlink, netns::NetNs};
use swarm_node::{AttachOptions, Attachment, Error, NetworkOptions, Node};
use test_harness::wait_until;

use crate::{
    client::resolve,
    cluster::{Cluster, TIMEOUT},
};

/// A namespace, which is gone for the node when this is dropped.
struct Container {
    name: String,
    netns: NetNs,
    server: Option<(Arc<AtomicBool>, JoinHandle<()>)>,
}

impl Container {
    fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            netns: NetNs::create().unwrap(),
            server: None,
        }
    }

    /// Its port 80 answers with its name and the client's address.
    fn serving(name: &str) -> Self {
        let mut container = Self::new(name);
        let listener = container.netns.run(|| TcpListener::bind("[::]:80"));
        let listener = listener.unwrap().unwrap();
        listener.set_nonblocking(true).unwrap();

        let stop = Arc::new(AtomicBool::new(false));
        let is_stopped = Arc::clone(&stop);
        let name = name.to_owned();
        let thread = thread::spawn(move || {
            while !is_stopped.load(Ordering::Relaxed) {
                match listener.accept() {
                    Ok((mut client, from)) => {
                        let _ = write!(client, "{name} {}", from.ip().to_canonical());
                    }
                    Err(_) => thread::sleep(Duration::from_millis(5)),
                }
            }
        });

        container.server = Some((stop, thread));
        container
    }

    fn path(&self) -> String {
        let fd = self.netns.as_fd().as_raw_fd();
        format!("/proc/{}/fd/{fd}", std::process::id())
    }

    fn options(&self, network: &str) -> AttachOptions {
        AttachOptions::namespace(&self.name, self.path(), network)
    }

    fn links(&self) -> BTreeSet<String> {
        let interfaces = Netlink::open_in(&self.netns).unwrap().interfaces().unwrap();
        let names = interfaces
            .iter()
            .map(|interface| interface.name.to_string());
        names.filter(|name| name.starts_with("eth")).collect()
    }

    fn resolve(&self, name: &str) -> Option<IpAddr> {
        resolve(&self.netns, name, false).1.pop_first()
    }

    /// The answer of port 80 of a name.
    fn ask(&self, name: &str) -> Option<String> {
        ask(&self.netns, (self.resolve(name)?, 80).into()).ok()
    }

    /// Waits until this server answers for a name.
    fn wait_for(&self, name: &str, server: &str) {
        wait_until(&format!("{server} answers for {name}"), TIMEOUT, || {
            self.ask(name)
                .is_some_and(|answer| answer.starts_with(&format!("{server} ")))
        });
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.server.take() {
            stop.store(true, Ordering::Relaxed);
            let _ = thread.join();
        }
    }
}

impl Cluster {
    /// A manager, workers, and the network `app`.
    fn with_app(workers: usize) -> Self {
        let cluster = Self::with_workers(workers);
        cluster.ensure_network(NetworkOptions::new("app"));
        cluster
    }

    fn node(&self, node: usize) -> Node {
        self.nodes[node].handle.clone().into()
    }

    fn call<T: Send + 'static, F>(&self, node: usize, call: impl FnOnce(Node) -> F) -> T
    where
        F: Future<Output = T> + Send + 'static,
    {
        self.run(node, call(self.node(node)))
    }

    fn ensure_network(&self, options: NetworkOptions) {
        self.call(0, async |node| node.ensure_network(options).await)
            .unwrap();
    }

    fn attach(&self, node: usize, options: AttachOptions) -> Attachment {
        self.try_attach(node, options).unwrap()
    }

    fn try_attach(&self, node: usize, options: AttachOptions) -> Result<Attachment, Error> {
        self.call(node, async |node| node.attach(options).await)
    }

    fn detach(&self, node: usize, owner: &'static str, network: &'static str) {
        self.call(node, async move |node| node.detach(owner, network).await)
            .unwrap();
    }

    fn set_ready(&self, node: usize, attachment: &Attachment, is_ready: bool) {
        let attachment = attachment.clone();
        self.run(node, async move { attachment.set_ready(is_ready).await })
            .unwrap();
    }

    /// The names of all attachments, as the first manager knows them.
    fn attached(&self) -> BTreeSet<String> {
        self.read(0, |state| {
            state
                .attachments()
                .values()
                .map(|attachment| attachment.name.clone())
                .collect()
        })
    }
}

/// An interface that is created again has a new index.
fn interface_indexes(netns: &NetNs) -> Vec<(String, u32)> {
    let interfaces = Netlink::open_in(netns).unwrap().interfaces().unwrap();
    interfaces
        .iter()
        .map(|interface| (interface.name.to_string(), interface.index))
        .collect()
}

fn ask(from: &NetNs, to: SocketAddr) -> io::Result<String> {
    from.run(|| {
        let mut stream = TcpStream::connect_timeout(&to, Duration::from_secs(2))?;
        stream.set_read_timeout(Some(Duration::from_secs(5)))?;

        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        Ok(answer)
    })?
}

fn set<const N: usize>(names: [&str; N]) -> BTreeSet<String> {
    names.map(str::to_owned).into()
}
