//! Calls of all kinds at once, many of them cancelled, while nodes change their roles and shut down.
//!
//! A call may fail, but it has to return. A deadlock can block all threads of a runtime, and its timers with them, so
//! the test's own thread watches for hangs.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    time::Duration,
};

use futures_util::FutureExt;
use overlay_lab::Lab;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use swarm_node::{AttachOptions, Error, ErrorKind, Id, Node, Role, store::outbox_prefix};
use test_harness::{scaled, wait_until, wait_until_stable};
use tokio::time::{sleep, timeout};

use super::{Machine, Sandbox, TIMEOUT};

#[test(slow, namespaces)]
fn concurrent_calls_return_while_nodes_change_their_roles_and_shut_down() {
    use Disturbance::{Restart, SwitchRole};
    stress(1, [SwitchRole(1), Restart(2), Restart(0), SwitchRole(1)]);
}

#[test(namespaces)]
#[ignore = "takes ten minutes; SEED selects other disturbances"]
fn concurrent_calls_return_during_a_hundred_disturbances() {
    let seed = std::env::var("SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut rng = StdRng::seed_from_u64(seed);
    let disturbances = (0..100).map(|_| match rng.random() {
        true => Disturbance::SwitchRole(rng.random_range(1..NODES)),
        false => Disturbance::Restart(rng.random_range(0..NODES)),
    });
    stress(seed, disturbances);
}

/// What happens to the node with this index. The first one is always a manager.
#[derive(Clone, Copy, Debug)]
enum Disturbance {
    SwitchRole(usize),
    Restart(usize),
}

struct Host {
    node: Node,
    id: Id,
    sandboxes: Vec<Sandbox>,
    machine: Machine,
}

/// A task that makes random calls until the round is over.
struct Client {
    name: String,
    node: Node,
    rng: StdRng,
    round: Arc<Round>,
}

#[derive(Default)]
struct Round {
    is_over: AtomicBool,
    /// The latest call of each client that has not ended.
    clients: Mutex<BTreeMap<String, &'static str>>,
    successful_calls: Mutex<BTreeSet<&'static str>>,
    /// The latest error of each kind of call.
    errors: Mutex<BTreeMap<&'static str, String>>,
}

fn stress(seed: u64, disturbances: impl IntoIterator<Item = Disturbance>) {
    let mut lab = Lab::new().unwrap();
    let mut hosts: Vec<Host> = Vec::new();
    for number in (1..).take(NODES) {
        let manager = hosts.first().map(|first| &first.node);
        hosts.push(Host::new(&mut lab, number, manager));
    }

    let mut rng = StdRng::seed_from_u64(seed);
    for disturbance in disturbances {
        println!("{disturbance:?}");
        let round = Arc::new(Round::default());
        for host in &hosts {
            host.start_clients(&round, &mut rng);
        }

        round.wait_until_busy();
        match disturbance {
            Disturbance::SwitchRole(index) => switch_role(&hosts[0], &hosts[index]),
            Disturbance::Restart(index) => hosts[index].restart(),
        }
        round.end();
    }

    assert_everything_works(&hosts);
    for host in &hosts {
        host.call("shutdown", async |node| node.shutdown().await);
    }
}

fn switch_role(manager: &Host, host: &Host) {
    let role = match host.node.status().role {
        Some(Role::Manager) => Role::Worker,
        _ => Role::Manager,
    };

    let id = host.id;
    manager.call_until_ok("set_role", move |node| async move {
        node.cluster().set_role(id, role).await
    });
    wait_until("the node has its new role", TIMEOUT, || {
        host.node.status().role == Some(role)
    });
}

/// Every workload can attach, has an address of its own and can drain, and every node's write reaches the manager's watch.
fn assert_everything_works(hosts: &[Host]) {
    let mut addresses = BTreeSet::new();
    for host in hosts {
        for sandbox in &host.sandboxes {
            let options = sandbox.options.clone();
            let attached = host.call_until_ok("attach", move |node| {
                let options = options.clone();
                async move { node.attach(options).await }
            });
            assert!(addresses.insert(attached.addresses[0]), "{addresses:?}");

            let drained = host.call("drain", async move |_| {
                attached.set_ready(true).await?;
                attached.drain(Duration::MAX).await
            });
            drained.unwrap();
        }

        let key = format!("{}last", outbox_prefix(host.id));
        let mut watch = hosts[0].node.store().watch(&key);
        host.call_until_ok("put", move |node| {
            let key = key.clone();
            async move { node.store().put(key, "word").await }
        });
        hosts[0].call("watch", async move |_| {
            while watch.entries().next().is_none() {
                watch.next().await.unwrap();
            }
        });
    }
}

impl Host {
    fn new(lab: &mut Lab, number: u8, manager: Option<&Node>) -> Self {
        let machine = Machine::new(lab, number);
        let node = match manager {
            Some(manager) => machine.join(manager, Role::Worker),
            None => machine.manager(),
        };
        let sandboxes = ["a", "b"].map(|letter| machine.sandbox(&format!("{letter}{number}")));

        Self {
            id: node.status().id.unwrap(),
            node,
            sandboxes: sandboxes.into(),
            machine,
        }
    }

    fn start_clients(&self, round: &Arc<Round>, rng: &mut StdRng) {
        let mut client = |job: &str| {
            let name = format!("{job} on {}", self.machine.host.name());
            round
                .clients
                .lock()
                .unwrap()
                .insert(name.clone(), "nothing");
            Client {
                name,
                node: self.node.clone(),
                rng: StdRng::seed_from_u64(rng.random()),
                round: Arc::clone(round),
            }
        };
        let tokio = self.machine.program.tokio();

        // Two clients compete for each workload.
        for copy in 0..2 {
            for sandbox in &self.sandboxes {
                let options = sandbox.options.clone();
                tokio.spawn(client(&format!("{} {copy}", options.name)).use_workload(options));
            }
            tokio.spawn(client(&format!("store {copy}")).use_store(outbox_prefix(self.id)));
        }
        tokio.spawn(client("observer").observe());
    }

    /// The clients keep calling the node that has been shut down.
    fn restart(&mut self) {
        self.call("shutdown", async |node| node.shutdown().await);
        let builder = self.machine.builder();
        self.node = self.call("start", async |_| builder.start().await).unwrap();
    }

    fn call<T, F>(&self, name: &str, call: impl FnOnce(Node) -> F) -> T
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let (sender, result) = mpsc::channel();
        let call = call(self.node.clone()).map(move |output| sender.send(output));
        self.machine.program.tokio().spawn(call);

        let host = self.machine.host.name();
        let result = result.recv_timeout(scaled(TIMEOUT));
        result.unwrap_or_else(|error| panic!("{name} on {host} has not returned: {error}"))
    }

    /// Repeats a call that fails because the cluster is still recovering from the last disturbance.
    fn call_until_ok<T, F>(&self, name: &str, call: impl Fn(Node) -> F) -> T
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let mut output = None;
        wait_until(&format!("{name} succeeds"), TIMEOUT, || {
            let result = self.call(name, &call);
            output = result.inspect_err(|error| println!("{name}: {error}")).ok();
            output.is_some()
        });
        output.unwrap()
    }
}

