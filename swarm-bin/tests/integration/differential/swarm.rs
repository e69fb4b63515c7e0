//! One side of the comparison: a swarm of one node, and the ways in which programs observe it.

use std::time::Duration;

use serde_json::Value;
use test_harness::wait_until;

use super::Suite;
use super::observations::{Observations, Placeholders};
use super::scenarios::Scenario;
use crate::machine::{Machine, Site, engine_api_version};

/// Each swarm has its own site, so both have the same host name and address.
pub struct Swarm {
    pub machine: Machine,
    /// A machine in the same LAN that is not in the swarm.
    pub outside: Machine,
    socket: &'static str,
    pub placeholders: Placeholders,
}

/// A service of the scenario.
pub struct Service {
    pub name: String,
    pub number: usize,
    pub scenario: Scenario,
}

impl Swarm {
    /// The swarm mode of dockerd.
    pub fn of_docker(suite: Suite) -> Self {
        Self::create(start_machines(suite), "/run/docker.sock")
    }

    /// Our daemon, with the same dockerd as its engine.
    pub fn of_ours(suite: Suite) -> Self {
        let [machine, outside] = start_machines(suite);
        machine.start_daemon();
        Self::create([machine, outside], "/run/swarm-bin.sock")
    }

    fn create([machine, outside]: [Machine; 2], socket: &'static str) -> Self {
        let swarm = Self {
            machine,
            outside,
            socket,
            placeholders: Placeholders::default(),
        };
        swarm.sh("docker swarm init --advertise-addr eth1");
        swarm
            .machine
            .write("/root/probe.sh", include_str!("probe.sh"));
        swarm.sh(include_str!("setup.sh"));
        swarm.sh(&format!("{CREATE} --name {PEER} --network front probe"));
        swarm
    }

    pub fn create_service(&self, service: &Service) {
        let Service { name, number, .. } = service;
        let options = &service.scenario.0;
        self.sh(&format!(
            "NAME={name} NUMBER={number}; {CREATE} --name {name} {options} probe"
        ));
    }

    pub fn start_update(&self, service: &Service) {
        let name = &service.name;
        self.sh(&format!(
            "docker service update -d --no-resolve-image --env-add UPDATED=yes {name}"
        ));
    }

    /// Lets the tasks of a service exit, and waits until the swarm has noticed.
    pub fn end_tasks(&self, service: &Service) {
        let name = &service.name;
        for task in self.tasks(name) {
            self.sh(&format!("docker exec -d {} kill 1", container_id(&task)));
        }
        wait_until(&format!("the tasks of {name} end"), TIMEOUT, || {
            let tasks = self.tasks(name);
            tasks
                .iter()
                .all(|task| task["Status"]["State"] != "running")
        });
    }

    pub fn wait_for_update(&self, service: &Service) {
        let name = &service.name;
        let what = format!("{name} is updated at {}", self.socket);
        wait_until(&what, TIMEOUT, || {
            self.get(&format!("/services/{name}"))["UpdateStatus"]["State"] == "completed"
        });
    }

    /// Waits until each task of a service runs the probe, has failed, or cannot be scheduled.
    pub fn wait_for_tasks(&self, name: &str) {
        let mode = &self.get(&format!("/services/{name}"))["Spec"]["Mode"];
        let replicas = mode["Replicated"]["Replicas"].as_u64().unwrap_or(1);

        let what = format!("the tasks of {name} settle at {}", self.socket);
        wait_until(&what, TIMEOUT, || {
            let tasks = self.tasks(name);
            tasks.len() as u64 >= replicas && tasks.iter().all(|task| self.has_settled(task))
        });
    }

    fn has_settled(&self, task: &Value) -> bool {
        match text(&task["Status"]["State"]) {
            // After an update, the old task runs for a while, and could end during an observation.
            "running" if task["DesiredState"] == "shutdown" => false,
            "running" => self.exec(task, "test -e /dev/shm/started").is_some(),
            "pending" => task["Status"]["Err"].is_string(),
            "failed" | "rejected" | "shutdown" => true,
            _ => false,
        }
    }

