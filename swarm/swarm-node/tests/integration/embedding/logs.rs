//! What an ordinary subscriber sees of three nodes that share a process and a hostname.

use std::{fs, sync::Arc};

use base64::{Engine, engine::general_purpose::STANDARD_NO_PAD};
use overlay_lab::Lab;
use serde_json::json;
use swarm_node::{
    ClusterOptions, LeaveOptions, NetworkOptions, Node, Role, store::outbox_prefix,
    unstable::security,
};
use swarm_state::{
    Operation, SecretId, ServiceId,
    spec::{RegistryAuth, ServiceSpec},
};
use tempfile::NamedTempFile;
use test_harness::wait_for;
use tracing::Instrument;
use tracing_subscriber::{filter::Targets, fmt, prelude::*};

use super::{Machine, TIMEOUT};
use crate::{cluster::unique, specs::script_service};

#[test(namespaces)]
fn every_event_names_its_node_at_the_info_level() {
    Trio::start("info").finish();
}

#[test(namespaces)]
fn every_event_names_its_node_if_only_lower_crates_are_verbose() {
    let log = Trio::start("error,overlay=debug").finish();
    for target in ["raft", "gossip", "dataplane", "linux"] {
        assert!(log.contains(&format!(" overlay_{target}::")), "{target}");
    }
}

#[test(namespaces)]
fn a_join_an_attach_and_a_write_can_be_followed_from_the_call_to_the_other_nodes() {
    let trio = Trio::start("debug");

    // The worker has joined through the follower.
    let worker = field(
        &trio.find(WORKER, &["call{name=\"join\"", "received a certificate"]),
        "node",
    );
    trio.find(FOLLOWER, &["issued a certificate", &worker]);
    trio.follow_forward(&trio.index_of_creation(&worker));
    trio.find(LEADER, &["member is up", &worker]);

    let sandboxes = [FOLLOWER, WORKER].map(|node| {
        let sandbox = trio.machines[node].sandbox(&format!("web{node}"));
        trio.machines[node]
            .run(trio.nodes[node].attach(sandbox.options.clone()))
            .unwrap();
        sandbox
    });
    let attachment = field(
        &trio.find(WORKER, &["call{name=\"attach\"", "waiting for an address"]),
        "id",
    );
    trio.find(
        LEADER,
        &[
            &worker,
            "the command was committed",
            &trio.index_of_creation(&attachment),
        ],
    );
    trio.find(FOLLOWER, &["an endpoint has changed", &attachment]);

    trio.put(FOLLOWER, "greeting", "hello");
    let call = "call{name=\"store.commit\"";
    let index = pair(
        &trio.find(FOLLOWER, &[call, "the command was committed"]),
        "index",
    );
    let revision = pair(
        &trio.find(FOLLOWER, &[call, "wrote to the store"]),
        "revision",
    );
    trio.follow_forward(&index);
    trio.find(LEADER, &["the store has changed", &index, &revision]);
    trio.find(WORKER, &["updating the copy of the store", &revision]);

    let store = trio.nodes[WORKER].store();
    let reads = futures_util::future::try_join_all((0..200).map(|_| store.get("greeting")));
    trio.machines[WORKER].run(reads).unwrap();

    drop(sandboxes);
    let log = trio.finish();
    assert_calls_end(&log);

    let round_trips = log
        .matches("asking the leader request=\"sync_store\"")
        .count();
    assert!(
        (1..100).contains(&round_trips),
        "concurrent reads took {round_trips} round trips"
    );
}

#[test(namespaces)]
fn no_secret_is_logged_even_at_the_trace_level() {
    let trio = Trio::start("trace");
    let own_key = outbox_prefix(trio.nodes[WORKER].status().id.unwrap()) + "key";
    trio.put(WORKER, &own_key, CANARY);
    trio.put(FOLLOWER, "shared", CANARY);
    trio.run_service_with_secrets();

    let mut secrets = vec![CANARY.into()];
    for machine in &trio.machines {
        let identity = security::store::load(&machine.data_dir().join("certificates"));
        secrets.extend(private_key(identity.unwrap().unwrap().key_pem()));
    }
    trio.enable_autolock();
    secrets.extend(trio.keys());

    trio.find(WORKER, &["sending a message", "kind=\"issue_certificate\""]);
    trio.find(WORKER, &["received a message", "kind=\"assignment\""]);
    trio.find(LEADER, &["TRACE", " raft: "]);

    // A message that is printed as bytes may itself contain the secret in an encoded form.
    let log = trio.finish().replace(", ", ",");
    for form in secrets
        .iter()
        .flat_map(|secret| forms(secret))
        .flat_map(|form| forms(form.as_bytes()))
    {
        assert!(
            !log.contains(&form),
            "{:?}",
            log.lines().find(|line| line.contains(&form))
        );
    }
}

