//! Network namespaces of the local tasks, and their addresses on the gateway bridge.

use std::{
    collections::BTreeMap,
    net::Ipv4Addr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use ipnet::Ipv4Net;
use overlay_linux::netns::NetNs;
use swarm_state::TaskId;

use crate::dataplane::desired_state::GatewayBridge;

/// The network sandbox of a local task.
#[derive(Clone, Debug)]
pub(super) struct Sandbox {
    pub(super) netns: Arc<NetNs>,
    /// The task's address on the gateway bridge.
    pub(super) bridge_addr: Ipv4Addr,
}

/// The sandboxes of all local tasks.
#[derive(Debug)]
pub(super) struct Sandboxes {
    /// The gateway bridge's address with its network.
    pub(super) gateway: Ipv4Net,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    by_task: BTreeMap<TaskId, Sandbox>,
    /// Released addresses are used again as late as possible.
    last_addr: Option<Ipv4Addr>,
}

impl Inner {
    fn insert(&mut self, task: TaskId, sandbox: Sandbox) {
        self.last_addr = Some(sandbox.bridge_addr);
        self.by_task.insert(task, sandbox);
    }
}

impl Sandboxes {
    pub(super) fn new(gateway: Ipv4Net) -> Self {
        Self {
            gateway,
            inner: Mutex::default(),
        }
    }

    /// Adds a task with a free address; `None` if all are in use.
    pub(super) fn create(&self, task: TaskId, netns: Arc<NetNs>) -> Option<Sandbox> {
        let mut inner = self.lock();
        let used = inner
            .by_task
            .values()
            .map(|sandbox| sandbox.bridge_addr)
            .collect();
        let bridge_addr = GatewayBridge {
            address: self.gateway,
            ipv6: false,
        }
        .next_free(&used, inner.last_addr)?;
        let sandbox = Sandbox { netns, bridge_addr };
        inner.insert(task, sandbox.clone());
        Some(sandbox)
    }

    /// Adds a task that already has an address.
    pub(super) fn insert(&self, task: TaskId, sandbox: Sandbox) {
        self.lock().insert(task, sandbox);
    }

    pub(super) fn all(&self) -> BTreeMap<TaskId, Sandbox> {
        self.lock().by_task.clone()
    }

    pub(super) fn contains(&self, task: TaskId) -> bool {
        self.lock().by_task.contains_key(&task)
    }

    pub(super) fn remove(&self, task: TaskId) {
        self.lock().by_task.remove(&task);
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