    /// Observes a service through the API, from inside its first task, and from the peer.
    pub fn observe_service(&mut self, name: &str) -> Observations {
        let peer = self.describe_service(PEER).1.remove(0);
        let (service, tasks) = self.describe_service(name);

        let mut seen = Observations::default();
        seen.add_json("service", &service);
        for task in &tasks {
            // A task contains copies of its networks, which `observe_swarm` compares.
            let mut task = task.clone();
            for attachment in task["NetworksAttachments"]
                .as_array_mut()
                .into_iter()
                .flatten()
            {
                attachment["Network"] = attachment["Network"]["Spec"]["Name"].take();
            }
            seen.add_json("task", &task);
        }

        if let Some(task) = tasks
            .iter()
            .find(|task| task["Status"]["State"] == "running")
        {
            self.observe_container(container_id(task), &mut seen);
            self.observe_dns(name, task, &peer, &mut seen);

            let logs = self.run(&format!("docker service logs --raw {name} 2> /run/stderr"));
            seen.add("logs.stdout", &sorted_lines(&logs.unwrap_or_default()));
            let errors = self.run("cat /run/stderr").unwrap();
            seen.add("logs.stderr", &sorted_lines(&errors));
        }
        seen.normalized(&self.placeholders)
    }

    pub fn observe_container(&self, id: &str, seen: &mut Observations) {
        let inside = self.run(&format!("docker exec {id} /probe inside"));
        seen.add_lines("", &inside.unwrap_or_default());

        // Whether a health check is running at this moment is a matter of chance.
        let mut container = self.get(&format!("/containers/{id}/json"));
        container["ExecIDs"] = Value::Null;
        seen.add_json("container", &container);

        // The status has the form "Up 3 seconds (healthy)".
        let mut entry = self.list("/containers/json", "id", id).remove(0);
        let health = text(&entry["Status"]).split_once('(').map(|parts| parts.1);
        entry["Status"] = health.unwrap_or_default().into();
        seen.add_json("ps", &entry);
    }

    fn observe_dns(&self, service: &str, task: &Value, peer: &Value, seen: &mut Observations) {
        let hostname = self.exec(task, "hostname").unwrap_or_default();
        let hostname = hostname.trim();
        let slot = task["Slot"].as_u64().filter(|slot| *slot > 0);
        let slot = slot.map_or(text(&task["NodeID"]).to_owned(), |slot| slot.to_string());
        let container = self.get(&format!("/containers/{}/json", container_id(task)));

        let mut queries = format!(
            "peer={PEER}. outside=outside.example. unknown=unknown. slot={slot}.{service}. \
             upper-case={}. aaaa=aaaa:{service}. mx=mx:{service}. srv=srv:{service}.",
            service.to_uppercase()
        );
        for (key, name) in [
            ("service", service),
            ("tasks", &format!("tasks.{service}")),
            ("alias", &format!("{service}-alias")),
            ("tasks-of-alias", &format!("tasks.{service}-alias")),
            ("hostname", hostname),
            ("container-name", text(&container["Name"]).trim_matches('/')),
            ("container-id", &container_id(task)[..12]),
        ] {
            queries += &format!(" {key}={name}. {key}.front={name}.front. {key}.back={name}.back.");
        }
        for (network, address) in addresses(task) {
            let address = text(address).split('/').next().unwrap();
            let reversed = address.rsplit('.').collect::<Vec<_>>().join(".");
            queries += &format!(" reverse.{network}=ptr:{reversed}.in-addr.arpa.");
        }

        for (prefix, asker) in [("dns.own.", task), ("dns.peer.", peer)] {
            let answers = self.exec(asker, &format!("/probe dns {queries}"));
            seen.add_lines(prefix, &answers.unwrap_or_default());
        }
    }

    /// Observes the objects that services use.
    pub fn observe_swarm(&mut self) -> Observations {
        self.describe_service(PEER);

        let mut seen = Observations::default();
        for (key, path) in [
            ("node", "/nodes/node"),
            ("network", "/networks/front"),
            ("network", "/networks/back"),
            ("network", "/networks/internal"),
            ("network", "/networks/ingress"),
            ("secret", "/secrets/key"),
            ("config", "/configs/template"),
        ] {
            let mut object = self.get(path);
            if let Some(containers) = object["Containers"].as_object() {
                object["Containers"] = containers.values().cloned().collect();
            }
            seen.add_json(key, &object);
        }
        for container in self.get("/containers/json").as_array().unwrap() {
            seen.add_json("running-containers", &container["Names"]);
        }
        seen.normalized(&self.placeholders)
    }

