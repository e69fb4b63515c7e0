//! The client commands of `swarm-bin` mean the same as those of `docker`.

use std::{fs, path::Path, time::Duration};

use serde_json::Value;
use test_harness::wait_until;

use crate::common::{Cluster, CommandOutput, User};

/// Each line is run by both clients. `!` marks those that must fail, and `~` stands for a space
/// inside an argument. Services have no running tasks, so nothing depends on timing.
const SCRIPT: &str = "
    service create -d --no-resolve-image --name s --replicas 0 --network one -e A=1 -e B=2 -l team=x \
        --constraint node.role==manager --hostname h --stop-grace-period 3s --update-monitor 1m \
        -p 8000-8002:9000-9002 -p 53:53/udp -p published=8099,target=80,mode=host hello:latest -x
    service update -d --network-add two --env-add A=3 --env-add C=4 --env-rm B s
    service update -d --network-rm one --label-add a=b --label-rm team --force s
    service update -d --args serve~'--name=a~b'~--bind=0.0.0.0:80 --stop-grace-period 500ms --update-monitor 10s s
    service update -d --constraint-rm node.role==manager --constraint-add node.role!=worker s
    service update -d --publish-rm published=53,target=53,protocol=udp --publish-add 8100-8101:80 s
    service update -d --no-resolve-image --image nginx:1 --limit-memory 64M s
    ! service update -d --network-add two s
    ! service update -d --network-add missing s
    service update -d --network-add name=one,alias=first,alias=second s
    service rollback -d s
    service rm s
    ! service rm s

    service create -d --no-resolve-image --name s --mode global --constraint node.role==worker \
        --network name=one,alias=first hello:latest
    service update -d --endpoint-mode dnsrr s
    ! service scale -d s=2
    service rm s

    service create --no-resolve-image --name s --mode replicated-job --replicas 2 --restart-condition none host/bin/true:latest
    service scale s=3
    service update --force s
    service rm s

    service create --no-resolve-image --name s --mode global-job host/bin/true:latest
    service rm s
";

