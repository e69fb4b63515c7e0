//! Usual commands and their output.

use test_harness::wait_until;

use crate::nodes::{Node, TIMEOUT, start_nodes};

#[test(slow, namespaces, programs("docker"))]
fn the_docker_command_controls_a_swarm_of_three_nodes() {
    let mut nodes = start_nodes();
    let [master, node01, node02] = nodes.each_ref();
    create_swarm(master, node01);
    networks(master, node01);
    services(master);
    jobs(master);
    secrets(master);
    stack(master);
    update_nodes(master);
    second_manager(master, node02);
    certificate_authority(master);
    settings(master);
    autolock(&mut nodes[0]);
    let [master, node01, _] = nodes.each_ref();
    leave(master, node01);
}

fn create_swarm(master: &Node, node01: &Node) {
    let init = master.output_of("swarm init --advertise-addr eth1");
    assert!(
        init.contains("is now a manager.") && init.contains("192.168.99.100:2377"),
        "{init}"
    );
    assert_eq!(master.error_of("swarm init"), ALREADY_IN_SWARM);
    let token = master.output_of("swarm join-token -q worker");
    assert!(token.starts_with("SWMTKN-1-"), "{token}");
    assert_eq!(
        node01.error_of("swarm join --token nonsense 192.168.99.100:2377"),
        "invalid join token"
    );
    let joined = node01.output_of(&format!("swarm join --token {token} 192.168.99.100:2377"));
    assert_eq!(joined, "This node joined a swarm as a worker.");
    let format =
        "node ls --format {{.Hostname}}:{{.Status}}:{{.Availability}}:{{.ManagerStatus}}:{{.Self}}";
    master.wait_for(
        format,
        "master:Ready:Active:Leader:true\nnode01:Ready:Active::false",
    );
    assert!(
        node01
            .error_of("node ls")
            .starts_with("This node is not a swarm manager. Worker nodes can't")
    );
    let info = "info --format {{.Swarm.LocalNodeState}}:{{.Swarm.ControlAvailable}}:{{.Swarm.Nodes}}:{{.Swarm.Managers}}";
    assert_eq!(master.output_of(info), "active:true:2:1");
    assert_eq!(node01.output_of(info), "active:false:0:0");
    assert!(
        master
            .output_of("info")
            .contains("Manager Addresses:\n   192.168.99.100:2377")
    );
    assert_eq!(
        master.output_of("node inspect self --format {{.Status.Addr}}"),
        "192.168.99.100"
    );
}

fn networks(master: &Node, node01: &Node) {
    let list = "network ls --format {{.Name}}:{{.Driver}}:{{.Scope}}";
    for node in [master, node01] {
        node.wait_for(list, INITIAL_NETWORKS);
    }
    master.wait_for(
        "network inspect ingress --format {{range.Peers}}{{.IP}};{{end}}",
        "192.168.99.100;192.168.99.101;",
    );
    let id = master.output_of(
        "network create -d overlay --subnet 172.19.0.1/24 --gateway 172.19.0.1 helloNew",
    );
    assert_eq!(id.len(), 25);
    assert_eq!(
        master.output_of("network inspect helloNew --format {{json~.IPAM.Config}}"),
        r#"[{"Subnet":"172.19.0.1/24","Gateway":"172.19.0.1"}]"#
    );
    assert_eq!(
        master.error_of("network create -d overlay helloNew"),
        "network with name helloNew already exists"
    );
    let overlap = master.error_of("network create -d overlay --subnet 172.19.0.128/25 other");
    assert!(
        overlap.contains("Pool overlaps with other one on this address space"),
        "{overlap}"
    );
    assert!(overlap.contains("helloNew"), "{overlap}");
    assert!(
        master
            .error_of("network create -d overlay --ingress second")
            .ends_with("is already present")
    );
    let name =
        "rpc error: code = InvalidArgument desc = name must be valid as a DNS name component";
    assert_eq!(master.error_of("network create -d overlay bad.name!"), name);
    let worker = "Cannot create a multi-host network from a worker node. Please create the network from a manager node.";
    assert_eq!(node01.error_of("network create -d overlay net"), worker);
    master.output_of("network create -d overlay --label a=b helloNet");
    assert_eq!(
        master
            .output_of("network ls -q --filter label=a=b --filter driver=overlay")
            .len(),
        12
    );
    assert_eq!(
        node01.output_of(list),
        INITIAL_NETWORKS,
        "a worker shows the networks of its tasks only"
    );
    master.output_of("network create -d overlay unused");
    master.output_of("network create -d overlay --subnet 0.0.0.0/20 any");
    let subnet = "network inspect any --format {{(index~.IPAM.Config~0).Subnet}}";
    assert_eq!(
        master.output_of(subnet),
        "10.0.16.0/20",
        "the next one of that length"
    );
    master.output_of("network rm any");
    address_usage(master);
    encrypted_network(master);
    assert_eq!(
        master.output_of(&format!("network rm {}", &id[..6])),
        id[..6]
    );
    assert_eq!(
        master.output_of("network inspect -v ingress --format {{len~.Services}}"),
        "1"
    );
}