    pub fn record_events(&self) {
        let socket = self.socket;
        self.machine.start(
            "events",
            &format!(
                "curl -sSN -o /run/events --unix-socket {socket} {}",
                url("/events")
            ),
        );
        self.flush_events("start");
    }

    /// Removes services, and waits until their containers are gone.
    pub fn remove_services(&self, services: &[Service]) {
        let names: Vec<&str> = services
            .iter()
            .map(|service| service.name.as_str())
            .collect();
        self.sh(&format!("docker service rm {}", names.join(" ")));

        self.machine.eventually_within(
            TIMEOUT,
            &self.with_client(&format!(
                "names=$(docker ps -a --format '{{{{.Names}}}}'); sleep 0.3; ! echo \"$names\" | grep -E '{}'",
                names.join("|")
            )),
        );
        self.flush_events(names[0]);
    }

    /// Waits until the recording has caught up, by causing an event and looking for it.
    fn flush_events(&self, marker: &str) {
        // Only a new volume is sure to cause an event, and the recording may have missed the first one.
        self.machine.eventually(&self.with_client(&format!(
            "docker volume create marker-{marker}; docker volume rm marker-{marker}
             grep -q marker-{marker} /run/events"
        )));
    }

    /// Observes the events of a removed service and of its containers, and the volumes that are left.
    pub fn observe_removed(&mut self, name: &str) -> Observations {
        let recording = self.run("cat /run/events").unwrap();
        let events = recording.lines().flat_map(serde_json::from_str::<Value>);
        let events: Vec<Value> = events.collect();

        let mut seen = Observations::default();
        let mut containers = Vec::new();
        for event in &events {
            let actor = &event["Actor"];
            let attributes = &actor["Attributes"];
            if attributes["com.docker.swarm.service.name"] == name {
                containers.push(&actor["ID"]);
                self.placeholders
                    .add_id(&actor["ID"], &format!("{name}:container"));
            } else if attributes["name"] != name && !containers.contains(&&attributes["container"])
            {
                continue;
            }

            // The commands of `exec` are those of this test, and a health check may be cut short.
            let (kind, action) = (text(&event["Type"]), text(&event["Action"]));
            if !action.starts_with("exec_") {
                let key = format!("event.{kind}.{}", action.replace(": ", "."));
                seen.add_json(&key, event);
            }
        }

        for volume in self.get("/volumes")["Volumes"].as_array().unwrap() {
            let id = text(&volume["Name"]);
            let is_mounted = |event: &Value| {
                let actor = &event["Actor"];
                actor["ID"] == id && containers.contains(&&actor["Attributes"]["container"])
            };
            if events.iter().any(is_mounted) {
                let kind = if id.starts_with(name) {
                    "named"
                } else {
                    "anonymous"
                };
                seen.add_json(&format!("volume.{kind}"), volume);
            }
        }
        seen.normalized(&self.placeholders)
    }

    /// Returns a service and its tasks by slot, and gives their IDs and addresses placeholders.
    fn describe_service(&mut self, name: &str) -> (Value, Vec<Value>) {
        let service = self.get(&format!("/services/{name}"));
        let networks = self.get("/networks");
        let mut tasks = self.tasks(name);
        tasks.sort_by_key(|task| task["Slot"].as_u64());

        let placeholders = &mut self.placeholders;
        placeholders.add_id(&service["ID"], name);
        for network in networks.as_array().unwrap() {
            let network_name = text(&network["Name"]);
            placeholders.add_id(&network["Id"], network_name);

            let vips = service["Endpoint"]["VirtualIPs"].as_array();
            for vip in vips.into_iter().flatten() {
                if vip["NetworkID"] == network["Id"] {
                    placeholders.add_address(&vip["Addr"], &format!("{name}@{network_name}"));
                }
            }
        }

        for task in &tasks {
            let slot = format!("{name}.{}", task["Slot"].as_u64().unwrap_or_default());
            placeholders.add_id(&task["NodeID"], "node");
            placeholders.add_id(&task["ID"], &format!("{slot}:task"));
            placeholders.add_id(&container_id(task).into(), &format!("{slot}:container"));
            for (network, address) in addresses(task) {
                placeholders.add_address(address, &format!("{slot}@{network}"));
            }
        }
        (service, tasks)
    }