impl Client {
    async fn use_workload(mut self, options: AttachOptions) {
        let node = self.node.clone();
        let options = options.member_of("web");
        while self.continues().await {
            // A call with other options replaces the attachment.
            let wanted = match self.rng.random_ratio(1, 4) {
                true => options.clone().alias(format!("{}-alias", options.name)),
                false => options.clone(),
            };
            let Some(attachment) = self.call("attach", node.attach(wanted)).await else {
                continue;
            };

            self.call("set_ready", attachment.set_ready(true)).await;
            match self.rng.random_range(0..3) {
                0 => self.call("check", attachment.check()).await,
                1 => self.call("drain", attachment.drain(DRAIN_TIMEOUT)).await,
                _ => self.call("detach", attachment.detach()).await,
            };
        }
    }

    async fn use_store(mut self, prefix: String) {
        let store = self.node.store();
        let mut watch = store.watch(&prefix);
        while self.continues().await {
            let key = format!("{prefix}{}", self.rng.random_range(0..4));
            self.call("put", store.put(&key, "value")).await;
            self.call("get", store.get(&key)).await;
            self.call("cached", async { store.cached(&prefix) }).await;
            self.call("watch", async { watch.next().now_or_never().transpose() })
                .await;
            self.call("delete", store.delete(&key)).await;
        }
    }

    async fn observe(mut self) {
        let node = self.node.clone();
        let mut events = node.events();
        while self.continues().await {
            let look = async {
                while let Some(Some(_)) = events.next().now_or_never() {}
                Ok((
                    node.status(),
                    node.attachments(),
                    node.findings(),
                    node.leadership().now_or_never(),
                ))
            };
            self.call("look", look).await;
            self.call("services", node.services()).await;
            self.call("prove_progress", node.prove_progress().map(Ok))
                .await;
        }
    }

    async fn continues(&mut self) -> bool {
        sleep(self.random_time()).await;
        let is_over = self.round.is_over.load(Ordering::Relaxed);
        if is_over {
            self.round.clients.lock().unwrap().remove(&self.name);
        }
        !is_over
    }

    /// Cancels one call in three at a random moment. Returns `None` then, and if the call fails.
    async fn call<T>(
        &mut self,
        name: &'static str,
        call: impl Future<Output = Result<T, Error>>,
    ) -> Option<T> {
        self.round
            .clients
            .lock()
            .unwrap()
            .insert(self.name.clone(), name);

        let result = if self.rng.random_ratio(1, 3) {
            timeout(self.random_time(), call).await.ok()?
        } else {
            call.await
        };
        match &result {
            Ok(_) => drop(self.round.successful_calls.lock().unwrap().insert(name)),
            Err(error) => {
                assert_ne!(error.kind(), ErrorKind::Internal, "{name}: {error}");
                let mut errors = self.round.errors.lock().unwrap();
                errors.insert(name, error.to_string());
            }
        }
        result.ok()
    }

    fn random_time(&mut self) -> Duration {
        Duration::from_micros(self.rng.random_range(0..40_000))
    }
}

impl Round {
    /// Does not wait for a `drain`, which only succeeds if it is faster than the competing client.
    fn wait_until_busy(&self) {
        wait_until_stable("the clients make all kinds of changes", TIMEOUT, 1, || {
            let successful = self.successful_calls.lock().unwrap();
            let mut missing = vec!["attach", "detach", "put", "delete"];
            missing.retain(|call| !successful.contains(call));
            if missing.is_empty() {
                return Ok(());
            }

            let errors = self.errors.lock().unwrap();
            let clients = self.clients.lock().unwrap();
            Err(format!(
                "no success of {missing:?}; errors: {errors:#?}; clients: {clients:#?}"
            ))
        });
    }

    fn end(&self) {
        self.is_over.store(true, Ordering::Relaxed);

        let clients = self.clients.lock().unwrap().clone();
        for (client, call) in clients {
            wait_until(&format!("{client} ends; it was in {call}"), TIMEOUT, || {
                !self.clients.lock().unwrap().contains_key(&client)
            });
        }
    }
}

const NODES: usize = 3;
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