struct Trio {
    nodes: [Node; 3],
    machines: [Machine; 3],
    log: NamedTempFile,
    _lab: Lab,
}

impl Trio {
    fn start(filter: &str) -> Self {
        let mut lab = Lab::new().unwrap();
        let machines = [1, 2, 3].map(|number| Machine::new(&mut lab, number));

        let log = NamedTempFile::new().unwrap();
        let layer = fmt::layer()
            .with_ansi(false)
            .with_writer(Arc::new(log.reopen().unwrap()));
        tracing_subscriber::registry()
            .with(layer)
            .with(filter.parse::<Targets>().unwrap())
            .init();

        let nodes = machines.each_ref().map(|machine| {
            let builder = machine
                .builder()
                .hostname("same")
                .runtime(machine.program.task_runtime());
            machine.run(builder.start()).unwrap()
        });

        machines[LEADER]
            .run(async {
                nodes[LEADER].init(ClusterOptions::default()).await?;
                nodes[LEADER]
                    .ensure_network(NetworkOptions::new("app").encrypted())
                    .await
            })
            .unwrap();
        for (node, inviter, role) in [
            (FOLLOWER, LEADER, Role::Manager),
            (WORKER, FOLLOWER, Role::Worker),
        ] {
            machines[node]
                .run(async {
                    nodes[node]
                        .join(&nodes[inviter].cluster().ticket(role).await?)
                        .await
                })
                .unwrap();
        }

        let trio = Self {
            nodes,
            machines,
            log,
            _lab: lab,
        };
        trio.find(WORKER, &["member is up"]);
        trio
    }

    fn put(&self, node: usize, key: &str, value: &str) {
        self.machines[node]
            .run(self.nodes[node].store().put(key, value))
            .unwrap();
    }

    fn propose(&self, operation: Operation) {
        let raw = self.nodes[FOLLOWER].raw();
        self.machines[FOLLOWER]
            .run(raw.propose(operation).instrument(raw.config().span()))
            .unwrap();
    }

    fn run_service_with_secrets(&self) {
        let id = SecretId::from_random(unique());
        let secret = json!({"Name": "password", "Data": STANDARD_NO_PAD.encode(CANARY)});
        self.propose(Operation::CreateSecret {
            id,
            spec: serde_json::from_value(secret).unwrap(),
        });

        let file = json!({"Name": "password", "UID": "0", "GID": "0", "Mode": 0o400});
        let container = json!({
            "Args": ["-c", "sleep 1000"],
            "Env": [format!("PASSWORD={CANARY}")],
            "Secrets": [{"SecretID": id, "File": file}],
        });
        let mut spec = script_service("db", container);
        spec["Mode"] = json!({"Global": {}});
        let mut spec: Box<ServiceSpec> = serde_json::from_value(spec).unwrap();
        spec.registry_auth = Some(RegistryAuth(CANARY.to_owned()));
        self.propose(Operation::CreateService {
            id: ServiceId::from_random(unique()),
            spec,
        });
        self.find(WORKER, &["task state changed", "Running"]);
    }

    fn enable_autolock(&self) {
        let cluster = self.nodes[LEADER]
            .raw()
            .read(|state| state.cluster().cloned());
        let mut cluster = cluster.unwrap().unwrap();
        cluster.spec.encryption_config.auto_lock_managers = true;
        self.propose(Operation::UpdateCluster {
            version: cluster.meta.version,
            spec: Box::new(cluster.spec),
            tokens: None,
        });
        self.find(FOLLOWER, &["locked=true"]);
    }

    /// The secrets that the cluster has generated.
    fn keys(&self) -> Vec<Vec<u8>> {
        let keys = self.nodes[FOLLOWER].raw().read(|state| {
            let cluster = state.cluster().unwrap();
            let mut keys = private_key(&cluster.root_ca.key);
            keys.push(cluster.unlock_key.clone().unwrap().0);
            keys.extend(cluster.gossip_keys.iter().map(|key| key.0.to_vec()));
            for token in [&cluster.tokens.worker, &cluster.tokens.manager] {
                keys.push(token.rsplit('-').next().unwrap().into());
            }

            let network = state.attachable_network("app").unwrap();
            let keyring = &network.keys.as_ref().unwrap().keyring;
            keys.extend(keyring.keys.values().map(|key| key.0.clone()));
            keys
        });
        keys.unwrap()
    }

