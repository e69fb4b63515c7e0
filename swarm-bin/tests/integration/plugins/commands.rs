//! Users of the plugins have no `docker` command, so `swarm-bin` does all that they need.

use serde_json::Value;
use test_harness::wait_until;

use super::host::{Host, TIMEOUT, start_swarm};
use crate::common::{Cluster, User, kill_process};

#[test(slow, programs("nsenter", "ip"))]
fn a_service_without_tasks_gets_members_and_other_ports() {
    let cluster = start_swarm(2);
    let manager = Host::new(&cluster, 0);
    let worker = Host::new(&cluster, 1);
    let create = "service create --name web --network app --attachable -p 8080:80";
    let created = cluster.swarm_bin(0, create);
    assert!(
        created.succeeded && created.stderr.is_empty(),
        "{created:?}"
    );

    worker.create_namespace("a");
    let path = worker.path("a");
    let add = format!(
        "attachment add --network app --netns {path} --service web --ip 10.0.1.50 -p 9000:90 web-1"
    );
    assert!(worker.run(&add).contains("10.0.1.50/24"));
    assert!(worker.interfaces("a").contains("10.0.1.50/24"));
    assert!(worker.run("attachment ls").contains("web-1   app"));
    let members = manager.run("service ps web");
    assert!(
        members.contains("web-1") && members.contains("node01"),
        "{members}"
    );

    for (command, is_ready) in [("ready --not", false), ("ready", true), ("drain", false)] {
        worker.run(&format!("attachment {command} web-1"));
        assert_eq!(worker.attachments()[0]["IsReady"], is_ready, "{command}");
    }

    wait_until(
        "the drained member is shown with the reason",
        TIMEOUT,
        || {
            manager.run("service ps web").contains("drained")
                && manager.run("service ls").contains("0/1")
        },
    );

    manager.run("service update --publish-rm 80 --publish-add 8081:81 --publish-add 53:53/udp web");
    let services = manager.run("service ls");
    assert!(services.contains("*:8081->81/tcp") && services.contains("*:53->53/udp"));
    assert!(!services.contains(":8080"), "{services}");

    for (node, command, words) in [
        (0, "service update --publish-rm 80 web", "no published port"),
        (0, "service scale web=2", "no image"),
        (
            0,
            "service create --attachable --network app --replicas 2",
            "IMAGE",
        ),
        (1, "attachment rm web-1 absent", "absent"),
    ] {
        let error = cluster.swarm_bin(node, command).expect_error();
        assert!(error.contains(words), "{command}: {error}");
    }

    let removed = worker.json("attachment rm --json web-1");
    assert_eq!(removed[0]["Options"]["HostPorts"][0]["HostPort"], 9000);
    assert!(!worker.interfaces("a").contains("eth0"));
    manager.run("service rm web");
}

#[test(slow, programs("docker", "nsenter"))]
fn docker_shows_and_changes_a_service_without_tasks() {
    let cluster = start_swarm(1);
    let host = Host::new(&cluster, 0);
    host.run("service create --name web --network app --attachable");
    host.create_namespace("a");
    let add = host.cni("ADD", "a").variable("CNI_ARGS", "SERVICE=web");
    host.call(&add).unwrap();

    for (command, words) in [
        ("service update -d --publish-add 8080:80 web", "web"),
        ("service ls", "1/1"),
        ("service ps web", "Running"),
        ("service inspect --pretty web", "attachable=true"),
        ("service rm web", "web"),
    ] {
        let output = cluster.docker(0, command);
        assert!(output.stdout.contains(words), "{output:?}");
        assert_eq!(output.stderr, "", "{command}");
    }
}