/// Answers contain the address usage of API 1.52 in all versions. The extensions `/ipam/…` are
/// available.
fn address_usage(master: &Node) {
    let status = "network inspect helloNew --format {{json~.Status}}";
    assert_eq!(
        master.output_of(status),
        r#"{"IPAM":{"Subnets":{"172.19.0.0/24":{"DynamicIPsAvailable":253,"IPsInUse":3}}}}"#
    );
    assert!(
        !master
            .request("GET", "/networks", "")
            .1
            .contains("IPsInUse"),
        "only when one is inspected"
    );
    let (status, body) = master.request("GET", "/ipam/audit", "");
    assert_eq!(status, 200, "{body}");
    assert!(
        body.contains(r#""Networks":4,"#) && body.contains(r#""Findings":[]"#),
        "{body}"
    );
    let (status, body) = master.request("GET", "/ipam/explain?address=172.19.0.1", "");
    assert_eq!(status, 200, "{body}");
    assert!(
        body.contains("172.19.0.1 is in 172.19.0.0/24 of network helloNew: held by the gateway"),
        "{body}"
    );
    let (status, body) = master.request("GET", "/ipam/explain?address=nonsense", "");
    assert_eq!(
        (status, body.contains("invalid address 'nonsense'")),
        (400, true),
        "{body}"
    );
}

fn encrypted_network(master: &Node) {
    master.output_of("network create -d overlay --opt encrypted enc");
    let (id, other) = (
        "network inspect enc --format {{.Id}}",
        "network inspect unused --format {{.Id}}",
    );
    let (id, other) = (master.output_of(id), master.output_of(other));
    assert_eq!(
        master.output_of("network inspect enc --format {{.Options.encrypted}}"),
        ""
    );
    assert!(
        master
            .output_of("network inspect enc")
            .contains("\"encrypted\": \"\"")
    );
    assert_eq!(
        master
            .request("POST", &format!("/networks/{id}/rotate-keys"), "")
            .0,
        204
    );
    assert_eq!(
        master
            .request("POST", "/networks/enc/rotate-keys?grace=1", "")
            .0,
        204
    );
    let (status, body) = master.request("POST", &format!("/networks/{other}/rotate-keys"), "");
    assert_eq!(status, 400, "{body}");
    assert!(body.contains("network unused is not encrypted"), "{body}");
    let refused =
        master.error_of("network create -d overlay --opt encrypted --opt plane=kernel both");
    assert!(
        refused.contains("leave out --opt plane=kernel, or --opt encrypted"),
        "{refused}"
    );
    let refused = master.error_of("network create -d overlay --opt plane=magic wrong");
    assert_eq!(refused, "invalid plane \"magic\": use auto, kernel or user");
    master.output_of("network rm enc");
}

fn services(master: &Node) {
    let created = master.run(
        "service create --mode replicated --replicas 2 --name helloworld -p 8080:8080 --endpoint-mode vip huyinghuan/helloworld:latest",
    );
    assert_eq!(created.code, 0, "{created:#?}");
    assert!(created.stdout.contains("converged"), "{created:#?}");
    let list = "service ls --format {{.Name}}:{{.Mode}}:{{.Replicas}}:{{.Ports}}";
    assert_eq!(
        master.output_of(list),
        "helloworld:replicated:2/2:*:8080->8080/tcp"
    );
    let tasks =
        "service ps helloworld --format {{.Name}}:{{.DesiredState}} --filter desired-state=running";
    assert_eq!(
        master.output_of(tasks),
        "helloworld.1:Running\nhelloworld.2:Running"
    );
    assert!(
        master
            .output_of("service inspect --pretty helloworld")
            .contains("PublishMode = ingress")
    );
    assert_eq!(
        master.error_of("service create -d --name helloworld hello"),
        NAME_CONFLICT
    );
    let taken = master.error_of("service create -d --name other -p 8080:80 hello");
    assert!(
        taken.contains("port '8080' is already in use by service 'helloworld'"),
        "{taken}"
    );
    let spec = r#"{"Name":"other","TaskTemplate":{"ContainerSpec":{"Image":"x"},"Networks":[{"Target":"bridge"}]}}"#;
    let (status, body) = master.request("POST", "/services/create", spec);
    assert_eq!(status, 403, "{body}");
    assert!(body.contains(
        "The network bridge cannot be used with services. Only networks scoped to the swarm"
    ));
    let (status, body) = master.request(
        "POST",
        "/services/helloworld/update?version=1",
        r#"{"Name":"helloworld"}"#,
    );
    assert_eq!(status, 500, "{body}");
    assert!(body.contains("update out of sequence"), "{body}");
    assert_eq!(
        master.error_of("service create -d --name other --network nope hello"),
        "network nope not found"
    );
    master.output_of("service update -d --network-add helloNet helloworld");
    master.output_of("service scale -d helloworld=3");
    assert_eq!(
        master.output_of("service inspect helloworld --format {{.Spec.Mode.Replicated.Replicas}}"),
        "3"
    );
    assert!(
        master
            .error_of("network rm helloNet")
            .contains("is in use by service")
    );
    master.output_of("service rollback -d helloworld");
    assert_eq!(
        master.output_of("service inspect helloworld --format {{.Spec.Mode.Replicated.Replicas}}"),
        "2"
    );
    wait_until("a task on master has written a log", TIMEOUT, || {
        let logs = master.run("service logs --timestamps helloworld");

        // The command inspects the task of each line, which the rollback may just have deleted.
        if logs.code != 0 {
            assert!(logs.stderr.ends_with("not found"), "{logs:#?}");
            return false;
        }
        logs.stderr.lines().any(|line| {
            line.contains("Z helloworld.")
                && line.contains("@master ")
                && line.contains("listens on port")
        })
    });
    assert_eq!(master.error_of("service rm nope"), "service nope not found");
}

fn jobs(master: &Node) {
    let created = master.run("service create --mode replicated-job --name job host:///bin/true");
    assert!(
        created.code == 0 && created.stdout.contains("job complete"),
        "{created:#?}"
    );
    let format = "service ls --filter name=job --format {{.Mode}}:{{.Replicas}}";
    assert_eq!(
        master.output_of(format),
        "replicated job:0/1 (1/1 completed)"
    );
    assert_eq!(master.output_of("service rm job"), "job");
}

fn secrets(master: &Node) {
    let created = master.run_with("secret create --label a=b mysecret -", "hush");
    assert_eq!(
        (created.code, created.stdout.len()),
        (0, 25),
        "{created:#?}"
    );
    let again = master.run_with("secret create mysecret -", "hush");
    assert!(
        again
            .stderr
            .contains("code = AlreadyExists desc = secret mysecret already exists"),
        "{again:#?}"
    );
    assert_eq!(
        master.output_of("secret ls --format {{.Name}} --filter name=my"),
        "mysecret"
    );
    assert!(
        !master
            .output_of("secret inspect mysecret")
            .contains("aHVzaA")
    );
    assert_eq!(master.output_of("secret rm mysecret"), "mysecret");
    assert_eq!(master.run_with("config create myconfig -", "open").code, 0);
    assert_eq!(
        master.output_of("config inspect myconfig --format {{.Spec.Name}}"),
        "myconfig"
    );
    assert_eq!(master.output_of("config rm myconfig"), "myconfig");
}

fn stack(master: &Node) {
    let compose = "services:\n  web:\n    image: hello\n    deploy: {replicas: 1}\nnetworks:\n  default: {name: helloNet, external: true}\n";
    for _ in 0..2 {
        let deployed = master.run_with("stack deploy -d -c - app", compose);
        assert_eq!(deployed.code, 0, "{deployed:#?}");
    }
    master.wait_for(
        "stack services app --format {{.Name}}:{{.Replicas}}",
        "app_web:1/1",
    );
    assert_eq!(
        master.output_of("stack ps app --format {{.Name}}"),
        "app_web.1",
        "a second deploy changes nothing"
    );
    assert_eq!(
        master.output_of("stack ls --format {{.Name}}:{{.Services}}"),
        "app:1"
    );
    wait_until("the network lists the service", TIMEOUT, || {
        master
            .output_of("network inspect -v helloNet")
            .contains("app_web")
    });
    master.output_of("stack rm app");
    master.wait_for("service ls --filter name=app --format {{.Name}}", "");
}

fn update_nodes(master: &Node) {
    assert!(
        master
            .error_of("node rm node01")
            .ends_with("is not down and can't be removed")
    );
    assert_eq!(master.error_of("node inspect nope"), "node nope not found");
    assert!(
        master
            .error_of("node demote master")
            .contains("attempting to demote the last manager of the swarm")
    );
    master.output_of("node update --label-add zone=a --availability drain node01");
    assert_eq!(
        master.output_of("node ls --filter node.label=zone=a --format {{.Hostname}}"),
        "node01"
    );
    assert_eq!(
        master.output_of("node inspect node01 --format {{.Spec.Availability}}"),
        "drain"
    );
    assert_eq!(master.run("node ps node01").code, 0);
}

fn second_manager(master: &Node, node02: &Node) {
    let token = master.output_of("swarm join-token -q manager");
    let joined = node02.output_of(&format!("swarm join --token {token} 192.168.99.100:2377"));
    assert_eq!(joined, "This node joined a swarm as a manager.");
    master.wait_for(
        "node ls --filter name=node02 --format {{.ManagerStatus}}",
        "Reachable",
    );
    node02.output_of("network create -d overlay through-a-follower");
    assert_eq!(
        node02.output_of("network ls --filter name=through --format {{.Name}}"),
        "through-a-follower"
    );
    assert!(
        node02
            .output_of("node inspect --pretty self")
            .contains("Reachable")
    );
    assert_eq!(
        node02.output_of("info --format {{.Swarm.ControlAvailable}}:{{.Swarm.Managers}}"),
        "true:2"
    );
}

fn certificate_authority(master: &Node) {
    master.output_of("node demote node02");
    master.wait_for(
        "node ls --filter name=node02 --format {{.ManagerStatus}}",
        "",
    );
    let (old, token) = (
        master.output_of("swarm ca"),
        master.output_of("swarm join-token -q worker"),
    );
    let warning = "former managers may still have the key of the swarm's certificate authority";
    assert!(master.run("info").stderr.contains(warning));
    let rotated = master.run("swarm ca --rotate");
    assert_eq!(rotated.code, 0, "{rotated:#?}");
    let new = master.output_of("swarm ca");
    assert!(new != old && rotated.stdout.ends_with(&new), "{rotated:#?}");
    assert!(
        rotated.stdout.contains("rotated CA certificates"),
        "{rotated:#?}"
    );
    assert_eq!(
        master.output_of("node ls --format {{.TLSStatus}}"),
        "Ready\nReady\nReady"
    );
    assert_ne!(
        master.output_of("swarm join-token -q worker")[..59],
        token[..59]
    );
    assert!(!master.run("info").stderr.contains(warning));
}

fn settings(master: &Node) {
    let token = master.output_of("swarm join-token -q worker");
    let rotated = master.output_of("swarm join-token -q --rotate worker");
    assert!(
        rotated != token && rotated[..59] == token[..59],
        "{token} {rotated}"
    );
    master.output_of("swarm update --task-history-limit 3");
    assert!(
        master
            .output_of("info")
            .contains("Task History Retention Limit: 3")
    );
    assert!(
        master
            .error_of("swarm update --cert-expiry 59m")
            .ends_with("certificate expiry time is 1h0m0s")
    );
    assert!(
        master
            .error_of("swarm update --max-snapshots 3")
            .contains("swarm-bin backup")
    );
    master.output_of("swarm update --cert-expiry 2h");
    assert!(
        master
            .output_of("info")
            .contains("Expiry Duration: 2 hours")
    );
    assert!(
        master
            .output_of("swarm ca")
            .starts_with("-----BEGIN CERTIFICATE-----")
    );
    let key = master.run("swarm unlock-key");
    assert!(key.stderr.contains("no unlock key is set"), "{key:#?}");
    let removed = master.output_of("service rm helloworld");
    assert_eq!(removed, "helloworld");
    let events = master.output_of(
        "events --since 1h --until 0s --format {{.Type}}:{{.Action}}:{{.Actor.Attributes.name}}",
    );
    for event in [
        "network:create:helloNet",
        "service:create:helloworld",
        "secret:remove:mysecret",
    ] {
        assert!(
            events.lines().any(|line| line == event),
            "{event} in {events}"
        );
    }
    let pruned = master.run("network prune -f");
    assert!(
        pruned.code == 0 && pruned.stdout.contains("unused"),
        "{pruned:#?}"
    );
}

fn autolock(master: &mut Node) {
    assert!(
        master
            .output_of("swarm update --autolock=true")
            .contains("SWMKEY-1-")
    );
    wait_until("the keys are locked", TIMEOUT, || {
        let node_key = master.data_file("certificates/swarm-node.key");
        !node_key.contains("PRIVATE") && master.data_file(DATA_KEY).contains(r#""locked":true"#)
    });
    let (old_key, old_file) = (
        master.output_of("swarm unlock-key -q"),
        master.data_file(DATA_KEY),
    );
    let key = master.output_of("swarm unlock-key -q --rotate");
    assert!(key.starts_with("SWMKEY-1-") && key != old_key, "{key}");
    wait_until("the new key locks them", TIMEOUT, || {
        master.data_file(DATA_KEY) != old_file
    });

    master.restart_daemon();
    assert_eq!(
        master.output_of("info --format {{.Swarm.LocalNodeState}}"),
        "locked"
    );
    for command in ["node ls", "swarm init"] {
        assert_eq!(master.error_of(command), LOCKED);
    }
    assert!(
        master
            .error_of("swarm leave")
            .starts_with("Swarm is encrypted and locked.")
    );
    for (wrong, error) in [
        ("SWMKEY-2", "invalid key string"),
        (&old_key, "invalid key provided"),
    ] {
        let refused = master.run_with("swarm unlock", wrong);
        assert!(
            refused.code != 0 && refused.stderr.contains(error),
            "{refused:#?}"
        );
    }
    let unlocked = master.run_with("swarm unlock", &key);
    assert_eq!(unlocked.code, 0, "{unlocked:#?}");
    master.output_of("network create -d overlay after-unlock");
    assert!(
        master
            .run_with("swarm unlock", &key)
            .stderr
            .contains("swarm is not locked")
    );

    master.output_of("swarm update --autolock=false");
    wait_until("the keys are not locked", TIMEOUT, || {
        let node_key = master.data_file("certificates/swarm-node.key");
        node_key.contains("PRIVATE") && !master.data_file(DATA_KEY).contains(r#""locked":true"#)
    });
    assert!(
        master
            .run("swarm unlock-key")
            .stderr
            .contains("no unlock key is set")
    );
    master.restart_daemon();
    master.wait_for("info --format {{.Swarm.LocalNodeState}}", "active");
}

/// The file with the key of the manager's log.
const DATA_KEY: &str = "raft/data-key.json";

fn leave(master: &Node, node01: &Node) {
    assert_eq!(node01.output_of("swarm leave"), "Node left the swarm.");
    master.wait_for("node ls --filter name=node01 --format {{.Status}}", "Down");
    let old = master.output_of("swarm ca");
    master.output_of("swarm ca --rotate --detach");
    let warning = "trusted until these nodes have new certificates: node01.";
    wait_until("docker info names the node", TIMEOUT, || {
        master.run("info").stderr.contains(warning)
    });
    master.output_of("node rm node01");
    wait_until("the authority is replaced", TIMEOUT, || {
        master.output_of("swarm ca") != old
    });
    assert!(!master.run("info").stderr.contains(warning));
    assert!(
        master
            .error_of("swarm leave")
            .starts_with("You are attempting to leave the swarm on a node")
    );
    assert_eq!(
        master.output_of("swarm leave --force"),
        "Node left the swarm."
    );
    assert_eq!(
        master.output_of("info --format {{.Swarm.LocalNodeState}}"),
        "inactive"
    );
    assert_eq!(
        master.error_of("swarm leave"),
        "This node is not part of a swarm"
    );
    assert!(
        master
            .output_of("swarm init --autolock --advertise-addr eth1")
            .contains("SWMKEY-1-")
    );
    assert!(master.output_of("info").contains("Autolock Managers: true"));
}

const LOCKED: &str = "Swarm is encrypted and needs to be unlocked before it can be used. Please use \"docker swarm unlock\" to unlock it.";

const ALREADY_IN_SWARM: &str = "This node is already part of a swarm. Use \"docker swarm leave\" to leave this swarm and join another one.";

const NAME_CONFLICT: &str = "rpc error: code = AlreadyExists desc = name conflicts with an existing object: service helloworld already exists";

const INITIAL_NETWORKS: &str = "bridge:bridge:local\ndocker_gwbridge:bridge:local\nhost:host:local\ningress:overlay:swarm\nnone:null:local";