#[test(slow, programs("docker", "nsenter"))]
fn both_clients_have_the_same_effects_and_print_the_same_tables() {
    let cluster = Cluster::start(User::current(), 2);
    let init = "swarm init --advertise-addr eth1";
    cluster.docker(0, init).expect_success();
    for network in ["one", "two"] {
        cluster
            .swarm_bin(0, &format!("network create {network}"))
            .expect_success();
    }

    let of_docker = run_script(|args| cluster.docker_args(0, args));
    let of_swarm_bin = run_script(|args| cluster.swarm_bin_args(0, args));

    for ((line, expected), (_, actual)) in of_docker.iter().zip(&of_swarm_bin) {
        assert_eq!(actual, expected, "after {line}");
    }

    for line in [
        "network create --subnet 10.9.0.0/24 --aux-address router=10.9.0.5 --label old=yes three",
        "service create --name s --network one --label team=x hello",
    ] {
        cluster.swarm_bin(0, line).expect_success();
    }
    for line in [
        "node ls -q --filter role=manager",
        "node ps --filter desired-state=running --format {{.Name}},{{.Node}},{{.DesiredState}}",
        "service ls -f label=team=x --format {{.ID}},{{.Name}},{{.Replicas}}",
        "service ps -q --no-trunc s",
        "network ls -q --filter label=old",
    ] {
        let expected = cluster.docker(0, line).expect_success();
        assert_eq!(expected.lines().count(), 1, "{line}: {expected}");
        assert_eq!(
            cluster.swarm_bin(0, line).expect_success(),
            expected,
            "{line}"
        );
    }

    let inspected = cluster.docker(0, "network inspect three").expect_success();
    assert!(inspected.contains(r#""router": "10.9.0.5""#), "{inspected}");
    cluster.swarm_bin(0, "network prune").expect_error();
    let pruned = cluster.swarm_bin(0, "network prune -f --filter label=old");
    assert_eq!(pruned.expect_success(), "three\n");

    wait_until(
        "the removal is among the events",
        Duration::from_secs(30),
        || {
            let events = cluster.swarm_bin(0, "events --since 1h --until 1s -f type=network");
            events.expect_success().contains(" network remove ")
        },
    );
}

/// Our client replaces `docker` by `swarm-bin` in the daemon's advice, so it must have every command
/// and option that a message suggests.
#[test]
fn our_client_has_the_options_that_messages_suggest() {
    let mut sources = String::new();
    for name in ["daemon/swarm-docker", "swarm/swarm-state"] {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(name);
        read_sources(&dir.join("src"), &mut sources);
    }

    let program = swarm_bin::command();
    let mut checked = 0;
    let code = sources
        .lines()
        .filter(|line| !line.trim_start().starts_with("//"));
    for advice in code.flat_map(|line| line.split("docker ").skip(1)) {
        let advice = advice.split(['"', '`', '\\', ';']).next().unwrap();
        let words: Vec<&str> = advice.split_whitespace().collect();
        let [
            group @ ("network" | "node" | "service" | "swarm"),
            name,
            options @ ..,
        ] = words.as_slice()
        else {
            continue;
        };

        let group = program.find_subcommand(group).unwrap();
        let name = name.trim_end_matches(['.', ',', '”']);
        let command = group.find_subcommand(name).expect(advice);
        for option in options.iter().filter_map(|word| word.strip_prefix("--")) {
            let option = option.split('=').next().unwrap();
            assert!(
                command
                    .get_arguments()
                    .any(|argument| argument.get_long() == Some(option)),
                "{advice}"
            );
            checked += 1;
        }
    }
    assert!(checked > 10, "only {checked} options were found");
}

/// Returns what `service inspect` and `service ls` show after each line.
fn run_script(client: impl Fn(&[&str]) -> CommandOutput) -> Vec<(&'static str, Value)> {
    let mut results = Vec::new();
    for line in SCRIPT
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty())
    {
        let words: Vec<String> = line
            .split_whitespace()
            .map(|word| word.replace('~', " "))
            .collect();
        let args: Vec<&str> = words
            .iter()
            .map(String::as_str)
            .filter(|word| *word != "!")
            .collect();
        let output = client(&args);
        assert_eq!(
            output.succeeded,
            !line.starts_with('!'),
            "{line}: {}",
            output.stderr
        );

        let inspected = client(&["service", "inspect", "s"]).stdout;
        let services: Value = serde_json::from_str(&inspected).unwrap_or_default();
        let mut spec = services[0]["Spec"].clone();
        assert_eq!(spec.is_null(), line.contains("service rm"), "{line}");
        remove_empty(&mut spec);

        // `docker` collects variables and port ranges in Go maps, whose order is random.
        for list in ["/TaskTemplate/ContainerSpec/Env", "/EndpointSpec/Ports"] {
            if let Some(Value::Array(items)) = spec.pointer_mut(list) {
                items.sort_by_key(Value::to_string);
            }
        }

        let table = client(&["service", "ls"]).expect_success();
        results.push((line, serde_json::json!({"spec": spec, "ls": cells(&table)})));
    }
    results
}

/// The cells of a table, without the random IDs in its first column.
fn cells(table: &str) -> Vec<Vec<&str>> {
    let rows = table.lines().map(|row| {
        row.split("  ")
            .map(str::trim)
            .filter(|cell| !cell.is_empty())
    });
    rows.map(|row| row.skip(1).collect()).collect()
}

/// The clients differ in whether they send a field that is empty.
fn remove_empty(value: &mut Value) {
    if let Value::Object(fields) = value {
        fields.values_mut().for_each(remove_empty);
        fields.retain(|_, field| !["null", "[]", "{}"].contains(&field.to_string().as_str()));
    }
}

fn read_sources(dir: &Path, sources: &mut String) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            read_sources(&path, sources);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            sources.push_str(&fs::read_to_string(path).unwrap());
        }
    }
}
