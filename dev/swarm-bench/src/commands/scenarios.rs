//! The operations that are measured. Their scripts can use the variables and functions of `functions.sh`.

use serde_json::Value;

use crate::json::{items, number, text};

/// A state of the swarm, and the operations that are measured in it.
pub(super) struct Scenario {
    pub(super) name: &'static str,
    /// The usual size, which `--scales` multiplies.
    pub(super) size: u32,
    /// A script that starts with an empty swarm. Its service, containers and configs are removed afterwards.
    pub(super) setup: &'static str,
    pub(super) operations: &'static [Operation],
}

/// Something that a user does. The scripts `before` and `after` run in each round, and are not measured.
pub(super) struct Operation {
    pub(super) name: &'static str,
    pub(super) before: Option<&'static str>,
    pub(super) action: Action,
    pub(super) after: Option<&'static str>,
}

/// The measured part of an operation.
pub(super) enum Action {
    /// A script that fails if the response is wrong.
    Script(&'static str),
    /// A GET request to the manager, and a check of its response for the scenario's size.
    Get(&'static str, fn(&Value, u64) -> bool),
    /// A POST request with a JSON body, which is sent once for each item of the scenario's size.
    PostEach(&'static str, &'static str),
}

impl Operation {
    const fn new(name: &'static str, action: Action) -> Self {
        Self {
            name,
            before: None,
            action,
            after: None,
        }
    }

    const fn script(name: &'static str, script: &'static str) -> Self {
        Self::new(name, Action::Script(script))
    }

    const fn get(name: &'static str, path: &'static str, check: fn(&Value, u64) -> bool) -> Self {
        Self::new(name, Action::Get(path, check))
    }

    const fn before(mut self, script: &'static str) -> Self {
        self.before = Some(script);
        self
    }

    const fn after(mut self, script: &'static str) -> Self {
        self.after = Some(script);
        self
    }
}

pub(super) const SCENARIOS: &[Scenario] = &[LOGS, TASKS, CONTAINERS, CREATE, CONFIGS, FILES];

const LOGS: Scenario = Scenario {
    name: "logs",
    size: 5_000,
    setup: r#"
        seq $SIZE > /run/numbers
        line='GET /index.html 200 1234 Mozilla/5.0 (X11; Linux x86_64) request'
        create_service worker busybox:test sh -c "seq $SIZE | sed 's|^|$line |'; exec sleep 1000000"
        wait_for expect_lines 1 tasks $WORKER_ENGINE
        tasks $WORKER_ENGINE > /run/container
        wait_for sh -c "docker -H $WORKER logs --tail 1 $(cat /run/container) | grep ' $SIZE$'""#,
    operations: &[
        Operation::script("service", "docker service logs bench | check_log"),
        Operation::script(
            "service_follow",
            "rm -f /run/log
            mkfifo /run/log
            timeout 300 docker service logs --follow bench > /run/log &
            trap 'kill $!' EXIT
            head -n $SIZE /run/log | check_log",
        ),
        Operation::script(
            "container",
            "docker -H $WORKER logs $(cat /run/container) | check_log",
        ),
    ],
};

const TASKS: Scenario = Scenario {
    name: "tasks",
    size: 2,
    setup: "
        create_service manager --replicas $SIZE busybox:test sleep 1000000
        wait_for expect_lines $SIZE tasks $ENGINE",
    operations: &[
        Operation::get("list", "/containers/json", lists_all_containers),
        Operation::get("info", "/info", |info, size| {
            number(info, "/ContainersRunning") == size && number(info, "/Swarm/Nodes") == 2
        }),
        Operation::get("networks", "/networks", |networks, _| {
            items(networks, "")
                .iter()
                .any(|network| text(network, "/Name") == "bench")
        }),
    ],
};

const CONTAINERS: Scenario = Scenario {
    name: "containers",
    size: 2,
    setup: "
        for number in $(seq $SIZE); do
            docker run --detach --name c$number --network bench busybox:test sleep 1000000
        done",
    operations: &[
        Operation::get("list", "/containers/json", lists_all_containers),
        Operation::get("inspect", "/containers/c1/json", |container, _| {
            text(container, "/Name") == "/c1" && has_address(container)
        }),
        Operation::script(
            "run",
            "docker run --rm --network bench busybox:test ping -c 1 c1",
        )
        .after("expect_lines $SIZE docker ps --all --quiet"),
    ],
};

const CREATE: Scenario = Scenario {
    name: "create",
    size: 10,
    setup: "",
    operations: &[Operation::new(
        "container",
        Action::PostEach(
            "/containers/create",
            r#"{"Image": "busybox:test", "Cmd": ["true"], "HostConfig": {"NetworkMode": "bench"}}"#,
        ),
    )
    .after("expect_lines $SIZE docker ps --all --quiet; remove_containers")],
};

const CONFIGS: Scenario = Scenario {
    name: "configs",
    size: 5,
    setup: "
        rm -f /run/configs
        for number in $(seq $SIZE); do
            base64 /dev/urandom | head -c 400000 | tee -a /run/configs | docker config create c$number -
        done",
    // The service exists beforehand, because the CLI downloads all configs to create it.
    operations: &[Operation::script(
        "start_task",
        "docker service scale --detach bench=1
        wait_for expect_lines 1 tasks $WORKER_ENGINE",
    )
    .before(
        "create_service worker --replicas 0 $(seq --format=--config=c%g $SIZE) busybox:test sleep 1000000",
    )
    .after(
        "docker -H $WORKER exec $(tasks $WORKER_ENGINE) cat $(seq -f /c%g $SIZE) | cmp - /run/configs >&2
        remove_containers",
    )],
};

const FILES: Scenario = Scenario {
    name: "files",
    size: 10,
    setup: "
        head -c ${SIZE}MB /dev/urandom > /run/file
        docker run --detach --name box --network bench busybox:test sleep 1000000
        docker cp /run/file box:/file",
    operations: &[
        Operation::script("exec", "docker exec box cat /file | cmp - /run/file >&2"),
        Operation::script(
            "copy_out",
            "docker cp box:/file - | tar -xO | cmp - /run/file >&2",
        ),
        Operation::script("copy_in", "docker cp /run/file box:/copy")
            .after("docker exec box sh -ec 'cmp /file /copy >&2; rm /copy'"),
    ],
};

fn lists_all_containers(list: &Value, size: u64) -> bool {
    let containers = items(list, "");
    containers.len() as u64 == size && containers.iter().all(has_address)
}

fn has_address(container: &Value) -> bool {
    !text(container, "/NetworkSettings/Networks/bench/IPAddress").is_empty()
}