    /// Returns the index at which both managers have created an object.
    fn index_of_creation(&self, id: &str) -> String {
        let index = pair(&self.find(LEADER, &[id, "event=Created"]), "index");
        self.find(FOLLOWER, &[id, "event=Created", &index]);
        index
    }

    fn follow_forward(&self, index: &str) {
        let committed = self.find(FOLLOWER, &["a proposal was committed", index]);
        let number = pair(&committed, "number");
        let peer = format!("peer={}", field(&committed, "member"));
        self.find(FOLLOWER, &["forwarding a proposal", &number]);
        self.find(LEADER, &["accepted a proposal", &peer, &number]);
    }

    /// Waits for an event of a node that contains all parts.
    fn find(&self, node: usize, parts: &[&str]) -> String {
        let span = self.span(node);
        wait_for(&format!("node {node} logs {parts:?}"), TIMEOUT, || {
            let log = self.text().replace('\n', " \n");
            log.lines()
                .find(|line| line.contains(&span) && parts.iter().all(|part| line.contains(part)))
                .map(str::to_owned)
        })
    }

    /// Stops the nodes, checks that each event belongs to exactly one of them, and returns the log.
    fn finish(self) -> String {
        self.machines[WORKER]
            .run(self.nodes[WORKER].leave(LeaveOptions::default()))
            .unwrap();
        for node in [WORKER, FOLLOWER, LEADER] {
            self.machines[node].run(self.nodes[node].shutdown());
        }

        let log = self.text();
        let spans = [LEADER, FOLLOWER, WORKER].map(|node| self.span(node));
        for line in log.lines() {
            assert_eq!(
                spans.iter().filter(|span| line.contains(*span)).count(),
                1,
                "{line}"
            );
        }
        log
    }

    fn span(&self, node: usize) -> String {
        format!(
            " node{{hostname=\"same\" dir={}}}",
            self.machines[node].data_dir().display()
        )
    }

    /// Leaves out a line that is still being written.
    fn text(&self) -> String {
        let mut text = fs::read_to_string(&self.log).unwrap();
        text.truncate(text.rfind('\n').map_or(0, |end| end + 1));
        text
    }
}

/// Checks that nothing that a call has started goes on logging in its name.
fn assert_calls_end(log: &str) {
    let mut ended = Vec::new();
    for line in log.lines() {
        let Some((_, rest)) = line.split_once(":call{") else {
            continue;
        };
        let (call, _) = rest.split_once('}').unwrap();
        assert!(!ended.contains(&call), "{line}");
        if line.ends_with("call succeeded") {
            ended.push(call);
        }
    }
    assert!(!ended.is_empty());
}

fn field(line: &str, name: &str) -> String {
    let (_, rest) = line.rsplit_once(&format!(" {name}=")).unwrap();
    rest.split(' ').next().unwrap().to_owned()
}

/// A field as it appears in other lines.
fn pair(line: &str, name: &str) -> String {
    format!(" {name}={} ", field(line, name))
}

/// The line of a PKCS #8 file that has most of the private key, as text and as bytes.
fn private_key(pem: &str) -> Vec<Vec<u8>> {
    let line = pem.lines().nth(2).unwrap();
    vec![line.into(), STANDARD_NO_PAD.decode(line).unwrap()]
}

/// Plain, hex, decimal, and base64 at each of its three alignments.
fn forms(secret: &[u8]) -> Vec<String> {
    let decimal: Vec<_> = secret.iter().map(u8::to_string).collect();
    let hex: Vec<_> = secret.iter().map(|byte| format!("{byte:02x}")).collect();
    let mut forms = vec![
        secret.escape_ascii().to_string(),
        hex.concat(),
        decimal.join(","),
    ];
    for start in 0..3 {
        let (groups, _) = secret[start..].as_chunks::<3>();
        forms.push(STANDARD_NO_PAD.encode(groups.as_flattened()));
    }
    forms
}

const LEADER: usize = 0;
const FOLLOWER: usize = 1;
const WORKER: usize = 2;
const CANARY: &str = "correct-horse-battery";