    /// The IDs of the running containers of a service.
    pub fn containers(&self, service: &str) -> Vec<String> {
        self.tasks(service)
            .iter()
            .filter(|task| task["Status"]["State"] == "running")
            .map(|task| container_id(task).to_owned())
            .collect()
    }

    fn tasks(&self, service: &str) -> Vec<Value> {
        self.list("/tasks", "service", service)
    }

    fn list(&self, path: &str, filter: &str, value: &str) -> Vec<Value> {
        let filters = format!("%7B%22{filter}%22:%7B%22{value}%22:true%7D%7D");
        serde_json::from_value(self.get(&format!("{path}?filters={filters}"))).unwrap()
    }

    pub fn get(&self, path: &str) -> Value {
        let request = format!("curl -sS --unix-socket {} '{}'", self.socket, url(path));
        serde_json::from_str(&self.machine.run(&request).expect_success()).unwrap()
    }

    fn exec(&self, task: &Value, command: &str) -> Option<String> {
        self.run(&format!("docker exec {} {command}", container_id(task)))
    }

    /// Returns the output of a script, if it succeeds.
    pub fn run(&self, script: &str) -> Option<String> {
        let output = self.machine.run(&self.with_client(script));
        output.succeeded.then_some(output.stdout)
    }

    pub fn sh(&self, script: &str) {
        self.machine.run(&self.with_client(script)).expect_success();
    }

    pub fn with_client(&self, script: &str) -> String {
        let socket = self.socket;
        let version = engine_api_version();
        format!("export DOCKER_HOST=unix://{socket} DOCKER_API_VERSION={version}\n{script}")
    }
}

/// A machine with dockerd, the newest `docker` command and two DNS servers outside the swarm, and a
/// bare machine beside it.
fn start_machines(suite: Suite) -> [Machine; 2] {
    let site = Site::new();
    let machine = site.add_machine("node", &["clients", "docker"]);
    let outside = site.add_machine("outside", &[]);
    for machine in [&machine, &outside] {
        machine.write("/root/application.py", include_str!("application.py"));
    }

    machine.write("/root/upstream.py", include_str!("upstream.py"));
    machine.sh("printf 'search host.example\\noptions attempts:3\\n' >> /etc/resolv.conf");
    for address in ["192.168.99.253", "192.168.99.254"] {
        machine.sh(&format!("ip address add {address}/32 dev lo"));
        machine.start(address, &format!("python3 upstream.py {address}"));
        machine.eventually(&format!(
            "timeout 2 busybox nslookup -type=a outside.example. {address}"
        ));
    }

    // dockerd would give its own containerd only 15 s to start, which is too little in an emulated machine.
    if suite == Suite::Ipvs {
        machine.write("/root/containerd.toml", CONTAINERD_CONFIG);
        machine.start("containerd", "containerd --config containerd.toml");
        machine.eventually("test -S /run/containerd/containerd.sock");
    }

    machine.start_engine();
    [machine, outside]
}

/// The addresses of a task, each with the name of its network.
fn addresses(task: &Value) -> impl Iterator<Item = (&str, &Value)> {
    task["NetworksAttachments"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|attachment| {
            (
                text(&attachment["Network"]["Spec"]["Name"]),
                &attachment["Addresses"][0],
            )
        })
        .filter(|(_, address)| address.is_string())
}

fn container_id(task: &Value) -> &str {
    text(&task["Status"]["ContainerStatus"]["ContainerID"])
}

pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn url(path: &str) -> String {
    format!("http://swarm/v{}{path}", engine_api_version())
}

fn sorted_lines(text: &str) -> String {
    let mut lines: Vec<&str> = text.lines().collect();
    lines.sort_unstable();
    lines.join(", ")
}

/// A service that resolves the names of the others. It is only in the network `front`.
pub const PEER: &str = "peer";

pub const CREATE: &str = "docker service create --detach --no-resolve-image";
const CONTAINERD_CONFIG: &str = "version = 2\ndisabled_plugins = ['io.containerd.grpc.v1.cri']\n";
const TIMEOUT: Duration = Duration::from_secs(180);