#[test(programs("nsenter"))]
fn keys_tokens_and_certificates_are_replaced_and_a_manager_is_unlocked() {
    let cluster = Cluster::start(User::current(), 2);
    let host = Host::new(&cluster, 0);
    let error = cluster.swarm_bin(0, "node ls").expect_error();
    assert!(error.contains("\"swarm-bin swarm init\""), "{error}");
    host.run("network create --subnet 10.11.0.0/16 docker_gwbridge");
    let output = host.run("swarm init --advertise-addr eth1 --autolock");
    assert!(output.contains("SWMKEY-1-"), "{output}");

    for command in [
        "swarm join-token -q worker",
        "swarm ca",
        "swarm unlock-key -q",
    ] {
        let before = host.run(command);
        let after = host.run(&format!("{command} --rotate"));
        assert_ne!(before, after, "{command}");
        assert_eq!(host.run(command), after, "{command}");
    }

    let home = &cluster.session().home;
    for file in ["backup", "/dev/stdout"] {
        let refused = cluster.swarm_bin(0, &format!("backup {file}"));
        assert_eq!(refused.stdout, "");
        assert!(refused.expect_error().contains("has autolock"));
    }
    assert!(!home.join("backup").exists());
    std::fs::write(home.join("passphrase"), "swordfish").unwrap();
    host.run("backup encrypted --passphrase-file passphrase");
    host.run("restore encrypted --passphrase-file passphrase --check");

    host.run("swarm update --autolock=false --cert-expiry 720h");
    host.run("backup backup");
    let backup = std::fs::read(home.join("backup")).unwrap();
    let crlf = Vec::from_iter(backup.split(|byte| *byte == b'\n')).join(&b"\r\n"[..]);
    std::fs::write(home.join("backup"), [&crlf[..], b"\r\n"].concat()).unwrap();
    host.run("restore backup --check");

    let info = host.json("info --json");
    let expiry = &info["Swarm"]["Cluster"]["Spec"]["CAConfig"]["NodeCertExpiry"];
    assert_eq!(expiry, 720 * 3600 * 1_000_000_000_u64);
    let error = cluster.swarm_bin(0, "swarm unlock-key").expect_error();
    assert!(error.contains("--autolock=true"), "{error}");

    let output = host.run("swarm update --autolock=true");
    let key = host.run("swarm unlock-key -q");
    assert!(output.contains(&key), "{output}");

    host.run("node update --availability drain --label-add zone=a self");
    host.kill_daemon(cluster.nodes[0].daemon_pid);
    host.start_daemon();
    let error = cluster.swarm_bin(0, "node ls").expect_error();
    assert!(error.contains("\"swarm-bin swarm unlock\""), "{error}");

    let program = cluster.session().program.display();
    let unlock = format!("{program} -H unix://{} swarm unlock", host.socket());
    host.shell(&format!("echo wrong | {unlock}")).expect_error();
    host.shell(&format!("echo {key} | {unlock}"))
        .expect_success();
    let spec = &host.json("node inspect self")[0]["Spec"];
    assert_eq!(spec["Availability"], "drain");
    assert_eq!(spec["Labels"]["zone"], "a");
}

#[test(slow, programs("nsenter"))]
fn lost_managers_are_replaced() {
    let cluster = start_swarm(3);
    Host::new(&cluster, 0).run("node promote node01 node02");
    let host = Host::new(&cluster, 1);
    wait_until("there are three managers", TIMEOUT, || {
        cluster
            .swarm_bin(1, "node ls")
            .stdout
            .matches("Reachable")
            .count()
            == 2
    });

    kill_process(cluster.nodes[0].pid);
    for command in ["node demote master", "node rm master"] {
        wait_until(command, TIMEOUT, || cluster.swarm_bin(1, command).succeeded);
    }

    kill_process(cluster.nodes[2].pid);
    host.run("swarm init --force-new-cluster");
    host.run("node rm --force node02");
    let nodes: Vec<Value> = serde_json::from_value(host.json("node ls --json")).unwrap();
    assert_eq!(nodes.len(), 1);
    host.run("network inspect app");
    host.run("swarm leave --force");
}
